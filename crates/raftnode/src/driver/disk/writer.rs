//! The writer: the owner of the [`LogStore`].
//!
//! The node thread of a sole member calls it directly. As soon as there is another member it moves to a thread of its
//! own, `oarlock-writer`, for good, unless the log never blocks (O52). Either way no lock is held during a disk write.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_core::bootstrap::{
    DirectoryVerdict, begin_restore, end_restore, forget_promises, raise_incarnation,
    record_verdict,
};
use oarlock_core::util::chain::Chain;
use oarlock_core::util::failpoint::fail_point;
use oarlock_core::util::hex::Hex;
use oarlock_core::{Persist, WriteMode};
use oarlock_logstore::{LogBatch, LogError, LogStore, SnapshotMark};
use parking_lot::Mutex;
use raft::eraftpb::{Entry, HardState};

use super::ack::Ack;
use crate::driver::inbox::input::Control;
use crate::driver::inbox::{Caller, Urgency};
use crate::driver::state::NodeState;
use crate::log;

/// The largest number of bytes that are written before a sync, so that earlier writes do not wait too long for it.
const MAX_GROUP: u64 = 64 << 20;

/// A [`Persist`], packed into a third of its size because a job is moved many times.
#[derive(Debug, Default)]
pub(crate) struct Stage {
    number: u64,
    install: Option<Box<SnapshotMark>>,
    entries: Arc<Vec<Entry>>,
    hard_state: Option<HardState>,
    must_sync: bool,
    /// The approximate size of the entries.
    pub(crate) bytes: u64,
}

impl From<Persist> for Stage {
    fn from(persist: Persist) -> Self {
        let bytes = persist.bytes();
        let Persist { number, install, entries, hard_state, must_sync } = persist;
        Self { number, install: install.map(Box::new), entries, hard_state, must_sync, bytes }
    }
}

#[derive(Debug)]
pub(crate) enum WriteJob {
    /// A persist stage of the core. Its report has this `urgency`, and `ack` is sent once the stage is durable.
    Write { persist: Stage, urgency: Urgency, ack: Option<Ack> },
    /// Marks a snapshot of this node's own state in the log. What it covers may be released once the mark is durable
    /// (O6).
    Mark { mark: Box<SnapshotMark>, announcement: Bytes },
    /// Records the longest vote promise that can still be in force. Losing this record in a crash is safe, so it needs
    /// no sync of its own.
    Promised(Duration),
    /// Clears the record of the restore at this index (O57). It needs no sync of its own either.
    RestoreEnded(u64),
    /// Stores a verdict on this data directory (M19).
    DirectoryVerdict(DirectoryVerdict),
    /// Raises the number of starts, first on disk and then in new proposal ids (O22).
    Incarnation(u64),
    /// Entries below this index may be released.
    Release(u64),
    /// Dropped when all earlier jobs are done.
    Barrier(Sender<()>),
}

impl WriteJob {
    /// The approximate size of its entries.
    pub(super) const fn bytes(&self) -> u64 {
        if let Self::Write { persist, .. } = self { persist.bytes } else { 0 }
    }

    /// The urgency of the job's report.
    pub(super) const fn urgency(&self) -> Urgency {
        match self {
            Self::Write { urgency, .. } => *urgency,
            Self::Promised(_) | Self::RestoreEnded(_) => Urgency::Routine,
            Self::Mark { .. }
            | Self::DirectoryVerdict(_)
            | Self::Incarnation(_)
            | Self::Release(_)
            | Self::Barrier(_) => Urgency::Prompt,
        }
    }
}

pub(crate) struct Writer {
    store: Box<dyn LogStore>,
    shared: Arc<NodeState>,
    /// Whether it runs on the node thread of a sole member, which then waits for the disk.
    is_alone: bool,
}

/// Jobs that were appended to the log, and wait for its sync.
pub(super) struct Unsynced {
    began: Instant,
    pub(super) must_sync: bool,
    reports: Reports,
    after_sync: Vec<WriteJob>,
}

/// The reports for the node, in order. One report covers consecutive persist stages.
#[derive(Default)]
pub(crate) struct Reports {
    earlier: Vec<Control>,
    persisted: Option<u64>,
    /// The acknowledgement to send after the reports. Only the newest is kept, since it covers the earlier ones.
    pub(crate) ack: Option<Ack>,
}

impl Reports {
    fn push(&mut self, report: Control) {
        self.earlier.extend(self.persisted.take().map(|number| Control::Persisted { number }));
        self.earlier.push(report);
    }

    /// Queues the reports for the node, and only then sends the acknowledgement (O16).
    pub(super) fn deliver(mut self, shared: &NodeState, urgency: Urgency) {
        let ack = self.ack.take();
        shared.inbox.reports(self.in_order(), urgency);
        if let Some(ack) = ack {
            ack.send(shared);
        }
    }

    pub(crate) fn in_order(self) -> impl Iterator<Item = Control> {
        let last = self.persisted.into_iter().map(|number| Control::Persisted { number });
        self.earlier.into_iter().chain(last)
    }
}

impl Writer {
    pub(crate) fn new(store: Box<dyn LogStore>, shared: Arc<NodeState>) -> Self {
        shared.log_bytes.store(store.size(), Ordering::Relaxed);
        Self { store, is_alone: !shared.is_hosted(), shared }
    }

    fn stop_being_alone(&mut self) {
        self.is_alone = false;
        self.shared.inline_write.stop_watching();
    }

    /// Carries out jobs in order, with one sync for all the writes among them, and returns what to report.
    fn run(&mut self, jobs: impl IntoIterator<Item = WriteJob>) -> Result<Reports, LogError> {
        let written = self.write(jobs)?;
        self.sync(written)
    }

    /// Appends the jobs to the log: the part of [`run`](Self::run) before the sync.
    pub(super) fn write(
        &mut self,
        jobs: impl IntoIterator<Item = WriteJob>,
    ) -> Result<Unsynced, LogError> {
        let began = self.shared.now();
        let mut reports = Reports::default();
        let mut merged = MergedWrites::default();
        let mut must_sync = false;
        let mut after_sync = Vec::new();

        for job in jobs {
            match job {
                WriteJob::Write { persist, ack, .. } => {
                    reports.ack = ack.or(reports.ack.take());
                    must_sync |= persist.must_sync;
                    reports.persisted = Some(persist.number);

                    if let Some(index) = persist.install.as_ref().map(|mark| mark.index) {
                        // What was merged so far has to precede the install in the log.
                        self.append(std::mem::take(&mut merged))?;

                        // The snapshot goes into one batch with its term and commit index. Otherwise a crash between
                        // the two would leave the hard state behind the snapshot, and the log would not boot.
                        merged.install = persist.install;
                        merged.add(persist.entries, persist.hard_state);
                        fail_point!("raftBeforeSaveSnap", self.shared.id, Err(injected()));
                        self.append(std::mem::take(&mut merged))?;
                        fail_point!("raftAfterSaveSnap", self.shared.id, Err(injected()));

                        // The restore waits for this stage's sync. Any state machine may have durable data (O57).
                        self.retry(|store| begin_restore(store, index))?;
                    } else {
                        merged.add(persist.entries, persist.hard_state);
                    }
                }
                WriteJob::Mark { mark, announcement } => {
                    self.append(std::mem::take(&mut merged))?;
                    fail_point!("raftBeforeMarkSnap", self.shared.id, Err(injected()));
                    let compact = Some(SnapshotMark::clone(&mark));
                    let batch = LogBatch { compact, ..LogBatch::default() };
                    self.retry(|store| store.append(&batch))?;
                    must_sync = true;
                    reports.push(Control::Marked { mark, announcement });
                }
                WriteJob::Promised(longest) => {
                    self.append(std::mem::take(&mut merged))?;
                    self.retry(|store| forget_promises(store, longest))?;
                }
                WriteJob::RestoreEnded(index) => self.retry(|store| end_restore(store, index))?,
                WriteJob::DirectoryVerdict(_)
                | WriteJob::Incarnation(_)
                | WriteJob::Release(_)
                | WriteJob::Barrier(_) => {
                    after_sync.push(job);
                }
            }
        }

        fail_point!("raftBeforeSave", self.shared.id, Err(injected()));
        self.append(merged)?;
        Ok(Unsynced { began, must_sync, reports, after_sync })
    }

    /// Syncs the log if needed, and returns the reports: the second part of [`run`](Self::run).
    pub(super) fn sync(&mut self, written: Unsynced) -> Result<Reports, LogError> {
        let Unsynced { began, must_sync, reports, after_sync } = written;
        if must_sync {
            fail_point!("raftBeforeSync", self.shared.id, Err(injected()));
            self.store.sync()?; // an error poisons the log for good, and ends the node (O13)
            self.shared.counters.syncs.add(1);

            let took = self.shared.now().saturating_duration_since(began);
            #[cfg(feature = "metrics")]
            if let Some(histograms) = self.shared.histograms.get() {
                histograms.syncs.observe(took.as_secs_f64());
            }
            self.shared.observer.log_synced(took);
        }

        fail_point!("raftAfterSave", self.shared.id, Err(injected()));
        if let Some(ack) = &reports.ack {
            ack.note_durable(&self.shared);
        }

        for job in after_sync {
            match job {
                WriteJob::Release(before) => {
                    fail_point!("raftBeforeWALRelease", self.shared.id, Err(injected()));
                    self.store.release(before)?; // after the sync of the mark that covers it (O6)
                    fail_point!("raftAfterWALRelease", self.shared.id, Err(injected()));
                }
                WriteJob::DirectoryVerdict(verdict) => {
                    self.retry(|store| record_verdict(store, verdict))?;
                }
                WriteJob::Incarnation(needed) => self.raise_incarnation(needed)?,
                WriteJob::Barrier(done) => drop(done),
                WriteJob::Write { .. }
                | WriteJob::Mark { .. }
                | WriteJob::Promised(_)
                | WriteJob::RestoreEnded(_) => {}
            }
        }

        self.shared.log_bytes.store(self.store.size(), Ordering::Relaxed);
        Ok(reports)
    }

    fn raise_incarnation(&mut self, needed: u64) -> Result<(), LogError> {
        self.retry(|store| raise_incarnation(store, needed))?;
        let before = self.shared.incarnation.fetch_max(needed, Ordering::Relaxed);
        if before < needed {
            let me = self.shared.own_label();
            log::log!(
                self.shared.warn_unless_hosted(), id:% = Hex(self.shared.id);
                "member {me} was started from an older copy of its data: it has raised its count of starts from \
                 {before} to {needed}, so that its writes take effect. Next time replace the member instead, because \
                 the vote of an older copy can lose acknowledged writes"
            );
        }
        Ok(())
    }

    /// Appends the writes as one batch. If that exceeds the log's limit, splits it so that the log can boot after each
    /// part.
    fn append(&mut self, merged: MergedWrites) -> Result<(), LogError> {
        let MergedWrites { install, entries, hard_state } = merged;
        let entries = entries.as_deref().map_or(&[][..], Vec::as_slice);
        let install = install.map(|mark| *mark);
        let batch = LogBatch { install, entries, hard_state, ..LogBatch::default() };
        for part in batch.parts(self.store.max_batch()) {
            self.shared.counters.writes.add(1);
            self.retry(|store| store.append(&part))?;
        }
        Ok(())
    }

    /// Repeats `append` while no descriptor is free, since a burst can fill the log before the node refuses commands
    /// (O50). Only `NoSpace` allows another attempt, because nothing was written (O13).
    fn retry(
        &mut self,
        append: impl Fn(&mut dyn LogStore) -> Result<(), LogError>,
    ) -> Result<(), LogError> {
        self.shared.retry_without_descriptors(|| match append(&mut *self.store) {
            Err(error @ LogError::NoSpace { .. }) => Err(error),
            done => Ok(done),
        })?
    }

    pub(crate) fn close(self) -> Result<(), LogError> {
        self.store.close()
    }
}

#[cfg(feature = "failpoints")]
fn injected() -> LogError {
    LogError::Io { op: "write", source: oarlock_core::util::failpoint::injected() }
}

/// Several persist stages as one.
#[derive(Debug, Default)]
struct MergedWrites {
    install: Option<Box<SnapshotMark>>,
    entries: Option<Arc<Vec<Entry>>>,
    hard_state: Option<HardState>,
}

impl MergedWrites {
    fn add(&mut self, entries: Arc<Vec<Entry>>, hard_state: Option<HardState>) {
        if let Some(first) = entries.first() {
            // Later entries replace those from their first index on.
            let held = self.entries.as_ref().and_then(|held| held.first()).unwrap_or(first).index;
            let keep = usize::try_from(first.index.saturating_sub(held)).unwrap_or(usize::MAX);
            match self.entries.as_mut().filter(|_| keep > 0).map(Arc::make_mut) {
                None => self.entries = Some(entries),
                Some(merged) => {
                    merged.truncate(keep);
                    merged.extend_from_slice(&entries);
                }
            }
        }
        self.hard_state = hard_state.or(self.hard_state.take());
    }
}

/// How the node thread uses the writer.
pub(crate) enum WriterHandle {
    /// The writer runs on the node thread.
    Inline(Box<Writer>),
    /// The writer runs on a separate thread.
    Thread { jobs: Sender<WriteJob>, done: Receiver<()> },
    /// The owner of a hosted node runs the writer. A plain queue is enough, because the owner never waits for a job,
    /// and a channel would allocate 31 slots.
    Hosted(Arc<Mutex<VecDeque<WriteJob>>>),
    /// The writer was closed.
    Gone,
}

impl WriterHandle {
    /// Runs a job, and returns its reports; or queues it for the thread, which reports through the inbox.
    pub(crate) fn submit(&mut self, job: WriteJob) -> Result<Option<Reports>, LogError> {
        match self {
            Self::Inline(writer) if !writer.is_alone => writer.run([job]).map(Some),
            Self::Inline(writer) => {
                let shared = Arc::clone(&writer.shared);
                shared.inline_write.begins(); // a disk that hangs now hangs the node thread
                let done = writer.run([job]);
                shared.inline_write.ended();
                done.map(Some)
            }
            Self::Thread { jobs, .. } => {
                let _ = jobs.send(job); // a writer that has gone has reported why
                Ok(None)
            }
            Self::Hosted(jobs) => {
                jobs.lock().push_back(job);
                Ok(None)
            }
            Self::Gone => Ok(None),
        }
    }

    pub(crate) fn trim(&self) {
        if let Self::Hosted(jobs) = self {
            jobs.lock().shrink_to_fit();
        }
    }

    /// Whether the writer runs on the node thread of a sole member.
    pub(crate) fn is_inline(&self) -> bool {
        matches!(self, Self::Inline(writer) if writer.is_alone)
    }

    pub(crate) const fn has_thread(&self) -> bool {
        matches!(self, Self::Thread { .. })
    }

    /// Makes sure that the node's loop never waits for a disk from now on (O12).
    pub(crate) fn make_way_for_peers(&mut self) -> std::io::Result<()> {
        match self {
            Self::Inline(writer)
                if writer.store.never_blocks()
                    && writer.shared.config.write_mode == WriteMode::Auto =>
            {
                writer.stop_being_alone();
                Ok(())
            }
            _ => self.move_to_thread(),
        }
    }

    /// Moves an inline writer to a thread of its own.
    fn move_to_thread(&mut self) -> std::io::Result<()> {
        if !matches!(self, Self::Inline(_)) {
            return Ok(());
        }

        // The writer follows only once the thread runs, so that it stays here after an error.
        let (hand_over, handed) = channel::<Box<Writer>>();
        let (jobs, queue) = channel();
        let (finished, done) = channel();
        thread::Builder::new().name("oarlock-writer".into()).spawn(move || {
            if let Ok(writer) = handed.recv() {
                serve(*writer, &queue);
            }
            drop(finished);
        })?;

        if let Self::Inline(mut writer) = std::mem::replace(self, Self::Thread { jobs, done }) {
            writer.stop_being_alone();
            let _ = hand_over.send(writer); // the thread waits for it
        }
        Ok(())
    }

    /// Waits until all submitted jobs are done. Returns whether they were done in time.
    pub(crate) fn drain(&mut self, timeout: Duration) -> bool {
        match self {
            Self::Inline(_) | Self::Hosted(_) | Self::Gone => true,
            Self::Thread { jobs, .. } => {
                let (barrier, done) = channel();
                jobs.send(WriteJob::Barrier(barrier)).is_err()
                    || done.recv_timeout(timeout) == Err(RecvTimeoutError::Disconnected)
            }
        }
    }

    /// Closes the log. Returns whether that was done in time.
    pub(crate) fn close(&mut self, timeout: Duration) -> bool {
        // If the disk hangs now, the thread that stops the node must not hang (O14).
        let _ = self.move_to_thread(); // without a thread, this one closes the log
        match std::mem::replace(self, Self::Gone) {
            Self::Gone | Self::Hosted(_) => true,
            Self::Inline(writer) => {
                close(*writer);
                true
            }
            Self::Thread { jobs, done } => {
                drop(jobs);
                done.recv_timeout(timeout) == Err(RecvTimeoutError::Disconnected)
            }
        }
    }
}

pub(super) fn close(writer: Writer) {
    let id = writer.shared.id;
    if let Err(error) = writer.close() {
        // Nothing acknowledged is lost, because it was synced earlier. A poisoned log was reported when it failed.
        let error = Chain(&error);
        log::warn!(id:% = Hex(id), error:%; "the log was not closed cleanly; the next start recovers it: {error}");
    }
}

/// Waits for a job, and returns it with those that are queued behind it, up to the limit for one sync. Returns `None`
/// when the queue is closed.
fn next_group(queue: &Receiver<WriteJob>) -> Option<Vec<WriteJob>> {
    let first = queue.recv().ok()?;
    let mut bytes = first.bytes();
    let mut jobs = vec![first];
    while bytes < MAX_GROUP
        && let Ok(job) = queue.try_recv()
    {
        bytes += job.bytes();
        jobs.push(job);
    }
    Some(jobs)
}

fn serve(mut writer: Writer, queue: &Receiver<WriteJob>) {
    let shared = Arc::clone(&writer.shared);
    let failed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        while let Some(jobs) = next_group(queue) {
            let urgency = jobs.iter().map(WriteJob::urgency).max().unwrap_or_default();
            let reports = match writer.run(jobs) {
                Ok(reports) => reports,
                Err(error) => return shared.inbox.control(Control::WriteFailed(error)),
            };
            if urgency > Urgency::Routine && shared.inbox.wakes_for(urgency) {
                shared.inbox.with_caller_runs(Caller::Own, |_| reports.deliver(&shared, urgency));
            } else {
                reports.deliver(&shared, urgency);
            }
        }
        close(writer);
    }));

    if let Err(panic) = failed {
        shared.inbox.control(Control::Failed(crate::driver::panicked("oarlock-writer", &*panic)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(places: &[(u64, u64)]) -> Arc<Vec<Entry>> {
        let entry = |&(term, index)| Entry { term, index, ..Entry::default() };
        Arc::new(places.iter().map(entry).collect())
    }

    #[test]
    fn merging_lets_later_entries_replace_earlier_ones() {
        let mut merged = MergedWrites::default();
        merged.add(entries(&[(1, 5), (1, 6), (1, 7)]), None);
        merged.add(entries(&[(2, 6)]), None);
        assert_eq!(merged.entries, Some(entries(&[(1, 5), (2, 6)])));
        merged.add(entries(&[(2, 7)]), None);
        merged.add(Arc::default(), Some(HardState { term: 3, ..HardState::default() }));
        assert_eq!(merged.entries, Some(entries(&[(1, 5), (2, 6), (2, 7)])));
        merged.add(entries(&[(3, 4)]), None);
        assert_eq!(merged.entries, Some(entries(&[(3, 4)])));
        assert_eq!(merged.hard_state.map(|hard_state| hard_state.term), Some(3));
    }

    #[test]
    #[cfg(feature = "wal")]
    fn a_write_of_metadata_waits_for_a_descriptor() {
        use oarlock_core::bootstrap::{Boot, boot};
        use oarlock_core::{Config, NoObserver};
        use oarlock_membership::{Cluster, Levels};
        use oarlock_wal::testing::{Event, Fault, Op, SimDisk};
        use oarlock_wire::levels::{LevelGate, LevelUpgrades};

        use crate::driver::state::NodeOptions;

        let disk = SimDisk::new();
        let options = crate::storage::WalOptions::new("/data").vfs(Arc::new(disk.clone()));
        let mut log = options.segment_size(64 << 10).maintainer(false).create().expect("creates");
        let (wal, snapshots) = (log.wal().clone(), log.snapshots());
        let cluster = Cluster::from_initial("t", &[("a", ["http://h:1"])]).expect("valid");
        let id = cluster.member_by_name("a").expect("listed").id;
        let recovered = boot(&mut log, &*snapshots, &Boot::New { id, cluster }).expect("boots");
        let (observer, gate) =
            (Arc::new(NoObserver), LevelGate::new(Levels::ZERO, LevelUpgrades::default()));
        let options = NodeOptions::default();
        let shared =
            NodeState::new(Config::new(), &recovered, snapshots, observer, gate, options, None)
                .expect("no directory is marked");
        let mut writer = Writer::new(Box::new(log), Arc::new(shared));
        disk.fail_nth(Op::Create, 1, Fault::Descriptors);
        for incarnation in (2..).take_while(|_| wal.stats().rolls < 3) {
            writer.run([WriteJob::Incarnation(incarnation)]).expect("O50");
        }
        assert!(disk.trace().iter().any(|event| matches!(event, Event::Failed { .. })));
    }
}
