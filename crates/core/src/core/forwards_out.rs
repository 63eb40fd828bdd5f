//! Proposals that this node has forwarded, and that the leader has not answered yet.
//!
//! The transport may lose a forward without a report: the leader's messages arrive before this node's own connection to
//! it is up, or the leader's inbox is full. So a forward without an answer is sent again, to the same leader in the
//! same term. The leader recognises the duplicate by its id, and repeats its answer, or answers later if it has none
//! yet (O29). The forward may also just be queued on a slow link, so the repeats back off (O54). Only a
//! forward that a broken connection may have lost is repeated at once.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use oarlock_membership::ProposalId;
use oarlock_wire::{Forward, ForwardReply};

use super::Core;
use crate::Config;
use crate::util::retry_timeout::RetryTimeout;

/// The largest number of forwards that wait for an answer. The leader answers when it has appended them. Until then
/// they take up space in its inbox, which silently drops the excess, and in the lane to it.
const MAX_AWAITED: usize = 512;

/// The timeout allows for the transmission of the awaited forwards at this rate, in bytes per second. The round trips
/// of small forwards say nothing about that of a large one.
const MIN_RATE: f64 = (1 << 20) as f64;

/// The length of a tick if the ticker is stopped, as in tests. It is so long that only ticks end a backoff.
const MANUAL_TICK: Duration = Duration::from_hours(1);

/// The forwards without an answer, kept in case they have to be sent again.
///
/// Times are sums of ticks. The driver's clock, which is optional, only measures how long a member has slept.
#[derive(Debug)]
pub(super) struct Forwarded {
    sent: BTreeMap<ProposalId, PendingForward>,
    /// The present leader to which proposals are forwarded, and its term.
    asked: (u64, u64),
    /// When each forward was sent to that leader, in order. Some may have been answered since.
    awaited: VecDeque<(Duration, ProposalId)>,
    /// How many of `sent` are awaited, and the size of their data.
    unanswered: usize,
    unanswered_bytes: usize,
    /// How many copies were ever added to `awaited`.
    copies: u64,
    /// The value of `copies` at the last reported loss on the way to the leader, and at the last new connection.
    copies_at_loss: u64,
    copies_at_connection: u64,
    /// Forwards to that leader without an answer for too long. Some may have been answered since.
    overdue: VecDeque<ProposalId>,
    timeout: RetryTimeout,
    /// When that leader's last answer came, and for which forward. That forward may have been given up before.
    last_answer: Option<(Duration, ProposalId)>,
    /// When an answer was last awaited.
    busy_at: Duration,
    /// The same by the driver's clock; zero without one.
    busy_at_clock: Duration,
    tick: Duration,
    now: Duration,
}

/// A forward without an answer.
#[derive(Debug)]
pub(super) struct PendingForward {
    leader: u64,
    pub(super) forward: Forward,
    /// Whether it was sent more than once. Then the refusal of one copy does not prove that no other copy was appended.
    pub(super) repeated: bool,
    awaited: bool,
    first_sent: Duration,
}

impl Forwarded {
    /// Without a backoff, a forward is sent again after half an election timeout, like a round of reads.
    pub(super) fn new(config: &Config) -> Self {
        let interval = config.heartbeat_interval;
        let tick = if interval.is_zero() { MANUAL_TICK } else { interval };
        Self {
            sent: BTreeMap::new(),
            asked: (0, 0),
            awaited: VecDeque::new(),
            unanswered: 0,
            unanswered_bytes: 0,
            copies: 0,
            copies_at_loss: 0,
            copies_at_connection: 0,
            overdue: VecDeque::new(),
            timeout: RetryTimeout::new(tick.saturating_mul(config.election_ticks.div_ceil(2))),
            last_answer: None,
            busy_at: Duration::ZERO,
            busy_at_clock: Duration::ZERO,
            tick,
            now: Duration::ZERO,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sent.is_empty()
    }

    pub(super) fn trim(&mut self) {
        if !self.is_empty() {
            return;
        }
        self.sent = BTreeMap::new();
        self.awaited = VecDeque::new();
        self.overdue = VecDeque::new();
        if self.busy_at_clock.is_zero() {
            self.timeout.reset(); // the length of the sleep will be unknown
        }
    }

    /// Whether some forwards have to be sent again.
    pub(super) fn has_overdue(&self) -> bool {
        !self.overdue.is_empty()
    }

    /// How many forwards may be sent to this leader of this term now. Those to another leader are no longer awaited,
    /// because the log will show their outcome.
    pub(super) fn free_slots(&mut self, asked: (u64, u64)) -> usize {
        if self.asked != asked {
            self.asked = asked;
            self.awaited.clear();
            self.overdue.clear();
            self.unanswered = 0;
            self.unanswered_bytes = 0;
            self.timeout.reset();
            self.last_answer = None;
            for sent in self.sent.values_mut() {
                sent.awaited = false;
            }
        }
        MAX_AWAITED.saturating_sub(self.unanswered)
    }

    /// A forward is sent to the leader for the first time.
    pub(super) fn send(&mut self, forward: Forward, clock: Duration) {
        let id = forward.id;
        self.await_answer(&forward, clock);
        let sent = PendingForward {
            leader: self.asked.0,
            forward,
            repeated: false,
            awaited: true,
            first_sent: self.now,
        };
        self.sent.insert(id, sent);
    }

    /// The next forward that has to be sent to the leader again. It counts as sent.
    pub(super) fn send_again(&mut self, clock: Duration) -> Option<Forward> {
        while let Some(id) = self.overdue.pop_front() {
            if let Some(sent) = self.sent.get_mut(&id) {
                sent.repeated = true;
                sent.awaited = true;
                let forward = sent.forward.clone();
                self.await_answer(&forward, clock);
                return Some(forward);
            }
        }
        None
    }

    fn await_answer(&mut self, forward: &Forward, clock: Duration) {
        if self.unanswered == 0 {
            let idle = self.now - self.busy_at;
            self.timeout.note_idle(idle.max(clock.saturating_sub(self.busy_at_clock)));
        }

        self.note_busy(clock);
        self.awaited.push_back((self.now, forward.id));
        self.copies += 1;
        self.unanswered += 1;
        self.unanswered_bytes += forward.data.len();
    }

    fn note_busy(&mut self, clock: Duration) {
        self.busy_at = self.now;
        self.busy_at_clock = clock;
    }

    /// Called for each tick. A forward whose timeout has passed is presumed lost.
    pub(super) fn tick(&mut self, clock: Duration) {
        self.now = self.now.saturating_add(self.tick);
        if self.unanswered > 0 {
            self.note_busy(clock);
        }

        let timeout = self.timeout.extended_by(self.transmission_time());
        let overdue_before = self.overdue.len();
        while let Some((at, id)) = self.awaited.front().copied() {
            let waited = self.now - self.timer_start(id, at);
            if waited < timeout && self.sent.get(&id).is_some_and(|sent| sent.awaited) {
                break;
            }
            self.expire_oldest();
        }
        if self.overdue.len() > overdue_before {
            self.timeout.back_off();
        }
    }

    /// The time that the awaited forwards may need on the link, rounded down to ticks.
    fn transmission_time(&self) -> Duration {
        let ticks = self.unanswered_bytes as f64 / MIN_RATE / self.tick.as_secs_f64();
        self.tick.saturating_mul(ticks as u32)
    }

    /// Takes the oldest copy from `awaited`. Its forward is overdue, unless it has been answered.
    fn expire_oldest(&mut self) {
        let Some((_, id)) = self.awaited.pop_front() else { return };
        let Some(sent) = self.sent.get_mut(&id).filter(|sent| sent.awaited) else { return };
        sent.awaited = false;
        self.unanswered -= 1;
        self.unanswered_bytes -= sent.forward.data.len();
        self.overdue.push_back(id);
    }

    /// The transport has lost messages to `peer`.
    pub(super) fn note_loss(&mut self, peer: u64) {
        if peer == self.asked.0 {
            self.copies_at_loss = self.copies;
            self.expire_lost();
        }
    }

    /// Makes the forwards overdue that were followed by both a loss and a new connection. Different threads report the
    /// two, so their order means nothing. Neither is enough alone: a full queue reports losses too, and each snapshot
    /// has a connection. The backoff stays, because the new connection may be as narrow as the old one.
    fn expire_lost(&mut self) {
        let later_copies = self.copies - self.copies_at_loss.min(self.copies_at_connection);
        while self.awaited.len() as u64 > later_copies {
            self.expire_oldest();
        }
    }

    /// When the timeout of a forward began. The answer to an earlier forward restarts it, because the queue in front of
    /// this one is moving. Otherwise a queue that is longer than the longest timeout would double the load.
    fn timer_start(&self, id: ProposalId, sent_at: Duration) -> Duration {
        match self.last_answer {
            Some((at, answered)) if answered < id => at.max(sent_at),
            _ => sent_at,
        }
    }

    /// Removes and returns the forward that this reply answers. `None` if it was answered before, was never sent, or
    /// was sent again in a later term.
    pub(super) fn answered(&mut self, from: u64, reply: &ForwardReply) -> Option<PendingForward> {
        if (from, reply.term()) == self.asked {
            self.last_answer = Some((self.now, reply.id()));
        }
        let sent = self.sent.get(&reply.id())?;
        let answers = sent.leader == from && reply.term() == sent.forward.term;
        if !answers {
            return None;
        }

        if sent.awaited && !sent.repeated {
            self.timeout.sample(self.now - sent.first_sent);
        }
        self.remove(reply.id())
    }

    /// Keeps a forward until the log shows its outcome. It is not sent again in its term.
    pub(super) fn keep(&mut self, sent: PendingForward) {
        self.sent.insert(sent.forward.id, PendingForward { awaited: false, ..sent });
    }

    pub(super) fn remove(&mut self, id: ProposalId) -> Option<PendingForward> {
        let sent = self.sent.remove(&id)?;
        if sent.awaited {
            self.unanswered -= 1;
            self.unanswered_bytes -= sent.forward.data.len();
        }
        Some(sent)
    }

    /// Removes and returns the forwards for which `over` is true.
    pub(super) fn extract(&mut self, mut over: impl FnMut(&Forward) -> bool) -> Vec<Forward> {
        let forwards = self.sent.values().map(|sent| &sent.forward);
        let ids: Vec<ProposalId> =
            forwards.filter(|forward| over(forward)).map(|forward| forward.id).collect();
        ids.into_iter().filter_map(|id| self.remove(id)).map(|sent| sent.forward).collect()
    }
}

impl Core {
    /// There is a new connection with the leader. The forwards that the old one may have lost, according to
    /// [`handle_unreachable`](Self::handle_unreachable), are sent again without waiting for their timeout.
    #[doc(hidden)]
    pub fn handle_leader_connection(&mut self) {
        let forwarded = &mut self.proposals.forwarded;
        forwarded.copies_at_connection = forwarded.copies;
        forwarded.expire_lost();
    }

    /// The timeout of forwards while some have no outcome, so that nodes that share a link can back off together.
    #[doc(hidden)]
    pub fn forward_timeout(&mut self) -> Option<&mut RetryTimeout> {
        let forwarded = &mut self.proposals.forwarded;
        (!forwarded.is_empty()).then_some(&mut forwarded.timeout)
    }
}
