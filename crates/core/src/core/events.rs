//! What the core reports apart from the effects of a Ready.

use oarlock_logstore::LogError;
use oarlock_wire::ForwardReply;

use super::Core;
use crate::effects::Event;

impl Core {
    /// The next [`Event`]; `None` if there is none at the moment.
    #[must_use = "an event is returned once"]
    pub fn poll_event(&mut self) -> Option<Event> {
        if let Some(wanted) = self.next_wanted_snapshot() {
            self.events.push_back(Event::SnapshotWanted(wanted));
        }
        self.events.pop_front()
    }

    /// The next event, if it tells a follower that its forwarded proposal was appended.
    #[doc(hidden)]
    pub fn poll_accepted(&mut self) -> Option<(u64, ForwardReply)> {
        let Event::ForwardReply { to, reply: reply @ ForwardReply::Accepted { .. } } =
            self.events.front()?
        else {
            return None;
        };
        let accepted = (*to, reply.clone());
        self.events.pop_front();
        Some(accepted)
    }

    /// The storage error behind a panic of raft-rs, if there was one: ask after a panic was caught.
    pub fn take_storage_error(&mut self) -> Option<LogError> {
        self.raw.mut_store().take_error()
    }
}
