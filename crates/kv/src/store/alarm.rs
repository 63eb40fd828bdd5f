//! Alarms, and the commands that they refuse. The store's owner decides when to raise one: no quota is known here.

use std::collections::BTreeSet;

use crate::{
    Refusal, Store,
    pb::{AlarmChange, AlarmMember, AlarmType, TxnRequest, command::Op, request_op::Request},
    table::digest,
};

/// The alarms that are raised: (member, kind).
#[derive(Clone, Debug, Default)]
pub(crate) struct Alarms(BTreeSet<(u64, i32)>);

impl Alarms {
    pub(crate) fn digest(&self) -> u64 {
        self.0.iter().map(|(member, kind)| digest::alarm(*member, *kind)).fold(0, u64::wrapping_add)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = AlarmMember> {
        self.0.iter().map(|(member_id, alarm)| AlarmMember { member_id: *member_id, alarm: *alarm })
    }

    /// Raises or clears an alarm, and returns the alarm that is raised or was cleared. Ignores `NONE` and unknown
    /// kinds.
    pub(crate) fn change(&mut self, change: &AlarmChange) -> Option<AlarmMember> {
        let alarm = change.alarm?;
        if matches!(AlarmType::try_from(alarm.alarm), Err(_) | Ok(AlarmType::None)) {
            return None;
        }
        let entry = (alarm.member_id, alarm.alarm);
        if change.raised {
            self.0.insert(entry);
            return Some(alarm);
        }
        self.0.remove(&entry).then_some(alarm)
    }

    fn is_raised(&self, kind: AlarmType) -> bool {
        self.0.iter().any(|(_, raised)| *raised == i32::from(kind))
    }

    /// Whether `op` may take effect: without space nothing may be added, and damaged data may not be changed.
    pub(crate) fn allow(&self, op: &Op) -> Result<(), Refusal> {
        if self.0.is_empty() || matches!(op, Op::Alarm(_)) {
            return Ok(());
        }
        if self.is_raised(AlarmType::Corrupt) {
            return Err(Refusal::Corrupt);
        }

        let adds = match op {
            Op::Put(_) | Op::Grant(_) => true,
            Op::Txn(txn) => puts(txn),
            _ => false,
        };
        if adds && self.is_raised(AlarmType::Nospace) { Err(Refusal::NoSpace) } else { Ok(()) }
    }
}

/// Whether either branch of `txn`, or of a nested transaction, has a put.
fn puts(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Request::RequestPut(_)) => true,
        Some(Request::RequestTxn(nested)) => puts(nested),
        _ => false,
    })
}

impl Store {
    /// The alarms that are raised, by member and kind.
    pub fn alarms(&self) -> impl Iterator<Item = AlarmMember> {
        self.alarms.iter()
    }
}
