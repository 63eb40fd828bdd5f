//! The methods of [`SimDisk`] for tests: faults, power cuts and inspection.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::fault::{Fault, Planned};
use super::machine::Machine;
use super::outcome::{Unsynced, count, count_by_kind, every_combination};
use super::record::{CrashPoints, Recording, Step};
use super::rot::Rot;
use super::state::{Change, Inode, SECTOR, State, digest};
use super::trace::{Event, Op};

/// A simulated disk, and the machine that uses it. A clone is the same disk.
///
/// [`reboot`](Self::reboot) and [`kill`](Self::kill) return a new machine and end the old one: its files, locks and
/// logs fail from then on, like those of a dead process. Renames work within one directory.
///
/// # Order of calls
///
/// 1. Give a clone to the code under test, as its [`Vfs`](crate::Vfs).
/// 2. Plan a failure with [`fail_nth`](Self::fail_nth) or [`cut_power_after`](Self::cut_power_after), or start to
///    [`record`](Self::record).
/// 3. Run the workload, and [`note`](Self::note) each acknowledgement.
/// 4. [`reboot`](Self::reboot) this disk, or that of each of the [`crash_points`](Self::crash_points), and open the
///    data on the returned disk.
#[derive(Clone, Debug, Default)]
pub struct SimDisk {
    pub(super) shared: Arc<MachineMonitor>,
}

#[derive(Debug, Default)]
pub(super) struct MachineMonitor {
    pub(super) machine: Mutex<Machine>,
    /// Notified when held syncs are released, when a sync begins to wait, and when the machine ends.
    pub(super) changed: Condvar,
}

impl SimDisk {
    /// An empty disk without limits.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    pub(super) fn with(state: State) -> Self {
        let machine = Mutex::new(Machine { state, ..Machine::default() });
        Self { shared: Arc::new(MachineMonitor { machine, changed: Condvar::new() }) }
    }

    pub(super) fn machine(&self) -> MutexGuard<'_, Machine> {
        self.shared.machine.lock()
    }

    fn end(&self, why: &'static str) -> (State, Option<Recording>) {
        let mut machine = self.machine();
        machine.off = Some(why);
        self.shared.changed.notify_all();
        (machine.state.clone(), machine.record.clone())
    }

    /// An independent copy of the disk as it is now, with a machine of its own; this one goes on.
    #[must_use]
    pub fn fork(&self) -> Self {
        Self::with(self.machine().state.clone())
    }

    /// Cuts the power if it is on, and restarts with the part of the unsynced data that `unsynced` keeps, without
    /// limits or faults.
    #[must_use]
    pub fn reboot(&self, unsynced: Unsynced) -> Self {
        Self::with(unsynced.apply_to(&self.end("the power failed").0))
    }

    /// The result of a [`reboot`](Self::reboot) at this moment; this machine continues.
    #[must_use]
    pub fn after(&self, unsynced: Unsynced) -> Self {
        Self::with(unsynced.apply_to(&self.machine().state))
    }

    /// Kills the process. Its locks are released, and all its writes stay, unsynced ones too. A recording continues
    /// with the next process.
    #[must_use]
    pub fn kill(&self) -> Self {
        let (state, record) = self.end("the process was killed");
        let next = Self::with(state);
        next.machine().record = record;
        next
    }

    /// The power fails after `changes` more changes (writes, syncs, names created, renamed or removed).
    pub fn cut_power_after(&self, changes: u64) {
        self.machine().changes_left = Some(changes);
    }

    /// The power fails after `bytes` more bytes are written, even in the middle of a write.
    pub fn cut_power_after_bytes(&self, bytes: usize) {
        self.machine().bytes_left = Some(bytes);
    }

    /// Whether a planned power cut has happened.
    #[must_use]
    pub fn is_off(&self) -> bool {
        self.machine().off.is_some()
    }

    /// Limits the size of all files together, in bytes. A write beyond it is cut short and fails with ENOSPC. Holes
    /// count as written.
    pub fn set_capacity(&self, bytes: Option<usize>) {
        self.machine().capacity = bytes;
    }

    /// The limit that [`set_capacity`](Self::set_capacity) has set.
    #[must_use]
    pub fn capacity(&self) -> Option<usize> {
        self.machine().capacity
    }

    /// Makes the `nth` operation of a kind, counted from the next one, fail once.
    pub fn fail_nth(&self, op: Op, nth: u64, fault: Fault) {
        self.machine().faults.push(Planned {
            op,
            passes: nth.saturating_sub(1),
            forever: false,
            fault,
        });
    }

    /// Makes the `nth` operation of a kind, counted from the next one, and all after it fail.
    pub fn fail_from(&self, op: Op, nth: u64, fault: Fault) {
        self.machine().faults.push(Planned {
            op,
            passes: nth.saturating_sub(1),
            forever: true,
            fault,
        });
    }

    /// Removes planned faults and actions, and the limits on power and space.
    pub fn heal(&self) {
        let mut machine = self.machine();
        machine.faults.clear();
        machine.hook = None;
        (machine.changes_left, machine.bytes_left, machine.capacity) = (None, None, None);
    }

    /// Drops the sectors of failed syncs from the page cache, as Linux may at any time. Reads then show what those
    /// sectors held before.
    pub fn evict(&self) {
        let _ = self.machine().change(Change::Evict); // without power there is no cache
    }

    /// Keeps file syncs from ending until the returned guard is dropped. A waiting sync covers only what was written
    /// before it began.
    pub fn hold_syncs(&self) -> HeldSyncs {
        self.machine().syncs_held = true;
        HeldSyncs { disk: self.clone() }
    }

    /// How many operations of a kind have begun, failed ones included.
    #[must_use]
    pub fn count(&self, op: Op) -> u64 {
        self.machine().counts.get(&op).copied().unwrap_or(0)
    }

    /// All operations, in the order in which they ended.
    #[must_use]
    pub fn trace(&self) -> Vec<Event> {
        self.machine().trace.clone()
    }

    /// Adds a note to the trace and the recording, for events outside the disk, such as "5 was acknowledged".
    pub fn note(&self, note: impl Into<String>) {
        let note = note.into();
        let mut machine = self.machine();
        if let Some(record) = &mut machine.record {
            record.steps.push(Step::Note(note.clone()));
        }
        machine.trace.push(Event::Note(note));
    }

    /// Starts a recording with the present disk, and discards an earlier one.
    pub fn record(&self) {
        let mut machine = self.machine();
        machine.record = Some(Recording { base: machine.state.clone(), steps: Vec::new() });
    }

    /// Every state of the recording, from before the first change to after the last. Without a recording, only the
    /// present state.
    #[must_use]
    pub fn crash_points(&self) -> CrashPoints {
        let machine = self.machine();
        let record = machine.record.clone();
        CrashPoints::new(
            record.unwrap_or_else(|| Recording { base: machine.state.clone(), steps: Vec::new() }),
        )
    }

    /// How many sectors, lengths and names are not synced.
    #[must_use]
    pub fn unsynced(&self) -> usize {
        count(&self.machine().state)
    }

    /// The outcomes of a power cut that are worth testing: everything lost; everything kept; only one item kept, and
    /// only one lost, for up to `each` evenly spread items; and `each` random ones.
    #[must_use]
    pub fn outcomes(&self, each: usize) -> Vec<Unsynced> {
        let count = self.unsynced();
        let mut all = vec![Unsynced::Lost];
        if count == 0 || each == 0 {
            return all; // everything is synced, or the caller wants the worst case only
        }
        all.push(Unsynced::Kept);
        let step = count.div_ceil(each).max(1);
        all.extend((0..count).step_by(step).flat_map(|n| [Unsynced::Only(n), Unsynced::AllBut(n)]));
        all.extend((0..each as u64).map(Unsynced::Random));
        all
    }

    /// As [`outcomes`](Self::outcomes), but complete if possible, and with at most `most` outcomes: every combination
    /// of lost, kept, zeros and garbage; or, if these are too many, every combination of lost and kept. Random ones,
    /// drawn from `seed`, fill the rest.
    #[must_use]
    pub fn every_outcome(&self, most: usize, seed: u64) -> Vec<Unsynced> {
        let (names, sectors) = count_by_kind(&self.machine().state);
        let items = names + sectors;
        if names + 2 * sectors < 16 && 1 << (names + 2 * sectors) <= most {
            return every_combination(&self.machine().state, 4);
        }
        let mut all: Vec<_> = if items < 16 && 2 << items <= most {
            every_combination(&self.machine().state, 2)
        } else {
            self.outcomes((most / 6).max(1))
                .into_iter()
                .filter(|o| !matches!(o, Unsynced::Random(_)))
                .collect()
        };
        let random = most.saturating_sub(all.len()) as u64;
        all.extend((0..random).map(|n| Unsynced::Random(seed.wrapping_add(n))));
        all
    }

    /// A digest of the names and contents, as a read sees them, of the files that `which` selects. Different disks have
    /// different digests, unless the 64-bit hashes collide.
    #[must_use]
    pub fn digest(&self, which: impl Fn(&Path) -> bool) -> u64 {
        digest(&self.machine().state, which)
    }

    /// The size of all files that have a name or are open, in bytes. [`set_capacity`](Self::set_capacity) limits it.
    #[must_use]
    pub fn used(&self) -> usize {
        self.machine().used()
    }

    /// The contents of a file as a read sees them; `None` if it does not exist. Also works while the power is off.
    #[must_use]
    pub fn contents(&self, path: impl AsRef<Path>) -> Option<Vec<u8>> {
        let machine = self.machine();
        let id = machine.state.file(path.as_ref().parent()?, path.as_ref().file_name()?)?;
        machine.state.files.get(&id).map(|f| f.live.to_vec())
    }

    /// Simulates damage: changes a file's contents durably, unnoticed by its users. Returns whether the file exists.
    pub fn tamper(&self, path: impl AsRef<Path>, change: impl FnOnce(&mut Vec<u8>)) -> bool {
        let Some(mut bytes) = self.contents(&path) else { return false };
        change(&mut bytes);
        let mut machine = self.machine();
        let (parent, name) = (path.as_ref().parent(), path.as_ref().file_name());
        let Some(id) = parent.zip(name).and_then(|(dir, name)| machine.state.file(dir, name))
        else {
            return false;
        };
        machine.state.files.insert(id, Inode::settled(bytes));
        true
    }

    /// Simulates a bad sector: reads of the 512 bytes around `offset` fail with EIO until they are overwritten, also
    /// after a reboot. A view fails too, where a real map would raise `SIGBUS`. Returns whether the file exists.
    pub fn make_unreadable(&self, path: impl AsRef<Path>, offset: usize) -> bool {
        let (path, state) = (path.as_ref(), &mut self.machine().state);
        let id = path.parent().zip(path.file_name()).and_then(|(dir, name)| state.file(dir, name));
        let Some(file) = id.and_then(|id| state.files.get_mut(&id)) else { return false };
        file.unreadable.insert(offset / SECTOR);
        true
    }

    /// Simulates damage: changes one synced sector of a file that `which` selects. `seed` decides which sector and how.
    /// Skips sectors of zeros, because most of them are reserved space. `None` if there is no other sector.
    pub fn rot(&self, seed: u64, which: impl Fn(&Path) -> bool) -> Option<Rot> {
        self.machine().state.rot(seed, which)
    }
}

/// Keeps file syncs from ending while it lives. See [`SimDisk::hold_syncs`].
#[derive(Debug)]
#[must_use = "dropping the guard lets the syncs end"]
pub struct HeldSyncs {
    disk: SimDisk,
}

impl HeldSyncs {
    /// Waits until `count` syncs are waiting, for at most `limit`. Returns whether they are.
    #[must_use]
    pub fn wait_for(&self, count: usize, limit: Duration) -> bool {
        let deadline = Instant::now() + limit;
        let mut machine = self.disk.machine();
        while machine.syncs_waiting < count {
            if self.disk.shared.changed.wait_until(&mut machine, deadline).timed_out() {
                return machine.syncs_waiting >= count;
            }
        }
        true
    }
}

impl Drop for HeldSyncs {
    fn drop(&mut self) {
        self.disk.machine().syncs_held = false;
        self.disk.shared.changed.notify_all();
    }
}
