//! The state machine. A batch of entries is one SQLite transaction, and each entry is a savepoint in it.

use std::fs::File;
use std::io::Read;
use std::mem;

use oarlock_raftnode::sessions::{Record, SessionMachine, SessionStore};
use oarlock_raftnode::{Committed, SnapshotId, SnapshotView, StateMachine};

use crate::Failure;
use crate::copy::{self, Files, View};
use crate::sql::{Answer, Database, Statement};

/// In WAL mode, readers do not block the writer. With `NORMAL`, a commit is not synced: a power cut may undo the last
/// commits, and Raft's log repeats them. `fullfsync` is for macOS.
const SETUP: &str = "
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = NORMAL;
    PRAGMA fullfsync = ON;
    PRAGMA journal_size_limit = 67108864;
    PRAGMA foreign_keys = ON;
    CREATE TABLE IF NOT EXISTS oarlock_sessions (key BLOB PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS oarlock_state AS SELECT 0 AS applied, 0 AS commits;
";

/// A change in the open transaction.
enum Change {
    Sql(Vec<Statement>),
    PutRecord([u8; 16], Vec<u8>),
    DeleteRecord([u8; 16]),
}

pub struct SqlMachine {
    files: Files,
    database: Database,
    applied: u64,
    /// Kept to be made again, if a statement rolls the whole transaction back.
    uncommitted: Vec<Change>,
    syncs_each_entry: bool,
    /// Whether SQLite syncs a commit at present.
    syncs_commits: bool,
    is_synced: bool,
    _lock: File,
}

impl SqlMachine {
    pub fn open(files: &Files) -> Result<Self, Failure> {
        let lock = files.take()?;
        let database = Database::writer(&files.database())?;
        database.connection.execute_batch(SETUP)?;
        let applied = copy::stored_index(&database.connection)?;
        Ok(Self {
            files: files.clone(),
            database,
            applied,
            uncommitted: Vec::new(),
            syncs_each_entry: false,
            syncs_commits: false,
            is_synced: false,
            _lock: lock,
        })
    }

    /// Gives each entry a synced commit of its own. That is no safer; `measure` compares with it.
    pub fn sync_each_entry(&mut self) -> Result<(), Failure> {
        self.syncs_each_entry = true;
        self.sync_commits(true)
    }

    /// Whether the last commit was synced. The tests' power cuts undo the others.
    pub const fn is_synced(&self) -> bool {
        self.is_synced
    }

    fn sync_commits(&mut self, on: bool) -> Result<(), Failure> {
        self.syncs_commits = on;
        let mode = if on { "FULL" } else { "NORMAL" };
        Ok(self.database.connection.pragma_update(None, "synchronous", mode)?)
    }

    fn is_in_transaction(&self) -> bool {
        !self.database.connection.is_autocommit()
    }

    fn begin(&self) -> rusqlite::Result<()> {
        if self.is_in_transaction() { Ok(()) } else { self.database.own("BEGIN IMMEDIATE", []) }
    }

    /// Commits the rows, the sessions and the index together.
    fn commit(&mut self, index: u64) -> Result<(), Failure> {
        self.begin()?;
        // `commits` makes the row differ. SQLite neither writes nor syncs a commit that changes no byte.
        self.database.own(
            "UPDATE oarlock_state SET applied = ?, commits = commits + 1",
            [i64::try_from(index)?],
        )?;
        self.database.own("COMMIT", [])?;

        self.uncommitted.clear();
        self.applied = index;
        self.is_synced = self.syncs_commits;
        Ok(())
    }

    /// Makes a change that must succeed.
    fn make(&mut self, change: Change) -> Result<(), Failure> {
        self.begin()?;
        match &change {
            Change::Sql(statements) => drop(self.database.run(statements)??),
            Change::PutRecord(key, value) => self.database.own(
                "INSERT INTO oarlock_sessions VALUES (?1, ?2) ON CONFLICT DO UPDATE SET value = ?2",
                (key, value),
            )?,
            Change::DeleteRecord(key) => {
                self.database.own("DELETE FROM oarlock_sessions WHERE key = ?", [key])?
            }
        }
        self.uncommitted.push(change);
        Ok(())
    }
}

impl StateMachine for SqlMachine {
    type Output = Answer;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<Answer, Failure> {
        if self.syncs_each_entry && self.is_in_transaction() {
            self.commit(entry.index - 1)?; // only now, because an entry's session is stored after its `apply`
        }

        let Ok(statements) = serde_json::from_slice::<Vec<Statement>>(entry.data) else {
            return Ok(Err("the entry is not a list of statements".into()));
        };
        self.begin()?;
        self.database.own("SAVEPOINT entry", [])?;
        let answer = self.database.run(&statements)?;

        if answer.is_ok() {
            self.database.own("RELEASE entry", [])?;
            self.uncommitted.push(Change::Sql(statements));
        } else if self.is_in_transaction() {
            self.database.own("ROLLBACK TO entry", [])?;
            self.database.own("RELEASE entry", [])?;
        } else {
            // ON CONFLICT ROLLBACK, RAISE(ROLLBACK) or the limit of steps has undone the earlier entries of the batch.
            // They are made again and committed, so that no entry runs more than twice.
            for change in mem::take(&mut self.uncommitted) {
                self.make(change)?;
            }
            self.commit(entry.index - 1)?;
        }
        Ok(answer)
    }

    fn applies_in_batches(&self) -> bool {
        true
    }

    fn end_batch(&mut self, index: u64) -> Result<(), Failure> {
        self.commit(index)
    }

    fn keeps_own_data(&self) -> bool {
        true
    }

    fn applied_index(&self) -> u64 {
        self.applied
    }

    /// A commit with `synchronous = FULL` syncs SQLite's WAL, and so all earlier commits. A checkpoint would not do:
    /// while a reader holds it back, it may return without a sync.
    fn flush(&mut self, index: u64) -> Result<(), Failure> {
        self.sync_commits(true)?;
        self.commit(index)?;
        self.sync_commits(self.syncs_each_entry)
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, Failure> {
        Ok(Box::new(View::open(&self.files)?))
    }

    fn restore(&mut self, at: SnapshotId, content: &mut dyn Read) -> Result<(), Failure> {
        copy::restore(&self.files, content, at.index, &mut self.database.connection)?;
        self.applied = at.index;
        self.is_synced = self.syncs_commits;
        Ok(())
    }
}

impl SessionMachine for SqlMachine {
    fn encode_output(&self, answer: &Answer) -> Vec<u8> {
        serde_json::to_vec(answer).expect("an answer has only lists, texts and numbers")
    }

    fn decode_output(&self, bytes: &[u8]) -> Result<Answer, Failure> {
        Ok(serde_json::from_slice(bytes)?)
    }

    fn session_store(&mut self) -> Option<&mut dyn SessionStore> {
        Some(self)
    }
}

impl SessionStore for SqlMachine {
    fn put(&mut self, key: [u8; 16], value: &[u8]) -> Result<(), Failure> {
        self.make(Change::PutRecord(key, value.to_vec()))
    }

    fn delete(&mut self, key: [u8; 16]) -> Result<(), Failure> {
        self.make(Change::DeleteRecord(key))
    }

    fn load(&mut self) -> Result<Vec<Record>, Failure> {
        let mut all =
            self.database.connection.prepare("SELECT key, value FROM oarlock_sessions")?;
        let records =
            all.query_map([], |row| Ok((row.get(0)?, row.get::<_, Vec<u8>>(1)?.into())))?;
        Ok(records.collect::<Result<_, _>>()?)
    }
}
