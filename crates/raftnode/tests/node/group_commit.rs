//! Group commit on threads (O35). The core's tests cover its timing.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use oarlock_raftnode::storage::WriteMode;
use oarlock_raftnode::{Config, ProposeError};

use crate::support::trace::Trace;
use crate::support::{HOUR, TestCluster, WAIT_TIMEOUT, config, config_without_elections, wait_for};

/// A sync after which the leader waits longest for its callers.
const SLOW: Duration = Duration::from_millis(160);

/// Returns a cluster whose first member leads, and the traces of the first and the last member.
fn start(members: usize, config: Config) -> (TestCluster, [Trace; 2]) {
    let mut cluster = TestCluster::new(members, config);
    let ids = cluster.ids();
    let (last, _) = cluster.spy_on(ids[members - 1], false);
    let first = if members == 1 { last.clone() } else { cluster.spy_on(ids[0], false).0 };
    cluster.elect(ids[0]);
    cluster.handle(ids[0]).propose("first").wait().expect("applied");
    cluster.settle(1);
    (cluster, [first, last])
}

/// On a busy machine the callers are not back in time after every sync. Once is enough to show that the leader waits.
#[test]
fn callers_that_come_back_share_a_sync_on_every_member() {
    const CALLERS: u32 = 3;
    for members in [1, 3] {
        let config = config_without_elections().write_mode(WriteMode::Pipelined);
        let (cluster, [leader, last]) = start(members, config);
        leader.slow(SLOW);
        last.events.lock().clear();
        let whole_group = || {
            let events = last.events.lock();
            let appends =
                |group: &[String]| group.iter().filter(|event| event.starts_with("append")).count();
            events
                .split(|event| event == "sync")
                .any(|group| appends(group) == CALLERS as usize)
                .then_some(())
        };

        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            for caller in 0..CALLERS {
                let node = cluster.handle(cluster.ids()[0]);
                let stop = &stop;
                scope.spawn(move || {
                    let began = Instant::now();
                    while !stop.load(Ordering::Relaxed) && began.elapsed() < WAIT_TIMEOUT {
                        // The callers are so far apart that a leader that did not wait would send the first alone.
                        std::thread::sleep(caller * Duration::from_millis(1));
                        node.propose("x").wait().expect("applied");
                    }
                });
            }
            wait_for("all callers to share a sync", whole_group);
            stop.store(true, Ordering::Relaxed);
        });
    }
}

/// Returns how long a follower takes to apply the commands of a leader whose disk hangs. No tick wakes the leader here.
fn delay_behind_a_hung_disk(shared_passes: bool) -> Duration {
    let (cluster, [leader, _]) =
        start(3, config().heartbeat_interval(HOUR / 10).shared_passes(shared_passes));
    let ids = cluster.ids();
    let node = cluster.handle(ids[0]);
    leader.shut(true);

    let began = Instant::now();
    let writes = ["a", "b", "c"].map(|line| {
        let write = node.propose_by(line, Instant::now() + HOUR);
        drop(node.status()); // so that each arrives in an iteration of its own
        write
    });
    let is_applied = || cluster.nodes[&ids[2]].lines() == ["first", "a", "b", "c"];
    wait_for("a follower to apply the commands", || is_applied().then_some(()));
    let delay = began.elapsed();

    leader.shut(false);
    for write in writes {
        write.wait().expect("applied");
    }
    delay
}

/// O12. An idle node also wakes once a second. A busy machine may be as slow, so one quicker attempt is enough.
#[test]
fn followers_get_the_commands_of_a_leader_whose_disk_hangs() {
    const LONGEST_SLEEP: Duration = Duration::from_secs(1);
    for shared_passes in [false, true] {
        wait_for("a leader that wakes when its hold ends", || {
            (delay_behind_a_hung_disk(shared_passes) < LONGEST_SLEEP).then_some(())
        });
    }
}

/// Returns a cluster whose leader is in a slow sync, for which it holds commands back.
fn holding() -> TestCluster {
    let (cluster, [leader, _]) = start(3, config_without_elections());
    let node = cluster.handle(cluster.ids()[0]);
    leader.slow(SLOW);
    let begin_sync = || {
        let writes = ["a", "b"].map(|line| node.propose(line));
        drop([node.status(), node.status()]); // the second follows the iteration that has taken the writes
        writes
    };

    // The leader learns how long its syncs take.
    for write in begin_sync() {
        write.wait().expect("applied");
    }
    drop(begin_sync());
    cluster
}

#[test]
fn a_command_before_a_transfer_is_appended_in_its_term() {
    let cluster = holding();
    let ids = cluster.ids();
    let node = cluster.handle(ids[0]);
    let write = node.propose_in_term(node.vitals().term, "held");
    node.transfer_leader(ids[1]).wait().expect("it takes over");
    write.wait().expect("the transfer has overtaken the command");
}

/// On a busy machine the hold can be over, and then a stop may overtake any command. So one success is enough.
#[test]
fn a_command_before_a_stop_is_appended() {
    wait_for("a command that the stop has not overtaken", || {
        let mut cluster = holding();
        let id = cluster.ids()[0];
        let write = cluster.handle(id).propose("held");
        cluster.stop(id);
        (write.wait().err() != Some(ProposeError::Stopped)).then_some(())
    });
}
