//! Removes a group from all its hosts (H15).
//!
//! The caller's host repeats the deletion until every host has confirmed it, also after a restart. Each host keeps the
//! deletion in its journal for ever, and reports it to any member of that group that sends a hello. So a host that was
//! offline learns of the deletion even if the caller's host is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use oarlock_host_core::members::host_of;
use oarlock_raftnode::hosted::pending;
use oarlock_raftnode::membership::{Cluster, History};
use oarlock_raftnode::{NodeHandle, Pending};

use super::pending_deletions::{Key, Order, Visit};
use super::table::Groups;
use crate::journal::{Hosts, Kind, is_of_history};
use crate::peers::{Attachments, Endpoint, LifecycleKind, LifecycleMessage};
use crate::run::Replica;
use crate::{Error, Machines, log};

/// The maximum backoff between two resends of a deletion while its caller waits.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// A pending call of `Host::remove_everywhere`.
struct DeletionCall<R> {
    key: Key,
    node: NodeHandle<R>,
    endpoint: Arc<Endpoint>,
    replica: Weak<Replica>,
    /// `None` while the local member replays its log.
    members: Option<Arc<Cluster>>,
    history: Option<History>,
    /// How many hosts had confirmed the deletion at the last poll.
    confirmations: Option<usize>,
    next_send: Instant,
    pause: Duration,
    deadline: Instant,
}

impl<R: Send + 'static> DeletionCall<R> {
    /// Resends the deletion when that is due. Returns the outcome once the call has ended.
    fn poll<M: Machines>(
        &mut self,
        groups: &Arc<Groups<M>>,
        now: Instant,
    ) -> Option<Result<(), Error>> {
        let confirmations = groups.deletions.lock().order(self.key).map(Order::confirmations);
        let has_news = confirmations != self.confirmations;
        self.confirmations = confirmations;
        if !has_news && now < self.next_send.min(self.deadline) {
            return None;
        }

        self.history = self
            .history
            .or_else(|| self.endpoint.history())
            .or_else(|| self.node.cluster().history());
        let order = groups.deletions.lock().note_history(self.key, self.history);
        let linked = groups.engine.links.linked();
        if self.members.is_none() && !self.is_replaying() {
            self.members = Some(self.node.cluster());
        }

        let hosts = order.map_or_else(Vec::new, |order| self.awaited(groups, &order, &linked));
        if hosts.is_empty() {
            return Some(Ok(()));
        }
        if now >= self.deadline {
            let (group, _) = self.key;
            return Some(Err(Error::Unconfirmed { group, hosts }));
        }

        if now >= self.next_send {
            self.next_send = now + self.pause;
            self.pause = MAX_PAUSE.min(2 * self.pause);
            groups.send_order(self.key, &linked);
        }
        None
    }

    fn is_replaying(&self) -> bool {
        self.node.end().is_none()
            && self.replica.upgrade().is_some_and(|replica| replica.is_replaying(&self.node))
    }

    fn awaited<M: Machines>(&self, groups: &Groups<M>, order: &Order, linked: &[u32]) -> Vec<u32> {
        let own = groups.engine.guard.host;
        if let Some(members) = &self.members {
            return order.awaited(members, own, linked);
        }

        // The members are not known yet, so any host may have one.
        let hosts = groups.engine.links.ids().into_iter().chain([own]);
        hosts.filter(|host| !order.is_confirmed_by(*host)).collect()
    }
}

impl<M: Machines> Groups<M> {
    pub(crate) fn remove_everywhere(&self, group: u64, timeout: Duration) -> Pending<(), Error> {
        let (resolver, removed) = pending();
        // This also finds a member that is leaving, so that the call can be repeated.
        let (node, replica) = match (self.started_node(group), self.replica(group)) {
            (Ok(node), Some(replica)) => (node, replica),
            (found, _) => {
                resolver.resolve(Err(found.err().unwrap_or(Error::Removed { group })));
                return removed;
            }
        };

        let endpoint = Arc::clone(&replica.endpoint);
        let key = (group, endpoint.cluster_id());
        let members = (!replica.is_replaying(&node)).then(|| node.cluster());
        endpoint.wake_if_dormant();
        let mut call = DeletionCall {
            key,
            node,
            endpoint,
            replica: Arc::downgrade(&replica),
            members,
            history: None,
            confirmations: None,
            next_send: self.after(Duration::ZERO),
            pause: self.engine.links.timing.retry(),
            deadline: self.after(timeout),
        };
        self.deletions.lock().add_order(key);

        let mut resolver = Some(resolver);
        self.register_call(move |groups, now| {
            let Some(outcome) = call.poll(groups, now) else { return true };
            if let Some(resolver) = resolver.take() {
                resolver.resolve(outcome);
            }
            false
        });
        removed
    }

    /// Sends the deletion to this host and to the `linked` hosts, except those that have confirmed it.
    fn send_order(self: &Arc<Self>, key @ (group, cluster): Key, linked: &[u32]) {
        let Some(order) = self.deletions.lock().order(key).cloned() else { return };
        let recorded = self.engine.guard.record.journal().deletions(group, cluster).max();
        let history = order.history().or(recorded).unwrap_or(0);

        let own = self.engine.guard.host;
        let kind = LifecycleKind::Delete;
        let hosts = self.former_hosts(group, history);
        for &host in linked.iter().chain([&own]).filter(|host| !order.is_confirmed_by(**host)) {
            let message = LifecycleMessage {
                kind,
                group,
                cluster,
                history,
                from: own.into(),
                to: host.into(),
            };
            self.deliver_attached(message, Attachments { proof: None, hosts: hosts.clone() });
        }
    }

    /// The hosts on which a deleted group leaves tombstones. The founders of a group without a history may never have
    /// started, so they are left out.
    fn former_hosts(&self, group: u64, history: u64) -> Vec<u32> {
        let mut hosts = self.engine.guard.record.journal().former_hosts(group);
        if history != 0
            && let Ok(node) = self.started_node(group)
        {
            let cluster = node.cluster();
            let members = cluster.members().map(|member| member.id);
            hosts.extend(members.chain(cluster.removed().iter().copied()).map(host_of));
        }
        hosts.into_iter().collect()
    }

    /// The hosts that must confirm a deletion. Hosts that were declared lost are excluded, because they never answer.
    fn confirming_hosts(&self) -> Vec<u32> {
        let guard = &self.engine.guard;
        let listed = self.engine.links.ids().into_iter();
        listed.filter(|host| !guard.record.is_lost(*host)).chain([guard.host]).collect()
    }

    /// Reloads the undelivered deletions from the journal when the host starts.
    pub(super) fn resume_orders(&self) {
        let hosts = self.confirming_hosts();
        let mut orders = BTreeMap::new();
        let journal = self.engine.guard.record.journal();
        for (key, unconfirmed) in &journal.undelivered {
            orders.insert(*key, Order::resumed(&hosts, unconfirmed));
        }
        drop(journal);

        self.deletions.lock().set_orders(orders);
    }

    /// Resends some deletions. Once all linked hosts have confirmed a deletion, the journal records which hosts have
    /// not. So a restart resends it only to the hosts that were offline.
    pub(super) fn resend_deletions(self: &Arc<Self>) {
        let links = &self.engine.links;
        let hosts = self.confirming_hosts();
        let linked = links.linked();
        let own = self.engine.guard.host;
        let Visit { due, settled } = self.deletions.lock().visit(&hosts, own, &linked);

        let _delay = (!due.is_empty()).then(|| links.delay_flush());
        for key in due {
            self.send_order(key, &linked);
        }

        self.record_unconfirmed(settled);
    }

    /// Records which hosts have yet to confirm each of these deletions, or that none has to.
    fn record_unconfirmed(&self, deletions: Vec<(Key, Vec<u32>)>) {
        let mut journal_entries = Vec::new();
        let journal = self.engine.guard.record.journal();
        for (key @ (group, cluster), ids) in deletions {
            if ids.is_empty() {
                journal_entries.push(Kind::Undelivered(false).about(group, cluster));
            } else if journal.undelivered.get(&key).is_some_and(|recorded| *recorded != ids) {
                journal_entries.push(Kind::Unconfirmed(Hosts { ids }).about(group, cluster));
            }
        }
        drop(journal);

        if !journal_entries.is_empty() {
            let guard = Arc::clone(&self.engine.guard);
            // If this write is lost, the next start resends the deletions.
            self.engine.jobs.short.push(Box::new(move || _ = guard.record.add(journal_entries)));
        }
    }

    /// Sends a lifecycle message, or handles it directly if it is addressed to this host.
    pub(super) fn deliver_lifecycle(self: &Arc<Self>, message: LifecycleMessage) {
        self.deliver_attached(message, Attachments::default());
    }

    fn deliver_attached(self: &Arc<Self>, message: LifecycleMessage, attachments: Attachments) {
        if host_of(message.to) == self.engine.guard.host {
            self.take_lifecycle(message, attachments);
        } else {
            self.engine.links.send_attached(message, attachments);
        }
    }

    pub(super) fn take_lifecycle_messages(self: &Arc<Self>) {
        let lifecycle_messages = std::mem::take(&mut *self.engine.router.lifecycle_messages.lock());
        let _delay = (!lifecycle_messages.is_empty()).then(|| self.engine.links.delay_flush());
        for (message, attachments) in lifecycle_messages {
            self.take_lifecycle(message, attachments);
        }
    }

    fn take_lifecycle(
        self: &Arc<Self>,
        message: LifecycleMessage,
        Attachments { proof, hosts }: Attachments,
    ) {
        let proof = proof.as_deref();
        let LifecycleMessage { kind, group, cluster, .. } = message;
        if let Some(proof) = proof {
            self.handle_proof(group, cluster, proof);
        }

        match kind {
            LifecycleKind::Query => self.answer_query(message),
            LifecycleKind::Delete | LifecycleKind::Deleted => self.queue_deletion(message, hosts),
            LifecycleKind::Confirmed => {
                self.deletions.lock().confirm((group, cluster), host_of(message.from));
            }
            LifecycleKind::Leaving => self.answer_leaver(message, proof),
            LifecycleKind::LeavingDeleted => {
                self.queue_deletion(message, hosts);
                self.answer_leaver(message, proof);
            }
            LifecycleKind::Deferred => {
                if let Some(replica) = self.replica(group) {
                    replica.endpoint.invite_soon(message.from);
                }
            }
            LifecycleKind::RivalWon => self.yield_to_rival(message),
            LifecycleKind::Gone | LifecycleKind::NotNeeded => {
                self.handle_answer(message);
            }
            LifecycleKind::Committed => {}
        }
    }

    /// Tells a member of its group's deletions, and of a destroyed rival.
    fn answer_query(&self, query: LifecycleMessage) {
        let LifecycleMessage { group, cluster, .. } = query;
        let journal = self.engine.guard.record.journal();
        let histories: Vec<_> = journal.deletions(group, cluster).collect();
        // Attach the stored proof: if the group has moved, the querying member may know no host with a final proof
        // (H13).
        let kept = journal.proof(group, cluster);
        drop(journal);

        for history in histories {
            let answer = LifecycleMessage { history, ..query.answer(LifecycleKind::Deleted) };
            self.engine.links.send_lifecycle_with(answer, kept.clone());
        }
        self.tell_of_destroyed_rival(query);
    }

    fn queue_deletion(self: &Arc<Self>, message: LifecycleMessage, hosts: Vec<u32>) {
        if message.kind != LifecycleKind::Delete && !self.table.read().contains_key(&message.group)
        {
            return;
        }

        let needs_job = self.deletions.lock().queue(message, hosts);
        if needs_job {
            let groups = Arc::clone(self);
            self.engine.jobs.short.push(Box::new(move || groups.record_queued_deletions()));
        }
    }

    fn record_queued_deletions(self: &Arc<Self>) {
        loop {
            // A `while let` would hold the lock during the sync, and `record_deletions` takes it again.
            let Some(lifecycle_messages) = self.deletions.lock().take_unrecorded() else { return };
            if let Err(error) = self.record_deletions(&lifecycle_messages) {
                let host = self.engine.guard.host;
                log::warn!("host {host} cannot record the deletion of groups yet: {error:?}");
            }
        }
    }

    /// Records these deletions with one sync, begins the removal of their members, and sends the confirmations.
    fn record_deletions(
        self: &Arc<Self>,
        lifecycle_messages: &[(LifecycleMessage, Vec<u32>)],
    ) -> Result<(), Error> {
        let record = &self.engine.guard.record;
        let ids: BTreeSet<u64> =
            lifecycle_messages.iter().map(|(message, _)| message.group).collect();
        let claims = ids.into_iter().filter_map(|id| self.try_claim(id));
        // Resume any interrupted fork first, or it would create its member after the deletion.
        let claims: BTreeMap<_, _> = claims
            .filter(|claim| claim.resume_fork().is_ok())
            .map(|claim| (claim.id, claim))
            .collect();

        let mut journal_entries = Vec::new();
        let mut leaving = BTreeMap::new();
        let mut recorded = Vec::new();
        for (message, hosts) in lifecycle_messages {
            let LifecycleMessage { kind, group, cluster, history, .. } = *message;
            let Some(claim) = claims.get(&group) else { continue };
            let member =
                self.table.read().get(&group).map(|entry| (entry.group, entry.is_removing()));
            let member = member.filter(|_| claim.cluster_id() == Some(cluster));

            let is_new = !record.journal().deletions(group, cluster).any(|known| known == history);
            // A member that is already leaving restarts its wait, because its group has kept running since the removal.
            let must_wait = (is_new || !self.is_leaving(group)) && !leaving.contains_key(&group);
            match member {
                Some(_) if !is_of_history(claim.history(), history) => continue,
                None if kind != LifecycleKind::Delete => continue,
                Some((own, false)) if must_wait => {
                    // A member that has failed or is held stays too, because it may have a split to apply (H13).
                    journal_entries.push(Kind::Leaving(own.member).about(group, cluster));
                    leaving.insert(group, claim);
                }
                _ => {}
            }

            if is_new {
                let deletion = Kind::Deleted(history).about(group, cluster);
                journal_entries.extend(record.journal().with_former_hosts(deletion, hosts));
            }
            if kind == LifecycleKind::Delete
                && host_of(message.from) == self.engine.guard.host
                && !record.journal().undelivered.contains_key(&(group, cluster))
            {
                journal_entries.push(Kind::Undelivered(true).about(group, cluster));
            }
            if kind == LifecycleKind::Delete {
                recorded.push(*message);
            }
        }

        record.add_durably(journal_entries)?;
        for claim in leaving.into_values() {
            claim.begin_leaving();
        }

        let _delay = self.engine.links.delay_flush();
        for message in recorded {
            self.deliver_lifecycle(message.answer(LifecycleKind::Confirmed));
        }
        Ok(())
    }
}
