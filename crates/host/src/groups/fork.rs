//! Bootstraps a child from a part of its parent's state (H9).
//!
//! The state machine's data and the host's log are separate stores. So the host's record names the child from before
//! the data is divided until the child's log is durable. After a crash in between, the data shows how far the fork got.
//!
//! If the child's id is taken on a host, the parent pauses there until the child gets its one alternative id (H14).
//!
//! A host recognises its own children by their recorded cluster ids. When one of a child's two ids has had a leader,
//! the members under the other id are removed.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use oarlock_grouplog::GroupStore;
use oarlock_host_core::members::{GroupMember, HANDED_OUT, forked, member_on, renamed_id};
use oarlock_host_core::origin::{Origin, Split, SplitTerm};
use oarlock_raftnode::bootstrap::bootstrap_from_state;
use oarlock_raftnode::hosted::random_id;
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::{ApplyError, StateMachine};

use super::table::{Claim, Entry, Groups};
use crate::group::{FirstState, Fork, MakeChild, first_state};
use crate::journal::{Kind, Pause};
use crate::record::RECORD_GROUP;
use crate::{Error, Group, Machines, log};

impl<M: Machines> Fork for Groups<M> {
    fn fork(
        self: Arc<Self>,
        parent: GroupMember,
        index: u64,
        child: u64,
        make: MakeChild<'_>,
    ) -> Result<bool, Error> {
        if child == RECORD_GROUP {
            return Err(Error::ZeroId);
        }

        // A membership change is published before the next entry is applied, so these are the members at the split's
        // entry.
        let node = self.started_node(parent.id)?;
        let cluster = forked(&node.cluster(), index, child);
        let leads = node.leader() == parent.member;
        if leads {
            drop(node.read_index()); // its heartbeats tell the followers of the commit, so that they fork now
        }

        let split = Split { parent: parent.id, cluster: node.cluster().id(), index };
        let (child, origin) = self.name_child(split, child, cluster.id());
        // The claim keeps an invitation or a removal of the child from running beside the fork.
        let claim = self.claim(child)?;
        let bootstrapped = claim.fork(&cluster, &origin, make);
        if matches!(bootstrapped, Err(Error::ChildExists { .. })) {
            self.pause_parent(parent, split, child, cluster.id(), origin)?;
        } else {
            self.collisions.lock().remove(&parent.id);
        }

        // After an error, the record may still name the fork, so a later visit completes it or rolls it back.
        if bootstrapped.is_err() {
            self.engine.scheduler.unsettled.lock().insert(child);
        } else if leads
            && matches!(bootstrapped, Ok(true))
            && let Some(replica) = self.replica(child)
        {
            replica.campaign_first();
        }
        bootstrapped
    }
}

impl<M: Machines> Groups<M> {
    pub(crate) fn new_group_id(&self) -> u64 {
        self.engine.scheduler.mode.with_ids(random_id) | HANDED_OUT
    }

    /// Records that `parent` cannot apply `split`, because the id `child` is taken.
    fn pause_parent(
        &self,
        parent: GroupMember,
        split: Split,
        child: u64,
        child_cluster: u64,
        origin: Origin,
    ) -> Result<(), Error> {
        let host = self.engine.guard.host;
        let id = parent.id;
        log::error!(
            "host {host} pauses group {id} and keeps its log, because its split names the id {child}, which is taken \
             here: call `Host::rename_child({id})`"
        );
        self.collisions.lock().insert(id, (child_cluster, origin));

        let record = &self.engine.guard.record;
        let pause = Pause { member: parent.member, index: split.index, is_over: false };
        if record.journal().pauses.get(&id) != Some(&(pause, split.cluster)) {
            record.add_durably(vec![Kind::Pause(pause).about(id, split.cluster)])?;
        }
        Ok(())
    }

    /// Returns the term of the split entry that the parent is applying. The term is read from the log, because the
    /// application can pass any term to [`Group::fork`].
    fn term_of(&self, split: Split) -> Option<SplitTerm> {
        let (node, replica) = self.started_member(split.parent)?;
        let history = node.cluster().history().map_or(0, |history| history.id);
        Some(SplitTerm { term: replica.log.term(split.index).ok()?, history })
    }

    /// The id and the origin of the child with this cluster id.
    fn name_child(&self, split: Split, named: u64, cluster: u64) -> (u64, Origin) {
        let term = self.term_of(split);
        let journal = self.engine.guard.record.journal();
        let renamed = Some(renamed_id(cluster)).filter(|id| journal.origin(*id, cluster).is_some());
        let parent = journal.origin(split.parent, split.cluster);
        let creation = parent.and_then(|origin| origin.creation.clone());
        // With one or two founders, the split's commit needed all of them, so no founder remains to be invited.
        let creation = creation.filter(|creation| creation.founders.len() > 2);

        let origin = Origin {
            split: Some(split),
            creation,
            is_renamed: renamed.is_some(),
            lineage: Some(journal.lineage(split)),
            terms: term.map(|term| term.with_ancestors(parent)).unwrap_or_default(),
        };
        (renamed.unwrap_or(named), origin)
    }

    pub(crate) fn rename_child(self: &Arc<Self>, parent: u64) -> Result<u64, Error> {
        self.started_node(parent)?;
        let collision = self.collisions.lock().get(&parent).cloned();
        let (cluster, origin) = collision.ok_or(Error::NotPaused { group: parent })?;
        let id = renamed_id(cluster);
        let origin = Origin { is_renamed: true, ..origin };
        let journal_entry = Kind::Origin(origin.into()).about(id, cluster);
        self.engine.guard.record.add_durably(vec![journal_entry])?;

        self.restart(parent).map(|_| id)
    }

    /// Whether the member has yet to apply a split at which it was paused, in this start or an earlier one.
    pub(super) fn is_paused(&self, id: u64) -> bool {
        self.paused_at(id).is_some()
    }

    /// The index of the split at which the member is paused.
    pub(super) fn paused_at(&self, id: u64) -> Option<u64> {
        let index =
            self.engine.guard.record.journal().pauses.get(&id).map(|(pause, _)| pause.index);
        index.filter(|index| !self.has_applied(id, *index))
    }

    fn has_applied(&self, id: u64, index: u64) -> bool {
        self.started_node(id).is_ok_and(|node| node.vitals().applied >= index)
    }

    /// Records the end of each pause whose member has passed the split, by applying it or by installing a snapshot.
    pub(super) fn end_passed_pauses(self: &Arc<Self>) {
        let pauses = self.engine.guard.record.journal().pauses.clone();
        let mut journal_entries = Vec::new();
        for (id, (pause, cluster)) in pauses {
            if self.has_applied(id, pause.index) {
                journal_entries
                    .push(Kind::Pause(Pause { is_over: true, ..pause }).about(id, cluster));
            }
        }

        if !journal_entries.is_empty() {
            // After an error, the next visit or the next change of the record completes the update.
            let guard = Arc::clone(&self.engine.guard);
            let record = move || _ = guard.record.update_journal(journal_entries);
            self.engine.jobs.short.push(Box::new(record));
        }
    }
}

impl<M: Machines> Claim<M> {
    fn fork(&self, cluster: &Cluster, origin: &Origin, make: MakeChild<'_>) -> Result<bool, Error> {
        self.resume_fork()?;
        let journal = self.groups.engine.guard.record.journal();
        // A parent that replays its log applies the split again. A child that has had a later member here, or was
        // deleted, must not begin again from the data of the split (H9).
        if journal.has_booted(cluster.id())
            || journal.is_deleted(self.id, cluster.id(), cluster.history())
            || member_on(cluster, self.groups.engine.guard.host).is_none()
        {
            return Ok(false);
        }
        let is_inherited = origin.split.is_some_and(|split| journal.is_inherited(split));
        let was_invited = journal.origin(self.id, cluster.id()).is_some();
        drop(journal);

        let Some((group, log)) = self.child_to_bootstrap(cluster)? else {
            // The id is in use here, by a member or a tombstone. Only another group's is a collision (H14).
            let is_removing = self.groups.table.read().get(&self.id).map(Entry::is_removing);
            let is_taken = match is_removing {
                Some(false) => !self.is_of(cluster),
                // A later member of the child was invited, and its start was interrupted.
                None if was_invited && self.groups.engine.log.open_group(self.id).is_ok() => false,
                _ => !is_inherited,
            };
            return if is_taken { Err(Error::ChildExists { group: self.id }) } else { Ok(false) };
        };

        // The record names the fork durably before `make` divides the data, so that a start after a crash finds it.
        self.groups.add_origin(self.id, cluster.id(), origin)?;
        self.groups.engine.guard.record.set_fork(self.id, Some(cluster))?;
        let state = self.guarded(|| make(group.into(), cluster.levels().machine))?;
        self.bootstrap(group, log, cluster, state).map(|()| true)
    }

    /// Returns the child's local member and its empty log. `None` if the child has no member on this host, if the table
    /// already has the group, or if that member was removed.
    fn child_to_bootstrap(
        &self,
        cluster: &Cluster,
    ) -> Result<Option<(GroupMember, GroupStore)>, Error> {
        let is_known = self.groups.table.read().contains_key(&self.id);
        let own = member_on(cluster, self.groups.engine.guard.host).filter(|_| !is_known);
        let Some(member) = own.map(|own| own.id) else { return Ok(None) };
        match self.empty_log(member) {
            Err(Error::Removed { .. }) => Ok(None),
            log => Ok(Some((GroupMember { id: self.id, member }, log?))),
        }
    }

    /// Makes the child durable, starts it, and ends the fork.
    fn bootstrap(
        &self,
        group: GroupMember,
        log: GroupStore,
        cluster: &Cluster,
        mut state: FirstState,
    ) -> Result<(), Error> {
        let booted = self.boot_by(log, |log, snapshots| {
            let view = state.as_deref_mut().map(|view| view as _);
            bootstrap_from_state(log, snapshots, group.member, cluster, view)
        })?;
        drop(state);
        // The child's log must be durable before the record forgets the fork.
        self.groups.engine.log.sync()?;
        let _ = self.start(group, Ok(booted)); // a child that is down does not stop its parent
        self.groups.engine.guard.record.set_fork(self.id, None)
    }

    /// Completes or rolls back an interrupted fork of this child, if there is one.
    pub(super) fn resume_fork(&self) -> Result<(), Error> {
        let Groups { engine, machines, settings, .. } = &*self.groups;
        let Some(cluster) = engine.guard.record.fork(self.id)? else { return Ok(()) };
        if let Some((group, log)) = self.child_to_bootstrap(&cluster)? {
            let state = self.guarded(|| {
                let machine = machines.open(group.into())?;
                // If the state machine has durably divided the data, the fork can only be completed.
                if machine.keeps_own_data() && machine.applied_index() == Group::FORK_INDEX {
                    return first_state(machine, cluster.levels().machine).map(Some);
                }
                // The parent still holds the child's data, and will apply the split again.
                drop(machine);
                settings.snapshots.destroy(group)?;
                machines.destroy(group.into()).map(|()| None)
            })?;
            if let Some(state) = state {
                return self.bootstrap(group, log, &cluster, state);
            }
        }
        engine.guard.record.set_fork(self.id, None)
    }

    /// As [`resume_fork`](Self::resume_fork); after an error, the next visit tries again.
    pub(super) fn settle_fork(&self) {
        let _scope = self.groups.engine.log_scope(self.id).enter();
        if let Err(error) = self.resume_fork() {
            log::warn!(
                "cannot complete the fork of group {}, and will try again: {error:?}",
                self.id
            );
            self.groups.engine.scheduler.unsettled.lock().insert(self.id);
        }
    }

    /// Calls into the group's state machine, and turns an error or a panic into [`Error::Machine`].
    pub(super) fn guarded<T>(
        &self,
        call: impl FnOnce() -> Result<T, ApplyError>,
    ) -> Result<T, Error> {
        let called =
            catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|_| Err("it panicked".into()));
        called.map_err(|source| Error::Machine { group: self.id, source })
    }
}
