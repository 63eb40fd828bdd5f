//! The record of a restore that has begun (O57).

use std::assert_matches;

use oarlock_core::StartError;
use oarlock_core::bootstrap::{
    Boot, Metadata, Standalone, begin_restore, boot, bootstrap_from_state, end_restore,
};
use oarlock_logstore::{LogBatch, LogStore, MemSnapshots, MemStore};
use oarlock_membership::{Levels, UncommittedTail};

use crate::bootstrap::place::founders;

#[test]
fn the_record_of_a_restore_keeps_its_bytes() {
    let mut log = MemStore::new();
    let owner = Metadata::new(1, 2, 3);
    log.append(&LogBatch { metadata: Some(owner.encode()), ..LogBatch::default() })
        .expect("written");

    begin_restore(&mut log, 9).expect("written");
    begin_restore(&mut log, 5).expect("an older snapshot leaves the record as it is");
    let record = log.state().expect("readable").metadata;
    assert_eq!(format!("{record:x}"), include_str!("../../golden/metadata-restoring.hex").trim());
    assert_eq!(Metadata::decode(record), Ok(owner.clone()));

    end_restore(&mut log, 9).expect("written");
    assert_eq!(log.state().expect("readable").metadata, owner.encode());
}

#[test]
fn the_record_of_a_restore_outlasts_restarts_and_rescues() {
    let cluster = founders(1).bootstrapped_at(Levels::new(3, 0));
    let id = cluster.members().next().expect("one").id;
    // A head without content follows only a complete restore.
    for (mut content, trusted) in [(Some(vec![7_u8]), 0), (None, 1)] {
        let mut log = MemStore::new();
        let snapshots = MemSnapshots::new();
        bootstrap_from_state(
            &mut log,
            &snapshots,
            id,
            &cluster,
            content.as_mut().map(|it| it as _),
        )
        .expect("bootstrapped");
        begin_restore(&mut log, 1).expect("written");

        let rescue = Standalone::new(UncommittedTail::Keep);
        for how in [
            Boot::Restart,
            Boot::Standalone(Standalone { applied: Some(1), ..rescue }),
            Boot::Restart,
        ] {
            let recovered = boot(&mut log, &snapshots, &how).expect("it boots");
            assert_eq!(recovered.trusted_index(1).ok(), Some(trusted), "O57: {how:?}");
            assert_eq!(recovered.trusted_index(2).ok(), Some(2), "later entries were applied");
        }
    }
}

#[test]
fn an_unfinished_restore_of_a_lost_snapshot_is_not_trusted() {
    let mut log = MemStore::new();
    let snapshots = MemSnapshots::new();
    let cluster = founders(1);
    let id = cluster.members().next().expect("one").id;
    boot(&mut log, &snapshots, &Boot::New { id, cluster }).expect("an empty log");
    begin_restore(&mut log, 1).expect("written");

    let recovered = boot(&mut log, &snapshots, &Boot::Restart).expect("the log is whole");
    assert_eq!(recovered.trusted_index(0).ok(), Some(0), "an empty state replays the log");
    assert_matches!(recovered.trusted_index(1), Err(StartError::Restore(_)));
}
