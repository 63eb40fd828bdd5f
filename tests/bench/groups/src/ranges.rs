//! A state machine that splits: ranges of keys, which share one redb database on each host.

use std::{io::Read, ops::Range, path::Path, sync::Arc};

use bytes::{Buf, Bytes};
use oarlock_bench_harness::{Result, data::Noise};
use oarlock_host::{Group, Machines};
use oarlock_raftnode::{Committed, RestoreError, SnapshotId, SnapshotView, StateMachine};
use redb::{
    Database, Durability, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction,
};

use crate::{LEN, hosts::View};

/// The group that has all keys at first.
pub(crate) const FIRST: u64 = 1;

const VALUES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("values");
/// Each group's first key, the end of its keys, and its applied index.
const RANGES: TableDefinition<'_, u64, (u64, u64, u64)> = TableDefinition::new("ranges");

/// A command is a key, a child or 0, and a value. With a child, it gives that child the keys from this one on.
pub(crate) fn command(key: u64, child: u64, value: &[u8]) -> Bytes {
    [&key.to_be_bytes(), &child.to_be_bytes(), value].concat().into()
}

fn encode(keys: &Range<u64>) -> Vec<u8> {
    [keys.start, keys.end].map(u64::to_be_bytes).concat()
}

fn decode(bytes: &mut &[u8]) -> Result<Range<u64>> {
    Ok(bytes.try_get_u64()?..bytes.try_get_u64()?)
}

#[derive(Clone)]
pub(crate) struct Store(Arc<Database>);

impl Store {
    /// A database in which [`FIRST`] has so many keys, each with a value.
    pub(crate) fn create(path: &Path, keys: u64) -> Result<Self> {
        let (database, noise) = (Database::create(path)?, Noise::new());
        let batch = database.begin_write()?;
        batch.open_table(RANGES)?.insert(FIRST, (0, keys, 0))?;
        let mut values = batch.open_table(VALUES)?;
        (0..keys).try_for_each(|key| values.insert(key, &*noise.payload(key, LEN)).map(drop))?;
        drop(values);
        batch.commit()?;
        Ok(Self(database.into()))
    }

    fn overlaps(&self, group: u64, mut descriptor: &[u8]) -> Result<bool> {
        let keys = decode(&mut descriptor)?;
        for range in self.0.begin_read()?.open_table(RANGES)?.iter()? {
            let (other, (start, end, _)) = range.map(|(id, it)| (id.value(), it.value()))?;
            if other != group && start < keys.end && keys.start < end {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Machines for Store {
    type Machine = Machine;

    fn open(&self, group: Group) -> Result<Machine> {
        let stored = self.0.begin_read()?.open_table(RANGES)?.get(group.id)?;
        let (start, end, applied) = stored.map(|it| it.value()).unwrap_or_default();
        group.describe(encode(&(start..end)))?;
        Ok(Machine { store: self.clone(), group, keys: start..end, applied })
    }

    /// Children never split here, so two that are accepted cannot overlap, and need no reservation.
    fn accept(&self, group: Group, descriptor: &[u8]) -> bool {
        self.overlaps(group.id, descriptor).is_ok_and(|overlaps| !overlaps)
    }
}

pub(crate) struct Machine {
    store: Store,
    group: Group,
    keys: Range<u64>,
    applied: u64,
}

impl Machine {
    /// Commits `change` together with the bounds and the applied index.
    fn commit(
        &self,
        durability: Durability,
        change: impl FnOnce(&WriteTransaction) -> Result<()>,
    ) -> Result<()> {
        let mut batch = self.store.0.begin_write()?;
        batch.set_durability(durability)?;
        change(&batch)?;
        self.store_range(&batch)?;
        Ok(batch.commit()?)
    }

    fn store_range(&self, batch: &WriteTransaction) -> Result<()> {
        batch
            .open_table(RANGES)?
            .insert(self.group.id, (self.keys.start, self.keys.end, self.applied))?;
        Ok(())
    }
}

impl StateMachine for Machine {
    /// Whether the key is in this range.
    type Output = bool;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<bool> {
        let mut value = &entry.data[..];
        let (key, child) = (value.try_get_u64()?, value.try_get_u64()?);
        self.applied = entry.index;
        if !self.keys.contains(&key) {
            return Ok(false);
        }
        if child == 0 {
            self.commit(Durability::None, |batch| {
                Ok(batch.open_table(VALUES)?.insert(key, value).map(drop)?)
            })?;
            return Ok(true);
        }
        let keys = key..std::mem::replace(&mut self.keys.end, key);
        self.group.fork(entry, child, |group| {
            let child = Self { store: self.store.clone(), group, keys, applied: Group::FORK_INDEX };
            self.commit(Durability::None, |batch| child.store_range(batch)).map(|()| child)
        })?;
        self.group.describe(encode(&self.keys))?;
        Ok(true)
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>> {
        let mut content = encode(&self.keys);
        for pair in self.store.0.begin_read()?.open_table(VALUES)?.range(self.keys.clone())? {
            content.extend(pair?.1.value());
        }
        Ok(Box::new(View(content)))
    }

    fn restore(&mut self, at: SnapshotId, from: &mut dyn Read) -> Result<(), RestoreError> {
        let mut content = Vec::new();
        from.read_to_end(&mut content)?;
        let mut rest = &content[..];
        (self.keys, self.applied) = (decode(&mut rest)?, at.index);
        self.commit(Durability::None, |batch| {
            let (mut values, mut pairs) =
                (batch.open_table(VALUES)?, self.keys.clone().zip(rest.chunks(LEN)));
            Ok(pairs.try_for_each(|(key, value)| values.insert(key, value).map(drop))?)
        })?;
        Ok(self.group.describe(encode(&self.keys))?)
    }

    fn applied_index(&self) -> u64 {
        self.applied
    }

    fn keeps_own_data(&self) -> bool {
        true
    }

    fn flush(&mut self, index: u64) -> Result<()> {
        self.applied = index;
        self.commit(Durability::Immediate, |_| Ok(()))
    }
}
