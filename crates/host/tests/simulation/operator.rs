//! The operator, who creates, splits, moves and restarts groups.

use std::sync::Arc;
use std::time::Duration;

use oarlock_host::raftnode::membership::{Change, ChangeRequest, Cluster, Member, Profile};
use oarlock_host::raftnode::{ChangeMembersError, Pending, ProposeError};
use oarlock_host::{Error, Stayed, host_of};

use crate::state::{KEYS, State};
use crate::store;
use crate::world::{HOSTS, World};

pub(crate) type PendingChange = Pending<Arc<Cluster>, ChangeMembersError>;

/// Replaces one of three voters by a new one on the fourth host, through a joint configuration.
fn joint_replacement(cluster: &Cluster, old: u64) -> Option<ChangeRequest> {
    let is_free = |host: &u32| cluster.members().all(|it| host_of(it.id) != *host);
    let host = (1..=HOSTS).find(is_free).filter(|_| cluster.voters().count() == 3)?;
    let newest =
        cluster.members().map(|it| it.id).chain(cluster.removed().iter().copied()).max()?;
    let id = ((newest >> 32) + 1) << 32 | u64::from(host);
    let new = Member::new(id, [format!("http://{host}.host.invalid:1")]);
    Some(ChangeRequest::joint(vec![Change::AddVoter(new), Change::Remove(old)]).expecting(cluster))
}

impl World {
    /// One call of the operator, now and then.
    pub(crate) fn operate(&mut self) {
        let ((id, group), other, what) =
            (self.any_place(), self.random.u32(1..=HOSTS), self.random.u8(..100));
        let (Some(host), Some(node)) = (self.host(id).cloned(), self.node(id, group)) else {
            return self.ensure(id, group);
        };
        // The last family keeps its members and keys, so that it can be deleted by its founders.
        let is_last = group == self.families.len() as u64;
        let members: Vec<_> = node.cluster().members().map(|member| member.id).collect();
        let (member, timeout) =
            (self.random.choice(&members).copied().unwrap_or(0), Duration::from_secs(20));
        let is_parent = self.lists.0.lock().parents.values().any(|parent| *parent == group);
        match what {
            _ if self.deleted == Some(group) => self.ensure(id, group),
            0 if !is_last => _ = host.add_member(group, other),
            1 if !is_last && members.len() > 2 => drop(node.change_members(Change::Remove(member))),
            2 => drop(node.transfer_leader(member)),
            3 => drop(node.request_shutdown(Duration::ZERO)),
            4 if is_last && other == 1 => self.deleted = Some(group),
            4 | 24 | 25 if !is_last && (is_parent || what == 4 && other == 1) => {
                self.count("deletions of parents", is_parent.into());
                self.drop_group(id, group);
            }
            5 if other == 1 => self.operations.push(("hand-overs", host.hand_over(timeout))),
            6..=8 if !is_last => {
                let is_free = |host: &u32| members.iter().all(|member| host_of(*member) != *host);
                let to = (1..=HOSTS).find(is_free).unwrap_or(other);
                self.operations
                    .push(("moves", host.move_member(group, host_of(member), to, timeout)));
            }
            9..=12 if !is_last && self.lists.0.lock().children.len() < self.max_splits => {
                drop(node.propose(self.random.u64(1..KEYS).to_le_bytes().to_vec()));
                if what == 9 {
                    let operations = self.random.u64(1..24);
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
                let request = joint_replacement(&node.cluster(), member);
                self.changes.extend(request.map(|it| ("joint changes", node.request_change(it))));
            }
            24 if other <= 2 => {
                let (last, from) = (self.families.len() as u64, host_of(member));
                let targets = move |group| (1..=HOSTS).filter(|_| group != last).collect();
                self.operations.push(("drains", host.drain(from, targets, timeout / 4)));
            }
            25 => self.operations.push(("even leaders", host.balance_leaders(timeout / 4))),
            _ => {}
        }
    }

    fn drop_group(&mut self, id: u32, group: u64) {
        let (Some(host), Some(node)) = (self.host(id), self.node(id, group)) else { return };
        let call = host.remove_everywhere(group, Duration::from_secs(5));
        self.drops.push((group, node.cluster().history().is_some(), call));
        self.dropped.entry(group).or_default();
    }

    pub(crate) fn collect_operations(&mut self) {
        let drops: Vec<_> = self.drops.extract_if(.., |(.., it)| it.is_ready()).collect();
        for (group, has_history, call) in drops {
            match call.wait() {
                // From here on, the operator does nothing for it.
                Ok(()) if has_history => {
                    self.dropped.insert(group, true);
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

    /// Creates, restarts or removes a group on a host, as is due. A call may fail, by a fault or because it is early.
    pub(crate) fn ensure(&mut self, id: u32, group: u64) {
        let Some(host) = self.host(id) else { return };
        if self.deleted == Some(group) {
            let _ = host.remove(group);
        } else if matches!(host.group(group), Err(Error::NotFound { .. })) {
            let Some(founders) = self.families.get(&group).cloned() else { return };
            if self.lists.0.lock().kinds.invites(group) {
                let _ = (founders.first() == Some(&id))
                    .then(|| host.create_everywhere(group, founders));
            } else if matches!(host.create(group, founders), Err(Error::Removed { .. })) {
                // The keys were kept for a group that was deleted before this host has created it.
                let observed = &mut *self.lists.0.lock();
                if observed.store(id).current.get(&group).is_some_and(|it| !it.keys.is_empty()) {
                    observed
                        .store(id)
                        .commit(vec![(group, store::Change::Replace(State::default()))]);
                    observed.store(id).flush();
                }
            }
        } else if host.restart(group).is_ok() {
            self.count("restarted groups", 1);
        } else if self.dropped.get(&group) == Some(&false)
            && self.drops.iter().all(|it| it.0 != group)
        {
            self.drop_group(id, group);
        }
    }
}
