//! Idempotency keys. They are part of the replicated state, so a client may repeat a request through any member.
//!
//! `Node::propose` repeats a command safely by itself, but cannot help a client whose member dies before it replies.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// How many keys are kept. All members must forget a key at the same entry, so a change needs a new version.
const MAX_KEYS: usize = 10_000;

/// A command, and the key that its client has chosen. The leader's own commands have none.
#[derive(Debug, Serialize, Deserialize)]
pub struct Request<C> {
    pub key: Option<String>,
    pub command: C,
}

pub type Answer = Result<Value, Refusal>;

/// Why a command has had no effect.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Refusal {
    /// No job waits, or another client has the lock.
    Unavailable,
    /// The claim or the lock has ended.
    NotHeld,
    /// The key belongs to another request.
    KeyReused,
}

/// The latest requests that took effect, with their answers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Answers<C> {
    by_key: BTreeMap<String, (C, Value)>,
    oldest_first: VecDeque<String>,
}

impl<C> Default for Answers<C> {
    fn default() -> Self {
        Self { by_key: BTreeMap::new(), oldest_first: VecDeque::new() }
    }
}

impl<C: Clone + PartialEq> Answers<C> {
    /// Calls `apply`, unless the request has taken effect before. A refused request does not use up its key.
    pub fn once(&mut self, request: Request<C>, apply: impl FnOnce(C) -> Answer) -> Answer {
        let Request { key, command } = request;
        let Some(key) = key else { return apply(command) };
        if let Some((first, answer)) = self.by_key.get(&key) {
            return if *first == command { Ok(answer.clone()) } else { Err(Refusal::KeyReused) };
        }

        let answer = apply(command.clone())?;
        self.by_key.insert(key.clone(), (command, answer.clone()));
        self.oldest_first.push_back(key);
        if self.oldest_first.len() > MAX_KEYS
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.by_key.remove(&oldest);
        }
        Ok(answer)
    }
}

#[test]
fn only_the_latest_keys_are_kept() {
    let mut answers = Answers::default();
    let mut ask = |key: usize, answer: &str| {
        answers.once(Request { key: Some(key.to_string()), command: () }, |()| Ok(answer.into()))
    };
    for key in 0..=MAX_KEYS {
        drop(ask(key, "first"));
    }
    assert_eq!((ask(1, "again"), ask(0, "again")), (Ok("first".into()), Ok("again".into())));
    assert_eq!((answers.by_key.len(), answers.oldest_first.len()), (MAX_KEYS, MAX_KEYS));
}
