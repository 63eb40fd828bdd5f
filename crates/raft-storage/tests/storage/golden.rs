//! The format is unchanged. `OARLOCK_BLESS=1` writes a new golden file; only a new format version may need that.

use std::sync::Arc;

use oarlock_raft_storage::wal::{self, Batch, SnapshotMark};
use oarlock_wal::testing::SimDisk;
use raft::Storage;
use raft::eraftpb::{ConfState, EntryType};

use crate::{all_entries, bootstrap, entry, hard_state, open, voters};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/v1.txt");

fn log_options(disk: &SimDisk) -> wal::Options {
    wal::Options::new().segment_size(32 << 10).vfs(Arc::new(disk.clone()))
}

/// The file has the log's metadata, and then the kind and the payload of each entry, in hexadecimal. The log's own
/// format has its golden files in `oarlock-wal`.
#[test]
fn format_version_1_is_written_and_read() {
    let mut entries = [
        entry(2, 1, EntryType::EntryNormal, 3),
        entry(3, 1, EntryType::EntryConfChange, 0),
        entry(4, 1, EntryType::EntryConfChangeV2, 2),
    ];
    entries[0].sync_log = true;
    entries[2].set_context(b"id".iter().copied().collect());
    let mut joint: ConfState = (vec![1, 2], vec![3]).into();
    (joint.voters_outgoing, joint.learners_next, joint.auto_leave) = (vec![1, 4], vec![4], true);

    let disk = SimDisk::new();
    let storage = bootstrap(&disk, &[1]);
    storage.save(&entries, Some(&hard_state(1, 0, 4))).expect("writes");
    storage.create_snapshot(2, b"state").expect("writes");
    storage
        .set_conf_state(3, &voters(&[1, 4]))
        .and(storage.set_conf_state(4, &joint))
        .expect("writes");
    let log = log_options(&disk).open_read_only("/data/wal").expect("opens");
    let mut text = format!("{:x}\n", log.metadata());
    for entry in log.entries(2..5, u64::MAX).expect("reads") {
        text += &format!("{:02x}{:x}\n", entry.kind, entry.data);
    }
    if std::env::var_os("OARLOCK_BLESS").is_some() {
        std::fs::write(GOLDEN, &text).expect("writes");
    }
    let golden = std::fs::read_to_string(GOLDEN).expect("reads");
    assert_eq!(text, golden, "the bytes of format version 1 have changed");

    let byte =
        |pair| u8::from_str_radix(std::str::from_utf8(pair).expect("text"), 16).expect("a byte");
    let lines: Vec<Vec<u8>> =
        golden.lines().map(|line| line.as_bytes().chunks(2).map(byte).collect()).collect();
    let stored = (2..)
        .zip(&lines[1..])
        .map(|(index, line)| wal::Entry::new(index, 1, line[0], line[1..].to_vec()));
    let disk = SimDisk::new();
    let log = log_options(&disk).create("/data/wal", &lines[0]).expect("creates");
    let _ = log
        .append(&Batch::of(&Vec::from_iter(stored)).with_install(SnapshotMark::new(1, 1, "")))
        .expect("writes");
    drop(log);
    let (storage, ..) = open(&disk, 4).expect("opens");
    assert_eq!(
        (all_entries(&storage), storage.initial_state().expect("known").conf_state),
        (entries.to_vec(), joint)
    );
}
