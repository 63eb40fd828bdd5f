//! These clusters have one voter, so that no election changes the counts.

use std::{thread, time::Duration};

use crate::CLUSTER;
use crate::group::{compact, found};
use crate::process::{Process, eventually};

#[test]
fn snapshot_and_compaction_on_request_keep_the_data() {
    let [mut a] = found(CLUSTER, ["a"]);
    let mut events = a.send("node events\n");
    events.until_event("LeadershipGained");
    a.ok("put key value");
    let commit = a.status("commit");
    let index = compact(&a);
    assert!(index >= commit);
    events.until_event(&format!("SnapshotTaken {{ index: {index} }}"));
    assert_eq!((a.status("snapshot_index"), a.status("first_index")), (index, index + 1));
    a.refuses("node compact 1000000", "commit");
    a.kill();
    a.start(&[]);
    assert_eq!(a.ok("get key"), "value");
}

#[test]
fn settings_change_while_the_node_runs() {
    let [a] = found(CLUSTER, ["a"]);
    let large = format!("put key {}", "x".repeat(2000));
    a.ok("node set max_request_bytes 1000");
    a.refuses(&large, "1000");
    a.refuses("node set max_request_bytes 9000000", "max_request_bytes");
    a.ok("node set max_request_bytes 3000");
    a.ok(&large);

    a.refuses("node set snapshot_count 0", "snapshot");
    assert_eq!(a.status("snapshot_index"), 0);
    a.ok("node set snapshot_count 2");
    a.ok("put key value");
    eventually("a snapshot", || (a.status("snapshot_index") > 0).then_some(()));
}

#[test]
fn observer_times_each_proposal() {
    let [a] = found(CLUSTER, ["a"]);
    for _ in 0..5 {
        a.ok("put key value");
    }
    let times = a.ok("node times");
    assert_eq!(times["proposals"], 5);
    let [commit, apply] = ["to_commit_us", "to_apply_us"].map(|sum| times[sum].as_u64().unwrap());
    assert!(0 < commit && commit <= apply, "{times}");
}

/// How many snapshots a learner needs if the leader goes on writing and compacting during the first restore.
fn snapshots_for_slow_member(restore_log_bytes: Option<u64>) -> u64 {
    let [a] = found(CLUSTER, ["a"]);
    let mut slow = Process::new(CLUSTER, "slow");
    a.ok(&format!("member add-learner {}", slow.url));
    compact(&a);
    a.ok("node set snapshot_count 3");
    a.ok("node set snapshot_catchup_entries 1");
    if let Some(bytes) = restore_log_bytes {
        a.ok(&format!("node set restore_log_bytes {bytes}"));
    }
    let hold = tempfile::NamedTempFile::new().unwrap();
    slow.start(&["--join", &a.url, "--hold-restores", hold.path().to_str().unwrap()]);
    let mut events = slow.send("node events\n");
    // A restoring member accepts entries up to 16 times this limit. So it keeps up at first, and then falls behind.
    slow.ok("node set max_apply_backlog 1000");
    eventually("the snapshot's arrival", || (slow.status("durable") > 0).then_some(()));
    thread::sleep(Duration::from_secs(2)); // the restore outlasts two election timeouts
    eventually("several snapshots beyond the member's log", || {
        a.ok(&format!("put key {}", "x".repeat(10_000)));
        (a.status("snapshot_index") > slow.status("last_index") + 10).then_some(())
    });
    a.ok("put key last");
    assert_eq!(slow.status("applied"), 0);
    drop(hold);
    events.until_event("SnapshotInstalled");
    assert_eq!(slow.ok("get key"), "last");
    slow.status("stats/snapshots_installed")
}

#[test]
fn slow_member_needs_one_snapshot() {
    assert_eq!(snapshots_for_slow_member(None), 1);
}

#[test]
fn slow_member_needs_more_snapshots_if_no_log_is_kept_for_it() {
    assert!(snapshots_for_slow_member(Some(0)) > 1);
}
