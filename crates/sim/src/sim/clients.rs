//! Clients: when they ask, which member, and what becomes of the answers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use oarlock_core::StateMachine;
use oarlock_core::util::random::Random;
use oarlock_membership::ProposalId;
use oarlock_wire::Payload;
use raft::eraftpb::Entry;

use super::faults::Fault;
use super::judge::CallRecorder;
use super::life::Asked;
use super::rescue::Rescued;
use super::world::{Life, SimEvent, World};

/// The number of clients. Each may have several calls in flight.
const CLIENTS: u64 = 6;

/// The number of reads at the end, when all members have the same state. They reveal a lost acknowledged write.
const LAST_READS: u64 = 16;

/// The clients of a run.
pub(super) struct Callers<M> {
    /// When clients ask, and which members.
    random: Random,
    /// Draws operations and lost answers. It is a separate generator, so that all kinds of clients ask at the same
    /// times.
    choices: Random,
    recorder: Box<dyn CallRecorder<M>>,
    /// The calls behind proposals.
    proposals: BTreeMap<ProposalId, u64>,
    /// The reads that were answered, with the index of the last entry in the state that each of them saw.
    reads: Vec<(u64, u64)>,
    /// The time of the last call or answer: no two are at the same time, so their order is known.
    clock: Duration,
    /// When clients give up, by call, in milliseconds since the start.
    deadlines: BTreeMap<u64, u64>,
    /// Draws the times at which leaders and services act.
    pub(super) leaders: Random,
    /// The calls by which leaders decide something for their term.
    pub(super) decisions: BTreeSet<u64>,
    /// The calls by which members show after the faults that they can write, each with its member.
    pub(super) tries: BTreeMap<u64, u64>,
}

/// The answer to a client's command, or to an operator's change of the members.
pub(super) enum Reply<O> {
    /// The command was applied, with this output.
    Applied(O),
    /// The members were changed.
    Changed,
    /// The proposal certainly never takes effect.
    Refused,
    /// The proposal may or may not take effect.
    Unknown,
}

impl<M: StateMachine> Callers<M> {
    pub(super) fn new(random: Random, recorder: Box<dyn CallRecorder<M>>) -> Self {
        Self {
            choices: random.named("choices"),
            leaders: random.named("leaders"),
            decisions: BTreeSet::new(),
            random,
            recorder,
            proposals: BTreeMap::new(),
            reads: Vec::new(),
            clock: Duration::ZERO,
            deadlines: BTreeMap::new(),
            tries: BTreeMap::new(),
        }
    }

    fn time(&mut self, now: u64) -> Duration {
        self.clock = Duration::from_millis(now).max(self.clock + Duration::from_nanos(1));
        self.clock
    }

    fn client(&mut self) -> u64 {
        self.choices.below(CLIENTS)
    }
}

impl<M: StateMachine> World<'_, M> {
    /// A client writes, or reads, at some member that runs.
    pub(super) fn ask(&mut self) {
        let delay = self.clients.random.within(10..150);
        self.after(delay, SimEvent::Asks);
        if self.features.clients_pause(self.trace.now) {
            return;
        }
        self.ask_who_leads();
        let running: Vec<Life> = self.members.keys().filter_map(|id| self.life_of(*id)).collect();
        let random = &mut self.clients.random;
        let Some(life) = random.choice(&running) else { return };
        if random.one_in(6) {
            let reads = random.within(1..6);
            return self.read(life, reads);
        }
        for _ in 0..random.within(1..4) {
            self.write(life);
        }
    }

    /// A client reads at one member, so many times. If the member stands still, the questions wait.
    pub(super) fn read(&mut self, life: Life, times: u64) {
        let (client, at) = (self.clients.client(), self.clients.time(self.trace.now));
        let call = self.clients.recorder.read(client, at, &mut self.clients.choices);
        self.set_timeout(call);
        self.after(0, SimEvent::Reads(life, self.witness.applied(), call));
        if times > 1 {
            let delay = self.clients.random.within(20..100);
            self.after(delay, SimEvent::ReadsOn(life, times - 1));
        }
    }

    /// A read reaches its member. `known` is the highest index that was applied anywhere when the client asked.
    pub(super) fn begin_read(&mut self, life: Life, known: u64, call: u64) {
        let leased = self.act(life, |member, context| {
            let leased = member.life.as_mut().is_some_and(|life| life.read(known, call));
            member.pump(context);
            leased
        });
        self.outcome.leased += u64::from(leased == Some(true));
    }

    /// A client asks a member for a change of the state; the number of the call.
    pub(super) fn write(&mut self, life: Life) -> u64 {
        self.write_in(life, None)
    }

    /// As `write`. With a term, the command counts in that term alone.
    pub(super) fn write_in(&mut self, life: Life, term: Option<u64>) -> u64 {
        let (client, at) = (self.clients.client(), self.clients.time(self.trace.now));
        let (call, command) = self.clients.recorder.write(client, at, &mut self.clients.choices);
        self.set_timeout(call);
        let proposal = self.act(life, |member, context| {
            let asked = Asked::Command(call);
            let life = member.life.as_mut();
            let id = life.map(|life| life.propose(member.id, asked, term, Ok(command)));
            if let Some((id, term)) = id.zip(term).filter(|_| member.is_whole) {
                context.witness.binds(id, term);
            }
            member.pump(context);
            id
        });
        // A member with an older copy of its disk reuses proposal ids. It is in quarantine, so these have no effect.
        if self.members.get(&life.0).is_some_and(|member| member.is_whole) {
            self.clients.proposals.extend(proposal.flatten().map(|proposal| (proposal, call)));
        }
        call
    }

    /// While there are faults, a client waits for an answer for some time only. Then the outcome is unknown.
    fn set_timeout(&mut self, call: u64) {
        if !self.faults.is_empty() {
            let longest = self.clients.choices.choice(&[100, 1_000, 10_000]).unwrap_or(0);
            let until = self.trace.now + self.clients.choices.within(1..longest);
            self.clients.deadlines.insert(call, until);
        }
    }

    /// Whether an answer reaches its client, and in time.
    fn is_heard(&mut self, call: u64) -> bool {
        let until = self.clients.deadlines.remove(&call);
        let is_lost = self.faults.contains(&Fault::Loss) && self.clients.choices.one_in(16);
        !is_lost && until.is_none_or(|until| until >= self.trace.now)
    }

    /// A member answers a read from the state that it has now.
    pub(super) fn answer_read(&mut self, id: u64, call: u64) {
        self.outcome.reads += 1;
        if !self.is_heard(call) {
            return;
        }
        let Some(member) = self.members.get(&id) else { return };
        let Some(life) = member.life.as_ref().or(member.ended.as_ref()) else { return };
        let at = self.clients.time(self.trace.now);
        self.clients.recorder.is_read(call, at, &life.replica.machine);
        self.clients.reads.push((life.replica.applied.0, call));
    }

    /// A member answers a command, or a change of the members.
    pub(super) fn answered(&mut self, life: Life, asked: Asked, reply: Reply<M::Output>) {
        let is_done = matches!(reply, Reply::Applied(_) | Reply::Changed);
        self.trace.mix([(asked == Asked::Change).into(), is_done.into()]);
        match (asked, reply) {
            (Asked::Command(call), Reply::Applied(output)) => {
                self.outcome.acknowledged += 1;
                self.outcome.decided += u64::from(self.clients.decisions.contains(&call));
                self.wrote.extend(self.clients.tries.get(&call));
                if self.is_heard(call) {
                    let at = self.clients.time(self.trace.now);
                    self.clients.recorder.is_written(call, at, output);
                }
            }
            (Asked::Command(call), Reply::Refused) => {
                self.outcome.refused += 1;
                self.outcome.overruled += u64::from(self.clients.decisions.contains(&call));
                self.clients.recorder.is_refused(call);
            }
            (Asked::Change, Reply::Applied(_) | Reply::Changed) => {
                self.outcome.changes += 1;
                if self.faults.contains(&Fault::Crash) {
                    self.after(0, SimEvent::LosesPower(life.0));
                }
            }
            (Asked::Service(number), reply) => self.tell_service(life, number, reply),
            _ => self.outcome.refused += 1,
        }
    }

    /// A rescue has undone the entries that only the lost majority held. Excludes the answers that depend on them from
    /// the judgement.
    pub(super) fn exclude_undone_calls(&mut self, rescued: &Rescued) {
        let Callers { proposals, reads, recorder, .. } = &mut self.clients;
        let calls = |entries: &[Entry]| -> BTreeSet<u64> {
            let ids = entries.iter().filter_map(|entry| Payload::of(entry).ok()?.id());
            ids.filter_map(|id| proposals.get(&id).copied()).collect()
        };
        let ledger = self.witness.ledger();
        let (before, after) = ledger.split_at(rescued.common.min(ledger.len() as u64) as usize);
        let kept = calls(before);
        // A call that the rescue commits may have had another answer, or a refusal.
        let forced = calls(after);
        for call in forced.difference(&kept) {
            recorder.is_unknown(*call);
        }
        for call in calls(&rescued.lost).difference(&kept) {
            if !forced.contains(call) {
                recorder.is_refused(*call);
            }
        }
        reads.retain(|(index, call)| {
            let holds = *index <= rescued.common;
            if !holds {
                recorder.is_refused(*call);
            }
            holds
        });
    }

    /// Checks that the clients' answers are those of a single state machine that applies the log.
    pub(super) fn judge(&mut self) -> Result<(), String> {
        // A leader that was removed leads until the others know, and its state may be behind theirs.
        let same = self.expected();
        let leader = self.leader().filter(|leader| same.contains(leader));
        let asked = leader.or_else(|| same.first().copied());
        if let Some(asked) = asked.filter(|_| self.outcome.stranded == 0) {
            for _ in 0..LAST_READS {
                let (client, at) = (self.clients.client(), self.clients.time(self.trace.now));
                let call = self.clients.recorder.read(client, at, &mut self.clients.choices);
                self.answer_read(asked, call);
            }
        }
        let order = self.order_of_the_log();
        let judged = self.clients.recorder.judge(&order, self.trace.is_read());
        judged.map_err(|error| format!("clients are answered wrongly\n{error}"))
    }

    /// The calls in the order in which the log says that they took effect, each read after the last entry that it saw.
    fn order_of_the_log(&self) -> Vec<u64> {
        let Callers { proposals, reads, .. } = &self.clients;
        let mut seen = BTreeSet::new();
        let writes = self.witness.ledger().iter().filter_map(|entry| {
            let id = Payload::of(entry).ok()?.id()?;
            // A duplicate has no effect, nor has one that comes after a later start of its proposer (O22).
            let has_effect = self.witness.has_taken_effect(id) && seen.insert(id);
            let call = proposals.get(&id).filter(|_| has_effect)?;
            Some((entry.index, false, *call))
        });
        let mut order: Vec<(u64, bool, u64)> = writes.collect();
        order.extend(reads.iter().map(|(index, call)| (*index, true, *call)));
        order.sort_unstable();
        order.into_iter().map(|(_, _, call)| call).collect()
    }
}
