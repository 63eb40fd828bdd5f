//! The host's database. All ranges share one table of keys, so a split changes two records and copies nothing.

use std::fs::{self, File};
use std::path::Path;

use redb::{
    Database, Durability, ReadableDatabase, ReadableTable, ReadableTableMetadata, Table,
    TableDefinition,
};

use crate::Failure;
use crate::bounds::Bounds;

/// The group with which the founders begin. It covers all keys until it splits.
pub const FIRST_RANGE: u64 = 1;

/// A [`Record`]: start, end, applied index, and number of keys.
type Row = (&'static str, &'static str, u64, u64);

const KEYS: TableDefinition<&str, &str> = TableDefinition::new("keys");
const RANGES: TableDefinition<u64, Row> = TableDefinition::new("ranges");
/// The id of each range by its start, which never changes.
const STARTS: TableDefinition<&str, u64> = TableDefinition::new("starts");

/// What is stored of a range beside its keys. A new member has none until its first snapshot.
#[derive(Clone, Debug, Default)]
pub struct Record {
    pub bounds: Bounds,
    pub applied: u64,
    pub keys: u64,
}

impl Record {
    /// Narrows the range to `bounds`, outside of which it had `lost_keys`.
    pub fn shrink(&mut self, bounds: &Bounds, lost_keys: u64) {
        self.bounds = bounds.clone();
        self.keys -= lost_keys;
    }
}

impl From<(&str, &str, u64, u64)> for Record {
    fn from((start, end, applied, keys): (&str, &str, u64, u64)) -> Self {
        Self { bounds: Bounds { start: start.into(), end: end.into() }, applied, keys }
    }
}

pub struct Store(Database);

impl Store {
    /// A founder's new database begins with the first range. `open` would be too late for that: a founder that starts
    /// late is invited to the range's children, and must refuse them from its first moment.
    pub fn open(dir: &Path, is_founder: bool) -> Result<Self, Failure> {
        fs::create_dir_all(dir)?;
        let store = Self(Database::create(dir.join("ranges.redb"))?);
        File::open(dir)?.sync_all()?; // redb does not sync the name of a new file

        let is_new = store.0.begin_read()?.list_tables()?.next().is_none();
        store.write(Durability::Immediate, |tables| {
            if is_new && is_founder {
                tables.set_record(FIRST_RANGE, &Record::default())?;
            }
            Ok(())
        })?;
        Ok(store)
    }

    /// The state of all ranges at one moment.
    pub fn read(&self) -> Result<Reader, Failure> {
        Ok(Reader(self.0.begin_read()?))
    }

    /// Makes a change in one commit. redb has one writer at a time, so all other ranges wait for `change`: it must not
    /// call the host. A durable commit makes the earlier ones durable too.
    pub fn write<T>(
        &self,
        durability: Durability,
        change: impl FnOnce(&mut Tables<'_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut transaction = self.0.begin_write()?;
        transaction.set_durability(durability)?;
        // Otherwise a start after a crash reads the whole file.
        transaction.set_quick_repair(matches!(durability, Durability::Immediate));

        let result = change(&mut Tables {
            keys: transaction.open_table(KEYS)?,
            ranges: transaction.open_table(RANGES)?,
            starts: transaction.open_table(STARTS)?,
        })?;
        transaction.commit()?;
        Ok(result)
    }
}

pub struct Reader(redb::ReadTransaction);

impl Reader {
    pub fn record(&self, range: u64) -> Result<Option<Record>, Failure> {
        Ok(self.0.open_table(RANGES)?.get(range)?.map(|row| row.value().into()))
    }

    pub fn records(&self) -> Result<Vec<(u64, Record)>, Failure> {
        records(&self.0.open_table(RANGES)?)
    }

    /// The range on this host that covers `key`.
    pub fn owner(&self, key: &str) -> Result<Option<u64>, Failure> {
        let starts = self.0.open_table(STARTS)?;
        let Some(last) = starts.range(..=key)?.next_back() else {
            return Ok(None);
        };
        let range = last?.1.value();
        Ok(self.record(range)?.filter(|record| record.bounds.contains(key)).map(|_| range))
    }

    pub fn get(&self, key: &str) -> Result<Option<String>, Failure> {
        Ok(self.0.open_table(KEYS)?.get(key)?.map(|value| value.value().into()))
    }

    pub fn scan(
        &self,
        bounds: &Bounds,
    ) -> Result<redb::OwnedRange<&'static str, &'static str>, Failure> {
        Ok(self.0.open_table(KEYS)?.range_owned(bounds.as_range())?)
    }

    /// The number of keys in all ranges.
    pub fn key_count(&self) -> Result<u64, Failure> {
        Ok(self.0.open_table(KEYS)?.len()?)
    }
}

/// The tables of a write transaction.
pub struct Tables<'a> {
    keys: Table<'a, &'static str, &'static str>,
    ranges: Table<'a, u64, Row>,
    starts: Table<'a, &'static str, u64>,
}

impl Tables<'_> {
    /// Returns whether the key is new.
    pub fn put(&mut self, key: &str, value: &str) -> Result<bool, Failure> {
        Ok(self.keys.insert(key, value)?.is_none())
    }

    pub fn count(&self, bounds: &Bounds) -> Result<u64, Failure> {
        let mut keys = self.keys.range(bounds.as_range())?;
        Ok(keys.try_fold(0, |count, key| key.map(|_| count + 1))?)
    }

    pub fn set_record(&mut self, range: u64, record: &Record) -> Result<(), Failure> {
        let Record { bounds: Bounds { start, end }, applied, keys } = record;
        let is_new = self.ranges.insert(range, (&**start, &**end, *applied, *keys))?.is_none();
        if is_new {
            self.starts.insert(&**start, range)?;
        }
        Ok(())
    }

    /// Deletes a range's record, if it has one, and its keys.
    pub fn delete_range(&mut self, range: u64) -> Result<(), Failure> {
        let Some(old) = self.ranges.remove(range)?.map(|row| Record::from(row.value())) else {
            return Ok(());
        };
        self.starts.remove(&*old.bounds.start)?;
        self.delete_unowned(&old.bounds)
    }

    /// Deletes the keys within `bounds` that no range on this host covers.
    pub fn delete_unowned(&mut self, bounds: &Bounds) -> Result<(), Failure> {
        let mut owners = records(&self.ranges)?;
        owners.retain(|(_, owner)| owner.bounds.overlaps(bounds));
        Ok(self.keys.retain_in(bounds.as_range(), |key, _| {
            owners.iter().any(|(_, owner)| owner.bounds.contains(key))
        })?)
    }
}

fn records(ranges: &impl ReadableTable<u64, Row>) -> Result<Vec<(u64, Record)>, Failure> {
    let all = ranges.iter()?.map(|row| row.map(|(id, row)| (id.value(), row.value().into())));
    Ok(all.collect::<Result<_, _>>()?)
}
