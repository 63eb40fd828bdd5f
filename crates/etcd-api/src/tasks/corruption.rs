//! Raises the alarm `CORRUPT` when the members' states differ after the same entries.
//!
//! Only the leader that began a comparison raises its alarm. Old fingerprints in the log must not bring back an alarm
//! that an operator has cleared. A new leader compares again at once.

use std::time::Duration;

use oarlock_kv::pb::{AlarmChange, AlarmMember, AlarmType, command::Op};
use oarlock_raftnode::status::Difference;
use tokio::time::{MissedTickBehavior, interval};

use crate::{
    node::Backend,
    replica::{own_command, quota},
};

/// How often the result of the last comparison is looked at.
pub(crate) const TICK: Duration = Duration::from_secs(1);

/// Polls `found` each `tick`, and raises the alarm for each member that differs, if this member leads in the term of
/// the comparison. An alarm that an operator has cleared is raised again only after another comparison.
pub(crate) async fn raise_alarms(
    backend: impl Backend,
    found: impl Fn() -> Option<Difference>,
    tick: Duration,
) {
    let mut ticks = interval(tick);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    let mut done = None;
    loop {
        ticks.tick().await;
        let Some(difference) = found().filter(|found| done.as_ref() != Some(found)) else {
            continue;
        };
        let vitals = backend.vitals();
        if !vitals.is_leader() || vitals.term != difference.term {
            continue;
        }

        let missing = missing(&backend, &difference);
        if missing.is_empty() {
            done = Some(difference);
            continue;
        }

        for alarm in missing {
            let op = Op::Alarm(AlarmChange { alarm: Some(alarm), raised: true });
            let Ok(entry) = own_command(op) else { continue };
            if let Err(error) = backend.propose(entry).await {
                log::warn!(
                    target: "oarlock_server::corruption",
                    "cannot raise the alarm CORRUPT, will try again: {error}"
                );
            }
        }
    }
}

/// The alarms for `difference` that are not raised yet. Removed members need none.
fn missing(backend: &impl Backend, difference: &Difference) -> Vec<AlarmMember> {
    let cluster = backend.cluster();
    // As in etcd, member 0 stands for the whole cluster if the damaged member cannot be identified.
    let members = match &difference.members[..] {
        [] => vec![0],
        members => members.iter().copied().filter(|id| cluster.member(*id).is_some()).collect(),
    };
    let raised = quota::alarms(backend.kv());
    members
        .into_iter()
        .map(|member_id| AlarmMember { member_id, alarm: AlarmType::Corrupt.into() })
        .filter(|alarm| !raised.contains(alarm))
        .collect()
}
