//! The liveness checks that run after the faults have ended.

use std::collections::BTreeSet;
use std::time::Duration;

use oarlock_host::raftnode::Pending;
use oarlock_host::raftnode::error::Abandoned;
use oarlock_host::raftnode::status::Role;
use oarlock_host::{Error, Host, NodeHandle, host_of};

use crate::history::check_history;
use crate::operator::successor;
use crate::state::{KEYS, family_of};
use crate::world::{ELECTION_TIMEOUT, STEP, World};

/// How long the hosts may take after the last fault. Snapshots that failed often are repeated only after a pause.
pub(crate) const RECOVERY: Duration = Duration::from_mins(3);
/// The operator looks at all groups once in this many steps.
const ROUTINE_STEPS: u32 = 8;

impl World {
    /// Runs until `is_unmet` returns `None`. The operator only does its routine, and rescues stranded groups.
    pub(crate) fn settle(&mut self, mut is_unmet: impl FnMut(&mut Self) -> Option<String>) {
        let mut deadline = self.now + RECOVERY;
        while let Some(unmet) = is_unmet(self) {
            if self.now >= deadline && self.live_groups().iter().any(|it| self.is_stranded(*it)) {
                self.rescue_stranded();
                deadline = self.now + RECOVERY;
            }
            if self.now >= deadline {
                let groups: String =
                    self.groups().into_iter().map(|it| self.describe(it)).collect();
                let missing = self.missing_writes();
                panic!(
                    "long after the last fault, {unmet}; acknowledged writes that no member has: {missing}{groups}"
                );
            }
            for _ in 0..ROUTINE_STEPS {
                self.step_with_routine();
            }
        }
    }

    /// Runs until the condition `holds`, for at most `limit`. Returns whether it holds.
    pub(crate) fn within(&mut self, limit: Duration, holds: impl Fn(&Self) -> bool) -> bool {
        let deadline = self.now + limit;
        while !holds(self) && self.now < deadline {
            self.step_with_routine();
        }
        holds(self)
    }

    pub(crate) fn wait<T, E: Abandoned>(&mut self, call: Pending<T, E>) -> Result<T, E> {
        assert!(self.within(2 * RECOVERY, |_| call.is_ready()), "a call outlasts its timeout");
        call.wait()
    }

    /// Runs one step. Before some steps, the operator creates, restarts and removes groups as needed.
    fn step_with_routine(&mut self) {
        if self.now.as_millis().is_multiple_of((STEP * ROUTINE_STEPS).as_millis()) {
            for group in self.groups() {
                for host in self.hosts() {
                    self.ensure(host, group);
                }
            }
        }
        self.step();
    }

    /// The number of acknowledged writes to live groups that no member of those groups has.
    fn missing_writes(&self) -> usize {
        let (live, observed) = (self.live_groups(), self.lists.0.lock());
        let states = observed.states.iter().filter(|((_, group), _)| live.contains(group));
        let kept: BTreeSet<_> = states.flat_map(|(_, state)| &state.commands).collect();
        (self.clients.histories.iter())
            .filter(|((family, key), _)| live.contains(&observed.splits.owner(*family, *key)))
            .flat_map(|(_, calls)| calls)
            .filter(|call| call.answered.is_some())
            .filter(|call| call.operation.is_some_and(|command| !kept.contains(&command)))
            .count()
    }

    /// Whether one of two voters was removed by a committed change, and was gone before the other heard of the commit.
    fn is_stranded(&self, group: u64) -> bool {
        let observed = self.lists.0.lock();
        let is_gone = |id| {
            observed.removed.contains(&(group, id)) && observed.destroyed.contains(&(group, id))
        };
        let nodes = self.sites.keys().filter_map(|host| self.node(*host, group));
        let is_voter = |node: &NodeHandle<_>| node.cluster().voters().any(|it| it.id == node.id());
        let mut clusters = nodes.filter(is_voter).map(|it| it.cluster()).peekable();
        clusters.peek().is_some()
            && clusters.all(|it| it.voters().count() == 2 && it.voters().any(|it| is_gone(it.id)))
    }

    /// Recovers the stranded groups (the limit of O19) with a rescue that declares no host lost (H10).
    fn rescue_stranded(&mut self) {
        let id = self.any_host();
        let host = self.host(id).expect("the faults have ended").clone();
        let plan = self.wait(host.plan_rescue([], RECOVERY)).expect("all hosts answer");
        self.lists.0.lock().splits.rescued.extend(plan.groups.iter().map(|it| it.group));
        let rescued = self.wait(host.rescue(&plan, RECOVERY)).expect("all hosts answer");
        assert!(!rescued.groups.is_empty(), "no stranded group is rescued (H17)");
        self.count("stranded groups that were rescued", rescued.groups.len() as u64);
    }

    pub(crate) fn leader(&self, group: u64) -> Option<NodeHandle<Option<u64>>> {
        let nodes = self.sites.keys().filter_map(|host| self.node(*host, group));
        nodes.filter(|it| it.vitals().role == Role::Leader).max_by_key(|it| it.vitals().term)
    }

    /// Why a group has not settled. A settled group is quiesced, its members agree, and no removed member has data.
    fn unrest(&self, group: u64) -> Option<&'static str> {
        let mut members = BTreeSet::new();
        if !self.is_deleted(group) {
            let Some(cluster) = self.leader(group).map(|it| it.cluster()) else {
                return Some("has no leader (H7)");
            };
            let is_replaced = |id| successor(&cluster, id).is_some();
            if cluster.members().any(|member| member.is_learner || is_replaced(member.id)) {
                return Some("has not completed its move (H10)");
            }
            members.extend(cluster.members().map(|member| member.id));
        }
        let observed = self.lists.0.lock();
        let with_data =
            observed.with_data.range((group, 0)..(group + 1, 0)).map(|(_, member)| member);
        let state = |member: &u64| Some(observed.states.get(&(host_of(*member), group))?.digest);
        let states: BTreeSet<_> = members.iter().map(state).collect();
        let sleeps = |member: &u64| {
            let status = self.host(host_of(*member)).and_then(|it| it.group_status(group).ok());
            status.is_some_and(|it| it.is_asleep && it.vitals.leader != 0 && it.missing.is_empty())
        };
        if !with_data.eq(&members) {
            Some("lacks a member, or keeps the data of one that was removed (H4)")
        } else if states.len() > 1 || states.contains(&None) {
            Some("has different states")
        } else {
            (!members.iter().all(sleeps)).then_some("does not sleep (H7), or misses a voter (H24)")
        }
    }

    fn describe(&self, group: u64) -> String {
        let describe =
            |host| match self.host(host).map_or(Err(Error::Stopped), |it| it.group_status(group)) {
                Ok(it) => {
                    let keys =
                        self.lists.0.lock().states.get(&(host, group)).map(|it| it.keys.clone());
                    let cluster = self.node(host, group).map(|it| it.cluster());
                    let members: Vec<_> =
                        cluster.iter().flat_map(|it| it.members().map(|it| it.id)).collect();
                    let (member, is_asleep) = (it.group.member, it.is_asleep);
                    format!(
                        "\n{group}/{member:x}: {:x?}, of {members:x?}, {keys:?}, {is_asleep}, {:?}",
                        it.vitals, it.end
                    )
                }
                Err(Error::NotFound { .. }) => String::new(),
                Err(Error::Removed { .. }) => {
                    let mut waiting = self.host(host).into_iter().flat_map(Host::removed_members);
                    format!("\n{group}/{host}: removed, {:?}", waiting.find(|it| it.group == group))
                }
                Err(error) => format!("\n{group}/{host}: {error:?}"),
            };
        self.hosts().into_iter().map(describe).collect()
    }

    /// Waits until all groups sleep, without any request.
    pub(crate) fn come_to_rest(&mut self) {
        self.settle(|world| {
            let is_busy = |host: &u32| {
                let Some(host) = world.host(*host) else { return true };
                let status = host.status();
                status.removals > 0 || status.memory.backlog + status.memory.cache > 0
            };
            let unrest = |group| Some(format!("group {group} {}", world.unrest(group)?));
            (!world.clients.is_idle() || !world.operations.is_empty() || !world.changes.is_empty())
                .then(|| "a caller has no answer".to_owned())
                .or_else(|| world.groups().into_iter().find_map(unrest))
                .or_else(|| {
                    world
                        .hosts()
                        .into_iter()
                        .find(is_busy)
                        .map(|host| format!("host {host} is busy"))
                })
        });
    }

    /// Fails a host or one leader while the groups are quiesced. Each group with a majority must elect a leader in time
    /// (H7).
    fn check_failover(&mut self) {
        let ((host, group), how) = (self.any_place(), self.random.u8(..5));
        let lost_leader = self.leader(group).filter(|_| how == 0);
        let is_lost = |of, member| match &lost_leader {
            Some(leader) => (of, member) == (group, leader.id()),
            None => host_of(member) == host,
        };
        let survives = |group: &u64| {
            let Some(cluster) = self.leader(*group).map(|it| it.cluster()) else { return false };
            2 * cluster.voters().filter(|it| !is_lost(*group, it.id)).count()
                > cluster.voters().count()
        };
        let (surviving, begun): (Vec<u64>, _) =
            (self.groups().into_iter().filter(survives).collect(), self.now);

        let others = self.hosts().into_iter().map(u64::from);
        match (&lost_leader, how) {
            (Some(leader), _) => self.shut_down(host_of(leader.id()), group),
            (None, 0 | 1) => self.crash(host, Duration::MAX),
            (None, 2) => self.site(host).idle_until = Duration::MAX,
            (None, 3) => {
                self.network.0.lock().cuts.extend(others.map(|other| (host.into(), other)));
            }
            (None, _) => {
                self.network.0.lock().cuts.extend(others.map(|other| (other, host.into())));
            }
        }

        let is_led = |world: &Self, group: u64| {
            let nodes = world.sites.keys().filter_map(|host| world.node(*host, group));
            nodes.filter(|it| it.vitals().role == Role::Leader).any(|it| !is_lost(group, it.id()))
        };
        while let Some(&group) = surviving.iter().find(|group| !is_led(self, **group)) {
            // Far more than is usual, since a split vote or a slow disk costs up to two timeouts each.
            if self.now - begun > 20 * ELECTION_TIMEOUT {
                panic!(
                    "group {group} sleeps through the loss of its leader (H7){}",
                    self.describe(group)
                );
            }
            for _ in 0..4 {
                self.step();
            }
            self.count("steps of failovers", 4);
        }

        self.count("failovers", 1);
        self.site(host).idle_until = Duration::ZERO;
        self.heal();
    }

    /// Waits until each live group that `must_serve` has acknowledged a new write.
    pub(crate) fn await_writes(&mut self, must_serve: impl Fn(&Self, u64) -> bool) {
        let begun = self.now;
        self.joint.clear();
        self.settle(|world| {
            // This read wakes the nodes. Delay it, so that the other groups have to wake by themselves.
            if world.now > begun + RECOVERY / 2 {
                world.read_joint_configurations();
            }
            let is_unwritten = |group: &u64| {
                let calls = world.clients.histories.get(&(family_of(*group), group / KEYS));
                !calls.into_iter().flatten().any(|it| it.called >= begun && it.answered.is_some())
            };
            let mut waiting = world.live_groups();
            waiting.retain(|group| must_serve(world, *group) && is_unwritten(group));
            for &group in &waiting {
                let host = world.random.choice(world.hosts_of(group));
                if let Some(host) = host.filter(|_| world.leader(group).is_some()) {
                    world.call_at((host, group), group / KEYS, true);
                }
            }
            waiting.first().map(|group| format!("group {group} takes no write"))
        });
    }

    pub(crate) fn check_end(&mut self) {
        self.come_to_rest();
        if self.lost.is_none() && self.random.bool() {
            self.check_failover();
        }
        self.await_writes(|_, _| true);
        self.come_to_rest();
        self.check_histories();
        let (destroyed, seen) = {
            let it = &mut *self.lists.0.lock();
            (it.destroyed.len() as u64, std::mem::take(&mut it.seen))
        };
        self.count("members destroyed", destroyed);
        let held_up = self.network.0.lock().held_up;
        self.count("snapshots that were held up", held_up);
        for (what, count) in seen {
            self.count(what, count);
        }
    }

    pub(crate) fn live_groups(&self) -> Vec<u64> {
        self.groups().into_iter().filter(|it| !self.is_deleted(*it)).collect()
    }

    /// Reads all keys. Checks that each has one owner, and that its history is linearizable across splits.
    fn check_histories(&mut self) {
        let mut owned = BTreeSet::new();
        for group in self.live_groups() {
            let leader = self.leader(group).expect("it has settled");
            self.wait(leader.read_index()).expect("it has settled");
            let state = self.lists.0.lock().states[&(host_of(leader.id()), group)].clone();
            for key in state.keys.clone() {
                assert!(
                    owned.insert((family_of(group), key)),
                    "key {key} has a second owner, {group} (H9)"
                );
                let history =
                    self.clients.histories.remove(&(family_of(group), key)).unwrap_or_default();
                check_history(history, &state.list(key).collect::<Vec<_>>(), self.now)
                    .unwrap_or_else(|error| panic!("group {group}, key {key}: {error}"));
            }
        }
        let mut dropped = self.groups();
        dropped.retain(|it| self.is_deleted(*it) && self.deleted != Some(*it));
        for group in dropped {
            let state = self.lists.0.lock().newest_state(group).cloned().unwrap_or_default();
            owned.extend(state.keys.map(|key| (family_of(group), key)));
        }
        let families = self.families.len() as u64 - u64::from(self.deleted.is_some());
        assert_eq!(owned.len() as u64, families * KEYS, "a key has no owner (H9)");
    }
}
