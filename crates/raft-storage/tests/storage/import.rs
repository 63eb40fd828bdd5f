//! Imports from a `MemStorage`, in every order of its indexes, with odd reads, and through power cuts.

use std::assert_matches;

use oarlock_raft_storage::{Error, wal};
use oarlock_wal::Vfs;
use oarlock_wal::testing::{SimDisk, Unsynced};
use protobuf::Message;
use raft::eraftpb::ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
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
    source.wl().set_conf_state(members_at(LAST));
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
        let is_needed = applied < base || applied == 0;
        assert_eq!(restored, snapshot_at(covered).filter(|_| is_needed), "seed {seed}");
        assert_eq!(
            storage.snapshot(0, 0).ok(),
            snapshot_at(covered).filter(|_| covered >= base),
            "seed {seed}"
        );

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
                        assert!(options(&disk).create("/data", 1).is_err(), "R7");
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
        assert_matches!(import(&disk, &source, 2, 0), Err(Error::Source(_)));
    }
    let huge = import(&disk, &source(0, 5, 40_000), 2, 0);
    assert!(format!("{huge:?}").contains("larger segments"), "{huge:?}");
    assert_matches!(huge, Err(Error::Log(wal::Error::TooLarge { .. })));
    let short = Odd(source(1, 5, 2), |_, read| read.truncate(1));
    import(&disk, &short, 2, 0).expect("imports");
    assert_eq!(all_entries(&open(&disk, 2).expect("opens").0), all_entries(&short.0));
}

#[test]
fn a_forgotten_term_is_not_guessed_and_an_invented_snapshot_is_refused() {
    let source = source(0, 5, 1);
    source.wl().compact(3).expect("there");
    assert_matches!(import(&SimDisk::new(), &source, 2, 0), Err(Error::Source(_)));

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
    assert_matches!(refused, Err(Error::Source(_)));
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
    options(&disk).create("/data", 1).expect("the advice works");
    source.wl().set_hardstate(hard_state(2, 3, 0));
    import(&disk, &source, 0, 0).expect("imports");
}

#[test]
fn a_refusal_names_the_harmless_remedy_first() {
    let (disk, source) = (SimDisk::new(), source(2, 5, 1));
    for (refused, remedy) in [
        (import(&disk, &source, 0, 0), "pass your snapshot"),
        (import(&disk, &source, 9, 0), "check Config::applied"),
        (open(&SimDisk::new(), 5).map(drop), "call import"),
        (options(&disk).open_existing("/data", 1).map(drop), "Call create"),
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
            source.wl().set_hardstate(hard_state(1, 1, 0));
            let accepts = |applied, members, snapshot| {
                let config = Config { applied, ..Config::new(1) };
                options(&SimDisk::new())
                    .import("/data", &config, &source, members, snapshot)
                    .is_ok()
            };

            assert_eq!([accepts(2, old, None), accepts(1, new, None)], [false; 2], "R7");
            assert!(accepts(1, old, None), "{change_type:?} in {kind:?}");
            assert!(accepts(2, new, None), "{change_type:?} in {kind:?}");

            let [before, after] = [1, 2].map(|index| snapshot(index, 1, new.clone()));
            let foreign = snapshot(2, 1, voters(&[1, 9]));
            assert!(!accepts(1, old, Some(&foreign)), "R7: no change adds member 9");
            let nobody = voters(&[]);
            assert!(accepts(1, new, Some(&before)), "the change had no effect");
            assert!(accepts(0, &nobody, Some(&after)), "the advice works");

            source.wl().set_conf_state(old.clone());
            assert!(accepts(2, old, None), "the program has skipped the change");
            assert!(!accepts(2, new, None), "R7: the source contradicts them");
            assert!(!accepts(0, &nobody, Some(&after)), "R7: it contradicts the snapshot");
            assert!(!accepts(0, &nobody, None), "R7: nothing names member 1");
        }
    }
}

#[test]
fn a_conf_change_of_an_unknown_type_is_refused_until_it_is_applied() {
    // Both changes have the type 7, and name member 2.
    for (kind, data) in
        [(EntryConfChange, &[16, 7, 24, 2][..]), (EntryConfChangeV2, &[18, 4, 8, 7, 16, 2])]
    {
        let (old, new) = (voters(&[1]), voters(&[1, 2]));
        let source = MemStorage::new_with_conf_state(new.clone());
        let change = Entry { data: data.iter().copied().collect(), ..entry(2, 1, kind, 0) };
        source.wl().append(&[entry(1, 1, EntryNormal, 0), change]).expect("in order");
        source.wl().set_hardstate(hard_state(1, 1, 0));
        let import = |applied, members: &ConfState, snapshot: Option<Snapshot>| {
            let config = Config { applied, ..Config::new(1) };
            options(&SimDisk::new()).import("/data", &config, &source, members, snapshot.as_ref())
        };

        for members in [&old, &new] {
            let refusal = import(1, members, None).expect_err("R7").to_string();
            assert!(refusal.contains("index 2 has the unknown type 7"), "{refusal}");
        }
        import(2, &new, None).expect("the advice works");
        import(0, &voters(&[]), Some(snapshot(2, 1, new))).expect("the advice works");
    }
}

#[test]
fn a_source_whose_term_is_older_than_its_committed_entries_is_refused() {
    let source = source(0, 0, 1);
    source.wl().append(&[entry(LAST + 1, 3, EntryNormal, 1)]).expect("in order");
    // A crash may come between the entries of a new term and its hard state.
    for (term, applied, fits) in [(0, 0, false), (2, 7, false), (2, 6, true), (3, 7, true)] {
        source.wl().set_hardstate(hard_state(term, 0, 0));
        assert_eq!(import(&SimDisk::new(), &source, applied, 0).is_ok(), fits, "R7: term {term}");
    }
}

fn sorted(mut conf: ConfState) -> ConfState {
    for ids in
        [&mut conf.voters, &mut conf.learners, &mut conf.voters_outgoing, &mut conf.learners_next]
    {
        ids.sort_unstable();
    }
    conf
}

/// What raft-rs makes of `conf` when it applies `change`.
fn after(conf: &ConfState, change: &ConfChangeV2) -> ConfState {
    let store = MemStorage::new_with_conf_state(conf.clone());
    let mut node = RawNode::new(&Config::new(1), store, &logger()).expect("valid");
    node.apply_conf_change(change).map_or_else(|_| conf.clone(), sorted)
}

/// Conf changes that each have an effect, and the members at each index from 0 on.
fn history(rng: &mut fastrand::Rng, is_simple: bool) -> (Vec<ConfChangeV2>, Vec<ConfState>) {
    let (mut changes, mut confs) = (Vec::new(), vec![voters(&[1, 2])]);
    while changes.len() < LAST as usize {
        let (conf, mut change) = (&confs[changes.len()], ConfChangeV2::default());
        let (first, count) = (rng.u64(2..6), if is_simple { 1 } else { rng.u64(1..=2) });
        for node_id in (first..first + count).filter(|_| conf.voters_outgoing.is_empty()) {
            let mut step = ConfChangeSingle { node_id, ..Default::default() };
            let may_learn = !is_simple && !conf.learners.contains(&node_id) && rng.bool();
            let toggle = if conf.voters.contains(&node_id) { RemoveNode } else { AddNode };
            step.set_change_type(if may_learn { AddLearnerNode } else { toggle });
            change.changes.push(step);
        }
        confs.push(after(conf, &change));
        changes.push(change);
    }
    (changes, confs)
}

#[test]
fn wrong_members_are_refused_or_become_right_without_lacking_a_voter() {
    let seeds = if std::env::var_os("OARLOCK_LONG").is_some() { 10_000 } else { 300 };
    let (mut refused, mut harmless) = (0, 0);
    for seed in 0..seeds {
        let (mut rng, is_simple) = (fastrand::Rng::with_seed(seed), seed % 2 == 0);
        let (changes, confs) = history(&mut rng, is_simple);
        let mut indexes = [(); 4].map(|()| rng.usize(..confs.len()));
        indexes.sort_unstable();
        let [base, applied, newest, last] = indexes;
        let source = MemStorage::new();
        if base > 0 {
            source.wl().apply_snapshot(snapshot(base as u64, 1, confs[base].clone())).expect("new");
        }
        for (index, change) in (base as u64 + 1..).zip(&changes[base..last]) {
            let mut entry = entry(index, 1, EntryConfChangeV2, 0);
            entry.set_data(change.write_to_bytes().expect("encodes").into_iter().collect());
            source.wl().append(&[entry]).expect("in order");
        }
        source.wl().set_conf_state(confs[newest].clone());
        source.wl().set_hardstate(hard_state(1, 1, rng.usize(base..=last) as u64));

        // With learners, a change that the source may have applied does not tell the role before it: the limit of R7.
        let committed = newest.max(last.saturating_sub(1)); // only the last change can be pending
        let any = if is_simple || applied == committed { rng.usize(..confs.len()) } else { newest };
        for given in [applied, newest, any].map(|index| &confs[index]) {
            let (disk, config) =
                (SimDisk::new(), Config { applied: applied as u64, ..Config::new(1) });
            if let Err(error) = options(&disk).import("/data", &config, &source, given, None) {
                let may_be_newer = *given == confs[newest] && last > applied + 1;
                let is_ambiguous = may_be_newer && (applied > 0 || !is_simple);
                assert!(*given != confs[applied] || is_ambiguous, "seed {seed}: {error}");
                refused += 1;
                continue;
            }
            let (storage, ..) = open(&disk, config.applied).expect("opens");
            let mut conf = storage.initial_state().expect("known").conf_state;
            assert!(conf == confs[applied] || applied == 0, "R7: seed {seed}");
            let known = Vec::from_iter(confs[..=committed].iter().flat_map(|conf| &conf.voters));
            assert!(conf.voters.iter().all(|id| known.contains(&id)), "R7: seed {seed}");
            harmless += u32::from(conf != confs[applied]);
            for (change, right) in changes[applied..last].iter().zip(&confs[applied..]) {
                assert!(right.voters.iter().all(|id| conf.voters.contains(id)), "R7: seed {seed}");
                conf = after(&conf, change);
            }
            assert_eq!(conf, confs[last], "R7: seed {seed}");
        }
    }
    assert!(refused > 100 && harmless > 0, "{refused} refused, {harmless} harmless");
}

#[cfg(feature = "protobuf-codec")]
#[test]
fn a_cluster_grows_after_the_import_of_a_log_that_begins_at_index_1() {
    use crate::member::{Member, talk};

    for (applied, len) in [(0, 0), (0, 9000), (6, 9000)] {
        let (disk, source) = (SimDisk::new(), MemStorage::new_with_conf_state(voters(&[1, 2])));
        let entries = Vec::from_iter((1..=LAST).map(|index| entry(index, 2, EntryNormal, len)));
        source.wl().append(&entries).expect("in order");
        source.wl().set_hardstate(hard_state(2, 1, 0));
        let config = Config { applied, ..Config::new(1) };
        options(&disk).import("/data", &config, &source, &voters(&[1, 2]), None).expect("imports");
        // The other founder has no entry yet, and nothing can be applied before it has some.
        let (other, second) = (SimDisk::new(), Config::new(2));
        let source = MemStorage::new();
        source.wl().set_hardstate(hard_state(2, 1, 0));
        options(&other).import("/data", &second, &source, &voters(&[1, 2]), None).expect("imports");
        let mut all = [(disk, config), (other, second), (SimDisk::new(), Config::new(3))]
            .map(|(disk, config)| Member::open(disk, &[], config).expect("opens"));
        all[0].raw.campaign().expect("a voter");
        talk(&mut all, 30);
        all[0].add_voter(3);
        talk(&mut all, 30);
        let conf = all[2].raw.store().initial_state().expect("known").conf_state;
        assert_eq!(sorted(conf), voters(&[1, 2, 3]), "R3");
        assert_matches!(all[2].received, Some(_));
        assert_eq!(all_entries(all[0].raw.store()).get(..entries.len()), Some(&entries[..]));
    }
}
