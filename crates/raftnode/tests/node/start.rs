//! The mistakes for which a node refuses to start. Each would otherwise lose data or stop the cluster later.

use std::sync::Arc;
use std::time::Duration;

use oarlock_raftnode::bootstrap::{
    Boot, MetadataError, Recovered, boot, forget_promises, record_own_data,
};
use oarlock_raftnode::error::{ConfigError, StartError};
use oarlock_raftnode::membership::{Cluster, Member};
use oarlock_raftnode::raft::eraftpb::{ConfState, Entry};
use oarlock_raftnode::storage::{
    LogBatch, LogError, LogReader, LogState, LogStore, MemSnapshots, MemStore, SnapshotHead,
    SnapshotMark, SnapshotStore,
};
use oarlock_raftnode::transport::{Identity, MemNetwork, TcpOptions, TcpTransport};
use oarlock_raftnode::wire::Window;
use oarlock_raftnode::{Config, NodeBuilder, NodeHandle, SnapshotId};

use crate::support::{Journal, config};

fn cluster() -> Cluster {
    Cluster::from_initial("start", &[("a", ["http://127.0.0.1:1"])]).expect("a valid list")
}

fn bootstrap(log: &mut dyn LogStore) -> Recovered {
    let cluster = cluster();
    let id = cluster.members().next().expect("one").id;
    boot(log, &MemSnapshots::new(), &Boot::New { id, cluster }).expect("it boots")
}

fn start(
    config: Config,
    recovered: Recovered,
    log: impl LogStore,
) -> Result<NodeHandle<usize>, StartError> {
    let identity = Identity::new(recovered.id, recovered.cluster.id());
    let transport = Arc::new(MemNetwork::new(1).endpoint(identity));
    NodeBuilder::new(config, recovered, Box::new(log), Arc::new(MemSnapshots::new())).start(
        Journal::default(),
        |handler| {
            transport.start(handler);
            Ok(transport)
        },
    )
}

/// The node would reuse the incarnation of the last start. Its first proposal would get the result of that start's
/// first proposal, and have no effect.
#[test]
fn a_log_that_was_started_since_it_was_booted_is_booted_again() {
    let mut log = MemStore::new();
    let old = bootstrap(&mut log);
    let recovered = boot(&mut log, &MemSnapshots::new(), &Boot::Restart).expect("it boots");
    let refused = start(config(), old, log.clone()).expect_err("the old one is of no use");
    assert!(matches!(refused, StartError::NotRecovered), "{refused:?}");

    let node = start(config(), recovered, log.clone()).expect("the new one is");
    assert_eq!(node.propose("one").wait().expect("applied").output, 1);
    node.shutdown();
}

/// The node's term and vote would be those of the other log.
#[test]
fn another_log_than_was_booted_is_refused() {
    let recovered = bootstrap(&mut MemStore::new());
    let refused = start(config(), recovered, MemStore::new()).expect_err("it is empty");
    assert!(matches!(refused, StartError::NotRecovered), "{refused:?}");

    let (recovered, mut other) = (bootstrap(&mut MemStore::new()), MemStore::new());
    bootstrap(&mut other);
    let refused = start(config(), recovered, other).expect_err("it has another directory id");
    assert!(matches!(refused, StartError::NotRecovered), "{refused:?}");
}

/// A log with a snapshot at its end, and its snapshots.
fn with_snapshot(token: &str) -> (MemStore, MemSnapshots) {
    let cluster = Cluster::from_initial(token, &[("a", ["http://127.0.0.1:1"])]).expect("valid");
    let id = cluster.members().next().expect("one").id;
    let (mut log, snapshots) = (MemStore::new(), MemSnapshots::new());
    boot(&mut log, &snapshots, &Boot::New { id, cluster: cluster.clone() }).expect("it boots");
    let mark = SnapshotMark { index: 1, term: 1, conf_state: ConfState::from((vec![id], vec![])) };
    let head = SnapshotHead::new(mark.clone(), cluster, Window::new(), [].into());
    let mut sink = snapshots.create(head.id()).expect("there is room");
    head.write_to(&mut *sink).expect("there is room");
    sink.commit().expect("there is room");
    log.append(&LogBatch { compact: Some(mark), ..LogBatch::default() }).expect("it fits");
    log.sync().expect("no fault");
    (log, snapshots)
}

/// A follower that is far behind would wait in vain for a snapshot that the node lacks, and the node would purge
/// another member's snapshots.
#[test]
fn other_snapshots_than_were_booted_with_are_refused() {
    let start = |log: &MemStore, booted: &MemSnapshots, given: &MemSnapshots| {
        let mut log = log.clone();
        let recovered = boot(&mut log, booted, &Boot::Restart).expect("it boots");
        let identity = Identity::new(recovered.id, recovered.cluster.id());
        let transport = Arc::new(MemNetwork::new(1).endpoint(identity));
        // The state contains all entries already, so the start does not restore the snapshot.
        let node = NodeBuilder::new(config(), recovered, Box::new(log), Arc::new(given.clone()));
        node.start_handoff::<(), _>(1, |handler| {
            transport.start(handler);
            Ok(transport)
        })
        .map(|(node, queue)| {
            drop(queue);
            node.shutdown();
        })
    };
    let ((log, own), (other_log, other)) = (with_snapshot("one"), with_snapshot("another"));
    for given in [MemSnapshots::new(), other.clone()] {
        let refused = start(&log, &own, &given).expect_err("these are others");
        let needed = SnapshotId { index: 1, term: 1 };
        assert!(
            matches!(refused, StartError::OtherSnapshots { needed: id } if id == needed),
            "{refused:?}"
        );
    }
    start(&log, &own, &own).expect("its own");
    start(&other_log, &other, &other).expect("its own");

    let mut young = MemStore::new();
    bootstrap(&mut young);
    let refused = start(&young, &MemSnapshots::new(), &other).expect_err("of another cluster");
    assert!(matches!(refused, StartError::ForeignSnapshots { .. }), "{refused:?}");
    start(&young, &MemSnapshots::new(), &MemSnapshots::new()).expect("none yet");
}

#[test]
fn a_snapshot_of_another_cluster_is_refused_although_its_content_is_unreadable() {
    use std::io::{self, Read};

    let (disk, id) = (oarlock_wal::testing::SimDisk::new(), SnapshotId::new(1, 1));
    let options = oarlock_wal::snapshot::Options::new().vfs(Arc::new(disk.clone()));
    let other = oarlock_logstore::SnapshotFiles::open_with("/snap", options).expect("it opens");
    let head = with_snapshot("another").1.open(id).expect("it is there").content;
    let mut sink = other.create(id).expect("there is room");
    io::copy(&mut head.chain(io::repeat(1).take(3 << 20)), &mut sink).expect("there is room");
    sink.commit().expect("there is room");
    assert!(disk.make_unreadable("/snap/0000000000000001-0000000000000001.snap", 3 << 20));

    let mut log = MemStore::new();
    let recovered = bootstrap(&mut log);
    let transport = Arc::new(MemNetwork::new(1).endpoint(recovered.identity()));
    let node = NodeBuilder::new(config(), recovered, Box::new(log), Arc::new(other));
    let refused = node.start_handoff::<(), _>(0, |_| Ok(transport)).map(drop);
    assert!(matches!(refused, Err(StartError::ForeignSnapshots { .. })), "{refused:?}");
}

/// A log whose readers see fewer entries than its state reports, which makes raft-rs panic.
struct Contradiction(MemStore);

impl LogStore for Contradiction {
    fn state(&self) -> Result<LogState, LogError> {
        self.0.state()
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        Arc::new(Nothing)
    }

    fn append(&mut self, batch: &LogBatch<'_>) -> Result<(), LogError> {
        self.0.append(batch)
    }

    fn sync(&mut self) -> Result<(), LogError> {
        self.0.sync()
    }

    fn release(&mut self, before: u64) -> Result<(), LogError> {
        self.0.release(before)
    }

    fn size(&self) -> u64 {
        self.0.size()
    }

    fn close(self: Box<Self>) -> Result<(), LogError> {
        Box::new(self.0).close()
    }
}

struct Nothing;

impl LogReader for Nothing {
    fn entries(&self, low: u64, _: u64, _: u64) -> Result<Vec<Entry>, LogError> {
        Err(LogError::Unavailable { index: low, last: 0 })
    }

    fn term(&self, index: u64) -> Result<u64, LogError> {
        Err(LogError::Unavailable { index, last: 0 })
    }

    fn first_index(&self) -> u64 {
        1
    }

    fn last_index(&self) -> u64 {
        0
    }
}

#[test]
fn what_raft_panics_about_is_an_error_of_the_start() {
    let mut log = Contradiction(MemStore::new());
    let recovered = bootstrap(&mut log);
    let refused = start(config(), recovered, log).expect_err("its readers contradict it");
    assert!(
        matches!(&refused, StartError::Raft(why) if why.contains("out of range")),
        "{refused:?}"
    );
}

/// The leader would append such a request, could never send it, and would commit nothing any more.
#[test]
fn requests_that_no_frame_can_carry_are_refused_at_the_start() {
    let start = |config: Config| {
        let mut log = MemStore::new();
        let recovered = bootstrap(&mut log);
        let identity = Identity::new(recovered.id, recovered.cluster.id());
        NodeBuilder::new(config, recovered, Box::new(log), Arc::new(MemSnapshots::new())).start(
            Journal::default(),
            |handler| {
                let options = TcpOptions::new().max_frame(1 << 20);
                let transport = TcpTransport::bind(identity, "127.0.0.1:0", options)?;
                transport.start(handler)?;
                Ok(Arc::new(transport))
            },
        )
    };

    let fitting = config().max_request_bytes(1000 << 10).max_size_per_msg(1000 << 10);
    let unlimited = fitting.clone().max_uncommitted_bytes(u64::MAX).max_inflight_bytes(u64::MAX);
    for config in [
        fitting.clone().max_request_bytes(1 << 20),
        fitting.clone().max_size_per_msg(1 << 20),
        unlimited.clone().max_request_bytes(usize::MAX),
        unlimited.max_size_per_msg(u64::MAX),
    ] {
        let refused = start(config).expect_err("a frame holds a mebibyte");
        assert!(
            matches!(
                refused,
                StartError::Config(ConfigError::MessageBeyondFrame { message, frame: 0x10_0000 })
                    if message > 0x10_0000
            ),
            "{refused:?}"
        );
    }

    start(fitting).expect("it fits").shutdown();
}

#[test]
fn contacts_and_the_limit_of_learners_may_be_changed_before_the_start() {
    let mut log = MemStore::new();
    let mut recovered = bootstrap(&mut log);
    recovered.set_contacts(vec![Member::new(recovered.id, ["http://127.0.0.1:2"])]);
    recovered.set_max_learners(3);
    recovered.set_promised(Duration::from_millis(1));
    let node = start(config(), recovered, log).expect("these fields do not describe the log");
    assert_eq!(node.propose("one").wait().expect("applied").output, 1);
    node.shutdown();
}

/// If such metadata counted as none, these calls would report success without having recorded anything.
#[test]
fn undecodable_metadata_is_an_error_and_is_not_overwritten() {
    let (no_protobuf, version_two) = (&b"\xff"[..], &b"\x08\x02"[..]);
    for metadata in [no_protobuf, version_two] {
        let mut log = MemStore::new();
        let mut recovered = bootstrap(&mut log);
        let batch = LogBatch { metadata: Some(metadata.into()), ..LogBatch::default() };
        log.append(&batch).expect("metadata is opaque to the log");
        for (call, result) in [
            ("promise", recovered.promise(&mut log, &config())),
            ("forget_promises", forget_promises(&mut log, Duration::ZERO)),
            ("record_own_data", record_own_data(&mut log)),
        ] {
            let is_refused =
                matches!(&result, Err(LogError::Other(error)) if error.is::<MetadataError>());
            assert!(is_refused, "{call} ignores undecodable metadata: {result:?}");
        }
        assert_eq!(log.state().expect("readable").metadata, metadata);
    }
}

/// The rule that `WalOptions::segment_size` documents.
#[cfg(feature = "wal")]
#[test]
fn a_segment_must_exceed_the_largest_request_by_its_headers() {
    use oarlock_raftnode::storage::WalOptions;
    use oarlock_raftnode::wal::testing::SimDisk;
    const REQUEST: usize = 64 << 10;
    const HEADROOM: usize = 32 << 10;
    const NAMES_AND_URLS: usize = 8 << 10;
    let start_with_segments = |bytes: usize| {
        let options = WalOptions::new("/data").vfs(Arc::new(SimDisk::new()));
        let mut log = options.segment_size(bytes as u64).create().expect("an empty disk");
        let members = [("a".repeat(NAMES_AND_URLS), ["http://127.0.0.1:1"])];
        let cluster = Cluster::from_initial("start", &members).expect("a valid list");
        let id = cluster.members().next().expect("one member").id;
        let recovered = boot(&mut log, &MemSnapshots::new(), &Boot::New { id, cluster });
        start(config().max_request_bytes(REQUEST), recovered.expect("the log boots"), log)
    };

    let refused = start_with_segments(REQUEST).expect_err("no room for the headers");
    assert!(
        matches!(refused, StartError::Config(ConfigError::RequestBeyondLog { .. })),
        "{refused:?}"
    );
    start_with_segments(REQUEST + HEADROOM).expect("the request fits").shutdown();
}

/// `main` prints the `Debug` of the error that it returns.
#[test]
fn a_port_in_use_is_named_once_however_the_error_is_printed() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = taken.local_addr().expect("bound");
    let cause = std::net::TcpListener::bind(address).expect_err("in use");
    let mut log = MemStore::new();
    let recovered = bootstrap(&mut log);
    let identity = recovered.identity();
    let builder =
        NodeBuilder::new(config(), recovered, Box::new(log), Arc::new(MemSnapshots::new()));
    let started = builder.start(Journal::default(), |_| {
        Ok(Arc::new(TcpTransport::bind(identity, address, TcpOptions::new())?))
    });
    let error: Box<dyn std::error::Error> = started.expect_err("the port is in use").into();
    let expected = format!("the transport cannot be started: cannot listen on {address}: {cause}");
    assert_eq!([format!("{error:?}"), error.to_string()], [expected.as_str(); 2]);
    let source = error.source().expect("programs downcast it");
    assert!(source.is::<oarlock_raftnode::transport::TcpError>());
}

#[test]
fn the_debug_of_an_error_is_its_advice_and_its_causes() {
    use oarlock_raftnode::error::ChangeMembersError;
    use oarlock_raftnode::{membership, transport, wal};
    let disk = || std::io::Error::other("no disk");
    let shown = |error: &dyn std::error::Error| format!("{error:?}");

    let error = StartError::Log(LogError::Io { op: "sync", source: disk() });
    assert_eq!(shown(&error), "the log cannot be read: cannot sync the log: no disk");
    let error =
        boot(&mut MemStore::new(), &MemSnapshots::new(), &Boot::Restart).expect_err("empty");
    assert!(shown(&error).ends_with("bootstrap a cluster or join one"), "{error}");
    let error = membership::ChangeError::Removed { id: 4 };
    assert!(shown(&error).contains("add it under a new id"), "{error}");
    assert_eq!(shown(&ChangeMembersError::Refused(error.clone())), shown(&error));
    assert_eq!(shown(&transport::TcpError::Thread(disk())), "cannot start a thread: no disk");
    let error = wal::Error::Io { op: "open", path: "a".into(), source: disk() };
    assert_eq!(shown(&error), "cannot open a: no disk");
    let error = oarlock_kv::ImageError::Io(disk());
    assert_eq!(shown(&error), "the key-value image cannot be read: no disk");
}
