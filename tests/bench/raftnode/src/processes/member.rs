//! The process of one member.

use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use oarlock_bench_harness::Result;
use oarlock_bench_harness::data::Noise;
use oarlock_raftnode::NodeBuilder;
use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::storage::{WalOptions, WriteMode};
use oarlock_raftnode::transport::{Identity, TcpOptions, TcpTransport};
use oarlock_wal::Wal;
use serde::Serialize;
use tokio::runtime::Runtime;

use super::{Command, Contender, Load, Start, State};
use crate::disk::Disk;
use crate::machine::Counter;
use crate::medium::Medium;
use crate::nodes::{Node, without_snapshots};
use crate::open::OpenMember;
use crate::tasks::{Arrivals, Tasks, Writer, runtime};

/// Runs a member with its files in `dir`, until the bench closes the input.
pub(crate) fn serve(dir: &Path) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    send(&mut io::stdout(), &listener.local_addr()?.port())?;
    let start: Start = rmp_serde::from_read(io::stdin())?;

    let disk = Disk::default();
    let callers = runtime("callers", 1)?;
    let slower_syncs = start.slower_syncs;
    if let Contender::Openraft(tuning) = start.contender {
        let options = oarlock_wal::Options::new().vfs(Arc::new(disk.clone())).maintainer(false);
        let wal = options.create(dir, b"bench")?;
        wal.prepare()?;
        let open = OpenMember::start(tuning, start.place, &start.ports, listener, wal.clone())?;
        let callers = if tuning.has_callers_apart { &callers } else { &open.runtime };
        return Member { writer: &open.raft, callers, wal, disk, slower_syncs }.obey();
    }

    let (node, wal) = start_node(&start, listener, dir, &disk)?;
    Member { writer: &node, callers: &callers, wal, disk, slower_syncs }.obey()
}

pub(super) fn send(output: &mut impl Write, message: &impl Serialize) -> Result<()> {
    output.write_all(&rmp_serde::to_vec(message)?)?;
    Ok(output.flush()?)
}

fn start_node(
    start: &Start,
    listener: TcpListener,
    dir: &Path,
    disk: &Disk,
) -> Result<(Node, Wal)> {
    let names = ["a", "b", "c"];
    let urls = start.ports.iter().map(|port| [format!("http://127.0.0.1:{port}")]);
    let cluster = Cluster::from_initial("bench", &names.into_iter().zip(urls).collect::<Vec<_>>())?;
    let id = cluster.member_by_name(names[start.place]).ok_or("not listed")?.id;
    let cluster_id = cluster.id();

    let mut log = WalOptions::new(dir).vfs(Arc::new(disk.clone())).maintainer(false).create()?;
    let wal = log.wal().clone();
    wal.prepare()?;
    let snapshots = log.snapshots();
    let recovered = boot(&mut log, &*snapshots, &Boot::New { id, cluster })?;
    let identity = Identity::new(id, cluster_id).incarnation(recovered.incarnation);

    let has_options = matches!(start.contender, Contender::WithOptions);
    let mut config = without_snapshots().shared_passes(has_options);
    if matches!(start.contender, Contender::WithWriterThread) {
        config = config.write_mode(WriteMode::Pipelined);
    }
    let builder = NodeBuilder::new(config, recovered, Box::new(log), snapshots);
    let node = builder.start(Counter::new(has_options), |handler| {
        let transport = TcpTransport::new(identity, vec![listener], TcpOptions::new())?;
        transport.start(handler)?;
        Ok(Arc::new(transport))
    })?;
    Ok((node, wal))
}

/// A member that knows whether it leads.
trait Leader: Writer {
    fn leads(&self) -> bool;
}

impl Leader for Node {
    fn leads(&self) -> bool {
        self.leader() == self.id()
    }
}

impl Leader for crate::open::Raft {
    fn leads(&self) -> bool {
        self.is_leader()
    }
}

struct Member<'a, W> {
    writer: &'a W,
    callers: &'a Runtime,
    /// No thread maintains it, so segments are prepared only on command.
    wal: Wal,
    disk: Disk,
    slower_syncs: Duration,
}

impl<W: Leader> Member<'_, W> {
    fn obey(&self) -> Result<()> {
        let data = Medium::Tcp.data();
        let runtime = self.callers;
        while let Ok(command) = rmp_serde::from_read(io::stdin()) {
            let data = data.clone();
            match command {
                Command::Prepare => send(&mut io::stdout(), &self.prepare()?)?,
                Command::Run(Load::Callers { callers, writes }, _) => {
                    let interval = Tasks { runtime, callers, writes, data }.run(self.writer)?;
                    send(&mut io::stdout(), &[interval])?;
                }
                Command::Run(Load::Large { callers, writes, kib }, _) => {
                    let data = Noise::new().payload(0, kib << 10);
                    let interval = Tasks { runtime, callers, writes, data }.run(self.writer)?;
                    send(&mut io::stdout(), &[interval])?;
                }
                Command::Run(Load::Mixed { callers, writes, per_second, beside }, seed) => {
                    let tasks = Tasks { runtime, callers, writes, data: data.clone() };
                    let arrivals = Arrivals { runtime, per_second, writes: beside, seed, data };
                    let writer = self.writer;
                    let interval = std::thread::scope(|scope| {
                        let background = scope.spawn(|| arrivals.run(writer));
                        let interval = tasks.run(writer);
                        background.join().map_err(|_| "the arrivals have panicked")??;
                        interval
                    })?;
                    send(&mut io::stdout(), &[interval])?;
                }
                Command::Run(Load::Random { per_second, writes }, seed) => {
                    let arrivals = Arrivals { runtime, per_second, writes, seed, data };
                    send(&mut io::stdout(), &arrivals.run(self.writer)?)?;
                }
            }
        }
        Ok(())
    }

    fn prepare(&self) -> Result<State> {
        self.disk.delay(Duration::ZERO);
        self.wal.prepare()?;
        self.wal.finish_segment()?;
        self.disk.delay(self.slower_syncs);

        let stats = self.wal.stats();
        if stats.foreground_rolls > 0 {
            return Err("a turn has used up the prepared segments".into());
        }
        Ok(State { leads: self.writer.leads(), syncs: stats.syncs })
    }
}
