//! Copies of the messages of reads that arrive seconds late, when their leader may have been deposed (O24).

use std::ops::Range;

use oarlock_core::StateMachine;
use oarlock_core::util::random::Random;
use raft::eraftpb::MessageType;

use super::World;
use super::event::SimEvent;
use crate::harness::{Packet, Transmission};
use crate::sim::case::Fault;

/// The copies from a period of so many milliseconds are equally late, so that a whole exchange is repeated in order.
const PERIOD: u64 = 250;
/// How late they are, in milliseconds.
const LATENESS: Range<u64> = 200..5_000;

impl<M: StateMachine> World<'_, M> {
    /// Schedules a late copy of `packet`, if it belongs to a read. It draws from a generator of its own.
    pub(super) fn copy_late(&mut self, packet: &Transmission, receiver: u64) {
        let Packet::Raft(message) = &packet.packet else { return };
        let is_of_read = match message.get_msg_type() {
            MessageType::MsgReadIndex | MessageType::MsgReadIndexResp => true,
            MessageType::MsgHeartbeatResponse => !message.context.is_empty(),
            _ => false,
        };
        if !is_of_read || !self.faults.contains(&Fault::Double) {
            return;
        }

        let period = self.env.trace.now / PERIOD;
        let mut random = Random::new(self.case.seed).named("late copies").branch(period);
        if random.coin() {
            let copy = SimEvent::PacketArrives(Box::new(packet.clone()), receiver);
            self.after(random.within(LATENESS), copy);
        }
    }
}
