//! Back-pressure, as the node thread has it, with limits that a simulated member often meets.

use oarlock_core::{Busy, Role, StateMachine};

use super::life::Life;

/// Entries that may wait for the state machine before the core keeps the next ones.
const MOST_UNAPPLIED: usize = 8;

/// Writes that may wait for the disk before proposals are refused, and appends dropped.
const MOST_UNSYNCED: usize = 8;

impl<M: StateMachine> Life<M> {
    /// To be called before the core is asked for anything.
    pub(super) fn update_pressure(&mut self) {
        let is_full = self.jobs.len() > MOST_UNAPPLIED;
        self.core.hold_apply(is_full);
        let unsynced = self.writes.len() + self.wrote.len() - self.reported;
        let pressure = if is_full && self.core.vitals().role == Role::Leader {
            Some(Busy::ApplyLag)
        } else {
            (unsynced > MOST_UNSYNCED).then_some(Busy::Unsynced)
        };
        self.core.set_pressure(pressure);
    }
}
