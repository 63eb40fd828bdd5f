//! The queue from which an apply loop pulls entries and snapshots to apply (O22, O23).
//!
//! The built-in apply thread (`super::thread`) is a short loop over an [`ApplyQueue`] that calls a
//! [`StateMachine`](crate::StateMachine). An apply loop of your own pulls from the queue directly.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_core::bootstrap::Recovered;
use oarlock_core::driver::apply::{Applier, Command, Step};
use oarlock_core::driver::snapshot::{Reading, SnapshotNotice, SnapshotSchedule};
use oarlock_core::driver::{Fingerprints, after};
use oarlock_core::util::failpoint::fail_point;
use oarlock_core::{Applied, ApplyError, NodeError, Restore};
use oarlock_wire::Payload;
use raft::eraftpb::{Entry, EntryType};

use super::comparison::FingerprintRequest;
use super::replay::ReplayCheck;
use super::steps::Work;
use crate::driver::inbox::input::Control;
use crate::driver::requests::backup::BackupRequest;
use crate::driver::requests::waiters::{Lookahead, Waiters};
use crate::driver::state::NodeState;

/// No further job is added to a batch that has so many entries, or so many bytes (O34).
const FULL_BATCH_ENTRIES: usize = 4096;
const FULL_BATCH_BYTES: u64 = 4 << 20;

/// Messages from the node thread to the apply loop. A restore is boxed, because a channel allocates 31 slots at once.
#[derive(Debug)]
pub(crate) enum ApplyJob {
    Entries(Vec<Entry>),
    Restore(Box<Restore>),
    Snapshot(SnapshotNotice),
    /// A caller asks for a view of the state.
    Backup(Weak<BackupRequest>),
    /// The settings have changed.
    Reconfigured,
}

/// The queue of entries and snapshots to apply, in order, for an apply loop of your own.
///
/// [`NodeBuilder::start_handoff`](crate::NodeBuilder::start_handoff) returns it; it may be moved to any thread. Pull an
/// [`Apply`], carry out its steps, answer the proposers, and finish it with [`Apply::done`]:
///
/// ```
/// # use oarlock_raftnode::apply::{ApplyQueue, Step};
/// fn apply_loop(mut queue: ApplyQueue<usize>, state: &mut Vec<Vec<u8>>) {
///     while let Some(mut apply) = queue.recv() {
///         while let Some(step) = apply.step() {
///             match step {
///                 Step::Command(command) => {
///                     state.push(command.data.to_vec());
///                     apply.answer(&command, state.len()); // to the caller that proposed it here
///                 }
///                 Step::Members(cluster) => println!("{} members", cluster.members().count()),
///                 Step::Snapshot { .. } => state.clear(), // real code reads the content to the end
///             }
///         }
///         apply.done(); // a loop that writes transactions commits one here first
///         if queue.snapshot_due(0) {
///             // queue.snapshot(a view of the state)
///         }
///     }
/// }
/// ```
///
/// # What is guaranteed
///
/// * Everything handed over is durable on this member's own disk, entries as well as the mark of a snapshot. etcd's
///   apply loop has to wait on `notifyc` for that; here nothing is handed over earlier.
/// * Entries come without a gap, each once, and a proposal that was applied before does not come again. The window of
///   applied ids that this takes is kept by the queue, and becomes part of each snapshot.
/// * A membership change is validated by the node within [`Apply::step`], when everything before it has been pulled,
///   and is in force for what is pulled next. The node holds back the messages that have to wait for it.
/// * An index counts as applied, for reads and for compaction, only when its `Apply` is `done`. If the loop has to
///   restore a snapshot first, nothing counts as applied before that is done.
///
/// When more than [`Config::max_apply_backlog`](crate::Config::max_apply_backlog) bytes wait, nothing more is handed
/// over and the node refuses proposals. A loop that makes no progress for an election timeout is reported to
/// [`Observer::stalled`](crate::status::Observer::stalled). Dropping the queue while the node runs ends the node.
#[must_use = "dropping it ends the node"]
pub struct ApplyQueue<R> {
    pub(super) jobs: Receiver<ApplyJob>,
    /// Whether the entries of several queued jobs are merged into one [`Apply`].
    pub(super) merges: bool,
    /// The job that ended the last merge. It comes before those in `jobs`.
    pub(super) next_job: Option<ApplyJob>,
    pub(super) shared: Arc<NodeState>,
    pub(super) waiters: Arc<Waiters<R>>,
    /// How many entries of the last job were pulled as commands.
    pub(super) commands: u64,
    pub(super) stop: Arc<AtomicBool>,
    /// Tells the job that writes a snapshot to hurry.
    pub(super) is_snapshot_urgent: Arc<AtomicBool>,
    pub(super) work: Work,
    /// Steps to be returned before anything else.
    pub(super) upcoming: VecDeque<Step>,
    /// What has become of the snapshot in the present [`Apply`].
    pub(super) reading: Option<Arc<Reading>>,
    /// Whether the first `Apply` clears the record of its restore (O57).
    pub(crate) ends_first_restore: bool,
    pub(super) applier: Applier,
    pub(super) schedule: SnapshotSchedule,
    /// The callers that wait for a backup, in order.
    pub(super) backups: VecDeque<Weak<BackupRequest>>,
    /// Whether the last view went to a backup. A snapshot or another backup may then still be due, although no further
    /// job arrives.
    pub(super) gave_backup: bool,
    /// The machine's level for the step that was pulled last, and for what follows it.
    pub(super) machine_level: u32,
    pub(super) fingerprints: Fingerprints,
    /// The leader whose answer decides the present comparison if no majority agrees, and its term.
    pub(super) deciding_leader: Option<(u64, u64)>,
    /// The last entry of the log at the start. Comparisons up to there were evaluated before.
    pub(super) compared: u64,
    /// The last comparison that was pulled and not taken, with the machine's level at its entry.
    pub(super) fingerprint_request: Option<FingerprintRequest>,
    /// The check of the replay. No snapshot is taken before its entry.
    pub(crate) replay_check: Option<Box<ReplayCheck>>,
    /// The request for that check. A later comparison, which may be pulled with it, must not replace it.
    pub(super) replay_request: Option<FingerprintRequest>,
    pub(super) has_warned_of_no_fingerprint: bool,
    /// Whether an [`Apply`] was returned and is not `done`.
    pub(super) open: bool,
    /// Whether the node is stopping, or the queue has reported a failure to it.
    pub(super) ended: bool,
    /// Dropping it tells the node that the queue has ended.
    pub(super) finished: Option<Sender<()>>,
}

impl<R> std::fmt::Debug for ApplyQueue<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ApplyQueue").field("applied", &self.applier.index()).finish_non_exhaustive()
    }
}

/// A batch of steps, to be carried out in order and finished with [`done`](Self::done).
///
/// It may have no steps: then check [`ApplyQueue::snapshot_due`]. Pulling the next one before this is `done` ends the
/// node, because the state may have missed something.
#[must_use = "what is handed over has to be applied"]
pub struct Apply<'a, R> {
    pub(super) queue: &'a mut ApplyQueue<R>,
}

impl<R> std::fmt::Debug for Apply<'_, R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Apply").field("queue", &self.queue).finish_non_exhaustive()
    }
}

impl<R: Send + 'static> ApplyQueue<R> {
    /// Waits for the next [`Apply`]. `None` when the node has ended.
    #[must_use = "what is handed over has to be applied"]
    pub fn recv(&mut self) -> Option<Apply<'_, R>> {
        self.close();
        while !self.ended {
            if self.fetch(None) {
                return Some(self.open());
            }
        }
        None
    }

    /// As [`recv`](Self::recv), but waits for at most `timeout`: then it gives an [`Apply`] without steps.
    #[must_use = "what is handed over has to be applied"]
    pub fn recv_timeout(&mut self, timeout: Duration) -> Option<Apply<'_, R>> {
        let deadline = after(timeout);
        self.close();
        while !self.ended {
            let left = deadline.saturating_duration_since(Instant::now());
            let has_job = self.fetch(Some(left));
            if has_job || Instant::now() >= deadline {
                return Some(self.open());
            }
        }
        None
    }

    /// The next [`Apply`], if one waits.
    pub(super) fn try_recv(&mut self) -> Option<Apply<'_, R>> {
        self.close();
        if self.ended {
            return None;
        }
        let has_job = self.fetch(Some(Duration::ZERO));
        has_job.then(|| self.open())
    }

    /// The machine's level as of what was pulled last, in which [`snapshot`](Self::snapshot) is to write the state. See
    /// [`Apply::machine_level`].
    #[must_use]
    pub const fn machine_level(&self) -> u32 {
        self.machine_level
    }

    /// The index up to which everything has been pulled.
    #[must_use]
    pub const fn applied(&self) -> u64 {
        self.applier.index()
    }

    fn open(&mut self) -> Apply<'_, R> {
        self.open = true;
        Apply { queue: self }
    }

    /// Ends the node if the last `Apply` was not done.
    fn close(&mut self) {
        if self.open {
            self.fail(Arc::new(NodeError::ApplyLoopGone));
        }
    }

    /// Waits for a job. Returns whether there is one.
    fn fetch(&mut self, timeout: Option<Duration>) -> bool {
        if !self.upcoming.is_empty() {
            return true; // the first steps after a start
        }
        if self.gave_backup {
            self.gave_backup = false;
            return true;
        }

        match self.receive_job(timeout) {
            Ok(ApplyJob::Entries(mut entries)) => {
                let bytes = self.merge(&mut entries);
                let count = entries.len() as u64;
                self.work = Work::Entries { rest: entries.into_iter(), bytes, count };
                self.commands = 0;
            }
            Ok(ApplyJob::Restore(restore)) => self.work = Work::Restore(restore),
            Ok(ApplyJob::Snapshot(notice)) => {
                self.schedule.handle(notice);
                self.publish_urgency();
            }
            Ok(ApplyJob::Backup(request)) => {
                self.backups.retain(|earlier| earlier.strong_count() > 0);
                self.backups.push_back(request);
            }
            Ok(ApplyJob::Reconfigured) => {
                self.schedule.settings = self.shared.settings.lock().clone();
            }
            Err(RecvTimeoutError::Timeout) => return false,
            Err(RecvTimeoutError::Disconnected) => {
                self.ended = true;
                return false;
            }
        }
        true
    }

    fn receive_job(&mut self, timeout: Option<Duration>) -> Result<ApplyJob, RecvTimeoutError> {
        if let Some(job) = self.next_job.take() {
            return Ok(job);
        }
        match timeout {
            None => self.jobs.recv().map_err(|_| RecvTimeoutError::Disconnected),
            Some(Duration::ZERO) => self.jobs.try_recv().map_err(|error| match error {
                TryRecvError::Empty => RecvTimeoutError::Timeout,
                TryRecvError::Disconnected => RecvTimeoutError::Disconnected,
            }),
            Some(timeout) => self.jobs.recv_timeout(timeout),
        }
    }

    /// Lets an [`Apply`] have the entries of several jobs.
    pub(crate) const fn merge_jobs(&mut self) {
        self.merges = true;
    }

    /// Appends the entries of the jobs that are already queued, if merging is on. Returns the total size in bytes.
    fn merge(&mut self, entries: &mut Vec<Entry>) -> u64 {
        let mut bytes = total_bytes(entries);
        while self.merges && entries.len() < FULL_BATCH_ENTRIES && bytes < FULL_BATCH_BYTES {
            match self.jobs.try_recv() {
                Ok(ApplyJob::Entries(more)) => {
                    bytes += total_bytes(&more);
                    entries.extend(more);
                }
                other => {
                    self.next_job = other.ok();
                    break;
                }
            }
        }
        bytes
    }
}

fn total_bytes(entries: &[Entry]) -> u64 {
    entries.iter().map(oarlock_core::driver::entry_bytes).sum()
}

impl<R> ApplyQueue<R> {
    /// The queue of a node that continues from `recovered`.
    pub(crate) fn new(
        jobs: Receiver<ApplyJob>,
        shared: Arc<NodeState>,
        waiters: Arc<Waiters<R>>,
        stop: Arc<AtomicBool>,
        applier: Applier,
        recovered: &Recovered,
    ) -> Self {
        let schedule =
            SnapshotSchedule::new(shared.config.clone(), recovered, shared.keeps_own_data);
        let machine_level = applier.members().cluster.levels().machine;

        Self {
            jobs,
            merges: false,
            next_job: None,
            schedule,
            shared,
            commands: 0,
            waiters,
            stop,
            is_snapshot_urgent: Arc::default(),
            work: Work::Nothing,
            upcoming: VecDeque::new(),
            reading: None,
            ends_first_restore: false,
            backups: VecDeque::new(),
            gave_backup: false,
            machine_level,
            applier,
            fingerprints: Fingerprints::default(),
            deciding_leader: None,
            compared: recovered.last_index,
            fingerprint_request: None,
            replay_check: None,
            replay_request: None,
            has_warned_of_no_fingerprint: false,
            open: false,
            ended: false,
            finished: None,
        }
    }

    /// Adds the last step of the first [`Apply`]. Dropping `finished` tells the node that the queue has ended.
    pub(crate) fn begin_with(&mut self, members: Step, finished: Sender<()>) {
        self.upcoming.push_back(members);
        self.finished = Some(finished);
    }

    /// Ends the node, because the state machine failed after the last applied entry.
    pub(crate) fn fail_at_applied(&mut self, source: ApplyError) {
        self.fail(Arc::new(NodeError::Apply { index: self.applier.index(), source }));
    }

    /// Ends the node with this error.
    pub(crate) fn fail(&mut self, error: Arc<NodeError>) {
        if self.ended {
            return;
        }
        self.ended = true;
        self.shared.inbox.control(Control::Failed(error));
    }
}

impl<R> Drop for ApplyQueue<R> {
    /// A node cannot continue without an apply loop.
    fn drop(&mut self) {
        if !self.stop.load(Ordering::Relaxed) {
            self.fail(Arc::new(NodeError::ApplyLoopGone));
        }
    }
}

impl<R: Send + 'static> Apply<'_, R> {
    /// The next step. `None` when there are no more, and when the node is ending.
    pub fn step(&mut self) -> Option<Step> {
        let queue = &mut *self.queue;
        loop {
            let step = queue.pull_other();
            if step.is_some() || !queue.is_at_command() {
                return step;
            }
            if let Some(command) = queue.pull_command() {
                return Some(Step::Command(command));
            }
        }
    }

    /// Whether the proposer waits for the result on this node. If not, you need not compute the result, or call
    /// [`answer`](Self::answer). That is so for most commands, because other members proposed them, or the node reads
    /// its log again after a restart.
    #[must_use]
    pub fn is_awaited(&self, command: &Command) -> bool {
        self.queue.waiters.look_up_caller(command.id, 0, &mut Lookahead::default())
    }

    /// The machine's level for the step that was pulled last: commands up to it may occur from here on, and the content
    /// of a [`Step::Snapshot`] is of this level. It is upgraded between steps, without a step of its own, never beyond
    /// [`NodeBuilder::machine_level`](crate::NodeBuilder::machine_level).
    #[must_use]
    pub const fn machine_level(&self) -> u32 {
        self.queue.machine_level
    }

    /// Returns a command's result to its proposer, if that is waiting on this node. A proposer that is never answered
    /// learns at its deadline that the outcome is unknown.
    pub fn answer(&mut self, command: &Command, output: R) {
        self.applied_one();
        let Command { index, term, id, .. } = *command;
        self.queue.waiters.answer(id, Applied { index, term, output });
    }

    /// Returns the results of several commands in one delivery.
    pub(crate) fn answer_together(&mut self, outputs: impl Iterator<Item = (Command, R)>) {
        let answers = outputs.map(|(Command { index, term, id, .. }, output)| {
            self.applied_one();
            (id, Applied { index, term, output })
        });
        self.queue.waiters.answer_all(answers);
    }

    /// The data of the commands among the next `entries`, duplicates included. `None` for less than two entries.
    pub(crate) fn upcoming(&self, entries: usize) -> Option<impl Iterator<Item = Bytes>> {
        let rest = self.queue.rest();
        let next = rest.iter().take(entries);

        // Entries that were read from the log's files are not in the CPU caches. Touching them together overlaps the
        // cache misses.
        let ends = next.clone().filter_map(|entry| Some(entry.data.first()? ^ entry.data.last()?));
        std::hint::black_box(ends.fold(0, |sum, byte| sum ^ byte));

        let normal = next.filter(|entry| entry.get_entry_type() == EntryType::EntryNormal);
        let commands = normal.filter_map(|entry| match Payload::of(entry) {
            Ok(Payload::Application { data, .. }) => Some(data),
            _ => None,
        });
        (rest.len() > 1).then_some(commands)
    }

    /// Counts an applied command.
    pub(crate) fn applied_one(&self) {
        fail_point!("afterApplyOneEntryNormal", self.queue.shared.id);
    }

    /// Declares every step applied: reads may see it, and the log need not keep it. If not every step was pulled, or a
    /// snapshot's content was not read to its end, this ends the node.
    pub fn done(self) {
        if let Err(error) = self.queue.finish() {
            self.queue.fail(Arc::new(error));
        }
    }

    /// Ends the node with [`NodeError::Apply`] or [`NodeError::Restore`], because the state is no longer reliable, or
    /// the snapshot could not be restored.
    pub fn fail(self, source: impl Into<ApplyError>) {
        let source = source.into();
        let error = match &self.queue.work {
            Work::Restored { mark, .. } => NodeError::Restore { index: mark.index, source },
            _ => NodeError::Apply { index: self.queue.applier.index(), source },
        };
        self.queue.fail(Arc::new(error));
    }
}
