//! Which missing entries show that a member has lost a part of its log.

use crate::support::sim::Sim;

/// A leader of an earlier term may remember acknowledged entries that a later leader has replaced.
#[test]
fn only_what_is_committed_or_of_this_term_is_missed() {
    let mut sim = Sim::new(3, 1);
    sim.elect(1);
    sim.settle();
    let core = sim.core(2);
    let (term, last) = (core.vitals().term, core.durable_index());
    core.handle_acknowledged(term, last, last);
    core.handle_acknowledged(term - 1, last + 5, last);
    assert!(core.is_driven(), "nothing of this is missing");
    core.handle_acknowledged(term - 1, last + 5, last + 1);
    assert!(!core.is_driven(), "a committed entry is");
    sim.core(3).handle_acknowledged(term, last + 1, 0);
    let lost = sim.core(3).status().quarantined.expect("an entry of this term is missing");
    assert_eq!((lost.commit, lost.last_index), (last + 1, last));
}
