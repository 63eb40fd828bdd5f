//! The work of the writer thread, in three steps: append, sync, report. And that of the reader thread, in two.

use std::sync::Arc;

use bytes::Bytes;
use oarlock_core::driver::ready_loop;
use oarlock_core::{Fetch, Persist};
use oarlock_logstore::{LogBatch, LogError, LogStore, SnapshotMark};
use raft::eraftpb::Entry;

use super::ready::Io;
use super::{Context, CrashPoint, Error, Node, Process};

#[derive(Clone)]
pub enum Write {
    Stage(Arc<Persist>),
    /// The mark of a snapshot of the member's own state, and its announcement for followers.
    Mark(SnapshotMark, Bytes),
}

impl Write {
    pub(super) fn batch(&self) -> LogBatch<'_> {
        match self {
            Self::Stage(persist) => LogBatch {
                install: persist.install.clone(),
                entries: &persist.entries,
                hard_state: persist.hard_state.clone(),
                ..LogBatch::default()
            },
            Self::Mark(mark, _) => LogBatch { compact: Some(mark.clone()), ..LogBatch::default() },
        }
    }

    pub(super) fn append_to(&self, store: &mut dyn LogStore) -> Result<(), LogError> {
        for part in self.batch().parts(store.max_batch()) {
            store.append(&part)?;
        }
        Ok(())
    }

    /// Whether the write replaces the log by a leader's snapshot.
    fn installs(&self) -> bool {
        matches!(self, Self::Stage(persist) if persist.install.is_some())
    }

    fn number(&self) -> Option<u64> {
        if let Self::Stage(persist) = self { Some(persist.number) } else { None }
    }

    fn must_sync(&self) -> bool {
        !matches!(self, Self::Stage(persist) if !persist.must_sync)
    }
}

impl<P: Process> Node<P> {
    /// The writes that the core has not heard of as done, oldest first.
    pub fn unreported(&self) -> impl Iterator<Item = &Write> {
        self.synced.iter().chain(&self.appended).chain(&self.writes)
    }

    /// Appends up to `count` of the waiting writes.
    pub fn append(&mut self, count: usize, cx: &mut Context<'_, P>) -> Result<(), Error> {
        for write in self.writes.drain(..count.min(self.writes.len())) {
            if write.installs() {
                P::crash_point(cx, CrashPoint::AfterAcceptance)?;
            }
            cx.model.in_doubt.push(write.clone()); // first, for a crash may come in the middle
            write.append_to(&mut self.store)?;
            self.appended.push(write);
        }
        Ok(())
    }

    /// Syncs the log if an appended write needs that. A commit index alone does not, and may be lost. Then sends
    /// the acknowledgements that have waited only for that.
    pub fn sync(&mut self, cx: &mut Context<'_, P>) -> Result<(), Error> {
        if self.appended.iter().any(Write::must_sync) {
            self.force_sync(cx)?;
        }
        let synced = self.appended.iter().filter_map(Write::number).max();
        self.synced.append(&mut self.appended);

        let due = self.acks.partition_point(|(number, _)| Some(*number) <= synced);
        let acks = self.acks.drain(..due).map(|(_, ack)| ack).collect();
        self.send(acks, false, cx);
        Ok(())
    }

    pub fn force_sync(&mut self, cx: &mut Context<'_, P>) -> Result<(), Error> {
        self.store.sync()?;
        cx.model.sync(self.id, cx.witness)
    }

    /// Reports the synced writes to the core: each stage, or with `together` only the last one.
    pub fn report(&mut self, together: bool, cx: &mut Context<'_, P>) -> Result<(), Error> {
        let last = self.synced.iter().rposition(|write| matches!(write, Write::Stage(_)));
        for (place, write) in std::mem::take(&mut self.synced).into_iter().enumerate() {
            match write {
                Write::Stage(_) if together && Some(place) != last => {}
                Write::Stage(persist) => {
                    ready_loop::persisted(&mut Io::new(self, cx), persist.number);
                }
                Write::Mark(mark, announcement) => self.snapshot_marked(mark, announcement, cx)?,
            }
        }
        Ok(())
    }

    pub fn read_log(&self, fetch: &Fetch) -> Result<Vec<Entry>, LogError> {
        fetch.read(&*self.store.reader())
    }

    /// Makes the read at `place` of [`fetches`](Self::fetches). Returns whether there is one.
    pub fn make_fetch(&mut self, place: usize) -> bool {
        let Some(fetch) = self.fetches.remove(place) else { return false };
        let entries = self.read_log(&fetch);
        self.fetched.push_back((fetch, entries));
        true
    }

    /// Reports the read at `place` of [`fetched`](Self::fetched) to the core. Returns whether there is one.
    pub fn report_fetch(&mut self, place: usize) -> Result<bool, Error> {
        let Some((fetch, entries)) = self.fetched.remove(place) else { return Ok(false) };
        self.core.handle_fetched(fetch, entries)?;
        Ok(true)
    }
}
