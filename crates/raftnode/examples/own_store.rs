//! A log store of your own: implement two traits, and run the conformance suite on them.
//!
//! `oarlock-raftnode` provides the rest. `LogState::after` checks a batch and computes the next state, `encoding` turns
//! state and entries into bytes, and `SnapshotFiles` keeps the snapshots. A map in memory stands for the database here.
//! The project `docs/examples/redb-log` in the repository has the same structure on a real one.
//!
//! ```sh
//! cargo run -p oarlock-raftnode --features testing --example own_store
//! ```
#![expect(clippy::print_stdout, reason = "an example prints its result")]

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::raft::eraftpb::Entry;
use oarlock_raftnode::storage::encoding::{decode_entry, decode_state, encode_entry, encode_state};
use oarlock_raftnode::storage::{LogBatch, LogError, LogReader, LogState, LogStore, SnapshotFiles};
use oarlock_raftnode::testing::{LogFixture, log_store};
use parking_lot::RwLock;

/// The records that survive a crash.
#[derive(Clone, Default)]
struct Disk {
    state: Option<Vec<u8>>,
    entries: BTreeMap<u64, Vec<u8>>,
}

/// The log as readers see it, synced or not.
struct Current {
    state: LogState,
    entries: BTreeMap<u64, Vec<u8>>,
}

impl Current {
    fn entry(&self, index: u64) -> Result<Entry, LogError> {
        self.state.check_index(index)?;
        Ok(decode_entry(&self.entries[&index])?)
    }

    /// Replaces the state, and removes the entries outside of its bounds.
    fn set_state(&mut self, state: LogState) {
        self.entries = self.entries.split_off(&state.first_index);
        self.entries.split_off(&(state.last_index + 1));
        self.state = state;
    }
}

struct MapStore {
    current: Arc<RwLock<Current>>,
    disk: Disk,
    /// The index of the newest snapshot mark on the disk.
    durable_mark: u64,
}

impl MapStore {
    fn open(disk: Disk) -> Result<Self, LogError> {
        let state = disk.state.as_deref().map_or_else(|| Ok(LogState::empty()), decode_state)?;
        let durable_mark = state.snapshot_index();
        let current = Arc::new(RwLock::new(Current { state, entries: disk.entries.clone() }));
        Ok(Self { current, disk, durable_mark })
    }
}

impl LogStore for MapStore {
    fn state(&self) -> Result<LogState, LogError> {
        Ok(self.current.read().state.clone())
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        Arc::new(MapReader(Arc::clone(&self.current)))
    }

    fn append(&mut self, batch: &LogBatch<'_>) -> Result<(), LogError> {
        let mut current = self.current.write();
        let state = current.state.after(batch)?;
        let records = batch.entries.iter().map(|entry| (entry.index, encode_entry(entry)));
        current.entries.extend(records);
        current.set_state(state);
        Ok(())
    }

    /// A real store waits for its disk here, and is poisoned for good if that fails.
    fn sync(&mut self) -> Result<(), LogError> {
        let Current { state, entries } = &*self.current.read();
        self.disk = Disk { state: Some(encode_state(state)), entries: entries.clone() };
        self.durable_mark = state.snapshot_index();
        Ok(())
    }

    fn release(&mut self, before: u64) -> Result<(), LogError> {
        if before > self.durable_mark + 1 {
            return Err(LogError::NoMark { before });
        }
        let mut state = self.state()?;
        state.first_index = state.first_index.max(before);
        self.current.write().set_state(state);
        Ok(())
    }

    fn size(&self) -> u64 {
        self.current.read().entries.values().map(|record| record.len() as u64).sum()
    }

    fn close(mut self: Box<Self>) -> Result<(), LogError> {
        self.sync()
    }
}

struct MapReader(Arc<RwLock<Current>>);

impl LogReader for MapReader {
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, LogError> {
        if low >= high {
            return Ok(Vec::new());
        }

        let current = self.0.read();
        current.state.check_index(low)?;
        current.state.check_index(high - 1)?;

        let mut entries = Vec::new();
        let mut bytes = 0;
        for index in low..high {
            let entry = current.entry(index)?;
            bytes += entry.data.len() as u64;
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    /// This call must not wait for a disk. A real store keeps in memory where each term begins.
    fn term(&self, index: u64) -> Result<u64, LogError> {
        let current = self.0.read();
        match &current.state.snapshot {
            Some(mark) if mark.index == index => Ok(mark.term),
            _ => Ok(current.entry(index)?.term),
        }
    }

    fn first_index(&self) -> u64 {
        self.0.read().state.first_index
    }

    fn last_index(&self) -> u64 {
        self.0.read().state.last_index
    }
}

/// Tells the suite how to create and crash the store. A crash loses every batch since the last sync.
struct Fixture;

impl LogFixture for Fixture {
    type Store = MapStore;

    fn create(&mut self) -> MapStore {
        MapStore::open(Disk::default()).expect("an empty disk has nothing to decode")
    }

    fn crash(&mut self, store: MapStore) -> MapStore {
        MapStore::open(store.disk).expect("the synced state decodes")
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    log_store(&mut Fixture);

    // A member boots from this store like from any other.
    let dir = tempfile::tempdir()?;
    let mut store = MapStore::open(Disk::default())?;
    let snapshots = SnapshotFiles::open(&dir)?;
    let cluster = Cluster::from_initial("token", &[("a", ["http://127.0.0.1:2380"])])?;
    let id = cluster.member_by_name("a").ok_or("a is not listed")?.id;

    let bootstrapped = boot(&mut store, &snapshots, &Boot::New { id, cluster })?;
    let restarted = boot(&mut MapStore::open(store.disk)?, &snapshots, &Boot::Restart)?;
    assert_eq!((restarted.id, restarted.last_index), (id, bootstrapped.last_index));
    println!(
        "the store passes the suite, and a member was booted from it before and after a crash"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn it_keeps_its_promises() -> Result<(), Box<dyn std::error::Error>> {
        super::main()
    }
}
