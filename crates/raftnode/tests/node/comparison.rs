//! Comparisons of the members' states on real nodes (O30).

use std::time::Duration;

use oarlock_raftnode::Config;

use crate::support::{self, TestCluster, wait_for};

fn config() -> Config {
    support::config().comparison_interval(Duration::from_millis(100))
}

impl TestCluster {
    /// Waits for a comparison after the present one in which all running members have answered.
    fn compared(&self) {
        let running = self.nodes.values().filter(|node| node.handle.is_some()).count();
        let first = self.handle(self.leader()).status().last_index;
        wait_for("a comparison", || {
            // States at other entries differ. A backlog would let each comparison overtake the last.
            drop(self.handle(self.leader()).propose("meanwhile").wait());
            let known = self.handle(self.leader()).comparison();
            (known.index > first && known.answered.len() == running).then_some(())
        });
    }
}

/// No state differs while members write, one is restored from a snapshot, and leaders change. Then one state is
/// damaged.
#[test]
fn a_member_whose_state_differs_is_named_by_all_and_nobody_else() {
    let mut cluster = TestCluster::new(3, config().snapshot_count(20).snapshot_catchup_entries(5));
    cluster.compared();
    let (away, leader) = cluster.leave_behind(100);
    cluster.compared();
    cluster.restart(away);
    cluster.compared();
    let successor = cluster.ids().into_iter().find(|id| ![away, leader].contains(id)).expect("one");
    cluster.lead(successor);
    cluster.handle(away).propose("after").wait().expect("applied");
    cluster.compared();
    for id in cluster.ids() {
        assert_eq!(cluster.handle(id).comparison().difference, None, "all members are equal");
    }

    // The damage is also found if the damaged member leads.
    cluster.nodes[&successor].journal.lines.lock()[3].push('?');
    for id in cluster.ids() {
        // A comparison that the next one overtakes may lack the answer that makes a majority, and then names nobody.
        let difference = wait_for("the damage to be found", || {
            cluster.handle(id).comparison().difference.filter(|it| !it.members.is_empty())
        });
        assert_eq!(difference.members, [successor], "{difference:?}, told by {id:x}");
    }
}

/// The entries of earlier comparisons are in the log, and may report damage that was mended since.
#[test]
fn what_was_compared_before_a_start_is_not_judged_again() {
    let mut cluster = TestCluster::new(3, config());
    cluster.handle(cluster.leader()).propose("a line").wait().expect("applied");
    let damaged = cluster.follower();
    wait_for("the line", || (!cluster.nodes[&damaged].lines().is_empty()).then_some(()));
    cluster.nodes[&damaged].journal.lines.lock()[0].push('?');
    let found = wait_for("the damage", || cluster.handle(damaged).comparison().difference);
    cluster.config = support::config(); // compares nothing any more
    for id in cluster.ids() {
        cluster.stop(id);
    }
    for id in cluster.ids() {
        cluster.restart(id); // which applies the log anew, and so mends the state
    }
    cluster.handle(damaged).propose("another").wait().expect("applied");
    cluster.settle(2);
    let known = cluster.handle(damaged).comparison();
    assert_eq!(known.difference, None, "of entry {}, before the start", found.index);
}
