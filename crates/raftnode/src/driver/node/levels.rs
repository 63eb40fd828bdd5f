//! Raises the levels, and publishes them.

use std::sync::Arc;

use oarlock_core::driver::levels;
use oarlock_core::util::hex::Hex;
use oarlock_membership::Levels;

use super::Node;
use crate::log;

impl Node {
    /// Proposes the next levels, on a leader whose members are all connected and can read them (L1).
    pub(super) fn raise_levels(&mut self) {
        if !levels::may_raise(&self.core) {
            return;
        }

        let Self { core, shared, .. } = self;
        let from = core.level_upgrades().applied();
        let connected = shared.connected(&core.configuration().ids());
        let to = levels::raise(core, &mut shared.gate.lock(), shared.config.floor(), |id| {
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
