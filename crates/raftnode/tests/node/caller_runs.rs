//! Passes of the node on other threads (O43), and reads of a sole member without any pass (O24).

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::Duration;

use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::error::NodeError;
use oarlock_raftnode::membership::{Change, Cluster, Member};
use oarlock_raftnode::requests::Results;
use oarlock_raftnode::status::{Observer, Vitals};
use oarlock_raftnode::storage::{MemSnapshots, MemStore};
use oarlock_raftnode::transport::{TcpOptions, TcpTransport};
use oarlock_raftnode::{Applied, Config, NodeBuilder, NodeEnd, ProposeError};
use parking_lot::Mutex;

use crate::support::{Journal, TestCluster, WAIT_TIMEOUT, config, wait_for};

fn shared() -> Config {
    config().shared_passes(true)
}

/// Records the threads on which the role changes, and panics on request.
#[derive(Default)]
struct Roles {
    threads: Mutex<Vec<String>>,
    panics: AtomicBool,
}

impl Roles {
    fn has_run_on_a_caller(&self) -> bool {
        self.threads.lock().iter().any(|name| name != "oarlock-node" && name != "oarlock-writer")
    }
}

impl Observer for Roles {
    fn role_changed(&self, _: &Vitals) {
        let name = thread::current().name().unwrap_or_default().to_owned();
        let panics = name != "oarlock-node" && self.panics.load(Ordering::Relaxed);
        self.threads.lock().push(name);
        assert!(!panics, "asked to panic");
    }
}

/// Three members, of which the first is observed. They have no ticks, which would wake the node threads.
fn observed(config: Config) -> (TestCluster, Arc<Roles>) {
    let mut cluster = TestCluster::new(3, config.heartbeat_interval(Duration::from_mins(1)));
    let (id, roles) = (cluster.ids()[0], Arc::new(Roles::default()));
    cluster.stop(id);
    let (mut log, snapshots) = (cluster.nodes[&id].store.clone(), &cluster.nodes[&id].snapshots);
    let recovered = boot(&mut log, snapshots, &Boot::Restart).expect("it boots");
    let (identity, snapshots) = (recovered.identity(), Arc::new(snapshots.clone()));
    let builder = NodeBuilder::new(cluster.config.clone(), recovered, Box::new(log), snapshots);
    let journal = Journal::default();
    let handle = cluster.start(identity, builder.observer(Arc::clone(&roles) as _), &journal);
    let node = cluster.nodes.get_mut(&id).expect("a member");
    (node.handle, node.journal) = (Some(handle), journal);
    let leader = cluster.ids()[1];
    cluster.elect(leader);
    // A member that still applies the bootstrap changes ignores a transfer, and without ticks it is not asked again.
    cluster.handle(leader).propose("first").wait().expect("applied");
    cluster.settle(1);
    (cluster, roles)
}

/// Moves the leadership between the members that are not observed, which the observed one learns from messages.
fn change_leader(cluster: &TestCluster) {
    let [_, second, third] = cluster.ids()[..] else { panic!("three members") };
    let leader = cluster.leader();
    let other = if leader == second { third } else { second };
    let _ = cluster.handle(leader).transfer_leader(other).wait();
}

#[test]
fn callbacks_run_on_the_threads_of_other_transports_only_with_shared_passes() {
    let (cluster, roles) = observed(config());
    for _ in 0..20 {
        change_leader(&cluster);
    }
    assert!(
        !roles.threads.lock().is_empty() && !roles.has_run_on_a_caller(),
        "a caller runs the loop without the setting"
    );

    let (cluster, roles) = observed(shared());
    wait_for("an iteration on a caller", || {
        change_leader(&cluster);
        roles.has_run_on_a_caller().then_some(())
    });
}

#[test]
fn the_readers_of_the_tcp_transport_run_passes_by_default() {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let url = |at: usize| [format!("http://{}", listeners[at].local_addr().expect("bound"))];
    let cluster =
        Cluster::from_initial("tcp", &[("0", url(0)), ("1", url(1))]).expect("a valid list");

    let roles = Arc::new(Roles::default());
    let nodes = Vec::from_iter(listeners.into_iter().zip(["0", "1"]).map(|(listener, name)| {
        let id = cluster.members().find(|member| member.name == name).expect("a founder").id;
        let (mut log, snapshots) = (MemStore::new(), Arc::new(MemSnapshots::new()));
        let how = Boot::New { id, cluster: cluster.clone() };
        let recovered = boot(&mut log, &snapshots, &how).expect("it boots");
        let transport = TcpTransport::new(recovered.identity(), vec![listener], TcpOptions::new());

        let builder = NodeBuilder::new(config(), recovered, Box::new(log), snapshots);
        let connect = |handler| {
            let transport = transport?;
            transport.start(handler)?;
            Ok(Arc::new(transport))
        };
        builder
            .observer(Arc::clone(&roles) as _)
            .start(Journal::default(), connect)
            .expect("it starts")
    }));

    wait_for("an iteration on a reader", || {
        for (from, to) in [(0, 1), (1, 0)] {
            let _ = nodes[from].transfer_leader(nodes[to].id()).wait();
        }
        roles.has_run_on_a_caller().then_some(())
    });
}

#[test]
fn a_panic_in_a_caller_s_iteration_ends_the_node() {
    let (cluster, roles) = observed(shared());
    roles.panics.store(true, Ordering::Relaxed);
    let end = wait_for("the end of the node", || {
        change_leader(&cluster);
        cluster.handle(cluster.ids()[0]).end()
    });
    let NodeEnd::Failed(error) = end else { panic!("it ends as {end:?}") };
    assert!(matches!(*error, NodeError::Panicked { .. }), "{error}");
}

struct ToChannel(Sender<Result<usize, ProposeError>>);

impl Results<usize> for ToChannel {
    fn take(&self, results: Vec<(u64, Result<Applied<usize>, ProposeError>)>) {
        for (_, result) in results {
            let _ = self.0.send(result.map(|applied| applied.output));
        }
    }
}

#[test]
fn callers_and_the_node_thread_take_turns_and_every_read_sees_its_write() {
    const WRITES: usize = 200;
    let cluster = TestCluster::new(3, shared());
    cluster.elect(cluster.ids()[0]);
    let write_and_read = |writer: u64, reader: u64| {
        let (sender, answers) = channel();
        let results: Arc<dyn Results<usize>> = Arc::new(ToChannel(sender));
        for _ in 0..WRITES {
            cluster.handle(writer).propose_many([(0, "line".into())], &results);
            let lines = answers.recv_timeout(WAIT_TIMEOUT).expect("an answer").expect("applied");
            cluster.handle(reader).read_index().wait().expect("confirmed");
            assert!(cluster.nodes[&reader].journal.lines.lock().len() >= lines, "a stale read");
        }
    };

    let ids = cluster.ids();
    write_and_read(ids[0], ids[1]); // alone, a caller runs the loop too
    thread::scope(|scope| {
        for (writer, reader) in ids.iter().zip(ids.iter().cycle().skip(1)) {
            scope.spawn(|| write_and_read(*writer, *reader));
        }
    });
    cluster.settle(4 * WRITES);
}

#[test]
fn only_a_sole_leader_that_has_applied_everything_reads_without_a_wait() {
    let mut cluster = TestCluster::new(1, config());
    let id = cluster.leader();
    let node = cluster.handle(id).clone();
    let index = node.propose("line").wait().expect("applied").index;
    assert!(wait_for("a read without a wait", || node.try_read_index()) >= index);

    let gate = cluster.nodes[&id].journal.gate.lock();
    let (commit, waits) = (node.vitals().commit, node.propose("wait"));
    wait_for("the commit", || (node.vitals().commit > commit).then_some(()));
    assert_eq!(node.try_read_index(), None, "a committed entry is not applied");
    drop(gate);
    waits.wait().expect("applied");
    wait_for("a read without a wait", || node.try_read_index());

    cluster.stop(id);
    assert_eq!(node.try_read_index(), None, "a stopped node answers");
    cluster.crash(id); // the commit index of the last entry was not synced
    cluster.restart(id);
    let node = cluster.handle(id);
    wait_for("a read without a wait", || node.try_read_index());
    assert_eq!(cluster.nodes[&id].lines(), ["line", "wait"], "a read before the replay");

    let learner = Member { id: 7, peer_urls: vec!["http://h7:1".into()], ..Member::default() };
    node.change_members(Change::AddLearner(learner)).wait().expect("added");
    node.read_index().wait().expect("confirmed");
    assert_eq!(node.try_read_index(), None, "a member with company reads alone");
}
