//! The order of effects, as a log that records its calls sees it.

use std::assert_matches;
use std::time::{Duration, Instant};

use oarlock_raftnode::NodeEnd;
use oarlock_raftnode::bootstrap::Boot;
use oarlock_raftnode::status::Role;
use oarlock_raftnode::storage::{MemSnapshots, WriteMode};

use crate::support::trace::{Recorder, Trace};
use crate::support::{TestCluster, WAIT_TIMEOUT, config, wait_for};

/// Replaces one member's node by one whose log records.
fn record(cluster: &mut TestCluster, id: u64) -> Trace {
    cluster.stop(id);
    let node = &cluster.nodes[&id];
    let (store, snapshots) = (node.store.clone(), node.snapshots.clone());
    let trace = Trace::default();
    let log = Box::new(Recorder { inner: store.clone(), trace: trace.clone() });
    cluster.boot_with(id, store, log, snapshots, &Boot::Restart);
    trace
}

fn position(events: &[String], event: &str) -> usize {
    events
        .iter()
        .position(|found| found == event)
        .unwrap_or_else(|| panic!("no {event}: {events:?}"))
}

/// On a lone member, a write is synced before it is answered (etcd #14370).
#[test]
fn a_lone_member_syncs_before_it_answers() {
    for mode in [WriteMode::Auto, WriteMode::Pipelined] {
        let mut cluster = TestCluster::new(1, config().write_mode(mode));
        let id = cluster.leader();
        let trace = record(&mut cluster, id);
        cluster.leader();
        for n in 0..20 {
            let applied = cluster.handle(id).propose(format!("{n}")).wait().expect("applied");
            trace.say(format!("answer {}", applied.index));
        }
        let events = trace.events.lock().clone();
        for index in events.iter().filter_map(|event| event.strip_prefix("answer ")) {
            let appended = position(&events, &format!("append {index}"));
            let answered = position(&events, &format!("answer {index}"));
            let synced = events[appended..answered].iter().any(|event| event == "sync");
            assert!(synced, "{mode:?}: {index} was answered before it was synced: {events:?}");
        }
    }
}

/// O6: entries are released after the mark that covers them is synced. O14: the log is closed last, and once.
#[test]
fn what_is_released_is_covered_by_a_synced_mark() {
    let config = config().snapshot_count(10).snapshot_catchup_entries(2);
    let mut cluster = TestCluster::new(1, config);
    let id = cluster.leader();
    let trace = record(&mut cluster, id);
    cluster.leader();

    for n in 0..50 {
        cluster.handle(id).propose(format!("{n}")).wait().expect("applied");
    }
    wait_for("a release", || {
        trace.events.lock().iter().any(|event| event.starts_with("release")).then_some(())
    });
    cluster.stop(id);

    let events = trace.events.lock().clone();
    let mut synced_mark = 0;
    let mut mark = 0;
    for event in &events {
        if let Some(index) = event.strip_prefix("mark ") {
            mark = index.parse().expect("a number");
        } else if event == "sync" {
            synced_mark = mark;
        } else if let Some(before) = event.strip_prefix("release ") {
            let before: u64 = before.parse().expect("a number");
            assert!(
                before <= synced_mark + 1,
                "released {before} under mark {synced_mark}: {events:?}"
            );
        }
    }

    assert!(synced_mark > 0);
    assert_eq!(events.last().map(String::as_str), Some("close"));
    assert_eq!(events.iter().filter(|event| *event == "close").count(), 1);
}

/// O12: heartbeats continue while the disk stalls, so no follower would notice. The leader itself hands over.
#[test]
fn a_leader_with_a_stalled_disk_hands_over_while_its_heartbeats_go_on() {
    let mut cluster = TestCluster::new(3, config());
    let first = cluster.leader();
    let trace = record(&mut cluster, first);

    // Makes the member lead again, now with a disk that can be held up.
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while cluster.leader() != first {
        assert!(Instant::now() < deadline, "it does not lead again");
        let leader = cluster.leader();
        let _ = cluster.handle(leader).transfer_leader(first).wait();
    }

    trace.shut(true);
    let stuck = cluster.handle(first).propose("committed by the others");
    let second = wait_for("another leader", || {
        let leads = |id: &u64| cluster.handle(*id).vitals().role == Role::Leader;
        cluster.ids().into_iter().filter(|id| *id != first).find(leads)
    });
    assert!(cluster.handle(first).stats().disk_stalls > 0);

    cluster.handle(second).propose("goes on").wait().expect("two of three");
    trace.shut(false);
    assert!(stuck.wait_timeout(WAIT_TIMEOUT).is_ok(), "it resolves");
    cluster.settle(2);
}

/// O29, O14: a disk that never answers holds up neither a request beyond its deadline nor a stop beyond its bound.
#[test]
fn a_disk_that_never_answers_keeps_nobody_waiting() {
    for mode in [WriteMode::Auto, WriteMode::Pipelined] {
        let config = config().write_mode(mode).stop_timeout(Duration::from_millis(200));
        let mut cluster = TestCluster::new(1, config);
        let id = cluster.leader();
        let trace = record(&mut cluster, id);
        cluster.leader();
        cluster.handle(id).propose("before").wait().expect("applied");
        trace.shut(true);

        // A proposal whose deadline passes before the node appends it is refused, and is made again.
        let deadline = wait_for("an unknown outcome", || {
            let deadline = Instant::now() + Duration::from_millis(100);
            let stuck = cluster.handle(id).propose_by("stuck", deadline);
            (!stuck.wait().expect_err("no disk, no answer").is_definite()).then_some(deadline)
        });
        let _ = cluster.handle(id).read_index_by(deadline).wait(); // inline it times out, else it may succeed
        let end = cluster.stop_hanging(id);
        assert_matches!(end, NodeEnd::Stopped);
        trace.shut(false);
    }
}

/// A node that loses power before a sync restarts with only the synced entries.
#[test]
fn a_restart_reads_back_what_was_acknowledged_and_no_more() {
    let mut cluster = TestCluster::new(1, config());
    let id = cluster.leader();
    cluster.handle(id).propose("kept").wait().expect("applied");
    let trace = record(&mut cluster, id);
    cluster.leader();
    trace.shut(true);
    let lost = cluster.handle(id).propose_by("lost", Instant::now() + Duration::from_millis(50));
    lost.wait().expect_err("it was never synced");
    let store = cluster.nodes[&id].store.crash();
    trace.shut(false);
    cluster.stop(id);
    cluster.boot(id, store, MemSnapshots::new(), &Boot::Restart);
    cluster.leader();
    assert_eq!(cluster.settle(1), ["kept"]);
}

/// A crash between the mark of an installed snapshot and the hard state of the same Ready would leave a log whose term
/// is behind the snapshot that it begins with.
#[test]
fn an_installed_snapshot_is_written_together_with_its_term() {
    let mut cluster = TestCluster::new(3, config().snapshot_count(20).snapshot_catchup_entries(5));
    let (away, _) = cluster.leave_behind(60);
    let node = &cluster.nodes[&away];
    let (store, snapshots) = (node.store.clone(), node.snapshots.clone());
    let trace = Trace::default();
    let log = Box::new(Recorder { inner: store.clone(), trace: trace.clone() });
    cluster.boot_with(away, store, log, snapshots, &Boot::Restart);
    cluster.settle(60);
    let events = trace.events.lock().clone();
    assert!(events.iter().any(|event| event == "with its term and commit"), "{events:?}");
    assert!(!events.iter().any(|event| event == "alone"), "{events:?}");
}
