//! Writes the log: one transaction without a sync for each batch, and an empty durable transaction for each sync.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use oarlock_raftnode::raft::eraftpb::Entry;
use oarlock_raftnode::storage::encoding::{decode_state, encode_entry, encode_state};
use oarlock_raftnode::storage::{LogBatch, LogError, LogReader, LogState, LogStore};
use redb::{Database, Durability, ReadableDatabase, ReadableTable, TableDefinition};

use crate::error::failed;
use crate::reader::{Reader, Terms, Version};

/// One record: the state of the log.
const STATE: TableDefinition<(), &[u8]> = TableDefinition::new("raft_state");
/// The entries by index.
const ENTRIES: TableDefinition<u64, &[u8]> = TableDefinition::new("raft_entries");

/// The size of redb's cache. It can be small, because the node keeps the newest entries in memory itself.
const CACHE_BYTES: usize = 16 << 20;
/// The limit of a batch. It keeps every record below redb's limit for a value, 3 GiB.
const MAX_BATCH_BYTES: u64 = 1 << 30;

/// A [`LogStore`] in two tables of a redb database. Open it, `boot` it, and give it to `NodeBuilder::new`.
pub struct RedbLog {
    reader: Arc<Reader>,
    database: Database,
    /// The index of the newest snapshot mark that was synced.
    durable_mark: u64,
    /// The size of all records of entries.
    bytes: u64,
    /// Whether a write or a sync has failed, so that the contents of the disk are unknown.
    is_poisoned: bool,
}

impl RedbLog {
    /// Opens or creates the database file at `path`, in a directory that exists. redb locks the file.
    ///
    /// # Errors
    /// As for [`new`](Self::new). [`LogError::Other`] if the file is open already.
    pub fn open(path: &Path) -> Result<Self, LogError> {
        let database = Database::builder().set_cache_size(CACHE_BYTES).create(path);
        let database = database.map_err(failed("open"))?;
        sync_name(path).map_err(failed("sync the directory of"))?;
        Self::new(database)
    }

    /// The log in `database`. Reads and verifies every entry, so that a member knows about damage before it votes.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if a record is damaged or missing, or an error of redb.
    pub fn new(database: Database) -> Result<Self, LogError> {
        create_tables(&database).map_err(failed("open"))?;
        let transaction = database.begin_read().map_err(failed("read"))?;
        let states = transaction.open_table(STATE).map_err(failed("read"))?;
        let state = match states.get(()).map_err(failed("read"))? {
            Some(record) => decode_state(record.value())?,
            None => LogState::empty(),
        };

        let entries = transaction.open_table(ENTRIES).map_err(failed("read"))?;
        let mut log = Version { state, terms: Terms::default(), entries };
        let mut bytes = 0;
        for index in log.state.first_index..=log.state.last_index {
            let (entry, len) = log.read(index)?;
            log.terms.append(&entry);
            bytes += len;
        }

        let durable_mark = log.state.snapshot_index();
        let reader = Arc::new(Reader::new(log));
        Ok(Self { reader, database, durable_mark, bytes, is_poisoned: false })
    }

    /// Writes `state` and `entries`, and removes the entries outside of the new bounds, atomically and without a sync.
    fn write(&mut self, state: LogState, entries: &[Entry]) -> Result<(), redb::Error> {
        let old = self.reader.newest();
        let mut terms = old.terms.clone();
        let mut transaction = self.database.begin_write()?;
        transaction.set_durability(Durability::None)?;

        let mut table = transaction.open_table(ENTRIES)?;
        let old_first = old.state.first_index;
        let old_end = old.state.last_index + 1;
        let kept_end = entries.first().map_or(state.last_index + 1, |first| first.index);
        let released = old_first..state.first_index.min(old_end);
        let overwritten = kept_end.max(old_first)..old_end;
        for index in released.chain(overwritten) {
            self.bytes -= table.remove(index)?.map_or(0, |record| record.value().len() as u64);
        }

        for entry in entries {
            let record = encode_entry(entry);
            table.insert(entry.index, record.as_slice())?;
            self.bytes += record.len() as u64;
            terms.append(entry);
        }
        drop(table);

        transaction.open_table(STATE)?.insert((), encode_state(&state).as_slice())?;
        transaction.commit()?;

        terms.release(state.first_index);
        let entries = self.database.begin_read()?.open_table(ENTRIES)?;
        self.reader.publish(Version { state, terms, entries });
        Ok(())
    }

    /// A durable commit also makes all earlier commits durable.
    fn commit_durably(&self) -> Result<(), redb::Error> {
        let mut transaction = self.database.begin_write()?;
        transaction.set_durability(Durability::Immediate)?;
        // Otherwise redb takes damage in this commit for a torn write, and silently returns to the one before.
        transaction.set_two_phase_commit(true);
        Ok(transaction.commit()?)
    }

    fn check_not_poisoned(&self) -> Result<(), LogError> {
        if self.is_poisoned { Err(LogError::Poisoned { cause: None }) } else { Ok(()) }
    }

    fn poison(&mut self, op: &'static str, error: redb::Error) -> LogError {
        self.is_poisoned = true;
        failed(op)(error)
    }
}

impl LogStore for RedbLog {
    fn state(&self) -> Result<LogState, LogError> {
        Ok(self.reader.newest().state.clone())
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        self.reader.clone()
    }

    fn append(&mut self, batch: &LogBatch<'_>) -> Result<(), LogError> {
        self.check_not_poisoned()?;
        let bytes = batch.entries.iter().map(LogBatch::cost).sum();
        if bytes > MAX_BATCH_BYTES {
            return Err(LogError::TooLarge { bytes });
        }

        let state = self.reader.newest().state.after(batch)?;
        self.write(state, batch.entries).map_err(|error| self.poison("append to", error))
    }

    fn max_batch(&self) -> u64 {
        MAX_BATCH_BYTES
    }

    fn sync(&mut self) -> Result<(), LogError> {
        self.check_not_poisoned()?;
        self.commit_durably().map_err(|error| self.poison("sync", error))?;
        self.durable_mark = self.reader.newest().state.snapshot_index();
        Ok(())
    }

    fn release(&mut self, before: u64) -> Result<(), LogError> {
        self.check_not_poisoned()?;
        if before > self.durable_mark + 1 {
            return Err(LogError::NoMark { before });
        }

        let mut state = self.state()?;
        state.first_index = state.first_index.max(before);
        self.write(state, &[]).map_err(|error| self.poison("release", error))
    }

    fn size(&self) -> u64 {
        self.bytes
    }

    fn close(mut self: Box<Self>) -> Result<(), LogError> {
        self.sync()
    }
}

impl fmt::Debug for RedbLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedbLog")
            .field("state", &self.reader.newest().state)
            .finish_non_exhaustive()
    }
}

/// Creates the tables if they are missing. The commit is durable, and so is everything that is read after it.
fn create_tables(database: &Database) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;
    transaction.open_table(STATE)?;
    transaction.open_table(ENTRIES)?;
    Ok(transaction.commit()?)
}

/// redb syncs the content of its file, but not the directory. A power cut could lose a new file altogether.
fn sync_name(file: &Path) -> io::Result<()> {
    file.canonicalize()?.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
}
