//! A map as a state machine, with clients that use it in every way: what the simulator runs when it tries this crate
//! itself.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use oarlock_core::{ApplyError, Committed, RestoreError, SnapshotView, StateMachine};
use oarlock_linearizability::{MapAnswer, MapModel, MapOperation};
use oarlock_logstore::SnapshotId;

use super::history::{Clients, Turn};

/// Keys that transactions join: all calls on them are judged together, which takes longer for more.
const JOINED: u64 = 3;

/// The number of such groups of keys.
const GROUPS: u64 = 3;

/// Bytes of one command in eight, so that the log has many segments, and a full disk is met.
const LONG: usize = 8_000;

type Operation = MapOperation<u8, u64>;
type Answer = MapAnswer<u64>;

/// A map from small keys to numbers. A command is a [`MapOperation`] in JSON.
///
/// The map reads levels up to 2. Its snapshots differ only in the level that they name, which a restore checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Map {
    /// The keys and their values.
    pub values: BTreeMap<u8, u64>,
    level: u32,
}

impl Map {
    /// Does what `operation` asks for.
    pub fn apply(&mut self, operation: &Operation) -> Answer {
        let (write, answer) = match operation {
            MapOperation::Read(keys) => {
                return MapAnswer::Read(
                    keys.iter().map(|key| self.values.get(key).copied()).collect(),
                );
            }
            MapOperation::Write(write) => (write, MapAnswer::Written),
            MapOperation::Swap { expect, .. } if !self.holds(expect) => {
                return MapAnswer::Swapped(false);
            }
            MapOperation::Swap { write, .. } => (write, MapAnswer::Swapped(true)),
        };

        for &(key, value) in write {
            match value {
                Some(value) => self.values.insert(key, value),
                None => self.values.remove(&key),
            };
        }
        answer
    }

    fn holds(&self, expected: &[(u8, Option<u64>)]) -> bool {
        expected.iter().all(|(key, value)| self.values.get(key) == value.as_ref())
    }
}

impl StateMachine for Map {
    type Output = Answer;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<Answer, ApplyError> {
        Ok(Self::apply(self, &serde_json::from_slice(entry.data)?))
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(self.clone()))
    }

    fn restore(&mut self, _: SnapshotId, from: &mut dyn io::Read) -> Result<(), RestoreError> {
        let (level, values): (u32, _) = serde_json::from_reader(from)?;
        if self.level != level {
            return Err(format!("a snapshot of level {level} is restored at {}", self.level).into());
        }
        self.values = values;
        Ok(())
    }

    fn max_level(&self) -> u32 {
        2
    }

    fn level_changed(&mut self, level: u32) {
        self.level = level;
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

impl SnapshotView for Map {
    fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        Ok(serde_json::to_writer(to, &(self.level, &self.values))?)
    }
}

impl AsRef<Self> for Map {
    fn as_ref(&self) -> &Self {
        self
    }
}

/// Clients that read, write, compare and swap, and run transactions over several keys. They use any state machine that
/// shows a [`Map`] and takes its commands.
#[derive(Clone, Copy, Debug, Default)]
pub struct MapClients;

impl MapClients {
    /// One key, or several that belong together.
    fn keys(turn: &mut Turn<'_, MapModel<u8, u64>>) -> Vec<u8> {
        let group = turn.below(GROUPS) * JOINED;
        let first = turn.below(JOINED);
        let count = [1, 1, 2, 3][turn.below(4) as usize];
        (first..first + count).map(|key| (group + key % JOINED) as u8).collect()
    }
}

impl<M: StateMachine<Output = Answer> + AsRef<Map>> Clients<M> for MapClients {
    type Model = MapModel<u8, u64>;

    fn model(&self) -> Self::Model {
        MapModel::new()
    }

    fn next_write(&self, turn: &mut Turn<'_, Self::Model>) -> (Operation, Bytes) {
        // A swap expects what this client has seen or written last.
        let seen = match turn.last {
            Some((MapOperation::Read(keys), MapAnswer::Read(values))) => {
                Some(keys.iter().copied().zip(values.iter().copied()).collect())
            }
            Some((MapOperation::Write(write) | MapOperation::Swap { write, .. }, _)) => {
                Some(write.clone())
            }
            _ => None,
        };
        let swapped = seen.filter(|_| turn.below(2) == 0);

        let keys = match &swapped {
            Some(seen) => seen.iter().map(|(key, _)| *key).collect(),
            None => Self::keys(turn),
        };
        let value = (turn.below(8) > 0).then_some(turn.number);
        let write = keys.into_iter().map(|key| (key, value)).collect();
        let operation = match swapped {
            Some(expect) => MapOperation::Swap { expect, write },
            None => MapOperation::Write(write),
        };

        let mut command = serde_json::to_vec(&operation).unwrap_or_default();
        if turn.number.is_multiple_of(8) {
            command.resize(LONG, b' ');
        }
        (operation, command.into())
    }

    fn written(&self, _: &Operation, output: Answer) -> Answer {
        output
    }

    fn next_read(&self, turn: &mut Turn<'_, Self::Model>) -> Operation {
        MapOperation::Read(Self::keys(turn))
    }

    fn read(&self, operation: &Operation, machine: &M) -> Answer {
        machine.as_ref().clone().apply(operation)
    }
}
