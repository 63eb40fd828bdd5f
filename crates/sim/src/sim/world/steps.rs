//! The steps of a member: when its threads run, and what becomes of their outputs.

use std::mem::take;
use std::ops::Range;

use oarlock_core::util::chain::Chain;
use oarlock_core::{Fetch, Role, StateMachine};

use super::World;
use super::event::{ProcessId, SimEvent};
use crate::harness::{Error, Loss};
use crate::sim::case::Fault;
use crate::sim::member::process::COMPARED_EVERY;
use crate::sim::member::{Context, Node};
use crate::sim::report::coverage::Situation;
use crate::sim::workload::clock;

/// Milliseconds until another thread has done a task: mostly, and for one task in eight.
const QUICK_TASK: Range<u64> = 1..20;
const SLOW_TASK: Range<u64> = 20..800;

impl<M: StateMachine> World<'_, M> {
    /// Lets a process take a step and poll its core, unless it has ended or is paused. An error ends the member if a
    /// fault of its disk explains it, and otherwise the run.
    pub(super) fn act<T>(
        &mut self,
        pid: ProcessId,
        step: impl FnOnce(&mut Node<M>, &mut Context<'_, M>) -> Result<T, Error>,
    ) -> Option<T> {
        let id = pid.0;
        if self.pid_of(id) != Some(pid) || self.clocks.is_paused(pid) {
            return None;
        }
        let shown = self.clocks.shows(id, self.env.trace.now);
        clock::show(shown);

        let mut done = None;
        let mut raised = None;
        let polled = self.cluster.step(id, &mut self.env, |node, cx| {
            node.core.set_time(shown);
            done = Some(step(node, cx)?);
            raised = node.begin_history(|peer| self.connections.is_open(pid, peer));
            node.poll(cx)
        });

        if let Some(to) = raised {
            self.count_upgrade(id, to);
        }
        if let Some(Err(error)) = polled {
            self.fail(id, &error);
        }
        self.handle_outputs(pid);
        done
    }

    /// Tells a member something, if it runs.
    pub(super) fn notify(&mut self, id: u64, tell: impl FnOnce(&mut Node<M>)) {
        let Some(pid) = self.pid_of(id) else { return };
        self.act(pid, |node, _| {
            tell(node);
            Ok(())
        });
    }

    fn fail(&mut self, id: u64, error: &Error) {
        let Some(member) = self.cluster.members.get_mut(&id) else { return };
        let is_bug = matches!(error, Error::Violation(_) | Error::Wire(_) | Error::Apply { .. });
        if is_bug || !member.host.may_fail(member.loss) {
            return self.cluster.witness.violation(format!("{id}: {}", Chain(error)));
        }

        self.env.trace.log(id, || format!("ends: {error}"));
        member.host.is_refused |= member.loss == Some(Loss::Rot); // the next process would read the same bytes
        self.ended = member.kill();
    }

    /// Sends the packets of a step, schedules the member's next steps, and gives its answers to the callers. If the
    /// process has ended in this step, its answers from before the end still count.
    fn handle_outputs(&mut self, pid: ProcessId) {
        let id = pid.0;
        let mut sent = take(&mut self.env.sent);
        // raft-rs sends to its peers in the order of a hash map, which a new compiler may change.
        sent.sort_by_key(|packet| packet.to);
        for packet in sent {
            self.send(packet);
        }
        self.schedule_threads(pid);
        self.await_end_of_hold(pid);
        self.await_notice(pid);

        let Some(node) = self.cluster.node_mut(id).or(self.ended.as_mut()) else { return };
        let vitals = node.core.vitals();
        let process = &mut node.process;
        let leads = vitals.role == Role::Leader;
        self.outcome.elections += u64::from(leads && !process.was_leading);
        process.was_leading = leads;
        self.env.trace.mix([
            self.env.trace.now,
            id,
            vitals.term,
            vitals.commit,
            vitals.applied,
            leads.into(),
        ]);

        let reads = take(&mut process.reads_served);
        let answers = take(&mut process.answers);
        let confirmed = take(&mut process.confirmed);
        for call in reads {
            self.answer_read(id, call);
        }
        for (service, term) in confirmed {
            match (service, term) {
                (Some(number), term) => self.answer_leadership_check(pid, number, term),
                (None, Some(term)) => self.begin_decision(pid, term),
                (None, None) => {}
            }
        }
        for (caller, reply) in answers {
            self.answered(pid, caller, reply);
        }

        self.check_log(id);
        if self.ended.take().is_some() {
            self.outcome.ended += 1;
            self.restart(id);
        }
    }

    /// Schedules the work that waits for the writer, the apply loop, the reader and the threads of a compaction.
    fn schedule_threads(&mut self, pid: ProcessId) {
        let Some(node) = self.cluster.node_mut(pid.0) else { return };
        let writes = !node.writes.is_empty() && !node.process.is_writing;
        let applies = !node.jobs.is_empty() && !node.process.is_applying;
        node.process.is_writing |= writes;
        node.process.is_applying |= applies;
        let extra_time = self.env.features.extra_time(node.jobs.front().filter(|_| applies));
        let tasks = take(&mut node.tasks);
        let fetches = take(&mut node.fetches);

        for task in tasks {
            let random = &mut self.env.features.random;
            let time = if random.one_in(8) { SLOW_TASK } else { QUICK_TASK };
            let delay = random.within(time);
            self.after(delay, SimEvent::RunTask(pid, task));
        }
        if writes {
            self.begin_write(pid);
        }
        if applies {
            let delay = self.appliers.below(2) + extra_time;
            self.after(delay, SimEvent::Apply(pid));
        }
        for fetch in fetches {
            let delay = self.readers.below(3);
            self.after(delay, SimEvent::Fetch(pid, fetch));
        }
    }

    /// Does the next job of a member's apply loop. With all features, the waiting entries up to the next comparison of
    /// states form one batch.
    pub(super) fn apply(&mut self, pid: ProcessId) {
        self.act(pid, |node, cx| {
            node.process.is_applying = false;
            let next = node.applied().index + 1;
            let last =
                if cx.env.features.are_on { next.next_multiple_of(COMPARED_EVERY) } else { next };
            if let Some(index) = node.apply(last, cx)? {
                cx.env.features.coverage.count_if(Situation::LongBatch, index > next);
                node.core.handle_applied(index);
            }
            Ok(())
        });
        self.show_subscribers(pid);
    }

    /// The log is read. The core hears of it later, and the log may change meanwhile.
    pub(super) fn fetch(&mut self, pid: ProcessId, fetch: Fetch) {
        if self.pid_of(pid.0) != Some(pid) {
            return;
        }
        let Some(node) = self.cluster.node(pid.0) else { return };
        let found = node.read_log(&fetch);

        let is_slow = self.faults.contains(&Fault::SlowDisk) && self.readers.one_in(8);
        let delay = self.readers.within(if is_slow { 50..1_000 } else { 0..5 });
        self.after(delay, SimEvent::Fetched(pid, fetch, found));
    }
}
