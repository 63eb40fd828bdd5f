//! The judge of simulated clients finds state machines that answer wrongly, though all members agree.
#![cfg(feature = "wal")]

use std::io;

use oarlock_core::{ApplyError, Committed, RestoreError, SnapshotView, StateMachine};
use oarlock_linearizability::{MapAnswer, MapOperation};
use oarlock_logstore::SnapshotId;
use oarlock_sim::sim::{Map, MapClients, Simulation};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// Reads see the state before the last command.
    StaleRead,
    /// One write in eight is answered and not done.
    LostWrite,
    /// A swap is compared with the state before the last command, so two of them can swap the same value.
    SwapTwice,
    /// Of a transaction, only the first key is written.
    HalfTransaction,
}

/// A map with a bug.
#[derive(Clone)]
struct Wrong {
    bug: Bug,
    map: Map,
    /// As it was before the last command.
    before: Map,
}

impl StateMachine for Wrong {
    type Output = MapAnswer<u64>;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<Self::Output, ApplyError> {
        let mut operation: MapOperation<u8, u64> = serde_json::from_slice(entry.data)?;
        let before = self.map.clone();
        let answer = match (self.bug, &mut operation) {
            (Bug::LostWrite, MapOperation::Write(_)) if entry.index.is_multiple_of(8) => {
                MapAnswer::Written
            }
            (Bug::SwapTwice, MapOperation::Swap { write, .. }) => {
                let write = MapOperation::Write(write.clone());
                let answer = self.before.apply(&operation);
                if answer == MapAnswer::Swapped(true) {
                    self.map.apply(&write);
                }
                answer
            }
            (Bug::HalfTransaction, MapOperation::Write(write)) => {
                write.truncate(1);
                self.map.apply(&operation)
            }
            _ => self.map.apply(&operation),
        };
        self.before = before;
        Ok(answer)
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(self.clone()))
    }

    fn restore(&mut self, _: SnapshotId, from: &mut dyn io::Read) -> Result<(), RestoreError> {
        (self.map.values, self.before.values) = serde_json::from_reader(from)?;
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

impl SnapshotView for Wrong {
    fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        Ok(serde_json::to_writer(to, &(&self.map.values, &self.before.values))?)
    }
}

impl AsRef<Map> for Wrong {
    fn as_ref(&self) -> &Map {
        if self.bug == Bug::StaleRead { &self.before } else { &self.map }
    }
}

/// With faults, many calls have no answer, and transactions join their keys: a search through all orders would take too
/// long.
#[test]
fn a_lost_write_is_shown_with_its_read_whatever_else_fails() {
    let machine = || Wrong { bug: Bug::LostWrite, map: Map::default(), before: Map::default() };
    for seed in 0..if crate::is_short() { 1 } else { crate::seeds(20) } {
        let simulation = Simulation::judged(seed, machine, MapClients);
        let brief = simulation.run_once().expect_err("a write in eight is lost").reason;
        assert!(brief.contains("not linearizable"), "seed {seed}: {brief}");
        let (_, result) = simulation.run_in_words();
        let reason = result.expect_err("the same run").reason;
        assert!(reason.contains("not linearizable"), "seed {seed}: {reason}");
        for text in [brief, reason] {
            let calls = text.lines().filter(|line| line.contains("client ")).count();
            assert!((2..=6).contains(&calls), "seed {seed}: {text}");
        }
    }
}

#[test]
fn wrong_answers_are_found_with_the_few_calls_that_show_them() {
    for bug in [Bug::StaleRead, Bug::LostWrite, Bug::SwapTwice, Bug::HalfTransaction] {
        let machine = move || Wrong { bug, map: Map::default(), before: Map::default() };
        let found = (0..5).find_map(|seed| {
            Simulation::judged(seed, machine, MapClients).members(3).faults([]).run().err()
        });
        let reason = found.unwrap_or_else(|| panic!("{bug:?} is not found")).reason;
        assert!(reason.contains("not linearizable"), "{bug:?}: {reason}");
        let calls = reason.lines().filter(|line| line.contains("client ")).count();
        assert!((1..=4).contains(&calls), "{bug:?}: {reason}");
    }
}
