//! The results with which a waiting call, or a node, ends.

use std::io::Read;
use std::sync::Arc;
use std::time::Instant;

use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::error::NodeError;
use oarlock_raftnode::storage::{MemSnapshots, MemStore};
use oarlock_raftnode::transport::MemNetwork;
use oarlock_raftnode::{
    ApplyError, Committed, NodeBuilder, ReadError, RestoreError, SnapshotId, SnapshotView,
    StateMachine,
};

use crate::support::{
    HOUR, TestCluster, WAIT_TIMEOUT, config, config_without_elections, founders, wait_for,
};
use crate::virtual_time::{VirtualCluster, answer};

struct WithoutSnapshots;

impl StateMachine for WithoutSnapshots {
    type Output = ();

    fn apply(&mut self, _: &Committed<'_>) -> Result<(), ApplyError> {
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Err("no view".into())
    }

    fn restore(&mut self, _: SnapshotId, _: &mut dyn Read) -> Result<(), RestoreError> {
        panic!("there is no snapshot")
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

#[test]
fn a_state_machine_that_fails_to_give_a_view_ends_the_node() {
    let (mut log, snapshots) = (MemStore::new(), MemSnapshots::new());
    let first = Boot::New { id: 1, cluster: founders(1) };
    let recovered = boot(&mut log, &snapshots, &first).expect("it boots");
    let transport = Arc::new(MemNetwork::new(7).endpoint(recovered.identity()));
    let node = NodeBuilder::new(config(), recovered, Box::new(log), Arc::new(snapshots))
        .start(WithoutSnapshots, |handler| {
            transport.start(handler);
            Ok(transport)
        })
        .expect("it starts");
    let taken = node.snapshot_now(HOUR);
    let end = wait_for("the node to end", || node.end());
    assert!(matches!(end.error(), Some(NodeError::Apply { .. })), "{end:?}");
    taken.wait().expect_err("there was no view");
}

/// The member starts from an older copy of its log (M1), and learns of that while the read waits.
#[test]
fn a_waiting_read_is_told_of_a_quarantine() {
    let mut cluster = TestCluster::new(2, config_without_elections());
    let [leader, copied] = cluster.ids()[..] else { panic!("two members") };
    cluster.elect(leader);
    cluster.handle(leader).propose("in the copy").wait().expect("applied");
    cluster.stop(copied);
    let older = cluster.nodes[&copied].store.crash();
    cluster.boot(copied, older.crash(), MemSnapshots::new(), &Boot::Restart);
    cluster.handle(leader).propose("acknowledged").wait().expect("applied");
    cluster.stop(copied);
    cluster.network.isolate(copied);
    cluster.boot(copied, older.crash(), MemSnapshots::new(), &Boot::Restart);
    let read = cluster.handle(copied).read_index_by(Instant::now() + HOUR);
    drop(cluster.handle(copied).status()); // the node has taken the read
    cluster.network.heal();
    assert_eq!(read.wait_timeout(WAIT_TIMEOUT).expect("it is told"), Err(ReadError::Quarantined));
}

#[test]
fn a_transfer_succeeds_only_when_its_target_leads() {
    let cluster = VirtualCluster::new(&config());
    let leader = &cluster.members[0];
    let transfer = leader.node.transfer_leader(2);
    cluster.intercepted.replace(Some(Vec::new()));
    while leader.leads() {
        cluster.run();
        let sent = cluster.intercepted.replace(Some(Vec::new())).expect("intercepted");
        assert!(!sent.is_empty(), "the transfer has stalled");
        for (from, envelope) in sent {
            cluster.deliver(from, envelope);
        }
    }
    assert!(!transfer.is_ready(), "the target has only deposed the leader");
    cluster.intercepted.replace(None);
    cluster.run();
    assert_eq!((answer(transfer), leader.node.leader()), (Ok(()), 2));
}
