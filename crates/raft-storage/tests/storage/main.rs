//! The storage beside `MemStorage`, under a user's loop, and after a user's mistakes.

mod any_order;
mod golden;
mod import;
mod member;
mod mistakes;
mod model;
mod repair;
mod reports;
mod start;

use std::sync::Arc;

use oarlock_raft_storage::{DiskStorage, Error, Opened, Options, wal};
use oarlock_wal::testing::SimDisk;
use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot};
use raft::{Config, GetEntriesContext, Storage};

/// The smallest segments, so that a `Ready` of 20 KiB takes several batches.
fn options(disk: &SimDisk) -> Options {
    Options::new()
        .log(wal::Options::new().segment_size(32 << 10).log_id(1))
        .simulated(Arc::new(disk.clone()))
}

/// For tests that restart at any point. A program must not take a lost log for a new one.
fn open_or_create(disk: &SimDisk, id: u64) -> Result<Opened, Error> {
    if wal::Options::new().vfs(Arc::new(disk.clone())).exists("/data/wal")? {
        options(disk).open_existing("/data", id)
    } else {
        options(disk).create("/data", id)
    }
}

/// Starts member 1. Returns its storage, the snapshot to restore, and the applied index of its node.
fn start(opened: Opened, applied: u64) -> Result<(DiskStorage, Option<Snapshot>, u64), Error> {
    let (node, snapshot) = opened.start(&Config { applied, ..Config::new(1) }, &logger())?;
    Ok((node.store().clone(), snapshot, node.raft.raft_log.applied))
}

fn open(disk: &SimDisk, applied: u64) -> Result<(DiskStorage, Option<Snapshot>, u64), Error> {
    start(open_or_create(disk, 1)?, applied)
}

/// The storage of member 1, as one of the first members `ids`.
fn bootstrap(disk: &SimDisk, ids: &[u64]) -> DiskStorage {
    let opened = open_or_create(disk, 1).expect("opens");
    opened.initialize(voters(ids)).expect("writes");
    start(opened, 0).expect("starts").0
}

fn logger() -> slog::Logger {
    slog::Logger::root(slog::Discard, slog::o!())
}

fn voters(ids: &[u64]) -> ConfState {
    (ids.to_vec(), Vec::new()).into()
}

fn entry(index: u64, term: u64, kind: EntryType, len: usize) -> Entry {
    let mut entry = Entry::default();
    (entry.index, entry.term) = (index, term);
    entry.set_entry_type(kind);
    entry.set_data(std::iter::repeat_n(index as u8, len).collect());
    entry
}

fn hard_state(term: u64, vote: u64, commit: u64) -> HardState {
    let mut state = HardState::default();
    (state.term, state.vote, state.commit) = (term, vote, commit);
    state
}

fn snapshot(index: u64, term: u64, conf: ConfState) -> Snapshot {
    let mut snapshot = Snapshot::default();
    snapshot.set_data(format!("state {index}").bytes().collect());
    let head = snapshot.mut_metadata();
    (head.index, head.term) = (index, term);
    head.set_conf_state(conf);
    snapshot
}

fn all_entries(storage: &impl Storage) -> Vec<Entry> {
    let (first, last) =
        (storage.first_index().expect("known"), storage.last_index().expect("known"));
    if first > last {
        return Vec::new(); // `MemStorage` would panic
    }
    storage.entries(first, last + 1, None, GetEntriesContext::empty(false)).expect("reads")
}
