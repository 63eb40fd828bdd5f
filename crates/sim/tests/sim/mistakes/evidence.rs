//! What a starting member could have learned from the other machines, and the rules that it has to draw from that.
//!
//! The world records who runs and who dials, and not what the start has asked. So a start that does not ask, or does
//! not listen, has no excuse.

use std::collections::{BTreeMap, BTreeSet};

use oarlock_membership::Cluster;

use super::history::{Directory, Origin};
use super::limits::Limit;
use super::network::LONGEST_DIAL_PAUSE;
use super::start::Attempt;
use super::world::{MACHINES, World};

/// The processes around one start. A process that ends, or is cut off, is forgotten.
#[derive(Default)]
pub(super) struct Evidence {
    /// The round in which the start has begun.
    begun: u64,
    /// The round since which each other machine with a directory holds its peer port.
    running: BTreeMap<usize, u64>,
    /// The machines that have dialled while the member listened.
    pub(super) diallers: BTreeSet<usize>,
    /// The machines that had this address among their peers at the beginning.
    expecting: BTreeSet<usize>,
    /// What the listed machines would have answered at the beginning.
    answers: BTreeMap<usize, Cluster>,
    /// The machines that have run with another history than this one at any time. These are not forgotten.
    pub(super) strangers: BTreeSet<usize>,
}

impl Evidence {
    pub(super) fn forget(&mut self, machine: usize) {
        self.running.remove(&machine);
        self.diallers.remove(&machine);
        self.expecting.remove(&machine);
        self.answers.remove(&machine);
    }

    /// Whether a machine has run from the beginning, or long enough for another round of queries.
    fn could_ask(&self, machine: usize, now: u64) -> bool {
        let since = self.running.get(&machine);
        since.is_some_and(|&since| since == self.begun || now - since > LONGEST_DIAL_PAUSE)
    }
}

impl World {
    pub(super) fn first_evidence(&self, at: usize) -> Evidence {
        let answer = |to| Some((to, self.answering(at, to)?.reported_members()));
        Evidence {
            begun: self.round,
            expecting: (0..MACHINES).filter(|other| self.dials(*other, at)).collect(),
            answers: self.contacts(at).into_iter().filter_map(answer).collect(),
            ..Evidence::default()
        }
    }

    pub(super) fn gather_evidence(&mut self, at: usize) {
        for other in 0..MACHINES {
            let runs =
                self.label(other).is_some() && self.holds_port(other) && self.reaches(at, other);
            let is_stranger = self.label(other) != self.label(at);
            let Some(Attempt { evidence, .. }) = &mut self.machines[at].attempt else { return };
            if runs {
                evidence.running.entry(other).or_insert(self.round);
                evidence.strangers.extend(is_stranger.then_some(other));
            } else {
                evidence.forget(other);
            }
        }
    }

    /// A machine has become a founder of `history`. No member with data of another one may have been in its reach.
    pub(super) fn check_founder(&self, at: usize, attempt: &Attempt, history: usize) {
        let Attempt { evidence, intent, .. } = attempt;
        // Once most founders run, the second cluster exists, and another founder need not wait for dials.
        let running = (0..MACHINES)
            .filter(|it| self.label(*it) == Some(history) && self.answering(at, *it).is_some());
        let is_late = 2 * running.count() > intent.members.len();
        for other in (0..MACHINES).filter(|it| self.label(*it).is_some_and(|it| it != history)) {
            // A founder that comes just after its removal begins nothing. It learns of the removal when it dials.
            if self.awaits_founder(other, at) {
                continue;
            }
            let is_listed =
                self.contacts(at).contains(&other) && evidence.could_ask(other, self.round);
            let dials = evidence.diallers.contains(&other)
                || !is_late && evidence.expecting.contains(&other) && self.dials(other, at);
            let is_heard = is_listed || dials && !intent.founding_delay.is_zero();
            assert!(
                !is_heard || self.acknowledged_on(other, &self.machines[other].volume).is_empty(),
                "machine {at} bootstraps beside the survivor on machine {other}, which {} (M13)",
                if is_listed { "is listed" } else { "dials it" }
            );
        }
    }

    /// Whether the member on machine `other` still lists the founder on machine `at`, which has never run with it.
    fn awaits_founder(&self, other: usize, at: usize) -> bool {
        let Some((node, plan)) = self.answering(at, other).zip(self.plan(at)) else { return false };
        let (history, id) = (self.history(other), plan.id_at(at));
        history.is_bootstrapped_by(&plan.founders)
            && history.was_removed(id)
            && !history.has_directory(id)
            && !node.core.cluster().is_removed(id)
    }

    /// A machine has joined a cluster. Its peers may not have answered for two all the time.
    pub(super) fn check_joiner(at: usize, evidence: &Evidence) {
        for (one, first) in &evidence.answers {
            for (other, second) in evidence.answers.range(one..) {
                let histories = first.history().zip(second.history());
                let is_same = first.id() == second.id()
                    && (first.epoch() != second.epoch() // one of them may replay a rescue
                        || histories.is_none_or(|(first, second)| first == second));
                assert!(
                    is_same,
                    "machine {at} joins while machines {one} and {other} answer for two clusters (M15)"
                );
            }
        }
    }

    /// The listed members of other histories beside which a restored directory runs for the first time.
    pub(super) fn rivals_of_restored(&self, at: usize) -> Vec<Directory> {
        let machine = &self.machines[at];
        let (Some(attempt), Some(own)) = (&machine.attempt, machine.directory) else {
            return Vec::new();
        };
        let history = self.history(at);
        let is_first = history.origin == Origin::Restored
            && history.outputs.acknowledged.is_empty()
            && !history.launched.contains(&own.id);
        let mut listed = self.contacts(at);
        listed.retain(|other| is_first && attempt.evidence.could_ask(*other, self.round));
        let directories = listed.into_iter().filter_map(|other| self.machines[other].directory);
        directories.filter(|theirs| theirs.history != own.history).collect()
    }

    /// A rival without a majority has stopped at an objection of any kind, also at its removal. If old disks give it a
    /// majority later, it restarts as any member does.
    pub(super) fn forget_rival(&mut self, at: usize) {
        let rival = self.machines[at].directory;
        for other in 0..MACHINES {
            if let Some(node) = self.node_mut(other)
                && rival.is_some_and(|rival| node.process.rivals.contains(&rival))
            {
                node.process.rivals.retain(|it| Some(*it) != rival);
                self.excuse(other, Limit::ReturningRival);
            }
        }
    }

    /// Checks that no restored member is among the `serving` machines together with such a rival.
    pub(super) fn check_restored(&mut self, serving: &[usize]) {
        for at in 0..MACHINES {
            let Some(node) = self.node_mut(at) else { continue };
            for rival in std::mem::take(&mut node.process.rivals) {
                let other = self.machine_of(rival).filter(|other| serving.contains(other));
                assert!(
                    other.is_none() || !serving.contains(&at),
                    "the restored machine {at} serves beside the listed machine {other:?} of a {:?} history (M3)",
                    self.histories[rival.history].origin
                );
            }
        }
    }
}
