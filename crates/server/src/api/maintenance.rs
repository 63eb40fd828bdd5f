//! `etcdserverpb.Maintenance`: status, alarms, hashes, backups, and the transfer of leadership.

use oarlock_kv::{Fingerprint, Store};
use tonic::{Request, Response, async_trait, codegen::BoxStream};

use super::{Answer, Api, Error, kv::retry_read_once};
use crate::{
    backend::Backend,
    pb::etcdserverpb::{
        AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse, HashKvRequest,
        HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest, MoveLeaderResponse,
        SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
        maintenance_server::Maintenance,
    },
    quota,
};

/// The version of etcd that clients see. Patroni parses it as three numbers, and kubeadm refuses the
/// early patches of 3.5. The version of this program is in `--version` and in the metrics.
pub(crate) const API_VERSION: &str = "3.5.30";

/// The size of a store without keys, in bytes. etcdctl 3.6 divides by the size.
const EMPTY_SIZE: i64 = 128;

#[async_trait]
impl<B: Backend> Maintenance for Api<B> {
    async fn alarm(&self, request: Request<AlarmRequest>) -> Answer<AlarmResponse> {
        self.require_voter()?;
        self.change_or_list_alarms(request.into_inner()).await
    }

    async fn status(&self, _: Request<StatusRequest>) -> Answer<StatusResponse> {
        let vitals = self.backend.vitals();
        let cluster = self.backend.cluster();
        let (revision, used) =
            self.backend.kv().with(|store| (store.revision(), quota::used(store)));
        let mut errors = self.backend.problems().await;
        if vitals.leader == 0 {
            errors.insert(0, Error::NoLeader.to_string());
        }
        // Formatted as Go prints etcd's message, with the space at the end, because scripts search for it.
        errors.extend(self.alarms().iter().map(|alarm| {
            format!("memberID:{} alarm:{} ", alarm.member_id, alarm.alarm().as_str_name())
        }));
        // Clients compare the size with the quota, so the log is not part of it.
        let size = i64::try_from(used).unwrap_or(i64::MAX).max(EMPTY_SIZE);
        Ok(Response::new(StatusResponse {
            header: Some(self.header_at(revision)),
            version: API_VERSION.to_owned(),
            db_size: size,
            leader: vitals.leader,
            raft_index: vitals.committed,
            raft_term: vitals.term,
            raft_applied_index: vitals.applied,
            errors,
            db_size_in_use: size,
            is_learner: cluster.member(vitals.member_id).is_some_and(|member| member.is_learner),
        }))
    }

    /// Only frees compacted history. Nothing has to be moved, because keys are in memory and the log frees whole
    /// segments.
    async fn defragment(&self, _: Request<DefragmentRequest>) -> Answer<DefragmentResponse> {
        self.require_voter()?;
        self.backend.freeing().free_all().await;
        Ok(Response::new(DefragmentResponse { header: None }))
    }

    async fn hash(&self, _: Request<HashRequest>) -> Answer<HashResponse> {
        self.require_voter()?;
        let (revision, digest) = self.backend.kv().with(|store| (store.revision(), store.digest()));
        let header = Some(self.header_at(revision));
        Ok(Response::new(HashResponse { header, hash: fold(digest) }))
    }

    /// Two members' hashes are comparable if their levels, `hash_revision` and `compact_revision` are equal.
    async fn hash_kv(&self, request: Request<HashKvRequest>) -> Answer<HashKvResponse> {
        self.require_voter()?;
        let asked = request.into_inner().revision;
        let store = self.backend.kv();
        let Fingerprint { revision, compacted, hash, .. } =
            retry_read_once(|| store.fingerprint(asked))?;
        Ok(Response::new(HashKvResponse {
            header: Some(self.header_at(store.with(Store::revision))),
            hash: fold(hash),
            compact_revision: compacted,
            hash_revision: revision,
        }))
    }

    /// Learners send backups too, as in etcd.
    async fn snapshot(
        &self,
        request: Request<SnapshotRequest>,
    ) -> Answer<BoxStream<SnapshotResponse>> {
        Ok(Response::new(Box::pin(self.send_snapshot(&request)?)))
    }

    async fn move_leader(&self, request: Request<MoveLeaderRequest>) -> Answer<MoveLeaderResponse> {
        self.require_voter()?;
        let to = request.into_inner().target_id;
        if !self.backend.vitals().is_leader() {
            return Err(Error::NotLeader.into());
        }
        let is_voter = self.backend.cluster().member(to).is_some_and(|member| member.is_voter());
        if !is_voter {
            return Err(Error::BadTransferee.into());
        }
        self.backend.transfer_leader(to).await?;
        Ok(Response::new(MoveLeaderResponse { header: None })) // as in etcd
    }
}

/// Folds a digest into the 32 bits of the API's field. Never 0, which JSON leaves out and tools take for no hash.
fn fold(digest: u64) -> u32 {
    ((digest ^ digest >> 32) as u32).max(1)
}
