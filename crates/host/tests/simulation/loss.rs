//! Loses one host for good, and replaces it by the steps of `docs/guide/many-groups.md`.
//!
//! In such a run, each group that may split has at least three voters, and any other at least two. So each
//! acknowledged write is on a second host, and none may be lost.

use std::collections::BTreeSet;
use std::time::Duration;

use oarlock_host::raftnode::membership::Change;
use oarlock_host::{Awaited, Error, Host, RemovedMember, Stayed, host_of};

use crate::machine::Lists;
use crate::operator::successor;
use crate::recovery::RECOVERY;
use crate::world::{ELECTION_TIMEOUT, World};

/// The timeout of each call, and how long the operator waits before the next remedy.
const WAIT_TIMEOUT: Duration = ELECTION_TIMEOUT.saturating_mul(15);

impl World {
    /// Loses `host` permanently, if this run is meant to lose a host and has not lost one yet.
    pub(crate) fn lose(&mut self, host: u32) {
        if !self.loses_host || self.lost.is_some() {
            return;
        }
        self.crash(host, Duration::MAX);
        self.sites.remove(&host);
        self.lost = Some(host);
        self.lists.0.lock().with_data.retain(|(_, member)| host_of(*member) != host);
        self.count("lost hosts", 1);
    }

    pub(crate) fn replace_lost_host(&mut self, lost: u32) {
        self.check_second_absence();
        self.check_majorities();

        // A rescue touches no group that has a majority, so a needless call must do no harm.
        let is_worried = self.random.u8(..4) == 0;
        let mut rescued = BTreeSet::new();
        if is_worried || !self.within(WAIT_TIMEOUT / 2, Self::has_leaders) {
            self.rescue(lost, &mut rescued);
        }

        let new = self.add_host();
        let overdue = self.now + RECOVERY * 2 / 3;
        self.settle(|world| {
            // A removed member without a majority keeps its descendants off its host, which stalls a drain.
            if world.now >= overdue {
                for id in world.hosts() {
                    for member in world.host(id).map(Host::removed_members).unwrap_or_default() {
                        if !world.has_majority(member.group) || member.waits_for == Awaited::Discard
                        {
                            world.discard_if_in_vain(id, &member, lost);
                        }
                    }
                }
            }

            if !world.within(WAIT_TIMEOUT, Self::has_leaders) {
                world.check_majorities();
                let refusal = world.rescue(lost, &mut rescued);
                return Some(format!("a group has no leader without host {lost}: {refusal:?}"));
            }
            world.drain_lost_host(lost).or_else(|| world.grow(&rescued, new))
        });

        self.remove_host(lost);
    }

    /// In some runs with five hosts, checks the groups while a second host is down.
    fn check_second_absence(&mut self) {
        if self.listed.len() == 5 && self.random.bool() {
            let host = self.any_host();
            self.crash(host, Duration::MAX);
            self.check_majorities();
            self.site(host).idle_until = Duration::ZERO;
            self.count("second hosts that were away", 1);
        }
    }

    fn has_leaders(&self) -> bool {
        self.live_groups().into_iter().all(|group| self.leader(group).is_some())
    }

    /// Runs a rescue, adds the groups that continue from one survivor to `rescued`, and returns its error. It follows
    /// no remedy that discards data. The operator's routine restarts the members that are down.
    fn rescue(&mut self, lost: u32, rescued: &mut BTreeSet<u64>) -> Option<Error> {
        self.settle(|world| {
            let stopped = world.hosts().into_iter().find(|host| world.host(*host).is_none());
            stopped.map(|host| format!("host {host} does not run"))
        });
        let id = self.any_host();
        let call = self.host(id)?.plan_rescue([lost], WAIT_TIMEOUT);
        let plan = match self.wait(call) {
            Ok(plan) => plan,
            Err(error) => return Some(error),
        };
        log::info!("the plan: {plan}");
        let planned = plan.groups.iter().map(|rescue| rescue.group);
        self.lists.0.lock().splits.rescued.extend(planned.clone());
        rescued.extend(planned);
        let call = self.host(id)?.rescue(&plan, WAIT_TIMEOUT);
        match self.wait(call) {
            Ok(done) => {
                self.count("rescues beside a lost host", 1);
                self.count("groups that were rescued", done.groups.len() as u64);
                rescued.extend(done.groups.iter().map(|rescue| rescue.group));
                None
            }
            Err(error) => Some(error),
        }
    }

    /// Starts a new host, and returns its id.
    fn add_host(&mut self) -> u32 {
        let (survivors, new) = (self.hosts(), self.listed.len() as u32 + 1);
        self.add_site(new);
        self.settle(|world| {
            // A host that is down lists the new one at its next start.
            let mut running = survivors.iter().filter_map(|id| world.sites[id].process.as_ref());
            let refusal = running.find_map(|process| process.host().add_host(new, "").err());
            refusal.map(|error| format!("no host can be added: {error:?}"))
        });
        new
    }

    /// Calls `drain` on each remaining host, one after the other. Returns what is left to do.
    fn drain_lost_host(&mut self, lost: u32) -> Option<String> {
        let mut unmet = None;
        for id in self.hosts() {
            let targets = self.hosts();
            let drain =
                |host: &Host<Lists>| host.drain(lost, move |_| targets.clone(), WAIT_TIMEOUT / 3);
            let outcome =
                self.host(id).map(drain).map_or(Err(Error::Stopped), |call| self.wait(call));
            let Err(error) = outcome else { continue };
            if let Error::NotDrained { stayed, .. } = &error {
                for (group, _) in
                    stayed.iter().filter(|(_, why)| matches!(why, Stayed::OtherChange))
                {
                    self.remove_new_member(id, *group, lost);
                }
            }
            unmet = Some(format!("host {id} does not drain the lost host (H10): {error:?}"));
        }
        let has_lost_member = |group: &u64| {
            let leader = self.leader(*group);
            leader.is_none_or(|node| node.cluster().members().any(|it| host_of(it.id) == lost))
        };
        let kept = self.live_groups().into_iter().find(has_lost_member);
        unmet.or(kept.map(|group| format!("group {group} keeps its member on the lost host")))
    }

    /// Cancels the addition of a member on the lost host, or the move to it, as [`Stayed::OtherChange`] advises.
    fn remove_new_member(&mut self, id: u32, group: u64, lost: u32) {
        let Some(node) = self.node(id, group) else { return };
        let cluster = node.cluster();
        let successors = cluster.members().filter_map(|old| successor(&cluster, old.id));
        let new = cluster.learners().chain(successors).find(|member| host_of(member.id) == lost);
        if let Some(member) = new {
            let change = node.change_members(Change::Remove(member.id));
            self.changes.push(("moves to a lost host that were cancelled", change));
        }
    }

    /// Gives each rescued group a member on the `new` host. Returns what is left to do.
    fn grow(&self, rescued: &BTreeSet<u64>, new: u32) -> Option<String> {
        let lacks_member = |group: &u64| {
            let leader = self.leader(*group);
            leader.is_none_or(|node| node.cluster().voters().all(|it| host_of(it.id) != new))
        };
        let group =
            self.live_groups().into_iter().filter(|it| rescued.contains(it)).find(lacks_member)?;
        let leading = self.leader(group).and_then(|node| self.host(host_of(node.id())));
        drop(leading.map(|host| host.add_member(group, new)));
        Some(format!("the rescued group {group} does not grow"))
    }

    /// Discards the unapplied entries of a removed member on host `id` if its wait can never end, as the guide advises.
    fn discard_if_in_vain(&mut self, id: u32, member: &RemovedMember, lost: u32) {
        let is_in_vain = match &member.waits_for {
            Awaited::Majority { hosts } => hosts.contains(&lost),
            other => *other == Awaited::Discard,
        };
        if !is_in_vain {
            return;
        }
        self.check_majorities();
        if let Some(host) = self.host(id) {
            let discarded = host.discard_unapplied(member.group);
            self.count("removed members that were discarded", discarded.is_ok().into());
        }
    }

    /// The guide's last step. A removed member that still waits for the lost host gives up its last entries first.
    fn remove_host(&mut self, lost: u32) {
        let overdue = self.now + WAIT_TIMEOUT;
        self.settle(|world| {
            let (id, member) = world.hosts().into_iter().find_map(|id| {
                let members = world.host(id)?.removed_members();
                Some((id, members.into_iter().find(|member| member.unapplied != Some(0))?))
            })?;
            if world.now >= overdue {
                world.discard_if_in_vain(id, &member, lost);
            }
            Some(format!("host {id} keeps {member:?}"))
        });
        self.listed.remove(&lost);
        for process in self.sites.values().filter_map(|site| site.process.as_ref()) {
            process.host().remove_host(lost);
        }
    }
}
