//! Removes a member: a durable decision, the node's end, a tombstone, and then its data (H4).
//!
//! The host's record lists all removals under way. So one write records all decisions and completions of a second.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use oarlock_grouplog::Error as LogFault;
use oarlock_raftnode::bootstrap::{Verdict, stored_verdict};
use oarlock_raftnode::{ApplyError, LogStore, NodeEnd};

use super::table::{Claim, Entry, Groups, Removal, State};
use crate::members::GroupMember;
use crate::record::RECORD_GROUP;
use crate::{Error, Machines};

/// What is to be done next about a member's removal.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Decide,
    Destroy,
    Complete,
}

impl<R: Send + 'static> Entry<R> {
    fn due_step(&self) -> Option<Step> {
        match &self.state {
            State::Started { node, replica, .. } => {
                // A node believes only members that it knows, and one that is far behind may know none of them.
                let is_told = || {
                    replica
                        .endpoint
                        .removed_by()
                        .is_some_and(|by| node.cluster().member(by).is_none())
                };
                let is_removed = match node.end() {
                    Some(NodeEnd::Removed) => true,
                    Some(_) => node.vitals().is_quarantined && is_told(),
                    None => is_told(),
                };
                is_removed.then_some(Step::Decide)
            }
            State::Removing(Removal::Decided(replica)) => {
                replica.as_ref().is_none_or(|it| it.is_finished()).then_some(Step::Destroy)
            }
            State::Removing(Removal::Destroyed) => Some(Step::Complete),
            State::Down(_) => None,
        }
    }
}

impl<M: Machines> Groups<M> {
    /// Among these groups, queues the jobs that remove the members which their groups have removed, and that continue
    /// removals.
    pub(super) fn follow_removals(self: &Arc<Self>, ids: &BTreeSet<u64>) {
        let (mut due, mut unsettled) = (Vec::new(), Vec::new());
        let table = self.table.read();
        for entry in ids.iter().filter_map(|id| table.get(id)) {
            let step = entry.due_step();
            due.extend(step.map(|step| (entry.group.id, step)));
            unsettled.extend(
                (step.is_some() || matches!(entry.state, State::Removing(_)))
                    .then_some(entry.group.id),
            );
        }
        drop(table);
        self.engine.scheduler.unsettled.lock().extend(unsettled);
        let (destroyed, recorded): (Vec<_>, Vec<_>) =
            due.into_iter().partition(|(_, step)| *step == Step::Destroy);
        if !recorded.is_empty() {
            self.in_job(RECORD_GROUP, move |claim| {
                if let Err(error) =
                    claim.groups.record_steps(recorded.into_iter().map(|(id, _)| id))
                {
                    log::warn!(
                        "cannot record the removal of groups, and will try again: {error:?}"
                    );
                }
            });
        }
        for (id, _) in destroyed {
            self.in_job(id, move |claim| {
                if let Err(error) = claim.destroy() {
                    log::warn!("cannot remove group {id}, and will try again: {error:?}");
                }
            });
        }
    }

    /// Records the decisions and completions that are due among these groups.
    fn record_steps(self: &Arc<Self>, ids: impl Iterator<Item = u64>) -> Result<(), Error> {
        let mut claims: Vec<_> = ids.filter_map(|id| self.try_claim(id)).collect();
        claims.retain(|claim| claim.due(Step::Decide).is_none() || claim.may_be_replaced());
        let due = |step| claims.iter().filter_map(|claim| claim.due(step)).collect::<Vec<_>>();
        let (decided, completed) = (due(Step::Decide), due(Step::Complete));
        self.engine.guard.record.change_removals(&decided, &completed)?;
        decided.into_iter().for_each(|group| self.stop_for_removal(group));
        for group in completed {
            self.set(group.id, None);
            log::info!("group {} was removed from host {}", group.id, self.engine.guard.host);
        }
        Ok(())
    }

    /// The removal of a claimed member was recorded.
    pub(super) fn stop_for_removal(&self, group: GroupMember) {
        let started = match self.table.read().get(&group.id).map(|entry| &entry.state) {
            Some(State::Started { node, replica, .. }) => Some((node.clone(), Arc::clone(replica))),
            _ => None,
        };
        let replica = started.map(|(node, replica)| {
            drop(node.request_shutdown(Duration::ZERO));
            replica
        });
        self.set(
            group.id,
            Some(Entry { group, state: State::Removing(Removal::Decided(replica)) }),
        );
        self.leavers.write().members.remove(&group.id);
        self.collisions.lock().remove(&group.id);
        self.engine.scheduler.unsettled.lock().insert(group.id);
    }
}

impl<M: Machines> Claim<M> {
    /// The member, if this step is due for it.
    fn due(&self, step: Step) -> Option<GroupMember> {
        let table = self.groups.table.read();
        table.get(&self.id).filter(|entry| entry.due_step() == Some(step)).map(|entry| entry.group)
    }

    /// Whether the group's word is enough to destroy the member. It is not for one that has diverged, which stays
    /// down until the program removes it (M20). A member in quarantine is stopped first, so that its verdict can be
    /// read.
    pub(super) fn may_be_replaced(&self) -> bool {
        let node = self.groups.started_node(self.id).ok();
        if node.as_ref().is_some_and(|it| !it.vitals().is_quarantined) {
            return true;
        }
        let Some(store) = self.stopped_log() else {
            drop(node.map(|it| it.request_shutdown(Duration::ZERO)));
            return false;
        };
        let verdict = store.state().ok().as_ref().and_then(stored_verdict);
        let Some(verdict @ Verdict::Diverged { .. }) = verdict else { return true };
        if node.is_some() {
            let group = GroupMember { id: self.id, member: store.member() };
            drop(store);
            log::warn!("the member of group {} {verdict}, so its data is kept", self.id);
            let _ = self.start_again(group); // the verdict refuses that, and the table has the error
        }
        false
    }

    /// Decides the removal durably, and asks the node to stop.
    pub(super) fn begin_removal(&self) -> Result<(), Error> {
        let group = match self.groups.table.read().get(&self.id) {
            None => return Err(Error::NotFound { group: self.id }),
            Some(Entry { state: State::Removing(_), .. }) => return Ok(()),
            Some(entry) => entry.group,
        };
        self.groups.engine.guard.record.change_removals(&[group], &[])?;
        self.groups.stop_for_removal(group);
        Ok(())
    }

    /// Destroys the data of a member whose replica has finished. Each step may be repeated.
    fn destroy(&self) -> Result<(), ApplyError> {
        let Groups { engine, machines, settings, .. } = &*self.groups;
        let Some(group) = self.due(Step::Destroy) else { return Ok(()) };
        let endpoint = engine.router.endpoints.write().remove(&group.id);
        drop(endpoint);
        match engine.log.remove_group(group.id) {
            Ok(()) | Err(LogFault::NotFound { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        settings.snapshots.destroy(group)?;
        machines.destroy(group.into())?;
        self.groups
            .set(group.id, Some(Entry { group, state: State::Removing(Removal::Destroyed) }));
        Ok(())
    }
}
