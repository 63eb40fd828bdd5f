//! Whether a host runs on its own threads, or is driven by a simulation.

use oarlock_raftnode::hosted::with_seeded_ids;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Threads,
    /// The caller drives all work, so no call may block to wait for other work.
    Manual,
}

impl Mode {
    /// Runs `work`, which generates random ids. The ids depend on the program's seed only in a simulation (H2).
    pub(crate) fn with_ids<T>(self, work: impl FnOnce() -> T) -> T {
        if self == Self::Manual { with_seeded_ids(work) } else { work() }
    }
}
