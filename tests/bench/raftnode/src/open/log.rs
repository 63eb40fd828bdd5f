//! openraft's log: a deque in memory, and optionally a synced copy in oarlock-wal.
//!
//! Entries are never read from the files, and the commit index is not written. A thread of its own waits for the syncs,
//! so no task blocks on one, and appends that arrive meanwhile share the next.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use bytes::Bytes;
use oarlock_bench_harness::Result;
use oarlock_wal::{Batch, Wal};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{EntryPayload, LogState, RaftLogReader};
use parking_lot::RwLock;

use super::{Request, Types};

type Entry = EntryOf<Types>;
type LogId = LogIdOf<Types>;

/// The entries that a log with files keeps in memory. A follower that is further behind ends the run.
const CACHED: usize = 1 << 17;

#[derive(Clone)]
pub(super) struct Log {
    held: Arc<RwLock<Held>>,
    writer: Option<Sender<Write>>,
}

#[derive(Default)]
struct Held {
    vote: Option<VoteOf<Types>>,
    purged: Option<LogId>,
    entries: VecDeque<Entry>,
}

impl Held {
    /// The number of held entries before `index`.
    fn before(&self, index: u64) -> usize {
        let first = self.entries.front().map_or(0, |entry| entry.log_id.index);
        (index.saturating_sub(first) as usize).min(self.entries.len())
    }
}

/// Entries to write, and the callback for their sync.
type Write = (Vec<oarlock_wal::Entry>, IOFlushed<Types>);

impl Log {
    pub(super) fn in_memory() -> Self {
        Self { held: Arc::default(), writer: None }
    }

    pub(super) fn synced(wal: Wal) -> Result<Self> {
        let (writer, writes) = channel();
        let thread = std::thread::Builder::new().name("openraft-writer".into());
        thread.spawn(move || write_all(&wal, &writes))?;
        Ok(Self { held: Arc::default(), writer: Some(writer) })
    }
}

/// Makes all waiting writes durable with one append and one sync, until the log is dropped.
fn write_all(wal: &Wal, writes: &Receiver<Write>) {
    while let Ok((mut entries, callback)) = writes.recv() {
        let mut callbacks = vec![callback];
        for (more, callback) in writes.try_iter() {
            entries.extend(more);
            callbacks.push(callback);
        }
        let synced = wal.append(&Batch::of(&entries)).and_then(|ticket| wal.wait(ticket));
        let synced = synced.map_err(|error| error.to_string());
        for callback in callbacks {
            callback.io_completed(synced.clone().map_err(io::Error::other));
        }
    }
}

/// The entry for oarlock-wal, whose indexes count from 1. Of other entries than requests it has only the position.
fn record(entry: &Entry) -> oarlock_wal::Entry {
    let data = match &entry.payload {
        EntryPayload::Normal(Request(Some(data))) => data.clone(),
        _ => Bytes::new(),
    };
    oarlock_wal::Entry::new(entry.log_id.index + 1, entry.log_id.leader_id.term, 0, data)
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let held = self.held.read();
        let start = match range.start_bound() {
            Bound::Included(index) => held.before(*index),
            Bound::Excluded(index) => held.before(index + 1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => held.before(index + 1),
            Bound::Excluded(index) => held.before(*index),
            Bound::Unbounded => held.entries.len(),
        };
        if self.writer.is_some() && start == 0 && held.entries.len() == CACHED {
            return Err(io::Error::other(format!("entries {range:?} have left the cache")));
        }
        Ok(held.entries.range(start..end.max(start)).cloned().collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.held.read().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let held = self.held.read();
        let last_log_id = held.entries.back().map(|entry| entry.log_id).or(held.purged);
        Ok(LogState { last_purged_log_id: held.purged, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.held.write().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
    {
        let mut held = self.held.write();
        let before = held.entries.len();
        held.entries.extend(entries);
        let Some(writer) = &self.writer else {
            drop(held);
            callback.io_completed(Ok(()));
            return Ok(());
        };
        let records = held.entries.range(before..).map(record).collect();
        let surplus = held.entries.len().saturating_sub(CACHED);
        held.entries.drain(..surplus);
        drop(held);
        writer.send((records, callback)).map_err(|_| io::Error::other("the writer has ended"))
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let mut held = self.held.write();
        let kept = held.before(last.map_or(0, |last| last.index + 1));
        held.entries.truncate(kept);
        Ok(())
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        let mut held = self.held.write();
        let purged = held.before(last.index + 1);
        held.entries.drain(..purged);
        held.purged = Some(last);
        Ok(())
    }
}
