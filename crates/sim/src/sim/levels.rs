//! Raises the levels among members of different versions, and checks that no member gets entries that it cannot read.

use std::collections::BTreeSet;

use oarlock_core::StateMachine;
use oarlock_core::util::random::Random;
use oarlock_logstore::convert;
use oarlock_membership::Levels;
use oarlock_wire::Payload;
use raft::eraftpb::{Entry, EntryType};

use super::faults::Fault;
use super::life::Packet;
use super::world::{Life, World};

/// The entry that records the founding levels, if they are above 0 (L6).
pub(super) fn founding_entry(levels: Levels, index: u64) -> Option<Entry> {
    let data = || Payload::Levels(levels).encode();
    (levels != Levels::ZERO).then(|| convert::entry(index, 1, EntryType::EntryNormal, data()))
}

impl<M: StateMachine> World<'_, M> {
    /// At which levels the cluster is founded: above 0 only if all members read them.
    pub(super) fn founding_levels(&mut self) -> Levels {
        let mut random = Random::new(self.case.seed).named("founding levels");
        if self.faults.contains(&Fault::Levels) || !random.one_in(4) {
            return Levels::ZERO;
        }
        self.upgrades.name_all_levels();
        self.upgrades.program(0).reads
    }

    /// A leader proposes the next levels, as the node thread does with each tick (L1).
    pub(super) fn raise_levels(&mut self, life: Life) {
        let (id, connections) = (life.0, &self.connections);
        let member = self.members.get(&id).and_then(|member| member.life.as_ref());
        let Some(core) = member.map(|life| &life.core).filter(|core| core.could_rise()) else {
            return;
        };
        let members = core.configuration().ids();
        let connected: BTreeSet<u64> =
            members.iter().copied().filter(|peer| connections.is_open(life, *peer)).collect();
        let to = self.act(life, |member, context| {
            let life = member.life.as_mut()?;
            let gate = &mut life.contacts.gate;
            let to = gate.rise(id, &members, |peer| connected.contains(&peer))?;
            let risen = life.core.handle_rise(to);
            gate.follow(life.core.rises());
            member.pump(context);
            risen.then_some(to)
        });
        if let Some(to) = to.flatten() {
            self.trace.log(id, || format!("raises the levels to {to}"));
            self.outcome.rises += 1;
        }
    }

    /// Checks that the receiver has announced the levels that a packet needs (L2).
    pub(super) fn check_packet(&mut self, packet: &Packet) {
        let member = self.members.get(&packet.to).and_then(|member| member.life.as_ref());
        let Some(reads) = member.map(|life| life.contacts.gate.own()) else { return };
        if !reads.covers(packet.levels) {
            let Packet { from, to, levels, text, .. } = packet;
            self.witness.violation(format!(
                "{to} reads level {reads}, and is sent entries of level {levels} by {from} (L2): {text}"
            ));
        }
    }

    /// A member's log holds nothing that its program cannot read (L2, L4).
    pub(super) fn check_log(&mut self, id: u64) {
        let Some(member) = self.members.get(&id) else { return };
        let Some(life) = &member.life else { return };
        let (reads, holds) = (member.program.reads, life.core.rises().in_log());
        if !reads.covers(holds) {
            let what = format!("{id} reads level {reads}, and its log is at level {holds} (L2)");
            self.witness.violation(what);
        }
    }

    /// Whether the levels in force are as high as all of these members read.
    pub(super) fn have_risen(&self, members: &BTreeSet<u64>) -> bool {
        let lives =
            members.iter().map(|id| self.members.get(id).and_then(|member| member.life.as_ref()));
        let mut all = Levels::ALL;
        let mut lowest = Levels::ALL;
        for life in lives {
            let Some(life) = life else { return false };
            all = all.lower(life.contacts.gate.own());
            lowest = lowest.lower(life.core.cluster().levels());
        }
        all.library == 0 || lowest.covers(all)
    }
}
