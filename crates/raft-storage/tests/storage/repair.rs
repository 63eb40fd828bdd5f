//! The repair of the storage's log keeps what its snapshot holds (W14).

use std::sync::Arc;

use oarlock_raft_storage::wal::{self, repair::ApplyOptions};
use oarlock_wal::testing::SimDisk;
use raft::Storage;
use raft::eraftpb::EntryType;

use crate::{all_entries, bootstrap, entry, hard_state, open, voters};

const SNAPSHOT: u64 = 20;
const CHANGE: u64 = 25;
const LAST: u64 = 30;
const PAYLOAD: usize = 200;

#[test]
fn a_repair_keeps_the_snapshot_however_far_the_log_was_compacted() {
    let mut entries: Vec<_> =
        (2..=LAST).map(|index| entry(index, 2, EntryType::EntryNormal, PAYLOAD)).collect();
    entries[CHANGE as usize - 2].set_entry_type(EntryType::EntryConfChange);
    for compacted in [1, 10, SNAPSHOT] {
        let disk = SimDisk::new();
        let storage = bootstrap(&disk, &[1, 2, 3]);
        for batch in entries.chunks(4) {
            storage.save(batch, Some(&hard_state(2, 3, batch[0].index))).expect("no fault");
        }
        storage.set_conf_state(CHANGE, &voters(&[1, 2])).expect("applied");
        storage.create_snapshot(SNAPSHOT, b"state").expect("applied");
        storage.compact(compacted + 1).expect("covered");
        drop(storage);

        for damaged in 2..=LAST {
            let (disk, is_covered) = (disk.fork(), damaged <= SNAPSHOT);
            disk.tamper("/data/wal/00000001.wal", |bytes| {
                let at = bytes.windows(PAYLOAD).position(|it| it == [damaged as u8; PAYLOAD]);
                let at = at.expect("in the first segment");
                // Among the covered entries, the damage also reaches the headers before the payload.
                bytes[at - if is_covered { 100 } else { 0 }..at + 8].fill(0);
            });
            let options = wal::Options::new().vfs(Arc::new(disk.clone()));
            let plan = options.plan_repair("/data/wal").expect("a plan");
            let done = plan.apply(&ApplyOptions::new().accept_loss(!is_covered));
            done.unwrap_or_else(|error| panic!("W14: {error}: {plan}"));

            let (storage, snapshot, applied) = open(&disk, 0).expect("opens");
            assert_eq!((snapshot.expect("W14").get_data(), applied), (&b"state"[..], SNAPSHOT));
            let last = if is_covered { LAST } else { damaged - 1 };
            assert_eq!(all_entries(&storage), entries[SNAPSHOT as usize - 1..last as usize - 1]);
            let state = storage.initial_state().expect("known");
            assert_eq!(state.hard_state, hard_state(2, 3, last), "{plan}");
            assert_eq!(state.conf_state, voters(&[1, 2, 3]));
            drop(storage);
            let state = open(&disk, last).expect("opens").0.initial_state().expect("known");
            assert_eq!(state.conf_state == voters(&[1, 2]), last >= CHANGE);
        }
    }
}

/// The storage restores only the snapshot that its metadata names, so it needs the entries before any other.
#[test]
fn a_snapshot_whose_record_is_damaged_costs_no_earlier_entry() {
    let entries =
        Vec::from_iter((2..=LAST).map(|index| entry(index, 2, EntryType::EntryNormal, PAYLOAD)));
    let disk = SimDisk::new();
    let storage = bootstrap(&disk, &[1]);
    storage.save(&entries, Some(&hard_state(2, 1, LAST))).expect("no fault");
    storage.create_snapshot(SNAPSHOT, b"state").expect("applied");
    drop(storage);
    disk.tamper("/data/wal/00000001.wal", |bytes| {
        let at = bytes.windows(7).rposition(|it| it == b"OARRAFT").expect("metadata");
        bytes[at] ^= 1;
    });
    let options = wal::Options::new().vfs(Arc::new(disk.clone()));
    let plan = options.plan_repair_with("/data/wal", &[wal::SnapshotMark::new(SNAPSHOT, 2, "")]);
    plan.expect("a plan").apply(&ApplyOptions::new().accept_loss(true)).expect("repairs");
    assert_eq!(all_entries(&open(&disk, 0).expect("W14").0), entries);
}
