//! Recovers the groups that have lost their majority, and the groups in restored directories (H17 to H19).
//!
//! One host coordinates a [`Call`] in rounds. In each round, it sends every surviving host its orders, and collects a
//! report on each member. The [`Judge`] derives the next orders from those reports, so a call that is repeated after a
//! crash resumes where the last one stopped. `groups::survivors` carries the orders out.
//!
//! A host serves the requests of a call in order, and stops serving that call once another call has reached it. Orders
//! are based only on reports from after the first round, which has reached every host. So the later of two calls sees
//! everything that the earlier one has done, on every host (H18).

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_host_core::messages::{Answer, Order, Outcome, Request, Stage, page_bytes};
use oarlock_host_core::rescue::{Judge, ReportsByGroup, Round, UnknownHost};
use oarlock_raftnode::hosted::random_id;

use crate::engine::Engine;
use crate::handshakes::PROBE_TIMEOUT;
use crate::run::Mode;
use crate::{Error, Obstacle, RescuePlan};

/// How many election timeouts the hosts that are named as lost get to answer: one for a link to go down, and one for it
/// to come up.
const GRACE_TIMEOUTS: u32 = 2;
/// An upper bound on the encoded size of an order, in bytes.
const ORDER_BYTES: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Plan,
    Rescue,
}

pub(crate) struct Call {
    id: u64,
    purpose: Purpose,
    judge: Judge,
    /// The lost hosts that are already banned, by an earlier rescue or by this call.
    banned: BTreeSet<u32>,
    /// Empty before the first round.
    hosts: BTreeMap<u32, Exchange>,
    survey: ReportsByGroup,
    /// The last round that was judged.
    round: Round,
    rounds: u64,
    /// The number of consecutive rounds in which no group was unsettled, and the number in which nothing was left to
    /// do.
    settled_rounds: u32,
    quiet_rounds: u32,
    /// The number of stalled groups, and the time of the last progress.
    stalled: (usize, Instant),
    /// The highest restore stage in this round's answers, and the stage to send to the hosts.
    stage: Stage,
    next_stage: Option<Stage>,
    /// When the next round begins; `None` during one.
    next_round: Option<Instant>,
    began: Instant,
    deadline: Instant,
}

/// The requests to one host.
struct Exchange {
    number: u64,
    orders: Vec<Order>,
    /// The first group on which the host has yet to report in this round.
    report_from: Option<u64>,
    /// The unanswered request, and the time at which to resend it.
    open: Option<(Bytes, Instant)>,
    heard: Instant,
}

impl Exchange {
    const fn new(now: Instant) -> Self {
        Self { number: 0, orders: Vec::new(), report_from: None, open: None, heard: now }
    }
}

impl Call {
    pub(crate) fn new(
        engine: &Engine,
        purpose: Purpose,
        named: BTreeSet<u32>,
        deadline: Instant,
    ) -> Self {
        let now = (engine.scheduler.clock)();
        let banned = engine.guard.record.lost();
        let grace = if named.is_subset(&banned) { 0 } else { GRACE_TIMEOUTS };
        Self {
            id: engine.scheduler.mode.with_ids(random_id),
            purpose,
            judge: Judge::new(&named | &banned),
            banned,
            hosts: BTreeMap::new(),
            survey: ReportsByGroup::new(),
            round: Round::default(),
            rounds: 0,
            settled_rounds: 0,
            quiet_rounds: 0,
            stalled: (0, now),
            stage: Stage::Complete,
            next_stage: None,
            next_round: Some(now + engine.links.timing.election_timeout() * grace),
            began: now,
            deadline,
        }
    }

    /// Handles the received answers, and sends the requests that are due. May block. Returns the outcome once the call
    /// is over.
    pub(crate) fn advance(
        &mut self,
        engine: &Engine,
        answers: Vec<(u32, Answer)>,
    ) -> Result<Option<RescuePlan>, Error> {
        let now = (engine.scheduler.clock)();
        if now >= self.deadline {
            let Round { unsettled, electing, stalled, rejoining, .. } = &self.round;
            let mut groups = [&unsettled[..], electing, rejoining].concat();
            groups.extend(stalled.iter().map(|(group, _)| group));
            return Err(Error::RescueTimedOut { groups });
        }

        if let Some(begin) = self.next_round {
            if now < begin {
                return Ok(None);
            }
            self.begin_round(engine)?;
        }

        for (from, answer) in answers {
            self.take(from, answer, now)?;
        }
        if self.hosts.values().any(|exchange| exchange.report_from.is_some()) {
            return self.ask(engine).map(|()| None);
        }

        self.next_round = Some(now + engine.links.timing.retry());
        self.rounds += 1;
        let mut survey = std::mem::take(&mut self.survey);
        if self.rounds == 1 {
            return Ok(None);
        }

        let hosts = self.hosts.keys().copied().collect();
        self.round = self
            .judge
            .judge(&mut survey, &hosts, self.stage)
            .map_err(|UnknownHost(host)| Error::UnknownHost { host })?;

        let Round { orders, unsettled, stalled, is_catching_up, .. } = &self.round;
        let is_busy = *is_catching_up || !unsettled.is_empty() || !orders.is_empty();
        if is_busy || stalled.len() != self.stalled.0 {
            self.stalled = (stalled.len(), now);
        }

        match self.purpose {
            Purpose::Plan => Ok(self.conclude_plan(now >= self.began + answer_timeout(engine))),
            Purpose::Rescue => self.conclude_rescue(now >= self.stalled.1 + answer_timeout(engine)),
        }
    }

    fn begin_round(&mut self, engine: &Engine) -> Result<(), Error> {
        if self.rounds == 0 {
            self.check_named(engine)?;
            let asked = engine.links.ids().into_iter().chain([engine.guard.host]);
            self.hosts = asked
                .filter(|host| !self.judge.lost.contains(host))
                .map(|host| (host, Exchange::new(self.began)))
                .collect();
        }

        let now = (engine.scheduler.clock)();
        for (host, exchange) in &mut self.hosts {
            exchange.orders = self.round.orders.remove(host).unwrap_or_default();
            exchange.report_from = Some(0);
            exchange.heard = now;
        }
        self.next_round = None;
        self.stage = Stage::Complete;
        Ok(())
    }

    /// Checks that the hosts that are newly named as lost do not run (H17). A missing link does not prove that: a
    /// running host may refuse this one, for example because of its certificate. A host that is not listed cannot be
    /// asked, and may run too.
    fn check_named(&self, engine: &Engine) -> Result<(), Error> {
        let may_block = engine.scheduler.mode == Mode::Threads;
        for &host in self.judge.lost.difference(&self.banned) {
            if host == engine.guard.host {
                return Err(Error::NamesItself { host });
            }
            if !engine.links.contains(host) {
                return Err(Error::NotListed { host });
            }
            if may_block && engine.links.is_reachable(host) {
                return Err(Error::HostAnswers { host });
            }
        }
        Ok(())
    }

    fn take(&mut self, from: u32, answer: Answer, now: Instant) -> Result<(), Error> {
        let Some(exchange) = self.hosts.get_mut(&from) else { return Ok(()) };
        let is_awaited =
            exchange.open.is_some() && answer.call == self.id && answer.number == exchange.number;
        if !is_awaited {
            return Ok(());
        }

        exchange.heard = now;
        match answer.outcome() {
            Outcome::Working => return Ok(()),
            Outcome::Interrupted => return Err(Error::RescueInterrupted),
            Outcome::Done => {}
        }
        exchange.number += 1;
        exchange.open = None;
        if exchange.orders.is_empty() {
            exchange.report_from = answer.more_from;
        }

        // An earlier call may have delivered its list of lost hosts to only some survivors.
        for &host in &answer.lost {
            self.judge.lost.insert(host);
            self.banned.insert(host);
            if self.hosts.remove(&host).is_some() && self.rounds > 0 {
                return Err(Error::RescueInterrupted);
            }
        }

        if let Some(&host) = answer.linked.iter().find(|host| self.judge.lost.contains(host)) {
            return Err(Error::HostAnswers { host });
        }
        if let Some(&host) = answer.linked.iter().find(|host| !self.hosts.contains_key(host)) {
            return Err(Error::UnknownHost { host });
        }

        self.stage = self.stage.max(answer.stage());
        let removed = answer.removed.into_iter();
        self.judge.tombstones.extend(removed.map(|(group, member)| ((group, from), member)));
        for report in answer.reports.into_iter().filter(|report| report.host() == from) {
            self.survey.entry(report.group).or_default().push(report);
        }
        Ok(())
    }

    /// Sends each host its next request, or repeats the open one.
    fn ask(&mut self, engine: &Engine) -> Result<(), Error> {
        let now = (engine.scheduler.clock)();
        let page = (page_bytes(engine.links.transport.max_frame()) / ORDER_BYTES).max(1);
        let is_rescue = self.purpose == Purpose::Rescue;
        for (&host, exchange) in
            self.hosts.iter_mut().filter(|(_, exchange)| exchange.report_from.is_some())
        {
            if now >= exchange.heard + answer_timeout(engine) {
                return Err(Error::HostSilent { host });
            }

            let (message, due) = exchange.open.get_or_insert_with(|| {
                let orders = exchange.orders.drain(..page.min(exchange.orders.len())).collect();
                let request = Request {
                    call: self.id,
                    number: exchange.number,
                    lost: self.banned.iter().copied().filter(|_| is_rescue).collect(),
                    orders,
                    report_from: exchange.report_from.filter(|_| exchange.orders.is_empty()),
                    stage: self.next_stage.map(Into::into),
                };
                (request.into_message(), now)
            });
            if now >= *due {
                *due = now + engine.links.timing.election_timeout() / 2;
                send(engine, host, message.clone());
            }
        }
        Ok(())
    }

    fn conclude_plan(&mut self, is_overdue: bool) -> Option<RescuePlan> {
        self.round.keep_only_probes();
        let awaits_busy = !self.round.busy.is_empty() && !is_overdue;
        if !self.round.orders.is_empty() || awaits_busy {
            return None;
        }

        let Round { rescues, refused, busy, .. } = &mut self.round;
        refused.extend(busy.iter().map(|&(group, host)| (group, Obstacle::Busy { host })));
        let rescues = std::mem::take(rescues);
        let refused = self.round.take_refused();
        Some(self.judge.plan(rescues, refused))
    }

    /// A child may be forked after a round's reports have passed its id. So it takes two rounds to show that nothing is
    /// left.
    fn conclude_rescue(&mut self, is_overdue: bool) -> Result<Option<RescuePlan>, Error> {
        let Round { orders, unsettled, electing, stalled, rejoining, refused, .. } =
            &mut self.round;
        if is_overdue {
            refused.append(stalled);
        }
        if !self.judge.forced.is_empty() {
            self.banned.clone_from(&self.judge.lost);
        }

        // Hosts defer the children of a parent that was not rescued, so those children may never rejoin.
        let may_never_rejoin = is_overdue && !refused.is_empty();
        let has_rejoined = rejoining.is_empty() || may_never_rejoin;
        let have_leaders = unsettled.is_empty() && electing.is_empty() && stalled.is_empty();
        let is_quiet = have_leaders && has_rejoined && orders.is_empty();
        self.settled_rounds = if unsettled.is_empty() { self.settled_rounds + 1 } else { 0 };
        self.quiet_rounds = if is_quiet { self.quiet_rounds + 1 } else { 0 };

        // A rescued member that is down may still have splits to apply.
        let may_split = refused.iter().any(|(_, why)| matches!(why, Obstacle::Down { .. }));
        match self.stage {
            Stage::Rescuing if self.settled_rounds < 2 => return Ok(None),
            Stage::Rescuing if may_split => {}
            Stage::Rescuing => {
                self.next_stage = Some(Stage::Rejoining);
                return Ok(None);
            }
            _ if self.quiet_rounds < 2 => return Ok(None),
            Stage::Rejoining => {
                self.next_stage = Some(Stage::Complete);
                return Ok(None);
            }
            Stage::Complete => {}
        }

        if !refused.is_empty() {
            return Err(Error::NotRescued { groups: self.round.take_refused() });
        }
        let groups = std::mem::take(&mut self.judge.forced).into_values().collect();
        Ok(Some(self.judge.plan(groups, Vec::new())))
    }
}

/// How long a host may be silent, and how long a plan waits for members that are busy.
fn answer_timeout(engine: &Engine) -> Duration {
    PROBE_TIMEOUT.max(engine.links.timing.election_timeout() * 5)
}

pub(crate) fn send(engine: &Engine, to: u32, message: Bytes) {
    if to == engine.guard.host {
        engine.router.rescue_messages.lock().push((to, message));
    } else {
        engine.links.send_rescue_message(to, message);
    }
}
