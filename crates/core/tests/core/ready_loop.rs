//! What the ready loop asks of its driver, and in which order.

use oarlock_core::driver::ready_loop::{self, Driver};
use oarlock_core::{Core, Effects, Fetch, Held, Persist, ReadsConfirmed, Restore, RoleChange};
use oarlock_logstore::LogError;
use raft::eraftpb::MessageType::{self, MsgAppend, MsgAppendResponse, MsgHeartbeatResponse};
use raft::eraftpb::{Entry, Message};

use crate::forward_checks::command_of;
use crate::support::sim::{Packet, Sim, elected};

/// A driver with only the required methods. It takes over a member of a [`Sim`], which must not step it again.
struct Recorder<'a> {
    core: &'a mut Core,
    held: &'a mut Held,
    /// The number of the last write, until it is reported.
    writing: Option<u64>,
    sent: Vec<MessageType>,
}

impl<'a> Recorder<'a> {
    fn new(sim: &'a mut Sim, id: u64) -> Self {
        let node = sim.node_mut(id);
        Self { core: &mut node.core, held: &mut node.held, writing: None, sent: Vec::new() }
    }

    fn drain(&mut self) {
        ready_loop::drain(self).expect("in memory");
    }

    fn finish_writes(&mut self) {
        let number = self.writing.take().expect("a write");
        ready_loop::persisted(self, number);
        self.drain();
    }
}

impl Driver for Recorder<'_> {
    type Error = LogError;
    type WriteHint = ();

    fn parts(&mut self) -> (&mut Core, &mut Held) {
        (self.core, self.held)
    }

    fn prepare(&mut self, _: &mut Effects) {}

    fn role_changed(&mut self, _: RoleChange) {}

    fn publish(&mut self) {}

    fn reads_confirmed(&mut self, _: ReadsConfirmed) {}

    fn is_apply_full(&self) -> bool {
        false
    }

    fn apply(&mut self, _: Vec<Entry>) {}

    fn restore(&mut self, _: Restore) {}

    fn send(&mut self, messages: Vec<Message>) {
        self.sent.extend(messages.iter().map(Message::get_msg_type));
    }

    fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    fn write(&mut self, persist: Persist, (): ()) -> Result<(), LogError> {
        self.writing = Some(persist.number);
        Ok(())
    }

    fn fetch(&mut self, _: Fetch) -> Result<(), LogError> {
        panic!("the entries are in memory")
    }

    fn handle_events(&mut self) -> Result<(), LogError> {
        while self.core.poll_event().is_some() {}
        Ok(())
    }
}

/// Gives member `id` its messages for one Ready, and drops those of the others.
fn receive_together(sim: &mut Sim, id: u64) {
    for (from, to, packet) in std::mem::take(&mut sim.net) {
        if let Packet::Raft(message) = packet
            && to == id
        {
            sim.core(id).handle_message(from, *message).expect("it is well formed");
        }
    }
}

/// O4, O7.
#[test]
fn by_default_a_leader_sends_before_its_write_and_a_follower_after_the_report() {
    let mut sim = elected(3);
    let command = command_of(&sim, 1);
    let mut leader = Recorder::new(&mut sim, 1);
    leader.core.handle_propose([command]);
    leader.drain();
    assert_eq!(leader.sent, [MsgAppend, MsgAppend]);

    let mut sim = elected(3);
    sim.propose(1, "a");
    receive_together(&mut sim, 2);
    let mut follower = Recorder::new(&mut sim, 2);
    follower.drain();
    assert_eq!(follower.sent, []);
    follower.finish_writes();
    assert_eq!(follower.sent, [MsgAppendResponse]);
}

/// The writer sends only one message, so it would lose any other response of the same Ready.
#[test]
fn the_writer_sends_an_acknowledgement_only_if_no_other_message_waits() {
    for responses in [&[MsgAppendResponse][..], &[MsgAppendResponse, MsgHeartbeatResponse]] {
        let is_alone = responses.len() == 1;
        let mut sim = elected(3);
        sim.propose(1, "a");
        if !is_alone {
            sim.tick(1);
        }
        receive_together(&mut sim, 2);
        sim.poll(2);
        assert_eq!(sim.node(2).acks.len(), usize::from(is_alone), "{responses:?}");
        sim.persist(2);
        let sent = sim.net.iter().map(|(.., packet)| match packet {
            Packet::Raft(message) => message.get_msg_type(),
            other => panic!("{other:?}"),
        });
        assert_eq!(Vec::from_iter(sent), responses);
    }
}
