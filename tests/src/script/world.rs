//! All nodes and the network between them: starts, handshakes, and the commands that take many steps.

use std::collections::BTreeMap;

use oarlock_raftnode::bootstrap::{Boot, Standalone, boot};
use oarlock_raftnode::core::Core;
use oarlock_raftnode::error::StartError;
use oarlock_raftnode::hosted::with_seeded_ids;
use oarlock_raftnode::membership::UncommittedTail;
use oarlock_raftnode::storage::LogReader;
use oarlock_raftnode::{Config, Levels};
use oarlock_sim::harness::{Cluster, Error, MemDisk, Member, Options, founders};

use super::net::Link;
use super::node::{Env, Node, ScriptProcess};

const CLUSTER: u64 = 0xc1;

/// Bytes of entries in memory: few, so that the log itself is read, too.
const CACHE_BYTES: u64 = 512;

/// A bound on everything that is repeated until nothing is left to do.
const ROUNDS: usize = 2_000;

pub(super) struct World {
    pub(super) cluster: Cluster<ScriptProcess>,
    pub(super) env: Env,
    pub(super) config: Config,
    seed: u64,
    /// The levels that each node can read after its next start. The default is 0.0.
    pub(super) reads: BTreeMap<u64, Levels>,
    /// Nodes write and apply by themselves.
    pub(super) auto: bool,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            cluster: Cluster::default(),
            env: Env::default(),
            config: Config::new().snapshot_catchup_entries(0),
            seed,
            reads: BTreeMap::new(),
            auto: false,
        }
    }

    pub(super) fn core(&self, id: u64) -> Option<&Core> {
        self.cluster.node(id).map(|node| &node.core)
    }

    /// Reports lost snapshots to their senders (O10).
    pub(super) fn report_lost_snapshots(&mut self) {
        while let Some((from, to)) = self.env.net.lost_snapshots.pop() {
            self.act(from, |node| node.snapshot_sent(to, false));
        }
    }

    pub(super) fn down(&self) -> Vec<u64> {
        self.cluster.ids().into_iter().filter(|id| self.cluster.node(*id).is_none()).collect()
    }

    /// Bootstraps a cluster, and lets its members apply the bootstrap entries.
    pub(super) fn bootstrap(&mut self, ids: &[u64]) -> Result<(), String> {
        let cluster = founders(CLUSTER, ids.iter().copied()).map_err(|error| error.to_string())?;
        self.cluster.bootstrap(&cluster);
        for &id in ids {
            self.start(id, &Boot::New { id, cluster: cluster.clone() });
        }
        self.work();
        if !self.env.trace.detail {
            self.env.trace.lines.clear();
        }
        Ok(())
    }

    pub(super) fn join(&mut self, id: u64, via: u64) -> Result<(), String> {
        let cluster = (**self.core(via).ok_or_else(|| format!("{via} is down"))?.cluster()).clone();
        self.start(id, &Boot::Join { id, cluster });
        Ok(())
    }

    pub(super) fn start(&mut self, id: u64, how: &Boot) {
        self.env.net.disconnect(id);
        let member =
            self.cluster.members.entry(id).or_insert_with(|| Member::new(MemDisk::default()));
        let (config, reads) =
            (self.config.clone().seed(self.seed), self.reads.get(&id).copied().unwrap_or_default());
        let mut options =
            Options { reads, ..member.host.options(ScriptProcess::default(), config, CACHE_BYTES) };
        let booted = self.cluster.boot(id, &mut options.store, &*options.snapshots, how);
        match booted.and_then(|recovered| self.cluster.start(&recovered, options, &mut self.env)) {
            Ok(()) => self.act(id, |_| ()),
            Err(Error::Boot(error)) => self.env.trace.say(id, format!("does not start: {error}")),
            Err(Error::Start(StartError::Level { needed, reads, .. })) => {
                self.env.trace.say(
                    id,
                    format!("does not start: the log is at level {needed}, it reads {reads}"),
                );
            }
            Err(error) => self.cluster.witness.violation(format!("{id} does not start: {error}")),
        }
    }

    /// A forced standalone restart.
    pub(super) fn rescue(&mut self, id: u64, tail: UncommittedTail) {
        let Some(member) = self.cluster.members.get_mut(&id) else { return };
        let kept = (tail == UncommittedTail::Keep).then_some(member.host.store.last_index());

        // A rescue commits entries without a quorum. It is rehearsed on a copy, so that the witness knows them in
        // advance.
        let mut rehearsal = member.host.store.crash();
        member.crash(0);

        let how = Boot::Standalone(Standalone::new(tail));
        let seed = fastrand::get_seed(); // so that both draw the same history id
        match with_seeded_ids(|| boot(&mut rehearsal, &member.host.snapshots, &how)) {
            Ok(recovered) if recovered.rescued.is_some() => {
                let log = rehearsal.entries(
                    rehearsal.first_index(),
                    rehearsal.last_index() + 1,
                    u64::MAX,
                );
                let common = self.cluster.witness.rescued(
                    id,
                    recovered.cluster.id(),
                    &log.unwrap_or_default(),
                    kept,
                );
                self.env.effects.retain(|_, index| *index <= common);
            }
            Ok(_) => {}
            Err(error) => return self.env.trace.say(id, format!("does not start: {error}")),
        }

        fastrand::seed(seed);
        with_seeded_ids(|| self.start(id, &how));
    }

    /// Runs the handshake of two nodes, unless they are connected. Returns whether they are connected now.
    fn shake_hands(&mut self, link: Link) -> bool {
        if self.reads.is_empty() || self.env.net.is_connected(link) {
            return true;
        }
        let hello = |world: &Self, id| {
            world.cluster.node(id).map(|node| (id, node.incarnation, node.gate.own()))
        };
        let (Some(one), Some(other)) = (hello(self, link.0), hello(self, link.1)) else {
            return false;
        };
        let admits = |world: &mut Self, judge, (peer, incarnation, reads)| {
            let node = world.cluster.node_mut(judge);
            node.is_some_and(|node| node.gate.admit(peer, incarnation, reads).is_ok())
        };
        let admitted = [admits(self, link.1, one), admits(self, link.0, other)] == [true; 2];
        if admitted {
            self.env.net.connect(link);
        }
        admitted
    }

    /// Delivers the first packet of a link, or the first with this label; whether there was one.
    pub(super) fn deliver(&mut self, link: Link, label: Option<&str>) -> bool {
        if !self.shake_hands(link) {
            let refused = self.env.net.lose_one(link, label).is_some();
            self.report_lost_snapshots();
            return refused;
        }
        let Some(packet) = self.env.net.take(link, label) else { return false };
        let (from, to) = link;
        let is_snapshot = packet.snapshot_index().is_some();
        self.env.trace.detail(to, || format!("receives {} from {from}", packet.label));
        let is_accepted = self.receive(packet);
        if is_snapshot {
            self.act(from, |node| node.snapshot_sent(to, is_accepted));
        }
        true
    }

    /// Writes, syncs, reports and applies everything on one node; whether there was anything.
    pub(super) fn work_on(&mut self, id: u64) -> bool {
        if self
            .cluster
            .node(id)
            .is_none_or(|node| node.unreported().next().is_none() && node.jobs.is_empty())
        {
            return false;
        }
        self.sync(id, usize::MAX);
        self.report(id, false);
        self.apply(id, usize::MAX);
        true
    }

    /// Calls `work_on` for all nodes, until all are idle.
    pub(super) fn work(&mut self) {
        for _ in 0..ROUNDS {
            let mut busy = false;
            for id in self.cluster.running() {
                busy |= self.work_on(id);
            }
            if !busy || self.cluster.witness.has_seen_enough() {
                return;
            }
        }
        self.cluster.witness.violation("the nodes never finish their work");
    }

    /// Everything is written, applied and delivered, until nothing happens any more without a tick.
    pub(super) fn settle(&mut self) {
        for _ in 0..ROUNDS {
            self.work();
            let links = self.env.net.busy();
            if links.is_empty() {
                return;
            }
            for link in links {
                for _ in 0..self.env.net.len(link) {
                    self.deliver(link, None);
                }
            }
            if self.cluster.witness.has_seen_enough() {
                return;
            }
        }
        self.cluster.witness.violation("the messages never end");
    }

    /// Time passes and everything settles, round after round.
    pub(super) fn run(&mut self, rounds: usize) {
        for _ in 0..rounds {
            for id in self.cluster.running() {
                self.tick(id);
            }
            self.settle();
        }
    }

    /// Makes `id` the leader of the nodes that it can reach: by a transfer, a campaign or ticks.
    pub(super) fn elect(&mut self, id: u64) -> Result<(), String> {
        let reachable: Vec<u64> = self
            .cluster
            .running()
            .into_iter()
            .filter(|other| {
                !self.env.net.is_cut((id, *other)) && !self.env.net.is_cut((*other, id))
            })
            .collect();
        let leads = |world: &Self, id| world.cluster.node(id).is_some_and(Node::leads);

        self.settle();
        for round in 0..100 {
            if leads(self, id) {
                return Ok(());
            }

            let leader = reachable.iter().copied().find(|other| leads(self, *other));
            let knows_leader = |other: &u64| {
                self.cluster.node(*other).is_some_and(|node| node.core.vitals().leader != 0)
            };
            if let Some(leader) = leader {
                let _ = self.transfer(leader, id); // tried again in the next round
            } else if round == 0 && !reachable.iter().any(knows_leader) {
                self.campaign(id);
            } else {
                for other in &reachable {
                    self.tick(*other);
                }
            }

            self.settle();
        }
        Err(format!("{id} is not elected"))
    }
}
