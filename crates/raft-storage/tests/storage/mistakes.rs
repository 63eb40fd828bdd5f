//! A user's mistakes are refused, and the advice of each refusal works.

use std::assert_matches;
use std::path::Path;
use std::time::Duration;

use oarlock_raft_storage::{DiskStorage, Error, wal};
use oarlock_wal::Vfs;
use oarlock_wal::testing::{Op, SimDisk};
use raft::eraftpb::EntryType::{EntryConfChange, EntryNormal};
use raft::{Config, RawNode, Storage};

use crate::{
    all_entries, bootstrap, entry, hard_state, logger, open, open_or_create, options, snapshot,
    start, voters,
};

/// A founder with the entries 2 to 5, of which 3 is a conf change.
fn founder() -> (SimDisk, DiskStorage) {
    let disk = SimDisk::new();
    let storage = bootstrap(&disk, &[1]);
    let entries = [2, 3, 4, 5]
        .map(|index| entry(index, 1, if index == 3 { EntryConfChange } else { EntryNormal }, 9));
    storage.append(&entries).expect("writes");
    (disk, storage)
}

#[test]
fn a_conf_state_that_was_not_stored_is_an_error_and_can_be_made_up_for() {
    let (disk, storage) = founder();
    for refused in [storage.create_snapshot(4, b""), storage.compact_applied(3)] {
        assert!(matches!(refused, Err(Error::ConfStateMissing { index: 3 })), "R3: {refused:?}");
    }
    assert_matches!(
        storage.set_conf_state(2, &voters(&[1, 2])),
        Err(Error::NoConfChange { index: 2 })
    );
    assert_matches!(
        storage.set_conf_state(1, &voters(&[1, 2])),
        Err(Error::NoConfChange { index: 1 })
    );

    drop(storage);
    let refusal = open(&disk, 5).expect_err("R3").to_string();
    assert!(refusal.contains("Config::applied = 2"), "{refusal}");
    open(&disk, 2)
        .and_then(|(storage, ..)| storage.set_conf_state(3, &voters(&[1, 2])))
        .expect("the advice works");
    let (storage, ..) = open(&disk, 5).expect("opens");
    assert_eq!(storage.initial_state().expect("known").conf_state, voters(&[1, 2]));
}

#[test]
fn a_joiner_that_never_learned_the_first_members_is_not_a_cluster_of_its_own() {
    let disk = SimDisk::new();
    let (storage, ..) = open(&disk, 0).expect("creates");
    storage
        .append(&[entry(1, 1, EntryNormal, 0), entry(2, 1, EntryConfChange, 9)])
        .expect("writes");
    storage.compact_applied(1).expect("no conf change is lost");
    let refused = storage.set_conf_state(2, &voters(&[1]));
    assert!(matches!(refused, Err(Error::NoInitialConfState { index: 2 })), "R3: {refused:?}");
    let late = storage.set_conf_state(0, &voters(&[7, 8]));
    assert_matches!(late, Err(Error::NoConfChange { .. }), "R3: the node would not learn of them");
    drop(storage);

    let opened = open_or_create(&disk, 1).expect("opens");
    opened.set_conf_state(0, &voters(&[7, 8])).expect("the advice works");
    let (storage, ..) = start(opened, 1).expect("starts");
    assert_eq!(storage.initial_state().expect("known").conf_state, voters(&[7, 8]));
    storage.set_conf_state(2, &voters(&[1, 7, 8])).expect("writes");
    storage.set_conf_state(0, &voters(&[7, 8])).expect("as at every start");
    assert_eq!(storage.initial_state().expect("known").conf_state, voters(&[1, 7, 8]));
}

#[test]
fn entries_are_compacted_only_if_a_snapshot_or_a_database_has_them() {
    let (disk, storage) = founder();
    storage.set_conf_state(3, &voters(&[1, 2])).expect("writes");
    assert_matches!(storage.compact(3), Err(Error::NotCovered { index: 3 }));
    storage.create_snapshot(2, b"two").and_then(|()| storage.compact(3)).expect("the advice works");
    let (_, restored, applied) = open(&disk.fork(), 0).expect("opens");
    assert_eq!((restored.map(|it| it.data.to_vec()), applied), (Some(b"two".to_vec()), 2));

    storage.compact_applied(4).expect("the database has them");
    assert!(
        storage.snapshot(0, 1).is_err() && storage.needs_snapshot(4),
        "the old snapshot helps no follower"
    );
    assert_matches!(
        storage.create_snapshot(3, b""),
        Err(Error::SnapshotOutOfDate { index: 3, lowest: 4 })
    );
    let old = storage.apply_snapshot(&snapshot(3, 1, voters(&[1])));
    assert_matches!(old, Err(Error::SnapshotOutOfDate { .. }));
    drop(storage);
    assert_matches!(open(&disk, 3), Err(Error::Compacted { applied: 3, first: 5 }));
    assert_matches!(open(&disk, 6), Err(Error::BeyondLog { index: 6, last: 5 }));
    assert_matches!(open(&disk, 4), Ok((_, None, 4)));
}

#[test]
fn a_directory_of_another_member_or_program_or_without_its_log_is_refused() {
    let (disk, storage) = founder();
    storage.create_snapshot(2, b"two").expect("writes");
    storage.close().expect("closes");
    let other = options(&disk).open_existing("/data", 2);
    assert_matches!(other, Err(Error::OtherMember { owner: 1, given: 2 }));

    let log = Path::new("/data/wal");
    disk.list(log)
        .expect("lists")
        .iter()
        .for_each(|name| disk.remove(&log.join(name)).expect("removes"));
    assert_matches!(open(&disk, 0), Err(Error::LogMissing { .. }));

    drop(
        wal::Options::new()
            .segment_size(0)
            .vfs(std::sync::Arc::new(disk.clone()))
            .create(log, b"")
            .expect("creates"),
    );
    assert_matches!(open(&disk, 0), Err(Error::Foreign { .. }));
}

#[test]
fn the_parts_of_a_ready_in_a_wrong_order_are_refused() {
    let (storage, ..) = open(&SimDisk::new(), 0).expect("creates");
    assert_matches!(
        storage.save(&[], Some(&hard_state(1, 0, 1))),
        Err(Error::BeyondLog { index: 1, last: 0 })
    );

    let storage = bootstrap(&SimDisk::new(), &[1]);
    let mut raw = RawNode::new(&Config::new(1), storage.clone(), &logger()).expect("valid");
    raw.campaign().expect("a voter");
    let ready = raw.ready();
    storage.persist(&ready).expect("writes");
    raw.advance(ready);
    raw.propose(Vec::new(), "x".into()).expect("a leader");
    let mut ready = raw.ready();
    assert_eq!(ready.take_entries().len(), 1);
    assert_matches!(storage.persist(&ready), Err(Error::EntriesTaken));
}

#[test]
fn a_follower_acknowledges_no_entries_that_were_taken_out_of_a_ready_with_a_hard_state() {
    for (term, commit) in [(1, 2), (2, 1)] {
        let (_disk, storage) = founder();
        let config = Config { applied: 1, ..Config::new(1) };
        let mut raw = RawNode::new(&config, storage.clone(), &logger()).expect("valid");
        let mut append = raft::eraftpb::Message::default();
        append.set_msg_type(raft::eraftpb::MessageType::MsgAppend);
        (append.from, append.to, append.term, append.commit) = (2, 1, term, commit);
        (append.index, append.log_term) = (5, 1);
        append.entries.push(entry(6, term, EntryNormal, 1));
        raw.step(append).expect("of a leader");
        let mut ready = raw.ready();
        assert_matches!(ready.hs(), Some(_));
        assert_eq!(ready.take_entries().len(), 1);
        assert!(matches!(storage.persist(&ready), Err(Error::EntriesTaken)), "R1: term {term}");
    }
}

#[test]
fn a_first_snapshot_that_is_applied_at_every_start_removes_no_entry() {
    let (disk, first) = (SimDisk::new(), snapshot(1, 1, voters(&[1])));
    let (storage, ..) = open(&disk, 0).expect("creates");
    storage
        .apply_snapshot(&first)
        .and_then(|()| storage.append(&[entry(2, 1, EntryNormal, 1)]))
        .expect("writes");
    let (storage, ..) = open(&disk.fork(), 0).expect("opens");
    let refusal = storage.apply_snapshot(&first).expect_err("it would empty the log").to_string();
    assert!(refusal.contains("call initialize"), "{refusal}");
    assert_eq!(bootstrap(&disk.fork(), &[1]).last_index().ok(), Some(2), "the advice works");
}

#[test]
fn the_largest_entry_is_stored_and_a_much_larger_one_is_refused() {
    let (_disk, storage) = founder();
    let largest = storage.max_entry_size() as usize;
    storage.set_conf_state(3, &voters(&Vec::from_iter(1..=400))).expect("writes");
    let refused = storage.append(&[entry(6, 1, EntryNormal, largest * 3)]);
    assert!(matches!(refused, Err(Error::Log(wal::Error::TooLarge { .. }))), "{refused:?}");
    let mut entry = entry(6, 1, EntryNormal, largest - 1);
    entry.set_context([7].into_iter().collect());
    storage.save(&[entry], Some(&hard_state(2, 1, 6))).expect("fits");
}

#[test]
fn a_hard_state_that_comes_before_its_entries_commits_none_that_they_replace() {
    let commit = |disk: &SimDisk| {
        let (storage, ..) = open(&disk.fork(), 0).expect("opens");
        let state = storage.initial_state().expect("known").hard_state;
        (state.term, state.commit)
    };

    for last in [5, 6] {
        let (disk, storage) = founder();
        storage.set_hardstate(&hard_state(2, 0, last)).expect("writes");
        assert_eq!(commit(&disk), (2, 1), "R1: entry 5 of term 1 counts as committed");
        storage
            .append(&Vec::from_iter((5..=last).map(|index| entry(index, 2, EntryNormal, 1))))
            .expect("writes");
        assert_eq!(commit(&disk), (2, last));
    }

    let (disk, storage) = founder();
    storage.set_hardstate(&hard_state(2, 0, 5)).expect("writes");
    drop(storage);
    assert_eq!(commit(&disk), (2, 1), "R1: the loop may have ended before its append");
}

#[test]
fn a_hard_state_that_follows_its_entries_commits_those_of_earlier_terms() {
    for (stored, term) in [(1, 2), (1, 3), (2, 2)] {
        let (disk, storage) = founder();
        storage.set_hardstate(&hard_state(stored, 0, 1)).expect("writes");
        storage.append(&[entry(6, 2, EntryNormal, 1)]).expect("writes");
        storage.set_hardstate(&hard_state(term, 0, 5)).expect("writes");
        drop(storage);
        let state = open(&disk, 0).expect("opens").0.initial_state().expect("known");
        assert_eq!(state.hard_state, hard_state(term, 0, 5));
    }
}

#[test]
fn a_repeated_ready_with_a_snapshot_takes_no_vote_back() {
    let (_disk, storage) = founder();
    let mut node = RawNode::new(&Config::new(1), storage.clone(), &logger()).expect("valid");
    let mut message = raft::eraftpb::Message { from: 2, to: 1, term: 3, ..Default::default() };
    message.set_msg_type(raft::eraftpb::MessageType::MsgSnapshot);
    message.set_snapshot(snapshot(9, 3, voters(&[1, 2])));
    node.step(message).expect("taken");
    let ready = node.ready();
    storage.persist(&ready).expect("writes");
    storage.set_hardstate(&hard_state(3, 2, 9)).expect("writes");
    storage.persist(&ready).expect("writes");
    assert_eq!(storage.initial_state().expect("known").hard_state, hard_state(3, 2, 9), "R5");
}

#[test]
fn a_restart_creates_no_log_and_a_first_start_takes_no_used_one() {
    let disk = SimDisk::new();
    let options = options(&disk);
    assert!(matches!(options.open_existing("/data", 1), Err(Error::LogMissing { .. })), "R6");
    assert!(disk.list("/data".as_ref()).is_err(), "R6");
    options.create("/data", 1).expect("creates");
    options.create("/data", 1).expect("still empty").initialize(voters(&[1])).expect("writes");
    assert_matches!(options.create("/data", 1), Err(Error::LogExists { .. }));
    options.open_existing("/data", 1).expect("the advice works");
}

#[test]
fn no_second_snapshot_is_asked_for_while_one_is_written() {
    let (disk, storage) = founder();
    assert_matches!(storage.snapshot(0, 1), Err(_));
    assert!(storage.needs_snapshot(2));
    std::thread::scope(|scope| {
        let held = disk.hold_syncs();
        for _ in 0..2 {
            scope.spawn(|| storage.create_snapshot(2, b"two").expect("writes"));
        }
        assert!(held.wait_for(1, Duration::from_mins(1)));
        assert!(!storage.needs_snapshot(2));
    });
}

#[test]
fn a_large_snapshot_is_installed_with_few_syncs() {
    let ((disk, storage), mut large) = (founder(), snapshot(9, 2, voters(&[1])));
    large.set_data(std::iter::repeat_n(1, 3 << 20).collect());
    let before = disk.count(Op::Sync);
    storage.apply_snapshot(&large).expect("writes");
    assert!(disk.count(Op::Sync) - before <= 4);
}

/// The commit index after a program has stored that of a new leader, failed in `write`, and gone on all the same.
fn commit_after_failure(write: fn(&DiskStorage) -> Result<(), Error>) -> u64 {
    let (disk, storage) = founder();
    storage.set_hardstate(&hard_state(3, 0, 5)).expect("writes");
    assert!(write(&storage).is_err());
    storage.append(&[]).expect("writes");
    drop(storage);
    open(&disk, 0).expect("opens").0.initial_state().expect("known").hard_state.commit
}

#[test]
fn a_failed_write_commits_none_of_the_entries_that_it_would_replace() {
    let commits = [
        commit_after_failure(|storage| storage.append(&[entry(5, 3, EntryNormal, 40_000)])),
        commit_after_failure(|storage| {
            let too_many = voters(&Vec::from_iter(1..10_000));
            storage.apply_snapshot(&snapshot(5, 3, too_many))
        }),
    ];
    assert_eq!(commits, [1, 1], "R1");
}

#[test]
fn an_earlier_hard_state_of_the_same_term_takes_no_vote_back() {
    let (_disk, storage) = founder();
    let stored = || storage.initial_state().expect("known").hard_state;
    for vote in [0, 2, 0] {
        storage.set_hardstate(&hard_state(3, vote, 1)).expect("writes");
    }
    assert_eq!(stored(), hard_state(3, 2, 1), "R5");
    storage.apply_snapshot(&snapshot(9, 4, voters(&[1]))).expect("writes");
    storage.set_hardstate(&hard_state(4, 0, 9)).expect("writes");
    assert_eq!(stored(), hard_state(4, 0, 9), "the vote belongs to the term before");
}

#[test]
fn a_repeated_append_beside_a_new_term_removes_no_entry() {
    let ((_disk, storage), repeated) = (founder(), [entry(4, 1, EntryNormal, 9)]);
    for term in [3, 5] {
        storage.append(&repeated).expect("writes");
        storage.set_hardstate(&hard_state(term, 0, 1)).expect("writes");
        assert_eq!(storage.last_index(), Ok(5), "R5");
    }
    storage.save(&repeated, Some(&hard_state(7, 0, 1))).expect("writes");
    assert_eq!(storage.last_index(), Ok(4), "one call shows that both belong to one Ready");
}

#[test]
fn an_entry_is_not_replaced_by_another_of_the_same_term() {
    let (_disk, storage) = founder();
    let before = all_entries(&storage);
    let refused = storage.append(&[entry(4, 1, EntryNormal, 10)]);
    assert_matches!(refused, Err(Error::Occupied { index: 4 }), "R5");
    assert_eq!(all_entries(&storage), before);

    storage.append(&[entry(4, 2, EntryNormal, 10)]).expect("a later leader may replace it");
    assert_eq!(storage.last_index(), Ok(4));
}

#[test]
fn a_call_of_an_earlier_term_that_is_repeated_removes_no_entry() {
    let (_disk, storage) = founder();
    let first = || storage.save(&[entry(6, 2, EntryNormal, 1)], Some(&hard_state(2, 0, 1)));
    first().expect("writes");
    let later = [6, 7].map(|index| entry(index, 3, EntryNormal, 1));
    storage.save(&later, Some(&hard_state(3, 0, 1))).expect("writes");

    assert_matches!(first(), Err(Error::Stale { term: 2, stored: 3 }), "R5");
    assert_eq!(storage.last_index(), Ok(7));
}

#[test]
fn a_survivor_goes_on_alone_only_with_a_snapshot_of_its_whole_log() {
    let disk = SimDisk::new();
    let storage = bootstrap(&disk, &[1, 2, 3]);
    let entries = [2, 3].map(|index| entry(index, 1, EntryNormal, 1));
    storage.save(&entries, Some(&hard_state(1, 0, 2))).expect("writes");
    let refusal = storage.apply_snapshot(&snapshot(2, 1, voters(&[1])));
    let refusal = refusal.expect_err("R5: the leader may have acknowledged entry 3").to_string();
    assert!(refusal.contains("a snapshot at the last one"), "{refusal}");
    let alone = snapshot(3, 1, voters(&[1]));
    storage.apply_snapshot(&alone).expect("the advice works");
    assert_eq!(open(&disk.fork(), 0).expect("opens").1, Some(alone));
}
