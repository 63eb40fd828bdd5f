//! The store: keys with their history, leases, alarms and users, and the one place where they change.

use oarlock_auth::Users;

use self::{
    alarm::Alarms, changed_ranges::ChangedRanges, judge::LeaseAccessCache, lease::Leases,
    txn::Write,
};
use crate::{
    Refusal,
    pb::{AlarmMember, DeleteRangeResponse, PutResponse, TxnResponse, command::Op},
    table::{Size, Table},
};

pub(crate) mod alarm;
pub(crate) mod changed_ranges;
pub(crate) mod changes;
pub(crate) mod checkpoint;
pub(crate) mod hash;
pub(crate) mod judge;
pub(crate) mod lease;
mod prefetch;
pub(crate) mod proto_len;
pub(crate) mod read;
mod sorted;
pub(crate) mod txn;

/// How many compacted events a command frees for each of its changes. It is more than a change adds, so that the
/// backlog shrinks.
const PURGED_BY_CHANGE: usize = 16;

/// At most this many changes of one command free compacted events, so that freeing adds little to the time for which a
/// large deletion holds the store.
const MAX_PURGING_CHANGES: u64 = 64;

/// The changes of the compacted revision stay readable only if they replaced at most this many bytes. So a large
/// deletion is freed when its own revision is compacted. Otherwise a full store, which takes no later write, could not
/// be emptied.
const KEPT_BY_COMPACTED: u64 = 64 << 10;

/// Decides the meaning of commands, and the format of images. A cluster of different versions stays at the level that
/// all of them know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Level {
    /// The lowest level, without history: every revision but the latest counts as compacted.
    NoHistory = 0,
    /// As in etcd: revisions can be read and watched until they are compacted.
    #[default]
    History = 1,
    /// As `History`. Images also say which keys a large compacted revision changed, so that watches of other keys can
    /// begin there in a store that was read from an image.
    ChangedRanges = 2,
    /// As `ChangedRanges`, with users and roles.
    Users = 3,
    /// As `Users`, with [checkpoints](crate::Checkpoint) of the remaining time of leases.
    LeaseCheckpoints = 4,
}

/// Whether a caller waits for the answer. A command's effect, and whether it is refused, do not depend on this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Answer {
    /// The whole answer is built.
    Wanted,
    /// The answer omits keys and values, because gathering them can take longer than the change.
    Unwanted,
}

/// The answer to a command that took effect. Headers hold only the revision.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Reply {
    /// The response to a put.
    Put(PutResponse),
    /// The response to a delete.
    DeleteRange(DeleteRangeResponse),
    /// The response to a transaction.
    Txn(TxnResponse),
    /// The revision after a compaction, a grant, a revocation, a checkpoint or a change of users.
    Done(i64),
    /// The response to raising or clearing an alarm: the store's revision, and that alarm. The alarm is `None` if the
    /// command named no valid alarm, or cleared one that was not raised.
    Alarm(i64, Option<AlarmMember>),
}

impl Reply {
    /// The latest revision after the command.
    #[must_use]
    pub fn revision(&self) -> i64 {
        let header = match self {
            Self::Put(answer) => &answer.header,
            Self::DeleteRange(answer) => &answer.header,
            Self::Txn(answer) => &answer.header,
            Self::Done(revision) | Self::Alarm(revision, _) => return *revision,
        };
        header.as_ref().map_or(0, |header| header.revision)
    }
}

/// etcd's data model as a value: the same commands in the same order give the same state, answers and refusals
/// everywhere.
///
/// It reads no clock, draws no random numbers, and starts no thread.
#[derive(Debug)]
pub struct Store {
    pub(crate) table: Table,
    pub(crate) leases: Leases,
    pub(crate) alarms: Alarms,
    pub(crate) users: Users,
    lease_access: LeaseAccessCache,
    pub(crate) level: Level,
    pub(crate) revision: i64,
    /// The first revision that can be read; -1 if nothing was ever compacted, as in etcd.
    pub(crate) compacted: i64,
    /// The first revision whose changes can be read. The store has all of these changes, and the state before them.
    pub(crate) first_change: i64,
    /// The keys that the compacted revision changed, if it is before `first_change` and they are known.
    pub(crate) changed_ranges: ChangedRanges,
    /// The first revision whose changes a reader still needs; `i64::MAX` if there is none.
    pinned: i64,
}

impl Default for Store {
    fn default() -> Self {
        Self::new(Level::default())
    }
}

impl Store {
    /// An empty store at revision 1: the first change makes revision 2, as in etcd.
    #[must_use]
    pub fn new(level: Level) -> Self {
        Self {
            table: Table::default(),
            leases: Leases::default(),
            alarms: Alarms::default(),
            users: Users::default(),
            lease_access: LeaseAccessCache::default(),
            level,
            revision: 1,
            compacted: -1,
            first_change: -1,
            changed_ranges: ChangedRanges::default(),
            pinned: i64::MAX,
        }
    }

    /// The store's level, which decides the meaning of commands.
    #[must_use]
    pub fn level(&self) -> Level {
        self.level
    }

    /// Raises the level. A lower level than the present one is ignored, because data of the present level may exist.
    pub fn raise(&mut self, level: Level) {
        if self.level == Level::NoHistory && level > self.level {
            self.forget_history(); // a member that was restored from an image has no history
        }
        if self.level < Level::ChangedRanges && level > self.level {
            self.changed_ranges = ChangedRanges::default(); // nor does it have these
        }
        self.level = self.level.max(level);
    }

    /// The revision of the latest change.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The first revision that can be read; -1 if nothing was ever compacted.
    #[must_use]
    pub fn compacted(&self) -> i64 {
        self.compacted
    }

    /// How much the store holds.
    #[must_use]
    pub fn size(&self) -> Size {
        self.table.size
    }

    /// A 64-bit hash of the live keys, leases, alarms and users, independent of the keys' history. Compare it between
    /// copies that have applied the same commands. Equal revisions are not enough, because only changes of keys raise
    /// the revision. To compare at a revision, use [`hash`](Self::hash).
    #[must_use]
    pub fn digest(&self) -> u64 {
        let parts =
            [self.table.digest, self.leases.digest(), self.alarms.digest(), self.users.digest()];
        parts.into_iter().fold(0, u64::wrapping_add)
    }

    /// Carries out the command `op` without checking permissions. For those checks, see
    /// [`apply_entry`](Self::apply_entry).
    ///
    /// The caller makes the checks that need no state, such as [`check_put`](crate::check_put), before a command enters
    /// the log.
    ///
    /// # Errors
    /// The refusal of a command that has no effect.
    pub fn apply(&mut self, op: &Op, answer: Answer) -> Result<Reply, Refusal> {
        let needs_history = !matches!(op, Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_));
        if self.level == Level::NoHistory && needs_history {
            return Err(Refusal::LevelTooLow);
        }
        self.alarms.allow(op)?;

        let history_bytes = self.table.size.history_bytes;
        let events = self.table.events.next();
        let reply = match op {
            Op::Compaction(compaction) => {
                self.compact(compaction.revision)?;
                Reply::Done(self.revision)
            }
            Op::Grant(grant) => {
                self.leases.grant(grant, self.level)?;
                Reply::Done(self.revision)
            }
            Op::Alarm(change) => Reply::Alarm(self.revision, self.alarms.change(change)),
            Op::Put(put) => Reply::Put(Write::new(self, answer).put(put)?),
            Op::DeleteRange(delete) => {
                Reply::DeleteRange(Write::new(self, answer).delete_range(delete))
            }
            Op::Txn(txn) => Reply::Txn(Write::new(self, answer).txn(txn)?),
            Op::Revoke(revoke) => Reply::Done(Write::new(self, answer).revoke(revoke.id)?),
        };

        if self.level == Level::NoHistory {
            self.keep_latest(self.table.size.history_bytes.saturating_sub(history_bytes));
        }
        let changes = (self.table.events.next() - events).clamp(1, MAX_PURGING_CHANGES);
        self.purge(PURGED_BY_CHANGE * changes as usize);
        Ok(reply)
    }

    /// Makes `revision` the first that can be read. Its changes stay readable, unless they exceed
    /// [`KEPT_BY_COMPACTED`].
    fn compact(&mut self, revision: i64) -> Result<(), Refusal> {
        if revision <= self.compacted {
            return Err(Refusal::Compacted);
        }
        if revision > self.revision {
            return Err(Refusal::FutureRevision);
        }

        let is_much = self.table.replaces_more(revision, KEPT_BY_COMPACTED);
        let changes = self.table.changes_since(revision, 0);
        let dropped = changes.take_while(|change| is_much && change.modified == revision);
        let dropped_keys = dropped.map(|change| &*self.table.keys[change.key].name);
        self.changed_ranges = ChangedRanges::new(dropped_keys);

        self.compacted = revision;
        self.first_change = self.first_change.max(revision + i64::from(is_much));
        Ok(())
    }

    /// Compacts up to the latest revision, after a command that replaced or deleted `replaced` bytes. Up to
    /// [`KEPT_BY_COMPACTED`], the revision's changes stay readable, so that a watch can begin with them.
    fn keep_latest(&mut self, replaced: u64) {
        let first_change = self.first_change.max(self.revision);
        self.forget_history();
        if replaced <= KEPT_BY_COMPACTED && self.revision > 1 {
            self.first_change = first_change;
        }
    }

    /// Compacts up to the latest revision, including the changes of that revision.
    pub(crate) fn forget_history(&mut self) {
        if self.revision > 1 {
            self.changed_ranges = ChangedRanges::default();
            self.compacted = self.revision;
            self.first_change = self.revision + 1;
        }
    }

    /// Frees the memory of at most `events` compacted changes. Returns whether nothing is left to free.
    ///
    /// Calling this is optional, because each command frees a little. Call it while the store is idle. It affects no
    /// read.
    pub fn purge(&mut self, events: usize) -> bool {
        let is_purged = self.table.purge(self.first_change.min(self.pinned), events);
        let is_counted =
            self.pinned >= self.first_change || self.table.count_pinned(self.first_change, events);
        is_purged && is_counted
    }

    /// Keeps the changes from `revision` on, and the versions that they replaced, even if they are compacted;
    /// `i64::MAX` keeps nothing. Returns the bytes that the pin keeps, or 0 while older changes are not freed yet.
    pub(crate) fn pin(&mut self, revision: i64) -> u64 {
        self.pinned = revision;
        let is_purged = self.table.is_purged(revision.min(self.first_change));
        if is_purged { self.table.size.pinned_bytes } else { 0 }
    }
}
