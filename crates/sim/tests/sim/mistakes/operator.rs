//! The operator's work and mistakes, and the preconditions that keep them within what a member can notice.

use oarlock_admission::has_run;
use oarlock_admission::setup::{Goal, Rescue};
use oarlock_core::bootstrap::Standalone;
use oarlock_membership::{Change, Cluster, Levels, Member, UncommittedTail};
use oarlock_wire::levels::HISTORY;

use super::history::{Directory, History, Origin};
use super::process::Node;
use super::program::Call;
use super::world::{LOCALHOST, MACHINES, World, url};

/// The rounds that the first cluster gets before the mistakes begin.
const CAREFUL_ROUNDS: u64 = 40;

impl World {
    pub(super) fn install(&mut self) {
        let (plan, has_caps) = (self.new_plan(), self.random.one_in(4));
        for at in self.plans[plan].machines.clone() {
            self.set_up(at, plan);
            let machine = &mut self.machines[at];
            machine.is_capped = has_caps && self.random.coin();
            machine.starts_at =
                if self.random.one_in(8) { self.random.below(CAREFUL_ROUNDS) } else { 0 };
        }
    }

    pub(super) fn operate(&mut self) {
        let at = self.any_machine();

        match self.random.below(200) {
            0..20 => _ = self.change_members(at),
            20..26 => {
                self.note(at, "loses power");
                self.stop(at);
            }
            26..32 => self.partition(&[]),
            32..38 if self.machines[at].is_capped => self.set_cap(at, false),
            38 => self.set_cap(at, true),
            39 => {
                let other = self.any_machine();
                self.partition(&[at, other]);
            }
            40..60 => self.transfer(at),
            _ if self.round < CAREFUL_ROUNDS => {}
            60..63 => {
                let plan = self.random.below(self.plans.len() as u64);
                self.wipe_founders(plan as usize);
            }
            63 if self.random.coin() => {
                let plan = self.new_plan();
                self.wipe_founders(plan);
            }
            64..66 => _ = self.random.choice(&self.directories).and_then(|it| self.rescue(it)),
            66..70 => _ = self.return_old_disk(),
            70 if self.random.coin() => self.swap_disks(at),
            71 => {
                self.note(at, "is wiped");
                self.mount(at, None);
            }
            72..76 => self.machines[at].killed_after = Some(self.random.below(6)),
            76..120 => self.empty_refused_joiner(at),
            _ => {}
        }
    }

    /// Takes the directory away that a joiner was told not to use.
    fn empty_refused_joiner(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        if matches!(machine.call, Call::Join(_))
            && machine.refusal.take().is_some()
            && self.node(at).is_none()
        {
            self.mount(at, None);
        }
    }

    /// Whether a start with an empty directory could pass for a member that has run, because a peer lacks an id.
    pub(super) fn would_go_unnoticed(&self, at: usize, goal: Goal) -> bool {
        let bootstraps =
            matches!(goal, Goal::Found | Goal::Restore | Goal::Enter { may_found: true });
        let objects = |contact: usize| {
            self.answering(at, contact).zip(self.plan(at)).is_some_and(|(node, plan)| {
                let (known, id) = (node.reported_members(), plan.id_at(at));
                known.is_removed(id) || known.id() == plan.founders.id() && has_run(&known, id)
            })
        };
        let is_unaware = |contact: usize| {
            let Some(known) = self.answering(at, contact).map(Node::reported_members) else {
                return false;
            };
            known.member_by_peer_url(&url(at)).is_some_and(|listed| {
                self.history(contact).has_directory(listed.id) && !has_run(&known, listed.id)
            })
        };
        self.label(at).is_none()
            && (bootstraps && !self.may_found(at) && !self.contacts(at).into_iter().any(objects)
                || goal.may_join() && self.contacts(at).into_iter().any(is_unaware))
    }

    pub(super) fn may_found(&self, at: usize) -> bool {
        self.plan(at)
            .is_some_and(|plan| self.history_to_bootstrap(plan.id_at(at), &plan.founders).is_some())
    }

    /// The history of a directory that the founder `id` makes now, which may be a new one. `None` if the members of an
    /// earlier history with the same cluster id could not tell it from their own.
    pub(super) fn history_to_bootstrap(&self, id: u64, founders: &Cluster) -> Option<usize> {
        if self.homes[&id] == LOCALHOST {
            return Some(self.histories.len()); // no member can dial it
        }
        let open = self
            .histories
            .iter()
            .rposition(|it| it.is_bootstrapped_by(founders))
            .filter(|it| self.histories[*it].awaits(id));
        let started = 1 + open.map_or(0, |it| self.histories[it].cluster.members.len());
        // Below library level 5 only directory ids protect. That is enough against a minority, or a sole founder
        // that stays alone, if the earlier history knows a directory of that founder.
        let count = founders.members().len();
        let needs_id = count > 1 && 2 * started > count;
        let history = open.unwrap_or(self.histories.len());
        let mut earlier = self.predecessors(history, founders);
        earlier
            .all(|it| it.knows_founders() && (!needs_id && it.has_directory(id) || it.is_settled()))
            .then_some(history)
    }

    /// Corrects [`history_to_bootstrap`](Self::history_to_bootstrap) when founders from the same call meet. Until a
    /// directory has an entry of a leader, it is the same in each history that awaits it. Returns whether one of the
    /// two has changed its history, for which it restarts.
    pub(super) fn unite_founders(&mut self, one: usize, other: usize) -> bool {
        let mut pairs = [(one, other), (other, one)];
        pairs.sort_by_key(|(at, _)| self.label(*at));
        let change = pairs.into_iter().find_map(|(at, peer)| {
            let (own, log) = (self.machines[at].directory?, &self.node(at)?.log);
            let (ours, theirs) = (self.history(at), self.history(peer));
            let fits = ours.origin == theirs.origin
                && theirs.is_bootstrapped_by(&ours.founders)
                && theirs.awaits(own.id)
                && self.node(at)?.core.is_participating()
                && log.term(log.last()) == Some(1);
            fits.then_some((at, own, self.label(peer)?))
        });
        let Some((at, own, history)) = change else { return false };
        self.note(at, "turns out to be a founder of another history");
        self.stop(at);
        self.histories[own.history].cluster.members.remove(&own.id);
        self.directories.retain(|it| *it != own);
        self.copies.retain(|_, (it, _)| *it != own);
        self.add_directory(at, Directory { history, ..own });
        true
    }

    /// The histories before `history` that were bootstrapped by the same call.
    pub(super) fn predecessors(
        &self,
        history: usize,
        founders: &Cluster,
    ) -> impl Iterator<Item = &History> {
        self.histories[..history].iter().filter(|it| it.is_bootstrapped_by(founders))
    }

    /// Whether the other histories from the same call could tell the new members of this one from their own.
    pub(super) fn may_grow(&self, history: usize) -> bool {
        let History { origin, founders, invited, .. } = &self.histories[history];
        let is_checked =
            *origin == Origin::Rescued || founders.members().len() > 1 || !invited.is_empty();
        let mut later =
            self.histories[history + 1..].iter().filter(|it| it.is_bootstrapped_by(founders));
        (is_checked || self.predecessors(history, founders).all(History::is_settled))
            && !later.any(History::leads_without_id)
    }

    /// Draws a list of founders. Most lists share machines and the token, and so member ids.
    fn new_plan(&mut self) -> usize {
        let random = &mut self.random;
        let (first, count) =
            (usize::from(random.one_in(4)), random.choice(&[1, 1, 1, 2, 3, 3, 3, 5]).unwrap_or(1));
        let token = if random.one_in(4) { "other" } else { "token" };
        let levels = Levels::new(random.choice(&[0, 0, HISTORY - 1, HISTORY]).unwrap_or(0), 0);
        let origin = if random.one_in(4) { Origin::Restored } else { Origin::Bootstrapped };
        self.add_plan((first..first + count).collect(), token, levels, origin)
    }

    /// Wipes most founders of a plan and repeats its call, often while they reach no survivor.
    fn wipe_founders(&mut self, plan: usize) {
        let mut wiped = self.plans[plan].machines.clone();
        wiped.retain(|_| !self.random.one_in(4));
        for at in &wiped {
            self.note(*at, "is wiped");
            self.set_up(*at, plan);
        }
        if !self.random.one_in(3) {
            self.partition(&wiped);
        }
    }

    /// Lets a leader hand over to the member that it has added last, which no other history knows.
    fn transfer(&mut self, at: usize) {
        if self.node(at).is_some_and(Node::leads)
            && let Some(&to) = self.history(at).invited.last()
        {
            self.act(at, |node, _| Ok(node.core.handle_transfer(to).is_ok()));
        }
    }

    pub(super) fn set_cap(&mut self, at: usize, is_capped: bool) {
        self.note(at, if is_capped { "is capped" } else { "is upgraded" });
        self.machines[at].is_capped = is_capped;
        self.stop(at);
    }

    fn return_old_disk(&mut self) -> Option<()> {
        let mut away = self.directories.clone();
        away.retain(|it| self.machine_of(*it) != Some(self.homes[&it.id]));
        let directory = self.random.choice(&away)?;
        self.mount(self.homes[&directory.id], Some(directory));
        self.note(self.homes[&directory.id], "gets an old disk");
        Some(())
    }

    fn swap_disks(&mut self, at: usize) {
        let other = self.any_machine();
        let (ours, theirs) = (self.machines[at].directory, self.machines[other].directory);
        self.mount(at, theirs);
        self.mount(other, ours);
        self.note(at, "swaps its disk");
    }

    /// Asks some leader to add the machine `at`, or to remove its member there.
    fn change_members(&mut self, at: usize) -> Option<()> {
        let leaders: Vec<_> = (0..MACHINES)
            .filter(|it| *it != at && self.node(*it).is_some_and(Node::leads))
            .collect();
        let leader = self.random.choice(&leaders)?;
        let (history, cluster) =
            (self.label(leader)?, Cluster::clone(self.node(leader)?.core.cluster()));
        let change = if let Some(&Member { id, .. }) = cluster.member_by_peer_url(&url(at)) {
            let is_missing = self.machines[at].directory != Some(Directory { history, id });
            let all_have_run = cluster
                .members()
                .all(|it| it.id == id || self.histories[history].has_directory(it.id));
            (all_have_run && self.random.one_in(if is_missing { 2 } else { 8 }))
                .then_some(Change::Remove(id))?
        } else {
            if !self.may_grow(history)
                || cluster.members().len() > 3
                || self.node(at).is_some() && !self.random.one_in(4)
            {
                return None;
            }
            // The operator may forget to empty the directory.
            let kept = self.machines[at].directory.filter(|_| self.random.coin());
            self.mount(at, kept);
            self.machines[at].call = self.join_call(leader);
            self.invite(history, at)
        };
        self.propose_change(leader, change)
    }

    /// Rescues a copy of a directory, although its cluster may have a majority. The original goes to the shelf, from
    /// which it may come back, or be rescued again.
    pub(super) fn rescue(&mut self, source: Directory) -> Option<()> {
        let Directory { history, id } = source;
        let old = &self.histories[history];
        // A rescue below library level 5 draws no history id. With the old cluster id, the others need theirs too.
        if !old.has_id(id) || !old.knows(id, id) {
            return None;
        }
        let has_all = old.invited.iter().all(|id| old.has_directory(*id));
        let keep_cluster_id = has_all
            && self.may_grow(history)
            && old.knows_founders()
            && old.is_settled()
            && self.random.coin();
        let tail =
            if self.random.coin() { UncommittedTail::Keep } else { UncommittedTail::Discard };
        let (at, options) =
            (self.homes[&id], Standalone { keep_cluster_id, again: true, ..Standalone::new(tail) });
        self.mount(at, Some(source));
        self.order_rescue(at, Rescue { options, asks: false });
        (self.label(at) != Some(history)).then_some(())
    }
}
