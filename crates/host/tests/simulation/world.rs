//! The hosts of one run, and the scheduler of their turns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use fastrand::Rng;
use oarlock_host::grouplog::{self, GroupLog, Options};
use oarlock_host::raftnode::Pending;
use oarlock_host::raftnode::hosted::Memory;
use oarlock_host::raftnode::transport::QueueUsage;
use oarlock_host::raftnode::wal::{self, testing::SimDisk};
use oarlock_host::{Error, Host, HostBuilder, ManualHost, NodeHandle, group_config};
use parking_lot::Mutex;

use crate::ambush::{AMBUSH_MS, Event, OUTAGE_MS};
use crate::bottleneck::Bottleneck;
use crate::clients::Clients;
use crate::machine::{Kinds, Lists, Place};
use crate::network::Network;
use crate::operator::PendingChange;
use crate::promises::{Dirty, Promises, Sender};
use crate::state::{KEYS, State};
use crate::store::Change;

/// Long steps and few heartbeats in an election timeout, since idle groups would take most of a run otherwise.
pub(crate) const STEP: Duration = Duration::from_millis(25);
const HEARTBEAT: Duration = Duration::from_millis(200);
pub(crate) const ELECTION_TIMEOUT: Duration = HEARTBEAT.saturating_mul(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Many faults and calls, at random times and places.
    Short,
    Long,
    /// One split with an [ambush](World::ambush), and few other faults and calls.
    Focused,
    /// One [outage](World::begin_outage) of a voter, and few other faults and calls.
    Outage,
}

impl Kind {
    /// For how many milliseconds the faults go on.
    const fn millis(self) -> u64 {
        match self {
            Self::Short => 4000,
            Self::Long => 25_000,
            Self::Focused => AMBUSH_MS,
            Self::Outage => OUTAGE_MS,
        }
    }
}

#[derive(Default)]
pub(crate) struct Site {
    pub(crate) disk: SimDisk,
    pub(crate) process: Option<ManualHost<Lists>>,
    pub(crate) promises: Arc<Mutex<Promises>>,
    /// The number of its last start.
    pub(crate) start: u64,
    /// The host's clock in microseconds, and the clock's advance per step.
    micros: Arc<AtomicU64>,
    speed: u64,
    /// The ends of three faults: the host is down or paused, its disk stalls, and a group's state machine hangs.
    pub(crate) idle_until: Duration,
    pub(crate) stalled_until: Duration,
    pub(crate) hung: (u64, Duration),
    /// A copy of the disk, with the number of the start that it was taken in.
    pub(crate) backup: Option<(SimDisk, u64)>,
    /// The host's original disk, while the host runs on a wiped or stale one.
    pub(crate) set_aside: Option<SimDisk>,
    /// Whether a disk fault was injected. If not, any disk error fails the run.
    pub(crate) had_disk_fault: bool,
}

impl Site {
    /// Returns the disk for fault injection.
    pub(crate) const fn faulty_disk(&mut self) -> &SimDisk {
        self.had_disk_fault = true;
        &self.disk
    }
}

pub(crate) struct World {
    pub(crate) random: Rng,
    pub(crate) now: Duration,
    epoch: Instant,
    /// The hosts that are not lost.
    pub(crate) sites: BTreeMap<u32, Site>,
    /// The hosts that a host lists at its start.
    pub(crate) listed: BTreeSet<u32>,
    /// Whether this run loses a host for good, and that host once it is lost.
    pub(crate) loses_host: bool,
    pub(crate) lost: Option<u32>,
    pub(crate) agenda: Vec<(Duration, Event)>,
    /// The followers whose power fails when they have acknowledged a split, and until when they stay down.
    pub(crate) power_cuts: BTreeMap<Place, Duration>,
    pub(crate) network: Network,
    pub(crate) lists: Lists,
    /// The founders of each group that is created.
    pub(crate) families: BTreeMap<u64, BTreeSet<u32>>,
    pub(crate) max_splits: usize,
    /// The splits that the operator has proposed, by group and key.
    pub(crate) proposed: BTreeSet<(u64, u64)>,
    /// The members that the operator has shut down.
    pub(crate) stopped: BTreeSet<Place>,
    /// The operator's pending calls, each with the name of its coverage counter.
    pub(crate) operations: Vec<(&'static str, Pending<(), Error>)>,
    /// The group that is being removed from all hosts, if one is.
    pub(crate) deleted: Option<u64>,
    /// The groups that are deleted by `remove_everywhere`, each with the host on which that call has succeeded, if any.
    pub(crate) dropped: BTreeMap<u64, Option<u32>>,
    /// The pending calls of `remove_everywhere`, and whether their member knew its history id.
    pub(crate) drops: Vec<(Place, bool, Pending<(), Error>)>,
    /// The operator's pending membership changes, each with the name of its coverage counter.
    pub(crate) changes: Vec<(&'static str, PendingChange)>,
    /// The outgoing voters and the commit index of each group that the present check has seen in a joint configuration.
    pub(crate) joint: BTreeMap<u64, (Vec<u64>, u64)>,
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
    /// The maximum number of turns of a host in a step.
    turns: usize,
    /// The state machines run once in this many steps, so that batches queue up.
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
    /// Runs one seed, and returns its coverage counters.
    pub(crate) fn run(seed: u64) -> BTreeMap<&'static str, u64> {
        fastrand::seed(seed);
        let mut random = Rng::with_seed(!seed);
        let loses_host = random.u8(..5) < 2;
        let kind = match random.u8(..48) {
            0 => Kind::Long,
            draw if draw <= if loses_host { 36 } else { 6 } => Kind::Focused,
            _ => Kind::Short,
        };
        Self::run_kind(Self::new(random, kind, loses_host), kind)
    }

    pub(crate) fn run_outage(seed: u64) -> BTreeMap<&'static str, u64> {
        fastrand::seed(seed);
        let mut random = Rng::with_seed(!seed);
        let loses_host = random.u8(..3) > 0;
        Self::run_kind(Self::new(random, Kind::Outage, loses_host), Kind::Outage)
    }

    /// As a short [`run`](Self::run), with queues so small that the groups keep taking turns (H28).
    pub(crate) fn run_with_small_queues(seed: u64) -> BTreeMap<&'static str, u64> {
        fastrand::seed(seed);
        let mut random = Rng::with_seed(!seed);
        let queue = QueueUsage::new(random.usize(1..4), 64 << random.u8(..5));
        let world = Self::new(random, Kind::Short, false);
        for from in world.hosts() {
            for to in world.hosts() {
                let lane = Bottleneck::new(1 << 20, queue);
                world.network.0.lock().bottlenecks.insert((from.into(), to.into()), lane);
            }
        }
        Self::run_kind(world, Kind::Short)
    }

    fn run_kind(mut world: Self, kind: Kind) -> BTreeMap<&'static str, u64> {
        log::info!("a run of kind {kind:?} on hosts {:?}, with {:?}", world.listed, world.families);
        world.run_faults(kind);
        world.heal();
        world.check_hangs();
        if let Some(lost) = world.lost {
            world.replace_lost_host(lost);
        }
        world.check_end();
        world.network.0.lock().cuts.clear();
        for host in world.hosts() {
            world.stop(host);
        }
        world.seen
    }

    fn run_faults(&mut self, kind: Kind) {
        // The mean numbers of steps between faults, between operator calls, and between client calls. With few calls,
        // the faults hit quiesced groups.
        let (calm, leisure, idleness) = match kind {
            Kind::Focused => (self.random.u32(60..400), self.random.u32(4..40), 8),
            Kind::Outage => (self.random.u32(200..2000), self.random.u32(4..40), 16),
            _ => (self.random.u32(6..40), 1, [1, 1, 3, 20][self.random.usize(..4)]),
        };

        if matches!(kind, Kind::Focused | Kind::Outage) {
            self.settle(|world| world.leader(1).is_none().then(|| "no leader".to_owned()));
            for key in 0..KEYS {
                let host = self.random.choice(self.hosts_of(1)).expect("it has a leader");
                self.call_at((host, 1), key, true);
                self.step();
                self.step();
            }
            if kind == Kind::Focused {
                self.ambush(1);
            } else {
                self.begin_outage(1);
            }
        } else {
            // A group cannot be rescued from a founder that has never heard of a leader (H18).
            let may_need_rescue = self.loses_host && self.families.values().any(|it| it.len() == 2);
            if self.random.bool() || may_need_rescue {
                self.come_to_rest();
            }
            if self.random.bool() {
                self.network.0.lock().congested.extend(self.groups());
            }
            let host = self.any_host();
            self.schedule(0..kind.millis(), Event::Lose(host));
        }

        let end = self.now + Duration::from_millis(kind.millis());
        while self.now <= end {
            self.follow_agenda();
            if self.random.u32(..calm) == 0 {
                self.strike();
            }
            if self.random.u32(..leisure) == 0 {
                self.operate();
            }
            if self.random.u32(..idleness) == 0 {
                self.call();
            }
            self.step();
        }
    }

    fn new(mut random: Rng, kind: Kind, loses_host: bool) -> Self {
        let (hosts, is_long) = ([3_u32, 4, 4, 5][random.usize(..4)], kind == Kind::Long);
        let hosts = if kind == Kind::Outage { hosts.max(4) } else { hosts }; // a move needs a free host
        let count = match kind {
            Kind::Short => random.u64(2..=3),
            Kind::Long => random.u64(2..=5),
            Kind::Focused | Kind::Outage => 2,
        };

        let founders = |group| {
            let sizes: &[usize] = match kind {
                Kind::Focused | Kind::Outage => &[3, 3, 3, 5],
                // The last family never splits, so one of its two voters has all writes, and can be rescued.
                _ if loses_host && group == count => &[2, 3, 3, 5],
                _ if loses_host => &[3, 3, 3, 5],
                _ => &[1, 2, 3, 3, 3, 3, 4, 5],
            };
            let size = sizes[random.usize(..sizes.len())];
            (group, random.choose_multiple(1..=hosts, size).into_iter().collect())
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
            // Only a large snapshot can be held up.
            large: random.u64(..) | if kind == Kind::Focused { random.u64(..) } else { 0 },
            own_data: random.u64(..),
            invites: random.u64(..),
        });

        // Reserve a group's keys in the store before the group is created, so that `accept` admits no child first.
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
        let mut world = Self {
            random,
            now,
            epoch,
            sites: BTreeMap::new(),
            listed: BTreeSet::new(),
            loses_host,
            lost: None,
            agenda: Vec::new(),
            power_cuts: BTreeMap::new(),
            network,
            lists,
            families,
            max_splits,
            proposed: BTreeSet::new(),
            stopped: BTreeSet::new(),
            operations,
            deleted,
            dropped: BTreeMap::new(),
            drops: Vec::new(),
            changes: Vec::new(),
            joint: BTreeMap::new(),
            clients,
            leaders,
            seen,
            settings,
        };

        for host in 1..=hosts {
            world.add_site(host);
        }
        world.count("runs with five hosts", (hosts == 5).into());
        world
    }

    pub(crate) fn count(&mut self, what: &'static str, count: u64) {
        *self.seen.entry(what).or_default() += count;
    }

    /// The families, and the groups that were split from them.
    pub(crate) fn groups(&self) -> Vec<u64> {
        self.families.keys().chain(self.lists.0.lock().splits.committed.keys()).copied().collect()
    }

    /// Whether the group is deleted, or is the child of a split during a deletion that no host has completed (H13).
    pub(crate) fn is_deleted(&self, group: u64) -> bool {
        let observed = self.lists.0.lock();
        let is_orphan = observed.splits.committed.get(&group).is_some_and(|split| split.is_late);
        self.deleted == Some(group)
            || self.dropped.contains_key(&group)
            || is_orphan && !observed.has_started(group)
    }

    /// The hosts that are not lost.
    pub(crate) fn hosts(&self) -> Vec<u32> {
        self.sites.keys().copied().collect()
    }

    /// The hosts on which the group's node runs.
    pub(crate) fn hosts_of(&self, group: u64) -> Vec<u32> {
        self.sites.keys().copied().filter(|host| self.node(*host, group).is_some()).collect()
    }

    /// Whether the host is lost, or stays down until a check is over.
    pub(crate) fn is_away(&self, host: u32) -> bool {
        self.sites.get(&host).is_none_or(|site| site.idle_until == Duration::MAX)
    }

    /// Lists a new host, which starts in the next step.
    pub(crate) fn add_site(&mut self, host: u32) {
        let speed = STEP.as_micros() as u64 * self.random.u64(80..=120) / 100;
        self.sites.insert(host, Site { speed, ..Site::default() });
        self.listed.insert(host);
    }

    pub(crate) fn site(&mut self, host: u32) -> &mut Site {
        self.sites.get_mut(&host).expect("a host")
    }

    /// The host, if it runs on its own disk and is not paused.
    pub(crate) fn host(&self, host: u32) -> Option<&Host<Lists>> {
        let site = self
            .sites
            .get(&host)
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
            // A lease needs more than five ticks. The fastest clock is 1.5 times as fast as the slowest.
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
        (HostBuilder::new(host, "/data").hosts(self.listed.iter().map(|host| (*host, ""))))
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
        // The checks ignore the members on a wiped or old disk, because no peer may accept their messages.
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
        for host in self.hosts() {
            let (now, site) = (self.now, self.site(host));
            site.micros.fetch_add(site.speed, Relaxed);
            if site.idle_until <= now {
                self.supervise(host);
                self.take_turns(host);
            }
        }
        self.network.step(self.now, |host| self.sites[&(host as u32)].idle_until <= self.now);
        self.cut_power_after_answers();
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
