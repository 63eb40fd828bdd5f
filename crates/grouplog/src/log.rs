//! The public handle of the shared log: its groups, its sync and its sweeps.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use oarlock_logstore::Space;
use oarlock_wal::Wal;
use parking_lot::{Mutex, RwLock};

use crate::{
    Error, GroupStore, Options,
    format::{Kind, Owner},
    group::Group,
    journal::{Journal, Origin, cost},
    replay::{Replayed, replay},
    shared::{Counters, Groups, Shared, Slot, Usage},
    space::Purpose,
    sweep::{Sweeper, Sweeps},
};

/// An open log of many groups. Clones are handles to the same log; any number of threads may use them.
///
/// Dropping the last handle and the last [`GroupStore`] closes the log, and only logs an error that occurs. Call
/// [`close`](Self::close) to get that error.
#[derive(Clone, Debug)]
pub struct GroupLog(Arc<Open>);

#[derive(Debug)]
struct Open {
    shared: Arc<Shared>,
    sweeps: Arc<Mutex<Sweeps>>,
    sweeper: Mutex<Option<Sweeper>>,
}

/// The size of the log, and what it has done since it was opened. Sizes are in bytes, and include the headers of
/// records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Groups that exist.
    pub groups: u64,
    /// Groups that were removed. Their tombstones are kept for ever.
    pub tombstones: u64,
    /// The size of the records that hold unreleased entries.
    pub live_bytes: u64,
    /// The part of the files that holds records, live or not.
    pub used_bytes: u64,
    /// The memory used by the groups' indexes, and by the index of the underlying log.
    pub index_bytes: u64,
    /// The size of the records that the groups' own batches have appended.
    pub appended_bytes: u64,
    /// The size of the copied entries and the tables that sweeps (garbage collection) have written.
    pub swept_bytes: u64,
    /// Finished sweeps.
    pub sweeps: u64,
}

impl GroupLog {
    pub(crate) fn new(wal: Wal, options: &Options) -> Result<Self, Error> {
        let Replayed { groups, tombstones, bytes } = replay(&wal)?;

        let counters = Counters::default();
        for (_, group) in &groups {
            counters.update(Usage::NONE, Usage::of(Some(group)));
        }
        counters.update(Usage::NONE, Usage::of_tombstones(tombstones.len() as u64));

        let slots = groups
            .into_iter()
            .map(|(owner, group)| (owner.group, Slot::new(owner, group)))
            .collect();
        let groups = RwLock::new(Groups { slots, tombstones });

        let journal = Journal::new(wal);
        let interval = options.sweep_bytes.max(2 * journal.unit_limit);
        let sweeps = Arc::new(Mutex::new(Sweeps::new(interval, bytes)));
        let shared = Arc::new(Shared { journal, groups, counters });

        let spawn = || Sweeper::spawn(Arc::clone(&shared), Arc::clone(&sweeps));
        let sweeper = options.threads.unwrap_or(true).then(spawn).transpose()?;
        Ok(Self(Arc::new(Open { shared, sweeps, sweeper: Mutex::new(sweeper) })))
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.0.shared
    }

    /// Creates the empty log of `group`, in which this machine is `member`. It is durable after the next sync.
    ///
    /// # Errors
    /// [`Error::Exists`]; [`Error::Removed`] unless `member` is higher than all that were removed from the group; a
    /// full disk, or a poisoned log.
    pub fn create_group(&self, group: u64, member: u64) -> Result<GroupStore, Error> {
        let shared = self.shared();
        let owner = Owner { group, member };
        let record = owner.begin();
        let _space = shared.admit(cost(&record), Purpose::Growth)?;

        let mut groups = shared.groups.write();
        let slot = groups.slots.get(&group);
        if let Some(slot) = slot
            && slot.state.read().is_some()
        {
            return Err(Error::Exists { group, member: slot.owner.member });
        }
        let removed =
            slot.map(|slot| slot.owner.member).or_else(|| groups.tombstones.get(&group).copied());
        if let Some(member) = removed.filter(|last| member <= *last) {
            return Err(Error::Removed { group, member }); // a removed member never returns (G6)
        }

        let before = Usage::of_tombstones(removed.is_some().into());
        shared.journal.stage([(Kind::Create, record.into())], Origin::Group);
        let state = Group::default();
        shared.counters.update(before, Usage::of(Some(&state)));

        let slot = Slot::new(owner, state);
        groups.tombstones.remove(&group);
        groups.slots.insert(group, Arc::clone(&slot));
        GroupStore::new(self.clone(), slot)
    }

    /// The store of an existing group.
    ///
    /// # Errors
    /// [`Error::NotFound`], [`Error::Removed`], or [`Error::InUse`] while the group has another store.
    pub fn open_group(&self, group: u64) -> Result<GroupStore, Error> {
        let slot = self.slot(group)?;
        slot.read(|_| Ok::<_, Error>(()))?;
        GroupStore::new(self.clone(), slot)
    }

    /// Removes a group, and keeps a tombstone of its member. Returns when that is durable. The group's store, if it has
    /// one, fails from now on. Removing a group twice is not an error.
    ///
    /// # Errors
    /// [`Error::NotFound`]; as for [`sync`](Self::sync).
    pub fn remove_group(&self, group: u64) -> Result<(), Error> {
        let shared = self.shared();
        let slot = match self.slot(group) {
            Err(Error::Removed { .. }) => return self.sync(),
            slot => slot?,
        };

        let record = slot.owner.begin();
        let _space = shared.admit(cost(&record), Purpose::Release)?;

        let mut state = slot.state.write();
        if let Some(removed) = state.take() {
            shared.journal.stage([(Kind::Remove, record.into())], Origin::Group);
            shared.counters.update(Usage::of(Some(&removed)), Usage::of(None));
            shared.counters.removals.fetch_add(1, Relaxed);
        }
        drop(state);

        let mut groups = shared.groups.write();
        if groups.slots.get(&group).is_some_and(|current| Arc::ptr_eq(current, &slot)) {
            groups.slots.remove(&group);
            groups.tombstones.insert(group, slot.owner.member);
        }
        drop(groups);

        self.sync()
    }

    fn slot(&self, group: u64) -> Result<Arc<Slot>, Error> {
        let Groups { slots, tombstones } = &*self.shared().groups.read();
        slots.get(&group).cloned().ok_or_else(|| match tombstones.get(&group) {
            Some(&member) => Error::Removed { group, member },
            None => Error::NotFound { group },
        })
    }

    /// The member that was removed from a group last, unless the group exists again.
    #[must_use]
    pub fn tombstone(&self, group: u64) -> Option<u64> {
        match self.slot(group).and_then(|slot| slot.read(|_| Ok(()))) {
            Err(Error::Removed { member, .. }) => Some(member),
            _ => None,
        }
    }

    /// The ids of the groups that exist, ascending.
    #[must_use]
    pub fn groups(&self) -> Vec<u64> {
        let slots = &self.shared().groups.read().slots;
        slots.iter().filter(|(_, slot)| slot.state.read().is_some()).map(|(id, _)| *id).collect()
    }

    /// Makes everything that any group has appended durable. This takes one sync, and one write for each 4 MiB. Callers
    /// that wait at the same time share the sync.
    ///
    /// # Errors
    /// A failed write or sync poisons the log, for all groups, and you have to open it again. If the disk is full,
    /// nothing is lost or acknowledged, and the call is safe to retry.
    pub fn sync(&self) -> Result<(), Error> {
        Ok(self.shared().journal.sync()?)
    }

    /// Checks, without waiting for the disk, that no write or sync of any group or sweep has failed.
    ///
    /// # Errors
    /// The log is poisoned or closed: open it again.
    pub fn check(&self) -> Result<(), Error> {
        Ok(self.shared().journal.check()?)
    }

    /// Runs one slice of a sweep, if a sweep is in progress or due, and returns whether it did. A sweep is the log's
    /// garbage collection: it copies old entries that are still needed, so that their segments can be freed. Only a log
    /// without [threads](Options::threads) needs this: call it between group commits, or until it returns `false`.
    ///
    /// A slice writes 256 KiB more than the groups have appended since the previous slice. A group's table is written
    /// in one piece. It takes about 5 bytes for each batch that the group holds, and the group waits while it is
    /// encoded. Before a sweep, after a start and on a full disk, this prepares segments, to learn whether the disk is
    /// full.
    ///
    /// # Errors
    /// As for [`sync`](Self::sync). The next call continues where this one stopped.
    pub fn sweep(&self) -> Result<bool, Error> {
        self.wal().check_process()?;
        self.0.sweeps.lock().slice(self.shared())
    }

    /// The current statistics. This visits every group.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let Shared { journal, groups, counters, .. } = &**self.shared();
        let mut stats = Stats {
            live_bytes: counters.live.load(Relaxed),
            used_bytes: journal.used(),
            index_bytes: journal.wal.stats().index_bytes,
            appended_bytes: journal.total(Origin::Group),
            swept_bytes: journal.total(Origin::Sweep),
            sweeps: counters.sweeps.load(Relaxed),
            ..Stats::default()
        };

        let Groups { slots, tombstones } = &*groups.read();
        stats.tombstones = tombstones.len() as u64;
        for slot in slots.values() {
            match &*slot.state.read() {
                Some(group) => {
                    stats.groups += 1;
                    stats.index_bytes += group.index_bytes() as u64;
                }
                None => stats.tombstones += 1,
            }
        }
        stats
    }

    /// [`Stats::live_bytes`], without visiting every group.
    #[must_use]
    pub fn live_bytes(&self) -> u64 {
        self.shared().counters.live.load(Relaxed)
    }

    /// [`LogStore::max_batch`](crate::LogStore::max_batch) of every group: a quarter of a segment, since each entry may
    /// need a record of its own.
    #[must_use]
    pub fn max_batch(&self) -> u64 {
        self.shared().journal.unit_limit / 4
    }

    /// How much room the disk has, as each group's reader reports it. The space is reported as low before any append is
    /// refused, provided that segments are prepared in time. It never waits for the disk.
    #[must_use]
    pub fn space(&self) -> Space {
        self.shared().space()
    }

    /// The underlying log, for its statistics, its recovery report and its maintenance. Never append to it, and never
    /// release its entries.
    #[must_use]
    pub fn wal(&self) -> &Wal {
        &self.shared().journal.wal
    }

    /// Makes everything durable, and unlocks the directory. Other handles and stores can only read afterwards.
    ///
    /// # Errors
    /// As for [`sync`](Self::sync). The directory is unlocked all the same.
    pub fn close(self) -> Result<(), Error> {
        self.0.close()
    }
}

impl Open {
    fn close(&self) -> Result<(), Error> {
        self.shared.journal.wal.check_process()?;
        drop(self.sweeper.lock().take());
        Ok(self.shared.journal.close()?)
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        if self.shared.journal.wal.check_process().is_err() {
            return std::mem::forget(self.sweeper.get_mut().take()); // the thread is the opener's
        }

        let was_usable = self.shared.journal.check().is_ok();
        let closed = self.close();
        if was_usable && let Err(error) = closed {
            log::warn!(
                "the log of the groups could not be closed, and is recovered at the next start: {error:?}"
            );
        }
    }
}
