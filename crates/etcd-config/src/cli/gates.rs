//! `--feature-gates`. Source: `DefaultEtcdServerFeatureGates` in etcd 3.6.

use super::{etcd_flags::CHECKED_ANYWAY, go};

/// The gates that switch on `--enable-lease-checkpoint`. Checkpoints are always durable here.
pub(super) const CHECKPOINTS: [&str; 2] = ["LeaseCheckpoint", "LeaseCheckpointPersist"];

/// The gates that cause a warning if they are true.
pub(super) const WARNED: [(&str, &str); 3] = [
    ("InitialCorruptCheck", CHECKED_ANYWAY),
    ("CompactHashCheck", CHECKED_ANYWAY),
    ("SetMemberLocalAddr", "the system chooses the address from which a member connects"),
];

/// The gates for parts that do not exist here. `AllAlpha` and `AllBeta` set the defaults of the others.
pub(super) const HARMLESS: [&str; 3] =
    ["StopGRPCServiceOnDefrag", "TxnModeWriteWithSharedBuffer", "AllBeta"];

/// Each gate of a list, with its value if that is a boolean.
fn gates(list: &str) -> impl Iterator<Item = (&str, Option<bool>)> {
    list.split(',').filter(|gate| !gate.trim().is_empty()).map(|gate| {
        let (name, value) = gate.split_once('=').unwrap_or((gate, ""));
        (name.trim(), go::boolean(value.trim()).ok())
    })
}

/// Whether these lists ask for checkpoints of leases. The last value of a gate counts.
pub(crate) fn has_checkpoints(lists: &[String]) -> bool {
    let default = last_value(lists, "AllAlpha");
    CHECKPOINTS.iter().any(|gate| last_value(lists, gate).or(default) == Some(true))
}

fn last_value(lists: &[String], gate: &str) -> Option<bool> {
    let all = lists.iter().flat_map(|list| gates(list));
    let (_, value) = all.filter(|(name, _)| *name == gate).last()?;
    value
}

/// The warnings about one list. `spelled` is the flag as the operator wrote it.
pub(super) fn warnings(list: &str, spelled: &str) -> Vec<String> {
    let warnings = gates(list).filter_map(|(name, value)| {
        let reason = reason_to_warn(name, value)?;
        Some(format!("{spelled} is etcd's and has no effect here for {name:?}: {reason}"))
    });
    warnings.collect()
}

fn reason_to_warn(name: &str, value: Option<bool>) -> Option<&'static str> {
    let Some(is_on) = value else { return Some("=true or =false has to follow the name") };
    if let Some((_, reason)) = WARNED.iter().find(|(gate, _)| *gate == name) {
        return is_on.then_some(*reason);
    }
    if name == "AllAlpha" {
        return is_on.then_some("it switches on only the checkpoints of leases");
    }

    let is_known = CHECKPOINTS.contains(&name) || HARMLESS.contains(&name);
    if is_known { None } else { Some("etcd 3.6 has no such gate") }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_spelling_of_etcd_switches_checkpoints_on() {
        for (line, is_on, warnings) in [
            ("", false, 0),
            ("--experimental-enable-lease-checkpoint", true, 0),
            ("--experimental-enable-lease-checkpoint-persist", true, 0),
            ("--enable-lease-checkpoint-persist=true", true, 0),
            ("--feature-gates=LeaseCheckpoint=true --feature-gates=AllBeta=true", true, 0),
            ("--feature-gates=InitialCorruptCheck=true,LeaseCheckpointPersist=true", true, 1),
            ("--feature-gates=LeaseCheckpoint=true,LeaseCheckpoint=false", false, 0),
            ("--feature-gates=AllAlpha=true", true, 1),
            ("--feature-gates=CompactHashCheck=false,StopGRPCServiceOnDefrag=true", false, 0),
            ("--feature-gates=LeaseCheckpoint,NoSuch=true", false, 2),
        ] {
            let args = ["oarlock"].into_iter().chain(line.split_whitespace()).map(String::from);
            let parsed = crate::parse(args, []).expect(line);
            let config = parsed.config().expect(line);

            assert_eq!(
                (config.lease_checkpoints, parsed.warnings.len()),
                (is_on, warnings),
                "{line}"
            );
        }
    }
}
