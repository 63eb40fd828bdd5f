//! Proposals that are made together have results of their own, which are delivered together.

use std::sync::Arc;
use std::time::Instant;

use oarlock_raftnode::error::{Busy, Unknown};
use oarlock_raftnode::requests::Results;
use oarlock_raftnode::{Applied, ProposeError};
use parking_lot::{Condvar, Mutex};

use crate::support::{TestCluster, WAIT_TIMEOUT, config};

type Batch = Vec<(u64, Result<Applied<usize>, ProposeError>)>;

/// Collects batches of results.
#[derive(Default)]
struct Collected {
    batches: Mutex<Vec<Batch>>,
    more: Condvar,
}

impl Results<usize> for Collected {
    fn take(&self, results: Batch) {
        self.batches.lock().push(results);
        self.more.notify_all();
    }
}

impl Collected {
    /// Waits for `count` results, and returns them in the order of their numbers.
    fn wait(&self, count: usize) -> Batch {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let mut batches = self.batches.lock();
        while batches.iter().map(Vec::len).sum::<usize>() < count {
            let waited = self.more.wait_until(&mut batches, deadline);
            assert!(!waited.timed_out(), "not all are answered: {batches:?}");
        }
        let mut results: Batch = std::mem::take(&mut *batches).into_iter().flatten().collect();
        results.sort_by_key(|(number, _)| *number);
        results
    }
}

fn propose(cluster: &TestCluster, id: u64, lines: &[&str]) -> Arc<Collected> {
    let collected = Arc::new(Collected::default());
    let results: Arc<dyn Results<usize>> = Arc::clone(&collected) as _;
    let proposals = lines.iter().map(|line| line.to_string().into());
    cluster.handle(id).propose_many((0..).zip(proposals), &results);
    collected
}

#[test]
fn each_of_many_proposals_has_one_result() {
    let cluster = TestCluster::new(3, config());
    let [leader, follower, _] = cluster.ids()[..] else { panic!("three members") };
    cluster.elect(leader);
    for id in [leader, follower] {
        let before = cluster.nodes[&id].journal.lines.lock().len();
        let results = propose(&cluster, id, &["line"; 1000]).wait(1000);
        for (place, (number, result)) in results.iter().enumerate() {
            let lines = result.as_ref().map(|applied| applied.output);
            assert_eq!((*number, lines), (place as u64, Ok(before + place + 1)));
        }
        cluster.settle(before + 1000);
    }
}

#[test]
fn some_of_many_proposals_fail_and_the_others_do_not() {
    let config = config().max_request_bytes(100).max_waiting_proposals(3);
    let cluster = TestCluster::new(1, config);
    let id = cluster.ids()[0];
    cluster.elect(id);

    // The request to campaign may still take one of the inbox's three places.
    cluster.handle(id).read_index().wait().expect("the inbox is emptied");
    let gate = Arc::clone(&cluster.nodes[&id].journal.gate);
    let held = gate.lock();
    let long = "x".repeat(101);
    let collected = propose(&cluster, id, &["wait", &long, "b", "c", "d", "e"]);

    drop(held);
    let results = collected.wait(6);
    let results = results.into_iter().map(|(_, result)| result.map(|applied| applied.output));
    let busy = Err(ProposeError::Busy(Busy::Requests));

    assert_eq!(
        results.collect::<Vec<_>>(),
        [
            Ok(1),
            Err(ProposeError::TooLarge { bytes: 101, max: 100 }),
            Ok(2),
            Ok(3),
            busy.clone(),
            busy
        ]
    );
}

#[test]
fn many_proposals_have_their_results_when_the_node_ends() {
    let mut cluster = TestCluster::new(3, config());
    let [leader, second, third] = cluster.ids()[..] else { panic!("three members") };
    cluster.elect(leader);
    let handle = cluster.handle(leader).clone();
    handle.propose("first").wait().expect("the leader commits");
    cluster.crash(second);
    cluster.crash(third);
    let waiting = propose(&cluster, leader, &["a", "b"]);

    // A stop overtakes what waits in the inbox, and refuses it. The status comes after the proposals.
    handle.request_status().wait().expect("the proposals have left the inbox");
    handle.shutdown();
    let results = waiting.wait(2);
    for (_, result) in results {
        assert_eq!(result, Err(ProposeError::OutcomeUnknown(Unknown::Stopped)));
    }
    let refused = propose(&cluster, leader, &["c", "d"]);
    assert_eq!(refused.batches.lock().len(), 1, "the refusals are delivered at once, and together");
    let results = refused.wait(2);
    assert!(results.iter().all(|(_, result)| *result == Err(ProposeError::Stopped)), "{results:?}");
}
