//! `etcdserverpb.Maintenance`: status, alarms, hashes, backups, and the transfer of leadership.

use oarlock_etcd_proto::etcdserverpb::{
    DefragmentRequest, DefragmentResponse, DowngradeInfo, HashKvRequest, HashKvResponse,
    HashRequest, HashResponse, MoveLeaderRequest, MoveLeaderResponse, StatusRequest,
    StatusResponse,
};
use oarlock_kv::{Fingerprint, Store};
use tonic::Response;

use super::{Api, RpcResult, kv::retry_read_once};
use crate::{
    error::Error,
    node::Backend,
    replica::quota,
    validation::Validated,
    version::{API_VERSION, CLUSTER_VERSION},
};

/// The size of a store without keys, in bytes. etcdctl 3.6 divides by the size.
const EMPTY_SIZE: i64 = 128;

impl<B: Backend> Api<B> {
    pub(super) async fn status(
        &self,
        _: Validated<'_, StatusRequest>,
    ) -> RpcResult<StatusResponse> {
        let vitals = self.backend.vitals();
        let cluster = self.backend.cluster();
        let (revision, used) =
            self.backend.kv().with(|store| (store.revision(), quota::used_bytes(store)));

        let mut errors = self.backend.problems().await;
        if vitals.leader == 0 {
            errors.insert(0, Error::NoLeader.to_string());
        }
        // Formatted as Go prints etcd's message, with the space at the end, because scripts search for it.
        errors.extend(quota::alarms(self.backend.kv()).iter().map(|alarm| {
            format!("memberID:{} alarm:{} ", alarm.member_id, alarm.alarm().as_str_name())
        }));

        // Clients compare the size with the quota, so the log is not part of it.
        let size = i64::try_from(used).unwrap_or(i64::MAX).max(EMPTY_SIZE);
        let quota =
            self.limits.quota_bytes.map_or(-1, |bytes| bytes.try_into().unwrap_or(i64::MAX));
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
            storage_version: CLUSTER_VERSION.to_owned(),
            db_size_quota: quota,
            downgrade_info: Some(DowngradeInfo::default()),
        }))
    }

    /// Only frees compacted history. Nothing has to be moved, because keys are in memory and the log frees whole
    /// segments.
    pub(super) async fn defragment(
        &self,
        _: Validated<'_, DefragmentRequest>,
    ) -> RpcResult<DefragmentResponse> {
        self.backend.purger().defragment().await;
        Ok(Response::new(DefragmentResponse { header: None }))
    }

    pub(super) async fn hash(&self, _: Validated<'_, HashRequest>) -> RpcResult<HashResponse> {
        let (revision, digest) = self.backend.kv().with(|store| (store.revision(), store.digest()));
        let header = Some(self.header_at(revision));
        Ok(Response::new(HashResponse { header, hash: fold(digest) }))
    }

    /// Two members' hashes are comparable if their levels, `hash_revision` and `compact_revision` are equal.
    pub(super) async fn hash_kv(
        &self,
        validated: Validated<'_, HashKvRequest>,
    ) -> RpcResult<HashKvResponse> {
        let asked = validated.request.revision;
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

    pub(super) async fn move_leader(
        &self,
        validated: Validated<'_, MoveLeaderRequest>,
    ) -> RpcResult<MoveLeaderResponse> {
        let to = validated.request.target_id;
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
