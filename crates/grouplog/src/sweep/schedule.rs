//! When a sweep is due, and which entries it copies.

use std::sync::atomic::Ordering::Relaxed;

use crate::{
    group::LOST,
    journal::{Origin, replay_start},
    shared::Shared,
};

/// Sweeps are this many times as far apart as their tables are large.
const TABLE_RATIO: u64 = 16;
/// The oldest entries are copied only while the records take this many times the space of the live ones. So an entry
/// is copied again only after twice the live bytes were appended, and at most 1.5 bytes are written for each.
const SPACE_RATIO: u64 = 3;
/// An estimate of what a removed group leaves for a replay to read. A sweep is due once all removals since the last one
/// have left more than its tables take, and more than the minimum.
const REMOVED_BYTES: u64 = 2 << 10;
const MIN_REMOVED_BYTES: u64 = 256 << 10;

/// What a sweep does.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    /// The entries in records before this one are copied.
    pub(super) horizon: u64,
    /// Set for a *rotation*, which frees the oldest segment of a full disk. That segment lies before the start of
    /// replay, so a rotation needs no tables, and takes about as much space as it frees.
    pub(super) is_rotation: bool,
    /// The size up to which records are merged in a copy.
    pub(super) copy_bytes: u64,
}

#[derive(Debug)]
pub(super) struct Schedule {
    /// The least distance between two sweeps, in bytes.
    interval: u64,
    /// The size of the last tables.
    table_bytes: u64,
    /// What the log held beyond the start of replay when it was opened, and what rotations have added, until the next
    /// tables.
    replayed: u64,
    /// The bytes that groups had appended and freed when the last sweep with tables began.
    appended: u64,
    freed: u64,
    /// The number of removals at that time.
    removals: u64,
    /// Whether the last sweep has copied, and not freed the segments for which it did.
    is_stuck: bool,
    /// A full disk begins a *lap* of rotations, unless no group has appended since the last one began. The bound is
    /// needed since tables and the ends of segments look like space to be freed. These are the bytes appended then.
    lap_began: Option<u64>,
    /// The lap ends at this record. It outlasts the full disk, which an ordinary sweep would only fill again.
    lap_end: u64,
}

impl Schedule {
    pub(super) const fn new(interval: u64, replayed: u64) -> Self {
        Self {
            interval,
            table_bytes: 0,
            replayed,
            appended: 0,
            freed: 0,
            removals: 0,
            is_stuck: false,
            lap_began: None,
            lap_end: 0,
        }
    }

    /// The sweep that is due. Its horizon is at most an interval away, which bounds the sweep, and the next replay.
    pub(super) fn begin(&mut self, shared: &Shared) -> Option<Plan> {
        let Shared { journal, counters, .. } = shared;
        let (appended, freed) = (journal.total(Origin::Group), counters.freed.load(Relaxed));
        let (used, live) = (journal.used(), counters.live.load(Relaxed));
        let interval = self.interval.max(TABLE_RATIO * self.table_bytes);
        let removals = counters.removals.load(Relaxed);
        let has_removed =
            (removals - self.removals) * REMOVED_BYTES >= self.table_bytes.max(MIN_REMOVED_BYTES);
        let slack = if has_removed { self.table_bytes } else { interval };
        let is_wasteful = used > slack.saturating_mul(2).saturating_add(SPACE_RATIO * live);
        let changed = (self.replayed + appended - self.appended).max(freed - self.freed);
        let is_due = has_removed || changed >= interval || (is_wasteful && !self.is_stuck);
        let is_full = (is_due || journal.may_be_full())
            && journal.prepare().is_err_and(|error| error.is_shortage());
        if is_full && self.lap_began.replace(appended) != Some(appended) {
            self.lap_end = journal.next();
        }
        let is_in_lap = journal.wal.first_index() < self.lap_end;
        let horizon = match is_in_lap.then(|| rotation(shared, used, live)).flatten() {
            Some((plan, bytes))
                if plan.horizon <= replay_start(&journal.wal)
                    && (is_full || changed < interval) =>
            {
                self.replayed += bytes;
                return Some(plan);
            }
            Some(_) => 0, // tables move the start of replay first
            None if is_full => return None,
            None => {
                (self.lap_began, self.lap_end) = (None, 0);
                if !is_due {
                    return None;
                }
                if is_wasteful { journal.wal.release_point(interval) } else { 0 }
            }
        };
        (self.appended, self.freed, self.replayed) = (appended, freed, 0);
        self.removals = removals;
        Some(Plan { horizon, is_rotation: false, copy_bytes: journal.record_bytes as u64 })
    }

    /// Notes the end of a sweep, after which the log begins at the record `first`.
    pub(super) fn finish(&mut self, plan: Plan, table_bytes: u64, first: u64) {
        self.is_stuck = first < plan.horizon;
        if !plan.is_rotation {
            self.table_bytes = table_bytes;
        } else if self.is_stuck {
            self.lap_end = 0;
        }
    }
}

/// The rotation of the oldest segment and the bytes that it copies, if these fit and are worth it (G5).
fn rotation(shared: &Shared, used: u64, live: u64) -> Option<(Plan, u64)> {
    let journal = &shared.journal;
    let horizon = Some(journal.wal.release_point(1)).filter(|horizon| *horizon > 0)?;
    let copy_bytes = journal.record_bytes as u64 / 2;
    let (mut bytes, mut largest) = (0, copy_bytes);
    let slots: Vec<_> = shared.groups.read().slots.values().cloned().collect();
    for slot in slots {
        let state = slot.state.read();
        let extents = state.iter().flat_map(|group| &group.extents);
        for extent in extents.filter(|extent| (LOST + 1..horizon).contains(&{ extent.record })) {
            bytes += u64::from(extent.bytes);
            largest = largest.max(extent.bytes.into());
        }
    }
    let is_worthwhile = used > live + live / 2 + journal.unit_limit;
    let needs_tables = horizon > replay_start(&journal.wal);
    let tables = if needs_tables { shared.counters.tables.load(Relaxed) } else { 0 };
    // One copy may not fit at the end of a segment, and admitting the last one asks for as much again.
    let fits = tables + bytes + 2 * largest <= journal.free();
    (bytes == 0 || (is_worthwhile && fits))
        .then_some((Plan { horizon, is_rotation: true, copy_bytes }, bytes))
}
