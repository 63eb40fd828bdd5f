//! Whether the node is about to end, and why.

use std::time::{Duration, Instant};

use oarlock_core::NodeEnd;

/// How long a removed node keeps running, so that its last messages and the answers to them arrive, as in etcd.
const LINGER: Duration = Duration::from_secs(1);

/// The wait for a hash in the log, with which the next start checks its replay (V14).
#[derive(Clone, Copy, Debug)]
pub(super) struct LastHash {
    /// The index of the command that the hash has to cover.
    pub(super) command: u64,
    pub(super) until: Instant,
    /// The time for the transfer of the leadership, which begins afterwards.
    pub(super) transfer_timeout: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Ending {
    /// Set while a graceful stop waits for a service's last hash.
    pub(super) last_hash: Option<LastHash>,
    /// Set while the node transfers its leadership before it stops: it stops at this time at the latest.
    pub(super) hand_over_until: Option<Instant>,
    /// Set when this member was removed: the node ends at this time, or up to half of `LINGER` earlier if everything is
    /// sent.
    removed_until: Option<Instant>,
    /// Set by the iteration after which the node ends.
    end: Option<NodeEnd>,
}

impl Ending {
    /// Ends the node after this iteration. The first failure is reported, and any failure outranks an orderly end.
    pub(super) fn end(&mut self, end: NodeEnd) {
        if self.end.as_ref().is_none_or(|first| first.error().is_none()) {
            self.end = Some(end);
        }
    }

    pub(super) const fn is_due(&self) -> bool {
        self.end.is_some()
    }

    pub(super) const fn take(&mut self) -> Option<NodeEnd> {
        self.end.take()
    }

    /// Whether the node will end after its last hash, a transfer of its leadership, or its removal.
    pub(super) const fn is_planned(&self) -> bool {
        self.last_hash.is_some() || self.hand_over_until.is_some() || self.is_removed()
    }

    pub(super) const fn is_removed(&self) -> bool {
        self.removed_until.is_some()
    }

    pub(super) fn note_removal(&mut self, now: Instant) {
        self.removed_until = Some(now + LINGER);
    }

    /// Ends a removed node when its time is up, or after half of it if the node `has_sent_all`.
    pub(super) fn end_if_removed(&mut self, now: Instant, has_sent_all: bool) {
        let early = if has_sent_all { LINGER / 2 } else { Duration::ZERO };
        if self.removed_until.is_some_and(|until| now + early >= until) {
            self.end(NodeEnd::Removed);
        }
    }
}
