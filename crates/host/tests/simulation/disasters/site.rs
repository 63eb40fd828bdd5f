//! Hosts that can be lost, copied, and cut off from power in the middle of a write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use oarlock_host::raftnode::Pending;
use oarlock_host::raftnode::error::NodeError;
use oarlock_host::raftnode::status::Role;
use oarlock_host::raftnode::transport::Identity;
use oarlock_host::raftnode::wal::testing::{SimDisk, Unsynced};
use oarlock_host::{
    Error, Host, HostBuilder, ManualHost, NodeHandle, RescuePlan, group_config, host_of,
};
use parking_lot::Mutex;

use super::shards::{Applied, Damage, Shard, Shards, encode};
use crate::network::Network;
use crate::world::log_options;

pub(super) const STEP: Duration = Duration::from_millis(50);
/// The timeout of every wait, in steps.
pub(super) const WAIT_TIMEOUT: u32 = 3000;
pub(super) const TIMEOUT: Duration = STEP.saturating_mul(WAIT_TIMEOUT / 2);

pub(super) struct Site {
    now: Duration,
    clock: Arc<Mutex<Instant>>,
    pub(super) network: Network,
    pub(super) applied: Applied,
    pub(super) damage: Damage,
    pub(super) disks: BTreeMap<u32, SimDisk>,
    pub(super) processes: BTreeMap<u32, ManualHost<Shards>>,
    /// The lost hosts. The checks ignore the commands that they apply.
    pub(super) lost: BTreeSet<u32>,
    /// The hosts that only lost hosts still list when they start.
    pub(super) unlisted: BTreeSet<u32>,
    /// The name of the last restart from copies.
    pub(super) restore: Option<String>,
    /// The hosts whose state machines get no turn.
    pub(super) stalled: BTreeSet<u32>,
    /// The identity with which each host has last connected.
    pub(super) identities: BTreeMap<u32, Identity>,
}

pub(super) fn url(host: u32) -> String {
    format!("http://host-{host}.invalid:1")
}

/// Takes all turns of one kind, so that the groups share their next round, as they do with threads.
fn drain(turn: impl FnMut() -> bool) -> bool {
    std::iter::repeat_with(turn).take_while(|has_run| *has_run).count() > 0
}

fn is_pause(error: &NodeError) -> bool {
    matches!(error, NodeError::Apply { source, .. } if matches!(source.downcast_ref(), Some(Error::ChildExists { .. })))
}

impl Site {
    /// Starts the given number of hosts.
    pub(super) fn new(hosts: u32, seed: u64) -> Self {
        fastrand::seed(seed);
        let (now, applied, processes, lost, unlisted, restore, stalled) = Default::default();
        let (clock, network) = (Arc::new(Mutex::new(Instant::now())), Network::new(Rng::new()));
        network.0.lock().max_delay_ms = 0;
        let disks = (1..=hosts).map(|host| (host, SimDisk::new())).collect();
        let mut site = Self {
            now,
            clock,
            network,
            applied,
            damage: Damage::default(),
            disks,
            processes,
            lost,
            unlisted,
            restore,
            stalled,
            identities: BTreeMap::new(),
        };
        for host in 1..=hosts {
            site.start(host);
        }
        site.until("all have probed", |it| it.processes.values().all(|it| !it.is_probing()));
        site
    }

    /// Starts a host with the next id, and tells the others.
    pub(super) fn add_host(&mut self) -> u32 {
        let id = self.disks.len() as u32 + 1;
        self.disks.insert(id, SimDisk::new());
        for process in self.processes.values() {
            process.host().add_host(id, &url(id)).expect("a URL");
        }
        self.start(id);
        id
    }

    /// The hosts that are not lost.
    pub(super) fn hosts(&self) -> Vec<u32> {
        self.disks.keys().copied().filter(|host| !self.lost.contains(host)).collect()
    }

    /// Cuts the power.
    pub(super) fn stop(&mut self, host: u32) {
        if let Some(_process) = self.processes.remove(&host) {
            let disk = self.disks.get_mut(&host).expect("a host");
            *disk = disk.reboot(Unsynced::Random(fastrand::u64(..)));
            self.network.detach(host.into());
        }
    }

    pub(super) fn lose(&mut self, hosts: &[u32]) {
        for host in hosts {
            self.stop(*host);
        }
        self.lost.extend(hosts);
    }

    pub(super) fn try_start(&mut self, host: u32) -> Result<(), Error> {
        self.stop(host);

        let (disk, clock) = (&self.disks[&host], Arc::clone(&self.clock));
        let (clock, mut identity) = (move || *clock.lock(), None);
        let config = (group_config().heartbeat_interval(4 * STEP).election_ticks(5))
            .request_timeout(40 * STEP)
            .max_request_bytes(2 << 10)
            .max_size_per_msg(2 << 10);
        let is_listed = |it: &&u32| self.lost.contains(&host) || !self.unlisted.contains(it);
        let mut builder = HostBuilder::new(host, "/data")
            .hosts(self.disks.keys().filter(is_listed).map(|it| (*it, url(*it))))
            .config(config)
            .workers(1)
            .log(log_options(disk, None))
            .snapshot_vfs(Arc::new(disk.clone()));

        let mut applied = Applied::default();
        if !self.lost.contains(&host) {
            applied = Arc::clone(&self.applied);
            builder = self.restore.iter().fold(builder, HostBuilder::restore_directory);
        }

        let process = builder.start_manual(
            Shards::new(applied, Arc::clone(&self.damage)),
            clock.clone(),
            |own| self.network.transport(identity.insert(own).id, <_>::default()),
        )?;

        let identity = identity.expect("it has connected");
        self.identities.insert(host, identity.clone());
        self.network.attach(identity, false, process.handler(), Arc::new(clock));
        self.processes.insert(host, process);
        Ok(())
    }

    /// Starts a host, or restarts it.
    pub(super) fn start(&mut self, host: u32) {
        self.try_start(host).expect("it starts");
    }

    /// Partitions the hosts in `side` from all others, and heals earlier partitions.
    pub(super) fn partition(&self, side: &[u32]) {
        let others = self.disks.keys().filter(|host| !side.contains(host));
        let pairs =
            others.flat_map(|other| side.iter().map(|own| (u64::from(*own), u64::from(*other))));
        self.network.0.lock().cuts =
            pairs.flat_map(|(own, other)| [(own, other), (other, own)]).collect();
    }

    pub(super) fn host(&self, host: u32) -> &Host<Shards> {
        self.processes[&host].host()
    }

    pub(super) fn node(&self, host: u32, group: u64) -> Option<NodeHandle<bool>> {
        self.processes.get(&host)?.host().group(group).ok()
    }

    pub(super) fn leader(&self, group: u64) -> Option<NodeHandle<bool>> {
        let nodes = self.hosts().into_iter().filter_map(|host| self.node(host, group));
        nodes.filter(|it| it.vitals().role == Role::Leader).max_by_key(|it| it.vitals().term)
    }

    pub(super) fn failure(&self, host: u32) -> Option<Arc<Error>> {
        // Even a wait with a zero timeout is a system call.
        let is_stopped = matches!(self.host(host).group(0), Err(Error::Stopped));
        is_stopped.then(|| self.host(host).wait_failure(Duration::ZERO))?
    }

    pub(super) fn is_held(&self, host: u32, group: u64) -> bool {
        let is_held = |error: &Error| matches!(error, Error::Held { .. });
        matches!(self.host(host).group(group), Err(Error::Down { source, .. }) if is_held(&source))
    }

    /// Runs one step, and restarts any host that lost power in the middle of a write.
    pub(super) fn step(&mut self) {
        self.now += STEP;
        *self.clock.lock() += STEP;
        for process in self.processes.values() {
            process.tick();
        }

        // Exchange messages several times per step, since each step costs ticks and heartbeats.
        for _ in 0..4 {
            self.network.step(self.now, |host| !self.disks[&(host as u32)].is_off());
            let mut has_worked = false;
            for (host, it) in &mut self.processes {
                while !self.disks[host].is_off()
                    && it.pass()
                        | (it.write() && it.sync())
                        | drain(|| it.apply(|_| !self.stalled.contains(host)))
                        | drain(|| it.job())
                        | it.long_job()
                {
                    has_worked = true;
                }
            }
            if !has_worked {
                break;
            }
        }

        for host in self.hosts() {
            if self.disks[&host].is_off() {
                self.start(host);
            }
            let Some(process) = self.processes.get(&host) else { continue };
            for group in process.host().groups() {
                let end = self.node(host, group).and_then(|node| node.end());
                assert!(
                    end.as_ref().is_none_or(|it| it.error().is_none_or(is_pause)),
                    "{group} on {host}: {end:?}"
                );
            }
        }
    }

    pub(super) fn steps(&mut self, count: u32) {
        for _ in 0..count {
            self.step();
        }
    }

    /// Whether the condition `holds` within the given number of steps.
    pub(super) fn within(&mut self, steps: u32, holds: impl Fn(&Self) -> bool) -> bool {
        (0..steps).any(|_| {
            holds(self) || {
                self.step();
                false
            }
        })
    }

    #[track_caller]
    pub(super) fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        for _ in 0..WAIT_TIMEOUT {
            if holds(self) {
                return;
            }
            self.step();
        }
        panic!("waited in vain until {what}:\n{}", self.describe());
    }

    pub(super) fn describe(&self) -> String {
        let members = self.processes.iter().flat_map(|(id, it)| {
            it.host().groups().into_iter().map(move |group| {
                let members = |node: &NodeHandle<_>| {
                    let cluster = node.cluster();
                    Vec::from_iter(cluster.members().map(|it| (it.id, it.is_voter())))
                };
                let node = it.host().group(group).map(|it| (it.id(), it.vitals(), members(&it)));
                format!("host {id}, group {group}: {node:x?}\n")
            })
        });
        let removals = self.processes.iter().map(|(id, it)| (id, it.host().status().removals));
        format!("{}removals by host: {:?}", members.collect::<String>(), Vec::from_iter(removals))
    }

    #[track_caller]
    pub(super) fn wait<T, E>(&mut self, pending: Pending<T, E>) -> Result<T, E>
    where
        E: oarlock_host::raftnode::error::Abandoned,
    {
        self.until("a call ends", |_| pending.is_ready());
        pending.wait()
    }

    pub(super) fn plan(&mut self, on: u32) -> Result<RescuePlan, Error> {
        self.wait(self.host(on).plan_rescue(self.lost.clone(), TIMEOUT))
    }

    pub(super) fn rescue(&mut self, on: u32) -> Result<RescuePlan, Error> {
        let plan = self.plan(on)?;
        self.wait(self.host(on).rescue(&plan, TIMEOUT))
    }

    /// Restores a group on its founders, and waits until they know its history.
    pub(super) fn bootstrap(&mut self, group: u64, founders: &[u32], backup: &Shard) {
        for &host in founders {
            // After a power cut, the call is repeated.
            while let Err(error) =
                self.host(host).restore(group, founders.iter().copied(), 0, &mut backup.clone())
            {
                assert!(self.disks[&host].is_off(), "{error:?}");
                self.start(host);
            }
        }
        let has_history = |it: NodeHandle<_>| it.cluster().history().is_some();
        self.until("it has a history", |it| {
            founders.iter().all(|host| it.node(*host, group).is_some_and(has_history))
        });
    }

    /// Repeats a command on a host until the group has applied it.
    #[track_caller]
    pub(super) fn command(&mut self, host: u32, group: u64, command: &[u64]) {
        for _ in 0..20 {
            let proposed =
                self.node(host, group).expect("it runs").propose(encode(command.to_vec()));
            if self.wait(proposed).is_ok() {
                return;
            }
            self.steps(5);
        }
        panic!("group {group} takes no command:\n{}", self.describe());
    }

    /// The hosts of a group's voters, as its leader knows them.
    pub(super) fn voters(&self, group: u64) -> BTreeSet<u32> {
        let cluster = self.leader(group).map(|leader| leader.cluster());
        cluster.iter().flat_map(|it| it.voters()).map(|voter| host_of(voter.id)).collect()
    }
}
