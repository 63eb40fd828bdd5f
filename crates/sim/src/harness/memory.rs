//! A disk and a state machine in memory, for front ends that test the core alone.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::sync::Arc;

use oarlock_core::{ApplyError, Committed, Config, RestoreError, SnapshotView, StateMachine};
use oarlock_logstore::{MemSnapshots, MemStore, SnapshotId};
use oarlock_membership::Levels;

use super::{Loss, Member, Options, Process};

#[derive(Clone, Default)]
pub struct MemDisk {
    pub store: MemStore,
    pub snapshots: MemSnapshots,
}

impl MemDisk {
    /// The options of a member on this disk, whose program reads all levels.
    pub fn options<P>(&self, process: P, config: Config, cache_bytes: u64) -> Options<P>
    where
        P: Process<Store = MemStore, Machine = Words>,
    {
        Options {
            store: self.store.clone(),
            snapshots: Arc::new(self.snapshots.clone()),
            machine: Words::default(),
            process,
            config,
            reads: Levels::ALL,
            cache_bytes,
            data_index: None,
            compacts_in_background: false,
        }
    }
}

impl<P: Process<Host = MemDisk>> Member<P> {
    /// Power loss. The first `kept` unsynced batches had reached the disk.
    pub fn crash(&mut self, kept: usize) {
        self.node = None;
        self.host.store = self.host.store.crash_keeping(kept);
    }

    /// Replaces the disk by an empty one: the member forgets its log and its votes.
    pub fn wipe(&mut self) {
        *self = Self { loss: Some(Loss::Disk), ..Self::new(MemDisk::default()) };
    }
}

/// A state machine that collects its commands, each of which is a line of text.
#[derive(Clone, Default)]
pub struct Words {
    pub words: Vec<String>,
    /// A hash of the words, in their order.
    pub digest: u64,
}

impl Words {
    fn push(&mut self, word: &str) {
        let mut hasher = DefaultHasher::new();
        (self.digest, word).hash(&mut hasher);
        self.digest = hasher.finish();
        self.words.push(word.to_owned());
    }
}

impl StateMachine for Words {
    type Output = ();

    fn apply(&mut self, entry: &Committed<'_>) -> Result<(), ApplyError> {
        self.push(std::str::from_utf8(entry.data)?);
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(self.clone()))
    }

    fn restore(&mut self, _: SnapshotId, from: &mut dyn io::Read) -> Result<(), RestoreError> {
        *self = Self::default();
        for word in io::read_to_string(from)?.lines() {
            self.push(word);
        }
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

impl SnapshotView for Words {
    fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        for word in &self.words {
            writeln!(to, "{word}")?;
        }
        Ok(())
    }
}
