//! The hosts of one run, and the scheduler of their turns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use fastrand::Rng;
use oarlock_host::grouplog::{self, GroupLog, Options};
use oarlock_host::raftnode::Pending;
use oarlock_host::raftnode::hosted::Memory;
use oarlock_host::raftnode::wal::{self, testing::SimDisk};
use oarlock_host::{Error, Host, HostBuilder, ManualHost, NodeHandle, group_config};
use parking_lot::Mutex;

use crate::clients::Clients;
use crate::machine::{Kinds, Lists};
use crate::network::Network;
use crate::operator::PendingChange;
use crate::promises::{Dirty, Promises, Sender};
use crate::state::State;
use crate::store::Change;

pub(crate) const HOSTS: u32 = 4;
/// Long steps and few heartbeats in an election timeout, since idle groups would take most of a run otherwise.
const STEP: Duration = Duration::from_millis(25);
const HEARTBEAT: Duration = Duration::from_millis(200);
pub(crate) const ELECTION_TIMEOUT: Duration = HEARTBEAT.saturating_mul(5);
/// How long the faults go on in most runs, and in one of 32.
const FAULTS: [Duration; 2] = [Duration::from_secs(4), Duration::from_secs(25)];

#[derive(Default)]
pub(crate) struct Site {
    pub(crate) disk: SimDisk,
    pub(crate) process: Option<ManualHost<Lists>>,
    pub(crate) promises: Arc<Mutex<Promises>>,
    /// The number of its last start.
    pub(crate) start: u64,
    /// The microseconds of its own clock, and how many of them a step takes.
    micros: Arc<AtomicU64>,
    speed: u64,
    /// Until when it is down or paused, its disk stalls, and a group's state machine hangs.
    pub(crate) idle_until: Duration,
    pub(crate) stalled_until: Duration,
    pub(crate) hung: (u64, Duration),
    /// A copy of the disk, with the number of the start that it was taken in.
    pub(crate) backup: Option<(SimDisk, u64)>,
    /// The right disk, while the host runs on a wiped or an old one.
    pub(crate) set_aside: Option<SimDisk>,
    /// Without a fault, an error of the disk fails the run.
    pub(crate) had_disk_fault: bool,
}

impl Site {
    /// The disk, for a fault to be set on it.
    pub(crate) const fn faulty_disk(&mut self) -> &SimDisk {
        self.had_disk_fault = true;
        &self.disk
    }
}

pub(crate) struct World {
    pub(crate) random: Rng,
    pub(crate) now: Duration,
    epoch: Instant,
    pub(crate) sites: BTreeMap<u32, Site>,
    pub(crate) network: Network,
    pub(crate) lists: Lists,
    /// The founders of each group that is created.
    pub(crate) families: BTreeMap<u64, BTreeSet<u32>>,
    pub(crate) max_splits: usize,
    /// The operator's calls that wait, with what they count as.
    pub(crate) operations: Vec<(&'static str, Pending<(), Error>)>,
    /// The group that is being removed from all hosts, if one is.
    pub(crate) deleted: Option<u64>,
    /// The groups that the operator deletes by one call, and whether one has succeeded for certain.
    pub(crate) dropped: BTreeMap<u64, bool>,
    /// Such calls, and whether their member knew its history.
    pub(crate) drops: Vec<(u64, bool, Pending<(), Error>)>,
    /// The operator's changes of members that wait, with what they count as.
    pub(crate) changes: Vec<(&'static str, PendingChange)>,
    pub(crate) clients: Clients,
    pub(crate) leaders: BTreeMap<(u64, u64), u64>,
    pub(crate) seen: BTreeMap<&'static str, u64>,
    settings: Settings,
}

#[derive(Clone, Copy)]
struct Settings {
    snapshot_count: u64,
    memory: Memory,
    log_bytes: u64,
    /// The most turns of a host in a step.
    turns: usize,
    /// The state machines run in one of so many steps, so that batches queue up.
    apply_every: u32,
    has_leases: bool,
}

pub(crate) fn log_options(disk: &SimDisk, dirty: Option<Arc<Dirty>>) -> Options {
    let wal = wal::Options::new().vfs(Arc::new(disk.clone())).segment_size(32 << 10).log_id(7);
    Options::new().wal(wal.observer(dirty.unwrap_or_default())).sweep_bytes(0).threads(false)
}

pub(crate) fn open_log(disk: &SimDisk) -> Result<GroupLog, grouplog::Error> {
    log_options(disk, None).open("/data/log")
}

impl World {
    /// Returns how often each thing was seen.
    pub(crate) fn run(seed: u64) -> BTreeMap<&'static str, u64> {
        fastrand::seed(seed);
        let mut random = Rng::with_seed(!seed);
        let is_long = random.u8(..32) == 0;
        let mut world = Self::new(random, is_long);
        let calm = world.random.u32(6..40);
        // With few calls, the faults meet groups that sleep.
        let idleness = [1, 1, 3, 20][world.random.usize(..4)];
        if world.random.bool() {
            world.come_to_rest();
        }
        let end = world.now + FAULTS[usize::from(is_long)];
        while world.now < end {
            if world.random.u32(..calm) == 0 {
                world.strike();
            }
            world.operate();
            if world.random.u32(..idleness) == 0 {
                world.call();
            }
            world.step();
        }
        world.heal();
        world.check_end();
        world.network.0.lock().cuts.clear();
        for host in 1..=HOSTS {
            world.stop(host);
        }
        world.seen
    }

    fn new(mut random: Rng, is_long: bool) -> Self {
        let mut site = |host| {
            let speed = STEP.as_micros() as u64 * random.u64(80..=120) / 100;
            (host, Site { speed, ..Site::default() })
        };
        let sites = (1..=HOSTS).map(&mut site).collect();
        let count = random.u64(2..=if is_long { 5 } else { 3 });
        let founders = |group| {
            let count = [1, 2, 3, 3, 3, 3, 4][random.usize(..7)];
            (group, random.choose_multiple(1..=HOSTS, count).into_iter().collect())
        };
        let families: BTreeMap<u64, BTreeSet<u32>> = (1..=count).map(founders).collect();
        let max_splits = random.usize(..=if is_long { 8 } else { 4 });
        let tight = Memory::new(random.u64(..4 << 10), random.u64(..8 << 10));
        let settings = Settings {
            snapshot_count: random.u64(5..60),
            memory: if random.bool() { tight } else { Memory::UNLIMITED },
            log_bytes: if random.bool() { 8 << 10 } else { u64::MAX },
            turns: random.usize(8..60),
            apply_every: [1, 1, 1, 6][random.usize(..4)],
            has_leases: random.u8(..3) == 0,
        };
        let lists = Lists::new(Kinds {
            large: random.u64(..),
            own_data: random.u64(..),
            invites: random.u64(..),
        });
        // Own data covers the keys of a group from before its creation, so that `accept` takes no child first.
        for (&family, founders) in &families {
            let observed = &mut *lists.0.lock();
            let kinds = observed.kinds;
            for &host in
                founders.iter().filter(|_| kinds.keeps_own_data(family) && !kinds.invites(family))
            {
                observed.store(host).commit(vec![(family, Change::Replace(State::whole()))]);
                observed.store(host).flush();
            }
        }
        let (now, operations, deleted, clients, leaders, seen) = Default::default();
        let (network, epoch) = (Network::new(random.fork()), Instant::now());
        Self {
            random,
            now,
            epoch,
            sites,
            network,
            lists,
            families,
            max_splits,
            operations,
            deleted,
            dropped: BTreeMap::new(),
            drops: Vec::new(),
            changes: Vec::new(),
            clients,
            leaders,
            seen,
            settings,
        }
    }

    pub(crate) fn count(&mut self, what: &'static str, count: u64) {
        *self.seen.entry(what).or_default() += count;
    }

    /// The families, and the groups that were split from them.
    pub(crate) fn groups(&self) -> Vec<u64> {
        self.families.keys().chain(&self.lists.0.lock().children).copied().collect()
    }

    /// Whether the group is deleted, or is the child of a split that was deleted before any host had completed it.
    pub(crate) fn is_deleted(&self, group: u64) -> bool {
        let observed = self.lists.0.lock();
        let is_orphan =
            observed.parents.get(&group).is_some_and(|it| self.dropped.contains_key(it));
        self.deleted == Some(group)
            || self.dropped.contains_key(&group)
            || is_orphan && !observed.has_started(group)
    }

    pub(crate) fn site(&mut self, host: u32) -> &mut Site {
        self.sites.get_mut(&host).expect("a host")
    }

    /// The host, if it runs on its own disk and is not paused.
    pub(crate) fn host(&self, host: u32) -> Option<&Host<Lists>> {
        let site = Some(&self.sites[&host])
            .filter(|it| it.set_aside.is_none() && it.idle_until <= self.now)?;
        Some(site.process.as_ref()?.host())
    }

    /// The group's node on a host, if it runs.
    pub(crate) fn node(&self, host: u32, group: u64) -> Option<NodeHandle<Option<u64>>> {
        self.host(host)?.group(group).ok().filter(|node| node.end().is_none())
    }

    /// All settings but those of the log.
    pub(crate) fn builder(&self, host: u32, disk: &SimDisk) -> HostBuilder {
        let Settings { snapshot_count, memory, log_bytes, has_leases, .. } = self.settings;
        let timed = match has_leases {
            // A lease needs more than five ticks. The fastest clock is half as fast again as the slowest.
            true => {
                group_config().heartbeat_interval(HEARTBEAT / 2).election_ticks(10).lease_reads(50)
            }
            false => group_config().heartbeat_interval(HEARTBEAT).election_ticks(5),
        };
        let config = timed
            .request_timeout(20 * HEARTBEAT)
            .stop_timeout(10 * HEARTBEAT)
            .max_request_bytes(2 << 10)
            .max_size_per_msg(2 << 10)
            .snapshot_count(snapshot_count)
            .snapshot_catchup_entries(snapshot_count / 4);
        (HostBuilder::new(host, "/data").hosts((1..=HOSTS).map(|host| (host, ""))))
            .config(config)
            .workers(1)
            .memory(memory)
            .log_bytes(log_bytes)
            .snapshot_vfs(Arc::new(disk.clone()))
    }

    pub(crate) fn start(&mut self, host: u32) -> Result<(), Error> {
        let (epoch, network) = (self.epoch, self.network.clone());
        let (disk, dirty) = (self.sites[&host].disk.clone(), Arc::<Dirty>::default());
        let builder = self.builder(host, &disk).log(log_options(&disk, Some(Arc::clone(&dirty))));
        // The checks do not see the members of a wrong disk, which nobody may hear.
        let lists = if self.sites[&host].set_aside.is_some() {
            self.lists.blank()
        } else {
            self.lists.clone()
        };
        let site = self.site(host);
        let micros = Arc::clone(&site.micros);
        let clock = move || epoch + Duration::from_micros(micros.load(Relaxed));
        let mut identity = None;
        let process = builder.start_manual(lists.clone(), clock.clone(), |own| {
            network.transport(identity.insert(own).id, Arc::clone(&site.promises))
        })?;
        let identity = identity.expect("it has connected");
        if site.set_aside.is_none() {
            site.start = identity.incarnation;
            let wal = process.log().wal().clone();
            site.promises.lock().sender = Some(Sender { host, disk, wal, dirty, lists });
        }
        network.attach(identity, site.set_aside.is_some(), process.handler(), Arc::new(clock));
        site.process = Some(process);
        Ok(())
    }

    /// Drops a host's process, whose disk has been replaced.
    pub(crate) fn stop(&mut self, host: u32) {
        self.network.detach(host.into());
        let checked = {
            let promises = &mut *self.sites[&host].promises.lock();
            promises.sender = None;
            std::mem::take(&mut promises.checked)
        };
        self.count("checked messages", checked);
        if let Some(process) = self.site(host).process.take() {
            self.count("sweeps", process.log().stats().sweeps);
            let host = process.host();
            let groups = host.groups().into_iter().filter_map(|it| host.group_status(it).ok());
            self.count("reads under a lease", groups.map(|it| it.stats.reads_by_lease).sum());
        }
    }

    /// Lets one step of time pass.
    pub(crate) fn step(&mut self) {
        self.now += STEP;
        for host in 1..=HOSTS {
            let (now, site) = (self.now, self.site(host));
            site.micros.fetch_add(site.speed, Relaxed);
            if site.idle_until <= now {
                self.supervise(host);
                self.take_turns(host);
            }
        }
        self.network.step(self.now, |host| self.sites[&(host as u32)].idle_until <= self.now);
        self.collect_answers();
        self.collect_operations();
        self.check_step();
    }

    /// Runs the host's threads in a random order, until none has work or the step is over.
    fn take_turns(&mut self, host: u32) {
        let Self { sites, random, now, settings, .. } = self;
        let site = sites.get_mut(&host).expect("a host");
        let Some(process) = &mut site.process else { return };
        let (has_disk, (hung, hung_until)) = (site.stalled_until <= *now, site.hung);
        process.tick();
        if has_disk && random.u8(..8) == 0 {
            // Errors show in the next append or sync.
            let log = process.log();
            let _ =
                (log.sweep(), log.wal().finish_segment(), log.wal().idle(), log.wal().prepare());
        }
        let (mut idle, applies) = (0_u8, random.u32(..settings.apply_every) == 0);
        for _ in 0..settings.turns {
            let busy = (0..6).filter(|thread| idle & 1 << thread == 0);
            let Some(thread) = busy.clone().nth(random.usize(..busy.count().max(1))) else { break };
            let has_worked = match thread {
                0 => process.pass(),
                1 => applies && process.apply(|group| group != hung || hung_until <= *now),
                2 => process.write(), // so that a stalled disk holds the writer in its sync
                _ if !has_disk => false,
                3 => random.u8(..4) > 0 && process.sync(),
                4 => process.job(),
                _ => random.u8(..8) == 0 && process.long_job(),
            };
            idle = if has_worked { 0 } else { idle | 1 << thread };
        }
    }
}
