//! Running members ask their peers who has to give way (M9, M14), and each history proves at the end what it has kept.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::iter::successors;

use oarlock_admission::setup::DataFault;
use oarlock_admission::{MemberIdentity, RunningMember, check_membership};
use oarlock_core::bootstrap::{DirectoryVerdict, Unwelcome, record_verdict};
use oarlock_membership::{Cluster, Member};

use super::history::{Directory, History, Origin};
use super::process::{Node, is_replaying, known_members};
use super::program::{Call, Kind};
use super::world::{MACHINES, Refusal, World, url};

/// The rounds within which a history that has its disks back must write again: 60 election timeouts.
const RECOVERY_ROUNDS: u64 = 600;

fn running_member(node: &Node) -> RunningMember {
    node.process.booted.updated(
        node.reported_members(),
        node.core.history(),
        node.core.vitals().leader != 0,
    )
}

fn is_majority(voters: &[&Member], counts: impl Fn(u64) -> bool) -> bool {
    2 * voters.iter().filter(|voter| counts(voter.id)).count() > voters.len()
}

impl World {
    /// The answers that machine `at` gets at the addresses of the other `members`.
    fn answers(&self, at: usize, own: u64, members: &[&Member]) -> BTreeMap<u64, Cluster> {
        let ask = |id| Some((id, self.answering(at, self.homes[&id])?.reported_members()));
        members.iter().map(|member| member.id).filter(|id| *id != own).filter_map(ask).collect()
    }

    /// The node of a directory, if it answers machine `at` at its own address.
    fn at_home(&self, at: usize, directory: Directory) -> Option<&Node> {
        let home = self.homes[&directory.id];
        self.answering(at, home).filter(|_| self.machines[home].directory == Some(directory))
    }

    pub(super) fn was_always_alone(&self, at: usize) -> bool {
        self.history(at).invited.is_empty() && self.history(at).is_sole_founder(u64::MAX)
    }

    pub(super) fn check_membership(&mut self, at: usize) {
        let Some(node) = self.node(at).filter(|node| !is_replaying(node)) else { return };
        if node.core.is_removed() {
            return self.give_way(at, Unwelcome::Removed { id: node.id }, self.label(at));
        }

        let mut answers = self.answers(at, node.id, &known_members(node));
        let checked = running_member(node).check(&answers).and_then(|objectors| {
            answers.retain(|peer, known| !objectors.contains(peer) && !known.is_removed(node.id));
            let answers: Vec<_> = answers.into_values().map(Some).collect();
            let is_listed_here =
                self.homes[&node.id] == at && node.core.cluster().member(node.id).is_some();
            if is_listed_here {
                return Ok(());
            }
            check_membership(
                MemberIdentity::new(node.core.cluster().id(), node.id, &[url(at)]),
                &answers,
            )
        });

        let (own, is_settled) =
            (self.machines[at].directory.expect("it runs"), node.core.history().is_settled);
        let is_rescuer = |peer: &&Member| {
            let theirs = self
                .answering(at, self.homes[&peer.id])
                .and(self.machines[self.homes[&peer.id]].directory);
            let first = |it: &Directory| {
                self.directories.iter().find(|first| first.history == it.history) == Some(it)
            };
            let theirs = theirs
                .filter(|it| it.id == peer.id && it.id != own.id && it.history != own.history);
            theirs.is_some_and(|it| first(&it) && self.descends(it.history, own.history))
        };
        let mut rescuers = known_members(node);
        rescuers.retain(is_rescuer);
        let has_proof =
            rescuers.iter().any(|peer| self.proves_rescue(self.homes[&peer.id], own.history));

        match checked {
            Err(Unwelcome::DirectoryVerdict { verdict, .. }) => {
                assert!(
                    !rescuers.is_empty(),
                    "machine {at} is ended by a member that was not rescued from its history (M14)"
                );
                self.bar(at, own);
                record_verdict(&mut self.node_mut(at).expect("it runs").store, verdict)
                    .expect("a working disk");
                self.note(at, "is left out by a rescue");
                self.stop(at);
            }
            Err(reason) => {
                let decides = |answer: &(u64, Cluster)| {
                    running_member(node).check(&[answer.clone()].into()).as_ref() == Err(&reason)
                };
                let peer =
                    self.answers(at, node.id, &known_members(node)).into_iter().find(decides);
                let source = peer.and_then(|(peer, _)| self.label(self.homes[&peer]));
                self.give_way(at, reason, source);
            }
            Ok(()) => assert!(
                !has_proof || !is_settled,
                "machine {at} goes on beside a rescued member (M14)"
            ),
        }
    }

    /// Whether the rescue that has led from `ancestor` towards a machine's history has left a proof.
    fn proves_rescue(&self, at: usize, ancestor: usize) -> bool {
        let mut line =
            successors(Some(self.history(at)), |it| Some(&self.histories[it.rescued_from?]));
        line.any(|history| history.rescued_from == Some(ancestor) && history.proves_rescue)
    }

    /// Keeps a directory as it is, before its member makes every later start fail.
    fn bar(&mut self, at: usize, own: Directory) {
        self.barred.insert(own, self.machines[at].volume.copy());
        self.yielded.insert(at);
    }

    /// Ends a member for an objection from the history `source`. The server goes on to repair a removal.
    pub(super) fn give_way(&mut self, at: usize, reason: Unwelcome, source: Option<usize>) {
        self.end(at, &reason);
        let (machine, refusal) = (&mut self.machines[at], Refusal::unwelcome(&reason, source));
        if refusal.is_removal && self.is_repairing && self.kind == Kind::Server {
            (machine.fault, machine.starts_at) = (Some((DataFault::Removed, reason)), 0);
        }
        machine.refusal = Some(refusal);
    }

    /// With self-repair, a member that has lost entries ends, and its next start finds the verdict.
    pub(super) fn end_for_repair(&mut self, at: usize) {
        if let Some(node) = self.node(at).filter(|node| node.is_in_quarantine())
            && node.process.handler.rules.repairs
            && let Some(quarantine) = node.core.status().quarantined
            && matches!(quarantine.verdict, Some(DirectoryVerdict::LostEntries { .. }))
        {
            self.act(at, |_, _| Ok(()));
            self.note(at, "has lost entries");
            self.stop(at);
        }
    }

    /// Ends a member on the word of its peers, which must not cost a healthy cluster a member.
    pub(super) fn end(&mut self, at: usize, reason: &dyn Display) {
        let (Some(node), Some(own)) = (self.node(at), self.machines[at].directory) else { return };
        let history = self.history(at);
        let mut voters = known_members(node);
        voters.retain(|member| member.is_voter());
        let has_majority = is_majority(&voters, |id| {
            id == own.id || self.at_home(at, Directory { id, ..own }).is_some()
        });
        let is_rejected = history.was_removed(own.id) || self.homes[&own.id] != at;

        // Until a repeated bootstrap has its history id, a survivor can still refuse its founders (M13).
        let objects = |to| {
            self.label(to) != self.label(at)
                && self.answering(at, to).is_some()
                && (self.remembers(at, to, own.id)
                    || self.history(to).is_reverted && self.history(to).has_directory(own.id)
                    || self.history(to).was_removed(own.id))
        };
        let is_refused_late = self.predecessors(own.history, &history.founders).next().is_some()
            && history.founders.member(own.id).is_some()
            && !history.has_id(own.id)
            && history.origin != Origin::Rescued
            && (0..MACHINES).any(objects);

        self.trace(at, format_args!("ends with {:?}: {reason}", node.core.history()));
        assert!(
            !has_majority || is_rejected || is_refused_late,
            "an outsider ends machine {at}, which has a majority (M14): {reason}"
        );

        self.note(at, "gives way");
        if !has_majority {
            self.forget_rival(at);
        }
        self.yielded.insert(at);
        self.exit(at);
    }

    /// A sole voter asks the machine that has dialled its address for another member.
    pub(super) fn check_outgrown(&mut self, at: usize, dialler: usize) -> Option<()> {
        let node = self.node(at).filter(|it| !is_replaying(it) && it.core.is_sole_voter())?;
        let known = self.answering(at, dialler)?.reported_members();
        let reason = running_member(node).check_outgrown(&known, &node.core.vitals()).err()?;
        let Unwelcome::DirectoryVerdict { verdict, .. } = reason else {
            panic!("no verdict: {reason}")
        };
        assert!(
            self.label(at) == self.label(dialler) && self.history(at).reverted.contains(&node.id),
            "machine {at} is no old copy (M14)"
        );
        self.yielded.insert(at);
        record_verdict(&mut self.node_mut(at)?.store, verdict).expect("a working disk");
        self.note(at, "ends beside its successor's cluster");
        self.stop(at);
        Some(())
    }

    /// A member that is alone asks the cluster of the machine that has dialled it.
    pub(super) fn check_duplicate(&mut self, at: usize, dialler: usize) -> Option<()> {
        let node = self
            .node(at)
            .filter(|it| !is_replaying(it) && it.core.cluster().members().len() == 1)?;
        let theirs = self.machines[dialler].directory?;
        let voters: Vec<_> = self.at_home(at, theirs)?.core.cluster().voters().collect();

        if running_member(node).check_duplicate(&self.answers(at, node.id, &voters)).is_ok() {
            let is_outvoted = is_majority(&voters, |id| {
                let voter = self.at_home(at, Directory { id, ..theirs });
                voter.is_some_and(|it| it.core.cluster().voters().eq(voters.iter().copied()))
                    && self.history(dialler).knows(id, node.id)
            });
            let is_listed = voters.iter().any(|voter| voter.id == node.id);
            let is_duplicate = is_outvoted
                && is_listed
                && self.was_always_alone(at)
                && !self.descends(theirs.history, self.label(at)?);
            assert!(!is_duplicate, "machine {at} goes on beside its real cluster (M9)");
            return None;
        }

        assert!(
            self.history(at).is_sole_founder(node.core.applied()),
            "machine {at} is no duplicate (M14)"
        );

        self.bar(at, self.machines[at].directory?);
        self.machines[at].volume.mark_duplicate();
        self.note(at, "ends as a duplicate");
        self.stop(at);
        Some(())
    }

    /// Whether `history` is `ancestor`, or comes from it by rescues.
    fn descends(&self, history: usize, ancestor: usize) -> bool {
        history == ancestor
            || self.histories[history].rescued_from.is_some_and(|it| self.descends(it, ancestor))
    }

    /// Gives a history its disks back. Each member must then apply a new write, and hold all acknowledged ones.
    pub(super) fn check_recovery(&mut self, history: usize) {
        if self.histories[history].outputs.acknowledged.is_empty() {
            return;
        }

        self.reassemble(history);
        let mut written = Vec::new();
        let has_recovered = (0..RECOVERY_ROUNDS).any(|round| {
            self.start_joiners(history);
            for at in 0..MACHINES {
                if round % 4 == 0
                    && self.label(at) == Some(history)
                    && self.node(at).is_some_and(Node::leads)
                {
                    written.extend(self.write(at));
                }
            }
            self.run_round();
            let own = &self.histories[history];
            let is_current = |node: &Node| {
                node.applied().index == own.cluster.witness.committed()
                    && node.machine.state.words.last().is_some_and(|word| written.contains(word))
            };
            let mut members = own.members().into_iter().filter(|id| own.has_directory(*id));
            members.all(|id| own.cluster.node(id).is_some_and(is_current))
        });
        assert!(has_recovered, "history {history} does not recover");

        let own @ History { cluster, outputs, .. } = &self.histories[history];
        for node in own.members().into_iter().filter_map(|id| cluster.node(id)) {
            let words = &node.machine.state.words;
            let lost = outputs.acknowledged.iter().find(|word| !words.contains(word));
            assert_eq!(lost, None, "history {history} has lost an acknowledged write");
            for label in words.iter().filter_map(|word| word.split_once('.')?.0.parse().ok()) {
                assert!(
                    self.descends(history, label),
                    "history {history} has a write of history {label} (M11)"
                );
            }
        }
    }

    /// Other histories keep the remaining machines while the first one recovers, unless that could be their duplicate,
    /// or they were rescued from it.
    fn reassemble(&mut self, history: usize) {
        self.partition(&[]);
        let barred: Vec<_> =
            self.barred.keys().copied().filter(|it| it.history == history).collect();
        for directory in barred {
            if let Some(at) = self.machine_of(directory) {
                self.mount(at, None);
            }
            self.shelf.extend(self.barred.remove_entry(&directory));
        }

        let keeps_others = history == 0 && !self.histories[history].is_sole_founder(u64::MAX);
        let strangers: Vec<_> =
            (1..self.histories.len()).filter(|it| keeps_others && !self.descends(*it, 0)).collect();
        let members = self.histories[history].members();

        for at in 0..MACHINES {
            let own = self
                .directories
                .iter()
                .filter(|it| it.history == history && self.homes[&it.id] == at);
            let own = own.max_by_key(|it| members.contains(&it.id)).copied();
            let machine = &mut self.machines[at];
            let wanted = own.or(machine.directory.filter(|it| strangers.contains(&it.history)));
            machine.call = Call::Restart;
            if std::mem::take(&mut machine.is_capped)
                || machine.attempt.is_some()
                || machine.directory != wanted
            {
                self.mount(at, wanted);
            }
            self.machines[at].starts_at = 0;
            self.trace(at, format_args!("is ready for the recovery of history {history}"));
        }
    }

    /// Starts the members that were added, and have never run.
    fn start_joiners(&mut self, history: usize) {
        for id in self.histories[history].members() {
            let (contact, own, at) =
                (self.any_machine(), &self.histories[history], self.homes[&id]);
            if own.invited.contains(&id)
                && !own.has_directory(id)
                && contact != at
                && self.label(contact) == Some(history)
                && (self.machines[at].attempt.is_none() || self.round.is_multiple_of(10))
            {
                self.mount(at, None);
                (self.machines[at].call, self.machines[at].starts_at) =
                    (self.join_call(contact), 0);
            }
        }
    }
}
