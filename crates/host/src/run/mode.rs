//! Whether a host runs for real, or in a simulation.

use oarlock_raftnode::hosted::with_seeded_ids;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Threads,
    /// The caller makes every turn, so nothing may wait for one.
    Manual,
}

impl Mode {
    /// Runs `work`, which draws ids. Only those of a simulation follow the program's seed (H2).
    pub(crate) fn with_ids<T>(self, work: impl FnOnce() -> T) -> T {
        if self == Self::Manual { with_seeded_ids(work) } else { work() }
    }
}
