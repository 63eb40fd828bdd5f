//! Reads of the log that a member's core leaves to another thread. They take time, and the log may change meanwhile.

use oarlock_core::{Fetch, StateMachine};
use oarlock_logstore::{LogError, LogStore};
use raft::eraftpb::Entry;

use super::faults::Fault;
use super::world::{Life, SimEvent, World};

/// The result of a read.
pub(super) type Found = Result<Vec<Entry>, LogError>;

impl<M: StateMachine> World<'_, M> {
    /// A thread of the member gets to a read that the core has asked for.
    pub(super) fn begin_fetch(&mut self, life: Life, fetch: Fetch) {
        let delay = self.readers.below(3);
        self.after(delay, SimEvent::Fetches(life, fetch));
    }

    /// The disk is read. The core hears of it later.
    pub(super) fn fetch(&mut self, life: Life, fetch: Fetch) {
        let member = self.members.get(&life.0).filter(|member| member.lives == life.1);
        let Some(running) = member.and_then(|member| member.life.as_ref()) else { return };
        let found = fetch.read(&*running.store.reader());
        let is_slow = self.faults.contains(&Fault::SlowDisk) && self.readers.one_in(8);
        let delay = self.readers.within(if is_slow { 50..1_000 } else { 0..5 });
        self.after(delay, SimEvent::Fetched(life, fetch, found));
    }

    pub(super) fn end_fetch(&mut self, life: Life, fetch: Fetch, found: Found) {
        self.act(life, |member, context| member.fetched(fetch, found, context));
    }
}
