//! What oarlock-service adds to a write: serde, a session, and a lock around the state.

use std::path::Path;

use bytes::Bytes;
use oarlock_bench_harness::report::{Row, Unit};
use oarlock_bench_harness::turns::{Turn, summary, take_turns};
use oarlock_bench_harness::work::Work;
use oarlock_bench_harness::{Error, Result};
use oarlock_raftnode::Config;
use oarlock_service::{Node, Service};
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;

use super::LEN;
use crate::nodes::{Nodes, WAIT_TIMEOUT, founders};
use crate::tasks::{Arrivals, Tasks, Writer, runtime};

const RAFTNODE: &str = "oarlock-raftnode";
pub(super) const SERVICE: &str = "oarlock-service";

/// Writes in a second.
const RANDOM_RATE: u32 = 5000;

pub(super) const TYPED: Work = Work {
    name: "service",
    title: "oarlock-service, three members over TCP, synced",
    notes: "Both run with their defaults. A caller is a tokio task at the leader; the service's command is a `String`.",
    run: |setting, report| {
        let nodes = Nodes::start(&Config::new(), &setting.dir.join(RAFTNODE), 3)?;
        let services = start(&setting.dir.join(SERVICE))?;
        let (node, service) = (&nodes.nodes[nodes.leader()?], leader(&services)?);
        let (runtime, data) = (runtime("callers", 1)?, Bytes::from(vec![b'x'; LEN]));
        let mut compare =
            |case: String, unit, mut contenders: [Turn<'_, Error>; 2]| -> Result<()> {
                let samples = take_turns(&mut contenders, setting.args.longer(1000))?;
                let mut row = Row::new(TYPED.name, case, unit);
                row.cell(RAFTNODE, summary(&samples[0]));
                row.cell(SERVICE, summary(&samples[1]));
                row.ratio("speed vs raftnode", &samples[0], &samples[1]);
                report.rows.push(row);
                Ok(())
            };

        for callers in [1, 64] {
            let tasks = Tasks { runtime: &runtime, callers, writes: 32, data: data.clone() };
            let turns = [tasks.turn(node), tasks.turn(service)];
            compare(format!("{callers} at once"), Unit::PerSecond, turns)?;
        }

        let turns = [at_random(&runtime, &data, node), at_random(&runtime, &data, service)];
        compare(format!("median at {RANDOM_RATE}/s"), Unit::Microseconds, turns)
    },
};

/// A turn whose sample is the median time of writes that arrive at random. Each round has other arrivals.
fn at_random<'a>(
    runtime: &'a Runtime,
    data: &'a Bytes,
    writer: &'a impl Writer,
) -> Turn<'a, Error> {
    Box::new(move |samples| {
        let (seed, data) = (samples.len() as u64, data.clone());
        let arrivals = Arrivals { runtime, per_second: RANDOM_RATE, writes: 500, seed, data };
        samples.push(summary(&arrivals.run(writer)?).p50);
        Ok(())
    })
}

/// Counts the applied commands.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Counter(u64);

impl Service for Counter {
    type Command = String;
    type Output = u64;

    fn apply(&mut self, _: String) -> u64 {
        self.0 += 1;
        self.0
    }
}

impl Writer for Node<Counter> {
    async fn write(&self, data: &[u8]) -> Result<()> {
        self.propose(str::from_utf8(data)?.to_owned()).await?;
        Ok(())
    }
}

/// Three founders, with their files below `dir`.
pub(super) fn start(dir: &Path) -> Result<Vec<Node<Counter>>> {
    let (cluster, _) = founders(3)?; // frees the ports again
    let urls: Vec<_> = cluster.members().flat_map(|member| member.peer_urls.clone()).collect();
    let found = |(n, url): (usize, _)| Node::at(dir.join(n.to_string()), url).found(&urls);
    let calls: Vec<_> = urls.iter().enumerate().map(found).collect();
    calls.into_iter().map(|call| call.wait().map_err(Error::from)).collect()
}

pub(super) fn leader(services: &[Node<Counter>]) -> Result<&Node<Counter>> {
    let leader = services[0].handle().until_leader(WAIT_TIMEOUT).wait()?;
    Ok(services.iter().find(|node| node.handle().id() == leader).ok_or("an unknown leader")?)
}
