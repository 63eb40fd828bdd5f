//! Alarms, and the quota that raises one of them.

use std::time::Duration;

use oarlock_etcd_proto::etcdserverpb::{AlarmRequest, AlarmResponse, alarm_request::AlarmAction};
use oarlock_kv::{
    Reply,
    pb::{AlarmChange, AlarmMember, AlarmType, command::Op},
};
use tokio::time::Instant;
use tonic::Response;

use super::{Api, RpcResult};
use crate::{
    error::Error,
    node::Backend,
    replica::{
        own_command,
        quota::{self, Headroom, QuotaReservation},
    },
    validation::Validated,
};

/// How often a write looks whether the writes in flight have left it enough of the quota.
const QUOTA_POLL: Duration = Duration::from_millis(5);

impl<B: Backend> Api<B> {
    /// Answers a request to list the alarms, or to raise or clear one.
    pub(super) async fn alarm(
        &self,
        validated: Validated<'_, AlarmRequest>,
    ) -> RpcResult<AlarmResponse> {
        let request = validated.request;
        let action = request.action();
        if action == AlarmAction::Get {
            self.confirm(&validated).await?; // the read sees every answered write (O24)
            let asked = request.alarm();
            let mut alarms = quota::alarms(self.backend.kv());
            alarms.retain(|alarm| asked == AlarmType::None || alarm.alarm() == asked);
            return Ok(Response::new(AlarmResponse { header: self.header(), alarms }));
        }

        let alarm = AlarmMember { member_id: request.member_id, alarm: request.alarm };
        let change = AlarmChange { alarm: Some(alarm), raised: action == AlarmAction::Activate };
        match self.write(validated.caller, Op::Alarm(change)).await? {
            Reply::Alarm(revision, changed) => {
                let header = Some(self.header_at(revision));
                Ok(Response::new(AlarmResponse { header, alarms: changed.into_iter().collect() }))
            }
            other => Err(super::kv::mismatch(&other)),
        }
    }

    /// The part of the quota that is free now.
    pub(crate) fn headroom(&self) -> Headroom {
        self.quota.headroom(self.backend.kv(), self.limits.quota_bytes)
    }

    /// Reserves `bytes` of the quota for a write. If only writes in flight are in the way, it waits for their outcome:
    /// they may add less than they have reserved, so they must raise no alarm.
    pub(super) async fn reserve_quota(&self, bytes: u64) -> Result<QuotaReservation, Error> {
        let begun = Instant::now();
        loop {
            if let Some(reservation) = self.quota.reserve(self.headroom(), bytes) {
                return Ok(reservation);
            }
            self.check_quota(bytes).await?;
            if begun.elapsed() >= self.limits.request_timeout {
                return Err(Error::TimedOut);
            }
            tokio::time::sleep(QUOTA_POLL).await;
        }
    }

    /// Refuses a write whose `bytes` would exceed the quota. The first refusal raises an alarm, as in etcd. Then every
    /// member refuses puts until an operator clears the alarm.
    async fn check_quota(&self, bytes: u64) -> Result<(), Error> {
        let store = self.backend.kv();
        let is_full = || quota::free_bytes(store, self.limits.quota_bytes) < bytes;
        // A client may just have compacted, perhaps through another member. Memory that only waits to be freed must
        // raise no alarm.
        if !self.backend.purger().free_while(is_full).await {
            return Ok(());
        }

        let member_id = self.backend.vitals().member_id;
        let alarm = AlarmMember { member_id, alarm: AlarmType::Nospace.into() };
        // One request raises the alarm. Others that come meanwhile only need the answer.
        if !quota::alarms(store).contains(&alarm)
            && let Ok(_raising) = self.raising.try_lock()
        {
            log::warn!(
                target: "oarlock_server::api::alarm",
                "a write of {bytes} bytes would exceed the quota, so the alarm NOSPACE is raised, and every member \
                 refuses puts: delete keys or compact, then clear the alarm (etcdctl alarm disarm)"
            );
            let change = AlarmChange { alarm: Some(alarm), raised: true };
            self.backend.propose(own_command(Op::Alarm(change))?).await?;
        }
        Err(Error::NoSpace)
    }
}
