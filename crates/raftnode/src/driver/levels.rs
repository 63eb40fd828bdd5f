//! The levels for callers.

use std::collections::BTreeSet;
use std::time::Duration;

use oarlock_membership::Levels;

use super::handle::NodeHandle;
use super::shared::Shared;
use crate::{HeldBack, LevelError, LevelStatus};

impl<R: Send + 'static> NodeHandle<R> {
    /// The levels in force on this node. Proposals may use them. They never fall.
    #[must_use]
    pub fn levels(&self) -> Levels {
        self.shared().read(|published| published.cluster.levels())
    }

    /// The levels, and the members that keep them from rising; also part of [`status`](Self::status).
    #[must_use]
    pub fn level_status(&self) -> LevelStatus {
        self.shared().level_status()
    }

    /// Waits until a machine level is in force on this node, for at most `timeout`, before a request that needs it. If
    /// a member keeps the cluster from rising, the error says so at once.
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
        let held_back_by = shared.held_back_by(needed);
        if held_back_by.is_empty() {
            let risen = shared.wait(Some(timeout), |published| {
                let risen = published.cluster.levels().machine >= level;
                (risen || published.end.is_some()).then_some(risen)
            });
            if risen == Some(true) {
                return Ok(());
            }
        }
        Err(LevelError { needed, now: self.levels(), held_back_by })
    }
}

impl Shared {
    /// The levels, and the members that keep them from rising.
    pub(super) fn level_status(&self) -> LevelStatus {
        let (now, in_log, reads) = {
            let gate = self.gate.lock();
            (gate.rises().applied(), gate.rises().in_log(), gate.own())
        };
        let held_back_by = if now.covers(reads) { Vec::new() } else { self.held_back_by(reads) };
        LevelStatus { now, in_log, reads, held_back_by }
    }

    /// The members that do not read these levels, or are not connected.
    pub(super) fn held_back_by(&self, needed: Levels) -> Vec<HeldBack> {
        let cluster = self.cluster();
        let members: BTreeSet<u64> = cluster.members().map(|member| member.id).collect();
        let connected = self.connected(&members);
        let gate = self.gate.lock();
        let lacking = gate.lacking(needed, self.id, members, |id| connected.contains(&id));
        lacking.into_iter().map(|(id, reads)| HeldBack { id, reads }).collect()
    }

    /// The members to which this one is connected. Call it before locking the gate, because a transport may hold locks
    /// of its own while it asks for admission.
    pub(super) fn connected(&self, members: &BTreeSet<u64>) -> BTreeSet<u64> {
        let Some(transport) = self.transport.get() else { return BTreeSet::new() };
        members.iter().copied().filter(|id| transport.active_since(*id).is_some()).collect()
    }
}
