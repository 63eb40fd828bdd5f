//! Begins comparisons of the members' states, and proposes this member's fingerprint (O30).

use std::sync::atomic::Ordering;
use std::time::Instant;

use oarlock_core::Role;
use oarlock_core::driver::COMPARISON_LEVEL;
use oarlock_wire::{ComparisonStep, Forward, ForwardKind, Payload};

use super::Node;
use crate::driver::state::NodeState;

/// The most attempts to get a fingerprint into the log. After that, the node waits for the next comparison.
const TRIES: u32 = 5;

pub(super) struct Comparisons {
    /// When this node, if it leads then, begins the next comparison.
    next: Instant,
    fingerprint: Option<OwnFingerprint>,
}

impl Comparisons {
    pub(super) fn new(shared: &NodeState) -> Self {
        Self { next: shared.after(shared.config.comparison_interval), fingerprint: None }
    }

    pub(super) const fn begin_at(&mut self, time: Instant) {
        self.next = time;
    }

    /// Whether this member has no fingerprint left to propose.
    pub(super) const fn is_idle(&self) -> bool {
        self.fingerprint.is_none()
    }
}

/// This member's fingerprint of the state at entry `index`, until the log holds it.
#[derive(Clone, Copy, Debug)]
struct OwnFingerprint {
    index: u64,
    value: u64,
    tries: u32,
    due: Instant,
}

impl Node {
    /// Begins a comparison if one is due, this node leads, and the library level supports comparisons. Only a service
    /// compares as a sole member, and only after a command, so that its next replay has a fingerprint to check.
    pub(super) fn begin_comparison(&mut self, now: Instant) {
        let interval = self.shared.config.comparison_interval;
        if interval.is_zero() || now < self.comparisons.next {
            return;
        }
        self.comparisons.next = self.shared.after(interval); // on followers too, which may lead by then

        let is_alone = self.core.cluster().members().count() < 2;
        let is_useful = !is_alone || self.shared.has_uncompared_command.load(Ordering::Relaxed);
        let leads = self.core.vitals().role == Role::Leader;
        let has_level = self.core.rises().applied().library >= COMPARISON_LEVEL;
        if leads && is_useful && has_level {
            self.propose_step(ComparisonStep::Begin);
        }
    }

    pub(super) fn on_fingerprint(&mut self, index: u64, value: u64) {
        self.comparisons.fingerprint =
            Some(OwnFingerprint { index, value, tries: 0, due: self.shared.now() });
    }

    /// Proposes this member's fingerprint until the log holds it, unless the next comparison begins before.
    pub(super) fn propose_fingerprint(&mut self, now: Instant) {
        let Some(own) = self.comparisons.fingerprint.take_if(|own| own.due <= now) else { return };

        let is_missing = self.shared.read(|published| {
            let known = &published.comparison;
            known.index == own.index && !known.answered.contains(&self.shared.id)
        });
        if is_missing && own.tries < TRIES {
            self.propose_step(ComparisonStep::Answer { index: own.index, fingerprint: own.value });
            let due = self.shared.after(self.shared.config.effective_request_timeout());
            self.comparisons.fingerprint =
                Some(OwnFingerprint { tries: own.tries + 1, due, ..own });
        }
    }

    fn propose_step(&mut self, step: ComparisonStep) {
        let id = self.shared.next_id();
        let data = Payload::Comparison { id, step }.encode();
        self.core.handle_propose([Forward { id, kind: ForwardKind::Normal, data, term: 0 }]);
    }
}
