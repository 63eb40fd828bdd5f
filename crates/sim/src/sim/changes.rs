//! Changes of the members, and transfers of leadership.

use oarlock_core::bootstrap::Boot;
use oarlock_core::util::random::Random;
use oarlock_core::{Role, StateMachine};
use oarlock_membership::record::ConfChangeTransition;
use oarlock_membership::{Change, ChangeEntry, Cluster, Configuration, Member as Entrant};

use super::life::Asked;
use super::member::Member;
use super::world::{SimEvent, World};

/// Ids up to this one may become members; there are never more than seven at a time.
const MAX_ID: u64 = 12;

const MAX_MEMBERS: usize = 7;

pub(super) fn entrant(id: u64) -> Entrant {
    Entrant { id, peer_urls: vec![format!("http://n{id}:1")], ..Entrant::default() }
}

impl<M: StateMachine> World<'_, M> {
    /// The leader of the newest term that has one.
    pub(super) fn leader(&self) -> Option<u64> {
        let lives =
            self.members.values().filter_map(|member| Some((member.id, member.life.as_ref()?)));
        let lives = lives.filter(|(id, _)| {
            self.life_of(*id).is_some_and(|life| !self.clocks.is_paused(life)) // nobody else answers
        });
        let leads = lives
            .filter(|(_, life)| life.core.is_driven() && life.core.vitals().role == Role::Leader);
        leads.max_by_key(|(_, life)| life.core.vitals().term).map(|(id, _)| id)
    }

    /// The leader is asked to hand over to `id`.
    pub(super) fn transfer(&mut self, id: u64) {
        if let Some(leader) = self.leader() {
            self.trace.log(leader, || format!("is to hand over to {id}"));
            self.core(leader, |core| drop(core.handle_transfer(id))); // refused unless it votes
        }
    }

    /// Starts a member that `via` knows and that has never run.
    pub(super) fn join_missing(&mut self, via: u64) {
        let Some(life) = self.members.get(&via).and_then(|member| member.life.as_ref()) else {
            return;
        };
        let cluster = life.core.cluster();
        let missing: Vec<u64> = cluster
            .members()
            .map(|member| member.id)
            .filter(|id| {
                !self.members.contains_key(id) && !self.features.requests.absent.contains(id)
            })
            .collect();
        if missing.is_empty() {
            return;
        }
        let cluster = Cluster::clone(cluster);
        for id in missing {
            let how = Boot::Join { id, cluster: cluster.clone() };
            self.members.insert(id, Member::new(id, how));
            self.install_first(id);
            self.after(10, SimEvent::Starts(id));
        }
    }

    /// The leader is asked to add, promote or remove members, or to leave a joint configuration.
    pub(super) fn change_members(&mut self, random: &mut Random) {
        if self.is_operating() {
            return;
        }
        let Some(leader) = self.leader() else { return };
        let Some(life) = self.members.get(&leader).and_then(|member| member.life.as_ref()) else {
            return;
        };
        let configuration = life.core.configuration().clone();
        let change = if configuration.is_joint() && !configuration.auto_leave() {
            ChangeEntry::leave_joint()
        } else {
            let mut changes: Vec<Change> = Vec::new();
            for _ in 0..random.within(1..3) {
                let change = self.one_change(&configuration, random);
                let is_new =
                    |change: &Change| changes.iter().all(|other| other.id() != change.id());
                changes.extend(change.filter(is_new));
            }
            match (changes.len(), random.below(3)) {
                (0, _) => return,
                (1, 1..) => ChangeEntry::new(changes.remove(0)),
                (_, 0) => ChangeEntry::joint(changes, ConfChangeTransition::Explicit),
                _ => ChangeEntry::joint(changes, ConfChangeTransition::Auto),
            }
        };
        self.propose_change(leader, change);
    }

    /// A joint configuration that waits to be left keeps the levels from rising (L5): the operator leaves it.
    pub(super) fn leave_joint(&mut self) {
        let Some(leader) = self.leader() else { return };
        let member = self.members.get(&leader).and_then(|member| member.life.as_ref());
        let configuration = member.map(|life| life.core.configuration());
        if configuration.is_some_and(|members| members.is_joint() && !members.auto_leave()) {
            self.propose_change(leader, ChangeEntry::leave_joint());
        }
    }

    pub(super) fn propose_change(&mut self, leader: u64, change: ChangeEntry) {
        let Some(life) = self.life_of(leader) else { return };
        self.trace.log(leader, || format!("is to change the members: {change:?}"));
        self.act(life, |member, context| {
            if let Some(life) = &mut member.life {
                life.propose(member.id, Asked::Change, None, Err(change.into()));
            }
            member.pump(context);
        });
    }

    /// Whether a member may be added to so many.
    pub(super) const fn has_room_beside(&self, members: usize) -> bool {
        members < MAX_MEMBERS && self.used < MAX_ID
    }

    fn one_change(&mut self, configuration: &Configuration, random: &mut Random) -> Option<Change> {
        let voters: Vec<u64> = configuration.voters().iter().copied().collect();
        let learners: Vec<u64> = configuration.learners().iter().copied().collect();
        let has_room = self.has_room_beside(configuration.ids().len());
        match random.below(6) {
            0..=2 if has_room => {
                self.used += 1;
                let new = entrant(self.used);
                Some(if random.coin() { Change::AddLearner(new) } else { Change::AddVoter(new) })
            }
            3 if !learners.is_empty() => random.choice(&learners).map(Change::Promote),
            4 | 5 if voters.len() > 1 => random.choice(&voters).map(Change::Remove),
            _ => None,
        }
    }
}
