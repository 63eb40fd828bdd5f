//! The node that the storage builds has the members of its applied index, whenever the program learns that index.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_raft_storage::{DiskStorage, Error, Opened, Options, wal};
use oarlock_wal::Vfs;
use oarlock_wal::testing::SimDisk;
use raft::eraftpb::EntryType::{EntryConfChange, EntryNormal};
use raft::eraftpb::{ConfState, Entry, Snapshot};
use raft::storage::MemStorage;
use raft::{Config, GetEntriesContext, RaftState, RawNode, StateRole, Storage};
use tempfile::TempDir;

use crate::{bootstrap, entry, hard_state, logger, options, start, voters};

/// Member 1 began alone. Entry 3 has added member 2, and entry 4 member 3. All up to 5 are committed.
fn grown(disk: &SimDisk) -> DiskStorage {
    let storage = bootstrap(disk, &[1]);
    let kind = |index| if matches!(index, 3 | 4) { EntryConfChange } else { EntryNormal };
    let entries = [2, 3, 4, 5].map(|index| entry(index, 1, kind(index), 0));
    storage.save(&entries, Some(&hard_state(1, 1, 5))).expect("writes");
    storage.set_conf_state(3, &voters(&[1, 2])).expect("writes");
    storage.set_conf_state(4, &voters(&[1, 2, 3])).expect("writes");
    storage
}

/// That member at a restart, with a snapshot at entry 5, and its whole log.
fn reopened() -> Opened {
    let disk = SimDisk::new();
    grown(&disk).create_snapshot(5, b"state").expect("writes");
    options(&disk).open_existing("/data", 1).expect("opens")
}

fn config(applied: u64) -> Config {
    Config { applied, ..Config::new(1) }
}

fn voters_of(node: &RawNode<impl Storage>) -> Vec<u64> {
    let mut ids = node.raft.prs().conf().to_conf_state().voters;
    ids.sort_unstable();
    ids
}

#[test]
fn an_applied_index_that_is_read_from_the_snapshot_gets_the_members_of_that_index() {
    let opened = reopened();
    let snapshot = opened.stored_snapshot().expect("reads").expect("one is stored");
    assert_eq!(snapshot.get_data(), b"state");

    let config = config(snapshot.get_metadata().index);
    let (mut node, to_restore) = opened.start(&config, &logger()).expect("starts");
    node.campaign().expect("a voter");
    assert_eq!(voters_of(&node), [1, 2, 3], "R2");
    assert_eq!((node.raft.state, to_restore), (StateRole::Candidate, None));
}

#[test]
fn a_node_does_not_start_before_a_snapshot_that_the_program_has_read() {
    for applied in [0, 3] {
        let opened = reopened();
        let read = opened.stored_snapshot().expect("reads");
        let (mut node, to_restore) = opened.start(&config(applied), &logger()).expect("starts");
        assert_eq!(node.ready().committed_entries(), &[], "R2: the snapshot has these commands");
        assert_eq!((voters_of(&node), to_restore), (vec![1, 2, 3], read));
    }

    let (_, to_restore, applied) = start(reopened(), 3).expect("starts");
    assert_eq!(
        (to_restore, applied),
        (None, 3),
        "a database that has not looked goes on from its index"
    );
}

#[test]
fn a_state_in_memory_gets_no_command_of_a_snapshot_that_it_may_read_later() {
    let (mut node, to_restore) = reopened().start(&config(0), &logger()).expect("starts");
    assert_eq!(node.store().stored_snapshot().expect("reads"), to_restore, "R2");
    assert_eq!(node.ready().committed_entries(), &[], "R2: the snapshot has these commands");
}

#[test]
fn only_a_follower_asks_for_a_snapshot() {
    let storage = grown(&SimDisk::new());
    assert_matches!(storage.stored_snapshot(), Ok(None));
    assert_matches!(storage.snapshot(0, 0), Err(_));
    assert!(!storage.needs_snapshot(5), "R4: looking has asked for one");

    assert_matches!(storage.snapshot(0, 2), Err(_));
    assert!(storage.needs_snapshot(5), "R4: member 2 waits in vain");
}

#[test]
fn a_damaged_snapshot_is_not_taken_for_none() {
    let disk = SimDisk::new();
    grown(&disk).create_snapshot(5, b"state").expect("writes");
    let file = "/data/snap/0000000000000005-0000000000000001.snap";
    assert!(disk.tamper(file, |bytes| *bytes.last_mut().expect("not empty") ^= 1));

    let opened = options(&disk).open_existing("/data", 1).expect("opens");
    assert_matches!(opened.stored_snapshot(), Err(Error::Snapshot(_) | Error::Io(_)));
    assert_matches!(start(opened, 0), Ok((_, None, 1)), "the log still has all entries");
}

struct Wrapper(DiskStorage);

impl Storage for Wrapper {
    fn initial_state(&self) -> raft::Result<RaftState> {
        self.0.initial_state()
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        self.0.entries(low, high, max_size, context)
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

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        self.0.snapshot(request_index, to)
    }
}

#[test]
fn a_storage_of_the_programs_own_gets_the_same_start() {
    let (node, _) = reopened().start_with(&config(3), &logger(), Wrapper).expect("starts");
    assert_eq!((node.raft.raft_log.applied, voters_of(&node)), (3, vec![1, 2]));
}

#[test]
fn a_config_of_another_member_or_an_invalid_one_is_refused() {
    let refusal = |config| reopened().start(&config, &logger()).err();
    assert_matches!(refusal(Config::new(2)), Some(Error::OtherMember { owner: 1, given: 2 }));
    assert_matches!(refusal(Config::new(0)), Some(Error::Config(_)));
    assert_matches!(refusal(Config { election_tick: 0, ..config(0) }), Some(Error::Config(_)));
}

#[test]
fn a_state_machine_that_has_run_gets_no_new_log() {
    let disk = SimDisk::new();
    let opened = options(&disk).create("/data", 1).expect("creates");
    opened.initialize(voters(&[1])).expect("writes");
    let refusal = start(opened, 1).expect_err("R6").to_string();
    assert!(refusal.contains("delete /data/wal"), "{refusal}");

    let log = Path::new("/data/wal");
    for name in disk.list(log).expect("lists") {
        disk.remove(&log.join(name)).expect("removes");
    }
    let old = MemStorage::new_with_conf_state(voters(&[1]));
    old.wl().append(&[entry(1, 1, EntryNormal, 0)]).expect("in order");
    options(&disk)
        .import("/data", &config(1), &old, &voters(&[1]), None)
        .expect("the advice works");
    let opened = options(&disk).open_existing("/data", 1).expect("opens");
    assert_matches!(start(opened, 1), Ok((_, None, 1)));
}

/// The thread of a log prepares further segments. The simulated storage is created first, so its thread would lead.
#[test]
fn only_a_storage_that_is_not_simulated_maintains_itself() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let options = Options::new().log(wal::Options::new().segment_size(32 << 10));
    let simulated = options.clone().simulated(Arc::new(wal::RealVfs));
    let _storages =
        [simulated.create(&dirs[0], 1), options.create(&dirs[1], 1)].map(|it| it.expect("creates"));
    let has_spare = |dir: &TempDir| dir.path().join("wal/00000003.wal").exists();

    let deadline = Instant::now() + Duration::from_mins(1);
    while !has_spare(&dirs[1]) {
        assert!(Instant::now() < deadline, "no thread has prepared segments");
        std::thread::sleep(Duration::from_millis(10));
    }
    assert!(!has_spare(&dirs[0]), "a thread runs in a simulation");
}

#[test]
fn members_that_raft_rs_would_panic_at_are_refused_before_they_are_stored() {
    let disk = SimDisk::new();
    let opened = options(&disk).create("/data", 1).expect("creates");
    let with = |change: fn(&mut ConfState)| {
        let mut members = voters(&[1, 2]);
        change(&mut members);
        members
    };

    for members in [
        with(|it| it.auto_leave = true),
        with(|it| it.learners.push(2)),
        with(|it| it.learners_next.push(3)),
        with(|it| it.voters.push(0)),
    ] {
        assert_matches!(opened.initialize(members.clone()), Err(Error::Config(_)), "{members:?}");
        assert_matches!(opened.set_conf_state(0, &members), Err(Error::Config(_)), "{members:?}");
    }
    opened.initialize(voters(&[1, 2])).expect("nothing was stored");
    start(opened, 0).expect("starts");
}
