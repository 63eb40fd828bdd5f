//! Lease reads: the leader answers alone while no other node can lead (Raft thesis, section 6.4.1).
//!
//! raft-rs's own `ReadOnlyOption::LeaseBased` is not used: it treats *check-quorum has not deposed me yet* as a lease.
//! Check-quorum looks back once per election timeout, so a leader that was cut off goes on for up to two of them, while
//! a successor needs only one. Nor does it consider transfers of leadership, or members that restart and forget which
//! leader they heard. Such a read can be stale even with perfect clocks.
//!
//! Here a lease is a by-product of a round of reads (O24) that begins at time `t`. Its heartbeats leave after `t`, and
//! each voter's answer promises for how long, from when it heard the heartbeat and by its own clock, it votes for no
//! other node. Once a majority has promised at least `p`, no other node can be elected before `t + p` (less an
//! allowance, by the leader's clock), because a winner would need the vote of one of that majority. Until then
//! everything committed anywhere was committed by this leader. For this to hold:
//!
//! * The lease is shorter than the promises: members count them in ticks, which may be off by [`LEASE_SLACK`], and
//!   clocks may differ in speed by as much as the configuration says.
//! * Each member withholds its vote itself, after every message of its leader and after a restart ([`Lease::heard`],
//!   [`Lease::new`]). raft-rs cannot be relied on: it forgets its leader when it sees a later term.
//! * A promise is durable before it is given. A member may restart with leases off or a shorter timeout, and the holder
//!   of the lease may be the last to know. So the longest promise ever given is on disk ([`Recovered::promise`]), and
//!   outlives any change of the configuration. Once an incarnation has kept what the earlier ones promised, only its
//!   own promises can be in force, and the record becomes shorter ([`Lease::tick`]). The promise is part of each
//!   answer, not of the handshake, so it binds exactly the incarnation that gave the answer, and the later ones.
//! * While a member is bound by a promise it does not campaign: not on request, not because it believes itself the only
//!   voter (it may have forgotten the change that added another: earlier versions did not sync its commit), not by
//!   ticks that were skipped ahead, and not by an election timeout shorter than an old promise.
//! * There is no lease in a term in which a transfer of leadership was started: its target campaigns at once, all vote
//!   for it, and the message that makes it do so may arrive at any time.
//! * There is no lease across a configuration change, after which the answers may no longer be a majority.
//! * Only answers to the newest try of the round in this term count. An earlier try was heard before `t`, and in a
//!   later term another leader has been elected in between.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use oarlock_membership::{Configuration, quorum};
use oarlock_wire::{self as wire, Refused};
use raft::eraftpb::{Message, MessageType};
use raft::{CAMPAIGN_TRANSFER, StateRole};

use super::{Core, StepError};
use crate::Config;
use crate::bootstrap::Recovered;
use crate::config::LEASE_SLACK;
use crate::effects::Event;

/// The promises that this node gave as a follower, and those that it got as a leader.
#[derive(Debug)]
pub(super) struct Lease {
    id: u64,
    /// How long a lease lasts; zero without lease reads.
    length: Duration,
    /// The promise that this node gives, and requires from others as a leader; zero without lease reads.
    promise: Duration,
    election_ticks: u32,
    /// The latest attempt of a read round, while its answers arrive.
    asked: Option<LeaseRound>,
    /// The lease in force, if it has not run out.
    held: Option<LeaseConditions>,
    /// The term in which a transfer of leadership was last started.
    transfer: u64,
    /// The number of ticks for which this node still votes only for its leader.
    bound: u32,
    /// The number of ticks until all promises of earlier incarnations have ended.
    inherited: u32,
    /// Whether the log records a longer promise than this incarnation gives.
    has_longer_record: bool,
    /// The promises in the last answers of other members.
    promises: BTreeMap<u64, Duration>,
}

#[derive(Debug)]
struct LeaseRound {
    context: Vec<u8>,
    conditions: LeaseConditions,
    /// The voters that have answered with a promise of the required length.
    answered: BTreeSet<u64>,
}

/// The conditions under which a leader may have a lease, at one moment. A lease ends when they are no longer those
/// under which its round began.
#[derive(Clone, Copy, Debug)]
struct LeaseConditions {
    term: u64,
    /// The index of the newest conf change that was applied.
    change: u64,
    time: Duration,
}

impl LeaseConditions {
    fn still_hold(&self, current: &Self) -> bool {
        current.term == self.term && current.change == self.change
    }
}

impl Lease {
    /// A restarted node may be bound by a promise that only its log records.
    pub(super) fn new(config: &Config, recovered: &Recovered) -> Self {
        let is_durable = recovered.promised >= config.promise();
        let promise = if is_durable { config.promise() } else { Duration::ZERO };
        let length = if is_durable { config.lease() } else { Duration::ZERO };

        let ran_before = recovered.incarnation > 1;
        let inherited = if ran_before { ticks(recovered.promised, config) } else { 0 };

        Self {
            id: recovered.id,
            length,
            promise,
            election_ticks: config.election_ticks,
            asked: None,
            held: None,
            transfer: 0,
            bound: inherited,
            inherited,
            has_longer_record: recovered.promised > promise,
            promises: BTreeMap::new(),
        }
    }

    pub(super) const fn is_on(&self) -> bool {
        !self.promise.is_zero()
    }

    pub(super) const fn transfer_begins(&mut self, term: u64) {
        self.transfer = term;
    }

    /// A message of the leader arrived: the promise starts again.
    fn heard(&mut self) {
        if self.is_on() {
            self.bound = self.bound.max(self.election_ticks);
        }
    }

    /// Called for each tick. On the tick at which the promises of earlier incarnations end, returns this incarnation's
    /// promise if the log records a longer one.
    pub(super) fn tick(&mut self) -> Option<Duration> {
        self.bound = self.bound.saturating_sub(1);
        let last = self.inherited == 1;
        self.inherited = self.inherited.saturating_sub(1);
        // The shorter record needs no sync: if a crash undoes it, the next start only waits once more.
        (last && self.has_longer_record).then_some(self.promise)
    }

    /// The number of ticks for which this node must not campaign, and must vote only for its leader.
    pub(super) const fn bound(&self) -> u32 {
        self.bound
    }

    const fn holds_vote_promise(&self) -> bool {
        self.bound > 0
    }

    /// Refuses to vote while a promise forbids it, and renews the promise when the leader of this `term`, or of a later
    /// one, is heard.
    pub(super) fn keep_promise(&mut self, message: &Message, term: u64) -> Result<(), StepError> {
        match message.get_msg_type() {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
                if self.holds_vote_promise() && message.context[..] != *CAMPAIGN_TRANSFER =>
            {
                Err(Refused::NotNow("the leader was promised that nobody else gets a vote").into())
            }
            MessageType::MsgHeartbeat | MessageType::MsgAppend | MessageType::MsgSnapshot
                if message.term >= term =>
            {
                self.heard();
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Adds this node's promise to its answers to heartbeats.
    pub(super) fn promise(&self, messages: &mut [Message]) {
        for message in messages {
            if self.is_on() && message.get_msg_type() == MessageType::MsgHeartbeatResponse {
                wire::set_promise(message, self.promise);
            }
        }
    }

    /// The last promise of a member, in milliseconds.
    pub(super) fn promise_of(&self, id: u64) -> u64 {
        let promise = if id == self.id { Some(&self.promise) } else { self.promises.get(&id) };
        promise.map_or(0, |promise| u64::try_from(promise.as_millis()).unwrap_or(u64::MAX))
    }

    pub(super) fn forget_all_but(&mut self, configuration: &Configuration) {
        self.promises.retain(|id, _| configuration.contains(*id));
    }

    /// Whether a lease is in force. Here and below, `current` is `None` while this node can have no lease.
    fn is_held(&self, current: Option<LeaseConditions>) -> bool {
        let Some((held, current)) = self.held.zip(current) else { return false };
        current.time.saturating_sub(held.time) < self.length && held.still_hold(&current)
    }

    /// A lease is renewed after half of its length, so that a steady stream of reads never waits.
    fn is_renewal_due(&self, now: Duration) -> bool {
        self.held.is_some_and(|held| now.saturating_sub(held.time) >= self.length / 2)
    }

    fn begin_round(&mut self, context: &[u8], current: Option<LeaseConditions>) {
        self.asked = current.filter(|_| self.is_on()).map(|conditions| LeaseRound {
            context: context.to_vec(),
            conditions,
            answered: BTreeSet::new(),
        });
    }

    /// Records the promise in a voter's answer to a heartbeat. Returns an event if it has become too short, or long
    /// enough again.
    fn note_promise(
        &mut self,
        message: &Message,
        current: Option<LeaseConditions>,
        configuration: &Configuration,
    ) -> Option<Event> {
        let required = self.promise;
        let promise = wire::promise(message);
        let enough = promise >= required;
        let before = self.promises.insert(message.from, promise);

        if enough
            && let Some(asked) = &mut self.asked
            && message.context[..] == asked.context[..]
        {
            asked.answered.insert(message.from);
            self.count_answers(current, configuration);
        }

        let was_enough = before.is_none_or(|before| before >= required);
        (was_enough != enough).then_some(Event::Promise { by: message.from, promise, enough })
    }

    /// Starts a lease once a majority of the voters has answered the latest attempt of a read round, each with a
    /// promise that is at least as long as this leader requires.
    fn count_answers(&mut self, current: Option<LeaseConditions>, configuration: &Configuration) {
        let Some(LeaseRound { conditions, answered, .. }) = &self.asked else { return };
        let Some(current) = current else { return };

        // One list of voters is enough, because the conditions exclude a joint configuration.
        let agrees = |id: &u64| *id == self.id || answered.contains(id);
        if quorum::has_majority(configuration.voters(), agrees) && conditions.still_hold(&current) {
            self.held = Some(*conditions);
            self.asked = None;
        }
    }
}

/// The number of ticks that is certain to last as long as the promise.
fn ticks(promise: Duration, config: &Config) -> u32 {
    let interval = config.heartbeat_interval.as_nanos();
    if promise.is_zero() {
        return 0;
    }
    if interval == 0 {
        return config.election_ticks; // time passes only by ticks
    }
    let ticks = u32::try_from(promise.as_nanos().div_ceil(interval)).unwrap_or(u32::MAX);
    ticks.saturating_add(LEASE_SLACK)
}

impl Core {
    /// Sets the time, by a monotonic clock with any origin. Leases use it, and rounds of reads overlap only while it
    /// advances. It also tells a member that has slept whether the backoff of its forwards is over.
    ///
    /// Call it before handling a batch of inputs, with a time at which all of them had arrived. A lease read is
    /// answered if the lease is in force at this time, so with an earlier time the read might miss writes that were
    /// answered before it was requested. Otherwise a time slightly in the past does no harm: a lease also starts at
    /// this time, before its heartbeats are sent.
    pub const fn set_time(&mut self, now: Duration) {
        self.now = now;
    }

    /// Whether a promise to a leader is in force: this node votes for no other node and does not campaign. Meanwhile
    /// ticks must not be skipped ahead, because the promise is counted in ticks.
    #[must_use]
    pub const fn holds_vote_promise(&self) -> bool {
        self.lease.holds_vote_promise()
    }

    pub(super) fn must_not_campaign(&self) -> bool {
        self.holds_vote_promise()
    }

    /// The index for a linearizable read, if this node holds a lease. `None` if the read needs a round
    /// ([`handle_read`](Self::handle_read)), which may start the next lease. It is always `None` without
    /// [`Config::lease_reads`](crate::Config::lease_reads), on followers, and while no majority promises enough.
    pub fn lease_read(&mut self) -> Option<u64> {
        if !self.is_leased() {
            self.lease.held = None;
            return None;
        }
        if self.lease.is_renewal_due(self.now) {
            self.reads.renew();
        }
        Some(self.raw.raft.raft_log.committed)
    }

    pub(super) fn is_leased(&self) -> bool {
        self.lease.is_held(self.lease_conditions())
    }

    /// The present conditions; `None` if this node can have no lease now.
    fn lease_conditions(&self) -> Option<LeaseConditions> {
        let raft = &self.raw.raft;
        let may_have_lease = raft.state == StateRole::Leader
            && self.is_participating()
            && raft.term != self.lease.transfer
            && !raft.has_pending_conf()
            && !self.configuration.is_joint();
        let change = self.change_applied();
        may_have_lease.then_some(LeaseConditions { term: raft.term, change, time: self.now })
    }

    /// Starts to collect the promises for an attempt of a read round.
    pub(super) fn lease_asked(&mut self, context: &[u8]) {
        let current = self.lease_conditions();
        self.lease.begin_round(context, current);
        self.lease.count_answers(current, &self.configuration); // a sole voter needs no answers
    }

    /// Gives a voter's answer to a heartbeat to the lease.
    pub(super) fn promise_heard(&mut self, message: &Message) {
        if message.get_msg_type() != MessageType::MsgHeartbeatResponse
            || self.raw.raft.state != StateRole::Leader
            || !self.lease.is_on()
            || !self.configuration.voters().contains(&message.from)
        {
            return;
        }

        let current = self.lease_conditions();
        if let Some(event) = self.lease.note_promise(message, current, &self.configuration) {
            self.events.push_back(event);
        }
    }
}
