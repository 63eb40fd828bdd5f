//! The heartbeats between two hosts. They show whether the hosts hear each other, and carry the notices of their
//! members (H7).
//!
//! A heartbeat repeats all notices that were sent and are not acknowledged, so they arrive in order and none is lost.
//!
//! A stalled host keeps sending heartbeats, but acknowledges nothing new. So the link goes down as if the host were
//! silent. The heartbeats continue so that a peer that also stalls has one to acknowledge between its stalls (H20).
//!
//! A host is stalled while one turn of a worker has lasted for a heartbeat interval. An equally long round of the
//! writer is a stall too, unless the peer's writes are similarly slow.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::message::{HostHeartbeat, Notice, Received};

/// The maximum number of notices in a heartbeat, and an upper bound on the bytes of one notice.
const MAX_NOTICES: usize = 4096;
const NOTICE_BYTES: usize = 64;
/// A slow round of the writer takes a link down only if it lasts this many times as long as the other host's rounds.
const SLOWER_FACTOR: u32 = 3;

/// The intervals and timeouts from the groups' configuration.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    /// The heartbeat interval.
    pub(crate) tick: Duration,
    pub(crate) election_ticks: u32,
}

impl Timing {
    pub(crate) fn election_timeout(self) -> Duration {
        self.tick * self.election_ticks
    }

    /// The pause between two attempts to reach a peer.
    pub(crate) fn retry(self) -> Duration {
        self.tick.min(Duration::from_millis(100))
    }
}

/// The health of this host's threads.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Health {
    /// Whether a worker has been in one turn for a tick.
    pub(crate) is_stuck: bool,
    /// The elapsed time of the writer's current round; zero between rounds.
    pub(crate) round: Duration,
    /// The duration of the writer's last round with a sync.
    pub(crate) last_round: Duration,
    /// Whether a member has recently given up its leadership because the disk is slow (O51).
    pub(crate) is_slow: bool,
}

impl Health {
    /// Whether this host has stalled, compared with a peer whose rounds take `usual`. The link goes down an election
    /// timeout later.
    fn is_stalled(self, timing: Timing, usual: Duration) -> bool {
        let timeout = (usual * SLOWER_FACTOR).saturating_sub(timing.election_timeout());
        self.is_stuck || self.round >= timeout.max(timing.tick)
    }
}

/// This host's end of a link.
pub(super) struct HostHeartbeats {
    /// The link id, which is higher than that of any earlier link of this host.
    pub(super) id: u64,
    /// The id of the other end.
    peer_id: AtomicU64,
    /// Whether a heartbeat was acknowledged within the last election timeout.
    is_up: AtomicBool,
    /// How often the link has come up.
    ups: AtomicU64,
    /// Locked while notices are delivered.
    received: Mutex<Received>,
    /// No other lock is acquired while this one is held.
    outgoing: Mutex<Outgoing>,
}

#[derive(Default)]
struct Outgoing {
    number: u64,
    acknowledged: u64,
    /// Ticks since the last acknowledgement. Missed ticks are not counted, so a host that was paused takes no link
    /// down.
    silent_ticks: u32,
    /// The ticks since this host's stall began; `None` if it is not stalled.
    stalled_ticks: Option<u32>,
    /// Whether the stall has lasted for an election timeout, so that this end sends and accepts nothing.
    has_given_up: bool,
    /// The acknowledgement in the last heartbeat that was sent.
    reported: Received,
    /// The duration of the writer's rounds on this host, and on the peer.
    own_round: Duration,
    peer_round: Duration,
    /// Whether this host's disk is slow, and whether the peer's is.
    is_slow: bool,
    is_peer_slow: bool,
    next_tick: Option<Instant>,
    /// Whether to send a heartbeat before the next tick.
    is_awaited: bool,
    /// The sent but unacknowledged notices, and the sequence number of the first of them.
    sent: VecDeque<Notice>,
    first_notice: u64,
    /// The newest unsent notice for each pair of members.
    waiting: BTreeMap<(u64, u32, u32), Notice>,
}

impl HostHeartbeats {
    pub(super) fn new(id: u64) -> Self {
        Self {
            id,
            peer_id: AtomicU64::new(0),
            is_up: AtomicBool::new(false),
            ups: AtomicU64::new(0),
            received: Mutex::default(),
            outgoing: Mutex::default(),
        }
    }

    pub(super) fn is_up(&self) -> bool {
        self.is_up.load(Relaxed)
    }

    /// Whether the peer has acknowledged a heartbeat in this tick or the one before.
    pub(super) fn is_heard(&self) -> bool {
        self.is_up() && self.outgoing.lock().silent_ticks <= 1
    }

    pub(super) fn is_peer_slow(&self) -> bool {
        self.outgoing.lock().is_peer_slow
    }

    pub(super) fn peer_id(&self) -> u64 {
        self.peer_id.load(Relaxed)
    }

    /// A number that changes whenever the other host becomes reachable again.
    pub(super) fn epoch(&self) -> u64 {
        self.id.wrapping_add(self.peer_id()).wrapping_add(self.ups.load(Relaxed))
    }

    pub(super) fn announce(&self, notice: Notice) {
        self.outgoing.lock().waiting.insert((notice.group, notice.from, notice.to), notice);
    }

    /// Makes a heartbeat due at once, because the other host has connected.
    pub(super) fn hasten(&self) {
        self.outgoing.lock().is_awaited = true;
    }

    /// Counts a tick if one is due. Returns whether the link has just gone down.
    pub(super) fn tick(&self, now: Instant, timing: Timing, health: Health) -> bool {
        let out = &mut *self.outgoing.lock();
        out.own_round = health.round.max(health.last_round);
        out.is_slow = health.is_slow;
        if health.is_stalled(timing, out.peer_round) {
            out.stalled_ticks.get_or_insert(0);
        } else if out.stalled_ticks.take().is_some() {
            // The next stall may begin before the next tick.
            out.is_awaited = true;
            out.has_given_up = false;
        }

        let due = out.next_tick.unwrap_or(now);
        if now < due {
            return false;
        }
        let interval = if self.is_up() { timing.tick } else { timing.retry() };
        out.next_tick = Some((due + interval).max(now + interval / 2));

        out.is_awaited = true;
        out.silent_ticks = out.silent_ticks.saturating_add(1);
        out.stalled_ticks = out.stalled_ticks.map(|ticks| ticks.saturating_add(1));
        out.has_given_up = out.stalled_ticks >= Some(timing.election_ticks);
        if !out.has_given_up && out.silent_ticks < timing.election_ticks {
            return false;
        }
        self.is_up.swap(false, Relaxed)
    }

    /// The heartbeat to send now, if one is due.
    pub(super) fn poll(&self, max_bytes: usize) -> Option<HostHeartbeat> {
        let is_awaited = std::mem::take(&mut self.outgoing.lock().is_awaited);
        if !is_awaited {
            return None;
        }

        let received = *self.received.lock();
        let out = &mut *self.outgoing.lock();
        if out.has_given_up {
            return None;
        }
        if out.stalled_ticks.is_none() {
            out.reported = received;
        }

        let most = if self.is_up() { MAX_NOTICES.min(max_bytes / NOTICE_BYTES) } else { 0 };
        while out.sent.len() < most
            && let Some((_, notice)) = out.waiting.pop_first()
        {
            out.sent.push_back(notice);
        }

        out.number += 1;
        let notices = out.sent.iter().take(most).copied().collect();
        Some(HostHeartbeat {
            link: self.id,
            number: out.number,
            received: out.reported,
            first_notice: out.first_notice,
            notices,
            round_millis: out.own_round.as_millis().try_into().unwrap_or(u32::MAX),
            is_slow: out.is_slow,
        })
    }

    /// Handles a heartbeat, and delivers its new notices in order. Returns whether the link has come up, or the peer's
    /// link id has changed.
    pub(super) fn receive(
        &self,
        heartbeat: &HostHeartbeat,
        mut deliver: impl FnMut(&Notice),
    ) -> bool {
        let mut received = self.received.lock();
        if heartbeat.link < received.link {
            return false;
        }
        let is_other = heartbeat.link > received.link;
        if is_other {
            *received = Received { link: heartbeat.link, ..Received::default() };
            self.peer_id.store(heartbeat.link, Relaxed);
        }

        // Notices before `first_notice` were acknowledged by an earlier start of this host, whose members are gone.
        let known = received.notices.saturating_sub(heartbeat.first_notice);
        let news = heartbeat
            .notices
            .get(usize::try_from(known).unwrap_or(usize::MAX)..)
            .unwrap_or_default();
        for notice in news {
            deliver(notice);
        }
        let is_newest = heartbeat.number > received.heartbeat;
        received.heartbeat = received.heartbeat.max(heartbeat.number);
        received.notices = received
            .notices
            .max(heartbeat.first_notice.saturating_add(heartbeat.notices.len() as u64));
        drop(received);

        let mut out = self.outgoing.lock();
        let was_up = self.is_up();
        out.is_awaited |= !was_up || is_other || !news.is_empty();
        if is_newest {
            out.peer_round = Duration::from_millis(heartbeat.round_millis.into());
            out.is_peer_slow = heartbeat.is_slow;
        }

        let Received { link, heartbeat: number, notices } = heartbeat.received;
        if out.has_given_up
            || link != self.id
            || !(out.acknowledged + 1..=out.number).contains(&number)
        {
            return is_other;
        }

        out.acknowledged = number;
        out.silent_ticks = 0;
        let delivered = notices.saturating_sub(out.first_notice).min(out.sent.len() as u64);
        out.sent.drain(..delivered as usize);
        out.first_notice += delivered;
        out.is_awaited |= delivered > 0 && !out.waiting.is_empty();
        if out.sent.is_empty() {
            out.sent.shrink_to_fit();
        }

        self.ups.fetch_add((!was_up).into(), Relaxed);
        self.is_up.store(true, Relaxed);
        is_other || !was_up
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMING: Timing = Timing { tick: Duration::from_millis(100), election_ticks: 10 };

    /// One tick of both ends. `arrives` decides about each heartbeat. Returns the notices that the second end got.
    fn exchange(
        ends: &[HostHeartbeats; 2],
        now: Instant,
        mut arrives: impl FnMut() -> bool,
    ) -> Vec<Notice> {
        let mut notices = Vec::new();
        for (from, to) in [(0, 1), (1, 0)] {
            ends[from].tick(now, TIMING, Health::default());
            if let Some(heartbeat) = ends[from].poll(3 * NOTICE_BYTES).filter(|_| arrives()) {
                ends[to].receive(&heartbeat, |notice| notices.push(*notice));
            }
        }
        notices
    }

    #[test]
    fn a_link_ends_at_both_ends_after_an_election_timeout_of_a_one_way_cut() {
        let ends = [HostHeartbeats::new(1), HostHeartbeats::new(1)];
        let start = Instant::now();
        let at = |tick| start + TIMING.tick * tick;
        for tick in 0..3 {
            drop(exchange(&ends, at(tick), || true));
        }
        // A pause counts as one tick.
        for tick in 100..111 {
            assert!(tick > 109 || ends.iter().all(HostHeartbeats::is_up), "tick {tick}");
            let mut is_first = true;
            exchange(&ends, at(tick), || std::mem::take(&mut is_first));
        }
        assert_eq!(ends.each_ref().map(HostHeartbeats::is_up), [false, false]);
    }

    #[test]
    fn the_last_notice_of_each_member_arrives_last_whichever_heartbeats_are_lost() {
        for seed in 0..200 {
            let (mut random, start) = (fastrand::Rng::with_seed(seed), Instant::now());
            let (ends, mut sent, mut got) =
                ([HostHeartbeats::new(1), HostHeartbeats::new(1)], [0; 8], [0; 8]);

            for tick in 0..60 {
                if tick < 40 {
                    let group = random.usize(..8);
                    sent[group] += 1;
                    ends[0].announce(Notice {
                        group: group as u64,
                        term: sent[group],
                        ..Notice::default()
                    });
                }

                for notice in
                    exchange(&ends, start + TIMING.tick * tick, || tick >= 40 || random.bool())
                {
                    let before = std::mem::replace(&mut got[notice.group as usize], notice.term);
                    assert!(before < notice.term, "seed {seed}: a notice is repeated or late");
                }
            }
            assert_eq!(got, sent, "seed {seed}");
        }
    }
}
