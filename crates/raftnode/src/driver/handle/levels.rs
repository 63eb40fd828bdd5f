//! The methods that report the cluster's levels, and wait for a level.

use std::sync::atomic::Ordering;
use std::time::Duration;

use oarlock_core::{LevelError, LevelStatus};
use oarlock_membership::Levels;

use super::NodeHandle;

/// # Upgrades
impl<R: Send + 'static> NodeHandle<R> {
    /// The levels in force on this node. A level is a cluster-wide feature version. Proposals may use the levels in
    /// force, which never decrease.
    #[must_use]
    pub fn levels(&self) -> Levels {
        self.shared().read(|published| published.cluster.levels())
    }

    /// Whether commands of sessions may be proposed.
    pub(crate) fn has_session_level(&self) -> bool {
        let level = self.shared().session_level.load(Ordering::Relaxed);
        level == 0 || self.levels().machine >= level
    }

    /// The levels, and the members that block a level upgrade; also part of [`status`](Self::status).
    #[must_use]
    pub fn level_status(&self) -> LevelStatus {
        self.shared().level_status()
    }

    /// Waits until a machine level is in force on this node, for at most `timeout`. Call it before a request that needs
    /// that level. If a member blocks a level upgrade, the call fails at once with an error that says so.
    ///
    /// # Errors
    /// [`LevelError`]; nothing was proposed.
    pub fn wait_machine_level(&self, level: u32, timeout: Duration) -> Result<(), LevelError> {
        let shared = self.shared();
        let now = self.levels();
        if now.machine >= level {
            return Ok(());
        }

        let needed = Levels { library: now.library.max(1), machine: level };
        // No member holds back a level upgrade that is in the log already, as after a bootstrap or a restart.
        let is_in_log = shared.gate.lock().level_upgrades().in_log().machine >= level;
        let held_back_by = if is_in_log { Vec::new() } else { shared.held_back_by(needed) };

        if held_back_by.is_empty() {
            let is_reached = shared.wait(timeout, |published| {
                let is_reached = published.cluster.levels().machine >= level;
                (is_reached || published.end.is_some()).then_some(is_reached)
            });
            if is_reached == Some(true) {
                return Ok(());
            }
        }
        Err(LevelError::new(needed, self.levels(), held_back_by))
    }
}
