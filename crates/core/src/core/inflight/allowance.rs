//! A driver's limit on the appends to each follower, for nodes that share their connections (H28).
//!
//! A follower without an allowance gets no append at all, not even a probe or an empty one.
//!
//! raft-rs sends an empty append for each heartbeat that a lagging follower answers. Those of many groups would keep
//! their connection full. So under this limit, an unanswered one is repeated only after an election timeout.

use raft::eraftpb::{Message, MessageType};
use raft::{Progress, ProgressState, StateRole};

use super::{Core, Inflight, InflightWindow};

impl InflightWindow {
    pub(super) fn is_paused(&self) -> bool {
        self.allowance == Some(0)
    }

    /// Counts an answered heartbeat. Returns whether the question that an earlier one has caused may still be queued.
    fn is_question_pending(&mut self, progress: &Progress, retry_heartbeats: u32) -> bool {
        let has_sent = match progress.state {
            ProgressState::Probe => self.probed.is_some(),
            ProgressState::Replicate => self.stuck != Some(progress.next_idx),
            ProgressState::Snapshot => false,
        };
        if let Some((index, heard)) = &mut self.heartbeat_question {
            *heard += 1;
            if has_sent && progress.matched < *index && *heard < retry_heartbeats {
                return true;
            }
        }
        self.heartbeat_question = self.sent.back().map(|sent| (sent.last, 0));
        false
    }
}

impl Inflight {
    /// Whether a follower has acknowledged all that it was sent, and may not be sent more.
    pub(in crate::core) fn awaits_allowance(&self, to: u64) -> bool {
        self.windows.get(&to).is_some_and(|window| window.is_paused() && window.messages == 0)
    }
}

impl Core {
    /// Sets how many bytes of entries a leader may send to each follower, until the next call or the end of its term.
    /// The last message may exceed the allowance.
    #[doc(hidden)]
    pub fn limit_appends(&mut self, allowance: impl Fn(u64) -> u64) {
        if self.raw.raft.state != StateRole::Leader {
            return;
        }
        for at in 0..self.inflight.windows.0.len() {
            let (to, ref mut window) = self.inflight.windows.0[at];
            let was_paused = window.is_paused();
            window.allowance = Some(allowance(to));
            if window.is_paused() {
                self.pause_appends(to);
            } else if was_paused && self.has_missed_nothing(to) {
                self.open(to); // without the empty append that otherwise ends a pause
            }
        }
    }

    /// Whether a follower replicates, and no entry, question or awaited commit index is due for it.
    fn has_missed_nothing(&self, to: u64) -> bool {
        let raft = &self.raw.raft;
        self.inflight.windows.get(&to).zip(raft.prs().get(to)).is_some_and(|(window, progress)| {
            progress.state == ProgressState::Replicate
                && progress.next_idx > raft.raft_log.last_index()
                && progress.committed_index >= self.awaited_commit.min(raft.raft_log.committed)
                && !window.is_probe_deferred
                && !self.inflight.is_full(window)
        })
    }

    /// The followers whose next append waits for an [allowance](Self::limit_appends), and those whose next append has
    /// one, and waits for a read of the log.
    #[doc(hidden)]
    #[must_use]
    pub fn pending_appends(&self) -> (Vec<u64>, Vec<u64>) {
        let (raft, mut paused, mut reading) = (&self.raw.raft, Vec::new(), Vec::new());
        if raft.state != StateRole::Leader || !self.is_driven() {
            return (paused, reading);
        }
        for (to, window) in &self.inflight.windows.0 {
            let Some(progress) = raft.prs().get(*to) else { continue };
            if !window.is_paused() {
                reading.extend(self.raw.store().is_fetching(progress.next_idx).then_some(*to));
                continue;
            }
            let last = raft.raft_log.last_index();
            let is_due = match progress.state {
                ProgressState::Snapshot => false,
                ProgressState::Probe => window.is_probe_deferred,
                _ if self.inflight.is_full(window) => {
                    window.may_ask(self.inflight.retry_heartbeats)
                }
                // After an answered heartbeat, an empty append finds out whether the last entries were lost.
                ProgressState::Replicate => {
                    progress.next_idx <= last || progress.matched < last && window.is_probe_deferred
                }
            };
            paused.extend(is_due.then_some(*to));
        }
        (paused, reading)
    }

    /// Keeps raft-rs from sending appends to a follower.
    pub(super) fn pause_appends(&mut self, to: u64) {
        self.close_window(to);
        let last = self.raw.raft.raft_log.last_index();
        if let Some(window) = self.inflight.windows.get_mut(&to)
            && let Some(progress) = self.raw.raft.mut_prs().get_mut(to)
            && progress.state == ProgressState::Probe
            && !progress.paused
            && lacks_data(progress, last)
        {
            progress.pause();
            window.is_probe_deferred = true;
        }
    }

    /// Gives a message to raft-rs. An answered heartbeat causes no append, and no read for one, if that has to wait.
    pub(in crate::core) fn step_within_allowance(&mut self, message: Message) -> raft::Result<()> {
        let (from, last) = (message.from, self.raw.raft.raft_log.last_index());
        if message.get_msg_type() == MessageType::MsgHeartbeatResponse
            && self.leads_in() == Some(message.term)
            && let Some(window) = self.inflight.windows.get_mut(&from)
            && window.allowance.is_some()
            && let Some(progress) = self.raw.raft.prs().get(from)
            && lacks_data(progress, last)
        {
            let is_pending = window.is_question_pending(progress, self.inflight.retry_heartbeats);
            if is_pending || window.is_paused() {
                window.is_probe_deferred |= !is_pending;
                return self.step_without_probe(message);
            }
        }
        self.raw.step(message)
    }
}

/// Whether a follower needs entries or a snapshot, and no snapshot is being sent to it.
fn lacks_data(progress: &Progress, last_index: u64) -> bool {
    progress.state != ProgressState::Snapshot
        && (progress.matched < last_index || progress.pending_request_snapshot != 0)
}
