//! Writes that exceed the log's limit for one batch.

use std::path::Path;
use std::sync::Arc;

use oarlock_raftnode::NodeBuilder;
use oarlock_raftnode::bootstrap::{Boot, Recovered, boot};
use oarlock_raftnode::error::{ConfigError, StartError};
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::storage::{SnapshotStore, WalOptions, WalStore, WriteMode};
use oarlock_raftnode::transport::{MemNetwork, MemTransport};

use crate::support::{Journal, config};

/// Small segments, so that a few proposals exceed one.
const SEGMENT_BYTES: u64 = 256 << 10;

/// A new member alone, with segments of `SEGMENT_BYTES`.
struct First {
    log: WalStore,
    snapshots: Arc<dyn SnapshotStore>,
    recovered: Recovered,
    transport: Arc<MemTransport>,
}

fn first_boot(dir: &Path) -> First {
    let mut log = WalOptions::new(dir).segment_size(SEGMENT_BYTES).create().expect("a log");
    let snapshots = log.snapshots();
    let cluster = Cluster::from_initial("t", &[("a", ["http://127.0.0.1:1"])]).expect("valid");
    let id = cluster.members().next().expect("one").id;
    let recovered = boot(&mut log, &*snapshots, &Boot::New { id, cluster }).expect("it boots");
    let transport = Arc::new(MemNetwork::new(7).endpoint(recovered.identity()));
    First { log, snapshots, recovered, transport }
}

/// One Ready, or a group of them, may hold more bytes than a segment.
#[test]
fn what_is_more_than_a_segment_is_written_in_several_batches() {
    for mode in [WriteMode::Auto, WriteMode::Pipelined] {
        let dir = tempfile::tempdir().expect("a directory");
        let First { log, snapshots, recovered, transport } = first_boot(dir.path());
        let config = config().max_request_bytes(64 << 10).write_mode(mode);
        let journal = Journal::default();
        let node = NodeBuilder::new(config.clone(), recovered, Box::new(log), snapshots)
            .start(journal.clone(), |handler| {
                transport.start(handler);
                Ok(Arc::clone(&transport))
            })
            .expect("it starts");
        // All proposals wait for the election, and are appended together.
        let data = "x".repeat(40 << 10);
        let waiting: Vec<_> = (0..60).map(|_| node.propose(data.clone())).collect();
        for pending in waiting {
            pending.wait().expect("applied");
        }
        node.shutdown();

        let mut log =
            WalOptions::new(dir.path()).segment_size(SEGMENT_BYTES).open().expect("a log");
        let snapshots = log.snapshots();
        let again = boot(&mut log, &*snapshots, &Boot::Restart).expect("it boots");
        assert!(again.last_index >= 61, "{mode:?}: {}", again.last_index);
    }
}

/// Otherwise the first such request would end every member that it reaches.
#[test]
fn a_log_too_small_for_the_largest_request_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let First { log, snapshots, recovered, transport } = first_boot(dir.path());
    let refused = NodeBuilder::new(
        config().max_request_bytes(SEGMENT_BYTES as usize),
        recovered,
        Box::new(log),
        snapshots,
    )
    .start(Journal::default(), |_| Ok(transport));
    assert!(
        matches!(refused, Err(StartError::Config(ConfigError::RequestBeyondLog { .. }))),
        "{refused:?}"
    );
}
