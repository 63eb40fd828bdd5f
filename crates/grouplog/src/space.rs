//! Admission control for a nearly full disk (G5).

use std::sync::atomic::Ordering::Relaxed;

use oarlock_logstore::Space;

use crate::{Error, journal::Admitted, shared::Shared};

/// The purpose of a write, in ascending priority. Each purpose leaves space free for the later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The copies of an ordinary sweep, which may end before it has emptied any segment.
    Copy,
    /// Entries, and new groups.
    Growth,
    /// Votes, commit indexes and metadata.
    State,
    /// Snapshot marks, releases and removals.
    Release,
    /// Tables, and the copies of a rotation, which will free a segment.
    Sweep,
}

impl Shared {
    /// Reports `Low` as soon as a segment cannot be prepared, when two segments are left. Both thresholds are above the
    /// reserve, so that entries in flight and the first entries of new leaders are still admitted.
    pub(crate) fn space(&self) -> Space {
        let reserve = self.journal.reserve();
        match self.journal.free_on_full_disk() {
            Some(free) if free < reserve + reserve / 8 => Space::Exhausted,
            Some(free) if free < reserve + reserve / 3 => Space::Low,
            _ => Space::Enough,
        }
    }

    /// Reserves `bytes` for records, until the result is dropped. Do not hold a group's lock, since the call may wait
    /// for the disk.
    pub(crate) fn admit(&self, bytes: u64, purpose: Purpose) -> Result<Admitted<'_>, Error> {
        let reserve = self.journal.reserve();
        let tables = self.counters.tables.load(Relaxed);
        // As the disk fills, copies are refused first, then entries, then votes, and last releases (G5).
        let floor = match purpose {
            Purpose::Copy => reserve + tables,
            Purpose::Growth => reserve,
            Purpose::State => reserve - reserve / 8,
            Purpose::Release => tables.min(reserve / 4),
            Purpose::Sweep => 0,
        };
        Ok(self.journal.admit(bytes, floor)?)
    }
}
