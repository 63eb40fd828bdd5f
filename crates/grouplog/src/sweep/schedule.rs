//! When a sweep is due, and which entries it copies.

use std::sync::atomic::Ordering::Relaxed;

use crate::{group::LOST, journal::Origin, shared::Shared, space::Purpose};

/// Sweeps are this many times as far apart as their tables are large.
const TABLE_RATIO: u64 = 16;
/// The oldest entries are copied only while the records take this many times the space of the live ones. So an entry
/// is copied again only after twice the live bytes were appended, and at most 1.5 bytes are written for each.
const SPACE_RATIO: u64 = 3;

#[derive(Debug)]
pub(super) struct Schedule {
    /// The least distance between two sweeps, in bytes.
    interval: u64,
    /// The size of the last sweep's tables.
    table_bytes: u64,
    /// What the log held beyond the last sweep's start when it was opened, until the next sweep.
    replayed: u64,
    /// The bytes that groups had appended and freed when the last sweep began.
    appended: u64,
    freed: u64,
    /// Set when copying could free no segment, to the bytes freed then.
    stuck_at: Option<u64>,
}

impl Schedule {
    pub(super) const fn new(interval: u64, replayed: u64) -> Self {
        Self { interval, table_bytes: 0, replayed, appended: 0, freed: 0, stuck_at: None }
    }

    /// If a sweep is due, the record before which it copies all entries. That is at most an interval away, which bounds
    /// the sweep, and the next replay.
    pub(super) fn begin(&mut self, shared: &Shared) -> Option<u64> {
        let Shared { journal, counters, .. } = shared;
        let (appended, freed) = (journal.total(Origin::Group), counters.freed.load(Relaxed));
        let (used, live) = (journal.used(), counters.live.load(Relaxed));
        let interval = self.interval.max(TABLE_RATIO * self.table_bytes);
        let horizon = if journal.is_full() {
            // The reserve may suffice for one sweep only, so that has to free a segment (G5).
            if self.stuck_at.replace(freed) == Some(freed) {
                return None;
            }
            let horizon = journal.wal.release_point(1);
            let is_worthwhile = used > live + live / 2 + journal.unit_limit;
            let pinned = Some(bytes_before(shared, horizon)).filter(|_| horizon > 0)?;
            (pinned == 0 || (is_worthwhile && shared.admit(pinned, Purpose::Copy).is_ok()))
                .then_some(horizon)?
        } else {
            let is_wasteful = used > interval.saturating_mul(2).saturating_add(SPACE_RATIO * live);
            let changed = (self.replayed + appended - self.appended).max(freed - self.freed);
            if changed < interval && (!is_wasteful || self.stuck_at.is_some()) {
                return None;
            }
            if is_wasteful { journal.wal.release_point(interval) } else { 0 }
        };
        (self.appended, self.freed, self.replayed) = (appended, freed, 0);
        Some(horizon)
    }

    /// Notes the end of a sweep. One that `is_stuck` has copied, and not freed the segments for which it did.
    pub(super) fn finish(&mut self, table_bytes: u64, is_stuck: bool) {
        (self.table_bytes, self.stuck_at) = (table_bytes, is_stuck.then_some(self.freed));
    }
}

/// The size of the live records before `horizon`.
fn bytes_before(shared: &Shared, horizon: u64) -> u64 {
    let slots: Vec<_> = shared.groups.read().values().cloned().collect();
    let mut bytes = 0;
    for slot in slots {
        let state = slot.state.read();
        let extents = state.iter().flat_map(|group| &group.extents);
        let old = extents.filter(|extent| (LOST + 1..horizon).contains(&{ extent.record }));
        bytes += old.map(|extent| u64::from(extent.bytes)).sum::<u64>();
    }
    bytes
}
