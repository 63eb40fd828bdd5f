//! Several cores on the harness of `oarlock-sim`: the test chooses every write, sync, delivery and apply.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use oarlock_core::bootstrap::Boot;
use oarlock_core::{ChangeMembersError, Config, Core, Effects, Event, ProposeError, Role};
use oarlock_logstore::MemStore;
use oarlock_membership::{ChangeRequest, Cluster, ProposalId};
pub(crate) use oarlock_sim::harness::Packet;
use oarlock_sim::harness::{
    self, Activity, Context, Error, MemDisk, Member, Node, Process, Proposal, Words, is_accepted,
};
use raft::eraftpb::{Entry, Message};

/// Few bytes in memory, so that entries are read back from the log too.
const SMALL_CACHE_BYTES: u64 = 1024;

/// The entries before its snapshot that a member keeps.
const CATCH_UP_ENTRIES: u64 = 2;

/// What a node has reported since its start.
#[derive(Default)]
pub(crate) struct Reports {
    pub(crate) refused: Vec<(ProposalId, ProposeError)>,
    pub(crate) changed: Vec<(ProposalId, Result<(), ChangeMembersError>)>,
    /// Confirmed reads: the token and the index.
    pub(crate) reads: Vec<(u64, u64)>,
    pub(crate) forwards: u64,
    pub(crate) roles: Vec<(u64, Role)>,
    /// How many times a leader was seen after another one or none.
    pub(crate) leader_changes: u64,
    /// Each `Event::FollowerStuck`: the follower, and for how long it has taken no entries.
    pub(crate) stuck: Vec<(u64, Option<Duration>)>,
    pub(crate) quarantined: bool,
    pub(crate) removed: bool,
    /// Each `Event::Promise`: the voter, and whether its promise is enough for a lease.
    pub(crate) promises: Vec<(u64, bool)>,
    /// Messages that left before the write of their own Ready was durable.
    pub(crate) early: Vec<Message>,
}

/// The part of [`Sim`] that a step uses.
pub(crate) struct Env {
    sent: Vec<(u64, u64, Packet)>,
    slow_reads: bool,
}

impl Process for Reports {
    type Machine = Words;
    type Store = MemStore;
    type Host = MemDisk;
    type Env = Env;

    fn notify(node: &mut Node<Self>, cx: &mut Context<'_, Self>, activity: Activity<'_, Self>) {
        let reports = &mut node.process;
        match activity {
            Activity::Ready(Effects { now, .. }) => {
                if let Some(role) = now.role {
                    reports.roles.push((role.vitals.term, role.vitals.role));
                    reports.leader_changes += u64::from(role.new_leader);
                }
                if let Some(reads) = &now.reads {
                    reports.reads.extend(reads.tokens.iter().map(|token| (*token, reads.index)));
                }
                reports.early.extend(now.messages.iter().cloned());
            }
            Activity::Sent(sent) => {
                reports.forwards += u64::from(matches!(sent.packet, Packet::Forward(_)));
                cx.env.sent.push((sent.from, sent.to, sent.packet));
            }
            Activity::Event(event) => match event {
                Event::Refused { id, error } => reports.refused.push((id, error)),
                Event::Members { id, result } => reports.changed.push((id, result.map(drop))),
                Event::Quarantined(_) => reports.quarantined = true,
                Event::Removed => reports.removed = true,
                Event::FollowerStuck { id, since } => reports.stuck.push((id, since)),
                Event::Promise { by, enough, .. } => reports.promises.push((by, enough)),
                _ => {}
            },
            _ => {}
        }
    }

    fn digest(node: &mut Node<Self>, _: &mut Env) -> Result<u64, Error> {
        Ok(node.machine.state.digest)
    }

    fn defers_fetches(env: &Env) -> bool {
        env.slow_reads
    }
}

/// Cores, disks, and a network that delivers nothing by itself.
pub(crate) struct Sim {
    pub(crate) config: Config,
    /// Bytes of entries in memory.
    cache: u64,
    /// Configurations that replace `config` for single members, from their next start on.
    pub(crate) configs: BTreeMap<u64, Config>,
    pub(crate) founders: Cluster,
    pub(crate) cluster: harness::Cluster<Reports>,
    pub(crate) net: VecDeque<(u64, u64, Packet)>,
    /// The members that are cut off: they neither send nor receive.
    pub(crate) cut: Vec<u64>,
    /// Whether starting members make their promises durable.
    pub(crate) writes_promises: bool,
    /// Reads wait until they are [made](Sim::read).
    pub(crate) slow_reads: bool,
}

/// The witness fails a test at its end, so that the test's own assertions speak first.
impl Drop for Sim {
    fn drop(&mut self) {
        let violations = self.cluster.witness.take_violations();
        assert!(violations.is_empty() || std::thread::panicking(), "{violations:#?}");
    }
}

pub(crate) fn founders(count: u64) -> Cluster {
    harness::founders(99, 1..=count).expect("the ids differ")
}

/// So many members, the first of which leads.
pub(crate) fn elected(count: u64) -> Sim {
    let mut sim = Sim::new(count, 1);
    sim.elect(1);
    sim.settle();
    sim
}

impl Sim {
    pub(crate) fn new(count: u64, seed: u64) -> Self {
        Self::new_with(count, seed, |config| config)
    }

    pub(crate) fn new_with(
        count: u64,
        seed: u64,
        configure: impl FnOnce(Config) -> Config,
    ) -> Self {
        Self::with_cache(count, seed, SMALL_CACHE_BYTES, configure)
    }

    /// With so many bytes of entries in memory.
    pub(crate) fn with_cache(
        count: u64,
        seed: u64,
        cache: u64,
        configure: impl FnOnce(Config) -> Config,
    ) -> Self {
        let mut sim = Self {
            config: configure(Config::new().seed(seed)),
            cache,
            configs: BTreeMap::new(),
            founders: founders(count),
            cluster: harness::Cluster::default(),
            net: VecDeque::new(),
            cut: Vec::new(),
            writes_promises: true,
            slow_reads: false,
        };
        sim.cluster.bootstrap(&sim.founders);
        for id in 1..=count {
            sim.boot(id, &Boot::New { id, cluster: sim.founders.clone() });
        }
        sim
    }

    pub(crate) fn boot(&mut self, id: u64, how: &Boot) {
        let config = self.configs.get(&id).unwrap_or(&self.config);
        let member =
            self.cluster.members.entry(id).or_insert_with(|| Member::new(MemDisk::default()));
        let mut options = member.host.options(Reports::default(), config.clone(), self.cache);
        let booted = self.cluster.boot(id, &mut options.store, &*options.snapshots, how);
        let mut recovered = booted.expect("it boots");
        if self.writes_promises {
            recovered.promise(&mut options.store, config).expect("it writes");
        }
        let env = &mut Env { sent: Vec::new(), slow_reads: self.slow_reads };
        self.cluster.start(&recovered, options, env).expect("it starts");
    }

    pub(crate) fn member(&mut self, id: u64) -> &mut Member<Reports> {
        self.cluster.members.get_mut(&id).expect("a member")
    }

    pub(crate) fn node(&self, id: u64) -> &Node<Reports> {
        self.cluster.node(id).expect("a node")
    }

    pub(crate) fn node_mut(&mut self, id: u64) -> &mut Node<Reports> {
        self.cluster.node_mut(id).expect("a node")
    }

    pub(crate) fn core(&mut self, id: u64) -> &mut Core {
        &mut self.node_mut(id).core
    }

    pub(crate) fn reports(&self, id: u64) -> &Reports {
        &self.node(id).process
    }

    /// What the state machine holds.
    pub(crate) fn lines(&self, id: u64) -> &[String] {
        &self.node(id).machine.state.words
    }

    /// Every entry that was applied anywhere.
    pub(crate) fn history(&self) -> &[Entry] {
        &self.cluster.witness.ledger()[..self.cluster.witness.applied() as usize]
    }

    /// Lets a member take a step, and queues the core's effects, without writing, applying or delivering them.
    fn step<T>(
        &mut self,
        id: u64,
        step: impl FnOnce(&mut Node<Reports>, &mut Context<'_, Reports>) -> Result<T, Error>,
    ) -> T {
        let mut env = Env { sent: Vec::new(), slow_reads: self.slow_reads };
        let done = self.cluster.step(id, &mut env, |node, cx| {
            let done = step(node, cx)?;
            node.poll(cx).map(|()| done)
        });
        self.net.extend(env.sent);
        done.expect("a node").unwrap_or_else(|error| panic!("node {id}: {error}"))
    }

    pub(crate) fn poll(&mut self, id: u64) {
        self.step(id, |_, _| Ok(()));
    }

    /// Appends the oldest persist stage that is not in the store yet.
    pub(crate) fn write(&mut self, id: u64) -> bool {
        !self.node(id).writes.is_empty()
            && self.step(id, |node, cx| node.append(1, cx).map(|()| true))
    }

    /// Syncs the store, and reports what that made durable.
    pub(crate) fn sync(&mut self, id: u64) -> bool {
        !self.node(id).appended.is_empty()
            && self.step(id, |node, cx| sync(node, cx).map(|()| true))
    }

    /// Makes one of the reads that are under way, without reporting it.
    pub(crate) fn read(&mut self, id: u64, at: usize) -> bool {
        self.node_mut(id).make_fetch(at)
    }

    /// Reports a finished read to the core.
    pub(crate) fn report(&mut self, id: u64, at: usize) -> bool {
        at < self.node(id).fetched.len() && self.step(id, |node, _| node.report_fetch(at))
    }

    /// Does the oldest job of the state machine: a restore, or a batch of the entries that wait.
    pub(crate) fn apply(&mut self, id: u64) -> bool {
        self.apply_batch(id, u64::MAX)
    }

    /// As [`apply`](Self::apply), with at most `entries` in the batch.
    pub(crate) fn apply_batch(&mut self, id: u64, entries: u64) -> bool {
        let last = self.node(id).applied().index.saturating_add(entries);
        !self.node(id).jobs.is_empty()
            && self.step(id, |node, cx| {
                if let Some(index) = node.apply(last, cx)? {
                    node.core.handle_applied(index);
                }
                Ok(true)
            })
    }

    /// Takes a snapshot of a node's state and compacts its log. The mark comes after all writes that wait.
    pub(crate) fn snapshot(&mut self, id: u64) {
        self.step(id, |node, cx| {
            if node.take_snapshot(cx)? {
                node.append(usize::MAX, cx)?;
                sync(node, cx)?;
                node.compact_to(node.applied().index.saturating_sub(CATCH_UP_ENTRIES), cx)?;
            }
            Ok(())
        });
    }

    /// Delivers a packet. The sender of a snapshot hears how that ended.
    pub(crate) fn deliver(&mut self, from: u64, to: u64, packet: Packet) {
        let is_lost =
            self.cut.contains(&from) || self.cut.contains(&to) || self.cluster.node(to).is_none();
        let is_snapshot = matches!(packet, Packet::Snapshot(..));
        let is_accepted = !is_lost && self.receive(from, to, packet);
        if let Some(sender) = self.cluster.node_mut(from).filter(|_| is_snapshot) {
            sender.snapshot_sent(to, is_accepted);
            self.poll(from);
        }
    }

    /// Delivers a packet without a report to its sender; whether it was accepted.
    pub(crate) fn receive(&mut self, from: u64, to: u64, packet: Packet) -> bool {
        is_accepted(&self.step(to, |node, cx| node.receive(from, packet, cx)))
    }

    /// Delivers what is on the network; whether there was anything.
    pub(crate) fn deliver_all(&mut self) -> bool {
        let packets = std::mem::take(&mut self.net);
        let any = !packets.is_empty();
        for (from, to, packet) in packets {
            self.deliver(from, to, packet);
        }
        any
    }

    /// Writes and syncs all that waits; whether there was anything.
    pub(crate) fn persist(&mut self, id: u64) -> bool {
        while self.write(id) {}
        self.sync(id)
    }

    /// Lets a member write, sync and apply.
    pub(crate) fn work(&mut self, id: u64) {
        self.poll(id);
        self.persist(id);
        while self.apply(id) {}
    }

    /// Delivers what is on the network, and has everybody write and sync, but nobody apply.
    pub(crate) fn deliver_and_write(&mut self) {
        self.deliver_all();
        for id in self.cluster.running() {
            self.persist(id);
        }
    }

    pub(crate) fn tick(&mut self, id: u64) {
        self.core(id).handle_tick();
        self.poll(id);
    }

    /// Power loss, of which `kept` unsynced batches survive all the same; and a restart.
    pub(crate) fn crash(&mut self, id: u64, kept: usize) {
        self.member(id).crash(kept);
        self.boot(id, &Boot::Restart);
        self.poll(id);
    }

    /// Writes, syncs, applies and delivers until nothing is left to do.
    pub(crate) fn settle(&mut self) {
        for _ in 0..10_000 {
            let mut busy = false;
            for id in self.cluster.running() {
                self.poll(id);
                busy |= self.persist(id) | self.apply(id);
                while self.read(id, 0) || self.report(id, 0) {
                    busy = true;
                }
            }
            if !(self.deliver_all() || busy) {
                return;
            }
        }
        panic!("it never settles");
    }

    /// Lets the leader send five heartbeats, and does all work that follows.
    pub(crate) fn run_heartbeats(&mut self) {
        for _ in 0..5 {
            self.tick(self.leader().expect("somebody leads"));
            self.settle();
        }
    }

    /// Lets `id` win an election.
    pub(crate) fn elect(&mut self, id: u64) {
        self.settle();
        for _ in 0..100 {
            if self.core(id).vitals().role == Role::Leader {
                return;
            }
            if let Some(leader) = self.leader().filter(|leader| !self.cut.contains(leader)) {
                let _ = self.core(leader).handle_transfer(id);
            } else {
                // Past the lease in which others would not vote, whoever led before.
                for other in self.cluster.running().into_iter().filter(|other| *other != id) {
                    self.core(other).advance_ticks(1);
                }
                self.core(id).handle_campaign();
            }
            self.settle();
        }
        panic!("{id} does not win: {:?}", self.core(id).vitals());
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        self.cluster
            .nodes()
            .find(|node| node.core.vitals().role == Role::Leader)
            .map(|node| node.id)
    }

    pub(crate) fn propose(&mut self, at: u64, line: &str) -> ProposalId {
        self.step(at, |node, cx| Ok(node.propose_command(line.to_owned().into(), None, cx.witness)))
    }

    /// Proposes a line that counts only if that node appends it as the leader of `term`.
    pub(crate) fn propose_in_term(&mut self, at: u64, term: u64, line: &str) -> ProposalId {
        self.step(at, |node, cx| {
            Ok(node.propose_command(line.to_owned().into(), Some(term), cx.witness))
        })
    }

    pub(crate) fn change(&mut self, at: u64, change: impl Into<ChangeRequest>) -> ProposalId {
        self.step(at, |node, _| Ok(node.propose([Proposal::Change(change.into())])[0]))
    }

    pub(crate) fn join(&mut self, id: u64, via: u64) {
        let cluster = Cluster::clone(self.node(via).core.cluster());
        self.boot(id, &Boot::Join { id, cluster });
        self.poll(id);
    }
}

/// Syncs even a commit index alone, and reports all stages by the last one.
fn sync(node: &mut Node<Reports>, cx: &mut Context<'_, Reports>) -> Result<(), Error> {
    node.force_sync(cx)?;
    node.sync(cx)?;
    node.report(true, cx)
}
