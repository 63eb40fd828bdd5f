//! The state machine of one range. Its commands are `put KEY VALUE` and `split KEY CHILD`.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::sync::Arc;

use oarlock_host::raftnode::{Committed, SnapshotId, SnapshotView};
use oarlock_host::{Group, StateMachine};
use redb::Durability;

use crate::Failure;
use crate::bounds::Bounds;
use crate::store::{Reader, Record, Store, Tables};

/// The answer to a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// The range had split before the command's turn came. Nothing was changed.
    WrongRange,
    Malformed,
}

pub struct Range {
    group: Group,
    store: Arc<Store>,
    record: Option<Record>,
    /// The puts of the open batch. They wait here, because an open write transaction would stall all other ranges.
    puts: Vec<(String, String)>,
}

impl Range {
    pub fn open(store: Arc<Store>, group: Group) -> Result<Self, Failure> {
        let record = store.read()?.record(group.id)?;
        let range = Self { group, store, record, puts: Vec::new() };
        range.describe()?;
        Ok(range)
    }

    /// Tells the host the bounds, which other hosts check before they take a member of this range.
    fn describe(&self) -> Result<(), Failure> {
        let Some(record) = &self.record else { return Ok(()) };
        Ok(self.group.describe(record.bounds.to_string())?)
    }

    /// A new member gets a snapshot before any entry, so this fails only if the database was lost.
    fn record(&self) -> Result<&Record, Failure> {
        Ok(self.record.as_ref().ok_or("the database does not have this range")?)
    }

    /// Commits the open batch, the applied index and a further change together.
    fn commit(
        &mut self,
        index: u64,
        durability: Durability,
        change: impl FnOnce(&mut Tables<'_>, &mut Record) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut record = Record { applied: index, ..self.record()?.clone() };
        self.store.write(durability, |tables| {
            for (key, value) in self.puts.drain(..) {
                record.keys += u64::from(tables.put(&key, &value)?);
            }
            change(tables, &mut record)?;
            tables.set_record(self.group.id, &record)
        })?;
        self.record = Some(record);
        Ok(())
    }

    /// Gives the keys from `key` on to the new range `child`.
    fn split(&mut self, entry: &Committed<'_>, key: &str, child: u64) -> Result<(), Failure> {
        let (lower, upper) = self.record()?.bounds.split_at(key);

        let parent = self.group.clone();
        let is_forked = parent.fork(entry, child, |group| {
            // No sync: the host flushes the child.
            self.commit(entry.index, Durability::None, |tables, record| {
                let keys = tables.count(&upper)?;
                record.shrink(&lower, keys);
                let first = Record { bounds: upper.clone(), applied: Group::FORK_INDEX, keys };
                tables.set_record(group.id, &first)
            })?;
            Self::open(Arc::clone(&self.store), group)
        })?;

        if !is_forked {
            // With a sync: `accept` may give these keys to another range now, so no crash may bring them back.
            self.commit(entry.index, Durability::Immediate, |tables, record| {
                record.shrink(&lower, tables.count(&upper)?);
                tables.set_record(parent.id, record)?;
                tables.delete_unowned(&upper)
            })?;
        }
        self.describe()
    }
}

impl StateMachine for Range {
    type Output = Outcome;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<Outcome, Failure> {
        let words: Vec<_> = str::from_utf8(entry.data).unwrap_or("").split_whitespace().collect();
        let bounds = &self.record()?.bounds;
        match words[..] {
            // Only here is it certain which keys the range has. This also stops a split that comes twice or late.
            [_, key, _] if !bounds.contains(key) => return Ok(Outcome::WrongRange),
            ["put", key, value] => self.puts.push((key.into(), value.into())),
            ["split", key, _] if key == bounds.start => {}
            ["split", key, child] => match child.parse() {
                Ok(child) => self.split(entry, key, child)?,
                Err(_) => return Ok(Outcome::Malformed),
            },
            _ => return Ok(Outcome::Malformed),
        }
        Ok(Outcome::Done)
    }

    fn applies_in_batches(&self) -> bool {
        true
    }

    /// No sync: Raft's log repeats what a crash undoes.
    fn end_batch(&mut self, index: u64) -> Result<(), Failure> {
        self.commit(index, Durability::None, |_, _| Ok(()))
    }

    fn keeps_own_data(&self) -> bool {
        true
    }

    fn applied_index(&self) -> u64 {
        self.record.as_ref().map_or(0, |record| record.applied)
    }

    fn flush(&mut self, index: u64) -> Result<(), Failure> {
        self.commit(index, Durability::Immediate, |_, _| Ok(()))
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, Failure> {
        Ok(Box::new(View { reader: self.store.read()?, bounds: self.record()?.bounds.clone() }))
    }

    /// The snapshot may be from after splits that this member has missed. It then covers less, the other keys are
    /// deleted, and their ranges come by invitation.
    fn restore(&mut self, at: SnapshotId, content: &mut dyn Read) -> Result<(), Failure> {
        let mut lines = BufReader::new(content).lines();
        let bounds = lines.next().ok_or("the snapshot is empty")??.parse()?;
        let mut record = Record { bounds, applied: at.index, keys: 0 };

        self.store.write(Durability::Immediate, |tables| {
            tables.delete_range(self.group.id)?;
            for line in lines {
                let line = line?;
                let (key, value) = line.split_once(' ').ok_or("a key has no value")?;
                record.keys += u64::from(tables.put(key, value)?);
            }
            tables.set_record(self.group.id, &record)
        })?;
        self.record = Some(record);
        self.describe()
    }
}

/// A line with the bounds, and one for each key. Later commits do not change what the reader sees.
struct View {
    reader: Reader,
    bounds: Bounds,
}

impl SnapshotView for View {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        writeln!(to, "{}", self.bounds)?;
        for pair in self.reader.scan(&self.bounds).map_err(io::Error::other)? {
            let (key, value) = pair.map_err(io::Error::other)?;
            writeln!(to, "{} {}", key.value(), value.value())?;
        }
        Ok(())
    }
}
