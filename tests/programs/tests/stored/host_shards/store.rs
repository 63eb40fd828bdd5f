//! Shards in memory: each group has a range of numeric keys, and can split.

use oarlock_host::raftnode::{ApplyError, Committed, RestoreError, SnapshotId, SnapshotView};
use oarlock_host::{Group, Machines, StateMachine};
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::sync::{Arc, Mutex};

/// Group `n` is bootstrapped with the keys from `n * WIDTH` to `(n + 1) * WIDTH`.
pub(super) const WIDTH: u64 = 1_000_000;

#[derive(Clone, Default)]
pub(super) struct State {
    pub(super) keys: Range<u64>,
    pub(super) values: BTreeMap<u64, String>,
}

impl State {
    pub(super) fn parse(text: &str) -> Result<Self, ApplyError> {
        let mut pairs = text.lines().filter_map(|line| line.split_once(' '));
        let (start, end) = pairs.next().ok_or("no bounds")?;
        let values = pairs
            .map(|(key, value)| key.parse().map(|key| (key, value.into())))
            .collect::<Result<_, _>>()?;
        Ok(Self { keys: start.parse()?..end.parse()?, values })
    }
}

impl SnapshotView for State {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        writeln!(to, "{} {}", self.keys.start, self.keys.end)?;
        self.values.iter().try_for_each(|(key, value)| writeln!(to, "{key} {value}"))
    }
}

pub(super) struct Shard(Group, Arc<Mutex<State>>);

impl Shard {
    fn describe(&self) -> Result<(), ApplyError> {
        let keys = self.1.lock().unwrap().keys.clone();
        Ok(self.0.describe(format!("{} {}", keys.start, keys.end))?)
    }
}

impl StateMachine for Shard {
    /// Whether the key is in this shard.
    type Output = bool;

    /// `put KEY VALUE` or `split KEY CHILD`.
    fn apply(&mut self, entry: &Committed<'_>) -> Result<bool, ApplyError> {
        let [verb, key, rest] = str::from_utf8(entry.data)?.splitn(3, ' ').collect::<Vec<_>>()[..]
        else {
            return Ok(false);
        };
        let (key, mut state) = (key.parse()?, self.1.lock().unwrap());
        if !state.keys.contains(&key) || verb == "split" && key == state.keys.start {
            return Ok(false);
        }
        if verb == "put" {
            state.values.insert(key, rest.into());
            return Ok(true);
        }

        let values = state.values.range(key..).map(|(key, value)| (*key, value.clone())).collect();
        let upper = State { keys: key..state.keys.end, values };
        drop(state); // `fork` wants no lock held
        self.0.fork(entry, rest.parse()?, |child| Ok(Self(child, Arc::new(upper.into()))))?;

        let mut state = self.1.lock().unwrap();
        state.keys.end = key;
        state.values.split_off(&key);
        drop(state);
        self.describe().map(|()| true)
    }

    fn applied_index(&self) -> u64 {
        0
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(self.1.lock().unwrap().clone()))
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        *self.1.lock().unwrap() = State::parse(&io::read_to_string(content)?)?;
        self.describe()
    }
}

/// A group's state, and the keys that are promised to it until it has one.
#[derive(Default)]
struct Slot(Arc<Mutex<State>>, Vec<Range<u64>>);

#[derive(Default)]
pub(super) struct Shards {
    slots: Mutex<BTreeMap<u64, Slot>>,
}

impl Shards {
    pub(super) fn group_of(&self, key: u64) -> Option<u64> {
        self.slots
            .lock()
            .unwrap()
            .iter()
            .find(|(_, slot)| slot.0.lock().unwrap().keys.contains(&key))
            .map(|(id, _)| *id)
    }

    pub(super) fn read<T>(&self, group: u64, look: impl FnOnce(&State) -> T) -> Option<T> {
        let state = self.slots.lock().unwrap().get(&group)?.0.clone();
        Some(look(&state.lock().unwrap()))
    }
}

impl Machines for Shards {
    type Machine = Shard;

    fn open(&self, group: Group) -> Result<Shard, ApplyError> {
        let keys = if group.is_founder() { group.id * WIDTH..(group.id + 1) * WIDTH } else { 0..0 };
        let shard = Shard(group, Arc::new(State { keys, ..State::default() }.into()));
        self.slots.lock().unwrap().entry(shard.0.id).or_default().0 = shard.1.clone();
        shard.describe().map(|()| shard)
    }

    fn destroy(&self, group: Group) -> Result<(), ApplyError> {
        self.slots.lock().unwrap().remove(&group.id);
        Ok(())
    }

    fn accept(&self, group: Group, descriptor: &[u8]) -> bool {
        let Ok(State { keys: wanted, .. }) = State::parse(&String::from_utf8_lossy(descriptor))
        else {
            return false;
        };
        let overlaps = |keys: &Range<u64>| keys.start < wanted.end && wanted.start < keys.end;
        let mut slots = self.slots.lock().unwrap();
        let is_taken =
            slots.iter().filter(|(id, _)| **id != group.id).any(|(_, Slot(state, promised))| {
                let keys = &state.lock().unwrap().keys;
                if keys.is_empty() { promised.iter().any(overlaps) } else { overlaps(keys) }
            });
        if !is_taken {
            slots.entry(group.id).or_default().1.push(wanted);
        }
        !is_taken
    }
}
