//! After the mistakes, the operator does what the refusals say, until one cluster is healthy (M21).

use std::collections::BTreeSet;

use oarlock_admission::has_run;
use oarlock_core::bootstrap::Remedy;
use oarlock_membership::{Change, ChangeEntry, Cluster, Member};
use oarlock_sim::harness::Proposal;

use super::history::{Directory, Origin};
use super::limits::Limit;
use super::orders;
use super::process::{Node, voters};
use super::program::Call;
use super::program::Kind;
use super::world::{MACHINES, Refusal, World, url};

/// The rounds in which a start is refused, if it is: ten election timeouts.
pub(super) const REFUSAL_ROUNDS: u64 = 100;
/// The rounds within which each step of a remedy must work.
pub(super) const STEP_ROUNDS: u64 = 600;

impl World {
    /// The faults have stopped, and the machines have settled. The *anchor* is a member of the cluster that is kept.
    pub(super) fn follow_remedies(&mut self) {
        let wanted = self.switched_on();
        let Some(anchor) = self.await_refusals().or_else(|| self.put_disks_back(&wanted)) else {
            return self.start_over(&wanted);
        };
        let history = self.label(anchor).expect("it serves");
        let kept = self.node(anchor).expect("it serves").machine.state.words.clone();

        let (mut missing, mut held_up) = (Vec::new(), Vec::new());
        for &at in &wanted {
            let is_in_place = self.machines[at].directory.is_some()
                && self.machines[at].directory == self.listed(anchor, at);
            let (refusal, is_on) = (self.refusal(at), self.switched_on().contains(&at));
            if is_in_place && self.is_healthy(at) {
                if refusal.as_ref().map_or(!is_on, |it| !it.obstacles.is_empty()) {
                    held_up.push(at);
                } else if let Some(refusal) = refusal {
                    // The operator has told a member to join another cluster, and takes that back.
                    let is_foreign = refusal.source.is_some_and(|source| source != history);
                    assert!(
                        is_foreign && matches!(self.machines[at].call, Call::Join(_)),
                        "machine {at} is refused without a reason: {}",
                        refusal.text
                    );
                    self.machines[at].call = Call::Restart;
                    self.restart(at);
                }
            } else if !(is_in_place && self.follows(anchor, at)) {
                assert!(
                    !is_in_place || !is_on || refusal.is_some(),
                    "machine {at} does not serve, and names no remedy (M21)"
                );
                missing.push((at, refusal.filter(|it| self.is_advice(history, at, it))));
            }
        }

        self.is_repairing = false; // from here on, nothing else changes the members
        for (at, _) in &missing {
            self.switch_off(*at);
        }
        for at in held_up {
            self.restart(at);
        }
        if !missing.is_empty() {
            self.settle();
        }

        // The listed members come first, because a cluster that lacks one may lose its majority by an addition.
        missing.sort_by_key(|(at, _)| self.listed(anchor, *at).is_none());
        for (at, refusal) in missing {
            self.bring_back(anchor, at, refusal);
        }

        assert_eq!(self.settle(), wanted, "history {history} does not become healthy (M21)");
        for node in wanted.iter().filter_map(|at| self.node(*at)) {
            assert!(node.machine.state.words.starts_with(&kept), "a remedy loses a write (M21)");
        }
        self.note(0, "is healthy after the remedies");
    }

    /// Nothing could be rescued where it is. Tries each directory that another machine has at its own address.
    fn put_disks_back(&mut self, wanted: &[usize]) -> Option<usize> {
        for &at in wanted {
            if let Some(own) = self.machines[at].directory.filter(|_| self.is_misplaced(at))
                && let Some(&home) = wanted.iter().find(|home| **home == self.homes[&own.id])
            {
                self.mount(home, Some(own));
                self.machines[home].call = Call::Restart;
                self.restart(home);
                self.serving = self.settle();
                if let Some(anchor) = self.await_refusals() {
                    return Some(anchor);
                }
            }
        }
        None
    }

    /// No machine can be rescued, so the operator restores a backup, as that refusal says.
    fn start_over(&mut self, wanted: &[usize]) {
        for &at in wanted {
            if let Some(refusal) = self.refusal(at).filter(|it| it.remedy != Remedy::Wait) {
                self.check_advice(at, &BTreeSet::new(), &refusal);
            }
        }
        self.bootstrap(wanted, "last resort", Origin::Restored);
        self.note(0, "is healthy after a restore");
    }

    /// Chooses the anchor, and waits until each machine follows it or is refused. If a member of its cluster stops
    /// meanwhile, for a reason that M9 or M14 lists, the operator leaves that member off, and chooses again.
    fn await_refusals(&mut self) -> Option<usize> {
        loop {
            let anchor = self.choose_cluster()?;
            let (mut members, history) = (self.serving.clone(), self.label(anchor));
            members.retain(|at| self.label(*at) == history);

            for machine in &mut self.machines {
                machine.refusal = None;
            }
            self.wait(REFUSAL_ROUNDS, |world| {
                let is_clear = |at| world.follows(anchor, at) || world.refusal(at).is_some();
                world.switched_on().into_iter().all(is_clear)
            });

            members.retain(|at| self.yielded.contains(at));
            // A member on another's machine may serve through reverse connections, but has to make room.
            // One that gives way after each restart may complete a majority in between.
            let has_moved = |at: &usize| {
                let restarts = self.yielded.contains(at) && self.switched_on().contains(at);
                self.label(*at) == history
                    && self.is_misplaced(*at)
                    && (self.node(*at).is_some() || restarts)
            };
            members.extend((0..MACHINES).filter(has_moved));
            if members.is_empty() {
                return Some(anchor);
            }

            for at in members {
                self.switch_off(at);
            }
            self.serving = self.settle();
        }
    }

    /// Whether a machine runs a member at that member's own address.
    fn is_at_home(&self, at: usize) -> bool {
        self.node(at).is_some_and(|node| self.homes[&node.id] == at)
    }

    /// The leader of the largest cluster that serves, or else a rescued survivor.
    fn choose_cluster(&mut self) -> Option<usize> {
        // A member that has to give way may not have asked its peers yet.
        self.yielded.clear();
        for at in 0..MACHINES {
            self.check_membership(at);
        }
        if !self.yielded.is_empty() || self.serving.is_empty() {
            self.serving = self.settle();
        }
        let leaders = self.serving.iter().filter_map(|at| self.leader_of(*at));
        let largest = leaders
            .filter(|at| self.is_at_home(*at))
            .max_by_key(|at| self.node(*at).map(|it| voters(it).len()));
        largest.or_else(|| self.switched_on().into_iter().find_map(|at| self.rescue_as_told(at)))
    }

    /// Orders the rescue of a machine, and follows the refusals. Returns the machine that serves in the end.
    fn rescue_as_told(&mut self, mut at: usize) -> Option<usize> {
        for _ in 0..2 * MACHINES {
            let own = self.machines[at].directory?;
            if self.is_misplaced(at) {
                return None;
            }

            self.order_rescue(at, orders::asking());
            self.wait(REFUSAL_ROUNDS, |world| world.machines[at].attempt.is_none());

            // The directory is damaged, or holds nothing to rescue, which is the only refusal without a remedy.
            let machine = &self.machines[at];
            if machine.volume.before_damage.is_some()
                || machine.refusal.is_none() && !self.holds_port(at) && machine.last_order.is_none()
            {
                return None;
            }

            match self.machines[at].refusal.take() {
                Some(Refusal { survivor: Some(survivor), .. }) => at = survivor,
                // It was restored, and has never served.
                Some(Refusal { obstacles, .. }) if !obstacles.is_empty() => return None,
                Some(Refusal { remedy: Remedy::StopOthers, .. }) => {
                    for other in (0..MACHINES).filter(|other| *other != at) {
                        self.switch_off(other);
                    }
                }
                Some(Refusal { remedy: Remedy::StartAsUsual, .. }) => {
                    self.start_as_usual(own.history);
                }
                Some(Refusal { remedy: Remedy::SaveAndReplace, .. })
                    if self.machines[at].volume.is_duplicate() =>
                {
                    return None;
                }
                // The server's flag leaves such a member to the command.
                Some(Refusal { text, .. }) if text.contains("has lost entries") => {
                    self.serving = self.settle();
                    let serves = self.serving.iter().any(|it| self.label(*it) == self.label(at));
                    if self.kind == Kind::Server && !serves {
                        self.rescue_unchecked(at);
                    }
                }
                _ => {}
            }

            self.serving = self.settle();
            let is_result = |it: &usize| self.label(*it) == self.label(at) && self.is_at_home(*it);
            if let Some(serving) = self.serving.iter().copied().find(is_result) {
                if self.label(at) != Some(own.history) {
                    self.yielded.clear(); // those were members of earlier histories
                }
                return Some(serving);
            }

            let refusal = self.machines[at].refusal.as_ref();
            // A member that a rescue has left out is told to make a backup from its directory.
            let is_left_out = refusal.is_some_and(|it| it.text.contains("by the rescue of"))
                && self.histories.iter().any(|it| it.rescued_from == Some(own.history));
            if is_left_out
                || refusal.is_some_and(|it| it.is_removal)
                    && self.histories[own.history].was_removed(own.id)
            {
                return None; // it is no survivor
            }

            // The next order counts only after an ordinary start.
            self.restart(at);
            self.start(at);
            self.machines[at].volume.delete_rescue_marker();
            self.machines[at].last_order = None;
        }

        panic!("no cluster serves, and machine {at} cannot be rescued (M21)");
    }

    /// Runs the members of a history only at their own addresses, and without a call that names another cluster.
    fn start_as_usual(&mut self, history: usize) {
        for at in self.switched_on() {
            match self.machines[at].directory.filter(|own| own.history == history) {
                Some(own) if self.homes[&own.id] != at => self.switch_off(at),
                Some(_) => self.machines[at].call = Call::Restart,
                None => {}
            }
        }
    }

    /// What a machine's program has last told the operator.
    fn refusal(&self, at: usize) -> Option<Refusal> {
        let quarantined = self.node(at).filter(|node| node.is_in_quarantine());
        let Some(quarantine) = quarantined.and_then(|node| node.core.status().quarantined) else {
            // A start that has timed out is repeated, and may have succeeded since.
            let still_holds = |it: &Refusal| it.remedy != Remedy::Wait || self.node(at).is_none();
            return self.machines[at].refusal.clone().filter(still_holds);
        };
        let remedy = quarantine.verdict.map_or(Remedy::Replace, |verdict| verdict.remedy());
        Some(Refusal::new(remedy, &"it is in quarantine", self.label(at)))
    }

    /// Whether a refusal is about the cluster that is kept. If the machine's list is of another or an earlier one, the
    /// operator corrects that first.
    fn is_advice(&self, history: usize, at: usize, refusal: &Refusal) -> bool {
        let is_empty = self.label(at).is_none();
        let is_own_plan = self
            .plan(at)
            .is_some_and(|it| self.histories[history].is_bootstrapped_by(&it.founders));
        // A founder also waits until no other founder's machine has the directory of an earlier cluster.
        let has_other_data = |other: &usize| self.label(*other).is_some_and(|it| it != history);
        let awaits_wipe = self.plan(at).is_some_and(|it| it.machines.iter().any(has_other_data));
        assert!(
            refusal.remedy != Remedy::Wait
                || self.is_repairing
                || is_empty && (!is_own_plan || awaits_wipe),
            "machine {at} is told to wait, and for nothing (M21)"
        );
        // These ask for work on another machine, whose directory the operator replaces anyway.
        if is_empty && matches!(refusal.remedy, Remedy::CorrectFounders | Remedy::Rescue) {
            let is_kept =
                |other: &usize| self.label(*other) == Some(history) && self.serving.contains(other);
            assert!(
                !refusal.obstacles.iter().any(is_kept),
                "machine {at} blames a healthy member (M21): {}",
                refusal.text
            );
            return false;
        }
        // A removed member's remedy is for its own URL, and not for that of a machine which has got its disk.
        refusal.remedy != Remedy::Wait
            && !(refusal.is_removal && self.is_misplaced(at))
            && !(is_empty && self.plan(at).is_none())
    }

    /// Makes the machine a member. Whatever it is told must work at once.
    pub(super) fn bring_back(&mut self, anchor: usize, at: usize, refusal: Option<Refusal>) {
        // Without a refusal, the machine has no program, or belongs to a cluster that the operator gives up.
        let remedy = refusal.as_ref().map(|refusal| refusal.remedy);
        let Some(remedy) = remedy.or_else(|| self.start_as_joiner(anchor, at)) else { return };
        self.trace(at, format_args!("is told to {remedy:?}"));

        let listed = self.listed(anchor, at);
        let own = listed.filter(|it| self.directories.contains(it));
        if remedy == Remedy::PutBack && own.is_some() {
            self.mount(at, own);
            if self.is_healthy(at) {
                self.machines[at].call = Call::Restart;
                self.restart(at);
                return self.note(at, "gets its own disk back");
            }
        } else if let Some(refusal) = &refusal {
            self.check_advice(at, &self.machines[anchor].volume.words(), refusal);
        }

        let is_unknown = remedy == Remedy::Join
            && own.zip(refusal).is_some_and(|(own, it)| self.is_hidden_from(&it, anchor, own));
        if is_unknown {
            self.excuse(at, Limit::PartialKnowledge);
        }

        match remedy {
            Remedy::Join if !is_unknown => self.note(at, "is told to join"),
            Remedy::Join | Remedy::Replace | Remedy::SaveAndReplace | Remedy::PutBack => {
                if let Some(Directory { id, .. }) = listed {
                    self.change(anchor, &Change::Remove(id), |it| it.listed(anchor, at).is_none());
                }
                self.note(at, "is replaced");
            }
            other => panic!("machine {at} cannot {other:?} (M21)"),
        }

        if self.listed(anchor, at).is_none() {
            let added = self.invite(self.label(anchor).expect("it serves"), at);
            self.change(anchor, &added, |it| it.listed(anchor, at).is_some());
        }

        let again = self.start_as_joiner(anchor, at);
        assert_eq!(again, None, "machine {at} has followed {remedy:?}, and is refused again (M21)");
    }

    /// Whether the source of a refusal could not know that this `listed` member has run. These are the limits of M21.
    fn is_hidden_from(&self, refusal: &Refusal, anchor: usize, listed: Directory) -> bool {
        let history = &self.histories[listed.history];
        let is_removal_undone = history.has_gone_back && history.was_removed(listed.id);
        let follows_removal =
            refusal.is_removal && (history.invited.contains(&listed.id) || is_removal_undone);
        let is_foreign = refusal.source.is_some_and(|source| source != listed.history);
        follows_removal || !has_run(&self.members_of(anchor), listed.id) || is_foreign
    }

    /// Starts the machine with an empty directory as a joiner, and returns the remedy if that is refused.
    fn start_as_joiner(&mut self, anchor: usize, at: usize) -> Option<Remedy> {
        self.mount(at, None);
        let Some(listed) = self.listed(anchor, at) else { return Some(Remedy::Join) };
        // A leader remembers a directory that was wiped before it had published its id.
        if self.directories.contains(&listed) && !has_run(&self.members_of(anchor), listed.id) {
            return Some(Remedy::Replace);
        }
        self.machines[at].call = self.join_call(anchor);
        self.restart(at);
        let has_ended = |world: &mut Self| {
            world.follows(anchor, at)
                || world.refusal(at).is_some_and(|refusal| refusal.remedy != Remedy::Wait)
        };
        assert!(self.wait(STEP_ROUNDS, has_ended), "machine {at} does not catch up (M21)");
        let refusal = self.refusal(at).filter(|_| !self.follows(anchor, at))?;
        self.switch_off(at);
        Some(refusal.remedy)
    }

    pub(super) fn invite(&mut self, history: usize, at: usize) -> Change {
        let id = self.homes.len() as u64;
        self.homes.insert(id, at);
        self.histories[history].invited.push(id);
        Change::AddVoter(Member::new(id, [url(at)]))
    }

    pub(super) fn propose_change(&mut self, leader: usize, change: Change) -> Option<()> {
        self.trace(leader, format_args!("proposes {change:?}"));
        self.act(leader, |node, _| {
            Ok(node.propose([Proposal::Change(ChangeEntry::new(change).into())]))
        })
        .map(drop)
    }

    pub(super) fn change(
        &mut self,
        anchor: usize,
        change: &Change,
        is_done: impl Fn(&Self) -> bool,
    ) {
        for _ in 0..STEP_ROUNDS / 10 {
            if let Some(leader) = self.leader_of(anchor) {
                self.propose_change(leader, change.clone());
            }
            if self.wait(10, |world| is_done(world)) {
                return;
            }
        }
        panic!("{change:?} does not succeed (M21)");
    }

    fn members_of(&self, anchor: usize) -> Cluster {
        self.node(anchor).expect("a remedy has ended the cluster (M21)").reported_members()
    }

    /// The member that `anchor` lists at the machine's URL.
    pub(super) fn listed(&self, anchor: usize, at: usize) -> Option<Directory> {
        let id = self.members_of(anchor).member_by_peer_url(&url(at))?.id;
        Some(Directory { history: self.label(anchor)?, id })
    }

    /// Whether a machine is a voter that has the leader and the state of `anchor`.
    fn follows(&self, anchor: usize, at: usize) -> bool {
        let state = |node: &Node| (node.machine.state.digest, voters(node));
        self.leader_of(at).is_some_and(|leader| Some(leader) == self.leader_of(anchor))
            && self.node(at).is_some_and(|node| voters(node).contains(&node.id))
            && self.node(at).map(state) == self.node(anchor).map(state)
    }
}
