//! The operator's work and mistakes, and the preconditions that keep them within what a member can notice.

use std::io;

use oarlock_core::bootstrap::{Boot, Standalone, boot};
use oarlock_logstore::{LogReader, SnapshotStore};
use oarlock_membership::{Change, Cluster, Levels, Member, UncommittedTail};
use oarlock_sim::harness::MemDisk;
use oarlock_wire::levels::HISTORY;

use super::history::{Directory, History, Origin};
use super::process::Node;
use super::start::{Call, Plan};
use super::world::{MACHINES, World, url};

/// The rounds that the first cluster gets before the mistakes begin.
const CAREFUL_ROUNDS: u64 = 40;

impl World {
    pub(super) fn install(&mut self) {
        let (plan, has_caps) = (self.new_plan(), self.random.one_in(4));
        for at in self.machines_of(plan) {
            let machine = &mut self.machines[at];
            (machine.call, machine.is_capped) = (Call::Found(plan), has_caps && self.random.coin());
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
            _ => {}
        }
    }

    /// The history of a directory that the founder `id` makes now, which may be a new one. `None` if the members of an
    /// earlier history with the same cluster id could not tell it from their own.
    pub(super) fn history_to_found(&self, id: u64, founders: &Cluster) -> Option<usize> {
        let awaits = |it: &History| !it.has_directory(id) && it.members().contains(&id);
        let open = self
            .histories
            .iter()
            .rposition(|it| it.is_founded_by(founders))
            .filter(|it| awaits(&self.histories[*it]));
        let started = 1 + open.map_or(0, |it| self.histories[it].cluster.members.len());
        // Below library level 5 only directory ids protect. That is enough against a minority, or a sole founder
        // that stays alone.
        let count = founders.members().len();
        let needs_id = count > 1 && 2 * started > count;
        let history = open.unwrap_or(self.histories.len());
        let mut earlier = self.predecessors(history, founders);
        earlier.all(|it| it.knows_founders() && (!needs_id || it.is_settled())).then_some(history)
    }

    /// The histories before `history` that were founded by the same call.
    pub(super) fn predecessors(
        &self,
        history: usize,
        founders: &Cluster,
    ) -> impl Iterator<Item = &History> {
        self.histories[..history].iter().filter(|it| it.is_founded_by(founders))
    }

    /// Whether the other histories from the same call could tell the new members of this one from their own.
    pub(super) fn may_grow(&self, history: usize) -> bool {
        let History { origin, founders, invited, .. } = &self.histories[history];
        let is_checked =
            *origin == Origin::Rescued || founders.members().len() > 1 || !invited.is_empty();
        let mut later =
            self.histories[history + 1..].iter().filter(|it| it.is_founded_by(founders));
        (is_checked || self.predecessors(history, founders).all(History::is_settled))
            && !later.any(History::leads_without_id)
    }

    /// Draws a list of founders. Most lists share machines and the token, and so member ids.
    fn new_plan(&mut self) -> usize {
        let random = &mut self.random;
        let (first, count) =
            (usize::from(random.one_in(4)), random.choice(&[1, 1, 1, 2, 3, 3, 3, 5]).unwrap_or(1));
        let listed: Vec<_> = (first..first + count).map(|at| (at.to_string(), [url(at)])).collect();
        let token = if random.one_in(4) { "other" } else { "token" };
        let levels = Levels::new(random.choice(&[0, 0, HISTORY - 1, HISTORY]).unwrap_or(0), 0);
        let founders = Cluster::from_initial(token, &listed).expect("valid founders");
        let origin = if random.one_in(4) { Origin::Restored } else { Origin::Founded };
        self.homes.extend(
            founders.members().map(|it| (it.id, it.name.parse().expect("a machine's number"))),
        );
        self.plans.push(Plan { founders: founders.founded_at(levels), origin });
        self.plans.len() - 1
    }

    fn machines_of(&self, plan: usize) -> Vec<usize> {
        self.plans[plan].founders.members().map(|founder| self.homes[&founder.id]).collect()
    }

    /// Wipes most founders of a plan and repeats its call, often while they reach no survivor.
    fn wipe_founders(&mut self, plan: usize) {
        let mut wiped = self.machines_of(plan);
        wiped.retain(|_| !self.random.one_in(4));
        for at in &wiped {
            self.note(*at, "is wiped");
            self.mount(*at, None);
            self.machines[*at].call = Call::Found(plan);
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
            self.machines[at].call = Call::Join(leader);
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
        let mut new = History::new(Origin::Rescued, old.founders.clone());
        (new.rescued_from, new.cluster.witness) = (Some(history), old.cluster.witness.clone());

        let at = self.homes[&id];
        self.mount(at, Some(source));
        let mut disk = copy(&mut self.histories[history].cluster.members.get_mut(&id)?.host);
        let commit = disk.store.extent().hard_state.commit;
        let how = Boot::Standalone(Standalone { tail, keep_cluster_id, again: true });
        self.trace(at, format_args!("boots {how:?}"));
        let recovered = boot(&mut disk.store, &disk.snapshots, &how).expect("a rescue");
        let log = disk
            .store
            .entries(recovered.first_index, recovered.last_index + 1, u64::MAX)
            .expect("its log");
        new.cluster.witness.rescued(id, recovered.cluster.id(), &log, Some(commit));
        self.histories.push(new);
        self.launch_new(at, self.histories.len() - 1, disk, &recovered);
        self.note(at, "is rescued");
        Some(())
    }
}

/// A copy of the disk of a member that is down.
fn copy(disk: &mut MemDisk) -> MemDisk {
    let copy = MemDisk { store: disk.store.crash(), ..MemDisk::default() };
    disk.store = disk.store.crash();
    for id in disk.snapshots.ids() {
        let mut sink = copy.snapshots.create(id).expect("memory");
        io::copy(&mut disk.snapshots.open(id).expect("a listed snapshot").content, &mut sink)
            .expect("memory");
        sink.commit().expect("memory");
    }
    copy
}
