//! Logs that one of our stores has written, changed below that store and written again, so that all checksums are
//! right.

use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use oarlock_host::grouplog::GroupLog;
use oarlock_openraft::v0_10::LogStore as OpenraftLog;
use oarlock_raft_storage::raft::{self, Storage};
use oarlock_raftnode::raft::eraftpb::{ConfState, HardState};
use oarlock_raftnode::storage::{LogBatch, LogStore, SnapshotMark, WalOptions, convert};
use oarlock_wal::testing::SimDisk;
use oarlock_wal::{Batch, Entry, Options};
use openraft::storage::{EntryResponder, RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf,
};
use openraft::{EntryPayload, RaftLogReader, RaftSnapshotBuilder, Vote};
use parking_lot::Mutex;

use super::hosts::{self, Side, log_options};
use super::input::Bytes;
use super::protobuf;

/// A store: the directory of its log, how it writes a sample, and how it reads all.
struct Store {
    dir: &'static str,
    write: fn(&SimDisk),
    read: fn(&SimDisk),
}

const STORES: [Store; 4] = [
    Store { dir: "/host/log", write: write_groups, read: read_groups },
    Store { dir: "/node/wal", write: write_node, read: read_node },
    Store { dir: "/raft/wal", write: write_raft, read: read_raft },
    Store { dir: "/openraft", write: write_openraft, read: read_openraft },
];

static SAMPLES: LazyLock<[Content; 4]> = LazyLock::new(|| STORES.each_ref().map(Content::of));

/// The disk of a host that has taken over a group.
static HOST: LazyLock<SimDisk> = LazyLock::new(|| {
    let disks = [SimDisk::new(), SimDisk::new()];
    hosts::run(&[1], &disks);
    disks[1].fork()
});

/// The first byte chooses a store, or the record and the journal of a host. Changes follow.
pub fn stored(data: &[u8]) {
    let mut data = Bytes(data);
    let choice = usize::from(data.byte()) % (STORES.len() + 1);
    let Some(store) = STORES.get(choice) else { return host(&mut data) };

    let mut content = SAMPLES[choice].clone();
    while !data.is_empty() {
        content.change(&mut data);
    }
    let disk = SimDisk::new();
    if content.write(&disk, store.dir).is_ok() {
        (store.read)(&disk);
    }
}

fn options(disk: &SimDisk) -> Options {
    Options::new().segment_size(256 << 10).maintainer(false).vfs(Arc::new(disk.clone()))
}

/// All that a log holds.
#[derive(Clone)]
struct Content {
    metadata: bytes::Bytes,
    mark: Option<oarlock_wal::SnapshotMark>,
    entries: Vec<Entry>,
    hard_state: oarlock_wal::HardState,
}

impl Content {
    fn of(store: &Store) -> Self {
        let disk = SimDisk::new();
        (store.write)(&disk);
        let log = options(&disk).open(store.dir).expect("the store has closed it");
        let mark = log.snapshot();
        let first = mark.as_ref().map_or(0, |mark| mark.index) + 1;
        let entries = log.entries(first..log.last_index() + 1, u64::MAX).expect("readable");
        Self { metadata: log.metadata(), mark, entries, hard_state: log.hard_state() }
    }

    fn change(&mut self, how: &mut Bytes<'_>) {
        let at = usize::from(how.byte()) % self.entries.len();
        let mut mark = self.mark.clone().unwrap_or(oarlock_wal::SnapshotMark::new(0, 1, ""));
        match how.byte() % 9 {
            0 => self.metadata = spliced(&self.metadata, how),
            1 => self.hard_state.term = how.edge(),
            2 => self.hard_state.commit = how.edge(),
            3 => self.entries[at].kind = how.byte(),
            4 => self.entries[at].term = how.edge(),
            5 => {
                mark.index = how.edge();
                self.mark = Some(mark);
            }
            6 => {
                mark.conf = spliced(&mark.conf, how);
                self.mark = Some(mark);
            }
            _ => self.entries[at].data = spliced(&self.entries[at].data, how),
        }
    }

    fn write(mut self, disk: &SimDisk, dir: &str) -> Result<(), oarlock_wal::Error> {
        let mut index = self.mark.as_ref().map_or(0, |mark| mark.index);
        for entry in &mut self.entries {
            index = index.wrapping_add(1);
            entry.index = index;
        }

        let log = options(disk).create(dir, &self.metadata)?;
        let hard_state = Some(self.hard_state);
        let _ =
            log.append(&Batch { install: self.mark, hard_state, ..Batch::of(&self.entries) })?;
        log.close()
    }
}

/// `bytes` with a few of them replaced: by any others, or by a number in LEB128 or in eight bytes.
fn spliced(bytes: &[u8], how: &mut Bytes<'_>) -> bytes::Bytes {
    let start = usize::from(how.short()) % (bytes.len() + 1);
    let end = bytes.len().min(start + usize::from(how.byte() % 10));
    let mut new = Vec::new();
    match how.byte() % 3 {
        0 => new = how.field(),
        1 => prost::encoding::encode_varint(how.edge(), &mut new),
        _ => new.extend(how.edge().to_le_bytes()),
    }
    [&bytes[..start], &new, &bytes[end..]].concat().into()
}

fn entries(indexes: std::ops::Range<u64>, term: u64) -> Vec<raft::eraftpb::Entry> {
    let normal = raft::eraftpb::EntryType::EntryNormal;
    indexes.map(|index| convert::entry(index, term, normal, "a command")).collect()
}

fn fill(store: &mut dyn LogStore) {
    let mark = |index| Some(SnapshotMark::new(index, 1, ConfState::from(([1, 2], [3]))));
    let hard_state = Some(HardState { term: 2, vote: 1, commit: 5, ..Default::default() });
    let (first, second) = (entries(3..8, 1), entries(6..10, 2));
    for batch in [
        LogBatch { metadata: Some("me".into()), install: mark(2), ..LogBatch::of(&first) },
        LogBatch { hard_state, ..LogBatch::of(&second) },
        LogBatch { compact: mark(4), ..LogBatch::of(&[]) },
    ] {
        store.append(&batch).expect("appends");
    }
    store.sync().expect("syncs");
}

/// Reads a store in every way, and appends to it.
fn read_all(store: &mut dyn LogStore) {
    let Ok(state) = store.state() else { return };
    let reader = store.reader();
    assert_eq!((reader.first_index(), reader.last_index()), (state.first_index, state.last_index));

    let next = state.last_index.saturating_add(1);
    for index in [0, state.first_index, state.last_index, next, u64::MAX] {
        let _ = (reader.term(index), reader.entries(index, next, u64::MAX));
    }
    if let Ok(found) = reader.entries(state.first_index, next, u64::MAX) {
        assert!(found.iter().map(|entry| entry.index).eq(state.first_index..next), "{found:?}");
    }

    let _ = store.append(&LogBatch::of(&entries(next..next.saturating_add(3), u64::MAX >> 8)));
    let _ = store.release(next);
}

/// Groups before and after a sweep, so that the log has tables too.
fn write_groups(disk: &SimDisk) {
    let log = log_options(disk).sweep_bytes(1).create("/host/log").expect("creates");
    for group in 1..=3 {
        fill(&mut log.create_group(group, 1).expect("a new group"));
        if group == 2 {
            log.remove_group(1).expect("its store is dropped");
            while log.sweep().expect("sweeps") {}
        }
    }
    log.close().expect("closes");
}

fn read_groups(disk: &SimDisk) {
    let Ok(log) = log_options(disk).sweep_bytes(1).open("/host/log") else { return };
    let read = |log: &GroupLog| {
        for mut store in log.groups().into_iter().flat_map(|group| log.open_group(group)) {
            read_all(&mut store);
        }
    };
    read(&log);
    for _ in 0..20 {
        let _ = log.sweep();
    }
    read(&log);
}

fn node_options(disk: &SimDisk) -> WalOptions {
    WalOptions::new("/node").segment_size(256 << 10).maintainer(false).vfs(Arc::new(disk.clone()))
}

fn write_node(disk: &SimDisk) {
    fill(&mut node_options(disk).create().expect("creates"));
}

fn read_node(disk: &SimDisk) {
    if let Ok(mut store) = node_options(disk).open() {
        read_all(&mut store);
    }
}

fn raft_options(disk: &SimDisk) -> oarlock_raft_storage::Options {
    oarlock_raft_storage::Options::new().log(options(disk)).simulated(Arc::new(disk.clone()))
}

fn start_raft(opened: oarlock_raft_storage::Opened) -> Option<oarlock_raft_storage::DiskStorage> {
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let (node, _) = opened.start(&raft::Config::new(1), &logger).ok()?;
    Some(node.store().clone())
}

fn write_raft(disk: &SimDisk) {
    let opened = raft_options(disk).create("/raft", 1).expect("creates");
    opened.initialize(([1, 2], [3])).expect("it is new");
    let storage = start_raft(opened).expect("starts");
    let next = storage.last_index().expect("known") + 1;
    let hard_state = HardState { term: 2, vote: 1, commit: next, ..Default::default() };
    storage.save(&entries(next..next + 5, 2), Some(&hard_state)).expect("saves");
}

fn read_raft(disk: &SimDisk) {
    let Some(storage) = raft_options(disk).open_existing("/raft", 1).ok().and_then(start_raft)
    else {
        return;
    };
    let first = storage.first_index().expect("it has started");
    let next = storage.last_index().expect("it has started").saturating_add(1);
    let _ = storage.entries(first, next, None, raft::GetEntriesContext::empty(false));
    let _ = (storage.term(first - 1), storage.term(next), storage.snapshot(0, 2));
    let _ = storage.append(&entries(next..next.saturating_add(3), u64::MAX >> 8));
}

openraft::declare_raft_types!(Types: D = String, R = ());

/// A state machine of openraft that is only asked whether it is empty.
struct NoState;

impl RaftSnapshotBuilder<Types> for NoState {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, ()>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl RaftStateMachine<Types> for NoState {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok(Default::default())
    }

    async fn apply<S>(&mut self, _: S) -> io::Result<()>
    where
        S: futures_core::Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        Self
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Types>, (): ()) -> io::Result<()> {
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, ()>>> {
        Ok(None)
    }
}

fn with_openraft(disk: &SimDisk, work: impl AsyncFnOnce(oarlock_openraft::Options)) {
    let options = oarlock_openraft::Options::new().log(options(disk));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime").block_on(work(options.simulated(Arc::new(disk.clone()))));
}

fn write_openraft(disk: &SimDisk) {
    with_openraft(disk, async |options| {
        let (mut log, _) =
            OpenraftLog::create(&options, "/openraft", NoState).await.expect("creates");
        let id = |index| openraft::testing::log_id::<Types>(1, 2, index);
        let payload = || EntryPayload::Normal("a command".to_owned());
        let entries =
            (0..5).map(|index| EntryOf::<Types> { log_id: id(index), payload: payload() });
        log.save_vote(&Vote::new(1, 2)).await.expect("saves");
        log.blocking_append(entries).await.expect("appends");
        log.save_committed(Some(id(3))).await.expect("saves");
        log.close().await.expect("closes");
    });
}

fn read_openraft(disk: &SimDisk) {
    with_openraft(disk, async |options| {
        let Ok((mut log, _)) = OpenraftLog::open_existing(&options, "/openraft", NoState).await
        else {
            return;
        };
        let _ = (log.read_vote().await, log.read_committed().await);
        let _ = log.try_get_log_entries(..).await;
        let _ = log.try_get_log_entries(u64::MAX..=u64::MAX).await;
        let _ = log.truncate_after(Some(openraft::testing::log_id::<Types>(1, 2, u64::MAX))).await;
        if let Ok(state) = log.get_log_state().await {
            let _ = log.truncate_after(state.last_log_id).await;
        }
    });
}

/// Changes the record of a host, adds a changed entry to its journal, and starts it.
fn host(how: &mut Bytes<'_>) {
    let disk = HOST.fork();
    let log = log_options(&disk).open("/host/log").expect("the host has stopped");
    let mut own = log.open_group(0).expect("the host's own");
    let state = own.state().expect("readable");
    let mut record = state.metadata.to_vec();
    let last = own.reader().entries(state.last_index, state.last_index + 1, u64::MAX);
    let mut entry = last.expect("the journal has an entry").remove(0);

    entry.index += 1;
    while !how.is_empty() {
        if how.byte().is_multiple_of(2) {
            record = protobuf::changed(&record, how);
        } else {
            entry.data = protobuf::changed(&entry.data, how).into();
        }
    }
    let entries = [entry];
    let batch = LogBatch { metadata: Some(record.into()), ..LogBatch::of(&entries) };
    own.append(&batch).expect("appends");
    drop(own);
    log.close().expect("closes");

    if let Ok(mut side) = Side::start(2, &disk, &Arc::new(Mutex::new(Instant::now()))) {
        side.host.tick();
        side.host.handler().hello(1);
        for _ in 0..20 {
            side.work();
        }
    }
}
