//! The storage of a state machine that keeps its own data. Knows nothing of the log, and is not on the log's disk.

use std::sync::Arc;

use bytes::Bytes;
use oarlock_core::util::random::Random;
use parking_lot::Mutex;

/// The simulated database file of one member: see [`Simulation::own_data`](crate::sim::Simulation::own_data).
///
/// A state machine [reads](Self::read) the file when it starts, [commits](Self::commit) its data and its applied index
/// at the end of each batch and restore, and [syncs](Self::sync) in [`flush`](oarlock_core::StateMachine::flush).
/// Commits survive the end of the process. A power cut undoes any number of the newest commits that were not synced.
///
/// ```
/// # use oarlock_sim::sim::DataFile;
/// let file = DataFile::new();
/// file.commit("sum 7 at 12");
/// file.sync();
/// file.commit("sum 9 at 13");
/// file.lose_unsynced();
/// assert_eq!(file.read(), "sum 7 at 12");
/// ```
#[derive(Clone, Debug, Default)]
pub struct DataFile(Arc<Mutex<Versions>>);

#[derive(Debug, Default)]
struct Versions {
    /// The durable content before `durable`.
    older: Bytes,
    durable: Bytes,
    /// The contents since `durable`, oldest first.
    unsynced: Vec<Bytes>,
}

impl Versions {
    /// Makes the newest commit durable.
    fn sync(&mut self) {
        if let Some(newest) = std::mem::take(&mut self.unsynced).pop() {
            self.older = std::mem::replace(&mut self.durable, newest);
        }
    }
}

impl DataFile {
    /// An empty file. Its clones are the same file.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The content of the newest commit; empty before the first.
    #[must_use]
    pub fn read(&self) -> Bytes {
        let versions = self.0.lock();
        versions.unsynced.last().unwrap_or(&versions.durable).clone()
    }

    /// Replaces the content in one atomic step, without a sync.
    pub fn commit(&self, content: impl Into<Bytes>) {
        self.0.lock().unsynced.push(content.into());
    }

    /// Makes all commits durable.
    pub fn sync(&self) {
        self.0.lock().sync();
    }

    /// Undoes every commit since the last sync, for [`MachineFixture::crash`](crate::MachineFixture::crash).
    pub fn lose_unsynced(&self) {
        self.0.lock().unsynced.clear();
    }

    /// Keeps none, some or all of the unsynced commits. Returns whether a commit was lost.
    pub(crate) fn cut_power(&self, random: &mut Random) -> bool {
        let mut versions = self.0.lock();
        let all = versions.unsynced.len();
        let some = random.below(all as u64) as usize;
        let kept = random.choice(&[0, some, all]).unwrap_or(0);
        versions.unsynced.truncate(kept);
        versions.sync();
        kept < all
    }

    /// Another file, with the content from before the last sync.
    pub(crate) fn older_copy(&self) -> Self {
        let durable = self.0.lock().older.clone();
        Self(Arc::new(Mutex::new(Versions { durable, ..Versions::default() })))
    }
}
