//! After the mistakes, the operator does what the refusals say, until one cluster is healthy (M21). With self-repair,
//! an empty machine has its member replaced by itself (M16).

use oarlock_admission::setup::Replacement;
use oarlock_core::bootstrap::{Boot, Remedy, boot, has_run};
use oarlock_membership::{Change, ChangeEntry, Member};
use oarlock_sim::harness::{MemDisk, Proposal};

use super::history::Directory;
use super::process::Node;
use super::start::Call;
use super::world::{MACHINES, Refusal, World, url};

/// The rounds in which a start is refused, if it is: ten election timeouts.
const REFUSAL_ROUNDS: u64 = 100;
/// The rounds within which each step of a remedy must work.
pub(super) const STEP_ROUNDS: u64 = 600;

impl World {
    pub(super) fn follow_remedies(&mut self) {
        self.partition(&[]);
        for at in 0..MACHINES {
            if self.machines[at].is_capped {
                self.set_cap(at, false);
            }
        }
        self.wait(REFUSAL_ROUNDS, |_| false);
        (0..MACHINES).for_each(|at| self.check_membership(at));
        self.wait(REFUSAL_ROUNDS / 2, |_| false);
        let Some((history, wanted)) = self.choose_cluster() else {
            return self.note(0, "has nothing to rescue");
        };
        self.is_repairing = false; // from here on, nothing else changes the members
        for at in (0..MACHINES).filter(|at| !wanted.contains(at)) {
            self.stop(at);
            self.machines[at].starts_at = u64::MAX;
        }
        for at in &wanted {
            self.bring_back(history, *at);
        }
        let is_whole = |world: &mut Self| wanted.iter().all(|at| world.serves(history, *at));
        assert!(
            self.wait(STEP_ROUNDS, is_whole),
            "history {history} does not become healthy (M21)"
        );
        for node in wanted.iter().filter_map(|at| self.node(*at)) {
            let mut acknowledged = self.histories[history].outputs.acknowledged.iter();
            assert_eq!(
                acknowledged.find(|it| !node.machine.state.words.contains(it)),
                None,
                "a remedy loses a write"
            );
        }
        self.note(0, "is healthy after the remedies");
    }

    /// The largest cluster that has a leader, or else that of a rescue, and the machines that it is to have: first its
    /// members, and then those that it has lost.
    fn choose_cluster(&mut self) -> Option<(usize, Vec<usize>)> {
        let leads_at_home =
            |at: &usize| self.node(*at).is_some_and(|it| it.leads() && self.homes[&it.id] == *at);
        let leaders = (0..MACHINES).filter(leads_at_home);
        let history = match leaders.max_by_key(|at| self.history(*at).members().len()) {
            Some(leader) => self.label(leader)?,
            None => {
                let mut survivors: Vec<_> =
                    self.machines.iter().filter_map(|it| it.directory).collect();
                survivors.retain(|it| self.histories[it.history].members().contains(&it.id));
                survivors.into_iter().find_map(|it| self.rescue(it))?;
                self.histories.len() - 1
            }
        };
        let own = &self.histories[history];
        let before = own.rescued_from.map(|it| self.histories[it].members()).unwrap_or_default();
        let former = self.directories.iter().filter(|it| it.history == history).map(|it| it.id);
        let mut wanted = Vec::new();
        for at in own.members().into_iter().chain(before).chain(former).map(|id| self.homes[&id]) {
            wanted.extend((!wanted.contains(&at)).then_some(at));
        }
        Some((history, wanted))
    }

    /// Makes the machine a member. Whatever it is told must work at once.
    fn bring_back(&mut self, history: usize, at: usize) {
        assert!(
            self.wait(STEP_ROUNDS, |it| it.leader(history).is_some()),
            "history {history} has no leader"
        );
        self.machines[at].refusal = None;
        self.wait(REFUSAL_ROUNDS, |it| it.serves(history, at) || it.machines[at].refusal.is_some());
        if self.is_in_place(history, at) {
            return assert_eq!(
                self.machines[at].refusal, None,
                "machine {at} is refused without a reason"
            );
        }
        let refusal = self.machines[at].refusal.take().filter(|Refusal { remedy, .. }| {
            let awaits_founders = matches!(self.machines[at].call, Call::Found(plan)
                if self.label(at).is_none() && !self.histories[history].is_founded_by(&self.plans[plan].founders));
            assert!(*remedy != Remedy::Wait || awaits_founders, "machine {at} is told to wait, and for nothing");
            *remedy != Remedy::Wait
        });
        // Without a refusal, the machine has no program, or belongs to a cluster that the operator gives up.
        let remedy = refusal.map(|refusal| refusal.remedy);
        let Some(remedy) = remedy.or_else(|| self.start_as_joiner(history, at)) else { return };
        self.trace(at, format_args!("is told to {remedy:?}"));
        let listed = self.listed(history, at);
        let own =
            listed.map(|id| Directory { history, id }).filter(|it| self.directories.contains(it));
        let is_unknown =
            own.zip(refusal).is_some_and(|(own, refusal)| self.is_hidden_from(refusal, own));
        match remedy {
            Remedy::PutBack if own.is_some_and(|it| !self.verdicts.contains_key(&it)) => {
                self.mount(at, own);
                self.machines[at].call = Call::Restart;
                return self.note(at, "gets its own disk back");
            }
            Remedy::Join if !is_unknown => self.note(at, "is told to join"),
            Remedy::Join | Remedy::Replace | Remedy::SaveAndReplace | Remedy::PutBack => {
                assert!(
                    listed.is_some()
                        || remedy != Remedy::Replace
                        || self.label(at) != Some(history),
                    "no member at {at} can be removed (M21)"
                );
                if let Some(id) = listed {
                    self.change(history, &Change::Remove(id), |it| {
                        it.listed(history, at).is_none()
                    });
                }
                self.note(at, "is replaced");
            }
            other => panic!("machine {at} cannot {other:?} (M21)"),
        }
        self.mount(at, None);
        self.machines[at].call = Call::Restart;
        if self.listed(history, at).is_none() {
            let added = self.invite(history, at);
            self.change(history, &added, |it| it.listed(history, at).is_some());
        }
        let again = self.start_as_joiner(history, at);
        assert_eq!(again, None, "machine {at} has followed {remedy:?}, and is refused again (M21)");
    }

    /// Whether the source of a refusal could not know that this `listed` member has run. These are the three limits of
    /// M21.
    fn is_hidden_from(&self, refusal: Refusal, listed: Directory) -> bool {
        let own = &self.histories[listed.history];
        let follows_removal = refusal.is_removal && own.invited.contains(&listed.id);
        let has_published = own.cluster.members.keys().any(|holder| own.knows(*holder, listed.id));
        let is_foreign = refusal.source.is_some_and(|source| source != listed.history);
        follows_removal || !has_published || is_foreign
    }

    /// Starts the machine with an empty directory as `existing`, and returns the remedy if that is refused.
    fn start_as_joiner(&mut self, history: usize, at: usize) -> Option<Remedy> {
        self.mount(at, None);
        self.machines[at].call = Call::Restart;
        let Some(id) = self.listed(history, at) else { return Some(Remedy::Join) };
        let reporter = |it: &Self| {
            let mut nodes = (0..MACHINES)
                .filter(|other| it.label(*other) == Some(history))
                .filter_map(|at| it.node(at));
            let committed = it.histories[history].cluster.witness.committed();
            nodes.find(|node| node.applied().index == committed).map(Node::reported_members)
        };
        assert!(
            self.wait(STEP_ROUNDS, |it| reporter(it).is_some()),
            "history {history} does not answer"
        );
        let (cluster, mut disk) = (reporter(self)?, MemDisk::default());
        // A leader remembers a directory that was wiped before it had published its id.
        if self.histories[history].has_directory(id) && !has_run(&cluster, id) {
            return Some(Remedy::Replace);
        }
        match boot(&mut disk.store, &disk.snapshots, &Boot::Join { id, cluster }) {
            Ok(recovered) => self.launch_new(at, history, disk, &recovered),
            Err(error) => return Some(error.remedy().expect("a remedy")),
        }
        assert!(
            self.wait(STEP_ROUNDS, |it| it.serves(history, at)),
            "machine {at} does not catch up"
        );
        None
    }

    /// Does for an empty machine what a member does that it asks for a replacement: one change in each call.
    pub(super) fn repair(&mut self, at: usize) -> Option<()> {
        let leader = (0..MACHINES).find(|it| self.answering(at, *it).is_some_and(Node::leads))?;
        let (history, node) = (self.label(leader)?, self.node(leader)?);
        let (cluster, own) = (node.reported_members(), &self.histories[history]);
        let is_on_list = own.cluster.members.keys().any(|id| self.homes[id] == at);
        let all_have_run = cluster.members().all(|it| own.has_directory(it.id));
        if self.label(at).is_some() || !is_on_list || !all_have_run || !self.may_grow(history) {
            return None;
        }
        let change = match cluster.member_by_peer_url(&url(at)) {
            Some(old) if has_run(&cluster, old.id) => {
                let runs =
                    |it: &Member| it.id == node.id || node.process.links.contains_key(&it.id);
                let plan = Replacement::plan(&cluster, &url(at), true, runs, 1).ok()?;
                self.note(at, "repairs itself");
                Change::Remove(plan.old)
            }
            Some(_) => return None,
            None => {
                self.stop(at);
                self.machines[at].call = Call::Join(leader);
                self.invite(history, at)
            }
        };
        self.propose_change(leader, change)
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
        history: usize,
        change: &Change,
        is_done: impl Fn(&Self) -> bool,
    ) {
        let is_done = |world: &mut Self| {
            if let Some(leader) =
                world.leader(history).filter(|_| world.round.is_multiple_of(10) && !is_done(world))
            {
                world.propose_change(leader, change.clone());
            }
            is_done(world)
        };
        assert!(self.wait(STEP_ROUNDS, is_done), "{change:?} does not succeed (M21)");
    }

    pub(super) fn wait(&mut self, rounds: u64, mut is_done: impl FnMut(&mut Self) -> bool) -> bool {
        (0..rounds).any(|_| {
            is_done(self) || {
                self.run_round();
                false
            }
        })
    }

    fn leader(&self, history: usize) -> Option<usize> {
        (0..MACHINES)
            .find(|at| self.label(*at) == Some(history) && self.node(*at).is_some_and(Node::leads))
    }

    /// The committed member at the machine's URL.
    fn listed(&self, history: usize, at: usize) -> Option<u64> {
        self.histories[history].members().into_iter().find(|id| self.homes[id] == at)
    }

    fn is_in_place(&self, history: usize, at: usize) -> bool {
        let own = self.listed(history, at).map(|id| Directory { history, id });
        own.is_some_and(|own| {
            self.machines[at].directory == Some(own) && !self.verdicts.contains_key(&own)
        })
    }

    fn serves(&self, history: usize, at: usize) -> bool {
        let committed = self.histories[history].cluster.witness.committed();
        let is_current =
            |node: &Node| node.core.vitals().leader != 0 && node.applied().index == committed;
        self.is_in_place(history, at) && self.node(at).is_some_and(is_current)
    }
}
