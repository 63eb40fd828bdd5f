//! The library's conformance suite and its simulator, on real SQLite files. To test another database, copy this file,
//! and change `open`, `store` and `rows`.

use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::Read;

use oarlock_raftnode::apply::Fingerprint;
use oarlock_raftnode::testing::sim::{DataFile, Simulation};
use oarlock_raftnode::testing::{MachineFixture, state_machine};
use oarlock_raftnode::{Bytes, Committed, SnapshotId, SnapshotView, StateMachine};
use oarlock_sql::Failure;
use oarlock_sql::copy::Files;
use oarlock_sql::machine::SqlMachine;
use oarlock_sql::sql::{Answer, Database, Statement};
use tempfile::TempDir;

/// The state machine in a temporary directory. Each of its commits is copied to a `DataFile`, which knows what a power
/// cut leaves, and from which the next start makes a new directory.
struct Mirrored {
    machine: SqlMachine,
    mirror: DataFile,
    dir: TempDir,
}

impl Mirrored {
    fn open(mirror: DataFile) -> Self {
        let dir = TempDir::new().expect("a directory");
        let files = Files(dir.path().into());
        fs::write(files.database(), mirror.read()).expect("written");
        Self { machine: SqlMachine::open(&files).expect("it opens"), mirror, dir }
    }

    fn store(&mut self) -> Result<(), Failure> {
        let mut copy = Vec::new();
        self.machine.snapshot()?.write_to(&mut copy)?;
        self.mirror.commit(copy);
        if self.machine.is_synced() {
            self.mirror.sync();
        }
        Ok(())
    }

    /// The committed rows, or the error that there is no table yet.
    fn rows(&self) -> String {
        let reader = Database::reader(&Files(self.dir.path().into()).database()).expect("it opens");
        let answer = reader.run(&["SELECT * FROM crew ORDER BY seat".into()]).expect("it reads");
        serde_json::to_string(&answer).expect("JSON")
    }
}

impl StateMachine for Mirrored {
    type Output = Answer;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<Answer, Failure> {
        self.machine.apply(entry)
    }

    fn applies_in_batches(&self) -> bool {
        self.machine.applies_in_batches()
    }

    fn end_batch(&mut self, index: u64) -> Result<(), Failure> {
        self.machine.end_batch(index)?;
        self.store()
    }

    fn keeps_own_data(&self) -> bool {
        self.machine.keeps_own_data()
    }

    fn applied_index(&self) -> u64 {
        self.machine.applied_index()
    }

    fn flush(&mut self, index: u64) -> Result<(), Failure> {
        self.machine.flush(index)?;
        self.store()
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, Failure> {
        self.machine.snapshot()
    }

    fn restore(&mut self, at: SnapshotId, content: &mut dyn Read) -> Result<(), Failure> {
        self.machine.restore(at, content)?;
        self.store()
    }

    /// Equal databases have different files, so the simulator compares their rows.
    fn fingerprint(&mut self) -> Option<Fingerprint> {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(self.rows());
        Some(Box::new(move || Some(hash)))
    }
}

/// Commands whose order matters, and of which some fail.
fn command(n: u64) -> Bytes {
    let seat = n % 9;
    let change = match n % 7 {
        5 => format!("DELETE FROM crew WHERE seat = {seat}"),
        6 => format!("INSERT INTO crew VALUES ({seat}, 0)"),
        _ => format!(
            "INSERT INTO crew VALUES ({seat}, {n}) ON CONFLICT DO UPDATE SET strokes = (strokes * 3 + {n}) % 9973"
        ),
    };
    let table = "CREATE TABLE IF NOT EXISTS crew (seat INTEGER PRIMARY KEY, strokes)";
    serde_json::to_vec(&[table, &change].map(Statement::from)).expect("JSON").into()
}

struct Fixture;

impl MachineFixture for Fixture {
    type Machine = Mirrored;
    type State = String;

    fn create(&mut self) -> Mirrored {
        Mirrored::open(DataFile::new())
    }

    fn command(&self, n: u64) -> Bytes {
        command(n)
    }

    fn state(&self, machine: &Mirrored) -> String {
        machine.rows()
    }

    fn reopen(&mut self, machine: Mirrored) -> Option<Mirrored> {
        Some(Mirrored::open(machine.mirror))
    }

    fn crash(&mut self, machine: Mirrored) -> Option<Mirrored> {
        machine.mirror.lose_unsynced();
        self.reopen(machine)
    }
}

#[test]
fn the_state_machine_keeps_its_promises() {
    state_machine(&mut Fixture);
}

#[test]
fn a_cluster_loses_nothing_under_faults() {
    for seed in 0..3 {
        let simulation = Simulation::new(seed, || unreachable!(), command).own_data(Mirrored::open);
        if let Err(failure) = simulation.run() {
            panic!("{failure}");
        }
    }
}
