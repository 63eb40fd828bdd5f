//! What a member knows of its handshake with another member (H1).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use oarlock_raftnode::transport::SnapshotDone;

use super::beats::Timing;
use super::links::Link;

/// How often the pause between two hellos to a member doubles. A member that starts sends its own at once.
const MAX_DOUBLINGS: u32 = 6;
/// The same while its host defers the invitation.
const DEFERRED_DOUBLINGS: u32 = 2;

#[derive(Default)]
pub(super) struct Session {
    admitted: Option<Admitted>,
    /// Whether the node has added this member as a peer.
    pub(super) is_peer: bool,
    /// Whether a row was dropped for want of a handshake.
    pub(super) needs_hello: bool,
    /// Whether the member votes, as far as the node knows.
    pub(super) is_voter: bool,
    last_greeting: Option<LastGreeting>,
    /// The last notice to the member, and the last from it, unless they were withdrawn.
    pub(super) announced: Option<Stance>,
    pub(super) heard: Option<Stance>,
    /// Whether the other member has refused this one since their last handshake.
    was_refused: bool,
    /// Whether a message of the node was dropped, and the node does not know yet.
    pub(super) has_dropped: bool,
    /// The link's count of losses, as the node was last told.
    losses: u64,
    /// The slot of a snapshot that is being taken for the member.
    pub(super) slot: Option<Arc<()>>,
    /// When that was last used; without one, the time before which it gets none.
    pub(super) slot_time: Option<Instant>,
    /// The snapshot that was sent in a row and has no outcome yet.
    pub(super) snapshot: Option<Box<SentSnapshot>>,
}

/// A member leads or follows another in this term.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Stance {
    pub(super) session: u64,
    pub(super) term: u64,
    /// The id of the sender's link. Another one may lack the withdrawal.
    pub(super) link: u64,
}

#[derive(Clone, Copy)]
struct LastGreeting {
    at: Instant,
    /// The hellos before it without a handshake.
    repeats: u32,
    /// The link's epoch at that time.
    epoch: u64,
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
        self.last_greeting = Some(LastGreeting { at: now, repeats: 0, epoch: link.beats.epoch() });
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

    /// When to send the next hello; `None` if none is needed, or the host is silent.
    pub(super) fn next_hello(
        &mut self,
        link: &Link,
        now: Instant,
        timing: Timing,
    ) -> Option<Instant> {
        let is_needed = self.needs_hello || self.is_peer && self.admitted(link).is_none();
        if !is_needed || !link.beats.is_up() {
            return None;
        }
        let Some(last) = &mut self.last_greeting else { return Some(now) };
        if last.epoch != link.beats.epoch() {
            // The members of a host that has started greet first.
            *last = LastGreeting { at: now, repeats: 0, epoch: link.beats.epoch() };
        }
        Some(last.at + timing.retry() * (2 << last.repeats.min(MAX_DOUBLINGS)))
    }

    /// Shortens the pause before the next hello, which would otherwise outlast what the member's host waits for.
    pub(super) fn hasten(&mut self) {
        self.last_greeting
            .iter_mut()
            .for_each(|last| last.repeats = last.repeats.min(DEFERRED_DOUBLINGS));
    }

    pub(super) fn hello_sent(&mut self, link: &Link, now: Instant) {
        let repeats = self.last_greeting.map_or(0, |last| last.repeats.saturating_add(1));
        self.last_greeting = Some(LastGreeting { at: now, repeats, epoch: link.beats.epoch() });
        self.needs_hello = false;
    }

    /// Whether to tell the node that messages were lost, which the caller does.
    pub(super) fn take_loss(&mut self, link: Option<&Link>) -> bool {
        let losses = link.map_or(self.losses, |link| link.losses.load(Relaxed));
        std::mem::take(&mut self.has_dropped)
            | (std::mem::replace(&mut self.losses, losses) != losses)
    }
}
