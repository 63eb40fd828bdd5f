//! The contenders: every log behind the same few calls.

mod baseline;
mod fjall;
mod oarlock;
mod okaywal;
mod raft_engine;
mod redb;

use std::fs;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;

use crate::Result;

pub(crate) use self::oarlock::Oarlock;

/// Entries to append: consecutive, in one unit.
pub(crate) struct Batch<'a> {
    pub(crate) first: u64,
    pub(crate) payloads: &'a [Bytes],
}

/// A log with one caller.
pub(crate) trait Log {
    /// Not timed: puts a batch into the form in which this log takes it.
    fn stage(&mut self, batch: &Batch<'_>);

    /// Timed: encodes, writes and indexes what was staged; with `sync`, returns once it is durable.
    fn commit(&mut self, sync: bool) -> Result<()>;

    /// Not timed: makes everything durable, and runs the maintenance that would run in the background.
    fn settle(&mut self) -> Result<()>;

    /// One entry by its index: gives its length.
    fn get(&mut self, index: u64) -> Result<usize>;

    /// Consecutive entries: gives the sum of their lengths.
    fn range(&mut self, range: Range<u64>) -> Result<usize>;
}

/// A log with many callers, each of which appends entries of its own and waits until they are durable.
pub(crate) trait Shared: Sync {
    /// Appends one entry as caller number `thread`.
    fn append(&self, thread: usize, payload: &Bytes) -> Result<()>;

    /// Waits for background writes, which would slow down the next contender.
    fn settle(&self) -> Result<()> {
        Ok(())
    }

    /// Entries made durable by one sync so far, on average, if it counts them.
    fn shared(&self) -> Option<f64> {
        None
    }
}

/// A contender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Who {
    Baseline,
    Oarlock,
    RaftEngine,
    RaftEngineTuned,
    OkayWal,
    Fjall,
    Redb,
}

impl Who {
    /// All contenders.
    pub(crate) const ALL: &[Self] = &[
        Self::Baseline,
        Self::Oarlock,
        Self::RaftEngine,
        Self::RaftEngineTuned,
        Self::OkayWal,
        Self::Fjall,
        Self::Redb,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Baseline => "baseline",
            Self::Oarlock => "oarlock-wal",
            Self::RaftEngine => "raft-engine",
            Self::RaftEngineTuned => "raft-engine tuned",
            Self::OkayWal => "okaywal",
            Self::Fjall => "fjall",
            Self::Redb => "redb",
        }
    }

    /// Whether its appends can be left unsynced. okaywal's commit always syncs.
    pub(crate) fn appends_unsynced(self) -> bool {
        self != Self::OkayWal
    }

    /// Creates `dir` and a log in its steady state: past any first files that differ from later ones, and with `bytes`
    /// of room prepared if the log prepares files.
    pub(crate) fn create(self, dir: &Path, bytes: u64) -> Result<Box<dyn Log>> {
        fs::create_dir_all(dir)?;
        let mut log: Box<dyn Log> = match self {
            Self::Baseline => Box::new(baseline::Baseline::create(dir)?),
            Self::Oarlock => Box::new(Oarlock::maintained(dir)?),
            Self::RaftEngine => Box::new(raft_engine::Engine::open(dir)?),
            Self::RaftEngineTuned => Box::new(raft_engine::Engine::open_tuned(dir, bytes)?),
            Self::OkayWal => Box::new(okaywal::OkayWal::recycling(dir)?),
            _ => self.open(dir)?,
        };
        log.settle()?;
        settle_files(dir)?;
        Ok(log)
    }

    /// A new log in `dir` that keeps everything, to be read and opened again.
    pub(crate) fn create_to_read(self, dir: &Path) -> Result<Box<dyn Log>> {
        fs::create_dir_all(dir)?;
        match self {
            Self::Oarlock => Ok(Box::new(Oarlock::create(dir, 64 << 20)?)),
            _ => self.open(dir),
        }
    }

    /// The log in `dir`.
    pub(crate) fn open(self, dir: &Path) -> Result<Box<dyn Log>> {
        Ok(match self {
            Self::Baseline => return Err("the baseline is not a log".into()),
            Self::Oarlock => Box::new(Oarlock::open(dir)?),
            Self::RaftEngine => Box::new(raft_engine::Engine::open(dir)?),
            Self::RaftEngineTuned => Box::new(raft_engine::Engine::open_uncompressed(dir)?),
            Self::OkayWal => Box::new(okaywal::OkayWal::keeping(dir)?),
            Self::Fjall => Box::new(fjall::Fjall::open(dir)?),
            Self::Redb => Box::new(redb::Redb::open(dir)?),
        })
    }

    /// A new log in `dir` for several callers; `None` if it has no way to share a sync among them.
    pub(crate) fn create_shared(self, dir: &Path, bytes: u64) -> Result<Option<Box<dyn Shared>>> {
        fs::create_dir_all(dir)?;
        let log: Box<dyn Shared> = match self {
            Self::Baseline => Box::new(baseline::SharedBaseline::create(dir)?),
            Self::Oarlock => Box::new(oarlock::SharedOarlock::create(dir)?),
            Self::RaftEngine => Box::new(raft_engine::Engine::open(dir)?),
            Self::RaftEngineTuned => Box::new(raft_engine::Engine::open_tuned(dir, bytes)?),
            Self::OkayWal => Box::new(okaywal::OkayWal::recycling(dir)?),
            _ => return Ok(None),
        };
        settle_files(dir)?;
        Ok(Some(log))
    }
}

/// Syncs the pages that a log's setup left dirty, so that no other contender's sync waits for them.
pub(crate) fn settle_files(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            settle_files(&path)?;
        } else {
            fs::File::open(path)?.sync_all()?;
        }
    }
    Ok(())
}

/// A key that sorts as the index does, for key-value stores.
fn key(index: u64) -> [u8; 8] {
    index.to_be_bytes()
}

/// For key-value stores: a missing entry is an error.
fn missing(index: u64) -> crate::Error {
    format!("entry {index} is missing").into()
}
