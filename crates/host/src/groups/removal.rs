//! Removes a member in four steps: persist the decision, stop the node, write a tombstone, destroy the data (H4).
//!
//! A decision is an entry in the journal. The host's record lists the members whose data is being destroyed, because
//! every release looks for them there. The record is rewritten as a whole, so one write covers the steps of many
//! removals.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use oarlock_grouplog::Error as LogFault;
use oarlock_host_core::members::GroupMember;
use oarlock_host_core::proof::Proof;
use oarlock_raftnode::bootstrap::{DirectoryVerdict, Remedy, stored_verdict};
use oarlock_raftnode::storage::{LogStore, Space};
use oarlock_raftnode::{ApplyError, NodeEnd, NodeHandle};

use super::table::{Claim, Entry, Groups, Removal, State};
use crate::journal::Kind;
use crate::record::RECORD_GROUP;
use crate::run::Replica;
use crate::{Error, Machines, log};

/// Amortises rewrites of the record, so that their total cost is linear. A rewrite is delayed while the record lists
/// more than `LISTED_PER_STEP` removals per due step, plus `LISTED_PER_VISIT` per visit waited.
const LISTED_PER_STEP: usize = 8;
const LISTED_PER_VISIT: usize = 64;

/// The next step of a member's removal.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Decide,
    Destroy,
    Complete,
}

/// Whether a member that the node does not know has refused it as removed. A node accepts its removal only from members
/// that it knows, and a node that lags far may know none of them. So the host acts on such refusals.
fn is_removed_by_other_history<R: Send + 'static>(node: &NodeHandle<R>, replica: &Replica) -> bool {
    replica.endpoint.removed_by().is_some_and(|by| node.cluster().member(by).is_none())
}

impl<R: Send + 'static> Entry<R> {
    fn due_step(&self) -> Option<Step> {
        match &self.state {
            State::Started { node, replica, .. } => {
                let is_removed = match node.end() {
                    Some(NodeEnd::Removed) => true,
                    Some(_) => {
                        node.vitals().is_quarantined && is_removed_by_other_history(node, replica)
                    }
                    None => is_removed_by_other_history(node, replica),
                };
                is_removed.then_some(Step::Decide)
            }
            State::Removing(Removal::Journaled(_)) => Some(Step::Decide),
            State::Removing(Removal::Decided(replica)) => replica
                .as_ref()
                .is_none_or(|replica| replica.is_finished())
                .then_some(Step::Destroy),
            State::Removing(Removal::Destroyed) => Some(Step::Complete),
            State::Down(_) => None,
        }
    }
}

impl<M: Machines> Groups<M> {
    /// Queues the jobs for the removal steps that are due among these groups. That includes members which their groups
    /// have just removed. The one job that writes the record also compacts the journal.
    pub(super) fn queue_removal_steps(self: &Arc<Self>, ids: &BTreeSet<u64>) {
        let mut due = Vec::new();
        let mut unsettled = Vec::new();
        let table = self.table.read();
        for entry in ids.iter().filter_map(|id| table.get(id)) {
            let step = entry.due_step();
            due.extend(step.map(|step| (entry.group.id, step)));
            if step.is_some() || entry.is_removing() {
                unsettled.push(entry.group.id);
            }
        }
        drop(table);
        self.engine.scheduler.unsettled.lock().extend(unsettled);

        let (destroyed, recorded): (Vec<_>, Vec<_>) =
            due.into_iter().partition(|(_, step)| *step == Step::Destroy);
        if !recorded.is_empty() || self.is_compaction_due() {
            self.in_job(RECORD_GROUP, move |claim| {
                let Self { engine, .. } = &*claim.groups;
                if claim.groups.is_compaction_due()
                    && let Err(error) = engine.guard.record.compact_journal(&engine.log)
                {
                    log::warn!("host {} cannot compact its journal: {error:?}", engine.guard.host);
                }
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
        // Only a member whose removal is due may be stopped.
        claims.retain(|claim| claim.due(Step::Decide).is_none() || claim.prepare_replacement());
        let decided: Vec<_> = claims.iter().filter_map(|claim| claim.due(Step::Decide)).collect();
        let completed: Vec<_> =
            claims.iter().filter_map(|claim| claim.due(Step::Complete)).collect();

        let record = &self.engine.guard.record;
        let visits = self.delayed_visits.fetch_add(1, Relaxed);
        let steps = decided.len() + completed.len();
        if record.removals_under_way() > steps * LISTED_PER_STEP + (visits + 1) * LISTED_PER_VISIT {
            return Ok(());
        }
        self.delayed_visits.store(0, Relaxed);

        let proofs = decided.iter().filter_map(|group| self.proof_to_keep(group.id)).collect();
        record.add_durably(proofs)?;
        record.change_removals(&decided, &completed)?;

        for group in decided.iter() {
            self.stop_for_removal(*group, Removal::Decided);
        }
        for group in completed {
            self.set(group.id, None);
            log::info!("group {} was removed from host {}", group.id, self.engine.guard.host);
        }

        drop(claims);
        self.queue_removal_steps(&decided.iter().map(|group| group.id).collect());
        Ok(())
    }

    /// Persists the decision to destroy these claimed members, and asks their nodes to stop.
    pub(super) fn discard(&self, claims: &[&Claim<M>]) -> Result<(), Error> {
        let mut journal_entries = Vec::new();
        let mut members = Vec::new();
        for claim in claims {
            let kept = self
                .table
                .read()
                .get(&claim.id)
                .filter(|entry| !entry.is_removing())
                .map(|entry| entry.group);
            let Some(group @ GroupMember { id, member }) = kept else { continue };
            if !self.is_leaving(id) {
                journal_entries
                    .push(Kind::Leaving(member).about(id, claim.cluster_id().unwrap_or(0)));
            }
            journal_entries.extend(self.proof_to_keep(id));
            journal_entries.push(Kind::Discarded(member).about(id, 0));
            members.push(group);
        }

        self.engine.guard.record.add_durably(journal_entries)?;
        for group in members {
            self.stop_for_removal(group, Removal::Journaled);
        }
        Ok(())
    }

    /// Resumes the removals in the journal and in the record when the host starts.
    pub(super) fn resume_removals(&self) {
        let record = &self.engine.guard.record;
        let discarded = record.journal().discarded.clone();
        for (id, member) in discarded {
            self.stop_for_removal(GroupMember { id, member }, Removal::Journaled);
        }
        for group in record.removals() {
            self.stop_for_removal(group, Removal::Decided);
        }
    }

    /// No compaction is due on a full disk, because removals need the remaining space.
    fn is_compaction_due(&self) -> bool {
        let has_grown = self.engine.guard.record.journal().wants_compaction();
        has_grown && self.engine.log.space() == Space::Enough
    }

    /// Stops a claimed member whose removal was recorded, and marks it as being removed.
    fn stop_for_removal(&self, group: GroupMember, removal: fn(Option<Arc<Replica>>) -> Removal) {
        let (node, replica) = match self.table.read().get(&group.id).map(|entry| &entry.state) {
            Some(State::Started { node, replica, .. }) => {
                (Some(node.clone()), Some(Arc::clone(replica)))
            }
            Some(State::Removing(Removal::Journaled(replica))) => (None, replica.clone()),
            _ => (None, None),
        };

        drop(node.map(|node| node.request_shutdown(Duration::ZERO)));
        self.set(group.id, Some(Entry { group, state: State::Removing(removal(replica)) }));
        self.leavers.write().remove(group.id);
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

    /// Stops a member in quarantine, so that its verdict can be read. Returns whether the member may be destroyed just
    /// because its group has removed it. A member that may hold the only copy of writes may not: it stays down until
    /// the application removes it (M20).
    pub(super) fn prepare_replacement(&self) -> bool {
        let node = match self.groups.started_node(self.id) {
            Ok(node) if node.vitals().is_quarantined => Some(node),
            Err(Error::Down { .. }) => None,
            _ => return true,
        };
        let Some(store) = self.stopped_log() else {
            drop(node.map(|node| node.request_shutdown(Duration::ZERO)));
            return false;
        };

        let verdict = store.state().ok().as_ref().and_then(stored_verdict);
        let must_be_saved = |verdict: &DirectoryVerdict| verdict.remedy() == Remedy::SaveAndReplace;
        let Some(verdict) = verdict.filter(must_be_saved) else { return true };
        if node.is_some() {
            let group = GroupMember { id: self.id, member: store.member() };
            drop(store);
            log::warn!("the member of group {} {verdict}, so its data is kept", self.id);
            let _ = self.start_again(group); // the verdict refuses that, and the table has the error
        }
        false
    }

    /// Lets a running member apply the entries that the proof in its successor's invitation covers (H13). Returns
    /// whether the member has applied them. A failed member keeps its data, because it may have failed at a split.
    pub(super) fn catch_up(&self, proof: &Proof) -> bool {
        let has_caught_up = match self.groups.replica(self.id) {
            Some(replica) => replica.catch_up(proof),
            None => self.stopped_log().and_then(|store| store.state().ok()).is_some_and(|state| {
                // A member with a verdict never starts again.
                let applied = state.snapshot.as_ref().map_or(0, |mark| mark.index);
                state.last_index <= applied || stored_verdict(&state).is_some()
            }),
        };

        if !has_caught_up && !self.groups.runs(self.id) {
            let host = self.groups.engine.guard.host;
            let id = self.id;
            log::warn!(
                "host {host} does not replace its failed member of group {id}, which may have a split to apply: call \
                 `Host::restart`, or `Host::remove` to discard its data"
            );
        }
        has_caught_up
    }

    /// Persists the decision to remove the member, and asks its node to stop.
    pub(super) fn begin_removal(&self) -> Result<(), Error> {
        if !self.groups.table.read().contains_key(&self.id) {
            return Err(Error::NotFound { group: self.id });
        }
        self.groups.discard(&[self])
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
