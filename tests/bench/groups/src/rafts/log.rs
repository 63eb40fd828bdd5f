//! The logs of a host's groups: recent entries in memory, and all in one raft-engine. A thread writes and syncs
//! whatever the groups have appended meanwhile. The commit index is not written.

use std::{
    collections::VecDeque,
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc::{Receiver, channel},
    },
    time::Duration,
};

use oarlock_bench_harness::Result;
use openraft::{
    LogState, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage},
    type_config::TypeConfigExt,
};
use parking_lot::Mutex;
use raft::eraftpb::Entry as Record;
use raft_engine::{Command, Engine, LogBatch};
use tokio::sync::mpsc::UnboundedSender;

use super::{
    Gather, Types,
    wire::{self, Entry, LogId, Vote},
};
use crate::Entries;

/// The reads that have reached an engine.
pub(super) static READS: AtomicU64 = AtomicU64::new(0);
const PURGE_INTERVAL: Duration = Duration::from_millis(250);

enum Change {
    Append(Vec<Record>),
    Vote(Vec<u8>),
    Compact(u64),
}

struct Write {
    log: Arc<Shared>,
    change: Change,
    done: IOFlushed<Types>,
}

pub(super) struct Disk {
    engine: Engine,
    writes: Gather<Write>,
}

impl Disk {
    /// Must be called within the host's runtime, where the callbacks of a sync run together.
    pub(super) fn start(engine: Engine) -> Result<Arc<Self>> {
        let disk = Arc::new(Self { engine, writes: Gather::default() });
        let (to_writer, rounds) = channel();
        let (to_runtime, mut synced) = tokio::sync::mpsc::unbounded_channel::<Vec<Write>>();

        let gathering = Arc::clone(&disk);
        tokio::spawn(async move { while to_writer.send(gathering.writes.take().await).is_ok() {} });
        tokio::spawn(async move {
            while let Some(writes) = synced.recv().await {
                for Write { log, change, done } in writes {
                    if let Change::Append(records) = change {
                        log.durable.store(records.last().map_or(0, |it| it.index - 1), Relaxed);
                    }
                    done.io_completed(Ok(()));
                }
            }
        });

        let writing = Arc::clone(&disk);
        std::thread::Builder::new().name("openraft-writer".into()).spawn(move || {
            if let Err(error) = writing.write_all(&rounds, &to_runtime) {
                eprintln!("openraft's writer has ended: {error}");
            }
        })?;
        let purging = Arc::downgrade(&disk);
        std::thread::spawn(move || {
            while purging.upgrade().is_some_and(|disk| disk.engine.purge_expired_files().is_ok()) {
                std::thread::sleep(PURGE_INTERVAL);
            }
        });
        Ok(disk)
    }

    fn write_all(
        &self,
        rounds: &Receiver<Vec<Write>>,
        synced: &UnboundedSender<Vec<Write>>,
    ) -> Result<()> {
        let mut batch = LogBatch::default();
        while let Ok(mut writes) = rounds.recv() {
            writes.extend(rounds.try_iter().flatten());
            for Write { log, change, .. } in &mut writes {
                match change {
                    Change::Append(records) => batch.add_entries::<Entries>(log.group, records)?,
                    Change::Vote(vote) => {
                        batch.put(log.group, b"v".into(), std::mem::take(vote))?;
                    }
                    Change::Compact(index) => {
                        batch.add_command(log.group, Command::Compact { index: *index });
                    }
                }
            }
            self.engine.write(&mut batch, true)?;
            let _ = synced.send(writes); // a runtime that has ended needs nothing
        }
        Ok(())
    }

    pub(super) fn log(self: &Arc<Self>, group: u64) -> Log {
        let disk = Arc::clone(self);
        Log(Arc::new(Shared {
            group,
            disk,
            held: Mutex::default(),
            durable: 0.into(),
            applied: 0.into(),
        }))
    }
}

#[derive(Clone)]
pub(super) struct Log(Arc<Shared>);

struct Shared {
    group: u64,
    disk: Arc<Disk>,
    held: Mutex<Held>,
    durable: AtomicU64,
    applied: AtomicU64,
}

#[derive(Default)]
struct Held {
    vote: Option<Vote>,
    purged: Option<LogId>,
    /// The entries from `first` to the end of the log.
    first: u64,
    cache: VecDeque<Entry>,
    /// So many applied entries stay for a slower follower: those of a few of the largest appends.
    spare: u64,
}

impl Log {
    pub(super) fn note_applied(&self, index: u64) {
        self.0.applied.store(index, Relaxed);
    }

    fn write(&self, change: Change, done: IOFlushed<Types>) {
        self.0
            .disk
            .writes
            .add(|writes| writes.push(Write { log: Arc::clone(&self.0), change, done }));
    }
}

/// The engine's indexes count from 1, and openraft's from 0.
fn to_record(entry: &Entry) -> Record {
    let (stamp, data) = wire::split(entry);
    Record { index: entry.log_id.index + 1, term: stamp, data: data.clone(), ..Record::default() }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let held = self.0.held.lock();
        let end = match range.end_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let end = end.min(held.first + held.cache.len() as u64);
        let start = start.max(held.purged.map_or(0, |id| id.index + 1)).min(end);

        let mut entries = Vec::with_capacity((end - start) as usize);
        if start < end.min(held.first) {
            READS.fetch_add(1, Relaxed);
            let last = end.min(held.first);
            let mut records = Vec::new();
            let engine = &self.0.disk.engine;
            engine
                .fetch_entries_to::<Entries>(self.0.group, start + 1, last + 1, None, &mut records)
                .map_err(io::Error::other)?;
            entries
                .extend(records.into_iter().map(|it| wire::join(it.index - 1, it.term, it.data)));
        }
        let [start, end] = [start, end].map(|index| index.saturating_sub(held.first) as usize);
        entries.extend(held.cache.range(start..end).cloned());
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.0.held.lock().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let held = self.0.held.lock();
        let last_log_id = held.cache.back().map(|entry| entry.log_id).or(held.purged);
        Ok(LogState { last_purged_log_id: held.purged, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let (done, synced) = Types::oneshot();
        let mut bytes = Vec::new();
        wire::put_vote(&mut bytes, vote);
        self.0.held.lock().vote = Some(*vote);
        self.write(Change::Vote(bytes), IOFlushed::signal(done));
        synced.await.map_err(io::Error::other)?
    }

    async fn append<I>(&mut self, entries: I, done: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
    {
        let mut held = self.0.held.lock();
        let done_with = self.0.applied.load(Relaxed).min(self.0.durable.load(Relaxed));
        let needless = done_with.saturating_sub(held.spare + held.first);
        held.cache.drain(..needless as usize);
        held.first += needless;

        let before = held.cache.len();
        held.cache.extend(entries);
        let records: Vec<_> = held.cache.range(before..).map(to_record).collect();
        held.spare = held.spare.max(6 * records.len() as u64);
        drop(held);
        self.write(Change::Append(records), done);
        Ok(())
    }

    /// The engine drops the entries when the next append replaces them.
    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let mut held = self.0.held.lock();
        let kept = last.map_or(0, |id| id.index + 1).saturating_sub(held.first);
        held.cache.truncate(kept as usize);
        Ok(())
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        self.0.held.lock().purged = Some(last);
        self.write(Change::Compact(last.index + 2), IOFlushed::noop());
        Ok(())
    }
}
