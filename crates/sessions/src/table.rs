//! The sessions and their answers, as a value, and as records for a store or a snapshot.
//!
//! A record's key is two big-endian numbers. Numbers in values are little-endian.
//!
//! | key | value |
//! |---|---|
//! | 0, 0 | the limits, unless they were never set: sessions, answers, bytes |
//! | client's index, 0 | token, finished, last use |
//! | client's index, sequence | the answer |

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use oarlock_core::ApplyError;

use crate::answers::Answers;
use crate::command::{ClientId, Limits, Request, numbers};

/// What an answer counts towards [`Limits::bytes`] beside its length.
const ANSWER_OVERHEAD: u64 = 64;

/// The key and the value of a record. Both are opaque to a store.
pub type Record = ([u8; 16], Bytes);

/// Where a state machine with its own data keeps the records of sessions: one more table of its database.
///
/// Changes belong to the transaction that [`end_batch`](oarlock_core::StateMachine::end_batch) commits, so that an
/// answer is durable exactly if its command is. A batch may consist of such changes alone: begin the transaction here
/// if none is open. The table is part of what `snapshot` copies and `restore` replaces.
///
/// The suite `oarlock_raftnode::testing::session_store` checks an implementation.
pub trait SessionStore {
    /// Adds a record, or replaces its value, which may be empty.
    ///
    /// **Do not commit here: after a crash, the stored answer would make the member skip a command that it has lost.**
    ///
    /// # Errors
    /// An error ends the node.
    fn put(&mut self, key: [u8; 16], value: &[u8]) -> Result<(), ApplyError>;

    /// Removes a record, if it exists.
    ///
    /// # Errors
    /// An error ends the node.
    fn delete(&mut self, key: [u8; 16]) -> Result<(), ApplyError>;

    /// All records, in any order. Called at the start, and after each restore.
    ///
    /// **Return every record with its latest value, also an empty one, and also after a restore.** Otherwise this
    /// member applies a retry a second time, or refuses commands that the others apply.
    ///
    /// # Errors
    /// An error keeps the node from starting, or ends a running node.
    fn load(&mut self) -> Result<Vec<Record>, ApplyError>;
}

/// Why a committed command of a session has had no effect. That says nothing about other attempts of the same request.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The session was never opened, was closed, or was evicted because of the [`Limits`]. The outcome of its
    /// unanswered requests is unknown. Open a new session.
    #[error("session {0} is unknown or was forgotten: open a new one")]
    UnknownClient(ClientId),
    /// The client has said that it no longer needs this answer. Use a new number for a new command.
    #[error("the requests up to number {finished} are finished, and their answers are gone")]
    Finished {
        /// The highest finished number.
        finished: u64,
    },
    /// The request is too far beyond the oldest one that is not finished, even if that is the only one. Finish it, and
    /// [renew](crate::Session::renew) this one.
    #[error(
        "a session may have at most {max} requests from its oldest unfinished one on: finish that one, whose task may \
         have been cancelled before it called `finish`"
    )]
    TooManyAnswers {
        /// See [`Limits::answers`].
        max: u64,
    },
    /// The command is truncated, a limit is 0, or a request's `finished` is not below its `sequence`.
    #[error(
        "the command of a session is malformed: `sequence` must be above `finished`, and no limit may be 0"
    )]
    Malformed,
}

oarlock_logstore::debug_as_message!(Refusal);

#[derive(Clone, Debug)]
struct Client {
    token: u64,
    finished: u64,
    /// Orders the sessions by their last use. No log index, because a cluster from a backup begins at index 1 again.
    last_use: u64,
    answers: Answers,
}

impl Client {
    fn record(&self, index: u64) -> Record {
        (key(index, 0), value([self.token, self.finished, self.last_use]))
    }
}

/// All sessions. A clone shares the answers.
#[derive(Clone, Debug, Default)]
pub(crate) struct SessionTable {
    limits: Option<Limits>,
    clients: BTreeMap<u64, Arc<Client>>,
    /// The indexes of the clients, by their last use.
    by_use: BTreeMap<u64, u64>,
    bytes: u64,
    /// The keys of the records that have changed since [`save`](Self::save), as index and sequence.
    changed: Vec<(u64, u64)>,
}

impl SessionTable {
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn open(&mut self, ClientId { index, token }: ClientId) {
        self.forget(index); // a session of the cluster from whose backup this one was bootstrapped
        let client = Client {
            token,
            finished: 0,
            last_use: self.note_use(index),
            answers: Answers::default(),
        };
        self.clients.insert(index, Arc::new(client));
        self.enforce_limits();
    }

    pub(crate) fn close(&mut self, id: ClientId) {
        if self.client(id).is_some() {
            self.forget(id.index);
        }
    }

    pub(crate) fn set_limits(&mut self, limits: Limits) {
        self.limits = Some(limits);
        self.changed.push((0, 0));
        self.enforce_limits();
    }

    /// The first answer to a request; `None` if the request is to be carried out now.
    pub(crate) fn answer_to(&self, request: &Request) -> Result<Option<&Bytes>, Refusal> {
        let client = self.client(request.client).ok_or(Refusal::UnknownClient(request.client))?;
        let finished = client.finished.max(request.finished);
        let max = self.limits.unwrap_or_default().answers;
        if request.sequence <= finished {
            return Err(Refusal::Finished { finished });
        }

        match client.answers.get(request.sequence) {
            None if request.sequence - finished > max => Err(Refusal::TooManyAnswers { max }),
            answer => Ok(answer),
        }
    }

    /// Keeps the answer to a request that was carried out, and drops those that its client has finished.
    pub(crate) fn keep(&mut self, request: &Request, answer: Bytes) {
        let index = request.client.index;
        if cost(&answer) > self.limits.unwrap_or_default().bytes {
            return self.forget(index); // forgetting all other sessions would not make room
        }

        let last_use = self.note_use(index);
        let Some(client) = self.clients.get_mut(&index).map(Arc::make_mut) else { return };
        self.by_use.remove(&client.last_use);
        client.last_use = last_use;

        client.finished = client.finished.max(request.finished);
        while let Some((sequence, finished)) = client.answers.pop_finished(client.finished) {
            self.changed.push((index, sequence));
            self.bytes -= cost(&finished);
        }

        self.bytes += cost(&answer);
        self.changed.push((index, request.sequence));
        client.answers.insert(request.sequence, answer);
        self.enforce_limits();
    }

    fn client(&self, id: ClientId) -> Option<&Arc<Client>> {
        self.clients.get(&id.index).filter(|client| client.token == id.token)
    }

    fn note_use(&mut self, index: u64) -> u64 {
        let now = self.by_use.last_key_value().map_or(0, |(last, _)| last.saturating_add(1));
        self.by_use.insert(now, index);
        self.changed.push((index, 0));
        now
    }

    fn enforce_limits(&mut self) {
        while self.exceeds_limits() {
            let Some((_, oldest)) = self.by_use.pop_first() else { break };
            self.forget(oldest);
        }
    }

    fn exceeds_limits(&self) -> bool {
        let limits = self.limits.unwrap_or_default();
        self.clients.len() as u64 > limits.sessions || self.bytes > limits.bytes
    }

    fn forget(&mut self, index: u64) {
        let Some(client) = self.clients.remove(&index) else { return };
        self.by_use.remove(&client.last_use);
        self.changed.push((index, 0));
        for (sequence, answer) in client.answers.iter() {
            self.changed.push((index, *sequence));
            self.bytes -= cost(answer);
        }
    }

    /// Writes the changed records to `store`, if there is one. Returns whether the store was changed.
    pub(crate) fn save(
        &mut self,
        store: Option<&mut dyn SessionStore>,
    ) -> Result<bool, ApplyError> {
        let is_written = store.is_some() && !self.changed.is_empty();
        if let Some(store) = store {
            for &(index, sequence) in &self.changed {
                match self.record(index, sequence) {
                    Some((key, value)) => store.put(key, &value)?,
                    None => store.delete(key(index, sequence))?,
                }
            }
        }
        self.changed.clear();
        Ok(is_written)
    }

    fn record(&self, index: u64, sequence: u64) -> Option<Record> {
        if index == 0 {
            let Limits { sessions, answers, bytes } = self.limits?;
            return Some((key(0, 0), value([sessions, answers, bytes])));
        }

        let client = self.clients.get(&index)?;
        if sequence == 0 {
            return Some(client.record(index));
        }
        let answer = client.answers.get(sequence)?;
        Some((key(index, sequence), answer.clone()))
    }

    /// All records, ascending by key.
    pub(crate) fn records(&self) -> impl Iterator<Item = Record> {
        let clients = self.clients.iter().flat_map(|(&index, client)| {
            let answers = client
                .answers
                .iter()
                .map(move |(sequence, answer)| (key(index, *sequence), answer.clone()));
            std::iter::once(client.record(index)).chain(answers)
        });
        self.record(0, 0).into_iter().chain(clients)
    }

    /// The table with these records; `None` if they contradict each other, or a value is cut off.
    pub(crate) fn from_records(records: Vec<Record>) -> Option<Self> {
        let mut table = Self::default();
        for (key, value) in BTreeMap::from_iter(records) {
            let mut key = key.as_slice();
            match (key.get_u64(), key.get_u64()) {
                (0, 0) => {
                    let [sessions, answers, bytes] = numbers(&mut &value[..])?;
                    table.limits = Some(Limits { sessions, answers, bytes });
                }
                (index, 0) => {
                    let [token, finished, last_use] = numbers(&mut &value[..])?;
                    table.by_use.insert(last_use, index);
                    let client = Client { token, finished, last_use, answers: Answers::default() };
                    table.clients.insert(index, Arc::new(client));
                }
                (index, sequence) => {
                    table.bytes += cost(&value);
                    Arc::make_mut(table.clients.get_mut(&index)?).answers.insert(sequence, value);
                }
            }
        }
        (table.by_use.len() == table.clients.len()).then_some(table)
    }
}

fn cost(answer: &Bytes) -> u64 {
    answer.len() as u64 + ANSWER_OVERHEAD
}

fn key(index: u64, sequence: u64) -> [u8; 16] {
    ((u128::from(index) << 64) | u128::from(sequence)).to_be_bytes()
}

fn value(numbers: [u64; 3]) -> Bytes {
    numbers.into_iter().flat_map(u64::to_le_bytes).collect()
}
