//! State machines and views that ignore errors, or move fewer bytes than they should (O57, O58).

use std::assert_matches;
use std::io::{self, BufRead, BufReader, BufWriter, ErrorKind, IoSlice, IoSliceMut, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use oarlock_raftnode::apply::Step;
use oarlock_raftnode::bootstrap::{
    Boot, BootError, boot, bootstrap_from_backup, bootstrap_from_state,
};
use oarlock_raftnode::error::{NodeError, StartError, WaitError};
use oarlock_raftnode::membership::Change;
use oarlock_raftnode::storage::{
    LogStore, MemSnapshots, MemStore, SnapshotError, SnapshotSink, SnapshotSource, SnapshotStore,
};
use oarlock_raftnode::transport::{Identity, MemNetwork};
use oarlock_raftnode::{
    ApplyError, Committed, NodeBuilder, NodeHandle, RestoreError, SnapshotId, SnapshotView,
    StateMachine,
};
use parking_lot::Mutex;

use crate::support::{WAIT_TIMEOUT, config, founders, member, take_snapshot, wait_for};

const ROWS: usize = 100;
const ROW: &str = "one more row\n";

#[derive(Clone, Copy, Debug, Default)]
struct Table {
    rows: usize,
    applied: u64,
}

/// Drops its `BufWriter` without a flush.
impl SnapshotView for Table {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        let mut to = BufWriter::new(to);
        (0..self.rows).try_for_each(|_| to.write_all(ROW.as_bytes()))
    }
}

#[derive(Debug, Default)]
struct Disk {
    committed: Table,
    flushed: Table,
    restores: usize,
    /// Whether a restore pauses after its first row.
    is_paused: bool,
}

/// Takes a failed read for the end of the snapshot.
#[derive(Clone, Debug, Default)]
struct Database {
    disk: Arc<Mutex<Disk>>,
    /// Whether it implements `applied_index`, but not `keeps_own_data`.
    is_undeclared: bool,
}

impl StateMachine for Database {
    type Output = usize;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<usize, ApplyError> {
        let table = &mut self.disk.lock().committed;
        *table = Table { rows: table.rows + 1, applied: entry.index };
        Ok(table.rows)
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(self.disk.lock().committed))
    }

    fn restore(&mut self, at: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        self.disk.lock().restores += 1;
        let mut rows = 0;
        for _ in BufReader::with_capacity(ROW.len(), content).lines().map_while(Result::ok) {
            rows += 1;
            wait_for("the pause to end", || (!self.disk.lock().is_paused).then_some(()));
        }
        self.disk.lock().committed = Table { rows, applied: at.index };
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        self.disk.lock().committed.applied
    }

    fn keeps_own_data(&self) -> bool {
        !self.is_undeclared
    }

    fn flush(&mut self, index: u64) -> Result<(), ApplyError> {
        let mut disk = self.disk.lock();
        disk.committed.applied = index;
        disk.flushed = disk.committed;
        Ok(())
    }
}

/// A store that moves one byte at a time, and fails once after the first row that passes through it.
#[derive(Clone, Default)]
struct FlakyStore {
    snapshots: MemSnapshots,
    fault: Arc<Mutex<Option<ErrorKind>>>,
}

struct Flaky<T> {
    inner: T,
    passed: Vec<u8>,
    fault: Arc<Mutex<Option<ErrorKind>>>,
}

impl FlakyStore {
    fn wrap<T>(&self, inner: T) -> Flaky<T> {
        Flaky { inner, passed: Vec::new(), fault: Arc::clone(&self.fault) }
    }
}

impl<T> Flaky<T> {
    fn check(&self) -> io::Result<()> {
        let fault = self.fault.lock().take_if(|_| self.passed.ends_with(ROW.as_bytes()));
        fault.map_or(Ok(()), |kind| Err(kind.into()))
    }
}

impl Read for Flaky<Box<dyn Read + Send>> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.check()?;
        let len = self.inner.by_ref().take(1).read(buffer)?;
        self.passed.extend(&buffer[..len]);
        Ok(len)
    }
}

impl Write for Flaky<Box<dyn SnapshotSink>> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.check()?;
        self.passed.push(bytes[0]);
        self.inner.write(&bytes[..1])
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl SnapshotSink for Flaky<Box<dyn SnapshotSink>> {
    fn commit(self: Box<Self>) -> Result<u64, SnapshotError> {
        self.inner.commit()
    }
}

impl SnapshotStore for FlakyStore {
    fn create(&self, id: SnapshotId) -> Result<Box<dyn SnapshotSink>, SnapshotError> {
        Ok(Box::new(self.wrap(self.snapshots.create(id)?)))
    }

    fn open(&self, id: SnapshotId) -> Result<SnapshotSource, SnapshotError> {
        let source = self.snapshots.open(id)?;
        Ok(SnapshotSource::new(source.len, self.wrap(source.content)))
    }

    fn newest(
        &self,
        vouched: &dyn Fn(SnapshotId) -> bool,
    ) -> Result<Option<SnapshotId>, SnapshotError> {
        self.snapshots.newest(vouched)
    }

    fn purge(&self, keep_from: u64) -> Result<(), SnapshotError> {
        self.snapshots.purge(keep_from)
    }
}

#[derive(Default)]
struct Site {
    log: MemStore,
    store: FlakyStore,
    database: Database,
}

impl Site {
    /// A sole member that was bootstrapped from a backup of `ROWS` rows, and has not started yet.
    fn from_backup() -> Self {
        let mut site = Self::default();
        let mut backup = Table { rows: ROWS, applied: 0 };
        bootstrap_from_backup(&mut site.log, &site.store, 1, &founders(1), &mut backup)
            .expect("bootstrapped");
        site
    }

    fn builder(&mut self, how: &Boot) -> (NodeBuilder, Identity) {
        let recovered = boot(&mut self.log, &self.store, how).expect("it boots");
        let identity = recovered.identity();
        let mut config = config().restore_log_bytes(0);
        if self.database.disk.lock().is_paused {
            config = config.stop_timeout(Duration::from_millis(500));
        }
        let store = Arc::new(self.store.clone());
        (NodeBuilder::new(config, recovered, Box::new(self.log.clone()), store), identity)
    }

    fn start(&mut self, network: &MemNetwork, how: &Boot) -> Result<NodeHandle<usize>, StartError> {
        let (builder, identity) = self.builder(how);
        let transport = Arc::new(network.endpoint(identity));
        builder.start(self.database.clone(), |handler| {
            transport.start(handler);
            Ok(transport)
        })
    }

    fn restart_alone(&mut self) -> Result<NodeHandle<usize>, StartError> {
        self.start(&MemNetwork::new(1), &Boot::Restart)
    }

    fn fail_once(&self, kind: ErrorKind) {
        *self.store.fault.lock() = Some(kind);
    }

    fn rows_after_read(&self, node: &NodeHandle<usize>) -> usize {
        node.read_index().wait().expect("confirmed");
        self.database.disk.lock().committed.rows
    }

    fn restores(&self) -> usize {
        self.database.disk.lock().restores
    }
}

/// A leader with `ROWS` rows that only its snapshot has, and the boot of a learner that it has added.
fn leader_with_learner(network: &MemNetwork) -> (NodeHandle<usize>, Boot) {
    let leader = Site::from_backup().start(network, &Boot::Restart).expect("it starts");
    let cluster = leader.change_members(Change::AddLearner(member(2))).wait().expect("added");
    (leader, Boot::Join { id: 2, cluster: (*cluster).clone() })
}

#[test]
fn a_restore_that_swallows_a_stop_is_repeated_at_the_next_start() {
    for is_undeclared in [false, true] {
        let network = MemNetwork::new(1);
        let (_leader, join) = leader_with_learner(&network);
        let mut site = Site::default();
        site.database.is_undeclared = is_undeclared;
        site.database.disk.lock().is_paused = true;
        let node = site.start(&network, &join).expect("it starts");
        wait_for("the restore", || (site.restores() > 0).then_some(()));

        // The power fails with the stop, so the record has to be durable before the restore begins.
        site.log = site.log.crash();
        node.shutdown();
        wait_for("the end of the node", || node.end());
        site.database.disk.lock().is_paused = false;
        wait_for("the commit", || (site.database.applied_index() > 0).then_some(()));
        assert!(site.database.disk.lock().committed.rows < ROWS);

        let node = site.start(&network, &Boot::Restart).expect("it is never refused");
        assert_eq!(site.rows_after_read(&node), ROWS, "O57: a part of the rows is served");
    }
}

#[test]
fn a_finished_restore_is_not_repeated() {
    let network = MemNetwork::new(1);
    let (_leader, join) = leader_with_learner(&network);
    for (mut site, network, how) in
        [(Site::default(), network, join), (Site::from_backup(), MemNetwork::new(1), Boot::Restart)]
    {
        for how in [how, Boot::Restart] {
            let node = site.start(&network, &how).expect("it starts");
            assert_eq!((site.rows_after_read(&node), site.restores()), (ROWS, 1));
        }
    }
}

#[test]
fn a_restore_that_swallows_a_failed_read_of_a_leaders_snapshot_ends_the_node() {
    let network = MemNetwork::new(1);
    let (_leader, join) = leader_with_learner(&network);
    let mut site = Site::default();
    site.database.disk.lock().is_paused = true;
    let node = site.start(&network, &join).expect("it starts");
    wait_for("the restore", || (site.restores() > 0).then_some(()));
    site.fail_once(ErrorKind::InvalidData);
    site.database.disk.lock().is_paused = false;

    let end = wait_for("the end of the node (O58)", || node.end());
    assert!(matches!(end.error(), Some(NodeError::Restore { .. })), "{end:?}");
    drop(node);
    let node = site.start(&network, &Boot::Restart).expect("it starts");
    assert_eq!(site.rows_after_read(&node), ROWS);
}

#[test]
fn a_restore_that_swallows_a_failed_read_fails_the_start_and_is_repeated() {
    for is_undeclared in [false, true] {
        let mut site = Site::from_backup();
        site.database.is_undeclared = is_undeclared;
        site.fail_once(ErrorKind::InvalidData);
        let started = site.restart_alone();
        let Err(StartError::Restore(error)) = started else { panic!("O58: {started:?}") };
        assert!(
            format!("{error:?}").contains("InvalidData"),
            "O58: not the read's error: {error:?}"
        );

        // The database syncs its one row by itself. A power cut follows each start, and undoes what was not flushed.
        site.database.clone().flush(1).expect("flushed");
        for _ in 0..2 {
            site.log = site.log.crash();
            let node = site.restart_alone().expect("it starts");
            assert_eq!(site.rows_after_read(&node), ROWS, "O57: a part of the rows is served");
            drop(node);
            let mut disk = site.database.disk.lock();
            disk.committed = disk.flushed;
        }
    }
}

#[test]
fn an_apply_loop_that_swallows_a_failed_read_gets_the_snapshot_again() {
    let mut site = Site::from_backup();
    site.fail_once(ErrorKind::InvalidData);
    for is_first in [true, false] {
        let (builder, identity) = site.builder(&Boot::Restart);
        let transport = Arc::new(MemNetwork::new(1).endpoint(identity));
        let applied = site.database.applied_index();
        let (node, mut queue) =
            builder.start_handoff::<(), _>(applied, |_| Ok(transport)).expect("it starts");

        let mut apply = queue.recv().expect("the first steps");
        while let Some(step) = apply.step() {
            if let Step::Snapshot { id, mut content } = step {
                site.database.restore(id, &mut content).expect("it returns no error");
            }
        }

        apply.done();
        if is_first {
            assert!(queue.recv_timeout(WAIT_TIMEOUT).is_none(), "O58: the loop goes on");
            wait_for("the failure", || node.end()?.error().map(drop));
        }
        drop(queue);
    }
    assert_eq!(site.database.disk.lock().committed.rows, ROWS, "O57");
}

#[test]
fn the_end_of_the_first_restore_leaves_the_record_of_a_later_one() {
    let network = MemNetwork::new(1);
    let (leader, join) = leader_with_learner(&network);
    let mut site = Site::default();
    site.database.is_undeclared = true; // otherwise its own snapshot would have no content to restore
    let mut how = &join;
    // With entries to apply, the member would let the leader's snapshot wait (O17).
    wait_for("a log that ends with its snapshot", || {
        let node = site.start(&network, how).expect("it starts");
        how = &Boot::Restart;
        site.rows_after_read(&node);
        let index = node.snapshot_now(WAIT_TIMEOUT).wait().expect("taken");
        drop(node);
        (site.log.state().ok()?.last_index == index).then_some(())
    });
    for _ in 0..10 {
        leader.propose("row").wait().expect("applied");
    }
    let compacted = leader.vitals().commit;
    leader.compact_log(compacted, WAIT_TIMEOUT).wait().expect("compacted");

    // The loop is still at the snapshot of its start when the leader's arrives.
    let (builder, identity) = site.builder(&Boot::Restart);
    let transport = Arc::new(network.endpoint(identity));
    let connect = |handler| {
        transport.start(handler);
        Ok(transport)
    };
    let (node, mut queue) = builder.start_handoff::<(), _>(0, connect).expect("it starts");
    let mut first = queue.recv().expect("the first steps");
    let marked = || Some(site.log.state().ok()?.snapshot?.index);
    let later = wait_for("the leader's snapshot", || marked().filter(|index| *index >= compacted));
    while let Some(step) = first.step() {
        if let Step::Snapshot { content, .. } = step {
            io::read_to_string(content).expect("whole");
        }
    }
    first.done();

    // The node stops during the later restore.
    let second = queue.recv().expect("the later snapshot");
    drop(node.status());
    node.shutdown();
    drop(second);
    drop((queue, node));
    let recovered = boot(&mut site.log, &site.store, &Boot::Restart).expect("it boots");
    assert_eq!(recovered.trusted_index(later).ok(), Some(0), "O57");
}

/// Writes two rows with one call.
struct Vectored;

impl SnapshotView for Vectored {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        to.write_vectored(&[IoSlice::new(ROW.as_bytes()); 2]).map(drop)
    }
}

#[test]
fn vectored_calls_move_all_their_slices() {
    let mut site = Site::default();
    bootstrap_from_backup(&mut site.log, &site.store, 1, &founders(1), &mut Vectored)
        .expect("bootstrapped");

    // The first start restores the backup, and the second the snapshot that the first has taken.
    for _ in 0..2 {
        let (builder, identity) = site.builder(&Boot::Restart);
        let transport = Arc::new(MemNetwork::new(1).endpoint(identity));
        let (node, mut queue) =
            builder.start_handoff::<(), _>(0, |_| Ok(transport)).expect("it starts");
        let mut apply = queue.recv().expect("the first steps");
        let Some(Step::Snapshot { mut content, .. }) = apply.step() else { panic!("no snapshot") };
        let mut rows = [[0; ROW.len()]; 3];
        let count = content.read_vectored(&mut rows.each_mut().map(|row| IoSliceMut::new(row)));
        assert_eq!(count.ok(), Some(2 * ROW.len()), "O58");
        while apply.step().is_some() {}
        apply.done();

        let mut election = queue.recv().expect("the entry of the election");
        while election.step().is_some() {}
        election.done();
        let taken = node.snapshot_now(WAIT_TIMEOUT);
        take_snapshot(&mut queue, Vectored);
        taken.wait().expect("taken");
        drop(queue);
    }
}

#[test]
fn a_restore_that_leaves_bytes_unread_is_refused_and_repeated() {
    // `lines` repeats an interrupted read.
    let mut site = Site::from_backup();
    site.fail_once(ErrorKind::Interrupted);
    let node = site.restart_alone().expect("the error is not lasting");
    assert_eq!(site.rows_after_read(&node), ROWS);

    // It gives up after a read that has timed out, and commits one row under the snapshot's index.
    let mut site = Site::from_backup();
    site.fail_once(ErrorKind::TimedOut);
    let refused = site.restart_alone().expect_err("O58: it serves a part of the state");
    let unread = format!("left {} bytes", (ROWS - 1) * ROW.len());
    assert!(format!("{refused:?}").contains(&unread), "{refused:?}");

    let node = site.restart_alone().expect("the snapshot is intact");
    assert_eq!(site.rows_after_read(&node), ROWS);
}

#[test]
fn a_snapshot_whose_view_swallows_a_failed_write_is_not_kept() {
    /// Goes on after an error, with more bytes than the node buffers.
    struct Deaf;
    impl SnapshotView for Deaf {
        fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
            _ = to.write_all(ROW.repeat(10_000).as_bytes());
            Ok(())
        }
    }
    let mut site = Site::default();
    site.fail_once(ErrorKind::StorageFull);
    let bootstrapped =
        bootstrap_from_state(&mut site.log, &site.store, 1, &founders(1), Some(&mut Deaf));
    assert!(bootstrapped.is_err(), "O58: a cluster begins with a part of its state");

    site.fail_once(ErrorKind::StorageFull);
    let (builder, identity) = site.builder(&Boot::New { id: 1, cluster: founders(1) });
    let transport = Arc::new(MemNetwork::new(1).endpoint(identity));
    let (node, mut queue) =
        builder.start_handoff::<(), _>(0, |_| Ok(transport)).expect("it starts");
    let taken = node.snapshot_now(WAIT_TIMEOUT);
    take_snapshot(&mut queue, Deaf);
    assert_eq!(taken.wait(), Err(WaitError::SnapshotFailed), "O58");
    drop(queue);
}

#[test]
fn a_backup_fails_if_its_view_swallows_a_failed_write() {
    let node = Site::from_backup().restart_alone().expect("it starts");
    let mut backup = node.backup(WAIT_TIMEOUT).wait().expect("taken");
    let written = backup.write_to(&mut &mut [0; ROW.len()][..]);
    assert_eq!(written.map_err(|error| error.kind()), Err(ErrorKind::WriteZero), "O58");
    backup.write_to(&mut Vec::new()).expect("another attempt");
}

/// Copies what is left of a reader.
struct OneShot(&'static [u8]);

impl SnapshotView for OneShot {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        io::copy(&mut self.0, to).map(drop)
    }
}

#[test]
fn a_backup_that_is_used_up_fails() {
    let mut site = Site::default();
    let (builder, identity) = site.builder(&Boot::New { id: 1, cluster: founders(1) });
    let transport = Arc::new(MemNetwork::new(1).endpoint(identity));
    let (node, mut queue) =
        builder.start_handoff::<(), _>(0, |_| Ok(transport)).expect("it starts");
    for content in ["", ROW] {
        let backup = node.backup(WAIT_TIMEOUT);
        take_snapshot(&mut queue, OneShot(content.as_bytes()));
        let mut backup = backup.wait().expect("taken");
        backup.write_to(&mut io::sink()).expect("the first copy");
        assert_eq!(backup.write_to(&mut io::sink()).is_ok(), content.is_empty(), "O58");
    }
    drop(queue);
}

#[test]
fn an_empty_backup_is_refused_before_anything_is_stored() {
    let mut site = Site::default();
    let mut found = |content: &str| {
        bootstrap_from_backup(&mut site.log, &site.store, 1, &founders(1), &mut Vec::from(content))
    };
    assert_matches!(found(""), Err(BootError::EmptyBackup), "M3");
    found(ROW).expect("nothing was stored");
}

#[cfg(feature = "wal")]
mod setup {
    use std::path::Path;
    use std::sync::mpsc::channel;

    use oarlock_raftnode::{BackupFile, NodeSetup, SetupError};

    use super::*;

    /// A sole member never dials its URL.
    const URLS: [&str; 1] = ["http://127.0.0.1:1"];

    fn setup(dir: &Path) -> NodeSetup {
        NodeSetup::new(dir, URLS[0]).listen("127.0.0.1:0").founding_delay(Duration::ZERO)
    }

    /// Is never empty, also when its reader is used up.
    struct AfterARow(OneShot);

    impl SnapshotView for AfterARow {
        fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
            to.write_all(ROW.as_bytes())?;
            self.0.write_to(to)
        }
    }

    #[test]
    fn a_backup_that_can_be_read_only_once_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let restore = |backup: &mut dyn SnapshotView| {
            setup(&dir.path().join("data")).restore(&URLS, 0, backup, Database::default())
        };
        let refused = restore(&mut OneShot(ROW.as_bytes()));
        let Err(SetupError::Boot { source, .. }) = &refused else { panic!("M3: {refused:?}") };
        assert_matches!(**source, BootError::EmptyBackup, "at its second pass");

        let refused = restore(&mut AfterARow(OneShot(ROW.as_bytes())));
        let Err(SetupError::Boot { source, .. }) = &refused else { panic!("M3: {refused:?}") };
        assert_matches!(**source, BootError::BackupChanges);

        let path = dir.path().join("backup");
        std::fs::write(&path, ROW).expect("written");
        let node = restore(&mut BackupFile::new(path)).expect("nothing was stored");
        assert_eq!(node.propose("next").wait().expect("applied").output, 2);
    }

    #[test]
    fn every_call_of_builder_counts() {
        let dir = tempfile::tempdir().expect("a directory");
        let (called, calls) = channel();
        let mut setup = setup(dir.path());
        for number in [1, 2] {
            let called = called.clone();
            setup = setup.builder(move |builder| {
                called.send(number).expect("the test listens");
                builder
            });
        }
        setup.found(&URLS, Database::default()).expect("it starts");
        assert_eq!(Vec::from_iter(calls.try_iter()), [1, 2]);
    }
}

/// A wrapper that forwards only the wish for batches would have commands answered that its database never commits.
#[test]
fn only_a_state_in_memory_may_leave_out_the_end_of_a_batch() {
    Database::default().end_batch(1).expect_err("O34: nothing was committed");
    Database { is_undeclared: true, ..Database::default() }
        .end_batch(1)
        .expect("nothing to commit");
}
