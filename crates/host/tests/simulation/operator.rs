//! The operator, who creates, splits, moves and restarts groups.

use std::time::Duration;

use oarlock_host::raftnode::ChangeMembersError;
use oarlock_host::raftnode::membership::{Change, ChangeError};
use oarlock_host::{Error, host_of};

use crate::state::KEYS;
use crate::world::{HOSTS, World};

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
        match what {
            _ if self.deleted == Some(group) => self.ensure(id, group),
            0 if !is_last => _ = host.add_member(group, other),
            1 if !is_last && members.len() > 2 => drop(node.change_members(Change::Remove(member))),
            2 => drop(node.transfer_leader(member)),
            3 => drop(node.request_shutdown(Duration::ZERO)),
            4 if is_last && other == 1 => self.deleted = Some(group),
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
                    self.site(other).disk.cut_power_after(operations); // often within the fork
                }
            }
            _ => {}
        }
    }

    pub(crate) fn collect_operations(&mut self) {
        let ended: Vec<_> =
            self.operations.extract_if(.., |(_, pending)| pending.is_ready()).collect();
        for (what, pending) in ended {
            match pending.wait() {
                Ok(()) => self.count(what, 1),
                Err(Error::Change {
                    source:
                        ChangeMembersError::Refused(ChangeError::TooManyLearners { .. })
                        | ChangeMembersError::Propose(_),
                    ..
                }) => {}
                Err(error @ (Error::UnknownHost { .. } | Error::Change { .. })) => {
                    panic!("{error:?}")
                }
                Err(_) => {}
            }
        }
    }

    /// Creates, restarts or removes a group on a host, as is due. A call may fail, by a fault or because it is early.
    pub(crate) fn ensure(&mut self, id: u32, group: u64) {
        let Some(host) = self.host(id) else { return };
        if self.deleted == Some(group) {
            let _ = host.remove(group);
        } else if matches!(host.group(group), Err(Error::NotFound { .. })) {
            let _ = self
                .families
                .get(&group)
                .map(|founders| host.create(group, founders.iter().copied()));
        } else if host.restart(group).is_ok() {
            self.count("restarted groups", 1);
        }
    }
}
