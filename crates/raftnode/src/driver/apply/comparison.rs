//! The apply loop's part in comparisons of the members' states (O30).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use oarlock_core::Difference;
use oarlock_core::driver::Hashes;
use oarlock_core::util::hex::{Hex, HexList};
use oarlock_membership::Cluster;
use oarlock_wire::ComparisonStep;

use super::handoff::{Apply, ApplyQueue};
use crate::driver::state::NodeState;
use crate::driver::state::service::Authority;
use crate::log;

/// A comparison for which the state machine is to give a fingerprint.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FingerprintRequest {
    /// The index of the entry that began the comparison.
    pub(crate) index: u64,
    /// The machine's level at this entry. It may have been upgraded since, without a step between.
    pub(crate) machine_level: u32,
    /// Whether the entry is replayed, and the state is compared with the one before the start.
    pub(crate) is_replay: bool,
}

impl<R> ApplyQueue<R> {
    /// Handles a step of a comparison, which the member `by` proposed in the entry that was pulled last.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn compare(&mut self, by: u64, step: ComparisonStep) {
        let index = self.applier.index();
        let term = self.applier.term();
        let machine_level = self.machine_level;
        let request = FingerprintRequest { index, machine_level, is_replay: false };

        if matches!(step, ComparisonStep::Begin) {
            self.judge_by_leader(); // the comparison before gets no more answers
            self.deciding_leader = None;
            if let Some(service) = &self.shared.service {
                service.has_uncompared_command.store(false, Ordering::Relaxed);
                service.wants_comparison.fetch_and(index <= self.compared, Ordering::Relaxed);
            }
            if let Some(check) = self.replay_check.as_mut().filter(|check| check.index == index) {
                check.cluster = Cluster::clone(&self.applier.members().cluster);
                self.replay_request = Some(FingerprintRequest { is_replay: true, ..request });
            }
        }
        if let ComparisonStep::Answer { index, unordered: Some(_), .. } = step
            && let Some(service) = self.shared.service.as_ref().filter(|_| by == self.shared.id)
        {
            service.settle_hash(index);
        }
        if index <= self.compared {
            return;
        }

        let mut is_order = self.fingerprints.are_equal_but_for_order(); // a new comparison forgets the answers
        let found = match step {
            ComparisonStep::Begin => {
                if index > self.applier.state_applied() {
                    self.fingerprint_request = Some(request);
                }
                self.fingerprints.begin(index, term, &self.applier.members().cluster)
            }
            ComparisonStep::Answer { index, fingerprint, unordered, decides_in } => {
                if let Some(term) = decides_in.filter(|_| index == self.fingerprints.known().index)
                {
                    self.deciding_leader = Some((by, term));
                }
                let found =
                    self.fingerprints.add(index, by, Hashes { ordered: fingerprint, unordered });
                is_order = self.fingerprints.are_equal_but_for_order();
                found
            }
            _ => None,
        };

        self.publish_comparison();
        if let Some(difference) = found {
            report(&self.shared, &difference, is_order);
        }
        if let Some(service) = &self.shared.service
            && let Some(own) = self.fingerprints.of(self.shared.id)
            && let Some(agrees) = self.fingerprints.is_of_majority(own)
        {
            service.judge(self.fingerprints.known().index, Authority::Majority, agrees);
        }
        if self.fingerprints.is_complete() {
            self.judge_by_leader();
        }
    }

    /// Lets the leader's state decide a service's comparison in which no majority agrees (V13).
    fn judge_by_leader(&self) {
        let unordered = |member| self.fingerprints.of(member)?.unordered;
        if let Some(service) = &self.shared.service
            && let Some((leader, term)) = self.deciding_leader
            && leader != self.shared.id
            && !self.fingerprints.has_majority()
            && let Some((own, leaders)) = unordered(self.shared.id).zip(unordered(leader))
        {
            service.judge(
                self.fingerprints.known().index,
                Authority::Leader { term },
                own == leaders,
            );
        }
    }

    /// Forgets the comparison, because a snapshot has replaced the state.
    pub(super) fn forget_comparison(&mut self) {
        self.fingerprints.forget();
        self.publish_comparison();
    }

    fn publish_comparison(&self) {
        let known = self.fingerprints.known().clone();
        let difference = known.difference.clone();
        self.shared.publish(|published| published.comparison = known);
        self.shared.subscribers.update(|now| now.difference = difference);
    }
}

impl<R> Apply<'_, R> {
    /// Takes the next request that was pulled with the last step, if any. Take the fingerprint before applying that
    /// step: until then, the state is that of the comparison's entry.
    pub(crate) fn take_fingerprint_request(&mut self) -> Option<FingerprintRequest> {
        self.queue.replay_request.take().or_else(|| self.queue.fingerprint_request.take())
    }

    /// The state machine gives no fingerprint at the entry `index`. That is usual for a service during an upgrade.
    /// Another member warns once if it is set to compare its state.
    pub(crate) fn note_no_fingerprint(&mut self, index: u64) {
        let shared = &self.queue.shared;
        if let Some(service) = &shared.service {
            return service.settle_hash(index);
        }
        if shared.config.comparison_interval.is_zero() || self.queue.has_warned_of_no_fingerprint {
            return;
        }

        self.queue.has_warned_of_no_fingerprint = true;
        log::warn!(
            id:% = Hex(shared.id);
            "the state is not compared although `comparison_interval` is set, because the state machine gives no \
             fingerprint: implement `StateMachine::fingerprint`, and forward it in every wrapper"
        );
    }

    pub(crate) const fn shared(&self) -> &Arc<NodeState> {
        &self.queue.shared
    }
}

/// The cause of a difference that only the ordered hash shows.
pub(super) const ORDER: &str = "only in the order of a list, or in the spelling of a number or a time. If a hash map \
    or set is written as a list, they are equal: sort that list. So they are if a decimal has other zeros, or a time \
    another zone: normalize it. Otherwise `apply` depends on the order of a hash map or set, or has changed";

fn report(shared: &NodeState, difference: &Difference, is_order: bool) {
    let Difference { index, members, unanswered, .. } = difference;
    let id = Hex(shared.id);

    if is_order {
        log::error!(id:%, index; "after entry {index}, the members' states differ {ORDER}");
    } else if !unanswered.is_empty() {
        let names = labels(shared, unanswered);
        log::error!(
            id:%, index, unanswered:? = HexList(unanswered);
            "members have different states after entry {index}, but the next comparison began before {names} had \
             answered, so the wrong state is not identified yet. If this repeats, start the voters that are down, or \
             lengthen the interval between comparisons"
        );
    } else if members.is_empty() {
        log::error!(
            id:%, index;
            "members have different states after entry {index}, and no majority of them agrees: a machine is damaged, \
             or the state machine is not deterministic"
        );
    } else {
        let names = labels(shared, members);
        log::error!(
            id:%, index, members:? = HexList(members);
            "after entry {index}, the state of {names} is not that of the majority: either the memory or the disk of \
             that machine is damaged, or the state machine is not deterministic, or has changed between versions. Back \
             up each member and find the cause; then remove the member, move its data directory aside, and add it as \
             a new one"
        );
    }

    shared.observer.states_differ(difference);
}

fn labels(shared: &NodeState, members: &[u64]) -> String {
    let labels: Vec<String> = members.iter().map(|member| shared.member_label(*member)).collect();
    labels.join(", ")
}
