//! The lines that a node logs when something goes wrong name the member, the cause and the numbers. Many services keep
//! only a line's text, so the text has all of these.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use oarlock_raftnode::NodeBuilder;
use oarlock_raftnode::bootstrap::{Boot, Standalone, boot};
use oarlock_raftnode::membership::{Cluster, UncommittedTail};
use oarlock_raftnode::status::Observer;
use oarlock_raftnode::storage::LogStore;
use parking_lot::Mutex;

use crate::support::{Journal, TestCluster, config, lines, wait_for};

/// Holds up the node thread when the members change, and records the longest delay of a heartbeat to each peer.
#[derive(Default)]
struct Slow {
    on: AtomicBool,
    late: Mutex<BTreeMap<u64, Duration>>,
}

impl Observer for Slow {
    fn members_changed(&self, _: &Cluster) {
        if self.on.swap(false, Ordering::SeqCst) {
            thread::sleep(Duration::from_millis(400));
        }
    }

    fn heartbeat_late(&self, peer: u64, late: Duration) {
        let mut delays = self.late.lock();
        let longest = delays.entry(peer).or_default();
        *longest = late.max(*longest);
    }
}

/// O11: as etcd's `processMessages`, for each peer, with the interval and the duration that was expected.
#[test]
fn late_heartbeats_are_reported_for_each_peer() {
    lines::record();
    let mut cluster = TestCluster::new(3, config());
    let id = cluster.leader();
    cluster.stop(id);
    let slow = Arc::new(Slow::default());
    let node = &cluster.nodes[&id];
    let (mut log, snapshots) = (Box::new(node.store.clone()), node.snapshots.clone());
    let recovered = boot(&mut *log, &snapshots, &Boot::Restart).expect("it boots");
    let identity = recovered.identity();
    let observer: Arc<dyn Observer> = Arc::<Slow>::clone(&slow);
    let builder = NodeBuilder::new(cluster.config.clone(), recovered, log, Arc::new(snapshots));
    let handle = cluster.start(identity, builder.observer(observer), &Journal::default());
    cluster.nodes.get_mut(&id).expect("a member").handle = Some(handle);
    cluster.lead(id);
    thread::sleep(Duration::from_millis(200)); // heartbeats flow
    let before = cluster.handle(id).stats().heartbeats_late;
    slow.late.lock().clear();
    slow.on.store(true, Ordering::SeqCst);
    cluster.handle(id).publish("slow", vec![]).wait().expect("it leads");

    let others: Vec<u64> = cluster.ids().into_iter().filter(|other| *other != id).collect();
    let delays = wait_for("both peers' heartbeats to be reported", || {
        let delays = slow.late.lock().clone();
        others.iter().all(|peer| delays.contains_key(peer)).then_some(delays)
    });
    // The heartbeats left 400 ms after the previous ones, and 40 ms are allowed.
    assert!(delays.values().all(|late| *late >= Duration::from_millis(300)), "{delays:?}");
    assert!(cluster.handle(id).stats().heartbeats_late >= before + 2);
    for peer in others {
        let name = format!("({peer:x})");
        let line = ["a heartbeat to member", &name, "every 20ms", "within 40ms"];
        let is_logged = !lines::with(&line).is_empty(); // more than once if the machine was slow before
        assert!(is_logged, "nothing of member {name}: {:?}", lines::with(&["heartbeat"]));
    }
}

/// An operator who rescues a member learns what that costs.
#[test]
fn a_rescue_says_what_it_discards() {
    lines::record();
    let mut cluster = TestCluster::new(3, config());
    let id = cluster.leader();
    let kept = cluster.handle(id).propose("kept").wait().expect("applied").index;
    cluster.settle(1);
    cluster.network.isolate(id);

    // The other members may have published themselves after that entry.
    let sent = cluster.handle(id).status().last_index;
    let _lost = ["a", "b", "c"].map(|line| cluster.handle(id).propose(line));
    wait_for("a tail on the disk", || {
        (cluster.handle(id).status().durable >= sent + 3).then_some(())
    });
    for id in cluster.ids() {
        cluster.stop(id);
    }
    let node = &cluster.nodes[&id];
    let (mut store, snapshots) = (node.store.clone(), node.snapshots.clone());
    let commit = store.state().expect("in memory").hard_state.commit;
    assert!((kept..=sent).contains(&commit), "the commit index is {commit}");

    let rescue = Standalone::new(UncommittedTail::Discard);
    let recovered = boot(&mut store, &snapshots, &Boot::Standalone(rescue)).expect("it boots");
    let discarded = recovered.rescued.clone().and_then(|plan| plan.discarded).expect("a tail");
    assert_eq!(discarded.first, commit + 1, "what was committed stays");
    let (first, last) = (discarded.first, discarded.last);
    let line = format!("discards {} entries, {first} to {last},", last - first + 1);
    assert_eq!(lines::with(&[&line]).len(), 1, "{:?}", lines::with(&["rescue"]));
}
