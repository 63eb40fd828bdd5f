//! Removes a group from all its hosts (H15).
//!
//! The caller's host repeats the deletion until every host has confirmed it, also after a restart. Each host keeps the
//! deletion in its journal for ever, and reports it to any member of that group that sends a hello. So a host that was
//! offline learns of the deletion even if the caller's host is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use oarlock_host_core::members::host_of;
use oarlock_raftnode::Pending;
use oarlock_raftnode::hosted::pending;
use oarlock_raftnode::membership::{Cluster, Member};

use super::table::{Groups, State};
use crate::journal::{Hosts, Kind, is_of_history};
use crate::peers::{Attachments, Note, Subject};
use crate::{Error, Machines};

/// The maximum number of deletions that wait to be recorded. Further ones are dropped, and their senders repeat them.
const MAX_UNRECORDED: usize = 16_384;
/// The maximum number of deletions that one visit repeats.
const MAX_PER_VISIT: usize = 1024;
/// The maximum backoff between two resends of a deletion while its caller waits.
const MAX_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Deletions {
    /// The deletions that wait to be recorded, each with its group's hosts. One job records them together.
    unrecorded: Vec<(Note, Vec<u32>)>,
    has_job: bool,
    /// The deletions that were requested on this host, by group and cluster id.
    orders: BTreeMap<(u64, u64), Order>,
    /// The key of the order with which the next visit begins.
    next: (u64, u64),
}

#[derive(Clone, Default)]
struct Order {
    /// The history id of the local member; 0 for none.
    history: u64,
    confirmed: BTreeSet<u32>,
}

impl Order {
    /// The hosts for which the caller waits.
    fn awaited(&self, members: &Cluster, own: u32, linked: &[u32]) -> Vec<u32> {
        let has_confirmed = |member: &&Member| self.confirmed.contains(&host_of(member.id));
        // A member with a history id ignores a deletion without one. So a majority must confirm such a deletion.
        let is_sure = self.history != 0
            || 2 * members.voters().filter(has_confirmed).count() > members.voters().count();
        let hosts = members.members().map(|member| host_of(member.id));
        let hosts: BTreeSet<_> =
            hosts.filter(|host| !is_sure || linked.contains(host)).chain([own]).collect();
        hosts.difference(&self.confirmed).copied().collect()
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

        let (own, endpoint) = (self.engine.guard.host, Arc::clone(&replica.endpoint));
        let key = (group, endpoint.cluster_id());
        let mut members = (!replica.is_replaying(&node)).then(|| node.cluster());
        endpoint.wake_if_dormant();
        let replica = Arc::downgrade(&replica);
        let (mut next, deadline) = (self.after(Duration::ZERO), self.after(timeout));
        let (mut resolver, mut history) = (Some(resolver), None);
        let (mut pause, mut seen) = (self.engine.links.timing.retry(), None);
        self.deletions.lock().orders.entry(key).or_default();

        self.register_call(move |groups, now| {
            let confirmed =
                groups.deletions.lock().orders.get(&key).map(|order| order.confirmed.len());
            if std::mem::replace(&mut seen, confirmed) == confirmed && now < next.min(deadline) {
                return true;
            }
            history = history.or_else(|| endpoint.history()).or_else(|| node.cluster().history());
            let order = groups.deletions.lock().orders.get_mut(&key).map(|order| {
                order.history = history.map_or(order.history, |history| history.id);
                order.clone()
            });
            let linked = groups.engine.links.linked();
            let is_replaying =
                || replica.upgrade().is_some_and(|replica| replica.is_replaying(&node));
            if members.is_none() && (node.end().is_some() || !is_replaying()) {
                members = Some(node.cluster());
            }
            let hosts = order.map_or_else(Vec::new, |order| match &members {
                Some(members) => order.awaited(members, own, &linked),
                // The members are not known yet, so any host may have one.
                None => (groups.engine.links.ids().into_iter().chain([own]))
                    .filter(|host| !order.confirmed.contains(host))
                    .collect(),
            });
            let outcome = match now >= deadline {
                _ if hosts.is_empty() => Ok(()),
                true => Err(Error::Unconfirmed { group, hosts }),
                false => {
                    if now >= next {
                        (next, pause) = (now + pause, MAX_PAUSE.min(2 * pause));
                        groups.send_order(key, &linked);
                    }
                    return true;
                }
            };
            if let Some(resolver) = resolver.take() {
                resolver.resolve(outcome);
            }
            false
        });
        removed
    }

    /// Sends the deletion to this host and to the `linked` hosts, except those that have confirmed it.
    fn send_order(self: &Arc<Self>, key @ (group, cluster): (u64, u64), linked: &[u32]) {
        let Some(order) = self.deletions.lock().orders.get(&key).cloned() else { return };
        let recorded = self.engine.guard.record.journal().deletions(group, cluster).max();
        let history = if order.history == 0 { recorded.unwrap_or(0) } else { order.history };

        let (own, subject) = (self.engine.guard.host, Subject::Delete);
        let hosts = self.former_hosts(group, history);
        for &host in linked.iter().chain([&own]).filter(|host| !order.confirmed.contains(host)) {
            let note = Note { subject, group, cluster, history, from: own.into(), to: host.into() };
            self.deliver_attached(note, Attachments { proof: None, hosts: hosts.clone() });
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
        let (guard, listed) = (&self.engine.guard, self.engine.links.ids().into_iter());
        listed.filter(|host| !guard.record.is_lost(*host)).chain([guard.host]).collect()
    }

    /// Reloads the undelivered deletions from the journal when the host starts.
    pub(super) fn resume_orders(&self) {
        let hosts = self.confirming_hosts();
        let order = |(key, unconfirmed): (&(u64, u64), &Vec<u32>)| {
            let has_confirmed =
                |host: &&u32| !unconfirmed.is_empty() && !unconfirmed.contains(host);
            (
                *key,
                Order {
                    history: 0,
                    confirmed: hosts.iter().filter(has_confirmed).copied().collect(),
                },
            )
        };
        let orders = self.engine.guard.record.journal().undelivered.iter().map(order).collect();
        self.deletions.lock().orders = orders;
    }

    /// Resends some deletions. Once all linked hosts have confirmed a deletion, the journal records which hosts have
    /// not. So a restart resends it only to the hosts that were offline.
    pub(super) fn resend_deletions(self: &Arc<Self>) {
        let (links, hosts) = (&self.engine.links, self.confirming_hosts());
        let (linked, own) = (links.linked(), self.engine.guard.host);
        let (mut due, mut settled) = (Vec::new(), Vec::new());

        {
            let Deletions { orders, next, .. } = &mut *self.deletions.lock();
            let mut visits = orders.range(*next..);
            for (&key, order) in visits.by_ref().take(MAX_PER_VISIT) {
                let ids = Vec::from_iter(
                    hosts.iter().copied().filter(|host| !order.confirmed.contains(host)),
                );
                match ids.iter().any(|host| *host == own || linked.contains(host)) {
                    true => due.push(key),
                    false => settled.push((key, ids)),
                }
            }
            *next = visits.next().map(|(key, _)| *key).unwrap_or_default();
            for (key, _) in settled.iter().filter(|(_, ids)| ids.is_empty()) {
                orders.remove(key);
            }
        }

        let _delay = (!due.is_empty()).then(|| links.delay_flush());
        for key in due {
            self.send_order(key, &linked);
        }

        let journal = self.engine.guard.record.journal();
        let fact = |(key @ (group, cluster), ids): (_, Vec<u32>)| match ids.is_empty() {
            true => Some(Kind::Undelivered(false).about(group, cluster)),
            false => (journal.undelivered.get(&key)? != &ids)
                .then(|| Kind::Unconfirmed(Hosts { ids }).about(group, cluster)),
        };
        let facts: Vec<_> = settled.into_iter().filter_map(fact).collect();
        drop(journal);
        if !facts.is_empty() {
            let guard = Arc::clone(&self.engine.guard);
            // If this write is lost, the next start resends the deletions.
            self.engine.jobs.short.push(Box::new(move || _ = guard.record.add(facts)));
        }
    }

    /// Sends a note, or handles it directly if it is addressed to this host.
    pub(super) fn deliver_note(self: &Arc<Self>, note: Note) {
        self.deliver_attached(note, Attachments::default());
    }

    fn deliver_attached(self: &Arc<Self>, note: Note, attachments: Attachments) {
        if host_of(note.to) == self.engine.guard.host {
            self.take_note(note, attachments);
        } else {
            self.engine.links.send_attached(note, attachments);
        }
    }

    pub(super) fn take_notes(self: &Arc<Self>) {
        let notes = std::mem::take(&mut *self.engine.router.notes.lock());
        let _delay = (!notes.is_empty()).then(|| self.engine.links.delay_flush());
        for (note, attachments) in notes {
            self.take_note(note, attachments);
        }
    }

    fn take_note(self: &Arc<Self>, note: Note, Attachments { proof, hosts }: Attachments) {
        let proof = proof.as_deref();
        let Note { subject, group, cluster, .. } = note;
        if let Some(proof) = proof {
            self.hear_proof(group, cluster, proof);
        }

        match subject {
            Subject::Query => {
                let journal = self.engine.guard.record.journal();
                let histories: Vec<_> = journal.deletions(group, cluster).collect();
                // Attach the stored proof: if the group has moved, the querying member may know no host with a final
                // proof (H13).
                let kept = journal.proof(group, cluster);
                drop(journal);
                for history in histories {
                    let answer = Note { history, ..note.answer(Subject::Deleted) };
                    self.engine.links.send_note_with(answer, kept.clone());
                }
                self.tell_of_destroyed_rival(note);
            }
            Subject::Delete | Subject::Deleted => self.queue_deletion(note, hosts),
            Subject::Confirmed => {
                if let Some(order) = self.deletions.lock().orders.get_mut(&(group, cluster)) {
                    order.confirmed.insert(host_of(note.from));
                }
            }
            Subject::Leaving => self.answer_leaver(note, proof),
            Subject::LeavingDeleted => {
                self.queue_deletion(note, hosts);
                self.answer_leaver(note, proof);
            }
            Subject::Deferred => {
                if let Some(replica) = self.replica(group) {
                    replica.endpoint.invite_soon(note.from);
                }
            }
            Subject::RivalWon => self.yield_to_rival(note),
            Subject::Gone | Subject::Needed | Subject::NotNeeded => self.hear_answer(note),
            Subject::Committed => {}
        }
    }

    fn queue_deletion(self: &Arc<Self>, note: Note, hosts: Vec<u32>) {
        if note.subject != Subject::Delete && !self.table.read().contains_key(&note.group) {
            return;
        }

        let mut deletions = self.deletions.lock();
        if deletions.unrecorded.len() < MAX_UNRECORDED {
            deletions.unrecorded.push((note, hosts));
        }
        if std::mem::replace(&mut deletions.has_job, true) {
            return;
        }
        drop(deletions);

        let groups = Arc::clone(self);
        self.engine.jobs.short.push(Box::new(move || {
            while let Some(notes) = groups.next_deletions() {
                if let Err(error) = groups.record_deletions(&notes) {
                    let host = groups.engine.guard.host;
                    log::warn!("host {host} cannot record the deletion of groups yet: {error:?}");
                }
            }
        }));
    }

    fn next_deletions(&self) -> Option<Vec<(Note, Vec<u32>)>> {
        let Deletions { unrecorded, has_job, .. } = &mut *self.deletions.lock();
        *has_job = !unrecorded.is_empty();
        has_job.then(|| std::mem::take(unrecorded))
    }

    /// Records these deletions with one sync, begins the removal of their members, and sends the confirmations.
    fn record_deletions(self: &Arc<Self>, notes: &[(Note, Vec<u32>)]) -> Result<(), Error> {
        let record = &self.engine.guard.record;
        let ids: BTreeSet<u64> = notes.iter().map(|(note, _)| note.group).collect();
        let claims = ids.into_iter().filter_map(|id| self.try_claim(id));
        // Resume any interrupted fork first, or it would create its member after the deletion.
        let claims: BTreeMap<_, _> = claims
            .filter(|claim| claim.resume_fork().is_ok())
            .map(|claim| (claim.id, claim))
            .collect();

        let (mut facts, mut leaving, mut recorded) = (Vec::new(), BTreeMap::new(), Vec::new());
        for (note, hosts) in notes {
            let Note { subject, group, cluster, history, .. } = *note;
            let Some(claim) = claims.get(&group) else { continue };
            let member = self
                .table
                .read()
                .get(&group)
                .map(|entry| (entry.group, matches!(entry.state, State::Removing(_))));
            let member = member.filter(|_| claim.cluster_id() == Some(cluster));

            let is_new = !record.journal().deletions(group, cluster).any(|known| known == history);
            // A member that is already leaving restarts its wait, because its group has kept running since the removal.
            let must_wait = (is_new || !self.is_leaving(group)) && !leaving.contains_key(&group);
            match member {
                Some(_) if !is_of_history(claim.history(), history) => continue,
                None if subject != Subject::Delete => continue,
                Some((own, false)) if must_wait => {
                    // A member that has failed or is held stays too, because it may have a split to apply (H13).
                    facts.push(Kind::Leaving(own.member).about(group, cluster));
                    leaving.insert(group, claim);
                }
                _ => {}
            }

            if is_new {
                let deletion = Kind::Deleted(history).about(group, cluster);
                facts.extend(record.journal().with_former_hosts(deletion, hosts));
            }
            if subject == Subject::Delete
                && host_of(note.from) == self.engine.guard.host
                && !record.journal().undelivered.contains_key(&(group, cluster))
            {
                facts.push(Kind::Undelivered(true).about(group, cluster));
            }
            recorded.extend((subject == Subject::Delete).then_some(*note));
        }

        record.add_durably(facts)?;
        for claim in leaving.into_values() {
            claim.begin_leaving();
        }

        let _delay = self.engine.links.delay_flush();
        for note in recorded {
            self.deliver_note(note.answer(Subject::Confirmed));
        }
        Ok(())
    }
}
