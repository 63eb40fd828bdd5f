//! Adds a member to a group, with a generation that no member has had.

use std::sync::Arc;

use oarlock_host_core::members::{member_on, next_member};
use oarlock_raftnode::error::ChangeMembersError;
use oarlock_raftnode::hosted::pending;
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::{Pending, ProposeError, ReadError};

use super::table::Groups;
use crate::{Error, Machines};

impl<M: Machines> Groups<M> {
    pub(crate) fn add_member(
        &self,
        group: u64,
        host: u32,
    ) -> Result<Pending<Arc<Cluster>, ChangeMembersError>, Error> {
        let node = self.node(group)?;
        self.check_target(host)?;

        // A member that is replaying its log has an outdated member list. The group then checks for a duplicate itself,
        // after the read below.
        let is_current = self.replica(group).is_some_and(|replica| !replica.is_replaying(&node));
        let is_own = host == self.engine.guard.host;
        if is_own || (is_current && member_on(&node.cluster(), host).is_some()) {
            return Err(Error::HasMember { group, host });
        }

        // Do a linearizable read first: a lagging member may not know which generations already have tombstones.
        let (resolver, added) = pending();
        let mut read = Some(node.read_index());
        let mut change = None;
        let mut resolver = Some(resolver);
        self.register_call(move |_, _| {
            let outcome = match read.take_if(|read| read.is_ready()).map(Pending::wait) {
                Some(Ok(_)) => {
                    change = Some(node.add_voter(next_member(&node.cluster(), host, None)));
                    None
                }
                Some(Err(error)) => Some(Err(not_proposed(error).into())),
                None => change.take_if(|change| change.is_ready()).map(Pending::wait),
            };
            let Some(outcome) = outcome else { return true };

            if let Some(resolver) = resolver.take() {
                resolver.resolve(outcome);
            }
            false
        });
        Ok(added)
    }
}

const fn not_proposed(error: ReadError) -> ProposeError {
    match error {
        ReadError::Busy(limit) => ProposeError::Busy(limit),
        ReadError::Quarantined => ProposeError::Quarantined,
        ReadError::Stopped => ProposeError::Stopped,
        _ => ProposeError::NoLeader,
    }
}
