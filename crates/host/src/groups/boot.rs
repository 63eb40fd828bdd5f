//! Boots and starts members: those that the log already holds, founders, and invited members.
//!
//! If a founder's host is lost, another founder starts only if it is invited, or if a surviving founder reports that
//! the group is running. Under `start_manual`, the other founders are not queried (H17).

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use oarlock_grouplog::{Error as LogFault, GroupStore};
use oarlock_host_core::members::{GroupMember, founders, generation_of, name_of};
use oarlock_host_core::origin::Origin;
use oarlock_raftnode::bootstrap::{
    Admission, Answer, Boot, BootError, Decision, Metadata, Recovered, boot, is_initialised,
};
use oarlock_raftnode::membership::{Cluster, History, quorum};
use oarlock_raftnode::storage::{LogBatch, LogError, LogReader, LogState, LogStore, SnapshotStore};
use oarlock_raftnode::{NodeBuilder, NodeEnd, NodeHandle, StateMachine};

use super::fork_check::ForkChecked;
use super::invitations::{Parent, Rival};
use super::reservations::Offer;
use super::table::{Claim, Entry, Groups, State};
use crate::group::Attachment;
use crate::journal::Kind;
use crate::machines::Output;
use crate::peers::{Descriptor, Endpoint, Invitation};
use crate::record::RECORD_GROUP;
use crate::run::{Mode, Replica};
use crate::{Error, Group, Machines, log};

/// Why this host bootstraps a group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bootstrap {
    /// The application has requested the bootstrap.
    Called,
    /// The group exists on another host.
    Invited,
}

/// A member whose initial state is written, but may not be durable yet.
pub(super) struct Booted {
    store: GroupStore,
    snapshots: Arc<dyn SnapshotStore>,
    recovered: Recovered,
    /// The result of recording the boot in the journal. The member exists either way, so a failure leaves it down.
    recorded: Result<(), Error>,
}

/// A log store that defers its syncs until [`Claim::start`], so that many boots share one sync.
struct DeferredSync(GroupStore);

impl LogStore for DeferredSync {
    fn state(&self) -> Result<LogState, LogError> {
        self.0.state()
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        self.0.reader()
    }

    fn append(&mut self, batch: &LogBatch<'_>) -> Result<(), LogError> {
        self.0.append(batch)
    }

    fn sync(&mut self) -> Result<(), LogError> {
        Ok(())
    }

    fn release(&mut self, before: u64) -> Result<(), LogError> {
        self.0.release(before)
    }

    fn size(&self) -> u64 {
        self.0.size()
    }

    fn close(self: Box<Self>) -> Result<(), LogError> {
        Box::new(self.0).close()
    }
}

impl<M: Machines> Groups<M> {
    /// Starts the members that the log holds, and resumes removals. A member that cannot start is down.
    pub(crate) fn reopen(self: &Arc<Self>) -> Result<(), Error> {
        self.recall_hosts()?;
        self.resume_removals();
        self.begin_journal()?;

        let mut booted = Vec::new();
        for id in self.engine.log.groups() {
            if id == RECORD_GROUP || self.table.read().contains_key(&id) {
                continue;
            }
            let claim = self.claim(id)?;
            let store = self.engine.log.open_group(id)?;
            // An uninitialised log is left over from an interrupted creation, which will be retried.
            if is_initialised(&store)? {
                let group = GroupMember { id, member: store.member() };
                booted.push((claim.boot(store, &Boot::Restart), group, claim));
            }
        }

        self.engine.log.sync()?;
        for (booted, group, claim) in booted {
            let _ = claim.start(group, booted); // the table has the error
        }

        // The members above get their first pass during the warm-up, unless a caller or a message wakes them earlier.
        // Members that start from now on run at once.
        self.has_reopened.store(true, Relaxed);
        self.engine.router.warm_up();
        self.repeat_reservations();

        for child in self.engine.guard.record.forks() {
            self.claim(child)?.settle_fork();
        }
        self.resume_orders();
        self.resume_leaving()
    }

    /// Starts the journal. Tombstones from a version without a journal do not name their cluster. So splits that such a
    /// version has logged keep their old behaviour: they treat any tombstone with the child's id as the child's (H14).
    fn begin_journal(&self) -> Result<(), Error> {
        let log = &self.engine.log;
        let record = &self.engine.guard.record;
        if record.has_journal() {
            return Ok(());
        }

        let has_removed = log.stats().tombstones > 0 || !record.removals().is_empty();
        let mut inherited = Vec::new();
        for id in log.groups().into_iter().filter(|id| has_removed && *id != RECORD_GROUP) {
            let store = log.open_group(id)?;
            if let Ok(metadata) = Metadata::decode(store.state()?.metadata) {
                let last_index = store.reader().last_index();
                inherited.push(Kind::Inherited(last_index).about(id, metadata.cluster_id));
            }
        }
        record.update_journal(inherited)
    }

    pub(crate) fn create(
        self: &Arc<Self>,
        id: u64,
        hosts: &BTreeSet<u32>,
        cause: Bootstrap,
    ) -> Result<NodeHandle<Output<M>>, Error> {
        let cluster = self.first_cluster(id, hosts)?;
        let how = Boot::New { id: self.engine.guard.host.into(), cluster: cluster.clone() };
        self.bootstrap(id, hosts, cause, cluster, |log, snapshots| boot(log, snapshots, &how))
    }

    /// Returns the cluster of a new, empty group. Fails for an id of 0, or if this host is not among the founders.
    pub(crate) fn first_cluster(&self, id: u64, hosts: &BTreeSet<u32>) -> Result<Cluster, Error> {
        let own = self.engine.guard.host;
        if id == RECORD_GROUP || hosts.contains(&0) {
            return Err(Error::ZeroId);
        }
        if !hosts.contains(&own) {
            return Err(Error::NotAFounder { group: id });
        }
        Ok(founders(self.settings.token_id, id, hosts))
    }

    /// Bootstraps this host's member of `cluster` with `boot`, and starts it. If the member exists, returns its node.
    pub(crate) fn bootstrap(
        self: &Arc<Self>,
        id: u64,
        hosts: &BTreeSet<u32>,
        cause: Bootstrap,
        cluster: Cluster,
        boot: impl FnOnce(&mut dyn LogStore, &dyn SnapshotStore) -> Result<Recovered, BootError>,
    ) -> Result<NodeHandle<Output<M>>, Error> {
        let own = self.engine.guard.host;
        let claim = self.claim(id)?;
        claim.resume_fork()?;
        match self.node(id) {
            Ok(node) if node.cluster().id() == cluster.id() => return Ok(node),
            Ok(_) => return Err(Error::OtherFounders { group: id }),
            Err(Error::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }

        // Before all other checks: programs that repeat their calls at every start expect this error (H19).
        if self.was_removed(id, hosts, cause, &cluster) {
            return Err(Error::Removed { group: id });
        }

        let lost = self.engine.guard.record.lost();
        let living = hosts - &lost;
        living.iter().try_for_each(|host| self.check_target(*host))?;
        if cause == Bootstrap::Called
            && let Some(&host) = hosts.intersection(&lost).next()
        {
            self.check_late_founder(id, &living, host)?;
        }
        self.engine.guard.admit_founder(&cluster, self.engine.scheduler.mode == Mode::Threads)?;
        self.check_other_founders(id, &cluster, &living)?;

        let group = GroupMember { id, member: own.into() };
        let booted = claim.boot_by(claim.empty_log(group.member)?, boot)?;
        claim.start(group, Ok(booted))
    }

    /// Whether a deletion or a tombstone rules out a founder of `cluster` on this host.
    fn was_removed(
        &self,
        id: u64,
        hosts: &BTreeSet<u32>,
        cause: Bootstrap,
        cluster: &Cluster,
    ) -> bool {
        if self.engine.guard.record.journal().is_deleted(id, cluster.id(), None) {
            return true;
        }
        let founder = u64::from(self.engine.guard.host);
        if self.engine.log.tombstone(id).is_some_and(|last| last >= founder) {
            return true;
        }
        cause == Bootstrap::Called
            && self.tombstones_prevent_majority(id, hosts)
            && !self.clusters_on(hosts, id).any(|known| known == cluster.id())
    }

    /// Whether too many of the other `founders` have had a member of a deleted group with this id. Their tombstones
    /// keep them from starting, so the new group would never serve (H15).
    fn tombstones_prevent_majority(&self, group: u64, founders: &BTreeSet<u32>) -> bool {
        let mut former = self.engine.guard.record.journal().former_hosts(group);
        former.remove(&self.engine.guard.host);
        !quorum::has_majority(founders, |host| !former.contains(host))
    }

    /// The ids of the clusters as which the `hosts` say that they run the group. A manual host asks none of them.
    fn clusters_on(&self, hosts: &BTreeSet<u32>, group: u64) -> impl Iterator<Item = u64> {
        let asked = hosts.iter().filter(move |_| self.engine.scheduler.mode == Mode::Threads);
        asked.filter_map(move |host| self.engine.links.cluster_on(*host, group))
    }

    /// Refuses a new group with a `lost` founder, unless the group already runs on another host. Such a group may need
    /// this host's founder, because a rescue has counted it towards the majority (H17).
    fn check_late_founder(
        &self,
        group: u64,
        living: &BTreeSet<u32>,
        lost: u32,
    ) -> Result<(), Error> {
        let runs_elsewhere = self.clusters_on(living, group).next().is_some();
        if runs_elsewhere { Ok(()) } else { Err(Error::LostHost { host: lost }) }
    }

    /// Refuses to bootstrap a group that another founder already runs with a different list of founders (H11).
    fn check_other_founders(
        &self,
        group: u64,
        cluster: &Cluster,
        hosts: &BTreeSet<u32>,
    ) -> Result<(), Error> {
        let known = self.clusters_on(hosts, group);
        let answers: Vec<_> = known.map(|id| Answer::Member(Cluster::new(id))).collect();
        match Admission::bootstrap(self.engine.guard.host.into(), cluster).decide(&answers) {
            Ok(Decision::Start) => Ok(()),
            _ => Err(Error::OtherFounders { group }),
        }
    }

    pub(crate) fn restart(self: &Arc<Self>, id: u64) -> Result<NodeHandle<Output<M>>, Error> {
        let claim = self.claim(id)?;
        let is_leaving = self.is_leaving(id);
        if is_leaving && self.runs(id) {
            return Err(Error::Removed { group: id });
        }

        let group = match self.table.read().get(&id) {
            None => return Err(Error::NotFound { group: id }),
            Some(Entry { state: State::Removing(_), .. }) => {
                return Err(Error::Removed { group: id });
            }
            Some(Entry { state: State::Started { replica, .. }, .. }) if !replica.is_finished() => {
                return Err(Error::Running { group: id });
            }
            Some(Entry { state: State::Started { node, .. }, .. })
                if matches!(node.end(), Some(NodeEnd::Removed)) =>
            {
                return Err(Error::Removed { group: id });
            }
            Some(entry) => entry.group,
        };

        let started = claim.start_again(group);
        if is_leaving {
            claim.begin_leaving();
            return self.started_node(id);
        }
        started
    }
}

impl<M: Machines> Claim<M> {
    /// Starts the member that another host has invited. Only a member that has never run begins empty (H4).
    pub(super) fn join(
        &self,
        Invitation { from, member, members, descriptor, origin, proof, needs_vote }: Invitation,
    ) -> Result<(), Error> {
        self.resume_fork()?;
        let Ok(cluster) = Cluster::decode(&members) else { return Ok(()) };
        let group = GroupMember { id: self.id, member };
        if cluster.member(member).is_none() || cluster.directory_id(member).is_some() {
            return Ok(());
        }
        if self.groups.is_held(self.id) {
            return Ok(()); // only the rescue removes it (H18)
        }

        let record = &self.groups.engine.guard.record;
        // Claim the cluster id too, so that a child cannot join under both of its group ids at once.
        let Some(_cluster) = self.groups.try_claim(cluster.id()) else { return Ok(()) };

        let is_deleted = record.journal().is_deleted(self.id, cluster.id(), cluster.history());
        // A member of a deleted group starts only to help another one commit a split, and is hidden at once (H13).
        let may_vote = needs_vote && self.groups.engine.log.tombstone(self.id) < Some(member);
        if is_deleted && !may_vote {
            return Ok(());
        }

        if self.settle_rivalry(&cluster, from)? == Rival::Stays {
            return Ok(());
        }

        let known = self.groups.table.read().get(&self.id).map(|entry| entry.group.member);
        let Some(earlier) = known else {
            self.groups.tell_ancestors_of_splits(&origin);

            // The parent comes first, because the state machines reserve the keys that they accept.
            let offer = match self.defer_to_parent(&origin) {
                Parent::Awaited => Offer::Deferred,
                Parent::NotAwaited => self.groups.offer_member(group, &descriptor),
            };
            if offer == Offer::Accepted {
                return self.start_invited(group, cluster, &origin, is_deleted);
            }

            self.groups.tell_of_split(group, cluster.id(), from);
            self.groups.defer(self.id, from, member);
            return Ok(());
        };

        // Remove the earlier member first. The next invitation then starts its successor.
        let is_replaced = cluster.is_removed(earlier)
            && self.is_of(&cluster)
            && self.shares_history(&cluster)
            && !self.groups.is_paused(self.id);
        // The checks come first, because the preparation may stop the member.
        if is_replaced && self.prepare_replacement() {
            if proof.is_some_and(|proof| self.catch_up(&proof)) {
                return self.begin_removal();
            }
            if self.groups.runs(self.id) {
                self.groups.defer(self.id, from, member);
            }
            return Ok(());
        }

        if self.cluster_id().is_some_and(|own| own != cluster.id()) {
            let host = self.groups.engine.guard.host;
            let id = self.id;
            log::warn!(
                "host {host} does not join group {id}, because it has another group with this id: move the new \
                 member to another host"
            );
        }
        Ok(())
    }

    /// Boots and starts an invited member that [`Machines::accept`] has accepted.
    fn start_invited(
        &self,
        group: GroupMember,
        cluster: Cluster,
        origin: &Origin,
        is_deleted: bool,
    ) -> Result<(), Error> {
        let member = group.member;
        let booted = self.empty_log(member).and_then(|log| {
            self.groups.add_origin(self.id, cluster.id(), origin)?;
            if is_deleted {
                let leaving = Kind::Leaving(member).about(self.id, cluster.id());
                self.groups.engine.guard.record.add_durably(vec![leaving])?;
            }
            self.boot(log, &Boot::Join { id: member, cluster })
        });
        // `destroy` frees what `accept` has reserved. The group has no other data yet, so nothing is lost.
        let booted = booted.inspect_err(|_| _ = self.groups.machines.destroy(group.into()))?;

        if is_deleted {
            self.hide(true);
            drop(self.start(group, Ok(booted))); // the table has the error
            return Ok(());
        }
        self.start(group, Ok(booted)).map(drop)
    }

    /// Whether the local member belongs to this cluster. Founders with a different list form a different cluster under
    /// the same group id.
    pub(super) fn is_of(&self, cluster: &Cluster) -> bool {
        self.cluster_id() == Some(cluster.id())
    }

    pub(super) fn cluster_id(&self) -> Option<u64> {
        if let Ok(node) = self.groups.started_node(self.id) {
            return Some(node.cluster().id());
        }

        // The member is down, so only its log knows the id.
        let state = self.groups.engine.log.open_group(self.id).ok()?.state().ok()?;
        Some(Metadata::decode(state.metadata).ok()?.cluster_id)
    }

    /// The history id that the local member knows.
    pub(super) fn history(&self) -> Option<History> {
        let logged = self.groups.replica(self.id).and_then(|replica| replica.endpoint.history());
        logged.or_else(|| self.groups.started_node(self.id).ok()?.cluster().history())
    }

    /// Whether the local member has the same history as this cluster, or knows no history (H12).
    fn shares_history(&self, cluster: &Cluster) -> bool {
        if self.history().is_none_or(|own| Some(own) == cluster.history()) {
            return true;
        }
        // A child that was forked here after its rescue on another host has seen no election, so it has no new entries.
        cluster.epoch() > 0 && self.groups.node(self.id).is_ok_and(|node| node.vitals().term <= 1)
    }

    /// The log for a member that this host has never started. The table has no entry for the group.
    pub(super) fn empty_log(&self, member: u64) -> Result<GroupStore, Error> {
        self.groups.engine.guard.handshakes.lock().has_members = true;
        let log = &self.groups.engine.log;
        match log.create_group(self.id, member) {
            // An earlier creation was interrupted. If it was for an earlier member, that member's log is removed.
            Err(LogFault::Exists { member: earlier, .. }) if earlier < member => {
                log.remove_group(self.id)?;
                Ok(log.create_group(self.id, member)?)
            }
            Err(LogFault::Exists { member: same, .. }) if same == member => {
                Ok(log.open_group(self.id)?)
            }
            Err(LogFault::Exists { .. } | LogFault::Removed { .. }) => {
                Err(Error::Removed { group: self.id })
            }
            created => Ok(created?),
        }
    }

    pub(super) fn start_again(&self, group: GroupMember) -> Result<NodeHandle<Output<M>>, Error> {
        let store = self.groups.engine.log.open_group(self.id)?;
        self.start(group, self.boot(store, &Boot::Restart))
    }

    fn boot(&self, mut store: GroupStore, how: &Boot) -> Result<Booted, Error> {
        self.groups.refuse_held(&mut store)?;
        self.boot_by(store, |log, snapshots| boot(log, snapshots, how))
    }

    pub(super) fn boot_by(
        &self,
        store: GroupStore,
        boot: impl FnOnce(&mut dyn LogStore, &dyn SnapshotStore) -> Result<Recovered, BootError>,
    ) -> Result<Booted, Error> {
        let _scope = self.groups.engine.log_scope(self.id).enter();
        let group = GroupMember { id: self.id, member: store.member() };
        let mut log = DeferredSync(store);
        let snapshots = self.groups.settings.snapshots.store(group);
        let mode = self.groups.engine.scheduler.mode;
        let recovered = mode
            .with_ids(|| boot(&mut log, &*snapshots))
            .map_err(|source| Error::Boot { group: self.id, source: source.into() })?;

        let record = &self.groups.engine.guard.record;
        let cluster = recovered.identity().cluster;
        let is_new = generation_of(group.member) > 0 && !record.journal().has_booted(cluster);
        let recorded = if is_new {
            record.add(vec![Kind::Booted(()).about(self.id, cluster)])
        } else {
            Ok(())
        };
        Ok(Booted { store: log.0, snapshots, recovered, recorded })
    }

    /// Starts a member, or records why it is down.
    pub(super) fn start(
        &self,
        group: GroupMember,
        booted: Result<Booted, Error>,
    ) -> Result<NodeHandle<Output<M>>, Error> {
        let _scope = self.groups.engine.log_scope(self.id).enter();
        let mode = self.groups.engine.scheduler.mode;
        let started = booted.and_then(|booted| {
            catch_unwind(AssertUnwindSafe(|| mode.with_ids(|| self.start_node(group, booted))))
                .unwrap_or_else(|_| {
                    Err(Error::Machine { group: group.id, source: "it panicked".into() })
                })
        });

        let is_removed = match &started {
            Err(Error::Boot { source, .. }) => matches!(**source, BootError::Removed { .. }),
            _ => false,
        };
        if let Err(error) = started {
            let is_held = matches!(error, Error::Held { .. });
            if self.groups.check_running().is_ok() && !is_removed && !is_held {
                log::error!("group {} is down: {error:?}", group.id);
            }
            self.groups.set(group.id, Some(Entry { group, state: State::Down(Arc::new(error)) }));
            self.groups.engine.scheduler.unsettled.lock().insert(group.id); // it is restarted if the disk was full
        }

        if is_removed {
            self.begin_removal()?;
        }
        if self.groups.check_running().is_err() {
            self.groups.set(group.id, None); // the host has stopped meanwhile, without this member
        }
        self.groups.node(group.id)
    }

    fn start_node(&self, group: GroupMember, booted: Booted) -> Result<(), Error> {
        let Groups { engine, machines, settings, .. } = &*self.groups;
        let Booted { mut store, snapshots, recovered, recorded } = booted;
        recorded?;
        self.groups.refuse_held(&mut store)?;
        store.sync()?; // the boot is durable before the node relies on it (H3)

        let host = Arc::downgrade(&self.groups);
        let descriptor = Arc::<Descriptor>::default();
        let cluster = recovered.identity().cluster;
        let origin = engine.guard.record.journal().origin(group.id, cluster).cloned();
        if let Some(origin) = origin {
            descriptor.set_origin(origin);
        }

        let attachment = Arc::new(Attachment {
            host: host.clone(),
            descriptor: Arc::clone(&descriptor),
            fork_error: OnceLock::new(),
        });
        let machine = machines
            .open(Group::attached(group, Arc::clone(&attachment)))
            .map_err(|source| Error::Machine { group: group.id, source })?;
        let machine = ForkChecked { machine, attachment };
        descriptor.changes_at(machine.applied_index()); // own data may have forked before this start

        let admit_snapshot = Box::new(move |descriptor: Option<&[u8]>| {
            host.upgrade().is_some_and(|groups| groups.admit_snapshot(group, descriptor))
        });
        let commit = recovered.hard_state.commit;
        let scheduler = Arc::clone(&engine.scheduler);
        let log = store.reader();
        let replica = Replica::new(group, commit, log, scheduler, admit_snapshot, |owner| {
            Endpoint::new(
                group.id,
                recovered.identity(),
                owner,
                descriptor,
                &engine.links,
                &engine.scheduler.clock,
            )
        });

        let endpoint = Arc::clone(&replica.endpoint);
        let builder =
            NodeBuilder::new(settings.config.clone(), recovered, Box::new(store), snapshots)
                .publish(name_of(group.id, engine.guard.host), Vec::new())
                .data_dir(&engine.guard.dir);
        let (node, hosted) = machines
            .customize(group.into(), builder)
            .start_hosted(machine, replica.runtime(), |handler| {
                endpoint.start(handler);
                Ok(Arc::clone(&endpoint))
            })
            .map_err(|source| Error::Start { group: group.id, source: source.into() })?;

        let earlier = engine.router.endpoints.write().insert(group.id, endpoint);
        drop(earlier);
        // Publish the member before it applies its first entry, because a split looks its parent up in the table.
        let state = State::Started { node, replica: Arc::clone(&replica) };
        self.groups.set(group.id, Some(Entry { group, state }));
        replica.start(hosted, self.groups.has_reopened.load(Relaxed));
        Ok(())
    }
}
