//! The core's queues of conf changes and of reads are bounded.

use oarlock_core::{Busy, ProposeError, StepError};
use oarlock_logstore::convert;
use oarlock_membership::{Change, ChangeEntry};
use raft::eraftpb::{Entry, Message, MessageType};

use crate::support::member;
use crate::support::sim::Sim;

/// The most unconfirmed rounds of reads that a leader remembers.
const MAX_READ_ROUNDS: usize = 1024;

#[test]
fn conf_changes_that_wait_are_bounded() {
    let mut sim = Sim::new(3, 1);
    const MAX_WAITING: u64 = 64;
    const SURPLUS: usize = 6;
    for n in 0..MAX_WAITING + SURPLUS as u64 {
        sim.change(1, ChangeEntry::new(Change::AddLearner(member(10 + n)))); // there is no leader
    }
    let refused: Vec<&ProposeError> =
        sim.reports(1).refused.iter().map(|(_, error)| error).collect();
    assert_eq!(refused, [&ProposeError::Busy(Busy::Requests); SURPLUS]);
}

/// A leader whose heartbeats are not answered remembers each round of reads that followers request.
#[test]
fn rounds_of_reads_that_others_ask_for_are_bounded() {
    // Among three members, a follower's request needs no round.
    let mut sim = Sim::new_with(5, 1, |config| config.check_quorum(false));
    sim.elect(1);
    sim.settle();

    let mut taken = 0;
    for n in 0..3_000_u32 {
        let mut message = Message { from: 2, to: 1, ..Message::default() };
        message.set_msg_type(MessageType::MsgReadIndex);
        let context = n.to_be_bytes().to_vec();
        let entry = Entry { data: convert::to_raft(context.into()), ..Entry::default() };
        message.set_entries(convert::list_to_raft(vec![entry]));
        match sim.core(1).handle_message(2, message) {
            Ok(()) => taken += 1,
            Err(error) => assert!(matches!(error, StepError::Shed), "{error}"),
        }
    }
    assert_eq!(taken, MAX_READ_ROUNDS);

    sim.settle(); // heartbeats are answered
    sim.core(2).handle_read(1);
    sim.settle();
    assert_eq!(sim.reports(2).reads.len(), 1, "there is room again");
}
