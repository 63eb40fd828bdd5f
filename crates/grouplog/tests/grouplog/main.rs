//! The shared log, through its public API.

mod conformance;
mod crashes;
mod damage;
mod golden;
mod groups;
mod kill;
mod model;
mod nodes;
mod pairs;
mod repair;
mod space;
mod threads;

use std::sync::Arc;

use oarlock_grouplog::{
    GroupLog, GroupStore, LogBatch, LogError, LogStore, Options,
    logstore::{convert, testing::mark},
    raft::eraftpb::{Entry, EntryType},
    wal::{self, testing::SimDisk},
};

const DIR: &str = "/log";
const SEGMENT: u64 = 32 << 10;

/// The smallest segments, sweeps after every two of them, and no thread.
fn options(disk: &SimDisk) -> Options {
    let wal = wal::Options::new().vfs(Arc::new(disk.clone())).segment_size(SEGMENT).log_id(7);
    Options::new().wal(wal).sweep_bytes(0).threads(false)
}

fn create(disk: &SimDisk) -> GroupLog {
    options(disk).create(DIR).expect("an empty disk")
}

/// An entry whose data shows its group, index and term.
fn entry(group: u64, index: u64, term: u64, len: usize) -> Entry {
    let mut data = format!("<{group}/{index}@{term}>").into_bytes();
    data.resize(data.len().max(len), b'.');
    convert::entry(index, term, EntryType::EntryNormal, data)
}

/// Appends the next entry, of term 1.
fn push(store: &mut GroupStore, len: usize) -> Result<(), LogError> {
    let index = store.reader().last_index() + 1;
    store.append(&LogBatch::of(&[entry(store.group(), index, 1, len)]))
}

/// Releases all entries, which are of term 1.
fn compact(store: &mut GroupStore) -> Result<(), LogError> {
    let last = store.reader().last_index();
    store.append(&LogBatch { compact: Some(mark(last, 1)), ..LogBatch::default() })?;
    store.release(last + 1)
}

fn all(store: &GroupStore) -> Result<Vec<Entry>, LogError> {
    let reader = store.reader();
    reader.entries(reader.first_index(), reader.last_index() + 1, u64::MAX)
}

/// Finishes every sweep that is due.
fn sweep(log: &GroupLog) {
    while log.sweep().expect("no fault") {}
}
