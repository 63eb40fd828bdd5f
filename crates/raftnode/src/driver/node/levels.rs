//! Raises the levels, and publishes them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use oarlock_core::driver::levels;
use oarlock_core::util::hex::Hex;
use oarlock_core::{ChangeMembersError, LevelError};
use oarlock_membership::Levels;
use oarlock_wire::levels::MEMBER_REQUESTS;

use super::Node;
use crate::log;

impl Node {
    pub(super) fn has_request_level(&self) -> bool {
        self.core.cluster().levels().library >= MEMBER_REQUESTS
    }

    /// Proposes the requests that wait for their level, once it is in force (L10). Refuses them at their deadline, or
    /// at once if a member says that it does not read the level.
    pub(super) fn propose_at_level(&mut self, now: Instant) {
        if self.callers.awaiting_level.is_empty() {
            return;
        }

        let levels = self.core.cluster().levels();
        let awaited: BTreeSet<u32> =
            self.callers.awaiting_level.iter().map(|(_, level, _)| *level).collect();
        for library in awaited {
            if library <= levels.library {
                let ready =
                    self.callers.awaiting_level.extract_if(.., |(_, level, _)| *level == library);
                self.core.handle_propose(ready.map(|(forward, ..)| forward));
                continue;
            }

            let needed = Levels { library, ..levels };
            let held_back_by = self.shared.held_back_by(needed);
            let is_blocked = held_back_by.iter().any(|member| member.reads.is_some());
            let error = LevelError::new(needed, levels, held_back_by);
            let refused = self.callers.awaiting_level.extract_if(.., |(_, level, deadline)| {
                let is_hopeless = is_blocked || *deadline <= now;
                *level == library && is_hopeless
            });
            for (forward, ..) in refused {
                self.waiters.members(forward.id, Err(ChangeMembersError::Level(error.clone())));
            }
        }
    }

    /// Proposes the next levels, on a leader whose members are all connected and can read them (L1).
    pub(super) fn raise_levels(&mut self) {
        if !levels::may_raise(&self.core) {
            return;
        }

        let Self { core, shared, .. } = self;
        let from = core.level_upgrades().applied();
        let connected = shared.connected(&core.configuration().ids());
        let to = levels::raise(core, &mut shared.gate.lock(), &shared.config, |id| {
            connected.contains(&id)
        });
        if let Some(to) = to {
            log::debug!(
                id:% = Hex(shared.id), from:%, to:%;
                "every connected member reads level {to}: the cluster rises to it from {from}"
            );
        }
    }

    /// Publishes the levels if they have changed in the log or in its applied part. From then on, they decide which
    /// peers are admitted, and what is sent to them (L2).
    pub(super) fn publish_levels(&mut self) {
        let has_changed = self.last_published.update_level_upgrades(self.core.level_upgrades());
        if !has_changed {
            return;
        }
        self.shared.gate.lock().follow(self.core.level_upgrades());

        let cluster = Arc::clone(self.core.cluster());
        let levels = cluster.levels();
        let before = self.shared.read(|published| published.cluster.levels());
        if levels != before {
            // A new cluster passes through library level 1 on its way to the levels that its members support.
            let is_passing = before == Levels::ZERO
                && levels.library == 1
                && levels != self.shared.gate.lock().own();
            log::log!(
                if is_passing { log::Level::Debug } else { log::Level::Info },
                id:% = Hex(self.shared.id), from:% = before, to:% = levels;
                "the cluster's data format is now level {levels}; only versions that support it can start on this data"
            );
        }

        if levels != before || cluster.history() != self.shared.cluster().history() {
            self.shared.publish(|published| published.cluster = cluster);
        }
    }
}
