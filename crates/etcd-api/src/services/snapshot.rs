//! `etcdserverpb.Maintenance/Snapshot`: a backup as a stream, in the form that `etcdctl snapshot save` writes to its
//! file.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use oarlock_etcd_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use oarlock_kv::backup::Origin;
use ring::digest;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tonic::codegen::{BoxStream, tokio_stream::wrappers::ReceiverStream};
use tonic::{Response, Status};

use super::{
    Api, LEADER_POLL, RpcResult,
    backups::{BackupFailure, BackupSlot},
};
use crate::{
    error::Error,
    node::Backend,
    offline,
    validation::{Caller, Validated},
};

/// Bytes of a part, as in etcd.
const PART_BYTES: usize = 32 << 10;
/// The parts that are read and hashed at once, while as many are being sent. Each read starts a thread.
const PARTS_PER_READ: usize = 32;

impl<B: Backend> Api<B> {
    /// Begins to send a backup of this member's state. The member need not be the leader, and may be a learner, as in
    /// etcd.
    pub(super) async fn snapshot(
        &self,
        validated: Validated<'_, SnapshotRequest>,
    ) -> RpcResult<BoxStream<SnapshotResponse>> {
        let caller = validated.caller.clone();
        let generation = validated.generation;
        let slot = self.backups.slot()?;
        let (parts, sent) = mpsc::channel(PARTS_PER_READ);
        // The last copy leads itself, which the watch for a leader notices only at its next look (S11).
        let needs_leader = caller.requires_leader && !self.backend.is_last_copy();
        let ended = self.stream_shutdown.ended(needs_leader);
        let api = self.clone();

        tokio::spawn(async move {
            let error = tokio::select! {
                biased;
                () = parts.closed() => return, // the client is gone
                error = ended => Status::from(error),
                result = api.send_parts(&slot, &parts, (&caller, generation)) => match result {
                    Ok(()) => return,
                    Err(error) => error,
                },
            };
            log::warn!(
                target: "oarlock_server::api::snapshot",
                "a backup was not sent: {}", error.message()
            );
            parts.send(Err(error)).await.ok();
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(sent))))
    }

    async fn send_parts(
        &self,
        slot: &Arc<BackupSlot>,
        parts: &mpsc::Sender<Result<SnapshotResponse, Status>>,
        (caller, generation): (&Caller, u64),
    ) -> Result<(), Status> {
        self.catch_up_for_backup(caller).await?;
        let begun = Instant::now();
        let len = self.write_file(slot, parts).await?;
        self.validator.authorize_again(generation, caller, &SnapshotRequest {})?;
        log::info!(
            target: "oarlock_server::api::snapshot",
            "a backup of {} bytes was written in {:?}, and is being sent",
            len + digest::SHA256_OUTPUT_LEN as u64,
            begun.elapsed()
        );

        let mut at = 0;
        let mut hash = digest::Context::new(&digest::SHA256);
        while at < len {
            let bytes = (len - at).min((PARTS_PER_READ * PART_BYTES) as u64);
            let mut piece;
            (piece, hash) = read_and_hash(slot, at, bytes as usize, hash).await?;

            while !piece.is_empty() {
                let blob = piece.split_to(PART_BYTES.min(piece.len()));
                at += blob.len() as u64;
                let remaining_bytes = len - at;
                let part = SnapshotResponse { remaining_bytes, blob, ..Default::default() };
                if parts.send(Ok(part)).await.is_err() {
                    return Ok(()); // the client is gone
                }
                slot.note_progress();
            }
        }

        let blob = hash.finish().as_ref().to_vec().into();
        if parts.send(Ok(SnapshotResponse { blob, ..Default::default() })).await.is_err() {
            return Ok(());
        }
        log::info!(
            target: "oarlock_server::api::snapshot",
            "the backup was sent in {:?}", begun.elapsed()
        );
        Ok(())
    }

    /// Waits until the state has every write that was acknowledged before the call (D8). Runbooks for disasters save
    /// from a survivor, so a member that finds no leader goes on, unless the caller requires one.
    async fn catch_up_for_backup(&self, caller: &Caller) -> Result<(), Error> {
        while caller.requires_leader || self.finds_leader().await {
            // A member forgets a lost leader long before its question to that leader times out.
            let forgotten = async {
                while caller.requires_leader || self.backend.has_leader().await {
                    sleep(LEADER_POLL).await;
                }
            };
            let confirmed = tokio::select! {
                biased;
                confirmed = self.backend.read_index() => confirmed,
                () = forgotten => continue,
            };

            if confirmed.is_ok() || caller.requires_leader || self.backend.has_leader().await {
                // With `Unavailable`, etcd's client would ask again until this member has forgotten its leader.
                return confirmed.map_err(|_| Error::BackupUnconfirmed);
            }
        }

        log::warn!(
            target: "oarlock_server::api::snapshot",
            "no leader is known, so this backup may lack acknowledged writes"
        );
        Ok(())
    }

    /// Whether a leader is known, now or after the time for an election that may be under way.
    async fn finds_leader(&self) -> bool {
        let elected = async {
            while !self.backend.has_leader().await {
                sleep(LEADER_POLL).await;
            }
        };
        timeout(self.limits.request_timeout / 3, elected).await.is_ok()
            || self.backend.has_leader().await
    }

    /// Writes the backup into `slot`, and returns its length. Gives up once nobody receives `parts`.
    async fn write_file(
        &self,
        slot: &Arc<BackupSlot>,
        parts: &mpsc::Sender<Result<SnapshotResponse, Status>>,
    ) -> Result<u64, Status> {
        let api = self.clone();
        let slot = Arc::clone(slot);
        let parts = parts.clone();
        run_blocking(move || {
            api.backups.write(&slot, api.backend.kv(), api.origin(), || !parts.is_closed())
        })
        .await
    }

    /// What the backup says about this cluster.
    fn origin(&self) -> Origin {
        let vitals = self.backend.vitals();
        offline::origin(&self.backend.cluster(), vitals.applied, vitals.term)
    }
}

/// Reads `len` bytes of the backup from `offset` on, and returns them with the `hash` that covers them too.
async fn read_and_hash(
    slot: &Arc<BackupSlot>,
    offset: u64,
    len: usize,
    mut hash: digest::Context,
) -> Result<(Bytes, digest::Context), Status> {
    let slot = Arc::clone(slot);
    run_blocking(move || {
        let piece = slot.read(offset, len)?;
        hash.update(&piece);
        Ok((piece, hash))
    })
    .await
}

/// Runs `work`, which may wait for the disk, on another thread.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupFailure> + Send + 'static,
) -> Result<T, Status> {
    Ok(oarlock_grpc::run_job(work).await.map_err(Error::from)??)
}
