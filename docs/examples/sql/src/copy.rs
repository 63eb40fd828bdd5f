//! Copies of the database, for new members and for the content of backups. A copy is an ordinary SQLite file.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use oarlock_raftnode::SnapshotView;
use rusqlite::backup::{Backup, StepResult};
use rusqlite::{Connection, OpenFlags};

use crate::Failure;

const BUFFER_BYTES: usize = 1 << 20;

/// A member's data directory.
#[derive(Clone, Debug)]
pub struct Files(pub PathBuf);

impl Files {
    pub fn database(&self) -> PathBuf {
        self.0.join("data.sqlite")
    }

    pub fn log(&self) -> PathBuf {
        self.0.join("raft")
    }

    /// Locks the directory against a second process, and removes the copies that a crash has left.
    pub(crate) fn take(&self) -> Result<File, Failure> {
        let dir = self.0.join("scratch");
        fs::create_dir_all(&dir)?;
        let lock = File::open(&dir)?;
        lock.try_lock().map_err(|error| format!("{} is in use: {error}", self.0.display()))?;

        fs::read_dir(dir)?.try_for_each(|file| fs::remove_file(file?.path()))?;
        Ok(lock)
    }

    pub(crate) fn scratch(&self) -> Scratch {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Scratch(self.0.join("scratch").join(NEXT.fetch_add(1, Ordering::Relaxed).to_string()))
    }
}

/// A file that is removed when dropped.
pub(crate) struct Scratch(pub(crate) PathBuf);

impl Scratch {
    fn connect(&self) -> rusqlite::Result<Connection> {
        let connection = Connection::open(&self.0)?;
        connection.execute_batch("PRAGMA synchronous = OFF; PRAGMA journal_mode = OFF")?;
        Ok(connection)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0); // otherwise the next start removes the file
    }
}

/// The database at one instant: an open read transaction, beside which the writer continues.
pub struct View {
    files: Files,
    reader: Connection,
}

impl View {
    pub fn open(files: &Files) -> Result<Self, Failure> {
        let reader =
            Connection::open_with_flags(files.database(), OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        reader.execute_batch("BEGIN")?;
        stored_index(&reader)?; // the first read fixes the instant; BEGIN does not
        Ok(Self { files: files.clone(), reader })
    }

    /// Copies the view to a file that has no name.
    fn to_file(&self) -> Result<File, Failure> {
        let scratch = self.files.scratch();
        copy_pages(&self.reader, &mut scratch.connect()?)?;
        scratch.connect()?; // takes the copy out of WAL mode, so that reading it needs no further files
        Ok(File::open(&scratch.0)?)
    }
}

impl SnapshotView for View {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        let file = self.to_file().map_err(io::Error::other)?;
        io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, file), to).map(drop)
    }
}

/// Replaces the database and its index in one transaction. Readers, and a start after a crash, find the old state or
/// the new one. A rename would write less, but would have to wait until every reader has closed the old file.
pub(crate) fn restore(
    files: &Files,
    content: &mut dyn Read,
    index: u64,
    live: &mut Connection,
) -> Result<(), Failure> {
    let scratch = files.scratch();
    let mut file = BufWriter::with_capacity(BUFFER_BYTES, File::create(&scratch.0)?);
    io::copy(content, &mut file)?;
    file.into_inner()?;

    let received = scratch.connect()?;
    received.execute("UPDATE oarlock_state SET applied = ?", [i64::try_from(index)?])?;
    copy_pages(&received, live)?;
    drop((received, scratch));

    // SQLite's WAL now holds the whole database. If a reader prevents this checkpoint, a later one does the work.
    Ok(live.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |_| Ok(()))?)
}

pub(crate) fn stored_index(connection: &Connection) -> Result<u64, Failure> {
    let index: i64 =
        connection.query_row("SELECT applied FROM oarlock_state", [], |row| row.get(0))?;
    Ok(index.try_into()?)
}

/// Copies page by page. `VACUUM INTO` may renumber rowids, and members would then differ.
fn copy_pages(from: &Connection, to: &mut Connection) -> Result<(), Failure> {
    const ALL_PAGES: i32 = -1;
    match Backup::new(from, to)?.step(ALL_PAGES)? {
        StepResult::Done => Ok(()),
        other => Err(format!("the database cannot be copied: {other:?}").into()),
    }
}
