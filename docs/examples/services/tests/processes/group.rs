//! Several members. Any of them may lead at any time, because a loaded machine causes elections.

use serde_json::Value;

use crate::process::{Process, eventually, expect};

pub fn found<const N: usize>(program: &'static str, names: [&'static str; N]) -> [Process; N] {
    let mut members = names.map(|name| Process::new(program, name));
    let list = members.each_ref().map(|member| format!("{}={}", member.name, member.url));
    for member in &mut members {
        member.start(&["--found", &list.join(",")]);
    }
    for member in &members {
        // The cluster's level rises only while all members run.
        eventually("level 3", || (member.status("levels/now/library") >= 3).then_some(()));
    }
    members
}

/// The members, with the leader first.
pub fn leader_first<const N: usize>(members: &mut [Process; N]) -> &mut [Process; N] {
    let leader = eventually("a leader", || members.iter().position(Process::leads));
    members.swap(0, leader);
    members
}

/// Tries every member until one does not reply `retry`.
#[track_caller]
pub fn ok_on_any(members: &[&Process], line: &str) -> Value {
    expect("ok", eventually(line, || members.iter().find_map(|member| member.attempt(line))))
}

/// What `observer` lists about `member`; null if that is no member.
pub fn listed(observer: &Process, member: &Process) -> Value {
    let list = observer.ok("member list");
    let entry = list.as_array().unwrap().iter().find(|entry| entry["peer_urls"][0] == member.url);
    entry.cloned().unwrap_or_default()
}

/// Takes a snapshot, drops the log up to it, and returns its index.
pub fn compact(member: &Process) -> u64 {
    let index = member.ok("node snapshot").as_u64().unwrap();
    assert_eq!(member.ok(&format!("node compact {index}")), index);
    index
}

/// Kills all members, and starts them from snapshots.
pub fn restart_from_snapshots(members: &mut [Process]) {
    for member in &*members {
        member.ok("member list"); // waits until the member has caught up
        compact(member);
    }
    members.iter_mut().for_each(Process::kill);
    members.iter_mut().for_each(|member| member.start(&[]));
}
