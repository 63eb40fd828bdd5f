//! Groups that hold the keys of a range in memory, and split.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::ops::Range;
use std::sync::Arc;

use oarlock_host::raftnode::{ApplyError, Committed, RestoreError, SnapshotId, SnapshotView};
use oarlock_host::{Group, Machines, StateMachine, host_of};
use parking_lot::Mutex;

/// Groups from this id on begin with a range of their own, and need no backup.
pub(super) const CREATED: u64 = 1 << 40;

/// The groups whose state machine cannot be opened, each with its host.
pub(super) type Damage = Arc<Mutex<BTreeSet<(u32, u64)>>>;

/// The initial range of a group whose id is at least [`CREATED`].
pub(super) const fn first_range(group: u64) -> Range<u64> {
    (group - CREATED) * super::WIDTH..(group - CREATED + 1) * super::WIDTH
}

/// The command at each group and index, as the first member has applied it.
pub(super) type Applied = Arc<Mutex<BTreeMap<(u64, u64), Vec<u64>>>>;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Shard {
    pub(super) range: Range<u64>,
    pub(super) keys: BTreeSet<u64>,
}

/// A command, a descriptor or a snapshot.
pub(super) fn encode(numbers: impl IntoIterator<Item = u64>) -> Vec<u8> {
    numbers.into_iter().flat_map(u64::to_le_bytes).collect()
}

fn decode(bytes: &[u8]) -> Vec<u64> {
    bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect()
}

impl SnapshotView for Shard {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&encode([self.range.start, self.range.end]))?;
        to.write_all(&encode(self.keys.iter().copied()))
    }
}

/// The state machines of one start of a host.
#[derive(Clone)]
pub(super) struct Shards {
    pub(super) shards: Arc<Mutex<BTreeMap<u64, Shard>>>,
    /// The ranges that were reserved for members without a state.
    reserved: Arc<Mutex<BTreeMap<u64, Vec<Range<u64>>>>>,
    applied: Applied,
    damage: Damage,
}

impl Shards {
    pub(super) fn new(applied: Applied, damage: Damage) -> Self {
        Self { shards: Arc::default(), reserved: Arc::default(), applied, damage }
    }

    pub(super) fn group_of(&self, key: u64) -> Option<u64> {
        self.shards.lock().iter().find(|(_, it)| it.range.contains(&key)).map(|(group, _)| *group)
    }

    pub(super) fn keys(&self) -> BTreeSet<u64> {
        self.shards.lock().values().flat_map(|shard| shard.keys.clone()).collect()
    }
}

impl Machines for Shards {
    type Machine = Machine;

    fn open(&self, group: Group) -> Result<Machine, ApplyError> {
        self.shards.lock().remove(&group.id);
        if self.damage.lock().contains(&(host_of(group.member), group.id)) {
            return Err("its files are damaged".into());
        }
        let machine = Machine(self.clone(), group.clone());
        if group.is_founder() && (CREATED..2 * CREATED).contains(&group.id) {
            machine.set(Shard { range: first_range(group.id), keys: BTreeSet::new() })?;
        }
        Ok(machine)
    }

    fn destroy(&self, group: Group) -> Result<(), ApplyError> {
        self.shards.lock().remove(&group.id);
        self.reserved.lock().remove(&group.id);
        self.damage.lock().remove(&(host_of(group.member), group.id));
        Ok(())
    }

    fn accept(&self, group: Group, descriptor: &[u8]) -> bool {
        let [start, end] = decode(descriptor)[..] else { return false };
        let (shards, mut reserved) = (self.shards.lock(), self.reserved.lock());
        let promised = reserved.iter().flat_map(|(id, all)| all.iter().map(move |it| (id, it)));
        let is_taken = (shards.iter().map(|(id, shard)| (id, &shard.range)).chain(promised))
            .any(|(id, range)| *id != group.id && range.start < end && start < range.end);
        if !is_taken {
            reserved.entry(group.id).or_default().push(start..end);
        }
        !is_taken
    }
}

pub(super) struct Machine(Shards, Group);

impl Machine {
    fn get(&self) -> Shard {
        self.0.shards.lock().get(&self.1.id).cloned().unwrap_or_default()
    }

    fn set(&self, shard: Shard) -> Result<(), ApplyError> {
        self.1.describe(encode([shard.range.start, shard.range.end]))?;
        self.0.shards.lock().insert(self.1.id, shard);
        self.0.reserved.lock().remove(&self.1.id);
        Ok(())
    }
}

impl StateMachine for Machine {
    /// Whether the key is in the range.
    type Output = bool;

    /// A command is either a key to add, or a split key and the child's id.
    fn apply(&mut self, entry: &Committed<'_>) -> Result<bool, ApplyError> {
        let (command, mut shard) = (decode(entry.data), self.get());
        let place = (self.1.id, entry.index);
        if *self.0.applied.lock().entry(place).or_insert_with(|| command.clone()) != command {
            return Err("two members apply different commands at one index (H18)".into());
        }
        match command[..] {
            [key] if shard.range.contains(&key) => _ = shard.keys.insert(key),
            [key, child] if shard.range.contains(&key) && key > shard.range.start => {
                let upper = Shard { range: key..shard.range.end, keys: shard.keys.split_off(&key) };
                let make = |child| {
                    let machine = Self(Shards::new(Applied::default(), Damage::default()), child);
                    machine.set(upper).map(|()| machine)
                };
                self.1.fork(entry, child, make)?;
                shard.range.end = key;
            }
            _ => return Ok(false),
        }
        self.set(shard).map(|()| true)
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(self.get()))
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes)?;
        let [start, end, ref keys @ ..] = decode(&bytes)[..] else { return Err("no range".into()) };
        self.set(Shard { range: start..end, keys: keys.iter().copied().collect() })
    }

    fn applied_index(&self) -> u64 {
        0
    }
}
