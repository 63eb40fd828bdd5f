//! The asking side of `ask_leader`: keeps this node's questions until the leader's application answers them (O33).
//!
//! The caller's thread sends a question as soon as a leader is known. The node thread sends it again when another
//! member leads, or when no answer has come for a while, because a lane may lose it without notice. Whether a lost
//! question had arrived is never certain, so owners may see a question more than once.
//!
//! The leader answers each copy in full, so all questions share one timeout, which backs off (O54).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_core::driver::RetryTimeout;
use oarlock_core::{AskError, Busy};
use oarlock_wire::{self as wire, AnswerFrame, QuestionFrame, QuestionId, Unanswered};
use parking_lot::Mutex;

use super::NodeState;
use crate::driver::question_allowance::MAX_SMALL_BYTES;
use crate::driver::question_link::QuestionLink;
use crate::driver::runtime::Work;
use crate::log;
use crate::waiter::{Pending, Resolver, pending};

/// The limit of the questions that wait, in bytes. A single one may be larger.
pub(crate) const MAX_BYTES: usize = 16 << 20;

/// How often deadlines and missing answers are looked for.
pub(crate) const DEADLINE_GRAIN: Duration = Duration::from_millis(50);

/// The shortest time without an answer after which a question is sent again.
const MIN_RESEND_INTERVAL: Duration = Duration::from_millis(100);

/// The questions that wait for an answer.
#[derive(Debug)]
pub(crate) struct OutgoingQuestions {
    table: Mutex<QuestionTable>,
    /// Whether there are any, so that the node thread need not take the lock.
    any: AtomicBool,
}

#[derive(Debug)]
struct QuestionTable {
    last: u64,
    waiting: BTreeMap<u64, PendingQuestion>,
    bytes: usize,
    closed: bool,
    timeout: RetryTimeout,
    /// Where questions were sent last.
    route: Route,
    /// When a question last left the table.
    last_ended: Option<Instant>,
    /// When an answer last came that was large, or whose question was.
    last_large: Option<Instant>,
}

#[derive(Debug)]
struct PendingQuestion {
    data: Bytes,
    resolver: Resolver<Bytes, AskError>,
    deadline: Instant,
    sent: Option<LastAttempt>,
}

/// A leader, its term, and the number of connections that have been made with it.
#[derive(Clone, Copy, Debug, Default)]
struct Route {
    leader: u64,
    term: u64,
    connections: u64,
}

/// The last copy of a question, which went to the leader of the table's route.
#[derive(Clone, Copy, Debug)]
struct LastAttempt {
    at: Instant,
    is_first: bool,
    /// When to send the next copy even during a backoff, because this one was refused or is probably lost.
    repeat_at: Option<Instant>,
}

impl QuestionTable {
    /// Whether another question of `len` bytes may wait, if at most `max` questions may.
    fn check_room(&self, len: usize, max: usize) -> Result<(), AskError> {
        if self.closed {
            return Err(AskError::Stopped);
        }
        let exceeds_bytes = !self.waiting.is_empty() && self.bytes + len > MAX_BYTES;
        if self.waiting.len() >= max || exceeds_bytes {
            return Err(AskError::Busy(Busy::Requests));
        }
        Ok(())
    }

    fn take(&mut self, sequence: u64, now: Instant) -> Option<PendingQuestion> {
        let waiting = self.waiting.remove(&sequence)?;
        self.bytes -= waiting.data.len();
        self.last_ended = Some(now);
        Some(waiting)
    }

    /// Removes the questions whose deadline has passed, or whose caller has gone, from the sequence number `first`
    /// on. Returns them with the reason.
    fn expire(
        &mut self,
        first: u64,
        now: Instant,
        leader: u64,
    ) -> Vec<(PendingQuestion, AskError)> {
        let over = self
            .waiting
            .range(first..)
            .filter(|(_, waiting)| waiting.deadline <= now || !waiting.resolver.is_awaited());
        let sequences: Vec<u64> = over.map(|(sequence, _)| *sequence).collect();

        let mut expired = Vec::new();
        for sequence in sequences {
            let Some(waiting) = self.take(sequence, now) else { continue };
            let was_asked = waiting.sent.is_some() || leader != 0;
            let error = if was_asked { AskError::TimedOut } else { AskError::NoLeader };
            expired.push((waiting, error));
        }
        expired
    }

    /// Starts afresh with a new leader or term. After a reconnection, schedules one more copy of each question.
    fn follow(&mut self, route: Route, now: Instant) {
        let before = std::mem::replace(&mut self.route, route);
        if (before.leader, before.term) != (route.leader, route.term) {
            self.timeout.reset();
            for waiting in self.waiting.values_mut() {
                waiting.sent = None;
            }
        } else if before.connections != route.connections {
            for sent in self.waiting.values_mut().filter_map(|waiting| waiting.sent.as_mut()) {
                sent.repeat_at.get_or_insert(now + self.timeout.base());
            }
        }
    }

    /// Marks the questions from `first` on that have to be sent to this leader now, and returns them.
    fn due(
        &mut self,
        first: u64,
        route: Route,
        link: Option<&QuestionLink>,
        now: Instant,
    ) -> Vec<(u64, Bytes)> {
        self.follow(route, now);
        if let Some(shared) = link.and_then(|link| link.backoff.min_timeout(now)) {
            self.raise_timeout(shared);
        }

        let mut due = Vec::new();
        let mut has_timed_out = false;
        for (sequence, waiting) in self.waiting.range_mut(first..) {
            if let Some(sent) = waiting.sent {
                if now < sent.repeat_at.unwrap_or(sent.at + self.timeout.get()) {
                    continue;
                }
                has_timed_out |= sent.repeat_at.is_none();
            }
            let is_first = waiting.sent.is_none();
            waiting.sent = Some(LastAttempt { at: now, is_first, repeat_at: None });
            due.push((*sequence, waiting.data.clone()));
        }

        if has_timed_out {
            self.timeout.back_off();
            if let Some(link) = link {
                link.backoff.note(self.timeout, now);
            }
        }
        due
    }

    /// Adapts the timeout to an answer of the leader, whose question may have ended already.
    ///
    /// Small answers overtake large ones, and say nothing about their lane. So an answer lowers the timeout only if no
    /// earlier question waits, and a small one only if no large one has come for a while.
    fn measure(&mut self, sequence: u64, answer_bytes: usize, now: Instant) {
        let waiting = self.waiting.get(&sequence);
        let question_bytes = waiting.map_or(0, |waiting| waiting.data.len());
        let is_large = question_bytes.max(answer_bytes) > MAX_SMALL_BYTES;
        if is_large {
            self.last_large = Some(now);
        }

        let sent = waiting.and_then(|waiting| waiting.sent);
        let Some(sent) = sent.filter(|sent| sent.is_first) else { return };
        if self.waiting.range(..sequence).next().is_none() {
            match self.last_large.filter(|_| !is_large) {
                Some(large) => self.timeout.note_idle(now.saturating_duration_since(large)),
                None => self.timeout.reset(),
            }
        }

        let mut sampled = self.timeout;
        sampled.sample(now.saturating_duration_since(sent.at));
        self.raise_timeout(sampled);
    }

    fn raise_timeout(&mut self, timeout: RetryTimeout) {
        if timeout.get() > self.timeout.get() {
            self.timeout = timeout;
        }
    }

    /// Schedules one more copy of a question that the leader has refused, because it did not lead.
    fn repeat_soon(&mut self, sequence: u64) {
        if let Some(PendingQuestion { sent: Some(sent), .. }) = self.waiting.get_mut(&sequence) {
            sent.repeat_at = Some(sent.at + self.timeout.base());
        }
    }
}

impl OutgoingQuestions {
    pub(crate) fn new(election_timeout: Duration) -> Self {
        let table = QuestionTable {
            last: 0,
            waiting: BTreeMap::new(),
            bytes: 0,
            closed: false,
            timeout: RetryTimeout::new((election_timeout / 2).max(MIN_RESEND_INTERVAL)),
            route: Route::default(),
            last_ended: None,
            last_large: None,
        };
        Self { table: Mutex::new(table), any: AtomicBool::new(false) }
    }

    /// Whether questions wait.
    pub(crate) fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    /// Returns the sequence number of the question, unless it is refused.
    fn register(
        &self,
        data: Bytes,
        now: Instant,
        deadline: Instant,
        max: usize,
        resolver: Resolver<Bytes, AskError>,
    ) -> Option<u64> {
        let mut table = self.table.lock();
        if let Err(error) = table.check_room(data.len(), max) {
            drop(table);
            resolver.resolve(Err(error));
            return None;
        }

        if let Some(ended) = table.last_ended.filter(|_| table.waiting.is_empty()) {
            table.timeout.note_idle(now.saturating_duration_since(ended));
        }

        table.last += 1;
        let sequence = table.last;
        table.bytes += data.len();
        let waiting = PendingQuestion { data, resolver, deadline, sent: None };
        table.waiting.insert(sequence, waiting);
        self.any.store(true, Ordering::Relaxed);
        Some(sequence)
    }

    /// Refuses the questions that wait, and all later ones.
    pub(crate) fn close(&self) {
        let waiting = {
            let mut table = self.table.lock();
            table.closed = true;
            std::mem::take(&mut table.waiting)
        };
        for PendingQuestion { resolver, .. } in waiting.into_values() {
            resolver.resolve(Err(AskError::Stopped));
        }
    }

    /// An answer of member `from`. A refusal counts only if it comes from the leader that was asked last.
    fn answered(&self, from: u64, sequence: u64, answer: Result<Bytes, Unanswered>, now: Instant) {
        let waiting = {
            let mut table = self.table.lock();
            let is_from_leader = from == table.route.leader;
            match &answer {
                Ok(data) if is_from_leader => table.measure(sequence, data.len(), now),
                Err(_) if !is_from_leader => return,
                Err(Unanswered::NotLeader) => return table.repeat_soon(sequence),
                _ => {}
            }
            table.take(sequence, now)
        };

        let answer = answer.map_err(|reason| match reason {
            Unanswered::Busy => AskError::Busy(Busy::Leader),
            Unanswered::TooLarge => AskError::TooLargeForLeader,
            _ => AskError::Unanswered { leader: from },
        });
        if let Some(PendingQuestion { resolver, .. }) = waiting {
            resolver.resolve(answer);
        }
    }
}

impl NodeState {
    /// Asks the leader's owner.
    pub(crate) fn ask(
        self: &std::sync::Arc<Self>,
        data: Bytes,
        deadline: Instant,
    ) -> Pending<Bytes, AskError> {
        let max = self.config.max_request_bytes;
        if data.len() > max {
            return Pending::ready(Err(AskError::TooLarge { bytes: data.len(), max }));
        }

        let (resolver, pending) = pending();
        let now = self.now();
        let most = self.config.max_waiting_proposals;
        if let Some(sequence) = self.questions.register(data, now, deadline, most, resolver) {
            self.send_questions_from(sequence, now); // the node thread sees to the earlier ones
        }
        self.runtime.wake(Work::Pass); // a node that sleeps would not repeat the question, or end it
        pending.by(deadline)
    }

    /// Sends the questions that this leader has not been asked yet, or has not answered for too long, and ends the
    /// expired ones.
    pub(crate) fn send_due_questions(self: &std::sync::Arc<Self>, now: Instant) {
        self.send_questions_from(0, now);
    }

    fn send_questions_from(self: &std::sync::Arc<Self>, first: u64, now: Instant) {
        let (leader, term) =
            self.read(|published| (published.vitals.leader, published.vitals.term));
        let is_reachable = leader == self.id || self.links.handshakes(leader) > 0;
        let link = self.runtime.question_link(leader);
        let route = Route { leader, term, connections: self.connections(leader) };

        let (over, due) = {
            let mut table = self.questions.table.lock();
            let over = table.expire(first, now, leader);
            let due = if is_reachable {
                table.due(first, route, link.as_deref(), now)
            } else {
                Vec::new()
            };
            self.questions.any.store(!table.waiting.is_empty(), Ordering::Relaxed);
            (over, due)
        };

        for (PendingQuestion { resolver, .. }, error) in over {
            resolver.resolve(Err(error));
        }

        for (sequence, data) in due {
            let question = QuestionFrame::new(QuestionId::new(self.start_nonce, sequence), data);
            if leader == self.id {
                self.question_arrived(self.id, question);
            } else {
                self.send_frame(wire::encode_question(leader, &question));
            }
        }
    }

    /// A member has answered a question of this node.
    pub(crate) fn question_answered(&self, from: u64, AnswerFrame { id, answer, .. }: AnswerFrame) {
        if id.start_nonce == self.start_nonce {
            self.questions.answered(from, id.sequence, answer, self.now());
        }
    }

    /// Sends a question or an answer, on the message lane if the allowance covers it (O55).
    pub(crate) fn send_frame(&self, frame: Result<oarlock_transport::Envelope, wire::WireError>) {
        let mut envelope = match frame {
            Ok(envelope) => envelope,
            Err(error) => {
                log::error!("a question or an answer cannot be sent: {error}");
                return;
            }
        };
        let Some(transport) = self.transport.get() else {
            return; // the node is still starting: as if the network had lost it
        };

        let to = envelope.to;
        let len = envelope.content_len();
        envelope.lane = match self.runtime.question_link(to) {
            Some(link) => link.allowance.take_lane(len),
            None => self.links.take_lane(to, len),
        };
        transport.send(vec![envelope]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_that_wait_are_bounded() {
        let questions = OutgoingQuestions::new(Duration::from_secs(1));
        let now = Instant::now();
        let later = now + Duration::from_mins(1);
        let ask = |bytes: usize| {
            let (resolver, answer) = pending();
            questions.register(vec![0; bytes].into(), now, later, 3, resolver);
            answer
        };
        let busy = Err(AskError::Busy(Busy::Requests));
        let large = ask(MAX_BYTES + 1); // a single one may exceed the limit
        assert_eq!(ask(1).wait(), busy);

        questions.table.lock().take(1, now);
        assert!(large.is_ready(), "it was dropped");
        let waiting = [ask(MAX_BYTES - 1), ask(1), ask(0)];
        assert_eq!(ask(0).wait(), busy, "three wait");
        assert!(waiting.iter().all(|answer| !answer.is_ready()));
        questions.close();
        assert!(waiting.into_iter().all(|answer| answer.wait() == Err(AskError::Stopped)));
        assert_eq!(ask(0).wait(), Err(AskError::Stopped));
    }

    /// A question is sent to each leader once, and again when its answer takes long.
    #[test]
    fn a_question_is_sent_again_to_a_new_leader_or_after_a_while() {
        let questions = OutgoingQuestions::new(Duration::from_secs(2));
        let (now, resend_interval) = (Instant::now(), Duration::from_secs(1));
        let (resolver, answer) = pending();
        questions.register("?".into(), now, now + 9 * resend_interval, 3, resolver);
        let due = |leader, term, seconds| {
            let now = now + Duration::from_secs(seconds);
            questions.table.lock().due(0, Route { leader, term, connections: 0 }, None, now).len()
        };
        assert_eq!([due(2, 5, 0), due(2, 5, 0), due(2, 5, 1), due(2, 5, 1)], [1, 0, 1, 0]);
        assert_eq!([due(3, 6, 1), due(3, 6, 1)], [1, 0]);
        questions.answered(2, 1, Err(Unanswered::ByOwner), now);
        questions.answered(3, 1, Err(Unanswered::NotLeader), now);
        assert!(!answer.is_ready(), "a member that no longer leads, or does not lead yet");
        questions.answered(2, 1, Ok("!".into()), now);
        assert_eq!(answer.wait(), Ok("!".into()), "it led when it was asked");
    }
}
