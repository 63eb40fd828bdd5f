//! Which missing entries show that a member has lost a part of its log.

use oarlock_logstore::convert;
use raft::eraftpb::{EntryType, Message, MessageType};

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
    assert!(core.is_participating(), "nothing of this is missing");
    core.handle_acknowledged(term - 1, last + 5, last + 1);
    assert!(!core.is_participating(), "a committed entry is");
    sim.core(3).handle_acknowledged(term, last + 1, 0);
    let lost = sim.core(3).status().quarantined.expect("an entry of this term is missing");
    assert_eq!((lost.commit, lost.last_index), (last + 1, last));
}

/// The writer has acknowledged two entries to the old leader, which has committed the first. The report of that write
/// does not count before the write of the new leader's second entry.
#[test]
fn entries_that_the_writer_has_acknowledged_are_not_missed_while_they_are_overwritten() {
    let mut sim = Sim::new(3, 1);
    sim.elect(1);
    sim.settle();
    let (term, last) = (sim.core(2).vitals().term, sim.core(2).durable_index());

    for (from, new_term, index) in [(1, term, last), (3, term + 1, last + 1)] {
        let mut append =
            Message { from, to: 2, term: new_term, log_term: term, index, ..Message::default() };
        append.set_msg_type(MessageType::MsgAppend);
        let entry = |index| convert::entry(index, new_term, EntryType::EntryNormal, "");
        append.set_entries(convert::list_to_raft((index + 1..=last + 2).map(entry).collect()));
        sim.core(2).handle_message(from, append).expect("it continues the log");
        sim.poll(2);
    }
    assert!(sim.write(2));
    assert!(sim.sync(2));
    assert_eq!(sim.core(2).durable_index(), last);
    sim.core(2).handle_acknowledged(term, last + 2, last + 1);
    assert!(sim.core(2).is_participating(), "it has lost nothing (M19)");
}
