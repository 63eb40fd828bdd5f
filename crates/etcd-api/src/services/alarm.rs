//! Alarms, and the quota that raises one of them.

use oarlock_etcd_proto::etcdserverpb::{AlarmRequest, AlarmResponse, alarm_request::AlarmAction};
use oarlock_kv::{
    Level, Reply, Store,
    pb::{AlarmChange, AlarmMember, AlarmType, command::Op},
};
use tonic::Response;

use super::{Api, RpcResult};
use crate::{
    error::Error,
    node::Backend,
    replica::{own_command, quota},
    validation::Validated,
};

impl<B: Backend> Api<B> {
    /// Answers a request to list the alarms, or to raise or clear one.
    pub(super) async fn change_or_list_alarms(
        &self,
        validated: Validated<'_, AlarmRequest>,
    ) -> RpcResult<AlarmResponse> {
        let request = validated.request;
        let action = request.action();
        if self.backend.kv().with(Store::level) < Level::History {
            return self.alarms_at_level_0(action);
        }
        if action == AlarmAction::Get {
            self.confirm(&validated).await?; // the read sees every answered write (O24)
            let asked = request.alarm();
            let mut alarms = self.alarms();
            alarms.retain(|alarm| asked == AlarmType::None || alarm.alarm() == asked);
            return Ok(Response::new(AlarmResponse { header: self.header(), alarms }));
        }
        let alarm = AlarmMember { member_id: request.member_id, alarm: request.alarm };
        let change = AlarmChange { alarm: Some(alarm), raised: action == AlarmAction::Activate };
        match self.write(validated.caller, Op::Alarm(change)).await? {
            Reply::Alarm(revision, changed) => {
                let (header, alarms) = (self.header_at(revision), changed.into_iter().collect());
                Ok(Response::new(AlarmResponse { header: Some(header), alarms }))
            }
            other => Err(super::kv::mismatch(&other)),
        }
    }

    /// Each member has an alarm of its own for as long as it is full, so there is nothing to raise or to clear.
    fn alarms_at_level_0(&self, action: AlarmAction) -> RpcResult<AlarmResponse> {
        let alarms = match action {
            AlarmAction::Get => self.alarms(),
            AlarmAction::Deactivate => Vec::new(),
            AlarmAction::Activate => {
                return Err(tonic::Status::unimplemented(
                    "oarlock: alarms cannot be raised yet; listing them works",
                ));
            }
        };
        Ok(Response::new(AlarmResponse { header: self.header(), alarms }))
    }

    /// The alarms that are raised.
    pub(super) fn alarms(&self) -> Vec<AlarmMember> {
        let member_id = self.backend.vitals().member_id;
        quota::alarms(self.backend.kv(), self.limits.quota_bytes, member_id)
    }

    /// Refuses a put if the quota is used up. From level 1 on, the first refused put raises an alarm, as in etcd. Then
    /// every member refuses puts until an operator clears the alarm.
    pub(super) async fn check_quota(&self) -> Result<(), Error> {
        let store = self.backend.kv();
        let is_full = || quota::is_full(store, self.limits.quota_bytes);
        // A client may just have compacted, perhaps through another member. Memory that only waits to be freed must
        // raise no alarm.
        if !self.backend.purger().free_while(is_full).await {
            return Ok(());
        }
        let member_id = self.backend.vitals().member_id;
        let alarm = AlarmMember { member_id, alarm: AlarmType::Nospace.into() };
        // One request raises the alarm. Others that come meanwhile only need the answer.
        if store.with(Store::level) >= Level::History
            && !self.alarms().contains(&alarm)
            && let Ok(_raising) = self.raising.try_lock()
        {
            log::warn!(
                target: "oarlock_server::api::alarm",
                "keys and their history take the whole quota, so puts are refused on every member: delete keys or \
                 compact, then clear the alarm (etcdctl alarm disarm)"
            );
            let change = AlarmChange { alarm: Some(alarm), raised: true };
            self.backend.propose(own_command(Op::Alarm(change))?).await?;
        }
        Err(Error::NoSpace)
    }
}
