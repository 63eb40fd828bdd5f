//! Sweeps: the garbage collection that bounds the replay time and the size of the files.
//!
//! A sweep writes a table (a checkpoint) for each group, moves the start of replay to its own start, and frees the
//! segments that no table needs. If much of the files is unused, it first copies the entries of the oldest segments to
//! the end of the log. On a full disk, sweeps without tables do that for one segment at a time.

mod schedule;
mod thread;
pub(crate) use thread::Sweeper;

use std::{
    ops::{Bound, ControlFlow},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use oarlock_logstore::log_scope::Scoped;
use oarlock_wal::Error::{Corrupt, OutOfRange};

use self::schedule::{Plan, Schedule};
use crate::{
    Error,
    format::{Change, Kind, Owner, Span, record},
    group::{Extent, Group, LOST},
    journal::{Journal, Origin, cost, replay_start},
    reader,
    shared::{Shared, Slot, Usage},
    space::Purpose,
    table::encode_table,
};

/// The minimum work of one slice, in bytes written. A sync of any group may have to wait for one slice.
const SLICE_BYTES: u64 = 256 << 10;
/// The maximum number of extents that one step scans while it holds a group's lock.
const STEP_EXTENTS: usize = 4096;

#[derive(Debug)]
pub(crate) struct Sweeps {
    schedule: Schedule,
    running: Option<Sweep>,
}

#[derive(Debug)]
struct Sweep {
    plan: Plan,
    /// The start of replay after this sweep: the sweep's first record, or the old start if it writes no tables.
    start: u64,
    /// The lowest record that a group needs, or `start`.
    keep: u64,
    /// Whether the sweep still copies entries. Cleared when the disk is full.
    copies: bool,
    /// The last group that is finished.
    done: Option<u64>,
    /// The entry index at which copying continues in the current group.
    next_index: u64,
    table_bytes: u64,
    /// The total bytes that the groups had appended at the last slice.
    appended: u64,
}

impl Sweeps {
    pub(crate) const fn new(interval: u64, replayed: u64) -> Self {
        Self { schedule: Schedule::new(interval, replayed), running: None }
    }

    /// Does one slice of a sweep that is running or due. Returns whether there was one.
    pub(crate) fn slice(&mut self, shared: &Shared) -> Result<bool, Error> {
        let journal = &shared.journal;
        journal.check()?;

        let appended = journal.total(Origin::Group);
        if self.running.is_none() {
            self.running =
                self.schedule.begin(shared).map(|plan| Sweep::new(plan, journal, appended));
        }
        let Some(sweep) = &mut self.running else { return Ok(false) };

        // The sweep must keep pace with the appends, or the files would grow while it runs.
        let since = appended - std::mem::replace(&mut sweep.appended, appended);
        let mut bytes = 0;
        while bytes < SLICE_BYTES.min(journal.unit_limit / 4) + since {
            let Some((group, slot)) = next_group(shared, sweep.done) else {
                journal.restart_at(sweep.start, sweep.keep)?;
                shared.counters.sweeps.fetch_add(1, Relaxed);
                self.schedule.finish(sweep.plan, sweep.table_bytes, journal.wal.first_index());
                self.running = None;
                return Ok(true);
            };
            let copied = match slot {
                Some(slot) => sweep.copy(shared, &slot)?,
                None => None,
            };
            bytes += match copied {
                Some(work) => work,
                None => sweep.finish_group(shared, group)?,
            };
        }

        // Sync each slice, or the next group commit would have to sync all slices since the previous one.
        journal.sync()?;
        Ok(true)
    }
}

/// The group with the lowest id above `done`, and its slot unless the group is only a tombstone.
fn next_group(shared: &Shared, done: Option<u64>) -> Option<(u64, Option<Arc<Slot>>)> {
    let range = (done.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
    let groups = shared.groups.read();
    let live = groups.slots.range(range).next().map(|(id, slot)| (*id, Some(Arc::clone(slot))));
    let removed = groups.tombstones.range(range).next().map(|(id, _)| (*id, None));
    drop(groups);
    live.into_iter().chain(removed).min_by_key(|(id, _)| *id)
}

impl Sweep {
    fn new(plan: Plan, journal: &Journal, appended: u64) -> Self {
        let start = if plan.is_rotation { replay_start(&journal.wal) } else { journal.next() };
        Self {
            plan,
            start,
            keep: start,
            copies: plan.horizon > 0,
            done: None,
            next_index: 0,
            table_bytes: 0,
            appended,
        }
    }

    /// Copies the next entries of the group that are in records before the horizon. Returns the work in bytes, or
    /// `None` if nothing is left to copy.
    fn copy(&mut self, shared: &Shared, slot: &Slot) -> Result<Option<u64>, Error> {
        let state = slot.state.read();
        let Some(group) = state.as_ref() else { return Ok(None) };
        if !self.copies || self.next_index.max(group.first) >= group.end {
            return Ok(None);
        }

        let (run, bytes) = self.next_run(group);
        drop(state);
        let Some(&(_, first)) = run.first() else { return Ok(Some(STEP_EXTENTS as u64)) };

        let mut entries = Vec::new();
        for (at, &(number, span)) in run.iter().enumerate() {
            let read = reader::read(&shared.journal, slot.owner, number, span, |entry| {
                entries.push(entry);
                ControlFlow::Continue(())
            });
            match read {
                Ok(_) => {}
                // Drop the damaged record, or it would pin all later segments for ever. Its entries stay unreadable
                // (G4). `OutOfRange` means that a rotation has dropped it before the last restart.
                Err(
                    error
                    @ (Error::Corrupt { .. } | Error::Wal(Corrupt { .. } | OutOfRange { .. })),
                ) => {
                    let group = slot.owner.group;
                    log::error!(
                        logger: Scoped,
                        "entries {} to {} of group {group} are lost: {error}",
                        span.first,
                        span.end - 1
                    );
                    relocate(shared, slot, &run[at..=at], None);
                    self.next_index = first.first;
                    return Ok(Some(bytes));
                }
                Err(error) => return Err(error),
            }
        }

        let (_, data) = record(slot.owner, Change::default(), &entries);
        if cost(&data) > shared.journal.unit_limit {
            return Ok(Some(bytes)); // too large for the current segment size, so it stays until released
        }

        let purpose = if self.plan.is_rotation {
            // Keep the writes small, since the end of a segment stays empty if the next write does not fit there.
            shared.journal.write_from(self.plan.copy_bytes.saturating_sub(cost(&data)))?;
            Purpose::Sweep
        } else {
            Purpose::Copy
        };
        match shared.admit(cost(&data), purpose) {
            Ok(_space) => {
                if !relocate(shared, slot, &run, Some(data)) {
                    // The group has released or replaced some of the entries. Retry the remaining ones.
                    self.next_index = first.first;
                }
            }
            Err(Error::Wal(error)) if error.is_shortage() => self.copies = false,
            Err(error) => return Err(error),
        }
        Ok(Some(bytes))
    }

    /// Advances to the extents for the next copy, which are consecutive, old, and of one term. Returns the record and
    /// the entries of each, and their total size.
    fn next_run(&mut self, group: &Group) -> (Vec<(u64, Span)>, u64) {
        let mut run = Vec::<(u64, Span)>::new();
        let mut bytes = 0;
        let from = group.extent_at(self.next_index.max(group.first));
        for position in (from..group.extents.len()).take(STEP_EXTENTS) {
            let (record, span) = group.place(position);
            let is_old = (LOST + 1..self.plan.horizon).contains(&record);
            let size = group.extents[position].bytes;
            let fits = bytes + u64::from(size) <= self.plan.copy_bytes;
            if run.first().is_some_and(|(_, first)| !is_old || !fits || first.term != span.term) {
                break;
            }

            self.next_index = span.end;
            if is_old {
                run.push((record, span));
                bytes += u64::from(size);
            }
        }
        (run, bytes)
    }

    /// Notes which records a group needs and, except in a rotation, stages its table or its tombstone. Returns the
    /// staged bytes.
    fn finish_group(&mut self, shared: &Shared, group: u64) -> Result<u64, Error> {
        drop(shared.admit(0, Purpose::Sweep)?);

        // A later member must not be created meanwhile. For a removed group, only the map's lock prevents that.
        let groups = shared.groups.read();
        let slot = groups.slots.get(&group).cloned();
        let owner = match &slot {
            Some(slot) => slot.owner,
            None => Owner { group, member: groups.tombstones[&group] },
        };
        let guard = slot.as_ref().map(|slot| slot.state.read());
        let state = guard.as_ref().and_then(|guard| guard.as_ref());
        let _groups = state.is_none().then_some(groups);

        let numbers = state.iter().flat_map(|state| &state.extents).map(|extent| extent.record);
        self.keep = numbers.filter(|record| *record != LOST).fold(self.keep, u64::min);
        self.done = Some(group);
        self.next_index = 0;
        if self.plan.is_rotation {
            return Ok(0);
        }

        let records = match state {
            Some(state) => table_records(owner, state, shared.journal.record_bytes),
            None => vec![(Kind::Remove, Bytes::from(owner.begin()))],
        };

        let bytes = records.iter().map(|(_, data)| cost(data)).sum();
        shared.journal.stage(records, Origin::Sweep);
        self.table_bytes += bytes;
        Ok(bytes)
    }
}

/// The group's table, in fragments of `max_bytes`.
fn table_records(owner: Owner, group: &Group, max_bytes: usize) -> Vec<(Kind, Bytes)> {
    let prefix = owner.begin();
    let mut records: Vec<_> = encode_table(group)
        .chunks(max_bytes)
        .map(|fragment| (Kind::TablePart, Bytes::from([prefix.as_slice(), fragment].concat())))
        .collect();
    if let Some((kind, _)) = records.last_mut() {
        *kind = Kind::Table;
    }
    records
}

/// Stages `copy`, and points the index at it instead of `run`. Without a copy, marks the entries as lost. Returns
/// `false`, and changes nothing, if the group no longer has exactly that run (G2).
fn relocate(shared: &Shared, slot: &Slot, run: &[(u64, Span)], copy: Option<Bytes>) -> bool {
    let mut state = slot.state.write();
    let first = run[0].1.first;
    let Some(group) = state.as_mut().filter(|group| (group.first..group.end).contains(&first))
    else {
        return false;
    };

    let from = group.extent_at(first);
    let extents = from..from + run.len();
    if extents.end > group.extents.len()
        || !extents.clone().map(|at| group.place(at)).eq(run.iter().copied())
    {
        return false;
    }

    let bytes = copy.as_deref().map_or(0, cost);
    let record =
        copy.map_or(LOST, |data| shared.journal.stage([(Kind::Copy, data)], Origin::Sweep));
    let before = Usage::of(Some(group));
    group.relocate(extents, Extent { first, record, bytes: bytes as u32 });
    shared.counters.relocate(before, Usage::of(Some(group)));
    true
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use oarlock_logstore::{LogBatch, LogStore, testing::entries};
    use oarlock_wal::testing::SimDisk;

    use super::*;

    /// A test of the public API cannot place a write between the read and the relocation of a copy.
    #[test]
    fn a_copy_of_entries_that_were_replaced_meanwhile_is_dropped() {
        let wal = oarlock_wal::Options::new().vfs(Arc::new(SimDisk::new())).segment_size(32 << 10);
        let log = crate::Options::new().wal(wal).threads(false).create("/log").expect("empty");
        let mut store = log.create_group(1, 1).expect("new");
        store.append(&LogBatch::of(&entries(1, 3, 1))).expect("no fault");
        let slot = Arc::clone(&log.shared().groups.read().slots[&1]);
        let run = [slot.state.read().as_ref().expect("live").place(0)];
        let (_, copy) = record(slot.owner, Change::default(), &entries(1, 3, 1));
        store.append(&LogBatch::of(&entries(1, 3, 2))).expect("no fault");
        assert!(!relocate(log.shared(), &slot, &run, Some(copy)), "G2");
        assert_eq!(store.reader().entries(1, 4, u64::MAX).expect("readable"), entries(1, 3, 2));
    }
}
