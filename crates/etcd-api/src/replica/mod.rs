//! The key-value state machine of this member, and the state that it publishes for readers. It knows nothing of
//! connections, gRPC or the log's files.

use std::{io, sync::Arc};

use bytes::Bytes;
use oarlock_kv::{
    Answer, Level, Refusal, Rejection, Reply, Shared, SharedImage, Store, TooManyRevisions,
    auth::{Change, Identity},
    command::{self, Action, Entry},
    pb::command::Op,
};
use oarlock_raftnode::apply::Fingerprint;
use oarlock_raftnode::{
    ApplyError, Committed, RestoreError, SnapshotId, SnapshotView, StateMachine,
};
use parking_lot::Mutex;
use twox_hash::XxHash3_64 as Xxh3;

use crate::users::{Tokens, log_change};

mod alarms;

mod counts;
pub(crate) use counts::OperationCounts;

mod lease_deadlines;
pub(crate) use lease_deadlines::{LeaseDeadlines, LeaseStats, RenewalResult};

mod peak;
pub use peak::expected_state_bytes;
mod preload;
pub use preload::{ApplyThread, Preload};

mod purge;
pub(crate) use purge::Purger;

pub(crate) mod quota;

/// Bytes of overwritten values that are kept for a reader that is not done. A read of a million keys takes about a
/// second, in which members rarely apply as much.
const READER_HISTORY_BYTES: u64 = 64 << 20;

/// The highest level of commands and images that this program reads: that of [`Level::LeaseCheckpoints`].
pub const MAX_LEVEL: u32 = 4;

/// The result of a command: a reply, or a refusal, which is the same on every member.
pub type CommandResult = Result<Reply, Rejection>;

/// The entry for the server's own work, which needs no user's rights (U6).
pub(crate) fn own_command(op: Op) -> Result<Bytes, Refusal> {
    Entry { caller: Identity::Server, action: Action::Op(op) }.encode()
}

/// The applied state, for readers. Clones share it.
#[derive(Clone, Debug)]
pub struct PublishedState {
    /// The keys.
    pub(crate) store: Shared,
    /// The deadlines of leases, while this member leads.
    pub(crate) leases: LeaseDeadlines,
    pub(crate) purger: Purger,
    /// The tokens of the logins that this member has applied.
    pub(crate) tokens: Tokens,
    pub(crate) counts: Arc<OperationCounts>,
    applied: Arc<Mutex<AppliedPosition>>,
}

/// How much of the log is applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AppliedPosition {
    /// The index of the last applied entry.
    pub(crate) index: u64,
    /// A digest of all applied entries and their indexes. It is equal on all members at equal indexes, even if the
    /// resulting states differ; [`Store::digest`] covers those. Every release computes it in the same way.
    pub(crate) digest: u64,
}

impl PublishedState {
    /// Whether clients have to log in.
    #[must_use]
    pub fn are_users_enabled(&self) -> bool {
        self.store.with(|store| store.users().is_enabled())
    }

    /// Calls `look` with the state and its position in the log.
    pub(crate) fn look<R>(&self, look: impl FnOnce(&Store, AppliedPosition) -> R) -> R {
        let applied = self.applied.lock(); // no entry is applied meanwhile
        self.store.with(|store| look(store, *applied))
    }
}

/// The state machine. A command is visible in [`PublishedState`] before its reply is returned.
#[derive(Debug)]
pub struct KvMachine {
    published: PublishedState,
    /// The content of the snapshot that the start restores.
    preload: Option<Preload>,
    /// The commit index at the start. Changes of users up to it were logged before.
    replay_end: u64,
}

impl Default for KvMachine {
    fn default() -> Self {
        Self::with_leases(LeaseDeadlines::default())
    }
}

impl KvMachine {
    pub(crate) fn with_leases(leases: LeaseDeadlines) -> Self {
        let store = Shared::new(Store::new(Level::NoHistory), READER_HISTORY_BYTES);
        let purger = Purger::new(store.clone());
        let published = PublishedState {
            store,
            purger,
            leases,
            tokens: Tokens::default(),
            counts: Arc::default(),
            applied: Arc::default(),
        };
        Self { published, preload: None, replay_end: 0 }
    }

    /// An empty machine. It restores the snapshot that `preload` has read without reading it again.
    pub fn with_preload(preload: Option<Preload>) -> Self {
        Self { preload, ..Self::default() }
    }

    /// Takes the thread on which this machine should apply its commands.
    pub fn take_apply_thread(&mut self) -> ApplyThread {
        self.preload.as_mut().map(|preload| std::mem::take(&mut preload.thread)).unwrap_or_default()
    }

    /// Gives the applied logins to `tokens`. Call it before [`published`](Self::published).
    #[must_use]
    pub fn with_tokens(mut self, tokens: Tokens) -> Self {
        self.published.tokens = tokens;
        self
    }

    /// Logs only the changes of users after `commit`, the commit index at the start.
    #[must_use]
    pub const fn replaying_through(mut self, commit: u64) -> Self {
        self.replay_end = commit;
        self
    }

    /// See [`Store::skip_revisions`]. Returns the new revision. No node may use this machine.
    ///
    /// # Errors
    /// The revision would be too high.
    pub fn skip_revisions(&mut self, count: u64) -> Result<i64, TooManyRevisions> {
        self.published.store.skip_revisions(count)?;
        Ok(self.published.store.with(Store::revision))
    }

    /// The published state.
    pub fn published(&self) -> PublishedState {
        self.published.clone()
    }

    /// Applies the command in `data`, the entry at `index` that was appended in `term`.
    ///
    /// # Errors
    /// An entry that is no command. The caller must stop, because skipping the entry would make this member's state
    /// differ from the others' (S1).
    pub(crate) fn apply_entry(
        &self,
        index: u64,
        term: u64,
        data: &Bytes,
        answer: Answer,
    ) -> Result<CommandResult, command::CommandError> {
        let level = self.published.store.with(Store::level);
        let entry = Entry::decode(data.clone(), level, term)?;

        let mut applied = self.published.applied.lock();
        let digest = chain(level, applied.digest, index, data);
        let outcome = match entry {
            Ok(entry) => self.apply_decoded(index, &entry, answer),
            Err(refusal) => Err(refusal.into()),
        };
        *applied = AppliedPosition { index, digest };
        Ok(outcome)
    }

    /// Applies `entry` to the store, which checks the caller's rights (U1), and passes on what has taken effect.
    fn apply_decoded(&self, index: u64, entry: &Entry, answer: Answer) -> CommandResult {
        let PublishedState { store, leases, tokens, counts, .. } = &self.published;
        let is_new_alarm =
            matches!(entry.action, Action::Op(Op::Alarm(_))) && index > self.replay_end;
        let alarms_before = is_new_alarm.then(|| quota::alarms(store));
        let reply = counts.applying(&entry.action, || store.apply_entry(entry, answer))?;

        if let Some(before) = alarms_before {
            alarms::log_changes(&before, &quota::alarms(store));
        }
        match &entry.action {
            Action::Op(op) => leases.applied(op),
            Action::Users(Change::Login { token, issued }) => {
                tokens.logged_in(index, &entry.caller, *token, *issued);
            }
            Action::Users(change) if index > self.replay_end => {
                log_change(index, &entry.caller, change);
            }
            _ => {}
        }
        Ok(reply)
    }
}

impl StateMachine for KvMachine {
    type Output = CommandResult;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<CommandResult, ApplyError> {
        // The caller reads the keys of its answer from the history, when it has memory for them (K8).
        Ok(self.apply_entry(entry.index, entry.term, entry.data, Answer::Unwanted)?)
    }

    fn prefetch(&mut self, upcoming: &mut dyn Iterator<Item = Bytes>) {
        self.published.store.with(|store| store.prefetch(upcoming));
    }

    /// Replies are handed over for a whole batch, so the thread of the connections is woken once for it.
    fn applies_in_batches(&self) -> bool {
        true
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        let digest = self.published.applied.lock().digest;
        Ok(Box::new(View(self.published.store.image(digest))))
    }

    fn restore(&mut self, at: SnapshotId, content: &mut dyn io::Read) -> Result<(), RestoreError> {
        let (mut store, digest) = match self.preload.take().and_then(|preload| preload.finish(at)) {
            Some(read) => read,
            None => Store::read_image(content)?,
        };
        store.raise(self.published.store.with(Store::level)); // the level that `level_changed` has set

        let mut applied = self.published.applied.lock();
        self.published.store.replace(store);
        *applied = AppliedPosition { index: at.index, digest };
        Ok(())
    }

    fn preloads_snapshot(&self) -> bool {
        self.preload.is_some()
    }

    /// Images of equal states are equal (K2), so their hash covers leases, alarms and all of the past that can be read,
    /// too.
    fn fingerprint(&mut self) -> Option<Fingerprint> {
        let no_note = 0; // members compare their states, not the digests of their entries
        let mut image = self.published.store.image(no_note);
        Some(Box::new(move || image.hash().ok()))
    }

    fn size(&self) -> u64 {
        self.published.store.with(quota::snapshot_bytes)
    }

    fn max_level(&self) -> u32 {
        MAX_LEVEL
    }

    fn level_changed(&mut self, level: u32) {
        self.published.store.raise(match level {
            0 => Level::NoHistory,
            1 => Level::History,
            2 => Level::ChangedRanges,
            3 => Level::Users,
            _ => Level::LeaseCheckpoints,
        });
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

/// The content of a snapshot with this state, for a cluster that begins with it.
pub fn snapshot_content(store: Store) -> impl SnapshotView {
    let no_entries = 0;
    View(Shared::new(store, READER_HISTORY_BYTES).image(no_entries))
}

/// The state at one time.
struct View(SharedImage);

impl SnapshotView for View {
    fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        self.0.write_to(to)
    }
}

/// A hash of the previous digest, the index and the entry. It detects mistakes, not attacks.
///
/// Level 0 has FNV-1a, which takes longer than applying an entry of 1 KiB. Later levels have XXH3.
fn chain(level: Level, digest: u64, index: u64, data: &[u8]) -> u64 {
    if level >= Level::History {
        return Xxh3::oneshot(
            [digest, index, Xxh3::oneshot(data)].map(u64::to_le_bytes).as_flattened(),
        );
    }

    let head = digest.to_le_bytes().into_iter().chain(index.to_le_bytes());
    head.chain(data.iter().copied()).fold(0xcbf2_9ce4_8422_2325, |sum, byte| {
        (sum ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[cfg(test)]
mod simulated;

#[cfg(test)]
mod tests;
