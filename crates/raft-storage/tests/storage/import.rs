//! Imports from a `MemStorage`, in every order of its indexes, with odd reads, and through power cuts.

use oarlock_raft_storage::{Error, wal};
use oarlock_wal::Vfs;
use oarlock_wal::testing::{SimDisk, Unsynced};
use protobuf::Message;
use raft::eraftpb::ConfChangeType::{AddNode, RemoveNode};
use raft::eraftpb::EntryType::{EntryConfChange, EntryConfChangeV2, EntryNormal};
use raft::eraftpb::{ConfChange, ConfChangeSingle, ConfChangeV2, ConfState, Entry, Snapshot};
use raft::storage::MemStorage;
use raft::{Config, GetEntriesContext, RaftState, RawNode, Storage};

use crate::{all_entries, entry, hard_state, logger, open, options, snapshot, voters};

const LAST: u64 = 6;

/// The entries 3 and 5 each add a voter.
fn members_at(index: u64) -> ConfState {
    voters(&Vec::from_iter([1, 3, 5].into_iter().filter(|id| *id <= index.max(1))))
}

fn source(base: u64, commit: u64, len: usize) -> MemStorage {
    let source = MemStorage::new();
    if base > 0 {
        source.wl().apply_snapshot(snapshot(base, 1, members_at(base))).expect("new");
    }
    for index in base + 1..=LAST {
        let kind = if matches!(index, 3 | 5) { EntryConfChange } else { EntryNormal };
        source.wl().append(&[entry(index, 1, kind, len)]).expect("in order");
    }
    source.wl().set_hardstate(hard_state(2, 3, commit));
    source
}

fn snapshot_at(index: u64) -> Option<Snapshot> {
    (index > 0).then(|| snapshot(index, 1, members_at(index)))
}

fn import(disk: &SimDisk, source: &impl Storage, applied: u64, covered: u64) -> Result<(), Error> {
    let config = Config { applied, ..Config::new(1) };
    options(disk).import(
        "/data",
        &config,
        source,
        &members_at(applied),
        snapshot_at(covered).as_ref(),
    )
}

#[test]
fn an_import_keeps_the_source_or_refuses_it_in_every_order_of_its_indexes() {
    for seed in 0..400 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let [base, commit, applied, covered] =
            [LAST, LAST + 1, LAST + 1, LAST + 1].map(|most| rng.u64(..=most));
        let (disk, source, reached) =
            (SimDisk::new(), source(base, commit, 1), applied.max(covered));
        let imported = import(&disk, &source, applied, covered);
        assert_eq!(imported.is_ok(), disk.list("/data".as_ref()).is_ok(), "seed {seed}");
        if reached.max(commit) > LAST {
            assert!(matches!(imported, Err(Error::SourceBehind { .. })), "R7: seed {seed}");
            continue;
        }
        if reached < base {
            assert!(matches!(imported, Err(Error::Compacted { .. })), "seed {seed}");
            continue;
        }
        // Another applied index than that of the import may be refused, but never gets other members.
        if let Ok((storage, _, start)) = open(&disk, rng.u64(..=LAST)) {
            assert_eq!(
                storage.initial_state().expect("known").conf_state,
                members_at(start),
                "seed {seed}"
            );
        }
        let (storage, restored, start) = open(&disk, applied).expect("opens");
        let RaftState { hard_state, conf_state } = storage.initial_state().expect("known");
        assert_eq!(
            (hard_state.term, hard_state.vote, conf_state),
            (2, 3, members_at(start)),
            "seed {seed}"
        );
        assert!(hard_state.commit >= commit.max(reached), "seed {seed}");
        assert_eq!(all_entries(&storage), all_entries(&source), "seed {seed}");
        assert_eq!(restored, snapshot_at(covered).filter(|_| applied < base), "seed {seed}");
        assert_eq!(
            storage.snapshot(0, 0).ok(),
            snapshot_at(covered).filter(|_| covered >= base),
            "seed {seed}"
        );
        RawNode::new(&Config { applied: start, ..Config::new(1) }, storage.clone(), &logger())
            .expect("valid");
        for index in 0..=start {
            storage.compact_applied(index).expect("any margin will do");
        }
        assert_eq!(storage.first_index(), Ok(start + 1), "seed {seed}");
    }
}

#[test]
fn an_interrupted_import_never_opens_and_can_be_repeated() {
    for (base, has_empty_log) in [(0, false), (2, true)] {
        let (disk, source, mut unfinished) = (SimDisk::new(), source(base, 5, 9000), 0);
        if has_empty_log {
            open(&disk, 0).expect("creates");
        }
        disk.record();
        import(&disk, &source, 5, 4).expect("imports");
        for point in disk.crash_points() {
            for outcome in point.disk.outcomes(1) {
                let disk = point.disk.after(outcome);
                let is_whole = match open(&disk, 0) {
                    Err(Error::ImportUnfinished { .. }) => {
                        assert!(options(&disk).create("/data", &mut Config::new(1)).is_err(), "R7");
                        unfinished += 1;
                        false
                    }
                    opened => opened.expect("R7").0.last_index() != Ok(0),
                };
                match import(&disk, &source, 5, 4) {
                    Err(Error::LogExists { .. }) if is_whole => {}
                    again => assert!(again.is_ok() && !is_whole, "R7: {again:?}"),
                }
                let (storage, ..) = open(&disk.after(Unsynced::Lost), 5).expect("R7");
                assert!(all_entries(&storage) == all_entries(&source), "R7");
                assert_eq!(storage.initial_state().expect("known").hard_state, hard_state(2, 3, 5));
                assert_eq!(storage.snapshot(0, 0).ok(), snapshot_at(4));
            }
        }
        assert!(unfinished > 10, "R7");
    }
}

/// A source whose reads a function changes.
struct Odd(MemStorage, fn(&MemStorage, &mut Vec<Entry>));

impl Storage for Odd {
    fn initial_state(&self) -> raft::Result<RaftState> {
        self.0.initial_state()
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        _: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let mut entries = self.0.entries(low, high, None, context)?;
        self.1(&self.0, &mut entries);
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        self.0.term(index)
    }

    fn first_index(&self) -> raft::Result<u64> {
        self.0.first_index()
    }

    fn last_index(&self) -> raft::Result<u64> {
        self.0.last_index()
    }

    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        unreachable!("an import asks for no snapshot")
    }
}

#[test]
fn short_reads_are_continued_and_holes_huge_entries_and_a_running_source_are_refused() {
    let disk = SimDisk::new();
    let with_hole = Odd(source(0, 5, 1), |_, read| read.retain(|entry| entry.index != 5));
    let running = Odd(source(0, 5, 1), |source, _| source.wl().mut_hard_state().term += 1);
    for source in [with_hole, running] {
        assert!(matches!(import(&disk, &source, 2, 0), Err(Error::Source(_))));
    }
    let huge = import(&disk, &source(0, 5, 40_000), 2, 0);
    assert!(matches!(huge, Err(Error::Log(wal::Error::TooLarge { .. }))));
    let short = Odd(source(1, 5, 2), |_, read| read.truncate(1));
    import(&disk, &short, 2, 0).expect("imports");
    assert_eq!(all_entries(&open(&disk, 2).expect("opens").0), all_entries(&short.0));
}

#[test]
fn a_forgotten_term_is_not_guessed_and_an_invented_snapshot_is_refused() {
    let source = source(0, 5, 1);
    source.wl().compact(3).expect("there");
    assert!(matches!(import(&SimDisk::new(), &source, 2, 0), Err(Error::Source(_))));
    for (applied, covered, first) in [(2, 2, 3), (3, 0, 4)] {
        let disk = SimDisk::new();
        import(&disk, &source, applied, covered).expect("the advice works");
        let (storage, ..) = open(&disk, applied).expect("opens");
        assert_eq!((storage.first_index(), storage.term(first - 1)), (Ok(first), Ok(1)));
    }
    source.wl().set_conf_state(members_at(5));
    let (config, invented) = (Config { applied: 5, ..Config::new(1) }, source.snapshot(0, 0).ok());
    let refused = options(&SimDisk::new()).import(
        "/data",
        &config,
        &source,
        &members_at(5),
        invented.as_ref(),
    );
    assert!(matches!(refused, Err(Error::Source(_))));
}

#[test]
fn an_invented_snapshot_does_not_replace_a_state_in_memory() {
    for base in [0, 1, 2] {
        let (disk, source) = (SimDisk::new(), source(base, 5, 1));
        let import = |snapshot: Option<Snapshot>| {
            let (config, members) = (Config::new(1), members_at(0));
            options(&disk).import("/data", &config, &source, &members, snapshot.as_ref())
        };
        source.wl().set_conf_state(members_at(5));
        assert!(matches!(import(source.snapshot(0, 0).ok()), Err(Error::Source(_))), "R7: {base}");
        let first = snapshot_at(base).map(|it| Snapshot { data: Default::default(), ..it });
        import(first).expect("the advice works");
        assert_eq!(open(&disk, 0).expect("opens").2, base);
    }
}

#[test]
fn an_invented_snapshot_is_refused_where_the_log_begins() {
    let compacted = source(0, 5, 1);
    compacted.wl().compact(5).expect("there");
    for source in [compacted, source(5, 5, 1)] {
        source.wl().set_conf_state(members_at(5));
        let (disk, invented) = (SimDisk::new(), source.snapshot(0, 0).expect("invented"));
        let import = || {
            options(&disk).import(
                "/data",
                &Config::new(1),
                &source,
                &members_at(0),
                Some(&invented),
            )
        };
        let refusal = import().expect_err("R7").to_string();
        assert!(refusal.contains("committed a later entry"), "{refusal}");
        source.wl().set_hardstate(hard_state(2, 3, 6));
        import().expect("the advice for a state that is really empty works");
    }
}

#[test]
fn an_empty_source_is_refused_and_one_with_only_a_vote_is_not() {
    let (disk, source) = (SimDisk::new(), MemStorage::new_with_conf_state(voters(&[1])));
    let refusal = import(&disk, &source, 0, 0).expect_err("R7").to_string();
    assert!(refusal.contains("call create"), "{refusal}");
    options(&disk).create("/data", &mut Config::new(1)).expect("the advice works");
    source.wl().set_hardstate(hard_state(2, 3, 0));
    import(&disk, &source, 0, 0).expect("imports");
}

#[test]
fn a_refusal_names_the_harmless_remedy_first() {
    let (disk, source) = (SimDisk::new(), source(2, 5, 1));
    for (refused, remedy) in [
        (import(&disk, &source, 0, 0), "pass your snapshot"),
        (import(&disk, &source, 9, 0), "check Config::applied"),
        (open(&disk, 5).map(drop), "call import"),
    ] {
        let refusal = refused.expect_err("a mistake").to_string();
        let (first, _) = refusal.split_once("remove the member").expect("the last resort");
        assert!(first.contains(remedy), "{refusal}");
    }
    import(&disk, &source, 0, 2).expect("the advice works");
}

#[test]
fn members_from_the_other_side_of_a_conf_change_are_refused() {
    let (few, all) = (voters(&[1]), voters(&[1, 400]));
    for (change_type, old, new) in [(RemoveNode, &all, &few), (AddNode, &few, &all)] {
        let mut change = ConfChange { node_id: 400, id: 7, ..Default::default() };
        change.set_change_type(change_type);
        let mut joint = ConfChangeV2::default();
        joint.changes.push(ConfChangeSingle { node_id: 400, ..Default::default() });
        joint.changes[0].set_change_type(change_type);
        for (kind, data) in [
            (EntryConfChange, change.write_to_bytes()),
            (EntryConfChangeV2, joint.write_to_bytes()),
        ] {
            let source = MemStorage::new_with_conf_state(new.clone());
            let change = Entry { data: data.expect("encodes").into(), ..entry(2, 1, kind, 0) };
            source.wl().append(&[entry(1, 1, EntryNormal, 0), change]).expect("in order");
            let accepts = |applied, members, snapshot| {
                let config = Config { applied, ..Config::new(1) };
                options(&SimDisk::new())
                    .import("/data", &config, &source, members, snapshot)
                    .is_ok()
            };
            assert_eq!([accepts(2, old, None), accepts(1, new, None)], [false; 2], "R7");
            assert!(accepts(1, old, None) && accepts(2, new, None));
            let [before, after] = [1, 2].map(|index| snapshot(index, 1, new.clone()));
            let foreign = snapshot(2, 1, voters(&[1, 9]));
            assert!(!accepts(1, old, Some(&foreign)), "R7: no change adds member 9");
            let nobody = voters(&[]);
            assert!(accepts(1, new, Some(&before)), "the change had no effect");
            assert!(accepts(0, &nobody, Some(&after)), "the advice works");
            source.wl().set_conf_state(old.clone());
            assert!(accepts(2, old, None), "the program has skipped the change");
            assert!(accepts(2, new, None), "the source's ConfState is stale");
        }
    }
}
