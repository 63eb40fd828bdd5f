//! The suite for stores of sessions: a correct store passes, and each check catches what breaks its promise (O40).

use std::io::Read;
use std::panic::catch_unwind;

use oarlock_raftnode::sessions::{Record, SessionMachine, SessionStore};
use oarlock_raftnode::testing::{MachineFixture, session_store, session_store_checks};
use oarlock_raftnode::{
    ApplyError, Bytes, Committed, RestoreError, SnapshotId, SnapshotView, StateMachine,
};

use super::database::Rows;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    DropsEmptyValues,
    KeepsHalfOfTheKey,
    /// As `INSERT OR IGNORE`.
    IgnoresAnInsert,
    IgnoresADelete,
    SnapshotLacksRecords,
    RestoreKeepsOldRecords,
    CommitsAtOnce,
    KeepsRecordsInMemory,
}

/// With the position of the check that catches each.
const BUGS: [(usize, Bug); 8] = [
    (0, Bug::DropsEmptyValues),
    (0, Bug::KeepsHalfOfTheKey),
    (1, Bug::IgnoresAnInsert),
    (1, Bug::IgnoresADelete),
    (2, Bug::SnapshotLacksRecords),
    (2, Bug::RestoreKeepsOldRecords),
    (3, Bug::CommitsAtOnce),
    (3, Bug::KeepsRecordsInMemory),
];

#[derive(Default)]
struct Store {
    bug: Option<Bug>,
    open: Rows,
    committed: Rows,
}

impl StateMachine for Store {
    type Output = ();

    fn apply(&mut self, _: &Committed<'_>) -> Result<(), ApplyError> {
        self.open.count += 1;
        Ok(())
    }

    fn applies_in_batches(&self) -> bool {
        true
    }

    fn end_batch(&mut self, index: u64) -> Result<(), ApplyError> {
        self.open.applied = index;
        self.committed = self.open.clone();
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        let mut rows = self.committed.clone();
        if self.bug == Some(Bug::SnapshotLacksRecords) {
            rows.sessions.clear();
        }
        Ok(Box::new(rows))
    }

    fn restore(&mut self, at: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        type Session = ([u8; 16], Vec<u8>);
        let (count, sessions): (u64, Vec<Session>) = serde_json::from_reader(content)?;
        if self.bug != Some(Bug::RestoreKeepsOldRecords) {
            self.open.sessions.clear();
        }
        self.open.count = count;
        self.open.sessions.extend(sessions);
        self.end_batch(at.index)
    }

    fn applied_index(&self) -> u64 {
        self.committed.applied
    }
}

impl SessionMachine for Store {
    fn encode_output(&self, (): &()) -> Vec<u8> {
        Vec::new()
    }

    fn decode_output(&self, _: &[u8]) -> Result<(), ApplyError> {
        Ok(())
    }

    fn session_store(&mut self) -> Option<&mut dyn SessionStore> {
        Some(self)
    }
}

impl SessionStore for Store {
    fn put(&mut self, mut key: [u8; 16], value: &[u8]) -> Result<(), ApplyError> {
        match self.bug {
            Some(Bug::DropsEmptyValues) if value.is_empty() => return self.delete(key),
            Some(Bug::IgnoresAnInsert) if self.open.sessions.contains_key(&key) => return Ok(()),
            Some(Bug::KeepsHalfOfTheKey) => key[..8].fill(0),
            Some(Bug::CommitsAtOnce) => drop(self.committed.sessions.insert(key, value.to_vec())),
            _ => {}
        }
        self.open.sessions.insert(key, value.to_vec());
        Ok(())
    }

    fn delete(&mut self, key: [u8; 16]) -> Result<(), ApplyError> {
        if self.bug != Some(Bug::IgnoresADelete) {
            self.open.sessions.remove(&key);
        }
        Ok(())
    }

    fn load(&mut self) -> Result<Vec<Record>, ApplyError> {
        let records = self.committed.sessions.iter().rev();
        Ok(records.map(|(key, value)| (*key, value.clone().into())).collect())
    }
}

struct Fixture(Option<Bug>);

impl MachineFixture for Fixture {
    type Machine = Store;
    type State = u64;

    fn create(&mut self) -> Store {
        Store { bug: self.0, ..Store::default() }
    }

    fn command(&self, _: u64) -> Bytes {
        Bytes::new()
    }

    fn state(&self, store: &Store) -> u64 {
        store.committed.count
    }

    fn reopen(&mut self, mut store: Store) -> Option<Store> {
        if self.0 == Some(Bug::KeepsRecordsInMemory) {
            store.committed.sessions.clear();
        }
        Some(Store { open: store.committed.clone(), ..store })
    }

    /// Nothing was flushed.
    fn crash(&mut self, _: Store) -> Option<Store> {
        Some(self.create())
    }
}

#[test]
fn a_correct_store_of_sessions_passes_and_each_check_catches_its_bugs() {
    session_store(&mut Fixture(None));

    for (position, check) in session_store_checks().iter().enumerate() {
        let bugs: Vec<_> = BUGS.iter().filter(|(at, _)| *at == position).collect();
        assert!(!bugs.is_empty(), "nothing shows that a check can fail: {check:?}");
        for (_, bug) in bugs {
            let caught = catch_unwind(|| check.run(&mut Fixture(Some(*bug))));
            assert!(caught.is_err(), "O40: {bug:?} passes {check:?}");
        }
    }
}
