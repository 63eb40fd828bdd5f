//! A model of a map: reads, writes, compare-and-swap and transactions, over one key or several.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::hash::Hash;
use std::marker::PhantomData;

use serde::{Deserialize, Serialize};

use crate::{Done, Precedence, SequentialModel};

/// A map that is empty at first. Each operation is one transaction, however many keys it names.
#[derive(Clone, Copy, Debug)]
pub struct MapModel<K, V>(PhantomData<fn() -> (K, V)>);

impl<K, V> MapModel<K, V> {
    /// A model of a map without keys.
    #[must_use]
    pub const fn new() -> Self {
        Self(PhantomData)
    }
}

impl<K, V> Default for MapModel<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

/// What a client of a map asks for. A value of `None` means that the key is absent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MapOperation<K, V> {
    /// Reads these keys at one instant.
    Read(Vec<K>),
    /// Writes or deletes these keys at one instant.
    Write(Vec<(K, Option<V>)>),
    /// Compare-and-swap: writes or deletes keys if the keys of `expect`, which may be the same ones, hold the expected
    /// values.
    Swap {
        /// The values that the keys must hold for the swap to happen.
        expect: Vec<(K, Option<V>)>,
        /// The values to write if all expected values are there.
        write: Vec<(K, Option<V>)>,
    },
}

/// The answer to a [`MapOperation`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MapAnswer<V> {
    /// The values of the keys that were read, in the order of the request.
    Read(Vec<Option<V>>),
    /// The write was done.
    Written,
    /// Whether a swap was done.
    Swapped(bool),
}

impl<K, V> SequentialModel for MapModel<K, V>
where
    K: Clone + Debug + Ord + Hash,
    V: Clone + Debug + Eq + Hash,
{
    type State = BTreeMap<K, V>;
    type Operation = MapOperation<K, V>;
    type Answer = MapAnswer<V>;
    type Key = K;

    fn initial(&self) -> Self::State {
        BTreeMap::new()
    }

    fn step(
        &self,
        state: &Self::State,
        operation: &Self::Operation,
        answer: Option<&Self::Answer>,
    ) -> Option<Self::State> {
        let (right, write) = match (operation, answer) {
            (MapOperation::Read(_), None) => (true, None),
            (MapOperation::Read(keys), Some(MapAnswer::Read(values))) => {
                let same =
                    keys.iter().map(|key| state.get(key)).eq(values.iter().map(Option::as_ref));
                (same, None)
            }
            (MapOperation::Write(write), None | Some(MapAnswer::Written)) => (true, Some(write)),
            (MapOperation::Swap { expect, write }, None | Some(MapAnswer::Swapped(_))) => {
                let done = is_there(state, expect);
                let right = answer.is_none_or(|answer| *answer == MapAnswer::Swapped(done));
                (right, done.then_some(write))
            }
            _ => return None, // an answer to something else
        };
        if !right {
            return None;
        }

        let mut after = state.clone();
        for (key, value) in write.into_iter().flatten() {
            match value {
                Some(value) => after.insert(key.clone(), value.clone()),
                None => after.remove(key),
            };
        }
        Some(after)
    }

    fn right_answer(
        &self,
        state: &Self::State,
        operation: &Self::Operation,
    ) -> Option<Self::Answer> {
        Some(match operation {
            MapOperation::Read(keys) => {
                MapAnswer::Read(keys.iter().map(|key| state.get(key).cloned()).collect())
            }
            MapOperation::Write(_) => MapAnswer::Written,
            MapOperation::Swap { expect, .. } => MapAnswer::Swapped(is_there(state, expect)),
        })
    }

    fn keys(&self, operation: &Self::Operation) -> Vec<K> {
        match operation {
            MapOperation::Read(keys) => keys.clone(),
            MapOperation::Write(write) => write.iter().map(|(key, _)| key.clone()).collect(),
            MapOperation::Swap { expect, write } => {
                expect.iter().chain(write).map(|(key, _)| key.clone()).collect()
            }
        }
    }

    fn only_reads(&self, operation: &Self::Operation, answer: Option<&Self::Answer>) -> bool {
        matches!(operation, MapOperation::Read(_)) || answer == Some(&MapAnswer::Swapped(false))
    }

    fn precedence(
        &self,
        earlier: Done<'_, Self::Operation, Self::Answer>,
        later: Done<'_, Self::Operation, Self::Answer>,
    ) -> Precedence {
        let first = Effect::of(earlier);
        let second = Effect::of(later);

        // What the later one found or expected where the earlier one wrote, and what that was.
        let mut both = second.sees().filter_map(|(key, value)| Some((value, first.written(key)?)));
        if both.any(|(found, written)| (found == written) != second.is_refused) {
            return Precedence::Seen;
        }

        let is_blind = earlier.1.is_none() || first.sees().next().is_none();
        let mut written = first.writes.iter().map(|(key, _)| key);
        if is_blind && !first.writes.is_empty() && written.clone().all(|key| second.writes_to(key))
        {
            return Precedence::Overwritten;
        }

        let has_conflict = written.any(|key| second.writes_to(key))
            || first.sees().any(|(key, _)| second.writes_to(key));
        if has_conflict { Precedence::Ordered } else { Precedence::Independent }
    }
}

/// Whether the map holds all that a swap expects.
fn is_there<K: Ord, V: Eq>(state: &BTreeMap<K, V>, expect: &[(K, Option<V>)]) -> bool {
    expect.iter().all(|(key, value)| state.get(key) == value.as_ref())
}

/// What an operation saw of the map and did to it, as far as its answer says.
struct Effect<'a, K, V> {
    read: (&'a [K], &'a [Option<V>]),
    expects: &'a [(K, Option<V>)],
    writes: &'a [(K, Option<V>)],
    /// It wrote nothing, because some key did not hold what it expected.
    is_refused: bool,
}

impl<'a, K: Eq, V> Effect<'a, K, V> {
    fn of((operation, answer): Done<'a, MapOperation<K, V>, MapAnswer<V>>) -> Self {
        let nothing = Effect { read: (&[], &[]), expects: &[], writes: &[], is_refused: false };
        match (operation, answer) {
            (MapOperation::Read(keys), Some(MapAnswer::Read(values))) => {
                Effect { read: (keys, values), ..nothing }
            }
            (MapOperation::Read(_), _) => nothing,
            (MapOperation::Write(writes), _) => Effect { writes, ..nothing },
            (MapOperation::Swap { expect: expects, .. }, Some(MapAnswer::Swapped(false))) => {
                Effect { expects, is_refused: true, ..nothing }
            }
            (MapOperation::Swap { expect: expects, write: writes }, _) => {
                Effect { expects, writes, ..nothing }
            }
        }
    }

    fn sees(&self) -> impl Iterator<Item = (&'a K, Option<&'a V>)> {
        let read = self.read.0.iter().zip(self.read.1.iter().map(Option::as_ref));
        read.chain(self.expects.iter().map(|(key, value)| (key, value.as_ref())))
    }

    fn writes_to(&self, key: &K) -> bool {
        self.written(key).is_some()
    }

    /// What it leaves at a key, if it writes there.
    fn written(&self, key: &K) -> Option<Option<&'a V>> {
        let last = self.writes.iter().rfind(|(written, _)| written == key);
        last.map(|(_, value)| value.as_ref())
    }
}
