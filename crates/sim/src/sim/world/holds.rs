//! Group commit (O35), in a third of the seeds: callers that come back, the timer of a hold, and what interrupts it.
//!
//! A hold lasts for milliseconds, so disturbances at random times would hardly ever meet one. Half of the holds are
//! therefore interrupted on purpose, by one of the run's kinds of faults.

use std::collections::BTreeMap;
use std::time::Duration;

use oarlock_core::StateMachine;
use oarlock_core::util::random::Random;

use super::World;
use super::event::{ProcessId, SimEvent};
use crate::sim::case::Fault;
use crate::sim::member::Member;
use crate::sim::report::holds::HoldEnd;

/// The kinds of faults that interrupt holds.
const INTERRUPTIONS: [Fault; 4] = [Fault::Transfer, Fault::Members, Fault::Crash, Fault::Pause];

/// The most milliseconds until an interruption. Most syncs take longer.
const LATEST_INTERRUPTION: u64 = 3;

/// The most writes of a caller after its first one.
const MOST_RETURNS: u64 = 6;

pub(super) struct Holds {
    pub(super) are_on: bool,
    /// Whether writes usually take no time. Only then do independent commands wait for syncs and commits.
    pub(super) has_fast_disks: bool,
    /// Nothing else draws from it, so that the seeds without group commit do not depend on this file.
    random: Random,
    /// By call: how often its caller writes again.
    returns: BTreeMap<u64, u64>,
}

impl Holds {
    pub(super) fn new(mut random: Random) -> Self {
        let are_on = random.one_in(3);
        let has_fast_disks = are_on && random.clone().one_in(3);
        Self { are_on, has_fast_disks, random, returns: BTreeMap::new() }
    }

    /// Draws how often the callers of one moment write again.
    pub(super) const fn draw_returns(&mut self) -> u64 {
        if self.are_on && self.random.one_in(4) {
            self.random.within(1..MOST_RETURNS + 1)
        } else {
            0
        }
    }
}

impl<M: StateMachine> World<'_, M> {
    /// A caller writes, and then `returns` more times, each as soon as it is answered.
    pub(super) fn write_repeatedly(&mut self, pid: ProcessId, returns: u64) {
        let call = self.write(pid);
        if returns > 0 {
            self.holds.returns.insert(call, returns);
        }
    }

    /// Lets the caller of an answered write come back, if it has more to write.
    pub(super) fn call_again(&mut self, pid: ProcessId, call: u64) {
        if let Some(returns) = self.holds.returns.remove(&call) {
            self.after(0, SimEvent::CallerReturns(pid, returns - 1));
        }
    }

    /// Wakes a leader when its hold ends, as the node thread's timer does.
    pub(super) fn await_end_of_hold(&mut self, pid: ProcessId) {
        let Some(node) = self.cluster.node_mut(pid.0) else { return };
        let Some(hold) = node.core.hold() else { return };
        if node.process.commands.wake.replace(hold.until) == Some(hold.until) {
            return;
        }

        let delay = self.clocks.delay_until(pid.0, hold.until, self.env.trace.now);
        self.after(delay, SimEvent::HoldEnds(pid, hold.until));
        if self.holds.random.coin() {
            let delay = self.holds.random.below(LATEST_INTERRUPTION + 1);
            self.after(delay, SimEvent::InterruptHold(pid));
        }
    }

    /// The timer that was set for the reading `until` of a member's clock expires.
    pub(super) fn end_hold(&mut self, pid: ProcessId, until: Duration) {
        let wake = self.cluster.node(pid.0).and_then(|node| node.process.commands.wake);
        if wake != Some(until) {
            return;
        }

        self.act(pid, |node, _| {
            node.process.commands.wake = None; // if the clock has stood still, the timer is set again
            node.process.commands.step = Some(HoldEnd::Deadline);
            Ok(())
        });
    }

    /// Wakes a leader when a commit index has waited long enough, as the node thread's timer does.
    pub(super) fn await_notice(&mut self, pid: ProcessId) {
        let Some(node) = self.cluster.node_mut(pid.0) else { return };
        let Some(due) = node.core.commit_notice_due() else { return };
        if node.process.commands.notice_wake.replace(due) != Some(due) {
            let delay = self.clocks.delay_until(pid.0, due, self.env.trace.now);
            self.after(delay, SimEvent::NoticeDue(pid, due));
        }
    }

    /// The timer that was set for the reading `due` of a member's clock expires.
    pub(super) fn end_wait_of_notice(&mut self, pid: ProcessId, due: Duration) {
        let wake = self.cluster.node(pid.0).and_then(|node| node.process.commands.notice_wake);
        if wake == Some(due) {
            self.act(pid, |node, cx| {
                node.process.commands.notice_wake = None;
                cx.env.holds.bursts += 1;
                Ok(())
            });
        }
    }

    /// Lets a fault strike a leader, if it still holds commands back.
    pub(super) fn interrupt_hold(&mut self, pid: ProcessId) {
        let id = pid.0;
        let is_holding = self.responsive(id).is_some_and(|node| !node.process.commands.is_empty());
        if !is_holding || self.pid_of(id) != Some(pid) || self.leader() != Some(id) {
            return;
        }

        let mut random = Random::new(self.holds.random.next());
        let mut faults = INTERRUPTIONS.to_vec();
        faults.retain(|fault| self.faults.contains(fault));
        match random.choice(&faults) {
            Some(Fault::Transfer) => {
                if let Some(to) = self.cluster.node(id).and_then(|node| node.core.successor()) {
                    self.transfer(to);
                }
            }
            Some(Fault::Members) => self.change_members(&mut random),
            Some(Fault::Crash) if random.coin() => self.stop(pid),
            Some(Fault::Crash) => {
                self.cut_power(id, &mut random);
                if self.pid_of(id).is_none() {
                    self.env.holds.count(HoldEnd::PowerCut);
                }
            }
            Some(Fault::Pause) => self.pause(id, &mut random),
            _ => {}
        }
    }

    /// Stops a member in order, as the node thread does (O14), and starts it again later.
    fn stop(&mut self, pid: ProcessId) {
        let id = pid.0;
        self.env.trace.log(id, || "is stopped".into());
        self.act(pid, |node, _| {
            node.process.commands.step = Some(HoldEnd::Stop);
            node.core.set_group_commit(false);
            Ok(())
        });
        self.act(pid, |node, cx| node.drain(cx));

        // A failing disk may have ended the process already.
        if self.cluster.members.get_mut(&id).and_then(Member::kill).is_some() {
            self.restart(id);
        }
    }
}
