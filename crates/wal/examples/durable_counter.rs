//! A counter that keeps its state in the log, and survives any crash of its process.
//!
//! `cargo run -p oarlock-wal --example durable_counter`. It shows the three rules for a user of this crate: answer a
//! caller only after waiting for its entry; recover from the snapshot that the log's mark names, and the entries behind
//! it; and drop old entries in the order snapshot file, mark, release, purge.

use std::error::Error;
use std::io::{Read, Write};
use std::path::Path;

use oarlock_wal::snapshot::SnapshotStore;
use oarlock_wal::{Batch, Entry, HardState, Options, SnapshotMark, Wal};

/// The number of entries after which a snapshot is taken.
const SNAPSHOT_AFTER: u64 = 1000;
/// The number of entries that are kept for slow readers, although a snapshot covers them.
const KEEP_ENTRIES: u64 = 100;

struct Counter {
    log: Wal,
    snapshots: SnapshotStore,
    term: u64,
    sum: u64,
    applied: u64,
    snapshot: u64,
}

impl Counter {
    fn open(dir: &Path) -> Result<Self, Box<dyn Error>> {
        let options = Options::new().segment_size(32 << 10); // small, so that a few thousand entries roll it
        let wal = dir.join("wal");
        // The log comes first: its lock also keeps a second process away from the snapshots.
        let log = if options.exists(&wal)? {
            options.open(&wal)?
        } else {
            options.create(&wal, b"me")?
        };
        let snapshots = SnapshotStore::open(dir.join("snap"))?;

        let mut sum = 0;
        let mut snapshot = 0;
        if let Some(mark) = log.snapshot() {
            let newest =
                snapshots.newest(|index, term| index == mark.index && term == mark.term)?;
            let found = newest.ok_or("the log's snapshot is gone or damaged")?;
            let mut content = [0; 8];
            snapshots.open_file(found.index, found.term)?.read_exact(&mut content)?;
            sum = u64::from_be_bytes(content);
            snapshot = found.index;
        }

        // This log has no peers, so every entry in it counts. With peers, only committed entries do.
        let mut applied = snapshot;
        while applied < log.last_index() {
            // Through a map, an unreadable block would end each start with a signal.
            for entry in log.without_maps().entries(applied + 1..log.last_index() + 1, 1 << 20)? {
                sum += u64::from_be_bytes(entry.data[..].try_into()?);
                applied = entry.index;
            }
        }

        let term = log.hard_state().term + 1; // a new term for each start
        let state = HardState { term, vote: 1, commit: applied };
        log.wait(log.append(&Batch::hard_state(state))?)?;
        Ok(Self { log, snapshots, term, sum, applied, snapshot })
    }

    /// Adds all of `steps`, in one write and one sync. The returned sum is durable.
    fn add(&mut self, steps: &[u64]) -> Result<u64, Box<dyn Error>> {
        let entries: Vec<Entry> = (self.applied + 1..)
            .zip(steps)
            .map(|(index, step)| Entry::new(index, self.term, 0, step.to_be_bytes().to_vec()))
            .collect();
        let ticket = self.log.append(&Batch::of(&entries))?;
        self.log.wait(ticket)?; // answer the callers only after this

        self.sum += steps.iter().sum::<u64>();
        self.applied = self.log.last_index();
        if self.applied - self.snapshot >= SNAPSHOT_AFTER {
            self.compact()?;
        }
        Ok(self.sum)
    }

    fn compact(&mut self) -> Result<(), Box<dyn Error>> {
        let index = self.applied;
        let term = self.log.term(index)?;

        let mut file = self.snapshots.create(index, term)?;
        file.write_all(&self.sum.to_be_bytes())?;
        file.commit()?; // 1. the whole file is durable,
        let mark = Batch::compact(SnapshotMark::new(index, term, "no members but me"));
        self.log.wait(self.log.append(&mark)?)?; // 2. then the log names the snapshot,
        self.log.release(index.saturating_sub(KEEP_ENTRIES))?; // 3. then the entries that it replaces may go,
        self.snapshots.purge(index)?; // 4. and the snapshot before it.
        self.snapshot = index;
        Ok(())
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let tmp = tempfile::tempdir()?;
    let mut counter = Counter::open(tmp.path())?;
    for _ in 0..100 {
        counter.add(&[3; 50])?;
    }
    assert!(counter.log.first_index() > 1, "old segments are gone");
    drop(counter);

    let mut counter = Counter::open(tmp.path())?;
    assert_eq!((counter.sum, counter.applied, counter.term), (15_000, 5_000, 2));
    assert_eq!(counter.add(&[1])?, 15_001);
    Ok(counter.log.close()?)
}
