//! A member's snapshots. Large ones take turns on the transport's connection for snapshots. Small ones are sent inline,
//! in one message each, so that they wait neither for a large one nor for a connection.

use std::io::{self, Read};
use std::sync::atomic::Ordering::{AcqRel, Relaxed, Release};
use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_host_core::members::host_of;
use oarlock_host_core::proof::Proof;
use oarlock_raftnode::hosted::JobKind;
use oarlock_raftnode::storage::SnapshotHead;
use oarlock_raftnode::transport::{
    Refusal, SnapshotDone, SnapshotEnvelope, SnapshotSendError, Transport,
};
use oarlock_raftnode::wire::decode_snapshot;
use prost::Message;

use super::endpoint::Endpoint;
use super::links::Link;
use super::message::{Body, HostMessage, Snapshot, SnapshotOutcome};
use super::send_budget::MAX_BYTES;
use super::session::{SentSnapshot, Session};

/// The maximum bytes of an inline snapshot, with its head.
const MAX_INLINE_BYTES: u64 = 64 << 10;
/// How long the sender waits for the outcome of an inline snapshot on a quiet link. The message or its answer may be
/// lost.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(5);
/// The bytes that may have left the transport's queue without having arrived: Linux's largest send buffer by default.
const SEND_BUFFER_BYTES: usize = 4 << 20;
/// The maximum number of snapshots that are being taken for one host, or wait to be sent to it. Each snapshot holds a
/// `SnapshotView` at first, and a file later.
const SLOTS: usize = 16;
/// The lower limit for learners. It leaves slots for voters, whose groups are short of a copy.
const LEARNER_SLOTS: usize = 12;
/// In election timeouts: how long a slot lasts while no snapshot is being written, and how long its group must then
/// wait for another. So a state machine that hangs or fails does not block other groups.
const SLOT_TIMEOUTS: (u32, u32) = (3, 10);

impl SentSnapshot {
    fn new(number: u64, link: &Link, now: Instant, done: SnapshotDone) -> Self {
        let backlog = link.backlog.lock();
        Self {
            number,
            deadline: now + OUTCOME_TIMEOUT,
            done,
            losses: link.losses.load(Relaxed),
            answers: backlog.answers,
            pushed: backlog.totals.pushed,
        }
    }

    /// Extends the deadline if the message may still wait behind others (H28). Returns whether the deadline has passed.
    pub(super) fn expire(&mut self, link: Option<&Link>, now: Instant) -> bool {
        // After a reported loss, the message may be gone, so its deadline is no longer extended.
        if let Some(link) = link.filter(|link| link.losses.load(Relaxed) == self.losses) {
            let backlog = link.backlog.lock();
            // While its content is read, a budget of appends or a round of snapshots may get ahead of the message.
            let is_overtaken = backlog.answers > self.answers + 2 * SLOTS as u64
                || backlog.totals.drained > self.pushed + (MAX_BYTES + SEND_BUFFER_BYTES) as u64;
            if let Some(busy_at) = backlog.busy_at.filter(|_| !is_overtaken) {
                self.deadline = self.deadline.max(busy_at + OUTCOME_TIMEOUT);
            }
        }
        self.deadline <= now
    }
}

impl Endpoint {
    /// Acquires a snapshot slot for `member`. Returns whether the member's session now holds a slot.
    pub(crate) fn take_snapshot_slot(&self, member: u64) -> bool {
        let Some(link) = self.links.get(host_of(member)) else { return false };
        let now = (self.clock)();
        let has_slot = self.with_session(member, |session| {
            if session.slot.is_none()
                && session.slot_time.is_none_or(|barred_until| barred_until <= now)
            {
                let limit = if session.is_voter { SLOTS } else { LEARNER_SLOTS };
                session.slot = link.snapshot_slots.try_acquire(limit);
                session.slot_time = session.slot.as_ref().map(|_| now);
            }
            session.slot.is_some()
        });
        has_slot == Some(true)
    }

    /// Releases the session's snapshot slot if it has been idle for too long. Returns when to call this again.
    pub(super) fn expire_idle_slot(&self, session: &mut Session, now: Instant) -> Option<Instant> {
        let used = session.slot.as_ref().and(session.slot_time.as_mut())?;
        if !self.jobs.is_idle() {
            *used = now;
        }

        let timeout = self.links.timing.election_timeout();
        let expires = *used + timeout * SLOT_TIMEOUTS.0;
        if now < expires {
            return Some(expires);
        }
        session.slot = None;
        session.slot_time = Some(now + timeout * SLOT_TIMEOUTS.1);
        None
    }

    pub(super) fn begin_snapshot(
        &self,
        envelope: SnapshotEnvelope,
        content: Box<dyn Read + Send>,
        done: SnapshotDone,
    ) {
        let SnapshotEnvelope { to, head, len } = envelope;
        let (Some(session), Some(link)) = (self.session_to(to), self.links.get(host_of(to))) else {
            let source = io::ErrorKind::NotConnected.into();
            return done(Err(SnapshotSendError::Unreachable { id: to, source }));
        };

        let slot = self.sessions.lock().get_mut(&to).and_then(|session| session.slot.take());
        let done: SnapshotDone = Box::new(move |outcome| {
            drop(slot);
            done(outcome);
        });

        let bytes = len.saturating_add(head.len() as u64);
        let number = self.snapshots_sent.fetch_add(1, Relaxed);
        let index = decode_snapshot(head.clone())
            .map_or(0, |message| message.get_snapshot().get_metadata().index);
        let descriptor = self.descriptor.at(index);
        let message =
            self.message(to, session, Body::Snapshot(Snapshot { number, head, descriptor }));

        if bytes > MAX_INLINE_BYTES.min(self.max_frame() as u64 / 2) {
            let envelope = SnapshotEnvelope::new(host_of(to).into(), message.encode_to_vec(), len);
            let is_for_voter =
                self.sessions.lock().get(&to).is_some_and(|session| session.is_voter);
            return self.links.queue_snapshot(link, is_for_voter, (envelope, content, done));
        }

        let sent = SentSnapshot::new(number, &link, (self.clock)(), done);
        let earlier = self.sessions.lock().entry(to).or_default().snapshot.replace(Box::new(sent));
        self.touch();
        if let Some(sent) = earlier {
            (sent.done)(Err(SnapshotSendError::NoAnswer));
        }

        let Some(this) = self.this.upgrade() else { return };
        let charge = link.budget.charge(bytes as usize);
        self.jobs.spawn(JobKind::Read, move || {
            let mut read = Vec::with_capacity(len as usize);
            // Read one byte more than declared, so that the end of the content is verified, and longer content is
            // refused.
            if let Err(error) = content.take(len + 1).read_to_end(&mut read) {
                return this.finish_snapshot(to, number, Err(SnapshotSendError::Content(error)));
            }
            let message = HostMessage { payloads: 1, ..message };
            this.links.push_replication(host_of(to), &message, vec![read.into()]);
            drop(charge);
            this.links.flush_unless_delayed();
        });
    }

    pub(super) fn snapshot_ended(
        &self,
        from: u64,
        SnapshotOutcome { number, refused }: SnapshotOutcome,
    ) {
        let outcome =
            refused.map_or(Ok(()), |refused| Err(SnapshotSendError::Refused(refused.into())));
        let now = (self.clock)();
        self.links.read(host_of(from), |link| {
            let mut backlog = link.backlog.lock();
            backlog.answers += 1;
            backlog.busy_at = Some(now);
        });
        self.finish_snapshot(from, number, outcome);
    }

    fn finish_snapshot(&self, to: u64, number: u64, outcome: Result<(), SnapshotSendError>) {
        let mut sessions = self.sessions.lock();
        let sent = sessions
            .get_mut(&to)
            .and_then(|session| session.snapshot.take_if(|sent| sent.number == number));
        drop(sessions);
        if let Some(sent) = sent {
            (sent.done)(outcome);
        }
    }

    /// Stores a snapshot that came inline, in a job, and answers with the outcome.
    pub(super) fn store_inline(
        &self,
        from: u64,
        session: u64,
        snapshot: Snapshot,
        payloads: Vec<Bytes>,
    ) {
        let number = snapshot.number;
        let Some(this) = self.this.upgrade() else { return };
        let Some(content) = payloads.into_iter().next() else { return };

        let was_storing = self.is_storing.swap(true, AcqRel);
        if was_storing {
            return self.send_outcome(from, session, number, Err(Refusal::Busy));
        }

        self.jobs.spawn(JobKind::Read, move || {
            let outcome =
                this.store(from, session, snapshot, content.len() as u64, &mut &content[..]);
            this.is_storing.store(false, Release);
            this.send_outcome(from, session, number, outcome);
        });
    }

    fn send_outcome(&self, to: u64, session: u64, number: u64, outcome: Result<(), Refusal>) {
        let refused = outcome.err().map(|refusal| (&refusal).into());
        self.send_message(to, session, Body::SnapshotOutcome(SnapshotOutcome { number, refused }));
    }

    /// Passes a snapshot to the node, and blocks until the node has stored or refused it.
    pub(super) fn store(
        &self,
        from: u64,
        session: u64,
        Snapshot { head, descriptor, .. }: Snapshot,
        len: u64,
        content: &mut dyn Read,
    ) -> Result<(), Refusal> {
        let _job = self.jobs.enter(); // before the handler check, so that no job starts on a finished member
        let handler = self.handler().ok_or(Refusal::Stopping)?;
        if !self.is_admitted(from, session) {
            return Err(Refusal::UnknownMember);
        }
        if !self.owner.upgrade().is_some_and(|owner| owner.admit_snapshot(descriptor.as_deref())) {
            return Err(Refusal::rejected(
                "the group has forked since, or this host's state machines do not accept it yet",
            ));
        }

        self.apply_during_transfer(head.clone());
        handler.receive_snapshot(from, head, len, content)
    }

    /// Commits the member's entries that the snapshot with this `head` contains. The node applies them before it
    /// accepts the snapshot (H13). If applying began only after the transfer, the snapshot would be refused and sent
    /// again.
    fn apply_during_transfer(&self, head: Bytes) {
        let Ok(message) = decode_snapshot(head) else { return };
        let announced = SnapshotHead::parse_announcement(message.get_snapshot().data.clone());
        if let Ok((head, _)) = announced
            && let Some(history) = head.cluster.history().filter(|id| Some(*id) == self.history())
        {
            self.catch_up(&Proof::new(history.id, head.term_ends()));
        }
    }
}
