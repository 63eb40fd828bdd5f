//! Random operations on this storage and on `MemStorage`, with restarts, and with power cuts inside the operations.

use std::collections::BTreeMap;

use oarlock_raft_storage::{DiskStorage, Error};
use oarlock_wal::testing::{SimDisk, Unsynced};
use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot};
use raft::storage::MemStorage;
use raft::{GetEntriesContext, Storage};

use crate::{all_entries, entry, hard_state, open, open_or_create, snapshot, start, voters};

#[derive(Clone, Debug)]
enum Op {
    Save(Vec<Entry>, HardState),
    /// The two calls of a loop that was written for `MemStorage`.
    AppendThenHardState(Vec<Entry>, HardState),
    SetConfState(u64, ConfState),
    CreateSnapshot(Snapshot),
    Compact(u64),
    ApplySnapshot(Snapshot),
}

/// A `MemStorage`, and what it does not keep.
#[derive(Default)]
struct Model {
    memory: MemStorage,
    /// The entry before the first. `MemStorage` forgets its term when it compacts.
    base: (u64, u64),
    confs: BTreeMap<u64, ConfState>,
    snapshot: Option<Snapshot>,
}

impl Model {
    fn fork(&self) -> Self {
        let memory = MemStorage::new();
        if self.base.0 > 0 {
            memory
                .wl()
                .apply_snapshot(snapshot(self.base.0, self.base.1, voters(&[])))
                .expect("new");
        }
        memory.wl().append(&all_entries(&self.memory)).expect("in order");
        memory.wl().set_hardstate(self.hard_state());
        Self { memory, base: self.base, confs: self.confs.clone(), snapshot: self.snapshot.clone() }
    }

    fn hard_state(&self) -> HardState {
        self.memory.rl().hard_state().clone()
    }

    fn last(&self) -> u64 {
        self.memory.last_index().expect("known")
    }

    fn term(&self, index: u64) -> u64 {
        if index == self.base.0 { self.base.1 } else { self.memory.term(index).expect("there") }
    }

    fn conf_at(&self, index: u64) -> ConfState {
        self.confs.range(..=index).next_back().expect("the first members").1.clone()
    }

    /// The indexes of the conf changes after `index`.
    fn changes_after(&self, index: u64) -> Vec<u64> {
        let is_wanted =
            |entry: &Entry| entry.index > index && entry.get_entry_type() != EntryType::EntryNormal;
        all_entries(&self.memory).into_iter().filter(is_wanted).map(|entry| entry.index).collect()
    }

    fn apply(&mut self, op: &Op) {
        match op.clone() {
            Op::Save(entries, state) | Op::AppendThenHardState(entries, state) => {
                self.memory.wl().append(&entries).expect("in order");
                self.memory.wl().set_hardstate(state);
            }
            Op::SetConfState(index, conf) => drop(self.confs.insert(index, conf)),
            Op::CreateSnapshot(snapshot) => self.snapshot = Some(snapshot),
            Op::Compact(index) => {
                self.base = (index - 1, self.term(index - 1));
                self.memory.wl().compact(index).expect("there");
            }
            Op::ApplySnapshot(snapshot) => {
                let head = snapshot.get_metadata();
                self.base = (head.index, head.term);
                self.confs = [(head.index, head.get_conf_state().clone())].into();
                if head.term > self.hard_state().term {
                    self.memory.wl().mut_hard_state().vote = 0; // `MemStorage` carries it into the new term
                }
                self.memory.wl().apply_snapshot(snapshot.clone()).expect("newer");
                self.snapshot = Some(snapshot);
            }
        }
    }

    /// The states that a power cut inside `op` may leave.
    fn states_inside(&self, op: &Op) -> Vec<Self> {
        let mut ops = vec![Op::Save(Vec::new(), self.hard_state()), op.clone()];
        if let Op::Save(entries, state) | Op::AppendThenHardState(entries, state) = op {
            for len in 1..=entries.len() {
                let commit = state.commit.min(entries[len - 1].index);
                let mut reached = hard_state(state.term, state.vote, commit);
                if matches!(op, Op::AppendThenHardState(..)) {
                    reached = self.hard_state();
                    if entries[len - 1].term > reached.term {
                        (reached.term, reached.vote) = (entries[len - 1].term, 0);
                    }
                }
                ops.push(Op::Save(entries[..len].to_vec(), reached));
            }
        }
        let after = |op| {
            let mut model = self.fork();
            model.apply(op);
            model
        };
        ops.iter().map(after).collect()
    }

    /// Whether `storage` has this log, term, vote and snapshot.
    fn is_in(&self, storage: &DiskStorage) -> bool {
        let (stored, own) = (storage.initial_state().expect("known").hard_state, self.hard_state());
        (storage.first_index().ok(), storage.last_index().ok())
            == (Some(self.base.0 + 1), Some(self.last()))
            && storage.term(self.base.0).ok() == Some(self.base.1)
            && (stored.term, stored.vote) == (own.term, own.vote)
            && all_entries(storage) == all_entries(&self.memory)
            && storage.snapshot(0, 0).ok() == self.snapshot
    }

    /// An operation of a correct loop whose state machine is at `applied`, which this may raise.
    fn draw(&self, rng: &mut fastrand::Rng, applied: &mut u64) -> Op {
        let HardState { term, vote, commit, .. } = self.hard_state();
        let covered = self.snapshot.as_ref().map_or(self.base.0, |it| it.get_metadata().index);
        let conf = voters(&[1, rng.u64(2..5), rng.u64(5..9)]);

        match (rng.u8(..12), self.changes_after(*applied).first()) {
            (0..3, Some(&index)) if index <= commit => Op::SetConfState(index, conf),
            (0..3, change) if commit > 0 => {
                *applied = change.map_or(commit, |index| commit.min(index - 1)).max(*applied);
                if *applied <= covered {
                    return Op::Save(Vec::new(), self.hard_state());
                }
                Op::CreateSnapshot(snapshot(*applied, self.term(*applied), self.conf_at(*applied)))
            }
            // `MemStorage` loses its last index if it compacts all entries.
            (3, _) if self.base.0 < covered.min(self.last().saturating_sub(1)) => {
                Op::Compact(rng.u64(self.base.0 + 1..=covered.min(self.last() - 1)) + 1)
            }
            (4, _) if rng.bool() => {
                Op::ApplySnapshot(snapshot(commit + rng.u64(1..9), term + 1, conf))
            }
            (dice, _) => {
                let first = (self.last() + 1).saturating_sub(rng.u64(..4)).max(commit + 1);
                let is_new_term = first <= self.last() || term == 0 || rng.u8(..4) == 0;
                let (term, vote) =
                    if is_new_term { (term + 1, rng.u64(..3)) } else { (term, vote) };

                let (count, len) = (rng.u64(..7), [0, 20, 9000][rng.usize(..3)]);
                let mut entries: Vec<_> = (first..first + count)
                    .map(|index| entry(index, term, EntryType::EntryNormal, len))
                    .collect();

                let may_change = self.changes_after(commit).iter().all(|index| *index >= first);
                if let Some(entry) = entries.last_mut() {
                    entry.set_context(b"request".iter().copied().take(rng.usize(..8)).collect());
                    entry.sync_log = rng.bool();
                    if may_change && rng.bool() {
                        entry.set_entry_type(
                            [EntryType::EntryConfChange, EntryType::EntryConfChangeV2]
                                [rng.usize(..2)],
                        );
                    }
                }

                let state = hard_state(term, vote, rng.u64(commit..first + count));
                if dice < 9 {
                    Op::Save(entries, state)
                } else {
                    Op::AppendThenHardState(entries, state)
                }
            }
        }
    }
}

fn run(storage: &DiskStorage, op: &Op) -> Result<(), Error> {
    match op {
        Op::Save(entries, state) => storage.save(entries, Some(state)),
        Op::AppendThenHardState(entries, state) => {
            storage.append(entries).and_then(|()| storage.set_hardstate(state))
        }
        Op::SetConfState(index, conf) => storage.set_conf_state(*index, conf),
        Op::CreateSnapshot(snapshot) => {
            storage.create_snapshot(snapshot.get_metadata().index, &snapshot.data)
        }
        Op::Compact(index) => storage.compact(*index),
        Op::ApplySnapshot(snapshot) => storage.apply_snapshot(snapshot),
    }
}

/// Compares the answers to a random read, which may lie outside the log.
fn compare_reads(storage: &DiskStorage, model: &Model, rng: &mut fastrand::Rng, place: &str) {
    let (last, memory) = (model.last(), &model.memory);
    let index = rng.u64(model.base.0.saturating_sub(2).max(1)..=last + 2);
    if index > model.base.0 {
        assert_eq!(storage.term(index), memory.term(index), "{place}: term {index}");
    }
    if index <= last && last > model.base.0 {
        let (high, limit) =
            (rng.u64(index..=last) + 1, [0, rng.u64(..200), rng.u64(..30_000)][rng.usize(..3)]);
        let context = || GetEntriesContext::empty(false);
        let read = storage.entries(index, high, limit, context());
        assert!(
            read == memory.entries(index, high, limit, context()),
            "{place}: {index}..{high}, limit {limit}"
        );
    }
}

fn try_seed(seed: u64) -> u32 {
    let (mut rng, mut disk, mut model) =
        (fastrand::Rng::with_seed(seed), SimDisk::new(), Model::default());
    let opened = open_or_create(&disk, 1).expect("creates");
    opened.set_conf_state(0, &voters(&[1, 2])).expect("writes");
    let (mut storage, _, mut applied) = start(opened, 0).expect("starts");
    model.confs.insert(0, voters(&[1, 2]));

    // The applied index that a state machine with a database has on disk.
    let (mut durable, mut cuts) = (0, 0);
    for step in 0..60 {
        let op = model.draw(&mut rng, &mut applied);
        let place = format!("seed {seed}, step {step}");
        let restarts = rng.u8(..4) == 0;
        if restarts && rng.bool() {
            disk.cut_power_after(rng.u64(..8));
        }

        let is_done = run(&storage, &op).is_ok();
        assert!(is_done || restarts, "{place}");
        let mut candidates = if is_done { Vec::new() } else { model.states_inside(&op) };
        model.apply(&op);

        match &op {
            Op::SetConfState(index, _) if is_done => applied = *index,
            Op::ApplySnapshot(snapshot) if is_done => applied = snapshot.get_metadata().index,
            _ => {}
        }
        if rng.bool() {
            durable = applied;
        }

        if !restarts {
            assert!(model.is_in(&storage), "{place}");
            assert_eq!(
                storage.initial_state().expect("known").hard_state,
                model.hard_state(),
                "{place}"
            );
            compare_reads(&storage, &model, &mut rng, &place);
            continue;
        }

        cuts += u32::from(!is_done);
        disk = disk.reboot(Unsynced::Random(rng.u64(..)));
        let given = if rng.bool() { durable } else { 0 };
        let restored;
        (storage, restored, applied) =
            open(&disk, given).unwrap_or_else(|error| panic!("{place}: {error}"));

        let highest_commit = model.hard_state().commit;
        candidates.push(model);
        model = candidates
            .into_iter()
            .find(|state| state.is_in(&storage))
            .unwrap_or_else(|| panic!("R1: {place}"));

        // A `ConfState` whose call failed may be stored all the same. The state machine applies its entry again.
        let is_needed = given < model.base.0 || (given == 0 && applied > 0);
        assert_eq!(restored, model.snapshot.clone().filter(|_| is_needed), "{place}");
        let state = storage.initial_state().expect("known");
        assert_eq!(state.conf_state, model.conf_at(applied), "R2: {place}");
        let lowest_commit =
            applied.max(*model.confs.keys().next_back().expect("the first members"));
        assert!(
            (lowest_commit..=highest_commit).contains(&state.hard_state.commit),
            "R2: {place}: {state:?}"
        );
        assert!(model.changes_after(state.hard_state.commit).len() <= 1, "R2: {place}: {state:?}");

        model.memory.wl().set_hardstate(state.hard_state);
        // What is applied again has the same result.
        applied = applied
            .max(lowest_commit)
            .max(model.snapshot.as_ref().map_or(0, |it| it.get_metadata().index));
        durable = given;
    }
    cuts
}

#[test]
fn the_storage_answers_as_memstorage_does_through_restarts_and_power_cuts() {
    let seeds = if std::env::var_os("OARLOCK_LONG").is_some() { 5000 } else { 100 };
    let cuts: u32 = (0..seeds).map(try_seed).sum();
    assert!(u64::from(cuts) > seeds, "only {cuts} power cuts came inside an operation");
}
