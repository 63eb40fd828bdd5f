//! Begins comparisons of the members' states (O30).

use std::time::Instant;

use oarlock_core::Role;
use oarlock_core::driver::{COMPARISON_LEVEL, after};
use oarlock_wire::ComparisonStep;

use super::Node;
use crate::driver::apply::fingerprint::step;

impl Node {
    /// Begins a comparison when one is due, on a leader of several members that know such entries.
    pub(super) fn begin_comparison(&mut self, now: Instant) {
        let interval = self.shared.config.comparison_interval;
        if interval.is_zero() || now < self.next_comparison {
            return;
        }
        self.next_comparison = after(interval); // also on followers, so that a change of leaders delays nothing
        let is_alone = self.core.cluster().members().count() < 2;
        if self.core.vitals().role != Role::Leader
            || is_alone
            || self.core.rises().applied().library < COMPARISON_LEVEL
        {
            return;
        }
        self.core.handle_propose([step(&self.shared, ComparisonStep::Begin)]);
    }
}
