//! Hosts whose directories can be exchanged. Their disks do not fail, so runs are short.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use oarlock_host::raftnode::status::Role;
use oarlock_host::raftnode::wal::testing::{SimDisk, Unsynced};
use oarlock_host::{
    Config, Error, Host, HostBuilder, ManualHost, NodeHandle, group_config, host_of,
};
use parking_lot::Mutex;

use crate::ledger::{Ledger, ORIGINAL, Tallies};
use crate::network::Network;
use crate::world::log_options;

pub(crate) const STEP: Duration = Duration::from_millis(50);
/// The timeout of every wait, in steps.
pub(crate) const WAIT_TIMEOUT: u32 = 2000;

pub(crate) struct Directory {
    pub(crate) disk: SimDisk,
    machines: Tallies,
}

pub(crate) struct Fleet {
    /// The settings for the hosts that start from now on.
    pub(crate) config: Config,
    pub(crate) now: Duration,
    pub(crate) clock: Arc<Mutex<Instant>>,
    pub(crate) network: Network,
    pub(crate) ledger: Arc<Mutex<Ledger>>,
    pub(crate) directories: BTreeMap<u32, Directory>,
    pub(crate) processes: BTreeMap<u32, ManualHost<Tallies>>,
    /// The hosts whose state machines get no turns.
    pub(crate) held: BTreeSet<u32>,
    /// If set, each host's worker gets one turn in this many steps.
    pub(crate) worker_pause: Option<u32>,
}

impl Fleet {
    /// Lists the given number of hosts, and starts none.
    pub(crate) fn new(hosts: u32, seed: u64) -> Self {
        fastrand::seed(seed);
        let (now, ledger, directories, processes, held) = Default::default();
        let (clock, network) = (Arc::new(Mutex::new(Instant::now())), Network::new(Rng::new()));
        network.0.lock().max_delay_ms = 0;
        let config = (group_config().heartbeat_interval(4 * STEP).election_ticks(5))
            .request_timeout(40 * STEP)
            .max_request_bytes(2 << 10)
            .max_size_per_msg(2 << 10);
        let mut fleet = Self {
            config,
            now,
            clock,
            network,
            ledger,
            directories,
            processes,
            held,
            worker_pause: None,
        };
        fleet.directories = (1..=hosts).map(|host| (host, fleet.empty(ORIGINAL))).collect();
        fleet
    }

    fn empty(&self, label: u64) -> Directory {
        Directory { disk: SimDisk::new(), machines: Tallies::new(label, &self.ledger) }
    }

    pub(crate) fn copy(&self, host: u32) -> Directory {
        let Directory { disk, machines } = &self.directories[&host];
        Directory { disk: disk.after(Unsynced::Kept), machines: machines.clone() }
    }

    /// Stops a host, mounts `directory` on it, and returns the previous directory.
    pub(crate) fn mount(&mut self, host: u32, directory: Directory) -> Directory {
        self.stop(host);
        self.directories.insert(host, directory).expect("a host")
    }

    /// Mounts an empty directory, and returns the previous one. Groups bootstrapped after the wipe get a new history.
    pub(crate) fn wipe(&mut self, host: u32) -> Directory {
        self.mount(host, self.empty(ORIGINAL + 1))
    }

    /// Cuts the power.
    pub(crate) fn stop(&mut self, host: u32) {
        if let Some(_process) = self.processes.remove(&host) {
            let disk = &mut self.directories.get_mut(&host).expect("a host").disk;
            *disk = disk.reboot(Unsynced::Lost);
            self.network.detach(host.into());
        }
    }

    pub(crate) fn try_start(&mut self, host: u32) -> Result<(), Error> {
        self.stop(host);
        let (Directory { disk, machines }, clock) =
            (&self.directories[&host], Arc::clone(&self.clock));
        let (clock, mut identity) = (move || *clock.lock(), None);
        let process = (HostBuilder::new(host, "/data")
            .hosts(self.directories.keys().map(|it| (*it, ""))))
        .config(self.config.clone())
        .workers(1)
        .log(log_options(disk, None))
        .snapshot_vfs(Arc::new(disk.clone()))
        .start_manual(machines.clone(), clock.clone(), |own| {
            self.network.transport(identity.insert(own).id, <_>::default())
        })?;
        self.network.attach(
            identity.expect("it has connected"),
            false,
            process.handler(),
            Arc::new(clock),
        );
        self.processes.insert(host, process);
        Ok(())
    }

    /// Starts these hosts, or restarts them.
    pub(crate) fn start(&mut self, hosts: &[u32]) {
        for host in hosts {
            self.try_start(*host).expect("it starts");
        }
    }

    /// Partitions the hosts in `side` from all others, and heals earlier partitions.
    pub(crate) fn partition(&self, side: &[u32]) {
        let others = self.directories.keys().filter(|host| !side.contains(host));
        let pairs =
            others.flat_map(|other| side.iter().map(|own| (u64::from(*own), u64::from(*other))));
        self.network.0.lock().cuts =
            pairs.flat_map(|(own, other)| [(own, other), (other, own)]).collect();
    }

    pub(crate) fn host(&self, host: u32) -> &Host<Tallies> {
        self.processes[&host].host()
    }

    pub(crate) fn node(&self, host: u32, group: u64) -> Option<NodeHandle<u64>> {
        self.processes.get(&host)?.host().group(group).ok()
    }

    pub(crate) fn leader(&self, among: &[u32], group: u64) -> Option<NodeHandle<u64>> {
        among
            .iter()
            .filter_map(|host| self.node(*host, group))
            .find(|it| it.vitals().role == Role::Leader)
    }

    pub(crate) fn failure(&self, host: u32) -> Option<Arc<Error>> {
        // Even a wait with a zero timeout is a system call.
        let (host, is_stopped) =
            (self.host(host), matches!(self.host(host).group(0), Err(Error::Stopped)));
        is_stopped.then(|| host.wait_failure(Duration::ZERO))?
    }

    pub(crate) fn step(&mut self) {
        self.now += STEP;
        *self.clock.lock() += STEP;
        for process in self.processes.values() {
            process.tick();
        }

        let is_turn = |pause| self.now.as_nanos().is_multiple_of((STEP * pause).as_nanos());
        if self.worker_pause.is_some_and(is_turn) {
            for process in self.processes.values() {
                _ = process.pass();
            }
        }

        // Exchange messages several times per step, since each step costs ticks and heartbeats.
        for _ in 0..4 {
            self.network.step(self.now, |_| true);
            let mut has_worked = false;
            for (host, it) in &mut self.processes {
                while (self.worker_pause.is_none() && it.pass())
                    | (it.write() && it.sync())
                    | it.apply(|_| !self.held.contains(host))
                    | it.job()
                    | it.long_job()
                {
                    has_worked = true;
                }
            }
            if !has_worked {
                break;
            }
        }

        assert_eq!(self.ledger.lock().violations, [""; 0]);
    }

    pub(crate) fn steps(&mut self, count: u32) {
        for _ in 0..count {
            self.step();
        }
    }

    #[track_caller]
    pub(crate) fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        for _ in 0..WAIT_TIMEOUT {
            if holds(self) {
                return;
            }
            self.step();
        }
        panic!("waited in vain until {what}");
    }

    /// Waits until each running host has connected to all others.
    pub(crate) fn meet(&mut self) {
        self.until("all are linked", |it| {
            it.processes
                .values()
                .all(|own| own.host().status().linked.len() + 1 == it.processes.len())
        });
    }

    /// Calls `create` once the host has probed its peers, as a host with threads does.
    pub(crate) fn create(
        &mut self,
        host: u32,
        group: u64,
        founders: &[u32],
    ) -> Result<NodeHandle<u64>, Error> {
        self.until("the probe ends", |it| !it.processes[&host].is_probing());
        self.host(host).create(group, founders.iter().copied())
    }

    /// Bootstraps a group, and waits until all founders know its history.
    pub(crate) fn bootstrap(&mut self, group: u64, founders: &[u32]) {
        let nodes: Vec<_> = founders
            .iter()
            .map(|host| self.create(*host, group, founders).expect("it is admitted"))
            .collect();
        self.until("it has a history", |_| nodes.iter().all(|it| it.cluster().history().is_some()));
    }

    /// Adds a learner on `to` by a call on `host`, and returns its id.
    pub(crate) fn add(&mut self, host: u32, group: u64, to: u32) -> u64 {
        let added = self.host(host).add_member(group, to).expect("it runs");
        self.until("it is added", |_| added.is_ready());
        let cluster = added.wait().expect("a majority runs");
        cluster.members().map(|it| it.id).find(|id| host_of(*id) == to).expect("it is listed")
    }

    pub(crate) fn add_voter(&mut self, host: u32, group: u64, to: u32) {
        let id = self.add(host, group, to);
        let knows = |it: &Self, host| {
            it.node(host, group).is_some_and(|it| it.cluster().voters().any(|it| it.id == id))
        };
        self.until("it votes", |it| knows(it, host) && knows(it, to));
    }

    pub(crate) fn move_voter(&mut self, group: u64, from: u32, to: u32) {
        let moved = self.host(from).move_member(group, from, to, STEP * WAIT_TIMEOUT);
        self.until("it has moved", |_| moved.is_ready());
        moved.wait().expect("both run");
    }
}
