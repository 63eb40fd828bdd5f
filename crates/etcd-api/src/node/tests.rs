//! The backend on real nodes, with disks and a network in memory.

use std::{
    pin::pin,
    sync::mpsc::{Receiver, Sender, channel},
    task::{Context, Wake, Waker},
    thread,
};

use oarlock_kv::pb::{PutRequest, command::Op};
use oarlock_membership::Member;
use oarlock_raftnode::storage::WalOptions;
use oarlock_raftnode::{
    Config, NodeBuilder,
    bootstrap::{Boot, boot},
};
use oarlock_transport::MemNetwork;
use oarlock_wal::testing::SimDisk;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::*;
use crate::wait::{BOUND, wait_until};
use crate::{KvMachine, replica::own_command};

/// How long a test waits for an answer that must not come.
const SILENCE: Duration = Duration::from_millis(300);
const LEARNER: u64 = 7;

fn start(network: &MemNetwork, disk: &SimDisk, how: &Boot) -> Node {
    let options = WalOptions::new("/data").vfs(Arc::new(disk.clone())).segment_size(1 << 20);
    let mut log = options.create().expect("an empty disk");
    let snapshots = log.snapshots();
    let wal = log.wal().clone();
    let recovered = boot(&mut log, &*snapshots, how).expect("it boots");

    let transport = Arc::new(network.endpoint(recovered.identity()));
    let machine = KvMachine::default();
    let published = machine.published();
    let config = Config::new()
        .founding_delay(std::time::Duration::ZERO)
        .heartbeat_interval(Duration::from_millis(20))
        .election_ticks(50);
    let config = config.max_request_bytes(64 << 10);
    let handle = NodeBuilder::new(config, recovered, Box::new(log), snapshots)
        .start(machine, |handler| {
            transport.start(handler);
            Ok(Arc::clone(&transport))
        })
        .expect("it starts");

    let metrics = Metrics::new(None).expect("valid metrics");
    let questions = tokio::sync::mpsc::unbounded_channel().1;
    let parts =
        NodeParts { handle, transport, wal, published, metrics, request_timeout: BOUND, questions };
    Node::new(parts, Arc::new(ClientCounts::new(false))).0
}

/// A cluster of one.
struct Sole {
    node: Node,
    network: MemNetwork,
    disk: SimDisk,
    term: u64,
}

impl Sole {
    /// Returns when the member leads, and has applied a write.
    async fn start() -> Self {
        let members = [("m1", ["http://h1:1"])];
        let cluster = Cluster::from_initial("sole", &members).expect("a valid list");
        let id = cluster.members().next().expect("one member").id;
        let (network, disk) = (MemNetwork::new(1), SimDisk::new());
        let node = start(&network, &disk, &Boot::New { id, cluster });

        wait_until("a leader", async || node.is_state_current()).await;
        node.need_machine_level(crate::MAX_LEVEL).await.expect("the level is upgraded");
        node.propose(put()).await.expect("applied");
        let term = node.handle().confirm_leadership().await.expect("it leads");
        Self { node, network, disk, term }
    }

    async fn add_learner(&self) {
        let peer_urls = vec!["http://h7:1".into()];
        let learner = Member { id: LEARNER, peer_urls, ..Member::default() };
        self.node.change_members(Change::AddLearner(learner)).await.expect("added");
        self.node.read_index().await.expect("it is the only voter");
    }

    /// Checks that a confirmation waits until `release` is called, and then succeeds.
    async fn assert_confirmation_waits(&self, cause: &str, release: impl FnOnce()) {
        let mut confirmation = pin!(self.node.confirm_leadership());
        let early = timeout(SILENCE, &mut confirmation).await;
        release();

        assert!(early.is_err(), "T3: {early:?} beside {cause}");
        assert_eq!(confirmation.await, Ok(self.term));
    }
}

fn put() -> Bytes {
    own_command(Op::Put(PutRequest { key: "k".into(), ..Default::default() })).expect("a command")
}

/// Stops the thread that passes it, until the test drops its sender.
struct Gate {
    reached: Sender<()>,
    opened: Mutex<Receiver<()>>,
}

impl Gate {
    /// Also returns the receiver that tells when the gate is reached, and the sender that keeps it closed.
    fn new() -> (Self, Receiver<()>, Sender<()>) {
        let (reached, is_reached) = channel();
        let (closed, opened) = channel();
        (Self { reached, opened: Mutex::new(opened) }, is_reached, closed)
    }

    fn pass(&self) {
        let _ = self.reached.send(());
        let _ = self.opened.lock().recv();
    }
}

impl Wake for Gate {
    fn wake(self: Arc<Self>) {
        self.pass();
    }
}

/// Stops the node's thread, where it wakes a caller, until the result is dropped. Its vitals stay as they are.
fn hold_node_thread(node: &Node) -> Sender<()> {
    let (gate, is_reached, closed) = Gate::new();
    let waker = Waker::from(Arc::new(gate));
    loop {
        let mut asked = pin!(node.handle().request_status());
        if asked.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
            is_reached.recv_timeout(BOUND).expect("the node answers");
            return closed;
        }
    }
}

#[tokio::test]
async fn only_a_member_without_learners_confirms_itself() {
    let sole = Sole::start().await;
    let confirms_itself = async || {
        let _held = hold_node_thread(&sole.node);
        timeout(SILENCE, sole.node.confirm_leadership()).await == Ok(Ok(sole.term))
    };
    wait_until("a confirmation without the node's thread", confirms_itself).await;

    sole.add_learner().await;
    let held = hold_node_thread(&sole.node);
    sole.assert_confirmation_waits("a learner", || drop(held)).await;

    sole.node.change_members(Change::Remove(LEARNER)).await.expect("removed");
    wait_until("a confirmation after the learner's removal", confirms_itself).await;
}

#[tokio::test]
async fn after_a_promotion_a_leader_needs_the_new_voter_to_confirm_it() {
    let sole = Sole::start().await;
    sole.add_learner().await;
    let cluster = Cluster::clone(&sole.node.cluster());
    let other = start(&sole.network, &SimDisk::new(), &Boot::Join { id: LEARNER, cluster });
    let promote = async || sole.node.change_members(Change::Promote(LEARNER)).await.is_ok();
    wait_until("the promotion", promote).await;

    sole.network.isolate(LEARNER);
    let alone = timeout(SILENCE, sole.node.confirm_leadership()).await;
    assert!(!matches!(alone, Ok(Ok(_))), "T3: {alone:?} without a majority");

    sole.network.heal();
    let is_confirmed = async |node: &Node| node.confirm_leadership().await.is_ok();
    wait_until("a confirmation", async || {
        is_confirmed(&sole.node).await || is_confirmed(&other).await
    })
    .await;
}

#[tokio::test]
async fn a_sole_member_with_a_stalled_disk_does_not_confirm_itself() {
    let sole = Sole::start().await;
    let syncs = sole.disk.hold_syncs();
    let write = sole.node.handle().propose(put());
    wait_until("the stall is noticed", async || sole.node.handle().stats().disk_stalls > 0).await;

    assert_eq!(sole.node.problems().await, ["oarlock: the disk has stalled"]);
    sole.assert_confirmation_waits("a stalled disk", || drop(syncs)).await;
    drop(write);
}

#[tokio::test]
async fn a_sole_member_confirms_itself_only_after_it_has_applied_what_is_committed() {
    let sole = Sole::start().await;
    let (gate, is_reached, closed) = Gate::new();
    let published = sole.node.0.published.clone();
    let reader = thread::spawn(move || published.look(|_, _| gate.pass())); // no entry is applied meanwhile
    is_reached.recv_timeout(BOUND).expect("the reader has the lock");

    let handle = sole.node.handle();
    let before = handle.stats().proposals;
    let _write = handle.propose(put());
    wait_until("the proposal", async || handle.stats().proposals > before).await;
    let last_index = handle.request_status().await.expect("it runs").last_index;
    wait_until("the commit", async || handle.vitals().commit >= last_index).await;

    sole.assert_confirmation_waits("a slow apply", || drop(closed)).await;
    assert!(handle.vitals().applied >= last_index, "{:?}", handle.vitals());
    reader.join().expect("no panic");
}

#[tokio::test]
async fn a_stopped_member_confirms_nothing_and_still_has_a_status() {
    let sole = Sole::start().await;
    sole.node.handle().shutdown();

    assert_eq!(sole.node.confirm_leadership().await, Err(Error::Stopped));
    assert_eq!(sole.node.status().await.map(|status| status.term), Some(sole.term));
}

#[test]
fn a_status_takes_no_thread_that_may_block() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().max_blocking_threads(1).build().expect("a runtime");
    runtime.block_on(async {
        let sole = Sole::start().await;
        let (gate, _is_reached, _closed) = Gate::new();
        let _occupied = tokio::task::spawn_blocking(move || gate.pass());

        // On a busy machine, some calls do fall back on that thread.
        wait_until("a status", async || timeout(SILENCE, sole.node.status()).await.is_ok()).await;
    });
}
