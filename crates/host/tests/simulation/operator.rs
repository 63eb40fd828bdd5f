//! The operator, who creates, splits, moves and restarts groups.

use std::sync::Arc;
use std::time::Duration;

use oarlock_host::raftnode::error::ChangeMembersError;
use oarlock_host::raftnode::membership::{Change, ChangeRequest, Cluster, Member, Profile};
use oarlock_host::raftnode::{Pending, ProposeError};
use oarlock_host::{Awaited, Error, Stayed, host_of};

use crate::machine::MACHINE_FAULT;
use crate::state::{KEYS, State};
use crate::store;
use crate::world::World;

pub(crate) type PendingChange = Pending<Arc<Cluster>, ChangeMembersError>;

/// The member that replaces `old` in a move. Its second URL says so.
pub(crate) fn successor(cluster: &Cluster, old: u64) -> Option<&Member> {
    cluster.member_by_peer_url(&format!("http://{old}.replaced.invalid:1"))
}

/// The number of voters that are left when a move has removed its old member.
fn lasting_voters(cluster: &Cluster) -> usize {
    cluster.voters().filter(|it| !successor(cluster, it.id).is_some_and(Member::is_voter)).count()
}

/// Whether a member has failed for a cause that its operator has to deal with. The host handles a lack of space itself
/// (H21).
fn needs_operator(failure: &str) -> bool {
    failure.contains(MACHINE_FAULT) || failure.contains("Input/output error")
}

/// Replaces one of three voters by a new one on `host`, through a joint configuration.
fn joint_replacement(cluster: &Cluster, old: u64, host: Option<u32>) -> Option<ChangeRequest> {
    let host = host.filter(|_| cluster.voters().count() == 3)?;
    let newest =
        cluster.members().map(|it| it.id).chain(cluster.removed().iter().copied()).max()?;
    let id = ((newest >> 32) + 1) << 32 | u64::from(host);
    let new = Member::new(id, [format!("http://{host}.host.invalid:1")]);
    Some(ChangeRequest::joint(vec![Change::AddVoter(new), Change::Remove(old)]).expecting(cluster))
}

impl World {
    /// Makes at most one random call as the operator.
    pub(crate) fn operate(&mut self) {
        let ((id, group), what, is_rare) =
            (self.any_place(), self.random.u8(..100), self.random.u8(..4) == 0);
        let (Some(host), Some(node)) = (self.host(id).cloned(), self.node(id, group)) else {
            return self.ensure(id, group);
        };

        // The last family keeps its members and keys, so that it can be deleted by its founders.
        let is_last = group == self.families.len() as u64;
        let cluster = node.cluster();
        let members: Vec<_> = cluster.members().map(|member| member.id).collect();
        let (member, timeout) =
            (self.random.choice(&members).copied().unwrap_or(0), Duration::from_secs(20));
        let (is_parent, splits) =
            (self.is_parent(group), self.lists.0.lock().splits.committed.len());

        match what {
            _ if self.deleted == Some(group) => self.ensure(id, group),
            0 if !is_last => _ = host.add_member(group, self.any_host()),
            1 if is_last => {}
            1 if !self.loses_host && members.len() > 2 => {
                drop(node.change_members(Change::Remove(member)));
            }
            1 if lasting_voters(&cluster) > 3 => {
                let request = ChangeRequest::new(Change::Remove(member)).expecting(&cluster);
                drop(node.request_change(request));
            }
            2 => drop(node.transfer_leader(member)),
            3 => self.shut_down(id, group),
            4 if is_last && is_rare => self.deleted = Some(group),
            4 | 24 | 25 if !is_last && (is_parent || what == 4 && is_rare) => {
                self.delete(id, group);
            }
            5 if is_rare => self.operations.push(("hand-overs", host.hand_over(timeout))),
            6..=8 if !is_last => self.move_member(id, group, host_of(member)),
            9 if !is_last && splits < self.max_splits => {
                drop((host, node)); // they would outlive a crash
                self.ambush(group);
            }
            10..=12 if !is_last && splits < self.max_splits => {
                let key = self.random.u64(1..KEYS);
                self.propose_split(id, group, key);
                if what == 10 {
                    let (other, operations) = (self.any_host(), self.random.u64(1..24));
                    self.site(other).faulty_disk().cut_power_after(operations); // often within the fork
                }
            }
            13 | 14 => {
                let profile = Profile::new().with_priority(self.random.u32(..4));
                self.changes.push(("priorities", node.publish_profile(profile)));
            }
            15 => drop(node.transfer_to_preferred()),
            16..=21 => drop(node.compact_log(node.vitals().applied, timeout)),
            22 | 23 if !is_last => {
                let request = joint_replacement(&cluster, member, self.free_host(&cluster));
                self.changes.extend(request.map(|it| ("joint changes", node.request_change(it))));
            }
            24 if self.random.bool() => {
                let (last, from) = (self.families.len() as u64, host_of(member));
                let listed = self.listed.clone();
                let targets =
                    move |group| listed.iter().copied().filter(|_| group != last).collect();
                self.operations.push(("drains", host.drain(from, targets, timeout / 4)));
            }
            25 => self.operations.push(("even leaders", host.balance_leaders(timeout / 4))),
            _ => {}
        }
    }

    /// A listed host without a member of the group. The host may be lost, which the operator does not know yet.
    fn free_host(&mut self, cluster: &Cluster) -> Option<u32> {
        let is_free = |host: &u32| cluster.members().all(|member| host_of(member.id) != *host);
        let free: Vec<_> = self.listed.iter().copied().filter(is_free).collect();
        self.random.choice(free)
    }

    fn is_parent(&self, group: u64) -> bool {
        self.lists.0.lock().splits.committed.values().any(|split| split.parent == group)
    }

    pub(crate) fn shut_down(&mut self, id: u32, group: u64) {
        drop(self.node(id, group).map(|node| node.request_shutdown(Duration::ZERO)));
        self.stopped.insert((id, group));
    }

    pub(crate) fn move_member(&mut self, id: u32, group: u64, from: u32) {
        let Some(node) = self.node(id, group) else { return };
        let to = self.free_host(&node.cluster()).unwrap_or_else(|| self.any_host());
        let call = self.host(id).map(|it| it.move_member(group, from, to, Duration::from_secs(20)));
        self.operations.extend(call.map(|call| ("moves", call)));
    }

    /// H13 does not cover a split that is committed during its parent's deletion. So in a run that loses a host, the
    /// operator begins neither of the two while the other is under way.
    pub(crate) fn propose_split(&mut self, id: u32, group: u64, key: u64) {
        if self.loses_host && self.dropped.contains_key(&group) {
            return;
        }
        log::info!("at {:?}: host {id} proposes to split group {group} at {key}", self.now);
        drop(self.node(id, group).map(|node| node.propose(key.to_le_bytes().to_vec())));
        self.proposed.insert((group, key));
    }

    pub(crate) fn delete(&mut self, id: u32, group: u64) {
        let mut proposed = self.proposed.range((group, 0)..(group + 1, 0));
        let may_split =
            proposed.any(|(_, key)| self.lists.0.lock().splits.would_divide(group, *key));
        if !(self.loses_host && may_split) {
            self.count("deletions of parents", self.is_parent(group).into());
            self.drop_group(id, group);
        }
    }

    fn drop_group(&mut self, id: u32, group: u64) {
        let (Some(host), Some(node)) = (self.host(id), self.node(id, group)) else { return };
        log::info!("at {:?}: host {id} deletes group {group}", self.now);
        let call = host.remove_everywhere(group, Duration::from_secs(5));
        self.drops.push(((id, group), node.cluster().history().is_some(), call));
        self.dropped.entry(group).or_default();
        self.lists.0.lock().splits.deleting.insert(group);
    }

    pub(crate) fn collect_operations(&mut self) {
        let drops: Vec<_> = self.drops.extract_if(.., |(.., it)| it.is_ready()).collect();
        for ((id, group), has_history, call) in drops {
            match call.wait() {
                // The operator does not repeat this deletion, unless that host is lost.
                Ok(()) if has_history => {
                    self.dropped.insert(group, Some(id));
                    self.count("deletions", 1);
                }
                Ok(()) | Err(Error::Unconfirmed { .. } | Error::Stopped) => {}
                Err(error) => panic!("{error:?}"),
            }
        }

        let changed: Vec<_> = self.changes.extract_if(.., |(_, it)| it.is_ready()).collect();
        for (what, change) in changed {
            self.count(what, change.wait().is_ok().into());
        }

        let ended: Vec<_> =
            self.operations.extract_if(.., |(_, pending)| pending.is_ready()).collect();
        for (what, pending) in ended {
            match pending.wait() {
                Ok(()) => self.count(what, 1),
                // The last family stays, and so does a group that is on all hosts.
                Err(Error::NotDrained { stayed, .. })
                    if stayed.iter().all(|(_, why)| matches!(why, Stayed::NoTarget)) =>
                {
                    self.count(what, 1);
                }
                // The operator calls at random, and faults cut the calls short.
                Err(
                    Error::Change {
                        source: ChangeMembersError::Propose(ProposeError::NotMember),
                        ..
                    }
                    | Error::HasMember { .. }
                    | Error::NoVoter { .. }
                    | Error::MoveUnderWay { .. }
                    | Error::MoveCancelled { .. }
                    | Error::MoveTimedOut { .. }
                    | Error::StillLeads { .. }
                    | Error::NotDrained { .. }
                    | Error::NotBalanced { .. }
                    | Error::Removed { .. }
                    | Error::Stopped,
                ) => {}
                Err(error) => panic!("{error:?}"),
            }
        }
    }

    /// Creates, restarts or removes a group on a host, as needed. A call may fail on a fault, or if it comes too early.
    pub(crate) fn ensure(&mut self, id: u32, group: u64) {
        let Some(host) = self.host(id) else { return };

        if self.deleted == Some(group) {
            let _ = host.remove(group);
        } else if matches!(host.group(group), Err(Error::NotFound { .. })) {
            let Some(founders) = self.families.get(&group).cloned() else { return };
            if self.lists.0.lock().kinds.invites(group) {
                // A founder that hangs before it has applied its first entries knows no peer to invite.
                let can_invite = |host: &&u32| !self.is_away(**host) && !self.hangs(**host, group);
                let _ = (founders.iter().find(can_invite) == Some(&id))
                    .then(|| host.create_everywhere(group, founders));
            } else if matches!(host.create(group, founders), Err(Error::Removed { .. })) {
                // The group was deleted before this host created it, so free the keys that were reserved for it.
                let observed = &mut *self.lists.0.lock();
                if observed.store(id).current.get(&group).is_some_and(|it| !it.keys.is_empty()) {
                    observed
                        .store(id)
                        .commit(vec![(group, store::Change::Replace(State::default()))]);
                    observed.store(id).flush();
                }
            }
        } else if self.needs_restart(id, group) && host.restart(group).is_ok() {
            self.stopped.remove(&(id, group));
            self.count("restarted groups", 1);
        } else if self.dropped.get(&group).is_some_and(|by| by.is_none() || *by == self.lost)
            && self.drops.iter().all(|((_, of), ..)| *of != group)
        {
            self.drop_group(id, group);
        }
    }

    /// Whether the operator must restart a member: after a manual shutdown, or a failure that the host does not handle.
    fn needs_restart(&self, id: u32, group: u64) -> bool {
        let Some(host) = self.host(id) else { return false };
        match host.group(group) {
            Ok(node) => node.end().is_some_and(|end| {
                self.stopped.contains(&(id, group)) || needs_operator(&end.to_string())
            }),
            Err(error @ Error::Down { .. }) => needs_operator(&format!("{error:?}")),
            Err(Error::Removed { .. }) => (host.removed_members().iter())
                .any(|member| member.group == group && member.waits_for == Awaited::Restart),
            Err(_) => false,
        }
    }
}
