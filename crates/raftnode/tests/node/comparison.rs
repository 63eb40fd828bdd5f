//! Comparisons of the members' states on real nodes (O30).

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use oarlock_raftnode::apply::Fingerprint;
use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::{
    ApplyError, Committed, Config, NodeBuilder, NodeHandle, RestoreError, SnapshotId, SnapshotView,
    StateMachine,
};
use parking_lot::Mutex;

use crate::support::{self, Journal, TestCluster, wait_for};

/// The last answer needs up to three commits in a row, and the next comparison must not begin before.
fn config() -> Config {
    support::config().comparison_interval(Duration::from_secs(1))
}

type OwnNode = Arc<Mutex<Option<NodeHandle<usize>>>>;

/// While it is given its own node, each of its fingerprints waits until both other members have answered.
struct AnswersLast(Journal, OwnNode);

impl StateMachine for AnswersLast {
    type Output = usize;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<usize, ApplyError> {
        self.0.apply(entry)
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        self.0.snapshot()
    }

    fn restore(&mut self, id: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        self.0.restore(id, content)
    }

    fn fingerprint(&mut self) -> Option<Fingerprint> {
        let (fingerprint, own_node) = (self.0.fingerprint()?, Arc::clone(&self.1));
        Some(Box::new(move || {
            let is_last = |node: &NodeHandle<usize>| node.comparison().answered.len() >= 2;
            wait_for("the others", || own_node.lock().as_ref().is_none_or(is_last).then_some(()));
            fingerprint()
        }))
    }

    fn applied_index(&self) -> u64 {
        self.0.applied_index()
    }
}

impl TestCluster {
    fn restart_to_answer_last(&mut self, id: u64) -> OwnNode {
        self.stop(id);
        let node = self.nodes.get_mut(&id).expect("a member");
        let (mut log, snapshots) = (node.store.clone(), node.snapshots.clone());
        let recovered = boot(&mut log, &snapshots, &Boot::Restart).expect("it boots");
        let transport = Arc::new(self.network.endpoint(recovered.identity()));
        let own_node = OwnNode::default();
        node.journal = Journal::default();
        let machine = AnswersLast(node.journal.clone(), Arc::clone(&own_node));
        let builder =
            NodeBuilder::new(self.config.clone(), recovered, Box::new(log), Arc::new(snapshots));
        let started = builder.start(machine, |handler| {
            transport.start(handler);
            Ok(transport)
        });
        node.handle = Some(started.expect("it starts"));
        own_node
    }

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
    let own_node = cluster.restart_to_answer_last(successor);
    cluster.lead(successor);
    cluster.handle(away).propose("after").wait().expect("applied");
    cluster.compared();
    for id in cluster.ids() {
        assert_eq!(cluster.handle(id).comparison().difference, None, "all members are equal");
    }

    // The damage is also found if the damaged member leads. It answers last, so that no comparison is overtaken
    // between its answer and that of a majority.
    *own_node.lock() = Some(cluster.handle(successor).clone());
    cluster.nodes[&successor].journal.lines.lock()[3].push('?');
    for id in cluster.ids() {
        let difference =
            wait_for("the damage to be found", || cluster.handle(id).comparison().difference);
        assert_eq!(difference.members, [successor], "{difference:?}, told by {id:x}");
        assert!(difference.unanswered.is_empty(), "{difference:?}, told by {id:x}");
    }
    *own_node.lock() = None;
}

#[test]
fn an_overtaken_comparison_names_the_voter_that_has_not_answered() {
    let mut cluster = TestCluster::new(3, config());
    cluster.compared();
    let away = cluster.follower();
    cluster.stop(away);
    cluster.compared();
    let damaged = cluster.leader();
    cluster.nodes[&damaged].journal.lines.lock().push("damage".into());
    let difference = wait_for("the damage", || cluster.handle(damaged).comparison().difference);
    assert_eq!((difference.members, difference.unanswered), (Vec::new(), vec![away]));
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
