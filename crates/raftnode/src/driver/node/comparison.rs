//! Begins comparisons of the members' states, and proposes this member's fingerprint (O30).

use std::sync::atomic::Ordering;
use std::time::Instant;

use oarlock_core::Role;
use oarlock_core::driver::Hashes;
use oarlock_wire::{ComparisonStep, Forward, ForwardKind, Payload};

use super::Node;
use crate::driver::state::NodeState;
use crate::driver::state::service::ServiceWatch;

/// The most attempts to get a fingerprint into the log. After that, the node waits for the next comparison.
const TRIES: u32 = 5;

/// The election timeouts between two attempts of a differing leader to hand over. Each blocks proposals for up to one.
const HANDOVER_PAUSE: u32 = 10;

pub(super) struct Comparisons {
    /// When this node, if it leads then, begins the next comparison.
    next: Instant,
    /// When this node may next ask for one out of turn.
    next_request: Instant,
    next_handover: Instant,
    fingerprint: Option<OwnFingerprint>,
}

impl Comparisons {
    pub(super) fn new(shared: &NodeState) -> Self {
        let next = shared.after(shared.config.comparison_interval);
        Self { next, next_request: shared.now(), next_handover: shared.now(), fingerprint: None }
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
    value: Hashes,
    tries: u32,
    due: Instant,
}

impl Node {
    /// Begins a comparison if one is due and this node leads. Only a service compares as a sole member, and only after
    /// a command, so that its next replay has a fingerprint to check.
    pub(super) fn begin_comparison(&mut self, now: Instant) {
        let interval = self.shared.config.comparison_interval;
        if interval.is_zero() || now < self.comparisons.next {
            return;
        }
        self.comparisons.next = self.shared.after(interval); // on followers too, which may lead by then

        let is_alone = self.core.cluster().members().count() < 2;
        let service = self.shared.service.as_ref();
        let is_useful = !is_alone
            || service
                .is_some_and(|service| service.has_uncompared_command.load(Ordering::Relaxed));
        let leads = self.core.vitals().role == Role::Leader;
        if leads && is_useful {
            self.propose_step(ComparisonStep::Begin);
        }
    }

    /// Asks for a comparison before a graceful stop, if no hash in the log covers a service's last command (V14).
    /// Returns the index of that command.
    pub(super) fn begin_last_comparison(&mut self) -> Option<u64> {
        let command = self.shared.service.as_ref()?.last_command();
        let can_compare =
            !self.shared.config.comparison_interval.is_zero() && self.core.vitals().leader != 0;
        if !can_compare || !self.lacks_hash(command) {
            return None;
        }

        self.propose_step(ComparisonStep::Begin);
        Some(command)
    }

    pub(super) fn lacks_hash(&self, index: u64) -> bool {
        self.shared.service.as_ref().is_some_and(|service| service.lacks_hash(index))
    }

    /// Asks for the comparison that a service wants, and hands the leadership over if its state differs (V13).
    pub(super) fn attend_to_service(&mut self, now: Instant) {
        let Some(service) = &self.shared.service else { return };
        let is_wanted = service.wants_comparison.load(Ordering::Relaxed);
        let vitals = self.core.vitals();
        service.follow_term(vitals.term);
        if vitals.role != Role::Leader {
            self.comparisons.next_handover = now;
        }

        let differs = service.state().is_some_and(|state| state.differs());
        self.core.set_state_differs(differs);

        let leads = vitals.role == Role::Leader && !self.core.is_transferring();
        if leads && differs && now >= self.comparisons.next_handover {
            // A member that is named says that it cannot lead only once it has tested its hash.
            let found = self.shared.read(|published| published.comparison.difference.clone());
            let named = found.unwrap_or_default().members;
            if self.core.hand_over_to(|id| !named.contains(&id)) {
                self.comparisons.next_handover =
                    self.shared.after(self.shared.config.election_timeout() * HANDOVER_PAUSE);
            }
        }

        if is_wanted && vitals.leader != 0 && now >= self.comparisons.next_request {
            self.comparisons.next_request =
                self.shared.after(self.shared.config.effective_request_timeout());
            self.propose_step(ComparisonStep::Begin);
        }
    }

    pub(super) fn on_fingerprint(&mut self, index: u64, value: Hashes) {
        self.comparisons.fingerprint =
            Some(OwnFingerprint { index, value, tries: 0, due: self.shared.now() });
    }

    /// Proposes this member's fingerprint until the log holds it, unless the next comparison begins before. A member
    /// that stops needs it for its replay even then, since members that stop together each begin one.
    pub(super) fn propose_fingerprint(&mut self, now: Instant) {
        let Some(own) = self.comparisons.fingerprint.take_if(|own| own.due <= now) else { return };

        let is_missing = self.shared.read(|published| {
            let known = &published.comparison;
            known.index == own.index && !known.answered.contains(&self.shared.id)
        });
        let is_last = self.ending.last_hash.is_some() && self.lacks_hash(own.index);
        if (is_missing || is_last) && own.tries < TRIES {
            let service = self.shared.service.as_deref();
            let decides_in =
                self.core.leads_in().filter(|_| service.is_some_and(ServiceWatch::may_decide));
            let Hashes { ordered: fingerprint, unordered } = own.value;
            let index = own.index;
            self.propose_step(ComparisonStep::Answer { index, fingerprint, unordered, decides_in });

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
