//! Clients: when they ask, which member, and what becomes of the answers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use oarlock_core::StateMachine;
use oarlock_core::util::random::Random;
use oarlock_membership::ProposalId;
use oarlock_wire::Payload;
use raft::eraftpb::Entry;

use super::World;
use super::event::{ProcessId, SimEvent};
use crate::sim::case::Fault;
use crate::sim::member::process::{Caller, Reply};
use crate::sim::workload::history::CallRecorder;

/// The number of clients. Each may have several calls in flight.
const CLIENTS: u64 = 6;

/// The number of reads at the end, when all members have the same state. They reveal a lost acknowledged write.
const LAST_READS: u64 = 16;

/// The clients of a run.
pub(super) struct ClientPool<M> {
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

impl<M: StateMachine> ClientPool<M> {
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

    /// Lets a random client call for a read. Returns the number of the call.
    fn call_read(&mut self, now: u64) -> u64 {
        let client = self.choices.below(CLIENTS);
        let at = self.time(now);
        self.recorder.read(client, at, &mut self.choices)
    }

    /// Lets a random client call for a write. Returns the number of the call, and its command.
    fn call_write(&mut self, now: u64) -> (u64, Bytes) {
        let client = self.choices.below(CLIENTS);
        let at = self.time(now);
        self.recorder.write(client, at, &mut self.choices)
    }

    /// The calls that `entries` hold.
    fn calls_in(&self, entries: &[Entry]) -> BTreeSet<u64> {
        let ids = entries.iter().filter_map(|entry| Payload::of(entry).ok()?.id());
        ids.filter_map(|id| self.proposals.get(&id).copied()).collect()
    }
}

impl<M: StateMachine> World<'_, M> {
    /// A client writes, or reads, at some member that runs.
    pub(super) fn client_call(&mut self) {
        let delay = self.clients.random.within(10..150);
        self.after(delay, SimEvent::ClientCall);
        if self.env.features.clients_pause(self.env.trace.now) {
            return;
        }

        self.schedule_leadership_checks();
        let running = self.running_pids();
        let random = &mut self.clients.random;
        let Some(pid) = random.choice(&running) else { return };
        if random.one_in(6) {
            let reads = random.within(1..6);
            return self.read(pid, reads);
        }

        let returns = self.holds.draw_returns();
        for _ in 0..random.within(1..4) {
            self.write_repeatedly(pid, returns);
        }
    }

    /// A client reads at one member, so many times. If the member stands still, the questions wait.
    pub(super) fn read(&mut self, pid: ProcessId, times: u64) {
        let call = self.clients.call_read(self.env.trace.now);
        self.set_timeout(call);
        self.after(0, SimEvent::ReadArrives(pid, self.cluster.witness.applied(), call));

        if times > 1 {
            let delay = self.clients.random.within(20..100);
            self.after(delay, SimEvent::RepeatRead(pid, times - 1));
        }
    }

    /// A read reaches its member. `known` is the highest index that was applied anywhere when the client asked.
    pub(super) fn begin_read(&mut self, pid: ProcessId, known: u64, call: u64) {
        let leased = self.act(pid, |node, _| {
            let token = node.next_id().sequence;
            node.process.readers.insert(token, call);
            Ok(node.read(token, known))
        });
        self.outcome.leased += u64::from(leased == Some(true));
    }

    /// A client asks a member for a change of the state; the number of the call.
    pub(super) fn write(&mut self, pid: ProcessId) -> u64 {
        self.write_in(pid, None)
    }

    /// As `write`. With a term, the command counts in that term alone.
    pub(super) fn write_in(&mut self, pid: ProcessId, term: Option<u64>) -> u64 {
        let (call, command) = self.clients.call_write(self.env.trace.now);
        self.set_timeout(call);

        let proposal = self.propose(pid, Caller::Command(call), command, term);
        // A member with an older copy of its disk reuses proposal ids. It is in quarantine, so these have no effect.
        let is_intact = self.cluster.members.get(&pid.0).is_some_and(|member| member.is_intact);
        if is_intact && let Some(proposal) = proposal {
            self.clients.proposals.insert(proposal, call);
        }
        call
    }

    pub(super) fn propose(
        &mut self,
        pid: ProcessId,
        caller: Caller,
        command: Bytes,
        term: Option<u64>,
    ) -> Option<ProposalId> {
        self.act(pid, |node, cx| {
            let id = node.propose_command(command, term, cx.witness);
            node.process.waiting.insert(id, caller);
            node.process.commands.note_proposal(id);
            Ok(id)
        })
    }

    /// While there are faults, a client waits for an answer for some time only. Then the outcome is unknown.
    fn set_timeout(&mut self, call: u64) {
        if !self.faults.is_empty() {
            let longest = self.clients.choices.choice(&[100, 1_000, 10_000]).unwrap_or(0);
            let until = self.env.trace.now + self.clients.choices.within(1..longest);
            self.clients.deadlines.insert(call, until);
        }
    }

    /// Whether an answer reaches its client, and in time.
    fn is_heard(&mut self, call: u64) -> bool {
        let until = self.clients.deadlines.remove(&call);
        let is_lost = self.faults.contains(&Fault::Loss) && self.clients.choices.one_in(16);
        !is_lost && until.is_none_or(|until| until >= self.env.trace.now)
    }

    /// A member answers a read from the state that it has now.
    pub(super) fn answer_read(&mut self, id: u64, call: u64) {
        self.outcome.reads += 1;
        if !self.is_heard(call) {
            return;
        }
        let Some(node) = self.cluster.node(id).or(self.ended.as_ref()) else { return };
        let at = self.clients.time(self.env.trace.now);
        self.clients.recorder.is_read(call, at, &node.machine.state);
        self.clients.reads.push((node.applied().index, call));
    }

    /// A member answers a command, or a change of the members.
    pub(super) fn answered(&mut self, pid: ProcessId, asked: Caller, reply: Reply<M::Output>) {
        let is_done = matches!(reply, Reply::Applied(_) | Reply::Changed);
        self.env.trace.mix([(asked == Caller::Change).into(), is_done.into()]);
        match (asked, reply) {
            (Caller::Command(call), Reply::Applied(output)) => {
                self.outcome.acknowledged += 1;
                self.outcome.decided += u64::from(self.clients.decisions.contains(&call));
                self.wrote.extend(self.clients.tries.get(&call));
                if self.is_heard(call) {
                    let at = self.clients.time(self.env.trace.now);
                    self.clients.recorder.is_written(call, at, output);
                    self.call_again(pid, call);
                }
            }
            (Caller::Command(call), Reply::Refused) => {
                self.outcome.refused += 1;
                self.outcome.overruled += u64::from(self.clients.decisions.contains(&call));
                self.clients.recorder.is_refused(call);
            }
            (Caller::Change, Reply::Applied(_) | Reply::Changed) => {
                self.outcome.changes += 1;
                if self.faults.contains(&Fault::Crash) {
                    self.after(0, SimEvent::PowerCut(pid.0));
                }
            }
            (Caller::Service(number), reply) => self.tell_service(pid, number, reply),
            _ => self.outcome.refused += 1,
        }
    }

    /// A rescue has undone the committed entries after `common`, which only the lost majority held. Excludes the
    /// answers that depend on them from the history.
    pub(super) fn exclude_undone_calls(&mut self, common: u64, lost: &[Entry]) {
        let ledger = self.cluster.witness.ledger();
        let (before, after) = ledger.split_at(common.min(ledger.len() as u64) as usize);
        let kept = self.clients.calls_in(before);
        let forced = self.clients.calls_in(after);
        let undone = self.clients.calls_in(lost);

        let ClientPool { reads, recorder, .. } = &mut self.clients;
        // A call that the rescue commits may have had another answer, or a refusal.
        for call in forced.difference(&kept) {
            recorder.is_unknown(*call);
        }
        for call in undone.difference(&kept) {
            if !forced.contains(call) {
                recorder.is_refused(*call);
            }
        }

        reads.retain(|(index, call)| {
            let holds = *index <= common;
            if !holds {
                recorder.is_refused(*call);
            }
            holds
        });
    }

    /// Checks that the clients' answers are those of a single state machine that applies the log.
    pub(super) fn check_history(&mut self) -> Result<(), String> {
        // A leader that was removed leads until the others know, and its state may be behind theirs.
        let same = self.expected();
        let leader = self.leader().filter(|leader| same.contains(leader));
        let asked = leader.or_else(|| same.first().copied());
        if let Some(asked) = asked
            && self.outcome.stranded == 0
        {
            for _ in 0..LAST_READS {
                let call = self.clients.call_read(self.env.trace.now);
                self.answer_read(asked, call);
            }
        }

        let order = self.order_of_the_log();
        let judged = self.clients.recorder.check_history(&order, self.env.trace.is_read());
        judged.map_err(|error| format!("clients are answered wrongly\n{error}"))
    }

    /// The calls in the order in which the log says that they took effect, each read after the last entry that it saw.
    fn order_of_the_log(&self) -> Vec<u64> {
        let ClientPool { proposals, reads, .. } = &self.clients;
        let mut seen = BTreeSet::new();
        let writes = self.cluster.witness.ledger().iter().filter_map(|entry| {
            let id = Payload::of(entry).ok()?.id()?;
            // A duplicate has no effect, nor has one that comes after a later start of its proposer (O22).
            let has_effect = self.cluster.witness.has_taken_effect(id) && seen.insert(id);
            let call = proposals.get(&id).filter(|_| has_effect)?;
            Some((entry.index, false, *call))
        });

        let mut order: Vec<(u64, bool, u64)> = writes.collect();
        order.extend(reads.iter().map(|(index, call)| (*index, true, *call)));
        order.sort_unstable();
        order.into_iter().map(|(_, _, call)| call).collect()
    }
}
