//! State machines with their own data that neglect one duty each.

use std::cell::Cell;
use std::io::{self, Read, Write};

use bytes::Bytes;
use oarlock_core::{ApplyError, Committed, Fingerprint, RestoreError, SnapshotView, StateMachine};
use oarlock_logstore::SnapshotId;
use oarlock_logstore::testing::Check;
use oarlock_sim::{MachineFixture, state_machine, state_machine_checks};

use crate::conformance::each_check_catches_its_bug;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    FlushIgnoresItsIndex,
    NeverSyncs,
    SyncsOnlyForANewIndex,
    CommitsWithoutIndex,
    RestoresTheIndexOfTheContent,
    /// The same, in a database that loses an unsynced commit at any restart.
    RestoresAnotherIndexWithoutSync,
    FingerprintsItsIndex,
    RestoresInTwoCommits,
    FixtureHasOneFile,
    /// As a wrapper that forwards only the required methods.
    HidesItsData,
}

const BUGS: [(&str, Bug); 10] = [
    ("the fixture's machines share no data", Bug::FixtureHasOneFile),
    ("a flush stores its index", Bug::FlushIgnoresItsIndex),
    ("flushed data survives a crash", Bug::NeverSyncs),
    ("flushed data survives a crash", Bug::SyncsOnlyForANewIndex),
    ("data and index are committed together", Bug::CommitsWithoutIndex),
    ("a restore stores its index", Bug::RestoresTheIndexOfTheContent),
    ("a restore stores its index", Bug::RestoresAnotherIndexWithoutSync),
    ("equal states have one fingerprint", Bug::FingerprintsItsIndex),
    ("a restore is one atomic step", Bug::RestoresInTwoCommits),
    ("data that outlasts a restart has an index", Bug::HidesItsData),
];

/// Whether this file has the bugs for a check.
pub(crate) fn covers<F>(check: &Check<F>) -> bool {
    BUGS.iter().any(|(promise, _)| *promise == check.promise())
}

#[derive(Clone, Copy, Default)]
struct Data {
    sum: u64,
    index: u64,
}

thread_local! {
    /// The data that any machine has flushed last.
    static ONE_FILE: Cell<Data> = Cell::default();
}

#[derive(Default)]
struct Database {
    bug: Option<Bug>,
    committed: Data,
    synced: Data,
}

impl StateMachine for Database {
    type Output = ();

    fn apply(&mut self, entry: &Committed<'_>) -> Result<(), ApplyError> {
        self.committed.sum += std::str::from_utf8(entry.data)?.parse::<u64>()?;
        if self.bug != Some(Bug::CommitsWithoutIndex) {
            self.committed.index = entry.index;
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(self.committed))
    }

    fn restore(&mut self, at: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        let text = io::read_to_string(content)?;
        let (sum, index) = text.split_once(' ').ok_or("damaged")?;
        self.committed.sum = sum.parse()?;
        if self.bug == Some(Bug::RestoresInTwoCommits) {
            self.synced = self.committed;
        }
        self.committed.index = match self.bug {
            Some(Bug::RestoresTheIndexOfTheContent | Bug::RestoresAnotherIndexWithoutSync) => {
                index.parse()?
            }
            _ => at.index,
        };
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        if self.keeps_own_data() { self.committed.index } else { 0 }
    }

    fn fingerprint(&mut self) -> Option<Fingerprint> {
        let Data { sum, index } = self.committed;
        let number = if self.bug == Some(Bug::FingerprintsItsIndex) { sum + index } else { sum };
        Some(Box::new(move || Some(number)))
    }

    fn keeps_own_data(&self) -> bool {
        self.bug != Some(Bug::HidesItsData)
    }

    fn flush(&mut self, index: u64) -> Result<(), ApplyError> {
        match self.bug {
            Some(Bug::SyncsOnlyForANewIndex) if index == self.committed.index => return Ok(()),
            Some(Bug::FlushIgnoresItsIndex) => {}
            _ => self.committed.index = index,
        }
        if self.bug != Some(Bug::NeverSyncs) {
            self.synced = self.committed;
        }
        ONE_FILE.set(self.committed);
        Ok(())
    }
}

impl SnapshotView for Data {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        write!(to, "{} {}", self.sum, self.index)
    }
}

struct Fixture(Option<Bug>);

impl MachineFixture for Fixture {
    type Machine = Database;
    type State = u64;

    fn create(&mut self) -> Database {
        Database { bug: self.0, ..Database::default() }
    }

    fn command(&self, n: u64) -> Bytes {
        (n + 1).to_string().into()
    }

    fn state(&self, machine: &Database) -> u64 {
        machine.committed.sum
    }

    fn reopen(&mut self, machine: Database) -> Option<Database> {
        if self.0 == Some(Bug::RestoresAnotherIndexWithoutSync) {
            return self.crash(machine);
        }
        let shares = self.0 == Some(Bug::FixtureHasOneFile);
        Some(if shares { Database { committed: ONE_FILE.get(), ..machine } } else { machine })
    }

    fn crash(&mut self, machine: Database) -> Option<Database> {
        Some(Database { committed: machine.synced, ..machine })
    }
}

#[test]
fn a_machine_with_its_own_data_passes() {
    state_machine(&mut Fixture(None));
}

#[test]
fn each_check_of_own_data_catches_a_neglected_duty() {
    let mut checks = state_machine_checks();
    checks.retain(covers);
    each_check_catches_its_bug(&checks, &BUGS, Fixture);
}

#[test]
#[should_panic(expected = "the fixture is at fault")]
fn a_fixture_with_one_file_for_all_machines_is_blamed() {
    state_machine(&mut Fixture(Some(Bug::FixtureHasOneFile)));
}

#[test]
fn the_fixture_is_not_blamed_for_a_fault_of_the_machine() {
    for (_, bug) in &BUGS[1..] {
        state_machine_checks()[0].run(&mut Fixture(Some(*bug)));
    }
}
