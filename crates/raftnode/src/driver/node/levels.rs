//! Raises the levels, publishes them, and warns while they leave the peer port open.

use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_core::driver::levels;
use oarlock_core::util::hex::Hex;
use oarlock_membership::Levels;
use oarlock_wire::levels::SECRET;

use super::Node;
use crate::log;

/// How long a cluster with a leader may lack its secret before a member says so. Founders seldom start further apart.
pub(super) const OPEN_PORT_GRACE: Duration = Duration::from_secs(10);
/// The pause before that warning is repeated.
const OPEN_PORT_REMINDER: Duration = Duration::from_hours(1);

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

    /// Names the members that keep the cluster from having a secret, if this member's port needs one (M27).
    pub(super) fn warn_of_open_port(&mut self, now: Instant) {
        if now < self.checks_port_at || self.core.level_upgrades().in_log().library >= SECRET {
            return;
        }
        self.checks_port_at = now + OPEN_PORT_GRACE;

        let shared = &self.shared;
        let vitals = self.core.vitals();
        let is_current = vitals.leader != 0 && self.core.cluster().member(shared.id).is_some();
        let is_plain = shared.transport.get().is_some_and(|it| it.accepts_anonymous());
        if !is_current || !is_plain {
            return;
        }

        let held_back_by = shared.held_back_by(Levels::new(SECRET, 0));
        let causes = held_back_by.iter().map(|member| {
            let name = shared.member_label(member.id);
            match member.reads {
                Some(reads) => format!("member {name} reads up to level {reads}"),
                None => format!("member {name} is not connected"),
            }
        });
        let causes = causes.collect::<Vec<_>>().join(", ");
        if !causes.is_empty() {
            self.checks_port_at = now + OPEN_PORT_REMINDER;
            log::warn!(
                id:% = Hex(shared.id);
                "any process that reaches the peer port can read and change the data, because the cluster has no \
                 secret below library level {SECRET}: {causes}. Start, upgrade or remove these members, and lift \
                 their caps (--max-levels, Config::max_levels or max_version), or use TLS with a CA"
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
