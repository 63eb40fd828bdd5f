//! Logs the alarms that an entry has raised or cleared.

use oarlock_kv::pb::AlarmMember;

pub(super) fn log_changes(before: &[AlarmMember], after: &[AlarmMember]) {
    let name = |alarm: &AlarmMember| {
        format!("{} for member {:x}", alarm.alarm().as_str_name(), alarm.member_id)
    };

    for raised in after.iter().filter(|alarm| !before.contains(alarm)) {
        log::warn!(
            target: "oarlock_server::api::alarms",
            "the alarm {} is raised: remove its cause, and run `etcdctl alarm disarm`", name(raised)
        );
    }
    for cleared in before.iter().filter(|alarm| !after.contains(alarm)) {
        log::info!(target: "oarlock_server::api::alarms", "the alarm {} is cleared", name(cleared));
    }
}
