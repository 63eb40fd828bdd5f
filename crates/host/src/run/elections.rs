//! Decides when a member without a leader campaigns, so that the death of a host causes no election storm (H8).
//!
//! The first voter campaigns after two ticks. In a new child, the member on the host of the parent's leader campaigns
//! at once.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use oarlock_host_core::members::shuffled;
use oarlock_raftnode::hosted::{LivenessInput, Work};
use oarlock_raftnode::membership::quorum;
use parking_lot::Mutex;

use super::replica::Replica;

/// The maximum number of groups without callers that campaign at a time.
const MAX_CAMPAIGNS: usize = 512;
/// How many election timeouts a voter without a majority waits between two queries about its removal, before jitter.
/// The first pauses are shorter, because the data of a removed member may keep other groups from joining this host
/// (H9).
const QUERY_TIMEOUTS: u32 = 10;
/// How many rounds of a writer an election may take: the round in progress and the one that syncs the vote, both here
/// and on the voter (H20).
const ELECTION_ROUNDS: u32 = 4;

/// The host's slots for campaigns.
#[derive(Default)]
pub(crate) struct Elections {
    slots: Mutex<Slots>,
    /// Whether the host hands its leaderships over, so that its members campaign last.
    pub(crate) is_draining: AtomicBool,
    /// The time until which this host's disk counts as slow, as reported by any member (O51).
    pub(crate) slow_until: Mutex<Option<Instant>>,
}

#[derive(Default)]
struct Slots {
    /// When each group's slot expires. A group that finds a leader frees its slot earlier.
    taken: BTreeMap<u64, Instant>,
    /// The groups that wait for a slot, ordered by the time at which their campaign was due, and then by id.
    waiting: BTreeMap<(Instant, u64), Weak<Replica>>,
}

impl Elections {
    /// Frees expired slots, grants free slots to waiting groups for `timeout`, and wakes those groups.
    pub(crate) fn tick(&self, now: Instant, timeout: Duration) {
        let mut slots = self.slots.lock();
        let mut granted = Vec::new();
        slots.taken.retain(|_, until| now < *until);
        while slots.taken.len() < MAX_CAMPAIGNS
            && let Some(((_, group), replica)) = slots.waiting.pop_first()
        {
            slots.taken.insert(group, now + timeout);
            granted.push(replica);
        }
        drop(slots);

        for replica in granted.iter().filter_map(Weak::upgrade) {
            replica.wake(Work::Pass);
        }
    }

    /// Takes a slot until `until`, or queues for one.
    fn take(&self, replica: &Arc<Replica>, due: Instant, until: Instant) -> bool {
        let mut slots = self.slots.lock();
        let group = replica.group.id;
        let is_free = slots.waiting.is_empty() && slots.taken.len() < MAX_CAMPAIGNS;
        let has_slot = is_free || slots.taken.contains_key(&group);
        if has_slot {
            slots.taken.insert(group, until);
        } else {
            slots.waiting.insert((due, group), Arc::downgrade(replica));
        }
        has_slot
    }
}

/// What a member without a leader can do.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ElectionAction {
    Campaign,
    /// Ask whether the member was removed, because it reaches no majority or is not a voter.
    Query,
}

/// What a member does in its present pass.
#[derive(PartialEq, Eq)]
pub(super) enum Decision {
    Campaign,
    Wait,
}

/// One member's next attempt to find a leader.
#[derive(Default)]
pub(super) struct Candidacy {
    next: Option<(ElectionAction, Instant)>,
    /// The member's term at the last call of `advance`.
    term: Option<u64>,
    /// The due time under which the member is queued for a slot.
    queued: Option<Instant>,
    has_slot: bool,
    /// Whether the member campaigns as soon as it reaches a majority.
    is_eager: bool,
    /// The number of removal queries since the member last had a leader.
    queries: u32,
}

impl Candidacy {
    /// When the member needs its next pass; `None` while it waits for a slot, or plans no attempt.
    pub(super) fn due(&self) -> Option<Instant> {
        self.next.filter(|_| self.queued.is_none()).map(|(_, at)| at)
    }

    pub(super) const fn make_eager(&mut self) {
        self.is_eager = true;
        self.next = None;
    }

    /// Plans the member's next attempt, and begins it when it is due: sends the removal query, or takes a slot for the
    /// campaign. The caller must start a campaign that is returned, because the attempt after it is already planned.
    pub(super) fn advance(
        &mut self,
        replica: &Arc<Replica>,
        input: &LivenessInput<'_>,
        silent: &[u64],
    ) -> Decision {
        let is_new_term = self.term.replace(input.term).is_some_and(|term| term != input.term);
        let elections = &replica.scheduler.elections;
        let timing = replica.endpoint.timing();
        if input.slow_until.is_some() {
            let mut until = elections.slow_until.lock();
            *until = input.slow_until.max(*until);
        }

        if input.leader != 0 || input.has_unapplied_change {
            self.queries = 0;
            self.next = None;
            self.is_eager &= input.leader == 0;
            self.release(replica, true);
            return Decision::Wait;
        }

        let own = replica.group.member;
        let voters = input.configuration.voters();
        let is_voter =
            voters.contains(&own) || input.configuration.voters_outgoing().contains(&own);
        // A campaign cannot succeed without the incoming voters. One that lacks only the outgoing ones is just lost.
        let is_reached = |&id: &u64| id == own || replica.endpoint.reaches(id);
        let action = if is_voter && quorum::has_majority(voters, is_reached) {
            ElectionAction::Campaign
        } else {
            ElectionAction::Query
        };

        let now = (replica.scheduler.clock)();
        let timeout = timing.election_timeout();
        // Campaigns that follow each other faster than votes are synced would elect nobody.
        let attempt = timeout + ELECTION_ROUNDS * replica.scheduler.rounds.usual().min(2 * timeout);
        let backs_off = is_voter && action == ElectionAction::Query;
        let due = match self.next.filter(|(earlier, _)| *earlier == action && !is_new_term) {
            Some((_, due)) => due,
            // In a new term, an election is under way.
            None if is_new_term || action == ElectionAction::Query => {
                now + self.pause(backs_off, timeout, attempt)
            }
            None if self.is_eager || voters.len() == 1 => now,
            None => {
                let rank = campaign_rank(replica, input, silent);
                // A message from a live leader would arrive within two ticks.
                now + 2 * timing.tick + attempt / 2 * rank as u32
            }
        };

        self.next = Some((action, due));
        if self.queued != Some(due) {
            self.release(replica, false);
        }
        if now < due {
            return Decision::Wait;
        }

        if action == ElectionAction::Query {
            self.queries = self.queries.saturating_add(1);
            replica.endpoint.query_removal();
        } else if !input.has_callers {
            self.has_slot = elections.take(replica, due, now + timeout);
            self.queued = (!self.has_slot).then_some(due);
            if !self.has_slot {
                return Decision::Wait;
            }
        }

        self.release(replica, false);
        self.next = Some((action, now + self.pause(backs_off, timeout, attempt)));
        self.is_eager = false;
        if action == ElectionAction::Campaign { Decision::Campaign } else { Decision::Wait }
    }

    /// The pause before the next attempt, with jitter. A voter without a majority `backs_off` with each query.
    fn pause(&self, backs_off: bool, timeout: Duration, attempt: Duration) -> Duration {
        let jitter = 1.0 + fastrand::f64();
        if !backs_off {
            return attempt.mul_f64(jitter);
        }
        let timeouts = QUERY_TIMEOUTS.min(1 << self.queries.saturating_sub(1).min(8));
        timeout.mul_f64(f64::from(timeouts) * jitter)
    }

    /// Leaves the queue, and frees a slot that was granted while waiting. If the election `is_over`, frees any slot.
    fn release(&mut self, replica: &Replica, is_over: bool) {
        let queued = self.queued.take();
        let frees_slot = is_over && self.has_slot;
        if queued.is_none() && !frees_slot {
            return;
        }

        let group = replica.group.id;
        let mut slots = replica.scheduler.elections.slots.lock();
        if let Some(due) = queued {
            slots.waiting.remove(&(due, group));
        }
        slots.taken.remove(&group);
        self.has_slot = false;
    }
}

/// How many voters that are not `silent` campaign before this member. A host that hands over goes last.
fn campaign_rank(replica: &Replica, input: &LivenessInput<'_>, silent: &[u64]) -> usize {
    let own = replica.group.member;
    let voters = input.configuration.voters();
    let others = voters.iter().copied().filter(|id| *id != own && !silent.contains(id));
    if replica.scheduler.elections.is_draining.load(Relaxed) {
        return others.count();
    }

    // The order is by priority, and then by a hash with the group's id, which spreads the leaders over the hosts (H8).
    let order = |id: u64| (input.cluster.profile(id).priority(), shuffled(replica.group.id, id));
    others.filter(|id| order(*id) > order(own)).count()
}
