//! A leader has its leadership confirmed (O31), and makes proposals that count only in its term (O32).

use std::time::{Duration, Instant};

use oarlock_raftnode::{ProposeError, ReadError, Role};

use crate::support::sim::elected;
use crate::support::{self, TestCluster, config, wait_for};

fn refusal(term: u64, leader: u64) -> ProposeError {
    ProposeError::NotLeaderInTerm { term, leader }
}

#[test]
fn a_proposal_for_a_term_is_appended_by_its_leader_or_refused_at_once() {
    let mut sim = elected(3);
    let term = sim.core(1).leads_in().expect("it leads");
    let elsewhere = sim.propose_in_term(2, term, "of a follower");
    assert_eq!(sim.reports(2).refused, [(elsewhere, refusal(term, 1))]);
    let early = sim.propose_in_term(1, term + 1, "of a later term");
    let late = sim.propose_in_term(1, term - 1, "of an earlier term");
    let expected = [(early, refusal(term + 1, 1)), (late, refusal(term - 1, 1))];
    assert_eq!(sim.reports(1).refused, expected);
    sim.propose_in_term(1, term, "a");
    sim.run_heartbeats();
    for id in 1..=3 {
        assert_eq!(sim.lines(id), ["a"]);
    }
    let entered = sim.history().last().expect("something was applied").term;
    assert_eq!((entered, sim.reports(2).forwards), (term, 0));
}

/// The proposal's outcome is unknown while the old leader is cut off. Then the log shows that the next leader did not
/// keep it.
#[test]
fn what_the_next_leader_did_not_keep_has_failed_for_certain() {
    let mut sim = elected(3);
    let term = sim.core(1).leads_in().expect("it leads");
    sim.cut = vec![1];
    let bound = sim.propose_in_term(1, term, "a");
    sim.propose(1, "b");
    sim.settle();
    sim.elect(2);
    assert_eq!(sim.reports(1).refused, [], "nobody can know yet");
    sim.cut.clear();
    sim.run_heartbeats();
    assert_eq!(sim.reports(1).refused, [(bound, refusal(term, 2))]);
    assert_eq!(sim.lines(1), ["b"], "only what is not bound to a term is proposed again");
}

/// The proposal was appended in its term. It does not matter which leader commits it.
#[test]
fn what_the_next_leader_kept_counts() {
    let mut sim = elected(3);
    let term = sim.core(1).leads_in().expect("it leads");
    sim.propose_in_term(1, term, "a");
    sim.deliver_and_write(); // the followers hold the entry
    sim.cut = vec![1];
    sim.net.clear();
    assert_eq!(sim.lines(1).len(), 0, "it is not committed");
    sim.elect(2);
    sim.cut.clear();
    sim.run_heartbeats();
    for id in 1..=3 {
        assert_eq!(sim.lines(id), ["a"]);
    }
    assert_eq!(sim.reports(1).refused, []);
    assert!(sim.history().iter().any(|entry| entry.term == term && entry.data.ends_with(b"a")));
}

/// The former leader gets a snapshot instead of the entries. The snapshot's window shows which proposals it holds.
#[test]
fn a_snapshot_tells_that_a_proposal_for_a_term_was_not_kept() {
    let mut sim = elected(3);
    let term = sim.core(1).leads_in().expect("it leads");
    sim.cut = vec![1];
    let bound = sim.propose_in_term(1, term, "a");
    sim.settle();
    sim.elect(2);
    for n in 0..8 {
        sim.propose(2, &n.to_string());
        sim.settle();
    }
    sim.snapshot(2);
    sim.settle();
    sim.cut.clear();
    (0..3).for_each(|_| sim.run_heartbeats());
    assert_eq!(sim.lines(1).len(), 8);
    assert!(sim.core(1).log_bounds().0 > 5, "it got the entries");
    assert_eq!(sim.reports(1).refused, [(bound, refusal(term, 2))]);
}

/// During a transfer, only proposals that are not bound to a term wait for the next leader.
#[test]
fn a_proposal_for_a_term_does_not_wait_for_a_transfer() {
    let mut sim = elected(3);
    let term = sim.core(1).leads_in().expect("it leads");
    sim.core(1).handle_transfer(2).expect("2 answers");
    let bound = sim.propose_in_term(1, term, "a");
    sim.propose(1, "b");
    assert_eq!(sim.reports(1).refused, [(bound, ProposeError::Transferring)]);
    sim.settle();
    sim.run_heartbeats();
    assert_eq!(sim.lines(1), ["b"]);
}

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
    let soon = Instant::now() + Duration::from_millis(200);
    let asked = cluster.handle(leader).confirm_leadership_by(soon);
    let proposed = cluster.handle(leader).propose_in_term(term, "lost");
    assert_eq!(asked.wait(), Err(ReadError::TimedOut), "nobody has confirmed it");
    let asked = cluster.handle(leader).confirm_leadership();
    wait_for("another leader", || {
        let others = cluster.ids().into_iter().filter(|id| *id != leader);
        others.into_iter().find(|id| cluster.handle(*id).vitals().role == Role::Leader)
    });
    cluster.network.heal();
    // Both requests end when the member learns of the new leader, long before their deadlines.
    let asked = asked.wait_timeout(support::PATIENCE).expect("it is told");
    assert!(matches!(asked, Err(ReadError::NotLeader { .. })), "{asked:?}");
    let proposed = proposed.wait_timeout(support::PATIENCE).expect("it is told");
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
