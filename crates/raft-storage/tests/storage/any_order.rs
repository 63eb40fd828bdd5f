//! Every call with any plausible argument at any time, also after `close`. None may lose what is committed.

use oarlock_raft_storage::{DiskStorage, Error};
use oarlock_wal::Vfs;
use oarlock_wal::testing::{SimDisk, Unsynced};
use raft::Storage;
use raft::eraftpb::{Entry, EntryType};

use crate::{
    all_entries, bootstrap, entry, hard_state, open, open_or_create, snapshot, start, voters,
};

/// A state machine in memory, whose state is one byte for each entry. All entries are committed, and of term 1.
struct Program {
    storage: DiskStorage,
    /// The state at index 1.
    seed: Vec<u8>,
    last: u64,
}

fn entries(first: u64, last: u64, term: u64) -> Vec<Entry> {
    (first..=last).map(|index| entry(index, term, EntryType::EntryNormal, 1)).collect()
}

impl Program {
    fn state_at(&self, index: u64) -> Vec<u8> {
        self.seed.iter().copied().chain(2..=index as u8).collect()
    }

    fn call(&mut self, disk: &SimDisk, dice: u8, rng: &mut fastrand::Rng) -> Result<(), Error> {
        let (storage, index) = (self.storage.clone(), rng.u64(..self.last + 3));
        let commit = storage.initial_state().expect("known").hard_state.commit;

        match dice {
            0..3 => {
                let first = if rng.bool() { self.last + 1 } else { index };
                let last = first + rng.u64(..3);
                storage.append(&entries(first, last, 1))?;
                self.last = self.last.max(last);
            }
            3 if self.last == 1 => {
                storage.create_snapshot(1, b"backup")?;
                self.seed = b"backup".into();
            }
            3 | 4 => storage.create_snapshot(index, &self.state_at(index))?,
            5 => {
                let mut own = snapshot(index, 1, voters(&[1]));
                // At index 1, this is the snapshot without data that names the first members.
                own.set_data(self.state_at(index).into_iter().filter(|_| index > 1).collect());
                storage.apply_snapshot(&own)?;
                self.last = self.last.max(index);
            }
            6 => storage.compact(index)?,
            7 => {
                let covered = storage.snapshot(0, 0).unwrap_or_default().get_metadata().index;
                storage.compact_applied(index.min(covered))?;
            }
            8 => storage.set_commit(index)?,
            9 if rng.bool() => storage.set_hardstate(&hard_state(rng.u64(..3), 0, 0))?,
            9 => storage.set_hardstate(&hard_state(1, 0, index.min(self.last)))?,
            10 => {
                storage.save(&entries(index.min(commit), index, 2), Some(&hard_state(2, 0, 0)))?;
            }
            11 => storage.apply_snapshot(&snapshot(index.min(commit), 2, voters(&[1])))?,
            12 => storage.set_conf_state(index, &voters(&[1]))?,
            13 => {
                storage.close()?;
                let opened = open_or_create(disk, 1)?;
                opened.initialize(voters(&[2]))?;
                opened.set_conf_state(index.min(1), &voters(&[1]))?;
                self.storage = start(opened, 0)?.0;
            }
            14 => storage.close()?,
            _ => drop(open(disk, index)?),
        }
        Ok(())
    }

    /// All that a refused call must leave as it is.
    fn observe(&self, disk: &SimDisk) -> String {
        let storage = &self.storage;
        let files = disk.list("/data/snap".as_ref());
        format!(
            "{:?}",
            (storage.initial_state(), all_entries(storage), storage.snapshot(0, 0), files)
        )
    }
}

fn try_seed(seed: u64) -> Result<(), String> {
    let (mut rng, mut disk) = (fastrand::Rng::with_seed(seed), SimDisk::new());
    let storage = bootstrap(&disk, &[1]);
    let mut program = Program { storage, seed: Vec::new(), last: 1 };
    for step in 0..30 {
        let (before, dice) = (program.observe(&disk), rng.u8(..18));
        let place = format!("seed {seed}, step {step}, call {dice}");
        if program.call(&disk, dice, &mut rng).is_err() && program.observe(&disk) != before {
            return Err(format!("{place}: a refusal has changed the storage"));
        }
        let after = disk.after(Unsynced::Random(rng.u64(..)));
        let (storage, snapshot, applied) =
            open(&after, 0).map_err(|error| format!("{place}: {error}"))?;
        let mut state = snapshot.unwrap_or_default().data.to_vec();
        for entry in all_entries(&storage) {
            if entry.index > applied && entry.term == 1 {
                state.extend(&entry.data);
            }
        }
        if state != program.state_at(program.last) {
            return Err(format!("{place}: only {state:?} is left at index {}", program.last));
        }
        if rng.u8(..4) == 0 {
            (program.storage, disk) = (storage, after);
        }
    }
    Ok(())
}

#[test]
fn no_order_of_calls_loses_a_committed_entry() {
    let seeds = if std::env::var_os("OARLOCK_LONG").is_some() { 5000 } else { 100 };
    let failures: Vec<_> = (0..seeds).filter_map(|seed| try_seed(seed).err()).collect();
    assert!(failures.is_empty(), "R5: {failures:#?}");
}
