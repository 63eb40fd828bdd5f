//! The state of a member's handshake with another member (H1).

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use oarlock_raftnode::transport::SnapshotDone;

use super::heartbeats::Timing;
use super::links::Link;
use crate::permits::Permit;

/// The maximum exponent of the backoff between two hellos to a member. A member that starts sends its own hello at
/// once.
const MAX_DOUBLINGS: u32 = 6;
/// The maximum exponent while the member's host defers the invitation.
const DEFERRED_DOUBLINGS: u32 = 2;

/// The sessions of an endpoint, by member.
#[derive(Default)]
pub(super) struct Sessions {
    /// The sessions are boxed, because a B-tree node allocates room for eleven values.
    all: BTreeMap<u64, Box<Session>>,
    /// The last two results of [`handshake`](Self::handshake), which every message needs. Any mutable access to the
    /// sessions clears them, so they are never stale (H1).
    recent: [Option<Handshake>; 2],
}

/// The part of [`Admitted`] that a message needs.
#[derive(Clone, Copy)]
pub(super) struct Handshake {
    member: u64,
    session: u64,
    host_start: u64,
}

impl Handshake {
    /// The session id, unless the member's host has restarted since the handshake.
    pub(super) fn session(&self, link: &Link) -> Option<u64> {
        is_present_start(self.host_start, link).then_some(self.session)
    }
}

impl Sessions {
    /// The last handshake with `member`, unless its session has ended.
    pub(super) fn handshake(&mut self, member: u64) -> Option<Handshake> {
        if let Some(known) = self.recent.iter().flatten().find(|known| known.member == member) {
            return Some(*known);
        }
        let Admitted { session, host_start, .. } = self.all.get(&member)?.admitted?;
        self.recent = [Some(Handshake { member, session, host_start }), self.recent[0]];
        self.recent[0]
    }
}

impl Deref for Sessions {
    type Target = BTreeMap<u64, Box<Session>>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl DerefMut for Sessions {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.recent = [None; 2];
        &mut self.all
    }
}

#[derive(Default)]
pub(super) struct Session {
    admitted: Option<Admitted>,
    /// Whether the node has added this member as a peer.
    pub(super) is_peer: bool,
    /// Whether a message was dropped because there was no session.
    pub(super) needs_hello: bool,
    /// Whether the member votes, as far as the node knows.
    pub(super) is_voter: bool,
    last_greeting: Option<LastGreeting>,
    /// The last notice sent to the member, and the last received from it. Each is `None` once withdrawn.
    pub(super) announced: Option<Announcement>,
    pub(super) heard: Option<Announcement>,
    /// Whether the other member has refused this one since their last handshake.
    was_refused: bool,
    /// Whether a message of the node was dropped, and the node does not know yet.
    pub(super) has_dropped: bool,
    /// The value of the link's loss counter when a loss was last reported to the node.
    losses: u64,
    /// The slot of a snapshot that is being taken for the member.
    pub(super) slot: Option<Permit>,
    /// The time of the slot's last use. If `slot` is `None`, the earliest time at which the member may acquire a slot.
    pub(super) slot_time: Option<Instant>,
    /// The snapshot that was sent inline, in one message, and has no outcome yet.
    pub(super) snapshot: Option<Box<SentSnapshot>>,
}

/// A member's announcement that it leads or follows another in this term.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Announcement {
    pub(super) session: u64,
    pub(super) term: u64,
    /// The id of the sender's link. The announcement holds only for that link, because a later link may never carry the
    /// withdrawal.
    pub(super) link: u64,
}

#[derive(Clone, Copy)]
struct LastGreeting {
    at: Instant,
    /// How many earlier hellos have led to no handshake.
    repeats: u32,
    /// The link's epoch at that time.
    epoch: u64,
}

/// A completed handshake with one run of the other member.
#[derive(Clone, Copy)]
pub(super) struct Admitted {
    /// The session id, which the session's messages carry.
    pub(super) session: u64,
    /// The start number of the other member's host. The handshake is valid only for that start.
    host_start: u64,
    pub(super) since: Instant,
}

pub(super) struct SentSnapshot {
    pub(super) number: u64,
    pub(super) deadline: Instant,
    pub(super) done: SnapshotDone,
    /// The link's counts of losses, answered snapshots and pushed bytes when the snapshot began.
    pub(super) losses: u64,
    pub(super) answers: u64,
    pub(super) pushed: u64,
}

impl Session {
    pub(super) fn admitted(&self, link: &Link) -> Option<Admitted> {
        self.admitted.filter(|admitted| is_present_start(admitted.host_start, link))
    }

    pub(super) fn admit(&mut self, session: u64, link: &Link, now: Instant) {
        let same = self.admitted(link).filter(|before| before.session == session);
        let since = same.map_or(now, |before| before.since);
        self.admitted = Some(Admitted { session, host_start: link.start.load(Relaxed), since });
        self.needs_hello = false;
        self.was_refused = false;
        self.last_greeting =
            Some(LastGreeting { at: now, repeats: 0, epoch: link.heartbeats.epoch() });
    }

    /// Ends the session, because one side has refused the other, or the other member has stopped.
    pub(super) fn refuse(&mut self) {
        self.admitted = None;
    }

    /// Records that the other member has refused this one. Returns whether this is the first refusal since the last
    /// handshake.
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
        let is_needed = self.needs_hello || (self.is_peer && self.admitted(link).is_none());
        if !is_needed || !link.heartbeats.is_up() {
            return None;
        }
        let Some(last) = &mut self.last_greeting else { return Some(now) };
        if last.epoch != link.heartbeats.epoch() {
            // Wait, because the members of a host that has just started send their hellos first.
            *last = LastGreeting { at: now, repeats: 0, epoch: link.heartbeats.epoch() };
        }
        Some(last.at + timing.retry() * (2 << last.repeats.min(MAX_DOUBLINGS)))
    }

    /// Shortens the pause before the next hello, so that a deferred member starts soon after its host is ready for it.
    pub(super) fn hasten(&mut self) {
        if let Some(last) = &mut self.last_greeting {
            last.repeats = last.repeats.min(DEFERRED_DOUBLINGS);
        }
    }

    pub(super) fn hello_sent(&mut self, link: &Link, now: Instant) {
        let repeats = self.last_greeting.map_or(0, |last| last.repeats.saturating_add(1));
        self.last_greeting =
            Some(LastGreeting { at: now, repeats, epoch: link.heartbeats.epoch() });
        self.needs_hello = false;
    }

    /// Returns whether messages were lost since the last call. The caller must then tell the node.
    pub(super) fn take_loss(&mut self, link: Option<&Link>) -> bool {
        let losses = link.map_or(self.losses, |link| link.losses.load(Relaxed));
        let has_lost = losses != self.losses;
        self.losses = losses;
        let has_dropped = std::mem::take(&mut self.has_dropped);
        has_lost || has_dropped
    }
}

fn is_present_start(host_start: u64, link: &Link) -> bool {
    host_start == link.start.load(Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A cached handshake must not outlive its session (H1).
    #[test]
    fn a_lookup_never_returns_a_session_that_has_ended() {
        let (mut sessions, mut expected) = (Sessions::default(), [None; 4]);
        let (mut random, since) = (fastrand::Rng::with_seed(1), Instant::now());

        for session in 0..2000 {
            let member = random.u64(..4);
            let expected = &mut expected[member as usize];
            match random.u8(..10) {
                0 | 1 => {
                    let admitted = Admitted { session, host_start: 1, since };
                    sessions.entry(member).or_default().admitted = Some(admitted);
                    *expected = Some(session);
                }
                2 => {
                    sessions.entry(member).or_default().refuse();
                    *expected = None;
                }
                3 => {
                    sessions.remove(&member);
                    *expected = None;
                }
                _ => {}
            }

            let found = sessions.handshake(member).map(|handshake| handshake.session);
            assert_eq!(found, *expected, "a stale session at step {session}");
        }
    }
}
