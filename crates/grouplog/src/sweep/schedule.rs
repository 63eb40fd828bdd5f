//! When a sweep is due, and which entries it copies.

use std::sync::atomic::Ordering::Relaxed;

use crate::{
    group::LOST,
    journal::{Origin, replay_start},
    shared::Shared,
};

/// The interval between two sweeps is at least this multiple of the size of their tables.
const TABLE_RATIO: u64 = 16;
/// The space amplification above which the oldest entries are copied. An entry is copied again only after twice the
/// live bytes were appended, so the write amplification is at most 1.5.
const SPACE_RATIO: u64 = 3;
/// The estimated bytes that replay reads for a removed group. A sweep is due once the total since the last sweep
/// exceeds both the size of the tables and the minimum.
const REMOVED_BYTES: u64 = 2 << 10;
const MIN_REMOVED_BYTES: u64 = 256 << 10;

/// The parameters of one sweep.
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
    /// The minimum interval between two sweeps, in bytes.
    interval: u64,
    /// The size of the last tables.
    table_bytes: u64,
    /// The bytes that were replayed at the start, plus those that rotations have copied. A sweep with tables resets it.
    replayed: u64,
    /// The bytes that groups had appended and freed when the last sweep with tables began.
    appended: u64,
    freed: u64,
    /// The number of removals at that time.
    removals: u64,
    /// Whether the last sweep has failed to free all segments before its horizon.
    is_stuck: bool,
    /// The total of appended bytes when the last *lap* (a series of rotations on a full disk) began. A new lap needs a
    /// new append. Otherwise rotations would never end, because tables and the unused ends of segments look like
    /// garbage.
    lap_began: Option<u64>,
    /// The lap ends at this record, even if the disk has room earlier, because an ordinary sweep would fill it again.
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

    /// Plans a sweep, if one is due. It copies from at most one interval of the log, which bounds the sweep and the
    /// next replay.
    pub(super) fn begin(&mut self, shared: &Shared) -> Option<Plan> {
        let Shared { journal, counters, .. } = shared;
        let appended = journal.total(Origin::Group);
        let freed = counters.freed.load(Relaxed);
        let used = journal.used();
        let live = counters.live.load(Relaxed);

        let interval = self.interval.max(TABLE_RATIO * self.table_bytes);
        let removals = counters.removals.load(Relaxed);
        let has_removed =
            (removals - self.removals) * REMOVED_BYTES >= self.table_bytes.max(MIN_REMOVED_BYTES);
        let slack = if has_removed { self.table_bytes } else { interval };
        let is_wasteful = used > slack.saturating_mul(2).saturating_add(SPACE_RATIO * live);
        let changed = (self.replayed + appended - self.appended).max(freed - self.freed);
        let is_due = has_removed || changed >= interval || (is_wasteful && !self.is_stuck);

        let should_prepare = is_due || journal.may_be_full();
        let is_full = should_prepare && journal.prepare().is_err_and(|error| error.is_shortage());
        if is_full {
            let is_new_lap = self.lap_began.replace(appended) != Some(appended);
            if is_new_lap {
                self.lap_end = journal.next();
            }
        }

        let is_in_lap = journal.wal.first_index() < self.lap_end;
        let rotation = if is_in_lap { rotation(shared, used, live) } else { None };
        let horizon = match rotation {
            Some((plan, bytes)) => {
                let is_before_replay = plan.horizon <= replay_start(&journal.wal);
                if is_before_replay && (is_full || changed < interval) {
                    self.replayed += bytes;
                    return Some(plan);
                }
                0 // a sweep with tables must first advance the start of replay
            }
            None if is_full => return None,
            None => {
                self.lap_began = None;
                self.lap_end = 0;
                if !is_due {
                    return None;
                }
                if is_wasteful { journal.wal.release_point(interval) } else { 0 }
            }
        };

        self.appended = appended;
        self.freed = freed;
        self.replayed = 0;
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

/// Plans the rotation of the oldest segment, and returns the bytes to copy. `None` if they do not fit, or the log has
/// too little garbage (G5).
fn rotation(shared: &Shared, used: u64, live: u64) -> Option<(Plan, u64)> {
    let journal = &shared.journal;
    let horizon = journal.wal.release_point(1);
    if horizon == 0 {
        return None;
    }
    let copy_bytes = journal.record_bytes as u64 / 2;

    let mut bytes = 0;
    let mut largest = copy_bytes;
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
    // Allow for two more records: one for the unused end of a segment, and one for the margin that `admit` demands.
    let fits = tables + bytes + 2 * largest <= journal.free();
    if bytes > 0 && !(is_worthwhile && fits) {
        return None;
    }
    Some((Plan { horizon, is_rotation: true, copy_bytes }, bytes))
}
