//! oarlock-wal, used as its documentation says: maintenance runs in a thread or in calls off the append path.

use std::hint::black_box;
use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::sync::Mutex;

use bytes::Bytes;
use oarlock_wal::{Batch as WalBatch, Entry, Options, Wal};

use super::{Batch, Log, Shared};
use crate::Result;

pub(crate) struct Oarlock {
    log: Wal,
    staged: Vec<Entry>,
}

/// The log gets its thread only in the rows that ask for one.
fn options() -> Options {
    Options::new().maintainer(false)
}

impl Oarlock {
    /// A log whose segments grow up to `segment_size`.
    pub(crate) fn create(dir: &Path, segment_size: u64) -> Result<Self> {
        let log = options().segment_size(segment_size).create(dir.join("wal"), b"bench")?;
        Ok(Self { log, staged: Vec::new() })
    }

    pub(crate) fn open(dir: &Path) -> Result<Self> {
        Ok(Self { log: options().open(dir.join("wal"))?, staged: Vec::new() })
    }

    /// Opens the log and checks every byte of it.
    pub(crate) fn verify(dir: &Path) -> Result<Wal> {
        Ok(options().verify(true).open(dir.join("wal"))?)
    }

    /// Fills the first segments, which are smaller, and prepares the next ones. It writes metadata, so that the log
    /// still has no entries.
    pub(crate) fn grown(self) -> Result<Self> {
        let filler = Bytes::from(vec![1; 512 << 10]);
        while self.log.stats().rolls < 4 {
            self.log.prepare()?;
            let metadata = Some(filler.clone());
            let _ = self.log.append(&WalBatch { metadata, ..WalBatch::default() })?;
        }
        let metadata = Some(Bytes::from_static(b"bench"));
        let _ = self.log.append(&WalBatch { metadata, ..WalBatch::default() })?;
        self.log.prepare()?;
        Ok(self)
    }

    /// A [grown](Self::grown) log whose thread prepares segments while the caller appends.
    pub(crate) fn maintained(dir: &Path) -> Result<Self> {
        let log = Options::new().segment_size(64 << 20).create(dir.join("wal"), b"bench")?;
        Self { log, staged: Vec::new() }.grown()
    }
}

impl Log for Oarlock {
    fn stage(&mut self, batch: &Batch<'_>) {
        let entries = (batch.first..).zip(batch.payloads);
        self.staged.clear();
        self.staged.extend(entries.map(|(index, data)| Entry::new(index, 1, 0, data.clone())));
    }

    fn commit(&mut self, sync: bool) -> Result<()> {
        let ticket = self.log.append(&WalBatch::of(&self.staged))?;
        if sync {
            self.log.wait(ticket)?;
        }
        Ok(())
    }

    fn settle(&mut self) -> Result<()> {
        self.log.sync()?;
        self.log.finish_segment()?;
        self.log.prepare()?;
        Ok(())
    }

    fn get(&mut self, index: u64) -> Result<usize> {
        Ok(self.log.entry(index)?.data.len())
    }

    fn range(&mut self, range: Range<u64>) -> Result<usize> {
        let mut bytes = 0;
        let _all = self.log.visit::<()>(range, |entry| {
            bytes += black_box(entry).data.len();
            ControlFlow::Continue(())
        })?;
        Ok(bytes)
    }
}

/// Callers take the next index under one lock and append there; they wait outside.
pub(crate) struct SharedOarlock {
    log: Wal,
    next: Mutex<u64>,
}

impl SharedOarlock {
    pub(super) fn create(dir: &Path) -> Result<Self> {
        let Oarlock { log, .. } = Oarlock::maintained(dir)?;
        Ok(Self { log, next: Mutex::new(1) })
    }
}

impl Shared for SharedOarlock {
    fn append(&self, _: usize, payload: &Bytes) -> Result<()> {
        let ticket = {
            let mut next = self.next.lock().map_err(|_| "another caller panicked")?;
            let entry = [Entry::new(*next, 1, 0, payload.clone())];
            *next += 1;
            self.log.append(&WalBatch::of(&entry))?
        };
        Ok(self.log.wait(ticket)?)
    }

    fn settle(&self) -> Result<()> {
        Ok(self.log.prepare().map(drop)?)
    }

    fn shared(&self) -> Option<f64> {
        let stats = self.log.stats();
        Some(stats.entries as f64 / stats.syncs as f64)
    }
}
