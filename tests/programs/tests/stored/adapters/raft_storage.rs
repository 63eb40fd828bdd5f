//! Directories of `oarlock-raft-storage`. They lie in the same archives as those of openraft's adapter.

use std::ops::Range;
use std::path::Path;

use oarlock_raft_storage::{DiskStorage, Error, Options, wal};
use raft::GetEntriesContext;
use raft::prelude::*;
use raft::storage::MemStorage;

use crate::Outcome;

fn options() -> Options {
    Options::new().log(wal::Options::new().segment_size(64 << 10))
}

fn config(applied: u64) -> Config {
    Config { applied, ..Config::new(2) }
}

fn logger() -> slog::Logger {
    slog::Logger::root(slog::Discard, slog::o!())
}

fn entry(index: u64, term: u64, data: Vec<u8>) -> Entry {
    Entry { index, term, data: data.into(), ..Entry::default() }
}

/// Commands of 1,000 bytes, and conf changes at the indexes `changes`.
fn entries(term: u64, indexes: Range<u64>, changes: &[u64]) -> Vec<Entry> {
    let one = |index| {
        if changes.contains(&index) {
            return Entry {
                entry_type: EntryType::EntryConfChangeV2,
                ..entry(index, term, vec![])
            };
        }
        let context = vec![7; index as usize % 3].into();
        Entry { context, ..entry(index, term, vec![index as u8; 1000]) }
    };
    indexes.map(one).collect()
}

fn hard(term: u64, vote: u64, commit: u64) -> HardState {
    HardState { term, vote, commit, ..HardState::default() }
}

fn first_members() -> ConfState {
    (vec![1, 2, 3], vec![5]).into()
}

fn joint() -> ConfState {
    ConfState {
        voters_outgoing: vec![1, 2, 3],
        learners_next: vec![3],
        auto_leave: true,
        ..(vec![1, 2, 4], vec![5]).into()
    }
}

fn held(storage: &DiskStorage) -> Outcome<Vec<Entry>> {
    let (first, last) = (storage.first_index()?, storage.last_index()?);
    Ok(storage.entries(first, last + 1, None, GetEntriesContext::empty(false))?)
}

/// Starts the member in `dir`. Returns its node, and the data of the snapshot that it has to restore.
fn start(dir: &Path, applied: u64) -> Outcome<(RawNode<DiskStorage>, String)> {
    let (node, snapshot) = options().open_existing(dir, 2)?.start(&config(applied), &logger())?;
    Ok((node, String::from_utf8(snapshot.unwrap_or_default().data.to_vec())?))
}

/// A log and a snapshot, after an overwrite and a compaction.
pub(crate) fn write_plain(dir: &Path) -> Outcome {
    let opened = options().create(dir, 2)?;
    opened.initialize(first_members())?;
    let storage = opened.start(&config(0), &logger())?.0.store().clone();

    storage.save(&entries(2, 2..200, &[110]), Some(&hard(2, 1, 115)))?;
    storage.set_conf_state(110, &joint())?;
    storage.create_snapshot(100, b"state at 100")?;
    storage.compact(91)?;
    storage.save(&entries(3, 120..125, &[]), Some(&hard(3, 4, 121)))?; // removes 120 to 199
    Ok(storage.close()?)
}

pub(crate) fn check_plain(dir: &Path) -> Outcome {
    for (applied, resumed, members, data) in
        [(0, 100, first_members(), "state at 100"), (112, 112, joint(), "")]
    {
        let (node, restored) = start(dir, applied)?;
        assert_eq!((node.raft.raft_log.applied, &*restored), (resumed, data));

        let state = node.store().initial_state()?;
        assert_eq!((state.hard_state, state.conf_state), (hard(3, 4, 121), members));
        let wanted = [entries(2, 91..120, &[110]), entries(3, 120..125, &[])].concat();
        assert_eq!(held(node.store())?, wanted);
    }
    Ok(())
}

fn source() -> Outcome<MemStorage> {
    let old = MemStorage::new_with_conf_state(joint());
    old.wl().append(&entries(2, 1..125, &[110, 118]))?;
    old.wl().set_hardstate(hard(3, 4, 115));
    Ok(old)
}

/// Three imports: of a state in memory, of one in a database, and one that was interrupted.
pub(crate) fn write_imports(dir: &Path) -> Outcome {
    let mut snapshot = Snapshot { data: "state at 112".into(), ..Snapshot::default() };
    let head = snapshot.mut_metadata();
    (head.index, head.term) = (112, 2);
    head.set_conf_state(joint());
    let old = source()?;
    options().import(
        dir.join("memory"),
        &config(0),
        &old,
        &ConfState::default(),
        Some(&snapshot),
    )?;

    old.wl().compact(90)?; // forgets the term of entry 89
    options().import(dir.join("database"), &config(112), &old, &joint(), None)?;

    old.wl().append(&[entry(125, 3, vec![0; 100_000])])?;
    let interrupted = options().import(dir.join("unfinished"), &config(112), &old, &joint(), None);
    interrupted.expect_err("the last entry exceeds a segment");
    Ok(())
}

pub(crate) fn check_imports(dir: &Path) -> Outcome {
    let refusal = start(&dir.join("unfinished"), 112).err().ok_or("half an import opens")?;
    assert!(matches!(refusal.downcast_ref(), Some(Error::ImportUnfinished { .. })), "{refusal}");
    let old = source()?;
    old.wl().compact(90)?;
    options().import(dir.join("unfinished"), &config(112), &old, &joint(), None)?;

    for (name, applied, first, data) in
        [("memory", 0, 1, "state at 112"), ("database", 112, 91, ""), ("unfinished", 112, 91, "")]
    {
        let (node, restored) = start(&dir.join(name), applied)?;
        assert_eq!((node.raft.raft_log.applied, &*restored), (112, data), "{name}");

        let state = node.store().initial_state()?;
        assert_eq!((state.hard_state, state.conf_state), (hard(3, 4, 115), joint()), "{name}");
        assert_eq!(held(node.store())?, entries(2, first..125, &[110, 118]), "{name}");
    }
    Ok(())
}
