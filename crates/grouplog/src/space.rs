//! Who may use the last space of a full disk (G5).

use std::sync::atomic::Ordering::Relaxed;

use crate::{Error, journal::Admitted, shared::Shared};

/// What records are for. Each purpose leaves space for those after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Entries, and new groups.
    Growth,
    /// Votes, commit indexes and metadata.
    State,
    /// A sweep's copies.
    Copy,
    /// Snapshot marks, releases and removals.
    Release,
    /// A sweep's tables.
    Table,
}

impl Shared {
    /// Sets space aside for records of `bytes`, until the result is dropped. Call it without the lock of a group, since
    /// it may wait for the disk.
    pub(crate) fn admit(&self, bytes: u64, purpose: Purpose) -> Result<Admitted<'_>, Error> {
        // Enough to copy a segment and to sweep, as far as the log below prepares that much.
        let tables = self.counters.tables.load(Relaxed);
        let reserve = (self.journal.unit_limit + 4 * tables).min(self.journal.max_reserve());
        let tables = tables.min(reserve / 4);
        let floor = match purpose {
            Purpose::Growth => reserve,
            Purpose::State => reserve - reserve / 8,
            Purpose::Copy => 2 * tables,
            Purpose::Release => tables,
            Purpose::Table => 0,
        };
        Ok(self.journal.admit(bytes, floor)?)
    }
}
