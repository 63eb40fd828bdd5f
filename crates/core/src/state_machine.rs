//! The state machine: the only trait that users of a node have to implement.

use std::io;

use bytes::Bytes;
use oarlock_logstore::SnapshotId;
use oarlock_membership::Cluster;

/// One committed application entry.
#[derive(Clone, Copy, Debug)]
pub struct Committed<'a> {
    /// Its index in the log. It grows with every call, with gaps where the log has other kinds of entries.
    ///
    /// A cluster that is restored from a backup begins a new log, whose indexes repeat those of the old one. So keep a
    /// counter in the state for a version, an ETag or the position in a feed.
    pub index: u64,
    /// The term of the leader that appended it.
    pub term: u64,
    /// The proposed data. It may be a slice of a larger buffer, which a clone keeps in memory: 16 KiB that small
    /// proposals share, a leader's message, or a segment of the log. Copy the data that you keep.
    pub data: &'a Bytes,
}

impl<'a> Committed<'a> {
    /// The command in the entry at `index`, of `term`; for tests of a state machine.
    #[must_use]
    pub const fn new(index: u64, term: u64, data: &'a Bytes) -> Self {
        Self { index, term, data }
    }
}

/// The result of an applied proposal, and its position in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applied<R> {
    /// The entry's index.
    pub index: u64,
    /// The entry's term.
    pub term: u64,
    /// What [`StateMachine::apply`] returned for it on this node.
    pub output: R,
}

impl<R> Applied<R> {
    /// The result of the entry at `index`, of `term`.
    #[must_use]
    pub const fn new(index: u64, term: u64, output: R) -> Self {
        Self { index, term, output }
    }
}

/// An error of a state machine. It ends the node, because a member that skips an entry would diverge from the others.
pub type ApplyError = Box<dyn std::error::Error + Send + Sync>;

/// An error while restoring a snapshot. It ends the node.
pub type RestoreError = Box<dyn std::error::Error + Send + Sync>;

/// Computes a fingerprint of a state on another thread. `None` if that is no longer possible.
pub type Fingerprint = Box<dyn FnOnce() -> Option<u64> + Send>;

/// The replicated state.
///
/// **Determinism.** The same entries must lead every member to the same state, so do not use clocks, randomness, or the
/// order of a hash map. The suite in `testing::state_machine` (feature `testing`) checks the contract of this trait;
/// run it with your implementation.
///
/// **It begins empty**, unless it [keeps its own data](Self::keeps_own_data). A new member replays the log, so it would
/// lack data that came from anywhere else, and no start notices that. To bring in existing data, bootstrap the cluster
/// from a view of it with `NodeSetup::restore`.
///
/// **A wrapper forwards every method**, also those that have a default. The defaults describe a state in memory, so a
/// database behind a wrapper without [`applied_index`](Self::applied_index) applies commands twice after a restart.
///
/// **Threads.** All methods are called on one thread, `oarlock-apply`, except that a restore at the start of a node
/// runs on the thread `oarlock-restore`, and unless the state machine [never blocks](Self::never_blocks). None may
/// wait for the node, for example by `Pending::wait`, because the same thread would have to apply the awaited
/// entry.
///
/// **Reading.** The node owns the state machine. To read the state from outside, share it through an `Arc`, and call
/// `NodeHandle::read_index` first if the read is to be linearizable:
///
/// ```
/// use std::collections::BTreeMap;
/// use std::io;
/// use std::sync::{Arc, RwLock};
///
/// use oarlock_raftnode::{ApplyError, Committed, RestoreError, SnapshotId, SnapshotView, StateMachine};
///
/// type Words = BTreeMap<String, u64>;
///
/// /// Counts words. The handlers of requests hold clones of the `Arc`.
/// struct WordCount(Arc<RwLock<Words>>);
///
/// impl StateMachine for WordCount {
///     type Output = Result<u64, &'static str>; // a bad request is an answer, not an error of the state machine
///
///     fn apply(&mut self, entry: &Committed<'_>) -> Result<Self::Output, ApplyError> {
///         let Ok(word) = std::str::from_utf8(entry.data) else { return Ok(Err("not UTF-8")) };
///         if word.contains(['\n', '\r']) {
///             return Ok(Err("a line break")); // the snapshot has one line for each word
///         }
///         let mut words = self.0.write().map_err(|_| "poisoned")?;
///         let count = words.entry(word.to_owned()).or_default();
///         *count += 1;
///         Ok(Ok(*count))
///     }
///
///     fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
///         let words = self.0.read().map_err(|_| "poisoned")?.clone(); // a large state would share structure instead
///         Ok(Box::new(View(words)))
///     }
///
///     fn restore(&mut self, _: SnapshotId, content: &mut dyn io::Read) -> Result<(), RestoreError> {
///         let mut words = Words::new();
///         for line in io::read_to_string(content)?.lines() {
///             let (count, word) = line.split_once(' ').ok_or("damaged")?;
///             words.insert(word.to_owned(), count.parse()?);
///         }
///         *self.0.write().map_err(|_| "poisoned")? = words; // only now that all of it was read and verified
///         Ok(())
///     }
///
///     fn applied_index(&self) -> u64 {
///         0 // the state is in memory, so each start builds it anew
///     }
/// }
///
/// struct View(Words);
///
/// impl SnapshotView for View {
///     fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
///         self.0.iter().try_for_each(|(word, count)| writeln!(to, "{count} {word}"))
///     }
/// }
/// ```
pub trait StateMachine: Send + 'static {
    /// The result of applying an entry, which its proposer gets if it proposed on this node.
    type Output: Send + 'static;

    /// Applies one entry: application entries only, each once, in the order of the log.
    ///
    /// An invalid request is no error, because every member has the entry in its log. Return an `Output` that describes
    /// the problem.
    ///
    /// # Errors
    /// The state is no longer reliable. The node ends with [`NodeError::Apply`](crate::NodeError::Apply).
    fn apply(&mut self, entry: &Committed<'_>) -> Result<Self::Output, ApplyError>;

    /// As [`apply`](Self::apply), for an entry whose output is not needed: another member proposed it, the node reads
    /// its log again after a restart, or the proposer no longer waits. The default calls `apply` and drops the output.
    ///
    /// Implement it if outputs are large, because most entries need none. State and errors must be the same as with
    /// `apply`.
    ///
    /// # Errors
    /// As for [`apply`](Self::apply).
    fn apply_without_output(&mut self, entry: &Committed<'_>) -> Result<(), ApplyError> {
        self.apply(entry).map(drop)
    }

    /// Whether the node is to call [`end_batch`](Self::end_batch). The answer must not change. Defaults to `false`: an
    /// output may then reach its proposer as soon as [`apply`](Self::apply) has returned it. Batches are opt-in,
    /// because holding outputs until a batch ends lets a slow entry delay the answers before it. A wrapper has to
    /// forward this method, and `end_batch` too.
    fn applies_in_batches(&self) -> bool {
        false
    }

    /// Whether applying a command, ending a batch and taking a [view](Self::snapshot) always return within
    /// microseconds: they wait for no disk, network or contended lock. The answer must not change. Defaults to `false`.
    ///
    /// A node with its own threads then applies small batches of commands on the thread that runs its loop, which saves
    /// the wake of `oarlock-apply`. No two calls overlap. If one blocks all the same, the node sends no heartbeats
    /// meanwhile, and another member takes over.
    fn never_blocks(&self) -> bool {
        false
    }

    /// Ends a batch of entries, of which the last one has `index`. Called only if
    /// [`applies_in_batches`](Self::applies_in_batches) returns `true`.
    ///
    /// A state machine in a database begins a transaction with the first entry of a batch, and commits it here,
    /// together with the index for [`applied_index`](Self::applied_index). No output of the batch reaches its proposer,
    /// and no linearizable read that has to see the batch is confirmed, before this has returned.
    /// [`snapshot`](Self::snapshot), [`restore`](Self::restore) and [`fingerprint`](Self::fingerprint) are called only
    /// between batches.
    ///
    /// A batch holds the committed entries that are waiting when it begins, and is never empty. So batches grow when
    /// this method is slow, and a single entry waits for no other. Members end their batches at different entries, so
    /// state and outputs must not depend on the batch boundaries. A state machine may also commit earlier, at the
    /// beginning of an `apply`, with the index before that entry.
    ///
    /// Two mistakes make the state depend on those boundaries. One is an `apply` that reads through another
    /// transaction, which lacks the batch's earlier entries. The other is to roll the whole transaction back when one
    /// command is refused, which undoes those entries.
    ///
    /// # Errors
    /// The node ends with [`NodeError::Apply`](crate::NodeError::Apply). The batch's proposers learn that their outcome
    /// is unknown. The default fails if the state machine [keeps its own data](Self::keeps_own_data).
    fn end_batch(&mut self, index: u64) -> Result<(), ApplyError> {
        let _ = index;
        if self.keeps_own_data() {
            return Err(
                "a state machine that applies batches to its own data has to implement `end_batch`"
                    .into(),
            );
        }
        Ok(())
    }

    /// Returns a view of the present state. This should be fast, because no entry is applied meanwhile. Another thread
    /// writes the view out while further entries are applied, which must not change it. So share structure, or copy.
    ///
    /// # Errors
    /// The node ends with [`NodeError::Apply`](crate::NodeError::Apply).
    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError>;

    /// Replaces the state by what [`SnapshotView::write_to`] wrote on this or another member.
    ///
    /// Read `content` to its end before you discard the old state. It is verified while it is read, so an error may
    /// come late. Reading also fails once the node stops: return that error, and the next start restores again.
    ///
    /// After a failed read, `Ok` counts as that error, unless its kind is `Interrupted`, `WouldBlock` or `TimedOut`.
    /// It also counts as an error if bytes are left unread. Readers of tar and of gzip stop before the end, but only
    /// for some sizes, so a test may miss that. After such a reader, call `io::copy(content, &mut io::sink())?`.
    ///
    /// Replace the state even if it has the index of `at` already, because a start repeats a restore that may be
    /// incomplete.
    ///
    /// # Errors
    /// Damage ends the node with [`NodeError::Restore`](crate::NodeError::Restore).
    fn restore(&mut self, at: SnapshotId, content: &mut dyn io::Read) -> Result<(), RestoreError>;

    /// Whether the [`restore`](Self::restore) at the start may leave its content unread, because the state machine
    /// reads the same file by itself.
    #[doc(hidden)]
    fn preloads_snapshot(&self) -> bool {
        false
    }

    /// Passes the data of up to 16 upcoming commands, so that the state machine can load what they need in one step.
    /// This is only a hint, and must not change the state: a command may be applied without a prefetch, and a
    /// prefetched command may never be applied. A command may be of a level that `level_changed` has not announced yet,
    /// so ignore data that does not decode. The default does nothing, and costs nothing. It is not called for a state
    /// machine behind `sessions`.
    fn prefetch(&mut self, _upcoming: &mut dyn Iterator<Item = Bytes>) {}

    /// The index up to which the state durably contains all entries. These are not applied again. Called at the start,
    /// and after each [`flush`](Self::flush).
    ///
    /// A state in memory returns 0, so that everything after the snapshot is applied. A state in a database returns the
    /// index that it has stored, and a wrapper forwards the call. With a lower index, commands are applied twice.
    fn applied_index(&self) -> u64;

    /// Whether the state lives in storage of its own, such as SQLite, RocksDB or redb, so that compacting the log needs
    /// no copy of the state. The answer must not change. Defaults to `false`. A wrapper has to forward this method, and
    /// `flush` too.
    ///
    /// With `true`, the node calls [`flush`](Self::flush) before it compacts the log, and
    /// [`snapshot`](Self::snapshot) only when another member needs the state. The state machine has four duties:
    ///
    /// 1. Store the index of the last entry in the same commit as the entry's changes, and return it from
    ///    [`applied_index`](Self::applied_index). Commits need no sync: the log repeats those that a crash undoes.
    ///    [`Config::snapshot_bytes`](crate::Config::snapshot_bytes) and `snapshot_count` bound that replay.
    /// 2. Make everything durable in `flush`.
    /// 3. In [`restore`](Self::restore), replace the data and set the stored index to `at.index` in one atomic step,
    ///    such as a commit or a rename. The content of a backup has the index of another log in it.
    /// 4. Give all founders the same data. A member that joins gets a copy of the leader's.
    ///
    /// A member that was away for more than
    /// [`Config::snapshot_catchup_entries`](crate::Config::snapshot_catchup_entries) or `snapshot_catchup_bytes` needs
    /// a copy of all data. For a large database, raise both to cover a restart.
    ///
    /// The data and the log belong together from then on. If the data is lost or replaced by an older copy, the node
    /// [refuses to start](crate::StartError::StateMachineBehind). Rescue such a member with
    /// [`Standalone::applied`](crate::bootstrap::Standalone::applied).
    fn keeps_own_data(&self) -> bool {
        false
    }

    /// Stores `index` as the applied index, and makes it durable with everything that was applied or restored. After
    /// any later crash, [`applied_index`](Self::applied_index) must be at least `index`, because the log up to there is
    /// released. `index` may be beyond the last command, since the log has other entries too.
    ///
    /// The index may be stored already, without a sync. Beware of databases that skip the sync of a commit that changes
    /// nothing.
    ///
    /// Called between batches, and only if [`keeps_own_data`](Self::keeps_own_data) returns `true`.
    ///
    /// # Errors
    /// The node ends with [`NodeError::Apply`](crate::NodeError::Apply), and the log keeps its entries. The default
    /// always fails.
    fn flush(&mut self, index: u64) -> Result<(), ApplyError> {
        let _ = index;
        Err("a state machine that keeps its own data has to implement `flush`".into())
    }

    /// The approximate size of a snapshot in bytes. Snapshots of large states are taken less often; see
    /// [`Config::snapshot_count`](crate::Config::snapshot_count). Defaults to 0, which means the size of the last
    /// snapshot.
    fn size(&self) -> u64 {
        0
    }

    /// A fingerprint of the present state, by which members are compared
    /// ([`Config::comparison_interval`](crate::Config::comparison_interval)). Defaults to `None`: the state is not
    /// compared, and a node with that interval warns of this once.
    ///
    /// This should be as fast as [`snapshot`](Self::snapshot), because no entry is applied meanwhile. The returned
    /// function does the long part on another thread while further entries are applied, which must not change its
    /// result. Members that have applied the same entries must come to the same number, also if one of them was
    /// restored from a snapshot in between, or runs another version of the program at the same
    /// [level](Self::level_changed).
    fn fingerprint(&mut self) -> Option<Fingerprint> {
        None
    }

    /// The highest level of commands and snapshots that this program reads. Called once, at the start. Defaults to 0,
    /// the level of a state machine that has never changed the form of its commands and snapshots.
    ///
    /// To add a new form of a command or of the snapshot: read both forms, return a higher number here, and write the
    /// new form only at that level. [The
    /// guide](https://github.com/oarlock-rs/oarlock/blob/main/docs/guide/node.md#changing-commands-or-snapshots) shows
    /// how.
    fn max_level(&self) -> u32 {
        0
    }

    /// The machine level below which the node refuses session calls. Called once, at the start. `Sessions` implements
    /// it; only a state machine that wraps `Sessions` has to forward it.
    fn session_level(&self) -> u32 {
        0
    }

    /// `level` is in force, and members that do not read it are refused. Called when the node starts, before each
    /// [`restore`](Self::restore), whose content was written at this level, and when the cluster's level is raised,
    /// always between two entries. From then on [`snapshot`](Self::snapshot) may write the form of this level, and
    /// proposers may use its commands. Commands of lower levels can still follow. The default does nothing.
    fn level_changed(&mut self, level: u32) {
        let _ = level;
    }

    /// The members changed, by a conf change, an update of a member's attributes, or a snapshot. Defaults to doing
    /// nothing.
    fn members_changed(&mut self, cluster: &Cluster) {
        let _ = cluster;
    }
}

/// Flushes a state machine that keeps its own data, and checks that it has stored the index.
pub(crate) fn flush_checked(machine: &mut impl StateMachine, index: u64) -> Result<(), ApplyError> {
    machine.flush(index)?;

    let stored = machine.applied_index();
    if stored < index {
        let reason =
            format!("after `flush({index})`, `applied_index` is {stored}: store the index");
        return Err(reason.into());
    }
    Ok(())
}

/// The state at one time, which another thread writes to a snapshot.
///
/// `Vec<u8>` and [`Bytes`] are views of the bytes that they hold, and `BackupFile` is the view of a path.
pub trait SnapshotView: Send {
    /// Writes the whole state. The call may be repeated, and has to write the same bytes each time, so it must not use
    /// up a reader or drain a collection.
    ///
    /// After a failed write, `Ok` counts as that error, unless its kind is `Interrupted`, `WouldBlock` or `TimedOut`.
    ///
    /// # Errors
    /// The errors of `to`, or any error once a [`restore`](StateMachine::restore) has replaced the viewed state. The
    /// snapshot is then discarded, and another one is taken later.
    fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()>;

    /// A fault that [`write_to`](Self::write_to) found in the state itself, such as a value that does not survive a
    /// round trip, whether or not `write_to` failed. The node logs it as an error, and reports it by
    /// [`NodeEvent::SnapshotFault`](crate::NodeEvent::SnapshotFault) and in its status. Defaults to `None`, so a
    /// wrapper has to forward it.
    fn fault(&self) -> Option<String> {
        None
    }
}

impl SnapshotView for Vec<u8> {
    fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        to.write_all(self)
    }
}

impl SnapshotView for Bytes {
    fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        to.write_all(self)
    }
}
