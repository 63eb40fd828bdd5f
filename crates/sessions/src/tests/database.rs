//! A counter in a simulated database.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::Arc;

use oarlock_core::{ApplyError, Committed, RestoreError, SnapshotView, StateMachine};
use oarlock_logstore::SnapshotId;
use parking_lot::Mutex;

use crate::{Record, SessionMachine, SessionStore};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rows {
    pub(super) applied: u64,
    pub(super) count: u64,
    pub(super) sessions: BTreeMap<[u8; 16], Vec<u8>>,
}

impl SnapshotView for Rows {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        Ok(serde_json::to_writer(to, &(self.count, Vec::from_iter(&self.sessions)))?)
    }
}

#[derive(Debug, Default)]
pub(super) struct Disk {
    pub(super) committed: Mutex<Rows>,
    /// What a power cut leaves.
    pub(super) flushed: Mutex<Rows>,
}

/// Counts its commands. Without `is_durable` it is an ordinary state machine in memory.
#[derive(Debug)]
pub(super) struct Database {
    disk: Arc<Disk>,
    transaction: Option<Rows>,
    is_durable: bool,
}

impl Database {
    pub(super) fn open(disk: &Arc<Disk>, is_durable: bool) -> Self {
        Self { disk: Arc::clone(disk), transaction: None, is_durable }
    }

    fn rows(&mut self) -> &mut Rows {
        self.transaction.get_or_insert_with(|| self.disk.committed.lock().clone())
    }
}

impl StateMachine for Database {
    type Output = u64;

    fn apply(&mut self, _: &Committed<'_>) -> Result<u64, ApplyError> {
        self.rows().count += 1;
        Ok(self.rows().count)
    }

    fn applies_in_batches(&self) -> bool {
        true
    }

    fn end_batch(&mut self, applied: u64) -> Result<(), ApplyError> {
        *self.disk.committed.lock() =
            Rows { applied, ..self.transaction.take().ok_or("no transaction is open")? };
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(self.disk.committed.lock().clone()))
    }

    fn restore(&mut self, at: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        let (count, sessions): (u64, Vec<_>) = serde_json::from_reader(content)?;
        *self.disk.committed.lock() =
            Rows { applied: at.index, count, sessions: BTreeMap::from_iter(sessions) };
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        self.disk.flushed.lock().applied
    }

    fn keeps_own_data(&self) -> bool {
        self.is_durable
    }

    fn flush(&mut self, applied: u64) -> Result<(), ApplyError> {
        *self.disk.flushed.lock() = Rows { applied, ..self.disk.committed.lock().clone() };
        Ok(())
    }
}

impl SessionMachine for Database {
    fn encode_output(&self, output: &u64) -> Vec<u8> {
        output.to_le_bytes().to_vec()
    }

    fn decode_output(&self, bytes: &[u8]) -> Result<u64, ApplyError> {
        Ok(u64::from_le_bytes(bytes.try_into()?))
    }

    fn session_store(&mut self) -> Option<&mut dyn SessionStore> {
        if self.is_durable { Some(self) } else { None }
    }
}

impl SessionStore for Database {
    fn put(&mut self, key: [u8; 16], value: &[u8]) -> Result<(), ApplyError> {
        self.rows().sessions.insert(key, value.to_vec());
        Ok(())
    }

    fn delete(&mut self, key: [u8; 16]) -> Result<(), ApplyError> {
        self.rows().sessions.remove(&key);
        Ok(())
    }

    fn load(&mut self) -> Result<Vec<Record>, ApplyError> {
        Ok(self
            .disk
            .committed
            .lock()
            .sessions
            .iter()
            .map(|(key, value)| (*key, value.clone().into()))
            .collect())
    }
}
