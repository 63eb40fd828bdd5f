//! Whether a host runs on its own threads, or is driven by a simulation.

use oarlock_raftnode::hosted::{unix_seconds, with_seeded_ids};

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

    /// The least term of a group that is restored or rescued (V11). A simulation reads no clock.
    pub(crate) fn lowest_term(self) -> u64 {
        if self == Self::Manual { 0 } else { unix_seconds() }
    }
}
