//! Clients write and read on every machine until the cluster has settled, and compare the answers (M20, O22).

use std::collections::BTreeSet;
use std::rc::Rc;

use super::history::Directory;
use super::limits::Limit;
use super::process::{Node, voters};
use super::queries::Slot;
use super::remedies::STEP_ROUNDS;
use super::world::{MACHINES, OFF, World};

/// The rounds for which clients wait for a machine that has no majority. A repair or a rescue takes fewer.
const SETTLING_ROUNDS: u64 = 50;
/// The rounds after which a client gives a request up.
const REQUEST_ROUNDS: u64 = 10;

impl World {
    /// A client writes a new word, which is returned.
    pub(super) fn write(&mut self, at: usize) -> Option<String> {
        self.calls += 1;
        let word = format!("{}.{}", self.label(at)?, self.calls);
        self.act(at, |node, cx| {
            node.process.proposed.insert(word.clone());
            Ok(node.propose_command(word.clone().into(), None, cx.witness))
        })?;
        Some(word)
    }

    /// Begins a linearizable read. The witness demands all that any member of the history has applied by now.
    pub(super) fn read(&mut self, at: usize, served: Slot<()>) {
        self.calls += 1;
        let token = self.calls;
        self.act(at, |node, cx| {
            node.process.reads.insert(token, served);
            Ok(node.read(token, cx.witness.applied()))
        });
    }

    /// Waits until each voter with a majority has written, and compares reads. Returns the machines that serve both.
    pub(super) fn settle(&mut self) -> Vec<usize> {
        for at in 0..MACHINES {
            if let Some(node) = self.node_mut(at) {
                node.process.has_written = false;
            }
        }

        let (begun, mut next_write) = (self.round, [0; MACHINES]);
        loop {
            let mut waiting = self.switched_on();
            waiting.retain(|at| !self.has_written(*at));
            let (rounds, due) =
                (self.round - begun, waiting.iter().find(|at| self.has_majority(**at)));
            if waiting.is_empty() || rounds >= SETTLING_ROUNDS && due.is_none() {
                break;
            }
            assert!(rounds < STEP_ROUNDS, "machine {due:?} has a majority, and cannot write (O22)");

            for at in waiting {
                if self.round >= next_write[at] && self.leader_of(at).is_some() {
                    next_write[at] = self.round + REQUEST_ROUNDS;
                    self.write(at);
                }
            }
            self.run_round();
            if rounds == SETTLING_ROUNDS {
                self.compare_reads(); // a member that cannot write may still read
            }
        }

        let mut serving = self.compare_reads();
        serving.retain(|at| self.has_written(*at));
        self.check_restored(&serving);
        serving
    }

    pub(super) fn switched_on(&self) -> Vec<usize> {
        (0..MACHINES).filter(|at| self.machines[*at].starts_at != OFF).collect()
    }

    /// The machine of the leader that a machine follows.
    pub(super) fn leader_of(&self, at: usize) -> Option<usize> {
        let id = self.node(at).filter(|node| node.core.is_participating())?.core.vitals().leader;
        self.machine_of(Directory { history: self.label(at)?, id })
    }

    fn has_written(&self, at: usize) -> bool {
        self.node(at).is_some_and(|it| it.process.has_written && voters(it).contains(&it.id))
    }

    /// Whether most voters of a member run at their addresses, know the same voters, and have not diverged from it.
    fn has_majority(&self, at: usize) -> bool {
        let (Some(own), Some(history)) = (self.node(at), self.label(at)) else { return false };
        let known = voters(own);
        let counts = |&id: &u64| {
            let home = self.homes[&id];
            let is_fit = |node: &Node| node.core.is_participating() && voters(node) == known;
            let conflicts = |node: &Node| {
                let logs = own.core.log_summary().zip(node.core.log_summary());
                logs.is_some_and(|(ours, theirs)| ours.conflicts_with(theirs))
            };
            self.machines[home].directory == Some(Directory { history, id })
                && self.node(home).is_some_and(is_fit)
                && (home == at
                    || !self.history(at).has_gone_back
                    || own.process.links.contains_key(&id)
                        && !self.node(home).is_some_and(conflicts))
        };
        (known.contains(&own.id) && counts(&own.id)
            || own.core.is_participating() && own.core.cluster().awaits_promotion(own.id))
            && 2 * known.iter().filter(|id| counts(id)).count() > known.len()
    }

    /// Whether a sole voter leads while a member of its history dials it that has applied writes which it lacks.
    fn is_outgrown(&self, at: usize) -> bool {
        let is_rival = |other| {
            let has_more = |node: &Node| {
                let held = self.machines[at].volume.words();
                node.machine.state.words.iter().any(|word| !held.contains(word))
            };
            self.label(other) == self.label(at)
                && self.dials(other, at)
                && self.node(other).is_some_and(has_more)
        };
        self.node(at).is_some_and(|node| {
            node.leads() && node.core.is_participating() && node.core.is_sole_voter()
        }) && self.history(at).has_gone_back
            && (0..MACHINES).any(is_rival)
    }

    /// Reads on every machine that knows a leader, and returns those that answer.
    fn compare_reads(&mut self) -> Vec<usize> {
        if let Some(at) = (0..MACHINES).find(|at| self.is_outgrown(*at)) {
            self.excuse(at, Limit::UndialledCopy);
            let stops = self.wait(3 * REQUEST_ROUNDS, |world| !world.is_outgrown(at));
            assert!(
                stops,
                "the sole voter on machine {at} serves although a later member dials it (M20)"
            );
        }

        let acknowledged: Vec<_> =
            self.histories.iter().map(|history| history.outputs.acknowledged.clone()).collect();
        let mut reads = Vec::new();
        for at in 0..MACHINES {
            if let Some(node) = self.node(at).filter(|_| self.leader_of(at).is_some()) {
                let served = Slot::default();
                let (greeted, known) = (node.process.greeted.clone(), node.machine.state.clone());
                reads.push((at, Rc::clone(&served), greeted, known.words));
                self.read(at, served);
            }
        }

        self.wait(3 * REQUEST_ROUNDS, |_| reads.iter().all(|read| read.1.borrow().is_some()));
        reads.retain(|(at, served, ..)| served.borrow().is_some() && self.node(*at).is_some());

        for (at, _, greeted, _) in &reads {
            let answer = self.node(*at).expect("it runs").machine.state.words.clone();
            for (other, .., known) in &reads {
                let is_fellow = self.label(*other) == self.label(*at) && greeted.contains(other);
                assert!(
                    !is_fellow || answer.starts_with(known),
                    "machines {at} and {other} answer reads, and disagree (M20): {answer:?}, {known:?}"
                );
            }

            let history = self.label(*at).expect("it runs");
            let lost = &acknowledged[history] - &BTreeSet::from_iter(answer);
            if !lost.is_empty() {
                assert!(self.history(*at).has_gone_back, "machine {at} has lost {lost:?} (M1)");
                self.excuse(*at, Limit::RevertedMajority);
            }
        }

        reads.into_iter().map(|(at, ..)| at).collect()
    }

    /// The machines among `serving` that form a majority with others of them.
    pub(super) fn majorities(&self, serving: &[usize]) -> Vec<usize> {
        let has_majority = |at: &usize| {
            let known = self.node(*at).map(voters).unwrap_or_default();
            let counts = |other: &&usize| {
                self.label(**other) == self.label(*at)
                    && self.node(**other).is_some_and(|node| voters(node) == known)
            };
            2 * serving.iter().filter(counts).count() > known.len()
        };
        serving.iter().copied().filter(has_majority).collect()
    }

    /// Settles, and checks that a `majority` which the operator has left alone still serves. It may yield to a larger
    /// one, and for the reasons that M9 and M14 list, which [`end`](Self::end) checks. The older copy of a sole
    /// voter is no majority.
    pub(super) fn settle_beside(&mut self, majority: &[usize]) {
        self.serving = self.settle();
        if majority.iter().any(|at| self.yielded.contains(at)) {
            return;
        }
        let others = self.serving.iter().filter(|at| !majority.contains(at)).count();
        for at in majority {
            let known = self.known_voters(*at);
            let is_sole_copy =
                matches!(known[..], [id] if self.history(*at).reverted.contains(&id));
            // A joiner may have got its vote meanwhile, and be needed now.
            let is_among = |id: &&u64| {
                majority
                    .iter()
                    .any(|it| self.machines[*it].directory.is_some_and(|own| own.id == **id))
            };
            let has_grown = 2 * known.iter().filter(is_among).count() <= known.len();
            assert!(
                self.serving.contains(at) || others > majority.len() || is_sole_copy || has_grown,
                "a minority ends machine {at} of the serving majority (M20): {:?}",
                self.machines[*at].refusal
            );
        }
    }
}
