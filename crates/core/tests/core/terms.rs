//! A leader makes proposals that count only in its term (O32).

use oarlock_core::ProposeError;

use crate::support::sim::elected;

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
    for _ in 0..3 {
        sim.run_heartbeats();
    }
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
