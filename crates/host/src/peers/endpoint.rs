//! One member's [`Transport`]: its messages to other hosts, and its handshake with each other member (H1).
//!
//! The handshake is the same as for a node with its own transport, so directory ids, rollbacks and levels are checked
//! for each group. A message is accepted only if its session id matches the run ids of two members that have admitted
//! each other.

use std::io::Read;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::time::Instant;

use bytes::Bytes;
use oarlock_host_core::members::{generation_of, has_own_urls, host_of};
use oarlock_host_core::proof::Proof;
use oarlock_raftnode::hosted::{LogScope, QuestionLink, SharedBackoff, random_id};
use oarlock_raftnode::membership::{Cluster, History};
use oarlock_raftnode::transport::{
    Envelope, FrameFault, Handler, Identity, Lane, PeerError, PeerInfo, Refusal, Shed,
    SnapshotDone, SnapshotEnvelope, SnapshotSendError, Stats, Transport,
};
use parking_lot::{Mutex, RwLock};

use super::descriptor::Descriptor;
use super::heartbeats::Timing;
use super::links::Links;
use super::message::{Body, Greeting, HostMessage, Refused};
use super::send_budget::Ticket;
use super::session::{Session, Sessions};
use super::warm_up::AtomicLeadership;
use crate::log;
use crate::queue::{Clock, MemberJobs};

/// Once an endpoint has this many sessions, it adds further ones only for the node's peers and for outgoing snapshots.
const MAX_SESSIONS: usize = 256;

/// The label that tells a node's appends from the other messages on their lane.
const APPEND_LABEL: &str = "append";

const OTHER_HISTORY: &str = "the group was bootstrapped twice, and the member there is of the other history: \
    call `Host::remove` on the hosts of the later one";

/// The member to which an endpoint belongs.
pub(crate) trait Owner: Send + Sync {
    fn wake_for_pass(self: Arc<Self>);
    /// Reserves the keys of a snapshot with this descriptor, or returns `false` to refuse it. The call may block.
    fn admit_snapshot(&self, descriptor: Option<&[u8]>) -> bool;
    /// Whether `member` was removed, and is not an outgoing voter of a joint configuration (H4).
    fn is_gone(&self, member: u64) -> bool;
    /// The member's proof of commit, which covers its applied entries.
    fn proof(&self) -> Proof;
    /// Whether the member is in quarantine, or has applied all its entries that the proof covers. If not, it starts
    /// applying them.
    fn catch_up(&self, proof: &Proof) -> bool;
}

pub(crate) struct Endpoint {
    pub(super) group: u64,
    identity: Identity,
    pub(super) owner: Weak<dyn Owner>,
    pub(crate) descriptor: Arc<Descriptor>,
    /// The run id: a random number that identifies this start of the member.
    run: u64,
    pub(super) links: Arc<Links>,
    pub(super) clock: Clock,
    pub(crate) jobs: MemberJobs,
    /// `None` before the node has started, and once it has stopped. Never called with a lock held.
    handler: RwLock<Option<Arc<dyn Handler>>>,
    /// Whether `handler` is set. The router checks this flag for every message.
    is_running: AtomicBool,
    pub(super) sessions: Mutex<Sessions>,
    /// The turns to send appends that this member has or waits for, at most one for each follower.
    pub(super) tickets: Mutex<Vec<Arc<Ticket>>>,
    /// These two track changes to the sessions and the links: `periodic_work` since [`maintain`](Self::maintain) last
    /// ran, and `liveness` since the node last asked which peers are alive.
    pub(crate) periodic_work: Seen,
    pub(crate) liveness: Seen,
    pub(super) leadership: AtomicLeadership,
    pub(super) is_paused: AtomicBool,
    /// Whether the member is removed, and needs a majority to learn which of its entries are committed (H13).
    pub(crate) needs_votes: AtomicBool,
    /// The last peer that has answered this member with `Refusal::Removed`; 0 for none.
    removed_by: AtomicU64,
    /// The number of snapshots that were sent inline.
    pub(super) snapshots_sent: AtomicU64,
    /// Whether a job stores a snapshot that came inline.
    pub(super) is_storing: AtomicBool,
    pub(super) this: Weak<Self>,
}

/// The version of the links that a task has last seen; 0 if a session has changed since.
#[derive(Default)]
pub(crate) struct Seen(AtomicU64);

impl Endpoint {
    /// Returns whether anything has changed since `seen`, and marks the change as seen. The caller must then redo its
    /// work.
    pub(crate) fn take_change(&self, seen: &Seen) -> bool {
        let version = self.links.version();
        seen.0.load(Relaxed) != version && seen.0.swap(version, SeqCst) != version
    }

    /// Notes that a session has changed, so that the next pass looks at it.
    pub(super) fn touch(&self) {
        self.periodic_work.0.store(0, SeqCst);
        self.liveness.0.store(0, SeqCst);
    }

    pub(crate) fn new(
        group: u64,
        identity: Identity,
        owner: Weak<dyn Owner>,
        descriptor: Arc<Descriptor>,
        links: &Arc<Links>,
        clock: &Clock,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            group,
            identity,
            owner,
            descriptor,
            run: random_id(),
            links: Arc::clone(links),
            clock: Arc::clone(clock),
            jobs: MemberJobs::new(&links.jobs),
            handler: RwLock::default(),
            is_running: AtomicBool::new(false),
            sessions: Mutex::default(),
            tickets: Mutex::default(),
            periodic_work: Seen::default(),
            liveness: Seen::default(),
            leadership: AtomicLeadership::default(),
            is_paused: AtomicBool::new(false),
            needs_votes: AtomicBool::new(false),
            removed_by: AtomicU64::new(0),
            snapshots_sent: AtomicU64::new(0),
            is_storing: AtomicBool::new(false),
            this: this.clone(),
        })
    }

    pub(crate) fn start(&self, handler: Arc<dyn Handler>) {
        *self.handler.write() = Some(handler);
        self.is_running.store(true, SeqCst);
    }

    pub(super) const fn member(&self) -> u64 {
        self.identity.id
    }

    pub(crate) fn log_scope(&self) -> LogScope {
        LogScope::new(host_of(self.member()).into(), self.group)
    }

    pub(crate) fn timing(&self) -> Timing {
        self.links.timing
    }

    pub(crate) fn forward_backoff(&self, member: u64) -> Option<Arc<SharedBackoff>> {
        self.links.read(host_of(member), |link| Arc::clone(&link.forward_backoff))
    }

    pub(crate) fn question_link(&self, member: u64) -> Option<Arc<QuestionLink>> {
        self.links.read(host_of(member), |link| Arc::clone(&link.questions))
    }

    pub(super) fn is_running(&self) -> bool {
        self.is_running.load(SeqCst)
    }

    /// The last peer that has reported this member's removal.
    pub(crate) fn removed_by(&self) -> Option<u64> {
        Some(self.removed_by.load(Relaxed)).filter(|member| *member != 0)
    }

    /// The node's handler, unless the node is not running or the endpoint is paused.
    pub(super) fn handler(&self) -> Option<Arc<dyn Handler>> {
        self.handler.read().clone().filter(|_| !self.is_paused.load(Relaxed))
    }

    pub(super) fn message(&self, to: u64, session: u64, body: Body) -> HostMessage {
        let from = generation_of(self.member());
        let to = generation_of(to);
        HostMessage { group: self.group, from, to, session, payloads: 0, body: Some(body) }
    }

    /// Sends a `body` that the host itself has made, such as a hello, and that is not one of the node's messages.
    pub(super) fn send_message(&self, to: u64, session: u64, body: Body) {
        let message = self.message(to, session, body);
        self.links.push(host_of(to), (Lane::Message, Shed::Normal), &message, Vec::new());
        self.links.flush_unless_delayed();
    }

    /// Calls `change` on the session with `member`, which is created if necessary. `None` if there are too many
    /// sessions.
    pub(super) fn with_session<T>(
        &self,
        member: u64,
        change: impl FnOnce(&mut Session) -> T,
    ) -> Option<T> {
        let mut sessions = self.sessions.lock();
        let has_room = sessions.len() < MAX_SESSIONS || sessions.contains_key(&member);
        self.touch();
        has_room.then(|| change(sessions.entry(member).or_default()))
    }

    /// The id of the current session with `member`.
    fn admitted(&self, member: u64) -> Option<u64> {
        let mut sessions = self.sessions.lock();
        let handshake = sessions.handshake(member)?;
        self.links.read(host_of(member), |link| handshake.session(link))?
    }

    fn end_session(&self, member: u64) {
        if let Some(session) = self.sessions.lock().get_mut(&member) {
            session.refuse();
            self.touch();
        }
    }

    /// The session id for a message to `member`. If there is no session, the message counts as lost.
    pub(super) fn session_to(&self, member: u64) -> Option<u64> {
        let admitted = self.admitted(member);
        if admitted.is_some() {
            return admitted;
        }

        let needed_hello = self.with_session(member, |session| {
            session.has_dropped = true;
            std::mem::replace(&mut session.needs_hello, true)
        });
        if needed_hello == Some(false) {
            self.wake(); // the writer thread also sends messages, and no pass follows its sends
        }
        None
    }

    /// Whether a message from `member` belongs to the present session. If not, the next pass begins a handshake.
    pub(super) fn is_admitted(&self, member: u64, message_session: u64) -> bool {
        let is_admitted = self.admitted(member) == Some(message_session);
        if !is_admitted && self.links.contains(host_of(member)) {
            self.with_session(member, |session| session.needs_hello = true);
        }
        is_admitted
    }

    pub(super) fn wake(&self) {
        self.touch();
        if let Some(owner) = self.owner.upgrade() {
            owner.wake_for_pass();
        }
    }

    /// Sends the hellos that are due, and reports lost messages. Call it after a pass if there is a
    /// [change](Self::take_change). Returns when the next call is due even without a change.
    pub(crate) fn maintain(&self, now: Instant) -> Option<Instant> {
        let mut greeted = Vec::new();
        let mut lost = Vec::new();
        let mut overdue = Vec::new();
        let mut due = None;
        for (&member, session) in self.sessions.lock().iter_mut() {
            let link = self.links.get(host_of(member));
            let mut hello = None;
            if let Some(link) = &link {
                hello = session.next_hello(link, now, self.links.timing);
                if hello.is_some_and(|at| at <= now) {
                    session.hello_sent(link, now);
                    greeted.push(member);
                    hello = session.next_hello(link, now, self.links.timing);
                }
            }

            if session.take_loss(link.as_deref()) {
                lost.push(member);
            }
            overdue.extend(session.snapshot.take_if(|sent| sent.expire(link.as_deref(), now)));

            let outcome = session.snapshot.as_ref().map(|sent| sent.deadline);
            let slot = self.expire_idle_slot(session, now);
            due = [due, hello, outcome, slot].into_iter().flatten().min();
        }

        for sent in overdue {
            (sent.done)(Err(SnapshotSendError::NoAnswer));
        }

        if greeted.is_empty() && lost.is_empty() {
            return due;
        }
        let Some(handler) = self.handler() else { return due };
        for member in greeted {
            let mut greeting = self.greeting(&*handler, member);
            self.invite(&*handler, member, &mut greeting);
            self.send_message(member, self.run, Body::Hello(greeting));
        }
        for member in lost {
            handler.unreachable(member);
        }
        due
    }

    /// Turns a greeting into an invitation, by adding what the member's host needs to start the member. A founder is
    /// invited only if its group was made by `create_everywhere`.
    fn invite(&self, handler: &dyn Handler, member: u64, greeting: &mut Greeting) {
        let origin = self.descriptor.origin();
        let created = origin
            .as_ref()
            .and_then(|origin| origin.creation.as_ref())
            .map(|creation| creation.group);
        if generation_of(member) == 0 && created != Some(self.group) {
            return;
        }

        let is_renamed = origin.as_ref().is_some_and(|origin| origin.is_renamed);
        let members =
            if is_renamed { &mut greeting.renamed_members } else { &mut greeting.members };
        *members = handler.members().unwrap_or_default();
        greeting.descriptor = self.descriptor.at(u64::MAX).unwrap_or_default();
        greeting.origin = origin;
        greeting.proof = self.proof();
        greeting.needs_vote = self.needs_votes.load(Relaxed);
    }

    fn proof(&self) -> Option<Box<Proof>> {
        self.owner.upgrade().map(|owner| Box::new(owner.proof()))
    }

    /// Whether the member may discard its log: it has applied the entries that `proof` covers, or is in quarantine
    /// (H13).
    pub(super) fn catch_up(&self, proof: &Proof) -> bool {
        self.owner.upgrade().is_none_or(|owner| owner.catch_up(proof))
    }

    /// Repeats the invitation of `member` soon, because its host has deferred it.
    pub(crate) fn invite_soon(&self, member: u64) {
        if let Some(session) = self.sessions.lock().get_mut(&member) {
            session.hasten();
        }
        self.wake();
    }

    /// Asks all linked hosts whether this member was removed, because it may know none of the present members.
    pub(crate) fn query_removal(&self) {
        for host in self.links.linked().into_iter().filter(|_| !self.is_paused.load(Relaxed)) {
            self.send_message(host.into(), self.run, Body::RemovalQuery(self.identity.cluster));
        }
    }

    /// Answers a removal query: refuses the member `from` if it was removed from `cluster`. `run` is the sender's run
    /// id.
    pub(super) fn answer_removal_query(&self, from: u64, cluster: u64, run: u64) {
        self.wake_if_dormant(); // for the next query, since it may not have applied the removal yet
        if cluster == self.identity.cluster
            && self.handler().is_some()
            && self.owner.upgrade().is_some_and(|owner| owner.is_gone(from))
        {
            self.refuse(from, run, &Refusal::Removed);
        }
    }

    pub(crate) const fn cluster_id(&self) -> u64 {
        self.identity.cluster
    }

    /// The history that the running node knows to be committed.
    pub(crate) fn history(&self) -> Option<History> {
        let handler = self.handler.read().clone()?;
        Cluster::decode(&handler.members()?).ok()?.history()
    }

    fn refuse(&self, member: u64, run: u64, refusal: &Refusal) {
        let mut refused = Refused::from(refusal);
        if refused.is_removed {
            refused.history = self.history().map_or(0, |history| history.id);
            refused.proof = self.proof();
        }
        self.send_message(member, run, Body::Refused(refused));
    }

    /// Decodes a refusal. A removal counts only within its own history, because a group that was bootstrapped twice
    /// uses the same member ids in both histories (H12).
    fn read_refusal(&self, refused: Refused) -> Refusal {
        if refused.is_removed && self.history().is_some_and(|own| own.id != refused.history) {
            return Refusal::rejected(OTHER_HISTORY);
        }
        refused.into()
    }

    fn greeting(&self, handler: &dyn Handler, to: u64) -> Box<Greeting> {
        let Identity { cluster, incarnation, .. } = self.identity;
        let hello = handler.hello(to);
        let max_frame = self.max_frame() as u64;
        let run = self.run;
        Box::new(Greeting { run, cluster, incarnation, hello, max_frame, ..Greeting::default() })
    }

    /// Asks the node to admit a member, and tells the member if it is refused. Returns the session id.
    fn admit(&self, handler: &dyn Handler, from: u64, greeting: Greeting) -> Option<u64> {
        let link = self.links.get(host_of(from))?;
        let mut peer = PeerInfo::new(from, greeting.cluster);
        peer.incarnation = greeting.incarnation;
        peer.hello = greeting.hello;
        peer.max_frame = usize::try_from(greeting.max_frame).unwrap_or(usize::MAX);

        let checked = self.identity.check_dialler(peer.cluster, from, self.member()).map_err(
            |refusal| match refusal {
                Refusal::WrongCluster { .. } => Refusal::rejected(
                    "the group was bootstrapped with another list of hosts here, or from another backup",
                ),
                other => other,
            },
        );
        if let Err(refusal) = checked.and_then(|()| handler.admit(&peer)) {
            self.end_session(from);
            self.refuse(from, greeting.run, &refusal);
            return None;
        }

        let id = self.run ^ greeting.run;
        let now = (self.clock)();
        self.with_session(from, |session| session.admit(id, &link, now)).map(|()| id)
    }

    /// Ends the session with the member `from`, which has refused this one, and tells the node.
    fn take_refusal(&self, handler: &dyn Handler, from: u64, refused: Refused) {
        let refusal = self.read_refusal(refused);
        let is_removed = refusal == Refusal::Removed;

        let is_first =
            self.sessions.lock().get_mut(&from).is_some_and(|session| session.note_refusal());
        if is_first {
            let group = self.group;
            let host = host_of(from);
            let level = if is_removed { log::Level::Info } else { log::Level::Warn };
            log::log!(level, "host {host} refuses this host's member of group {group}: {refusal}");
        }

        if is_removed {
            self.removed_by.store(from, Relaxed);
        }
        handler.refused(from, &refusal);
    }

    /// Handles a message from the member `from`.
    pub(super) fn receive(
        &self,
        from: u64,
        lane: Lane,
        message: HostMessage,
        payloads: Vec<Bytes>,
    ) -> Result<(), FrameFault> {
        let Some(handler) = self.handler() else { return Ok(()) };
        let Some(body) = message.body else { return Ok(()) };

        match body {
            Body::Hello(greeting) => {
                if let Some(session) = self.admit(&*handler, from, *greeting) {
                    self.send_message(from, session, Body::Welcome(self.greeting(&*handler, from)));
                }
            }
            Body::Welcome(greeting) if message.session == self.run ^ greeting.run => {
                self.admit(&*handler, from, *greeting);
            }
            Body::Refused(refused) if message.session == self.run => {
                let proof = refused.proof.as_deref();
                if refused.is_removed && !proof.is_some_and(|proof| self.catch_up(proof)) {
                    return Ok(()); // the next hello or removal query is refused again
                }
                self.take_refusal(&*handler, from, refused);
            }
            Body::Welcome(_) | Body::Refused(_) => {} // for an earlier run
            Body::HostHeartbeat(_)
            | Body::RemovalQuery(_)
            | Body::LifecycleMessage(_)
            | Body::Rescue(_)
            | Body::Transfer(_) => {} // the router handles these
            _ if !self.is_admitted(from, message.session) => {}
            Body::Absent(()) => self.end_session(from),
            Body::Message(head) => return handler.receive(from, lane, head, payloads),
            Body::Snapshot(snapshot) => {
                self.store_inline(from, message.session, snapshot, payloads);
            }
            Body::SnapshotOutcome(outcome) => self.snapshot_ended(from, outcome),
        }

        self.wake(); // a session has begun, has ended, or is needed
        Ok(())
    }
}

impl Transport for Endpoint {
    fn send(&self, envelopes: Vec<Envelope>) {
        if self.is_paused.load(Relaxed) {
            return;
        }
        for Envelope { to, lane, label, shed, head, payloads } in envelopes {
            let Some(session) = self.session_to(to) else { continue };
            let message = HostMessage {
                payloads: payloads.len() as u32,
                ..self.message(to, session, Body::Message(head))
            };
            if label == APPEND_LABEL {
                self.links.push_replication(host_of(to), &message, payloads);
            } else {
                self.links.push(host_of(to), (lane, shed), &message, payloads);
            }
        }
        self.links.flush_unless_delayed();
    }

    fn send_snapshot(
        &self,
        envelope: SnapshotEnvelope,
        content: Box<dyn Read + Send>,
        done: SnapshotDone,
    ) {
        if self.is_paused.load(Relaxed) {
            return done(Err(SnapshotSendError::Paused));
        }

        let scope = self.log_scope();
        let done = Box::new(move |outcome| {
            let _scope = scope.enter(); // on a thread of the transport
            done(outcome);
        });
        self.begin_snapshot(envelope, content, done);
    }

    fn add_peer(&self, id: u64, _: &[String]) -> Result<(), PeerError> {
        self.sessions.lock().entry(id).or_default().is_peer = true;
        self.touch();
        Ok(())
    }

    /// Refuses members that no host would start.
    fn check_urls(&self, id: u64, urls: &[String]) -> Result<(), PeerError> {
        if generation_of(id) > 0 && has_own_urls(id, urls) {
            return Ok(());
        }
        let reason = "members of a host's group are added by `Host::add_member`, and have no URLs of their own";
        Err(PeerError::BadUrl { url: urls.join(","), reason })
    }

    fn update_peer(&self, id: u64, urls: &[String]) -> Result<(), PeerError> {
        self.add_peer(id, urls)
    }

    fn remove_peer(&self, id: u64) {
        let session = self.sessions.lock().remove(&id);
        self.touch();
        let Some(session) = session else { return };
        self.withdraw(id, &session);
        if let Some(sent) = session.snapshot {
            (sent.done)(Err(SnapshotSendError::PeerRemoved));
        }
    }

    fn max_frame(&self) -> usize {
        self.links.max_message()
    }

    fn active_since(&self, id: u64) -> Option<Instant> {
        let link = self.links.get(host_of(id))?;
        let since = self.sessions.lock().get(&id)?.admitted(&link)?.since;
        Some(self.links.transport.active_since(host_of(id).into())?.max(since))
    }

    fn pause(&self) {
        self.is_paused.store(true, Relaxed);
        self.wake();
    }

    fn resume(&self) {
        self.is_paused.store(false, Relaxed);
        self.wake();
    }

    fn stop(&self) {
        self.is_running.store(false, SeqCst);
        let handler = self.handler.write().take();
        let sessions = std::mem::take(&mut **self.sessions.lock());
        for (member, session) in &sessions {
            self.withdraw(*member, session);
        }
        for sent in sessions.into_values().filter_map(|session| session.snapshot) {
            (sent.done)(Err(SnapshotSendError::Stopped));
        }
        drop(handler);
    }

    /// Empty, because only the host's transport keeps counters.
    fn stats(&self) -> Stats {
        Stats::default()
    }
}
