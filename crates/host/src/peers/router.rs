//! The [`Handler`] of the host's transport: admits hosts, and passes messages to their members.

use std::collections::BTreeMap;
use std::io::Read;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use oarlock_host_core::members::{host_of, member_id};
use oarlock_host_core::origin::Origin;
use oarlock_host_core::proof::Proof;
use oarlock_raftnode::hosted::LogScope;
use oarlock_raftnode::transport::{FrameFault, Handler, Lane, PeerInfo, Refusal, Shed};
use parking_lot::{Mutex, RwLock};
use prost::Message;

use super::catalog;
use super::endpoint::Endpoint;
use super::lifecycle_messages::{Attachments, LifecycleBody, LifecycleMessage};
use super::links::Links;
use super::message::{Body, HostHeartbeat, HostMessage, unbundle};
use super::warm_up::WarmUp;

/// The limits on the number and the size of queued invitations. An invitation beyond either limit is dropped, and its
/// sender retries.
const MAX_INVITATIONS: usize = 256;
const MAX_INVITATION_BYTES: usize = 256 << 10;
/// The maximum number of queued lifecycle messages. Further ones are dropped, and their senders repeat them.
const MAX_LIFECYCLE_MESSAGES: usize = 32_768;
/// The maximum number of queued messages of rescues. Further ones are dropped, and their senders repeat them.
const MAX_RESCUE_MESSAGES: usize = 1024;
/// The maximum number of large snapshots that are received at a time.
const MAX_RECEIVING: usize = 2;
/// The maximum number of groups that one tick scans for members to wake.
pub(super) const MAX_VISITS: usize = 8192;

/// The handshake between hosts.
pub(crate) trait HostGuard: Send + Sync + 'static {
    fn hello(&self, peer: u32) -> Bytes;
    /// Checks the peer's hello, and returns the peer's start number.
    fn admit(&self, peer: u32, info: &PeerInfo) -> Result<u64, Refusal>;
    /// The answer to a peer that is not listed.
    fn refuse_unlisted(&self, peer: &PeerInfo) -> Refusal;
    /// The peer has refused this host's dial.
    fn refused(&self, peer: u32, refusal: &Refusal);
    fn unreachable(&self, peer: u32);
}

/// A hello that asks this host to start a member.
pub(crate) struct Invitation {
    /// The inviting member.
    pub(crate) from: u64,
    pub(crate) member: u64,
    /// The group's members, encoded.
    pub(crate) members: Bytes,
    pub(crate) descriptor: Bytes,
    pub(crate) origin: Origin,
    /// The sender's proof of commit; `None` if its member is stopping.
    pub(crate) proof: Option<Box<Proof>>,
    /// Whether the member is to start even if its group is deleted.
    pub(crate) needs_vote: bool,
}

pub(super) type Batch = fn(&mut dyn FnMut());

pub(crate) struct Router {
    host: u32,
    /// `links` and `guard` are weak, because the transport keeps its handler even after it has stopped.
    links: Weak<Links>,
    guard: Weak<dyn HostGuard>,
    /// Runs the delivery of a bundle, so that its groups are woken together.
    pub(super) batch: Batch,
    /// The endpoints, by group.
    pub(crate) endpoints: RwLock<BTreeMap<u64, Arc<Endpoint>>>,
    pub(crate) invitations: Mutex<BTreeMap<u64, Invitation>>,
    pub(crate) lifecycle_messages: Mutex<Vec<(LifecycleMessage, Attachments)>>,
    /// The requested leadership transfers, by group: the local leader's term, and the member that is to lead.
    pub(crate) transfers: Mutex<BTreeMap<u64, (u64, u64)>>,
    /// The received messages of rescues, each with its sending host.
    pub(crate) rescue_messages: Mutex<Vec<(u32, Bytes)>>,
    /// The scan cursor for each host whose link has changed: the next group to check for a wakeup.
    unwoken: Mutex<BTreeMap<u32, u64>>,
    pub(super) warm_up: Mutex<WarmUp>,
    receiving: AtomicUsize,
}

impl Router {
    pub(crate) fn new(
        host: u32,
        links: Weak<Links>,
        guard: Weak<dyn HostGuard>,
        batch: Batch,
    ) -> Self {
        Self {
            host,
            links,
            guard,
            batch,
            endpoints: RwLock::default(),
            invitations: Mutex::default(),
            lifecycle_messages: Mutex::default(),
            transfers: Mutex::default(),
            rescue_messages: Mutex::default(),
            unwoken: Mutex::default(),
            warm_up: Mutex::default(),
            receiving: AtomicUsize::new(0),
        }
    }

    /// The running member of this generation.
    fn endpoint(&self, group: u64, generation: u32) -> Option<Arc<Endpoint>> {
        let endpoints = self.endpoints.read();
        let endpoint = endpoints.get(&group)?;
        (endpoint.member() == member_id(self.host, generation) && endpoint.is_running())
            .then(|| Arc::clone(endpoint))
    }

    /// Wakes up to `most` of the groups with a member on a host whose link has changed. Waking all at once would delay
    /// the groups that have callers.
    pub(crate) fn wake_affected(&self, links: &Links, most: usize) {
        let mut unwoken = self.unwoken.lock();
        // If a link changes again, its present scan finishes first. If the scan restarted, a flapping link would keep
        // it from ever finishing.
        links.changed.lock().retain(|host| {
            let has_round = unwoken.contains_key(host);
            unwoken.entry(*host).or_insert(0);
            has_round
        });

        let mut affected = Vec::new();
        let share = most.div_ceil(unwoken.len().max(1));
        let mut has_ended = false;
        unwoken.retain(|host, next| {
            let endpoints = self.endpoints.read();
            let enough = affected.len() + share;
            for (visits, (group, endpoint)) in endpoints.range(*next..).enumerate() {
                if visits == MAX_VISITS || affected.len() == enough {
                    *next = *group;
                    return true;
                }
                let is_affected = !endpoint.leadership.is_dormant()
                    && endpoint.sessions.lock().keys().any(|member| host_of(*member) == *host);
                if is_affected {
                    affected.push(Arc::clone(endpoint));
                }
            }
            has_ended = true;
            false
        });
        drop(unwoken);

        if has_ended {
            self.warm_up(); // for the dormant members, which the scan has skipped
        }
        (self.batch)(&mut || {
            for endpoint in affected.drain(..) {
                endpoint.wake();
            }
        });
    }

    fn receive_heartbeat(&self, from: u32, heartbeat: &HostHeartbeat) {
        let Some(links) = self.links.upgrade() else { return };
        let Some(link) = links.get(from) else { return };
        let has_changed = link.heartbeats.receive(heartbeat, |notice| {
            if let Some(endpoint) = self.endpoint(notice.group, notice.to) {
                endpoint.handle_notice(member_id(from, notice.from), notice, heartbeat.link);
            }
        });
        if has_changed {
            links.change(from);
        }
    }

    fn receive_message(
        &self,
        from: u32,
        lane: Lane,
        message: HostMessage,
        payloads: Vec<Bytes>,
    ) -> Result<(), FrameFault> {
        let _scope = LogScope::new(self.host.into(), message.group).enter();
        let sender = member_id(from, message.from);
        match &message.body {
            Some(Body::HostHeartbeat(heartbeat)) => self.receive_heartbeat(from, heartbeat),
            Some(Body::Rescue(message)) => {
                let mut messages = self.rescue_messages.lock();
                if messages.len() < MAX_RESCUE_MESSAGES {
                    messages.push((from, message.clone()));
                }
            }
            Some(Body::RemovalQuery(cluster)) => {
                let endpoint = self.endpoints.read().get(&message.group).cloned();
                if let Some(endpoint) = endpoint {
                    endpoint.answer_removal_query(sender, *cluster, message.session);
                }
                let query = LifecycleBody { cluster: *cluster, ..LifecycleBody::default() };
                self.keep_lifecycle(from, &message, query);
            }
            Some(Body::LifecycleMessage(lifecycle)) => {
                self.keep_lifecycle(from, &message, lifecycle.clone());
            }
            Some(Body::Transfer(request)) => {
                let endpoint = self.endpoint(message.group, message.to);
                if let Some(endpoint) = endpoint {
                    self.receive_transfer(&endpoint, sender, message.session, *request);
                }
            }
            _ => match self.endpoint(message.group, message.to) {
                Some(endpoint) => return endpoint.receive(sender, lane, message, payloads),
                None => self.receive_unrouted(from, message),
            },
        }
        Ok(())
    }

    fn keep_lifecycle(&self, from: u32, message: &HostMessage, body: LifecycleBody) {
        let kind = body.kind();
        let group = message.group;
        let LifecycleBody { cluster, history, proof, hosts, .. } = body;
        let attachments = Attachments { proof, hosts };
        let from = member_id(from, message.from);
        let to = member_id(self.host, message.to);
        let mut lifecycle_messages = self.lifecycle_messages.lock();
        if lifecycle_messages.len() < MAX_LIFECYCLE_MESSAGES
            && group != 0
            && attachments.is_bounded()
        {
            lifecycle_messages
                .push((LifecycleMessage { kind, group, cluster, history, from, to }, attachments));
        }
    }

    /// Handles a message from the host `from` for a member that does not run here.
    fn receive_unrouted(&self, from: u32, message: HostMessage) {
        if let (Some(Body::Message(_)), Some(links)) = (&message.body, self.links.upgrade()) {
            let body = Some(Body::Absent(()));
            let answer =
                HostMessage { from: message.to, to: message.from, payloads: 0, body, ..message };
            links.push(from, (Lane::Message, Shed::First), &answer, Vec::new());
            return links.flush_unless_delayed();
        }

        let Some(Body::Hello(greeting)) = &message.body else { return };
        let query = LifecycleBody { cluster: greeting.cluster, ..LifecycleBody::default() };
        self.keep_lifecycle(from, &message, query);
        let origin = greeting.origin.as_deref().cloned().unwrap_or_default();
        let members = if origin.is_renamed { &greeting.renamed_members } else { &greeting.members };

        let mut invitations = self.invitations.lock();
        if !members.is_empty()
            && greeting.encoded_len() <= MAX_INVITATION_BYTES
            && invitations.len() < MAX_INVITATIONS
        {
            let invitation = Invitation {
                from: member_id(from, message.from),
                member: member_id(self.host, message.to),
                members: Bytes::copy_from_slice(members),
                descriptor: Bytes::copy_from_slice(&greeting.descriptor),
                origin,
                proof: greeting.proof.clone(),
                needs_vote: greeting.needs_vote,
            };
            invitations.insert(message.group, invitation);
        }
    }
}

/// The host id of an admitted peer. Admission has checked that the id fits in a `u32`.
const fn host(peer: u64) -> u32 {
    peer as u32
}

impl Handler for Router {
    fn hello(&self, peer: u64) -> Bytes {
        self.guard.upgrade().map(|guard| guard.hello(host(peer))).unwrap_or_default()
    }

    fn admit(&self, peer: &PeerInfo) -> Result<(), Refusal> {
        let (links, guard) =
            self.links.upgrade().zip(self.guard.upgrade()).ok_or(Refusal::Stopping)?;
        let link = u32::try_from(peer.id).ok().and_then(|id| links.get(id));
        let link = link.ok_or_else(|| guard.refuse_unlisted(peer))?;
        let start = guard.admit(host(peer.id), peer)?;

        link.start.fetch_max(start, Relaxed);
        link.questions.note_connection();
        links.touch();
        link.heartbeats.hasten();
        Ok(())
    }

    fn receive(
        &self,
        from: u64,
        lane: Lane,
        head: Bytes,
        payloads: Vec<Bytes>,
    ) -> Result<(), FrameFault> {
        let mut result = Ok(());
        unbundle(head, payloads, |message, payloads| {
            // A faulty message of one group must not drop the messages of the others.
            if let Err(fault) = self.receive_message(host(from), lane, message, payloads) {
                result = Err(fault);
            }
        })?;
        result
    }

    fn receive_many(
        &self,
        from: u64,
        lane: Lane,
        mut bundles: Vec<(Bytes, Vec<Bytes>)>,
    ) -> Vec<FrameFault> {
        let mut faults = Vec::new();
        let links = self.links.upgrade();
        let _delay = links.as_ref().map(|links| links.delay_flush()); // answers share bundles too
        (self.batch)(&mut || {
            for (head, payloads) in bundles.drain(..) {
                if let Err(fault) = self.receive(from, lane, head, payloads) {
                    faults.push(fault);
                }
            }
        });
        faults
    }

    fn receive_snapshot(
        &self,
        from: u64,
        head: Bytes,
        len: u64,
        content: &mut dyn Read,
    ) -> Result<(), Refusal> {
        if let Some(links) = self.links.upgrade() {
            links.read(host(from), |link| link.questions.note_snapshot());
        }

        let message = HostMessage::decode(head)
            .map_err(|error| Refusal::Protocol { reason: error.to_string() })?;
        let endpoint = self.endpoint(message.group, message.to).ok_or(Refusal::UnknownMember)?;
        let _scope = endpoint.log_scope().enter();
        let Some(Body::Snapshot(snapshot)) = message.body else {
            return Err(Refusal::Protocol { reason: "expected a snapshot".into() });
        };

        self.receiving
            .try_update(Relaxed, Relaxed, |taken| (taken < MAX_RECEIVING).then_some(taken + 1))
            .map_err(|_| Refusal::Busy)?;
        let sender = member_id(host(from), message.from);
        let stored = catch_unwind(AssertUnwindSafe(|| {
            endpoint.store(sender, message.session, snapshot, len, content)
        }));
        self.receiving.fetch_sub(1, Relaxed);
        stored.unwrap_or_else(|_| Err(Refusal::rejected("the receiver has panicked")))
    }

    /// Only counts the loss. Each member sees the count in its next pass, so a report costs the same for any number of
    /// groups.
    fn unreachable(&self, peer: u64) {
        if let Some(links) = self.links.upgrade() {
            links.read(host(peer), |link| link.losses.fetch_add(1, Relaxed));
            links.touch();
        }
        if let Some(guard) = self.guard.upgrade() {
            guard.unreachable(host(peer));
        }
    }

    fn refused(&self, peer: u64, refusal: &Refusal) {
        if let Some(guard) = self.guard.upgrade() {
            guard.refused(host(peer), refusal);
        }
    }

    fn members(&self) -> Option<Bytes> {
        None
    }

    fn query(&self, kind: &str, _: Bytes) -> Option<Bytes> {
        if kind != catalog::QUERY {
            return None;
        }
        let endpoints = self.endpoints.read();
        let groups = endpoints.iter().map(|(group, endpoint)| (*group, endpoint.cluster_id()));
        Some(catalog::encode(groups))
    }
}
