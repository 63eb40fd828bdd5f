//! The leader's side of `ask_leader`: passes the members' questions to the application, which owns the node (O33).

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::channel;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use bytes::Bytes;
use oarlock_core::Role;
use oarlock_core::util::hex::Hex;
use oarlock_wire::{self as wire, AnswerFrame, QuestionFrame, QuestionId, Unanswered};
use parking_lot::Mutex;

use super::NodeState;
use super::questions::MAX_BYTES;
use crate::driver::runtime::{JobKind, Runtime};
use crate::log;

/// Answers the questions that members ask the leader: see
/// [`NodeBuilder::answer_questions`](crate::NodeBuilder::answer_questions).
pub(crate) type Answerer = Box<dyn Fn(Question) + Send + Sync>;

/// A question of a member's owner to the owner of the leader: see
/// [`NodeHandle::ask_leader`](crate::NodeHandle::ask_leader).
#[derive(Debug)]
#[non_exhaustive]
#[must_use = "dropped, it says that the question was not answered"]
pub struct Question {
    /// The member that asks. It may be this one.
    pub from: u64,
    /// The question, as it was given to `ask_leader`.
    pub data: Bytes,
    /// Sends the answer to the member that asks.
    pub reply: Reply,
}

/// The handle by which a [`Question`] is answered, on any thread and at any time. If it is dropped, the asking member
/// is told that the question was not answered. Answer or drop each one: the number of questions that wait for the
/// service is limited.
#[must_use = "dropped, it says that the question was not answered"]
pub struct Reply {
    /// `None` once answered.
    shared: Option<Weak<NodeState>>,
    to: u64,
    id: QuestionId,
}

impl Reply {
    /// Answers the question. An answer larger than [`Config::max_request_bytes`](crate::Config::max_request_bytes) is
    /// not sent; the asking member is told so.
    pub fn answer(mut self, answer: impl Into<Bytes>) {
        self.send(Ok(answer.into()));
    }

    fn send(&mut self, answer: Result<Bytes, Unanswered>) {
        if let Some(shared) = self.shared.take().and_then(|shared| shared.upgrade()) {
            shared.answers.forget(self.to, self.id);
            shared.answer(self.to, self.id, answer);
        }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        self.send(Err(Unanswered::ByOwner));
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reply").field("to", &Hex(self.to)).finish_non_exhaustive()
    }
}

/// The questions that the owner has not answered yet.
#[derive(Default)]
pub(crate) struct IncomingQuestions(Mutex<OpenQuestions>);

#[derive(Default)]
struct OpenQuestions {
    /// Their sizes, by member and id. If one of them arrives again, the owner does not get it a second time.
    questions: BTreeMap<(u64, QuestionId), usize>,
    bytes: usize,
    /// Passes a question to the owner, without waiting; `None` if the owner answers none, or the node has ended.
    owner: Option<Arc<dyn Fn(Question) + Send + Sync>>,
}

impl OpenQuestions {
    /// Whether another question of `len` bytes would exceed a limit. A single one may be larger than [`MAX_BYTES`].
    fn is_full(&self, len: usize, max_questions: usize) -> bool {
        let exceeds_bytes = !self.questions.is_empty() && self.bytes + len > MAX_BYTES;
        self.questions.len() >= max_questions || exceeds_bytes
    }
}

impl IncomingQuestions {
    /// Starts the thread that calls the owner.
    pub(crate) fn start(&self, answerer: Answerer) -> std::io::Result<JoinHandle<()>> {
        let (sender, questions) = channel();
        let thread =
            std::thread::Builder::new().name("oarlock-answers".into()).spawn(move || {
                for question in questions.iter() {
                    ask_owner(&answerer, question);
                }
            })?;
        self.0.lock().owner = Some(Arc::new(move |question| drop(sender.send(question))));
        Ok(thread)
    }

    /// Calls the owner in one job at a time, so that an owner that blocks holds one thread.
    pub(crate) fn start_hosted(&self, answerer: Answerer, runtime: Arc<dyn Runtime>) {
        let hosted = Arc::new(HostedAnswerer { answerer, waiting: Mutex::new(None) });
        self.0.lock().owner = Some(Arc::new(move |question| hosted.submit(&*runtime, question)));
    }

    fn forget(&self, from: u64, id: QuestionId) {
        let mut open = self.0.lock();
        if let Some(bytes) = open.questions.remove(&(from, id)) {
            open.bytes -= bytes;
        }
    }

    /// The node has ended: the thread ends when the owner has seen the questions that wait.
    pub(crate) fn close(&self) {
        self.0.lock().owner = None;
    }
}

/// The owner of a hosted node, and the queue of its questions.
struct HostedAnswerer {
    answerer: Answerer,
    /// The questions that the job has yet to take; `None` while there is no job.
    waiting: Mutex<Option<VecDeque<Question>>>,
}

impl HostedAnswerer {
    /// Queues a question, and starts the job unless it runs.
    fn submit(self: &Arc<Self>, runtime: &dyn Runtime, question: Question) {
        let mut waiting = self.waiting.lock();
        let has_job = waiting.is_some();
        waiting.get_or_insert_default().push_back(question);
        drop(waiting);
        if has_job {
            return;
        }

        let hosted = Arc::clone(self);
        let spawned = runtime.spawn(JobKind::Question, Box::new(move || hosted.run()));
        if spawned.is_err() {
            let refused = self.waiting.lock().take();
            drop(refused); // without the lock, because each sends its refusal
        }
    }

    fn run(&self) {
        while let Some(question) = self.next_question() {
            ask_owner(&self.answerer, question);
        }
    }

    /// Takes the next question. If there is none, the job counts as ended.
    fn next_question(&self) -> Option<Question> {
        let mut waiting = self.waiting.lock();
        waiting.take_if(|waiting| waiting.is_empty());
        waiting.as_mut()?.pop_front()
    }
}

fn ask_owner(answerer: &Answerer, question: Question) {
    let from = question.from;
    if catch_unwind(AssertUnwindSafe(|| answerer(question))).is_err() {
        log::error!(
            "the service panicked over a question of member {from:x}, which has no answer now"
        );
    }
}

impl NodeState {
    /// Handles a question that a member has sent to the leader.
    pub(crate) fn question_arrived(self: &Arc<Self>, from: u64, question: QuestionFrame) {
        let QuestionFrame { id, data, .. } = question;
        let (leads, is_member) = self.read(|published| {
            (published.vitals.role == Role::Leader, published.cluster.member(from).is_some())
        });

        let mut open = self.answers.0.lock();
        if open.questions.contains_key(&(from, id)) {
            return; // its answer is still to come
        }

        let refusal = match &open.owner {
            _ if !leads => Unanswered::NotLeader,
            None => Unanswered::ByOwner,
            Some(_) if data.len() > self.config.max_request_bytes => Unanswered::TooLarge,
            Some(_) if !is_member => Unanswered::ByOwner,
            Some(_) if open.is_full(data.len(), self.config.max_waiting_proposals) => {
                Unanswered::Busy
            }
            Some(owner) => {
                let owner = Arc::clone(owner);
                open.questions.insert((from, id), data.len());
                open.bytes += data.len();
                drop(open); // a question that is dropped is refused, which takes the lock

                let reply = Reply { shared: Some(Arc::downgrade(self)), to: from, id };
                return owner(Question { from, data, reply });
            }
        };
        drop(open);
        self.answer(from, id, Err(refusal));
    }

    fn answer(&self, to: u64, id: QuestionId, mut answer: Result<Bytes, Unanswered>) {
        let max = self.config.max_request_bytes;
        if let Ok(data) = &answer
            && data.len() > max
        {
            log::error!(
                "an answer of {} bytes to member {to:x} is not sent: max_request_bytes is {max}",
                data.len()
            );
            answer = Err(Unanswered::TooLarge);
        }

        let answer = AnswerFrame::new(id, answer);
        if to == self.id {
            self.question_answered(to, answer);
        } else {
            self.send_frame(wire::encode_answer(to, &answer));
        }
    }
}
