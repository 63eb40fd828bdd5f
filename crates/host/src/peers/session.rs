//! What a member knows of its handshake with another member (H1).

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use oarlock_raftnode::transport::SnapshotDone;

use super::links::Link;

/// The pause between two hellos to a member, at first and at most. A member that starts sends its own at once.
const HELLO_PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

#[derive(Default)]
pub(super) struct Session {
    admitted: Option<Admitted>,
    /// Whether the node has added this member as a peer.
    pub(super) is_peer: bool,
    /// Whether a row was dropped for want of a handshake.
    pub(super) needs_hello: bool,
    /// When the next hello may be sent, and the pause before that.
    next_hello: Option<(Instant, Duration)>,
    /// Whether the other member has refused this one since their last handshake.
    was_refused: bool,
    /// Whether a message of the node was dropped, and the node does not know yet.
    pub(super) has_dropped: bool,
    /// The link's count of losses, as the node was last told.
    losses: u64,
    /// The snapshot that was sent in a row and has no outcome yet.
    pub(super) snapshot: Option<SentSnapshot>,
}

/// A run of the other member that the node has admitted.
#[derive(Clone, Copy)]
pub(super) struct Admitted {
    /// The value that rows of this session carry.
    pub(super) session: u64,
    /// The start of the other member's host. The handshake holds for that one.
    host_start: u64,
    pub(super) since: Instant,
}

pub(super) struct SentSnapshot {
    pub(super) number: u64,
    pub(super) deadline: Instant,
    pub(super) done: SnapshotDone,
}

impl Session {
    pub(super) fn admitted(&self, link: &Link) -> Option<Admitted> {
        self.admitted.filter(|admitted| admitted.host_start == link.start.load(Relaxed))
    }

    pub(super) fn admit(&mut self, session: u64, link: &Link, now: Instant) {
        let same = self.admitted(link).filter(|before| before.session == session);
        let since = same.map_or(now, |before| before.since);
        self.admitted = Some(Admitted { session, host_start: link.start.load(Relaxed), since });
        (self.needs_hello, self.was_refused) = (false, false);
        self.next_hello = Some((now + HELLO_PAUSES.0, HELLO_PAUSES.0));
    }

    /// One side has refused the other, or the other member has stopped.
    pub(super) fn refuse(&mut self) {
        self.admitted = None;
    }

    /// The other member has refused this one. Returns whether that is news.
    pub(super) fn note_refusal(&mut self) -> bool {
        self.refuse();
        !std::mem::replace(&mut self.was_refused, true)
    }

    /// Whether to send a hello now, which the caller does.
    pub(super) fn take_hello(&mut self, link: &Link, now: Instant) -> bool {
        let is_needed = self.needs_hello || self.is_peer && self.admitted(link).is_none();
        if !is_needed || self.next_hello.is_some_and(|(at, _)| now < at) {
            return false;
        }
        let pause =
            self.next_hello.map_or(HELLO_PAUSES.0, |(_, last)| HELLO_PAUSES.1.min(2 * last));
        (self.needs_hello, self.next_hello) = (false, Some((now + pause, pause)));
        true
    }

    /// Whether to tell the node that messages were lost, which the caller does.
    pub(super) fn take_loss(&mut self, link: Option<&Link>) -> bool {
        let losses = link.map_or(self.losses, |link| link.losses.load(Relaxed));
        std::mem::take(&mut self.has_dropped)
            | (std::mem::replace(&mut self.losses, losses) != losses)
    }
}
