//! How a node ends: by power loss, by a disk that fails, or because it is told to.

use oarlock_raftnode::core::Event;
use oarlock_raftnode::{ProposeError, Unknown};

use super::node::{Environment, Node, append};

impl Node {
    /// Power loss. The first `kept` writes that were under way turn out to have reached the disk.
    pub(super) fn crash(&mut self, kept: usize) {
        if let Some(life) = self.life.take() {
            for write in life.writes.iter().take(kept) {
                // A write that the log refuses here is also refused without a crash, and `sync` reports that.
                let _ = append(&mut self.store, write);
            }
        }
        let kept = if kept == 0 { 0 } else { self.store.unsynced_batches() };
        self.store = self.store.crash_keeping(kept);
    }

    /// Replaces the disk with an empty one: the node forgets its log and its votes.
    pub(super) fn wipe(&mut self) {
        *self = Self { wiped: true, ..Self::new(self.id) };
    }

    /// Transfers leadership to the best successor, so that this node can stop. Returns the successor, if any.
    pub(super) fn hand_over(&mut self, env: &mut Environment<'_>) -> Option<u64> {
        let successor = self.life.as_ref()?.core.successor()?;
        self.transfer(successor, env).ok().map(|()| successor)
    }

    /// Stops in order (O14): nothing more is accepted, the writes in hand are finished, nothing is sent any more.
    pub(super) fn stop(&mut self, env: &mut Environment<'_>) {
        let Some(life) = &mut self.life else { return };
        life.core.refuse_waiting(&ProposeError::Stopped);
        while let Some(event) = life.core.poll_event() {
            if matches!(event, Event::Refused { .. }) {
                life.on_event(self.id, event, env);
            }
        }
        self.sync(usize::MAX, env);
        self.end(env);
    }

    /// Ends the node. Waiting proposals are answered with an unknown outcome (O29).
    pub(super) fn end(&mut self, env: &mut Environment<'_>) {
        env.twins.ended(self.id);
        let waiting = self.life.take().map(|life| life.waiting).unwrap_or_default();
        for what in waiting.into_values() {
            let error = ProposeError::OutcomeUnknown(Unknown::Stopped);
            env.trace.say(self.id, format!("{what} refused: {error}"));
        }
    }
}
