//! Removes a member: a durable decision, the node's end, a tombstone, and then its data (H4).

use std::sync::Arc;
use std::time::Duration;

use oarlock_grouplog::Error as LogFault;
use oarlock_raftnode::ApplyError;

use super::table::{Claim, Entry, Groups, State};
use crate::{Error, Group, Machines};

impl<M: Machines> Groups<M> {
    pub(crate) fn remove(self: &Arc<Self>, id: u64) -> Result<(), Error> {
        self.claim(id)?.begin_removal()
    }
}

impl<M: Machines> Claim<M> {
    /// Decides the removal durably, and asks the node to stop.
    pub(super) fn begin_removal(&self) -> Result<(), Error> {
        let (group, started) = match self.groups.table.read().get(&self.id) {
            None => return Err(Error::NotFound { group: self.id }),
            Some(Entry { state: State::Removing(_), .. }) => return Ok(()),
            Some(Entry { group, state: State::Down(_) }) => (*group, None),
            Some(Entry { group, state: State::Started { node, replica } }) => {
                (*group, Some((node.clone(), Arc::clone(replica))))
            }
        };
        self.groups.engine.guard.record.begin_removal(group)?;
        let replica = started.map(|(node, replica)| {
            drop(node.request_shutdown(Duration::ZERO));
            replica
        });
        self.groups.set(self.id, Some(Entry { group, state: State::Removing(replica) }));
        Ok(())
    }

    /// Completes the removal of a member whose replica has finished. Each step may be repeated.
    pub(super) fn destroy(&self, group: Group) -> Result<(), ApplyError> {
        let Groups { engine, machines, settings, table, .. } = &*self.groups;
        let is_due =
            |entry: &Entry<_>| entry.group == group && matches!(entry.state, State::Removing(_));
        if !table.read().get(&group.id).is_some_and(is_due) {
            return Ok(()); // an earlier job has completed it
        }
        let endpoint = engine.router.endpoints.write().remove(&group.id);
        drop(endpoint);
        match engine.log.remove_group(group.id) {
            Ok(()) | Err(LogFault::NotFound { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        settings.snapshots.destroy(group)?;
        machines.destroy(group)?;
        engine.guard.record.end_removal(group)?;
        self.groups.set(group.id, None);
        log::info!("group {} was removed from host {}", group.id, engine.guard.host);
        Ok(())
    }
}
