//! A log and a state machine that declare that they never block run on the node's thread, and no others do (O52).

use std::assert_matches;
use std::collections::BTreeSet;
use std::io::Read;
use std::sync::{Arc, mpsc};

use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::membership::{Change, Cluster, Member};
use oarlock_raftnode::requests::Results;
use oarlock_raftnode::storage::{
    LogBatch, LogError, LogReader, LogState, LogStore, MemSnapshots, MemStore,
};
use oarlock_raftnode::transport::MemNetwork;
use oarlock_raftnode::{
    Applied, ApplyError, Committed, Config, NodeBuilder, NodeEnd, NodeHandle, ProposeError,
    RestoreError, SnapshotId, SnapshotView, StateMachine,
};
use parking_lot::Mutex;

use crate::support::{Journal, WAIT_TIMEOUT, config, wait_for};

/// What one member's log and state machine have seen.
#[derive(Default)]
struct Calls {
    /// Each method, with a thread on which it was called.
    threads: Mutex<BTreeSet<(&'static str, String)>>,
    indexes: Mutex<Vec<u64>>,
    /// Locked to hold up the command `wait`.
    gate: Mutex<()>,
}

impl Calls {
    fn note(&self, method: &'static str) {
        let thread = std::thread::current().name().unwrap_or_default().to_owned();
        self.threads.lock().insert((method, thread));
    }

    fn threads_of(&self, method: &str) -> Vec<String> {
        let calls = self.threads.lock();
        calls.iter().filter(|(of, _)| *of == method).map(|(_, thread)| thread.clone()).collect()
    }
}

struct Log(MemStore, Arc<Calls>, bool);

impl LogStore for Log {
    fn state(&self) -> Result<LogState, LogError> {
        self.0.state()
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        self.0.reader()
    }

    fn append(&mut self, batch: &LogBatch<'_>) -> Result<(), LogError> {
        self.1.note("append");
        self.0.append(batch)
    }

    fn never_blocks(&self) -> bool {
        self.2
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

struct Machine(Arc<Calls>, bool);

impl StateMachine for Machine {
    type Output = ();

    fn apply(&mut self, entry: &Committed<'_>) -> Result<(), ApplyError> {
        self.0.note("apply");
        self.0.indexes.lock().push(entry.index);
        if entry.data == "wait" {
            drop(self.0.gate.lock());
        }
        assert_ne!(entry.data, "panic");
        if entry.data == "fail" { Err("it was told to".into()) } else { Ok(()) }
    }

    fn never_blocks(&self) -> bool {
        self.1
    }

    fn members_changed(&mut self, _: &Cluster) {
        self.0.note("members_changed");
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Journal::default().snapshot()
    }

    fn restore(&mut self, _: SnapshotId, _: &mut dyn Read) -> Result<(), RestoreError> {
        Err("no member falls behind".into())
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

/// Starts three members, and forgets the calls of their starts.
fn start(config: &Config, never_blocks: bool) -> Vec<(NodeHandle<()>, Arc<Calls>)> {
    let listed: Vec<_> = (1..=3).map(|n| (format!("m{n}"), [format!("http://m:{n}")])).collect();
    let (cluster, network) =
        (Cluster::from_initial("inline", &listed).expect("a valid list"), MemNetwork::new(7));
    let start = |member: &Member| {
        let (calls, snapshots) = (Arc::<Calls>::default(), MemSnapshots::new());
        let mut log = Log(MemStore::new(), Arc::clone(&calls), never_blocks);
        let first = Boot::New { id: member.id, cluster: cluster.clone() };
        let recovered = boot(&mut log, &snapshots, &first).expect("it boots");
        let transport = Arc::new(network.endpoint(recovered.identity()));
        let builder =
            NodeBuilder::new(config.clone(), recovered, Box::new(log), Arc::new(snapshots));
        let node = builder.start(Machine(Arc::clone(&calls), never_blocks), |handler| {
            transport.start(handler);
            Ok(transport)
        });
        calls.threads.lock().clear();
        (node.expect("it starts"), calls)
    };
    let nodes: Vec<_> = cluster.members().map(start).collect();
    nodes[0].0.until_leader(WAIT_TIMEOUT).wait().expect("a leader");
    nodes
}

/// Returns the index of a write that was acknowledged. An election may make one fail.
fn write(node: &NodeHandle<()>) -> u64 {
    wait_for("a write", || node.propose("write").wait().ok()).index
}

#[test]
fn without_the_declaration_each_keeps_its_thread() {
    let nodes = start(&config(), false);
    for _ in 0..20 {
        _ = write(&nodes[0].0);
    }
    assert_eq!(nodes[0].1.threads_of("append"), ["oarlock-writer"], "(O52)");
    assert_eq!(nodes[0].1.threads_of("apply"), ["oarlock-apply"], "(O52)");
}

#[test]
fn with_it_the_node_thread_writes_and_applies_commands() {
    for (node, calls) in &start(&config(), true) {
        wait_for("a command that the node thread applies", || {
            write(node);
            calls.threads_of("apply").contains(&"oarlock-node".into()).then_some(())
        });
        assert_eq!(calls.threads_of("append"), ["oarlock-node"]);
    }
}

#[test]
fn changes_of_members_between_commands_stay_in_order_and_on_the_apply_thread() {
    for shared_passes in [false, true] {
        let nodes = start(&config().shared_passes(shared_passes), true);
        let (node, calls) = &nodes[0];
        let mut acknowledged = std::thread::scope(|scope| {
            let writes = || (0..200).map(|_| write(node)).collect::<Vec<_>>();
            let writers = [scope.spawn(writes), scope.spawn(writes)];
            for id in 100..105 {
                let learner = Member::new(id, [format!("http://m:{id}")]);
                for change in [Change::AddLearner(learner), Change::Remove(id)] {
                    drop(node.change_members(change).wait()); // the end shows whether enough have passed
                }
            }
            writers.map(|writer| writer.join().expect("no panic")).concat()
        });

        acknowledged.sort_unstable();
        let applied = calls.indexes.lock().clone();
        assert!(
            applied.is_sorted() && acknowledged.iter().all(|it| applied.binary_search(it).is_ok()),
            "(O52)"
        );
        assert_eq!(calls.threads_of("members_changed"), ["oarlock-apply"], "(O52)");
        assert!(!node.cluster().removed().is_empty(), "no change has passed (O52)");
    }
}

#[test]
fn a_failure_on_the_node_thread_ends_the_node_and_drops_the_state_machine() {
    let nodes = start(&config(), true);
    let (node, calls) = &nodes[0];
    write(node);
    wait_for("its end", || node.propose("fail").wait().err().and(node.end()));
    assert_matches!(node.end(), Some(NodeEnd::Failed(_)));
    wait_for("the log and the state machine to be dropped", || {
        (Arc::strong_count(calls) == 1).then_some(())
    });
}

/// Tells for each numbered proposal whether it was applied.
struct Outcomes(mpsc::Sender<(u64, bool)>);

impl Results<()> for Outcomes {
    fn take(&self, results: Vec<(u64, Result<Applied<()>, ProposeError>)>) {
        for (number, result) in results {
            let _ = self.0.send((number, result.is_ok()));
        }
    }
}

/// Proposes 100 writes and then `last`, together, and expects the answers to the writes.
fn expect_answers_before(last: &'static str, never_blocks: bool) {
    let nodes = start(&config(), never_blocks);
    let leader = wait_for("a leader", || nodes.iter().find(|(node, _)| node.id() == node.leader()));
    write(&leader.0);
    let _gate = leader.1.gate.lock();
    let (sender, outcomes) = mpsc::channel();
    let results: Arc<dyn Results<()>> = Arc::new(Outcomes(sender));
    let commands = std::iter::repeat_n("write", 100).chain([last]).map(bytes::Bytes::from);
    leader.0.propose_many((0..).zip(commands), &results);
    for number in 0..100 {
        assert_eq!(
            outcomes.recv_timeout(WAIT_TIMEOUT),
            Ok((number, true)),
            "before `{last}` (O35)"
        );
    }
}

#[test]
fn a_slow_command_delays_no_answer_before_it() {
    expect_answers_before("wait", false);
}

#[test]
fn answers_that_wait_for_the_end_of_a_run_are_delivered_if_it_fails() {
    expect_answers_before("fail", true);
    expect_answers_before("panic", true);
}
