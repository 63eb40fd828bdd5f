//! Makes a failing run smaller: fewer kinds of faults, members and disturbances, and less time, while it still fails in
//! the same way.

use std::collections::BTreeSet;
use std::time::Duration;

use oarlock_core::StateMachine;

use super::{Case, Failure, Simulation, world};

/// The events after which the search for a smaller case ends: some seconds' worth. A limit in real time would make the
/// report depend on the machine's load.
const MAX_EVENTS: u64 = 500_000;

pub(super) struct Shrinker<'a, M> {
    simulation: &'a Simulation<M>,
    smallest: Box<Failure>,
    /// Of all attempts so far.
    events: u64,
}

impl<'a, M: StateMachine> Shrinker<'a, M> {
    pub(super) fn new(simulation: &'a Simulation<M>, failure: Box<Failure>) -> Self {
        Self { simulation, smallest: failure, events: 0 }
    }

    pub(super) fn shrink(mut self) -> Box<Failure> {
        self.leave_out_kinds();
        self.leave_out_members();
        self.leave_out_disturbances();
        self.leave_out_time();
        self.leave_out_kinds(); // some were needed only by a disturbance that is gone
        self.leave_out_idle_turns();
        self.smallest
    }

    /// Keeps `case` if it fails for the same reason.
    fn accepts(&mut self, case: Case) -> bool {
        if self.events > MAX_EVENTS {
            return false;
        }
        let result = world::run(&self.simulation.setup, &case, 0).1;
        self.events += match &result {
            Ok(outcome) => outcome.events,
            Err(failure) => failure.events,
        };

        match result {
            Err(failure) if failure.kind() == self.smallest.kind() => {
                self.smallest = failure;
                true
            }
            _ => false,
        }
    }

    fn leave_out_members(&mut self) {
        let members = self.smallest.case.members.unwrap_or_default();
        for fewer in 1..members {
            let case = Case { members: Some(fewer), ..self.smallest.case.clone() };
            if self.accepts(case) {
                return;
            }
        }
    }

    fn leave_out_kinds(&mut self) {
        for kind in self.smallest.case.faults.clone().unwrap_or_default() {
            let mut case = self.smallest.case.clone();
            case.faults.get_or_insert_default().remove(&kind);
            // Other kinds would take the turns of this one.
            let turns = self.smallest.disturbances.iter().chain(&self.smallest.idle);
            let turns = turns.filter(|(_, fault)| *fault == kind);
            case.without.extend(turns.map(|(number, _)| number));
            self.accepts(case);
        }
    }

    /// Leaves out time with faults, if the failure shows only after it.
    fn leave_out_time(&mut self) {
        let time = self.smallest.case.time.unwrap_or_default();
        if self.smallest.time < time {
            return;
        }
        for part in [16, 8, 4, 2] {
            let time = Duration::from_millis(time.as_millis() as u64 / part);
            if self.accepts(Case { time: Some(time), ..self.smallest.case.clone() }) {
                return;
            }
        }
    }

    /// By halves, quarters and so on, down to single ones.
    fn leave_out_disturbances(&mut self) {
        let mut size = self.smallest.disturbances.len().div_ceil(2);
        while size > 0 {
            let mut place = 0;
            while place < self.smallest.disturbances.len() {
                let all = &self.smallest.disturbances;
                let part: BTreeSet<u64> =
                    all.iter().skip(place).take(size).map(|(number, _)| *number).collect();
                let mut case = self.smallest.case.clone();
                case.without.extend(part);
                if !self.accepts(case) {
                    place += size;
                }
            }
            size /= 2;
        }
    }

    /// Leaves out all turns but those of the disturbances that are left: the list of the others is shorter to read.
    fn leave_out_idle_turns(&mut self) {
        let left: BTreeSet<u64> =
            self.smallest.disturbances.iter().map(|(number, _)| *number).collect();
        let last_left = left.last().copied().unwrap_or_default();
        let last_omitted = self.smallest.case.without.last().copied().unwrap_or_default();
        let last = last_left.max(last_omitted);
        let without = (0..=last).filter(|number| !left.contains(number)).collect();
        self.accepts(Case { without, ..self.smallest.case.clone() });
    }
}
