//! A leader has its leadership confirmed (O31).

use std::time::Duration;

use oarlock_raftnode::status::Role;
use oarlock_raftnode::{ProposeError, ReadError};

use crate::support::{self, TestCluster, config, wait_for};

#[test]
fn a_leader_is_told_its_term_and_the_others_who_leads() {
    let cluster = TestCluster::new(3, config());
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let term = cluster.handle(leader).confirm_leadership().wait().expect("it leads");
    assert_eq!(term, cluster.handle(leader).vitals().term);
    let applied = cluster.handle(leader).propose_in_term(term, "a").wait().expect("it leads");
    assert_eq!((applied.term, applied.output), (term, 1));
    wait_for("the follower to know its leader", || {
        (cluster.handle(follower).leader() == leader).then_some(())
    });
    let asked = cluster.handle(follower).confirm_leadership().wait();
    assert_eq!(asked, Err(ReadError::NotLeader { leader }));
    let refused = cluster.handle(follower).propose_in_term(term, "b").wait();
    assert_eq!(refused, Err(ProposeError::NotLeaderInTerm { term, leader }));
    assert_eq!(cluster.settle(1), ["a"]);
}

/// The member believes that it leads, but another one may lead by now.
#[test]
fn a_leader_that_is_cut_off_is_not_told_that_it_leads() {
    let cluster = TestCluster::new(3, config());
    let leader = cluster.leader();
    let term = cluster.handle(leader).vitals().term;
    cluster.network.isolate(leader);
    let asked = cluster.handle(leader).confirm_leadership();
    let proposed = cluster.handle(leader).propose_in_term(term, "lost");
    let asked =
        asked.wait_timeout(Duration::from_millis(200)).expect_err("nobody has confirmed it");

    wait_for("another leader", || {
        let others = cluster.ids().into_iter().filter(|id| *id != leader);
        others.into_iter().find(|id| cluster.handle(*id).vitals().role == Role::Leader)
    });
    cluster.network.heal();

    // Both requests end when the member learns of the new leader, long before their deadlines.
    let asked = asked.wait_timeout(support::WAIT_TIMEOUT).expect("it is told");
    assert!(matches!(asked, Err(ReadError::NotLeader { .. })), "{asked:?}");
    let proposed = proposed.wait_timeout(support::WAIT_TIMEOUT).expect("it is told");
    assert!(
        matches!(proposed, Err(ProposeError::NotLeaderInTerm { term: over, .. }) if over == term),
        "{proposed:?}"
    );
    assert_eq!(cluster.settle(0), [""; 0]);
}

/// Otherwise the leader could decide from a state that lacks the decisions of an earlier leader.
#[test]
fn a_leader_is_told_its_term_once_it_has_applied_what_was_committed() {
    let cluster = TestCluster::new(3, config());
    let leader = cluster.leader();
    let handle = cluster.handle(leader);
    handle.confirm_leadership().wait().expect("it leads");
    let gate = cluster.nodes[&leader].journal.gate.lock();
    let written = handle.propose("wait");
    drop(handle.status()); // it may be answered in the pass that appends the entry
    let index = handle.status().last_index;
    wait_for("the entry to be committed", || (handle.vitals().commit >= index).then_some(()));
    let asked = handle.confirm_leadership();
    let asked = asked.wait_timeout(Duration::from_millis(200)).expect_err("it lags behind");
    drop(gate);
    assert_eq!(asked.wait(), Ok(handle.vitals().term));
    assert!(handle.vitals().applied >= index);
    written.wait().expect("applied");
}
