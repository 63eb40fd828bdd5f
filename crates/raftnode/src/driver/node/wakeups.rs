//! Decides which reports and responses need not wake the node (O35). A wake costs more than handling a small entry.
//!
//! These wait for the next iteration, and at most for a tick:
//!
//! - the report that entries are applied or a commit index is written, unless a read, a wait or a message needs it
//!   (`vitals` and `status` show the applied index at once);
//! - the report of a leader's own write, while no follower has acknowledged more and group commit does not need it;
//! - the report of a follower's write that its writer has acknowledged, while the entries are not committed;
//! - on a leader, an acknowledgement of the last entry once that is committed, if no other work waits for it.

use oarlock_core::driver::ready_loop::Driver;
use oarlock_core::{Effects, Role};
use oarlock_wire::is_acknowledgement;
use raft::eraftpb::{EntryType, Message, MessageType};

use super::Node;
use crate::driver::inbox::Urgency;

impl Node {
    /// Tells the inbox which commands, reports and acknowledgements this node waits for.
    pub(super) fn set_wake_conditions(&self) {
        let inbox = &self.shared.inbox;
        inbox.hold_commands(self.core.hold(), self.started);
        if !self.can_defer_routine() {
            return inbox.wake_from(Urgency::Routine);
        }

        inbox.wake_from(if self.awaits_own_write() { Urgency::OwnWrite } else { Urgency::Prompt });
        if let Some(index) = self.core.late_ack_index() {
            inbox.defer_acks_of(index);
        }
    }

    /// Whether the node needs the report of its own write at once. A follower's writer sends the acknowledgement
    /// itself, so a follower needs the report only to apply entries, to send held messages, or to accept more entries.
    fn awaits_own_write(&self) -> bool {
        if self.core.vitals().role == Role::Follower {
            self.core.applies_after_own_write()
                || !self.held.is_empty()
                || self.backlog.is_sync_behind(&self.settings)
        } else {
            self.core.awaits_own_write()
        }
    }

    /// Whether no work waits for the applied index or for the end of all writes, and a tick will wake this thread.
    fn can_defer_routine(&self) -> bool {
        !(self.callers.await_progress()
            || self.ending.is_planned()
            || self.is_apply_full()
            || self.core.installing()
            || self.ticker.is_inert()
            || self.sleep.is_asleep)
    }
}

/// The urgency of a write's report. It is routine if the write only records a commit index, and no message waits for
/// it.
pub(super) fn urgency_of_write(effects: &Effects, leads: bool) -> Urgency {
    if !effects.after_persist.messages.is_empty() {
        Urgency::Prompt
    } else if only_commits(effects) {
        Urgency::Routine
    } else if leads {
        Urgency::OwnWrite
    } else {
        Urgency::Prompt
    }
}

/// Whether a Ready does nothing but commit normal entries.
fn only_commits(Effects { now, persist, after_persist, apply }: &Effects) -> bool {
    let is_bare = !persist.must_sync && persist.entries.is_empty() && persist.install.is_none();
    let are_normal = apply.entries.last().is_some_and(|last| Some(last.index) == now.committed)
        && apply.entries.iter().all(|entry| entry.get_entry_type() == EntryType::EntryNormal);
    persist.hard_state.is_some() && is_bare && are_normal && after_persist.await_change.is_none()
}

/// Withholds a follower's response to an append that only advanced the commit index, since it repeats the last one.
///
/// The last response may have been lost. So the withheld one is sent with the next heartbeat response, unless a newer
/// one was sent first.
#[derive(Debug, Default)]
pub(super) struct DelayedAck {
    /// The term and the index of the last acknowledgement since entries arrived.
    acknowledged: Option<(u64, u64)>,
    withheld: Option<Message>,
}

impl DelayedAck {
    pub(super) fn arrived(&mut self, message: &Message) {
        if message.get_msg_type() == MessageType::MsgAppend && !message.entries.is_empty() {
            self.acknowledged = None;
        }
    }

    pub(super) fn withhold(&mut self, effects: &mut Effects) {
        let may_withhold = only_commits(effects);
        effects.after_persist.messages.retain(|message| {
            if !is_acknowledgement(message) {
                return true;
            }

            let position = (message.term, message.index);
            let is_repeated = self.acknowledged.replace(position) == Some(position);
            let is_withheld = is_repeated && may_withhold;
            if is_withheld {
                self.withheld = Some(message.clone());
            } else {
                self.withheld.take_if(|old| (old.term, old.index) <= position);
            }
            !is_withheld
        });

        let messages = &mut effects.after_persist.messages;
        let heartbeat = messages
            .iter()
            .rfind(|message| message.get_msg_type() == MessageType::MsgHeartbeatResponse);
        if let Some(term) = heartbeat.map(|heartbeat| heartbeat.term) {
            messages.extend(self.withheld.take().filter(|withheld| withheld.term == term));
        }
    }
}

#[cfg(test)]
mod tests {
    use oarlock_logstore::convert;

    use super::*;

    fn message(kind: MessageType) -> Message {
        let mut message = Message { term: 2, index: 7, ..Message::default() };
        message.set_msg_type(kind);
        message
    }

    /// A follower's Ready after an append that commits entry 7.
    fn commit() -> Effects {
        let mut effects = Effects::default();
        effects.now.committed = Some(7);
        effects.persist.hard_state = Some(convert::hard_state(2, 1, 7));
        effects.apply.entries = vec![convert::entry(7, 2, EntryType::EntryNormal, "a")];
        effects.after_persist.messages = vec![message(MessageType::MsgAppendResponse)];
        effects
    }

    fn is_answered(delayed_ack: &mut DelayedAck, mut effects: Effects) -> bool {
        delayed_ack.withhold(&mut effects);
        let is_answered = !effects.after_persist.messages.is_empty();
        assert_eq!(urgency_of_write(&effects, false) == Urgency::Prompt, is_answered);
        is_answered
    }

    #[test]
    fn only_a_repeated_answer_to_a_new_commit_index_is_withheld() {
        let news: [fn(&mut Effects); 7] = [
            |it| it.after_persist.messages[0].index += 1,
            |it| it.after_persist.messages[0].term += 1,
            |it| it.after_persist.messages[0].reject = true,
            |it| it.after_persist.await_change = Some(6),
            |it| it.persist.hard_state = None,
            |it| it.persist.must_sync = true,
            |it| it.apply.entries[0].set_entry_type(EntryType::EntryConfChange),
        ];
        for (case, change) in news.iter().enumerate() {
            let (mut delayed_ack, mut changed) = (DelayedAck::default(), commit());
            assert!(is_answered(&mut delayed_ack, commit()), "the first answer");
            assert!(!is_answered(&mut delayed_ack, commit()), "a repeated answer");
            change(&mut changed);
            assert!(is_answered(&mut delayed_ack, changed), "case {case}");
        }
    }

    #[test]
    fn a_withheld_answer_leaves_once_with_the_next_heartbeat() {
        let mut delayed_ack = DelayedAck::default();
        assert!(is_answered(&mut delayed_ack, commit()));
        assert!(!is_answered(&mut delayed_ack, commit()));
        for expected in [&[message(MessageType::MsgAppendResponse)][..], &[]] {
            let mut effects = Effects::default();
            effects.after_persist.messages = vec![message(MessageType::MsgHeartbeatResponse)];
            delayed_ack.withhold(&mut effects);
            assert_eq!(effects.after_persist.messages[1..], *expected);
        }
    }

    #[test]
    fn entries_that_arrive_again_are_acknowledged_again() {
        let (mut delayed_ack, mut append) =
            (DelayedAck::default(), message(MessageType::MsgAppend));
        assert!(is_answered(&mut delayed_ack, commit()));
        append.set_entries(convert::list_to_raft(commit().apply.entries));
        delayed_ack.arrived(&append);
        assert!(is_answered(&mut delayed_ack, commit()), "the leader lacks the first answer");
    }
}
