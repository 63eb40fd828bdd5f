//! The state that all handles of one log share.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::{Mutex, RwLock};

use crate::{Error, format::Owner, group::Group, journal::Journal};

/// Locks are taken in this order: `groups`, a group's state, the journal's staged records. None of them is held during
/// disk I/O.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) journal: Journal,
    pub(crate) groups: RwLock<Groups>,
    pub(crate) counters: Counters,
}

/// Each group is in one of these maps.
#[derive(Debug)]
pub(crate) struct Groups {
    /// A slot stays here for a moment after its removal.
    pub(crate) slots: BTreeMap<u64, Arc<Slot>>,
    /// The member that was removed last.
    pub(crate) tombstones: BTreeMap<u64, u64>,
}

/// The state of a group's current member. A later member gets a new slot.
#[derive(Debug)]
pub(crate) struct Slot {
    pub(crate) owner: Owner,
    /// `None` after the removal. A change is applied and its record staged under one write lock, so a table that is
    /// staged under this lock reflects exactly the preceding records (G2).
    pub(crate) state: RwLock<Option<Group>>,
    /// Whether a store exists.
    pub(crate) is_open: Mutex<bool>,
}

/// Sizes in bytes.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// The size of the records that hold unreleased entries.
    pub(crate) live: AtomicU64,
    /// The size of the records whose entries have become garbage since the log was opened.
    pub(crate) freed: AtomicU64,
    /// The estimated size of the next sweep's tables.
    pub(crate) tables: AtomicU64,
    /// The number of finished sweeps.
    pub(crate) sweeps: AtomicU64,
    /// The number of groups that were removed since the log was opened.
    pub(crate) removals: AtomicU64,
}

/// Generous estimates of a table's size: its fixed part, without metadata and lists, and each item of a list.
const TABLE_BYTES: u64 = 256;
const ITEM_BYTES: u64 = 8;

/// A group's share of the [`Counters`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    live: u64,
    table: u64,
}

impl Usage {
    pub(crate) const NONE: Self = Self { live: 0, table: 0 };

    pub(crate) const fn of_tombstones(count: u64) -> Self {
        Self { live: 0, table: 64 * count }
    }

    /// The usage of a group, or of its tombstone.
    pub(crate) fn of(group: Option<&Group>) -> Self {
        let Some(group) = group else { return Self::of_tombstones(1) };
        let items = (group.extents.len() + group.terms.len()) as u64;
        Self {
            live: group.live,
            table: TABLE_BYTES + group.metadata.len() as u64 + items * ITEM_BYTES,
        }
    }
}

impl Counters {
    /// Updates the counters after a group's own write.
    pub(crate) fn update(&self, before: Usage, after: Usage) {
        self.relocate(before, after);
        if after.live < before.live {
            self.freed.fetch_add(before.live - after.live, Relaxed);
        }
    }

    /// Updates the counters after a sweep has moved entries. That does not count towards the next sweep.
    pub(crate) fn relocate(&self, before: Usage, after: Usage) {
        self.live.fetch_add(after.live.wrapping_sub(before.live), Relaxed);
        self.tables.fetch_add(after.table.wrapping_sub(before.table), Relaxed);
    }
}

impl Slot {
    pub(crate) fn new(owner: Owner, group: Group) -> Arc<Self> {
        Arc::new(Self { owner, state: RwLock::new(Some(group)), is_open: Mutex::new(false) })
    }

    pub(crate) const fn removed(&self) -> Error {
        Error::Removed { group: self.owner.group, member: self.owner.member }
    }

    /// Reads the group's state.
    pub(crate) fn read<T, E: From<Error>>(
        &self,
        read: impl FnOnce(&Group) -> Result<T, E>,
    ) -> Result<T, E> {
        read(self.state.read().as_ref().ok_or_else(|| self.removed())?)
    }
}
