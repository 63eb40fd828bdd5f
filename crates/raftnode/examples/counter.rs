//! Three members of a replicated counter in one process, over a network and disks in memory. A client repeats
//! its requests while leaders are killed, and each request counts once.
//!
//! Run it with `cargo run -p oarlock-raftnode --example counter`. A real member has a log on disk and TCP
//! connections, and starts with `NodeSetup::start`, as in the README and in `counter_tls`.
#![allow(clippy::print_stdout, reason = "an example shows what came of it")]

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use oarlock_raftnode::bootstrap::{Boot, boot_or_restart};
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::sessions::{Outcome, SessionError, SessionMachine, Sessions};
use oarlock_raftnode::storage::{MemSnapshots, MemStore};
use oarlock_raftnode::transport::MemNetwork;
use oarlock_raftnode::{
    ApplyError, Committed, Config, NodeBuilder, NodeHandle, RestoreError, SnapshotId, SnapshotView,
    StateMachine,
};

#[derive(Clone, Default)]
pub(crate) struct Counter(u64);

impl StateMachine for Counter {
    type Output = u64;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<u64, ApplyError> {
        // An unreadable entry is no error of the state machine, because every member has it and must answer alike.
        let step = <[u8; 8]>::try_from(&entry.data[..]).map_or(0, u64::from_be_bytes);
        self.0 = self.0.wrapping_add(step);
        Ok(self.0)
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(self.clone()))
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn io::Read) -> Result<(), RestoreError> {
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes)?;
        self.0 = u64::from_be_bytes(bytes.as_slice().try_into()?);
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        0 // the state is in memory, so each start builds it anew
    }
}

impl SnapshotView for Counter {
    fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        to.write_all(&self.0.to_be_bytes())
    }
}

/// Sessions keep each answer as bytes, in case its request comes again.
impl SessionMachine for Counter {
    fn encode_output(&self, count: &u64) -> Vec<u8> {
        count.to_be_bytes().to_vec()
    }

    fn decode_output(&self, bytes: &[u8]) -> Result<u64, ApplyError> {
        Ok(u64::from_be_bytes(bytes.try_into()?))
    }
}

type Node = NodeHandle<Outcome<u64>>;

/// What a member keeps when it is killed.
struct Member {
    first_boot: Boot,
    log: MemStore,
    snapshots: Arc<MemSnapshots>,
}

impl Member {
    fn start(&mut self, network: &MemNetwork) -> Result<Node, Box<dyn Error>> {
        let recovered = boot_or_restart(&mut self.log, &self.snapshots, &self.first_boot)?;
        let transport = Arc::new(network.endpoint(recovered.identity()));
        let config = Config::new().heartbeat_interval(Duration::from_millis(20)).snapshot_count(5);
        let node =
            NodeBuilder::new(config, recovered, Box::new(self.log.clone()), self.snapshots.clone());
        Ok(node.start(Sessions::new(Counter::default())?, |handler| {
            transport.start(handler);
            Ok(transport)
        })?)
    }
}

/// Tries one member after the other. Any member will do: a follower forwards to the leader.
fn retry<T>(
    nodes: &[Node],
    attempt: impl Fn(&Node) -> Result<T, SessionError>,
) -> Result<T, Box<dyn Error>> {
    const ATTEMPTS: usize = 20;
    for node in nodes.iter().cycle().take(ATTEMPTS) {
        match attempt(node) {
            Err(error) if error.may_retry() => {}
            result => return Ok(result?),
        }
    }
    Err("no member answers".into())
}

/// Counts to six, and kills the leader during each request.
pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let urls = [("a", ["http://a:2380"]), ("b", ["http://b:2380"]), ("c", ["http://c:2380"])];
    let cluster = Cluster::from_initial("counters", &urls)?;
    let network = MemNetwork::new(1);

    let mut members = Vec::new();
    let mut nodes = Vec::new();
    for founder in cluster.members() {
        let first_boot = Boot::New { id: founder.id, cluster: cluster.clone() };
        let mut member = Member { first_boot, log: MemStore::new(), snapshots: Arc::default() };
        nodes.push(member.start(&network)?);
        members.push(member);
    }

    let mut session = retry(&nodes, |node| node.open_session().wait())?;
    for count in 1..=6 {
        let request = session.request(1_u64.to_be_bytes().to_vec());
        let leader = nodes[0].until_leader(Duration::from_secs(30)).wait()?;
        let place = nodes.iter().position(|node| node.id() == leader).ok_or("an unknown leader")?;

        let first_attempt = nodes[place].propose_once(&request);
        if count % 2 == 0 {
            let _lost_answer = first_attempt.wait(); // otherwise the leader dies with the request under way
        }

        members[place].log = members[place].log.crash(); // loses what was not synced
        nodes[place].shutdown();

        let answer = retry(&nodes, |node| node.propose_once(&request).wait())?.output;
        session.finish(&request);
        assert_eq!(answer, count);
        println!("leader {leader:x} was killed, and the request repeated: the count is {answer}");
        nodes[place] = members[place].start(&network)?;
    }
    Ok(())
}
