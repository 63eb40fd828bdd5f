//! A state machine that commits a batch of entries at once (O34).

use std::assert_matches;
use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Waker};
use std::time::Duration;

use oarlock_raftnode::apply::Fingerprint;
use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::storage::{MemSnapshots, MemStore};
use oarlock_raftnode::transport::MemNetwork;
use oarlock_raftnode::{
    ApplyError, Committed, Config, NodeBuilder, NodeEnd, NodeHandle, ProposeError, RestoreError,
    SnapshotId, SnapshotView, StateMachine,
};
use parking_lot::Mutex;

use crate::support::{self, Journal, config, wait_for};

/// The commits of the database, as a test observes them.
#[derive(Default)]
struct Commits {
    /// Locked to hold up a commit.
    gate: Mutex<()>,
    begun: AtomicUsize,
    /// The number of entries in each commit.
    done: Mutex<Vec<usize>>,
    fingerprints: AtomicUsize,
    /// The data of each call of `prefetch`.
    shown: Mutex<Vec<Vec<bytes::Bytes>>>,
}

#[derive(Default)]
struct Database {
    /// The indexes in the open transaction.
    open: Vec<u64>,
    is_full: bool,
    commits: Arc<Commits>,
}

impl StateMachine for Database {
    type Output = ();

    fn apply(&mut self, entry: &Committed<'_>) -> Result<(), ApplyError> {
        self.is_full |= entry.data == "fill the disk";
        self.open.push(entry.index);
        Ok(())
    }

    fn prefetch(&mut self, upcoming: &mut dyn Iterator<Item = bytes::Bytes>) {
        self.commits.shown.lock().push(upcoming.collect());
    }

    fn applies_in_batches(&self) -> bool {
        true
    }

    fn end_batch(&mut self, index: u64) -> Result<(), ApplyError> {
        assert_eq!(self.open.last(), Some(&index));
        self.commits.begun.fetch_add(1, Ordering::SeqCst);
        drop(self.commits.gate.lock());
        if self.is_full {
            return Err("the disk is full".into());
        }
        self.commits.done.lock().push(std::mem::take(&mut self.open).len());
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        assert!(self.open.is_empty(), "a snapshot within a batch");
        Journal::default().snapshot()
    }

    fn fingerprint(&mut self) -> Option<Fingerprint> {
        assert!(self.open.is_empty(), "a fingerprint within a batch");
        self.commits.fingerprints.fetch_add(1, Ordering::SeqCst);
        Some(Box::new(|| Some(1)))
    }

    fn restore(&mut self, _: SnapshotId, _: &mut dyn Read) -> Result<(), RestoreError> {
        Err("no member falls behind".into())
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

/// Starts `N` members, and waits until each has committed one entry.
fn start<const N: usize>(config: &Config) -> [(NodeHandle<()>, Arc<Commits>); N] {
    let listed: Vec<_> = (1..=N).map(|n| (format!("m{n}"), [format!("http://m:{n}")])).collect();
    let cluster = Cluster::from_initial("batches", &listed).expect("a valid list");
    let (network, mut members) = (MemNetwork::new(7), cluster.members());
    let nodes = [(); N].map(|()| {
        let (mut log, snapshots) = (MemStore::new(), MemSnapshots::new());
        let first = Boot::New { id: members.next().expect("listed").id, cluster: cluster.clone() };
        let recovered = boot(&mut log, &snapshots, &first).expect("it boots");
        let transport = Arc::new(network.endpoint(recovered.identity()));
        let database = Database::default();
        let commits = Arc::clone(&database.commits);
        let builder =
            NodeBuilder::new(config.clone(), recovered, Box::new(log), Arc::new(snapshots));
        let node = builder.start(database, |handler| {
            transport.start(handler);
            Ok(transport)
        });
        (node.expect("it starts"), commits)
    });
    nodes[0].0.until_leader(support::WAIT_TIMEOUT).wait().expect("a leader");
    nodes[0].0.propose("first").wait().expect("a lone entry waits for no other");
    for (_, commits) in &nodes {
        wait_for("the first commit", || (commits.done.lock().len() == 1).then_some(()));
    }
    nodes
}

fn is_ready(future: &mut (impl Future + Unpin)) -> bool {
    std::pin::Pin::new(future).poll(&mut Context::from_waker(Waker::noop())).is_ready()
}

fn wait_for_second_commit(commits: &Commits) {
    wait_for("a commit to begin", || (commits.begun.load(Ordering::SeqCst) == 2).then_some(()));
}

#[test]
fn nothing_of_a_batch_is_answered_before_its_end() {
    let [(node, commits)] = start(&config());
    let gate = commits.gate.lock();
    let mut write = node.propose("write");
    wait_for_second_commit(&commits);
    let mut read = node.read_index();
    std::thread::sleep(Duration::from_millis(200)); // ten ticks, each of which delivers answers that were given
    let answered = [is_ready(&mut write), is_ready(&mut read)];
    drop(gate);
    assert_eq!(answered, [false; 2], "answered before the commit");
    let index = write.wait().expect("committed").index;
    assert!(read.wait().expect("confirmed") >= index);
}

#[test]
fn a_batch_that_fails_has_no_outputs() {
    let [(node, _)] = start(&config());
    let outcome = node.propose("fill the disk").wait();
    assert!(matches!(outcome, Err(ProposeError::OutcomeUnknown(_))), "{outcome:?}");
    assert_matches!(node.until_end().wait().expect("it ends"), NodeEnd::Failed(_));
}

/// The entries in each commit, after `groups` of `len` proposals with `bytes` each have piled up behind a slow one.
fn commits_of(groups: usize, len: usize, bytes: usize) -> Vec<usize> {
    let [(node, commits)] = start(&config());
    let gate = commits.gate.lock();
    let mut writes = vec![node.propose("slow")];
    wait_for_second_commit(&commits);
    for _ in 0..groups {
        writes.extend((0..len).map(|_| node.propose(vec![0; bytes])));
        // The node's thread answers the first call with the proposals, and the second one after it has handed them
        // over.
        drop([node.status(), node.status()]);
    }
    drop(gate);
    for write in writes {
        write.wait().expect("committed");
    }
    commits.done.lock().split_off(2)
}

#[test]
fn entries_that_wait_share_a_batch_up_to_its_limits() {
    assert_eq!(commits_of(20, 1, 1), [20], "entries that waited together");
    assert_eq!(commits_of(10, 1, 1 << 20), [4, 4, 2], "the limit of bytes");
    let many = commits_of(50, 100, 1);
    assert!(matches!(many[..], [4096..4196, _]), "the limit of entries: {many:?}");
}

#[test]
fn snapshots_and_fingerprints_are_taken_between_batches() {
    let interval = Duration::from_millis(20);
    let nodes = start::<3>(&config().snapshot_count(20).comparison_interval(interval));
    let (node, commits) = &nodes[0];
    wait_for("fingerprints and snapshots", || {
        // Comparisons get into the log between writes that wait for one batch.
        let gate = commits.gate.lock();
        let writes = [(); 10].map(|()| {
            std::thread::sleep(interval / 4);
            node.propose("write")
        });
        drop(gate);
        for write in writes {
            write.wait().expect("committed");
        }
        let compared = commits.fingerprints.load(Ordering::SeqCst);
        (compared >= 5 && node.stats().snapshots_taken >= 2).then_some(())
    });
}

#[test]
fn commands_are_shown_sixteen_at_a_time_before_they_are_applied() {
    let [(node, commits)] = start(&config());
    let gate = commits.gate.lock();
    drop(node.propose("slow"));
    wait_for_second_commit(&commits);
    let (before, lines) = (node.vitals().commit, (0..40).map(|line| line.to_string()));
    let writes: Vec<_> = lines.clone().map(|line| node.propose(line)).collect();
    wait_for("their commit", || (node.status().commit >= before + 40).then_some(()));
    commits.shown.lock().clear();
    drop(gate);
    for write in writes {
        _ = write.wait().expect("applied");
    }
    let shown = commits.shown.lock();
    assert!(shown.iter().all(|group| group.len() <= 16), "{shown:?}");
    let seen = lines.filter(|line| shown.iter().flatten().any(|data| data == line));
    assert!(seen.count() >= 32, "{shown:?}");
}
