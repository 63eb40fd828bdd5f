//! openraft's log as records of a [`Wal`]. Every call may block; this module knows no runtime.
//!
//! An *index* is openraft's, and counts from 0. A *position* is the WAL's index, and counts from 1. The WAL holds all
//! state, so a reopened log needs no recovery beyond that of the WAL.

use std::marker::PhantomData;
use std::ops::Range;
use std::path::Path;

use oarlock_wal::{Batch, Entry, Maintainer, Options, SnapshotMark, Ticket, Wal};
use openraft::{LogId, LogIdOptionExt, LogState, RaftLogId, RaftTypeConfig, Vote};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use serde_json::{from_slice as decode, to_vec as encode};

use crate::Error;

/// The kind of a WAL entry whose payload is an entry of openraft.
const KIND_ENTRY: u8 = 0;
/// The kind of the empty WAL entry that ends a truncated log. The WAL removes a suffix only by overwriting its first
/// entry, so `truncate` writes this marker there. The next append overwrites the marker.
const KIND_END_MARKER: u8 = 1;
/// The bytes that an entry takes of [`Wal::batch_limit`], beside its payload.
const ENTRY_OVERHEAD: u64 = 32;

fn position(index: u64) -> u64 {
    index.saturating_add(1)
}

/// The WAL's metadata. Its `HardState` is three numbers, which cannot hold openraft's vote for every type of node id.
#[derive(Default, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct Metadata<C: RaftTypeConfig> {
    pub(crate) vote: Option<Vote<C::NodeId>>,
    pub(crate) committed: Option<LogId<C::NodeId>>,
}

#[derive(Debug)]
pub(crate) struct Log<C> {
    _maintainer: Maintainer,
    pub(crate) wal: Wal,
    /// Keeps the ends of the log from moving between two calls of the WAL. Not held while waiting for a ticket.
    ends: RwLock<()>,
    types: PhantomData<C>,
}

impl<C: RaftTypeConfig> Log<C> {
    pub(crate) fn open(options: &Options, dir: &Path) -> Result<Self, Error> {
        let wal = if options.exists(dir)? {
            options.open(dir)?
        } else {
            options.create(dir, &encode(&Metadata::<C>::default())?)?
        };
        let _maintainer = Maintainer::spawn(&wal)?;
        Ok(Self { _maintainer, wal, ends: RwLock::new(()), types: PhantomData })
    }

    pub(crate) fn metadata(&self) -> Result<Metadata<C>, Error> {
        Ok(decode(&self.wal.metadata())?)
    }

    /// Changes the metadata, durably.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Metadata<C>)) -> Result<(), Error> {
        let ends = self.ends.write();
        let mut metadata = self.metadata()?;
        change(&mut metadata);
        let ticket = self.wal.append(&Batch::metadata(encode(&metadata)?))?;
        drop(ends);
        Ok(self.wal.wait(ticket)?)
    }

    pub(crate) fn state(&self) -> Result<LogState<C>, Error> {
        let _ends = self.ends.read();
        let last_purged_log_id = self.last_purged()?;
        let last_log_id = match self.positions()?.next_back() {
            Some(last) => {
                Some(decode::<C::Entry>(&self.wal.entry(last)?.data)?.get_log_id().clone())
            }
            None => last_purged_log_id.clone(),
        };
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    /// The entries of `indexes` that the log holds, up to `max_bytes` but at least one.
    pub(crate) fn read(&self, indexes: Range<u64>, max_bytes: u64) -> Result<Vec<C::Entry>, Error> {
        let ends = self.ends.read();
        let held = self.positions()?;
        let wanted = position(indexes.start).max(held.start)..position(indexes.end).min(held.end);
        if wanted.is_empty() {
            return Ok(Vec::new());
        }
        let records = self.wal.entries(wanted, max_bytes)?;
        drop(ends);
        records.iter().map(|record| Ok(decode(&record.data)?)).collect()
    }

    /// Writes the entries, without a sync. Entries that are purged already are skipped.
    pub(crate) fn append(&self, entries: &[C::Entry]) -> Result<Ticket, Error> {
        let mut records = Vec::with_capacity(entries.len());
        for entry in entries {
            let LogId { leader_id, index } = entry.get_log_id();
            records.push(Entry::new(position(*index), leader_id.term, KIND_ENTRY, encode(entry)?));
        }
        let _ends = self.ends.write();
        let first_unpurged = position(self.last_purged()?.next_index());
        records.retain(|record| record.index >= first_unpurged);
        if let Some(first) = records.first() {
            self.continue_at(first.index)?;
        }
        // A batch must fit into a segment. A crash between two batches leaves a prefix of the entries, as Raft allows.
        let mut rest = &records[..];
        loop {
            let (batch, later) = rest.split_at(batch_len(rest, self.wal.batch_limit()));
            let ticket = self.wal.append(&Batch::of(batch))?;
            if later.is_empty() {
                return Ok(ticket);
            }
            rest = later;
        }
    }

    /// Refuses a hole before the position `first`. A new log may begin at any index, as openraft's suite requires.
    fn continue_at(&self, first: u64) -> Result<(), Error> {
        let next = self.positions()?.end;
        if first <= next {
            return Ok(());
        }
        if self.wal.last_index() > 0 {
            return Err(Error::Hole { index: first - 1, next: next - 1 });
        }
        let nothing_purged = encode(&None::<LogId<C::NodeId>>)?;
        let start = SnapshotMark::new(first - 1, 0, nothing_purged);
        let _synced_with_the_entries = self.wal.append(&Batch::install(start))?;
        Ok(())
    }

    /// Removes the entries from `index` on, durably: openraft may next install a snapshot that contradicts them.
    pub(crate) fn truncate(&self, index: u64) -> Result<(), Error> {
        let ends = self.ends.write();
        let held = self.positions()?;
        let from = position(index).max(held.start);
        if !held.contains(&from) {
            return Ok(());
        }
        let marker = Entry::new(from, self.wal.term(from)?, KIND_END_MARKER, "");
        let ticket = self.wal.append(&Batch::of(&[marker]))?;
        drop(ends);
        Ok(self.wal.wait(ticket)?)
    }

    /// Removes the entries up to and including `last`, durably. `last` may lie beyond the end of the log.
    pub(crate) fn purge(&self, last: &LogId<C::NodeId>) -> Result<(), Error> {
        let ends = self.ends.write();
        if last.index < self.last_purged()?.next_index() {
            return Ok(());
        }
        let held = self.positions()?;
        let upto = position(last.index).max(held.start - 1);
        let last_purged = encode(&Some(last))?;
        let mark = if upto < held.end {
            Batch::compact(SnapshotMark::new(upto, self.wal.term(upto)?, last_purged))
        } else {
            Batch::install(SnapshotMark::new(upto, last.leader_id.term, last_purged))
        };
        let _synced_by_release = self.wal.append(&mark)?;
        drop(ends);
        self.wal.release(upto + 1)?;
        Ok(())
    }

    fn last_purged(&self) -> Result<Option<LogId<C::NodeId>>, Error> {
        self.wal.snapshot().map_or(Ok(None), |mark| Ok(decode(&mark.conf)?))
    }

    /// The positions of openraft's entries. The WAL may hold purged entries before them, since it frees whole segments,
    /// and an end marker after them.
    fn positions(&self) -> Result<Range<u64>, Error> {
        let first = self.wal.snapshot().map_or(0, |mark| mark.index) + 1;
        let last = self.wal.last_index();
        let is_truncated = last >= first && self.wal.entry(last)?.kind == KIND_END_MARKER;
        Ok(first..if is_truncated { last } else { last + 1 })
    }
}

/// How many of `records` go into one batch of `limit` bytes. The first always does; the WAL refuses it if too large.
fn batch_len(records: &[Entry], limit: u64) -> usize {
    let mut bytes = 0;
    let first_beyond = records.iter().position(|record| {
        bytes += record.data.len() as u64 + ENTRY_OVERHEAD;
        bytes > limit
    });
    first_beyond.map_or(records.len(), |count| count.max(1))
}
