//! [`HostBuilder`]: opens a host's directory, and starts it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_host_core::members::token_id;
use oarlock_host_core::messages::Stage;
use oarlock_raftnode::Config;
use oarlock_raftnode::hosted::Memory;
use oarlock_raftnode::transport::{Identity, TcpOptions, TcpTransport, Transport, check_peer_urls};
use oarlock_raftnode::wal::{RealVfs, Vfs};

use crate::engine::{Engine, warn_if_unspecified};
use crate::groups::{Groups, Settings, SnapshotDirs, adopt_copy};
use crate::guard::Guard;
use crate::peers::{Links, Router, Timing};
use crate::queue::{Clock, Jobs};
use crate::record::Record;
use crate::run::{Budgets, Mode, Scheduler, batch_wakes};
use crate::threads::Threads;
use crate::{Error, Host, Machines, ManualHost, log};

/// The settings with which a host runs its groups by default. To change a setting, start from these, and not from
/// [`Config::new`].
///
/// Messages, and batches of entries to apply, are limited to 256 KiB, and 1 MiB may be in flight to a follower, so that
/// a busy group delays others only briefly. [Commit notices are deferred](Config::defer_commit_notices).
pub const fn group_config() -> Config {
    Config::new()
        .max_size_per_msg(256 << 10)
        .max_apply_bytes(256 << 10)
        .max_inflight_bytes(1 << 20)
        .max_waiting_proposals(4096)
        .defer_commit_notices(true)
}

/// Starts a host with its data in a directory, and TCP connections to the other hosts.
#[derive(Debug)]
#[must_use]
pub struct HostBuilder {
    id: u32,
    dir: PathBuf,
    hosts: BTreeMap<u32, String>,
    listen: Option<String>,
    token: String,
    config: Config,
    transport: TcpOptions,
    log: oarlock_grouplog::Options,
    mmap: Option<bool>,
    snapshot_vfs: Arc<dyn Vfs>,
    workers: usize,
    memory: Memory,
    log_bytes: u64,
    trusts_directory: bool,
    restore: Option<String>,
}

impl HostBuilder {
    /// Sets up the host `id`. Ids start at 1. The host's data is in `log` and `snapshots` below `dir`, which is created
    /// if necessary.
    ///
    /// An id belongs to one directory for ever: a host that has lost its directory needs a new id.
    pub fn new(id: u32, dir: impl Into<PathBuf>) -> Self {
        Self {
            id,
            dir: dir.into(),
            hosts: BTreeMap::new(),
            listen: None,
            token: "oarlock".into(),
            config: group_config(),
            transport: TcpOptions::new(),
            log: oarlock_grouplog::Options::new(),
            mmap: None,
            snapshot_vfs: Arc::new(RealVfs),
            workers: std::thread::available_parallelism().map_or(1, usize::from),
            memory: Memory::new(256 << 20, 512 << 20),
            log_bytes: 4 << 30,
            trusts_directory: false,
            restore: None,
        }
    }

    /// Adds hosts with their URLs, such as `http://10.0.0.1:7001`. This host must be among them. The list is not
    /// stored, and may differ at the next start. A later URL for the same host replaces an earlier one. Hosts that were
    /// added with [`Host::add_host`] are stored, and are known in addition to this list.
    pub fn hosts(mut self, hosts: impl IntoIterator<Item = (u32, impl Into<String>)>) -> Self {
        self.hosts.extend(hosts.into_iter().map(|(id, url)| (id, url.into())));
        self
    }

    /// The address to listen on, such as `0.0.0.0:7001` in a container. Defaults to that of this host's URL.
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.listen = Some(address.into());
        self
    }

    /// A cluster token that all hosts share, so that the hosts of other installations are refused. The token is not a
    /// secret, and cannot be changed later. Defaults to `oarlock`.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = token.into();
        self
    }

    /// The settings of every group's node. Defaults to [`group_config`].
    ///
    /// The host schedules all campaigns itself, so [`Config::initial_tick_advance`] has no effect.
    pub const fn config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// The settings of the connections, such as certificates for `https` URLs, and the bandwidth of large snapshots.
    pub fn transport(mut self, options: TcpOptions) -> Self {
        self.transport = options;
        self
    }

    /// The settings of the log.
    pub fn log(mut self, options: oarlock_grouplog::Options) -> Self {
        self.log = options;
        self
    }

    /// Whether the log's entries are read through memory maps, as they are by default. A block that becomes unreadable
    /// then ends the process with `SIGBUS`. Without maps, only the read fails. This overrides [`log`](Self::log).
    pub const fn mmap(mut self, on: bool) -> Self {
        self.mmap = Some(on);
        self
    }

    /// The file system of the snapshots, for tests. The log's file system is one of [the log's settings](Self::log).
    pub fn snapshot_vfs(mut self, vfs: Arc<dyn Vfs>) -> Self {
        self.snapshot_vfs = vfs;
        self
    }

    /// The number of threads that run the nodes. The same number of threads run the state machines. Defaults to one for
    /// each core, and is at least 1.
    pub fn workers(mut self, workers: usize) -> Self {
        self.workers = workers.max(1);
        self
    }

    /// The memory for the caches and the backlogs of all groups. Defaults to 256 MiB and 512 MiB.
    ///
    /// A group may hold as much memory as is still free in the budget. So the largest group is limited first, and a
    /// single group gets at most half of the budget. When a group reaches its limit, its cache shrinks, or its
    /// proposals are refused with `Busy`. Each group may exceed the limit by one proposal or batch. Even if nothing is
    /// free, a group may hold a backlog of 64 KiB, or of 1/64 of the budget if that is less.
    pub const fn memory(mut self, budgets: Memory) -> Self {
        self.memory = budgets;
        self
    }

    /// A soft limit on the total size of the log's entries, in bytes. Beyond it, the groups with the largest logs take
    /// a snapshot and compact, whatever their own settings say. The limit never causes a write to be refused. Defaults
    /// to 4 GiB; the files take up to four times as much.
    pub const fn log_bytes(mut self, bytes: u64) -> Self {
        self.log_bytes = bytes;
        self
    }

    /// Starts the host even if its directory was refused as [rolled back](Error::RolledBack), [wiped](Error::Wiped) or
    /// [lost](Error::DeclaredLost). Use this setting for a single, manual start.
    ///
    /// If the directory is an old copy, acknowledged writes may be lost. Use the setting when the *right* directory is
    /// refused, because some host has been connected to a copy of it. That host goes on refusing this one, so leave it
    /// out of [`hosts`](Self::hosts).
    pub const fn trust_directory(mut self) -> Self {
        self.trusts_directory = true;
        self
    }

    /// Declares that the directory is an offline copy, and that all hosts restart from such copies. Every host needs
    /// the setting, including those whose directories are empty or were not lost.
    ///
    /// The `name`, such as the date, distinguishes this restore from the directory's previous one. A new name begins a
    /// restore, and later starts with the same name are ordinary starts, so the setting may stay in the program. Give
    /// all hosts the same name. The rescue does not compare the names, but an empty host that starts after the rescue
    /// learns that the restore is over only from a host with the same name.
    ///
    /// The copies differ in age, and lack the votes that were cast after they were made. So every member is
    /// [held](Error::Held), and no group can be bootstrapped, until [`Host::rescue`] has continued each group from its
    /// most advanced copy. Hosts that did not get the setting refuse this one for good, as if it were
    /// [wiped](Error::Wiped), so the setting cannot bring back a single host. If a host was started without the
    /// setting, stop all hosts, put the copies back, and start all with a new name.
    pub fn restore_directory(mut self, name: impl Into<String>) -> Self {
        self.restore = Some(name.into());
        self
    }

    /// Opens the directory, starts the groups that it holds, one after the other, and connects to the other hosts. The
    /// call blocks meanwhile. A group that cannot start is [down](crate::HostStatus::down), and does not fail the call.
    ///
    /// # Errors
    /// [`Error`]. No thread is left running.
    pub fn start<M: Machines>(self, machines: M) -> Result<Host<M>, Error> {
        let own = self.hosts.get(&self.id).filter(|_| self.id != 0);
        let urls = [own.ok_or_else(|| self.missing_id())?.clone()];
        self.check_urls()?;
        warn_if_unspecified(self.id, &urls[0]);

        let workers = self.workers;
        let grain = self.config.election_timeout() / 100;
        let grain = grain.clamp(Duration::from_millis(1), Duration::from_millis(10));
        let listen = self.listen.clone();
        let options = self.transport.clone().concurrent_snapshots(true);
        let (groups, transport) =
            self.open(machines, Mode::Threads, Arc::new(Instant::now), |identity| {
                Ok(Arc::new(match listen {
                    Some(address) => TcpTransport::bind(identity.urls(&urls), address, options)?,
                    None => TcpTransport::bind_urls(identity.urls(&urls), &urls, options)?,
                }))
            })?;

        let threads = Threads::default();
        let started = threads.start(&groups, workers, grain);
        let router = Arc::clone(&groups.engine.router);
        if started.is_err() {
            groups.clear(); // so that the shutdown waits for no node
        }

        // From here on, an error drops the host, which stops the threads.
        let host = Host::new(groups, Some(threads));
        started.map_err(Error::Thread)?;
        transport.start(router)?;
        Ok(host)
    }

    /// As [`start`](Self::start), without threads, sockets or the system's clock, for deterministic simulations.
    ///
    /// `connect` returns the transport for an identity; let it deliver to [`ManualHost::handler`]. The log gets no
    /// threads. Random numbers come from `fastrand`'s generator of the calling thread, which you can seed.
    /// [`Host::create`] cannot wait for other hosts here: see [`ManualHost::is_probing`].
    ///
    /// # Errors
    /// As for [`start`](Self::start).
    pub fn start_manual<M: Machines, T: Transport>(
        mut self,
        machines: M,
        clock: impl Fn() -> Instant + Send + Sync + 'static,
        connect: impl FnOnce(Identity) -> Arc<T>,
    ) -> Result<ManualHost<M>, Error> {
        self.log = self.log.threads(false);
        let (groups, _) =
            self.open(machines, Mode::Manual, Arc::new(clock), |identity| Ok(connect(identity)))?;
        Ok(ManualHost::new(groups))
    }

    const fn missing_id(&self) -> Error {
        if self.id == 0 { Error::ZeroId } else { Error::UnknownHost { host: self.id } }
    }

    /// Checks that every URL can be dialled, and that no two hosts share one.
    fn check_urls(&self) -> Result<(), Error> {
        for (&id, url) in &self.hosts {
            check_peer_urls(id.into(), std::slice::from_ref(url))?;
        }

        let mut by_url = BTreeMap::new();
        for (&second, url) in &self.hosts {
            if let Some(first) = by_url.insert(url, second) {
                return Err(Error::SameUrl { hosts: [first, second], url: url.clone() });
            }
        }
        Ok(())
    }

    /// Opens the log and its groups. Nothing runs yet.
    fn open<M: Machines, T: Transport>(
        self,
        machines: M,
        mode: Mode,
        clock: Clock,
        connect: impl FnOnce(Identity) -> Result<Arc<T>, Error>,
    ) -> Result<(Arc<Groups<M>>, Arc<T>), Error> {
        let id = self.id;
        if id == 0 {
            return Err(Error::ZeroId);
        }
        if self.dir.as_os_str().is_empty() {
            return Err(Error::NoDirectory);
        }

        // Snapshot directories are opened later, when the working directory may have changed.
        let dir = self.snapshot_vfs.absolute(&self.dir).unwrap_or(self.dir);

        // A member that replayed a split from before it was added would hold keys of other groups. A child could not
        // elect a leader if only a learner held its state (H9).
        let config = self.config.hosted();
        config.validate()?;
        let tick = config.heartbeat_interval.max(Duration::from_millis(1));
        let timing = Timing { tick, election_ticks: config.election_ticks };

        let log = match self.mmap {
            Some(on) => self.log.mmap(on),
            None => self.log,
        };
        let token_id = token_id(&self.token);
        let log = log.open_or_create(dir.join("log"))?;
        config.validate_log(log.max_batch())?;

        let restore = self.restore.as_deref();
        let record =
            mode.with_ids(|| Record::open(&log, id, token_id, self.trusts_directory, restore))?;
        if let Some(name) = restore {
            mode.with_ids(|| adopt_copy(&log, &record, name))?;
        }
        if record.stage() != Stage::Complete {
            log::warn!("host {id} runs on a copy of its directory, and waits for `Host::rescue`");
        }

        let has_members = log.groups().len() > 1; // the record is a group too
        let guard = Arc::new(Guard::new(id, dir.clone(), record, has_members));
        let transport =
            connect(Identity::new(id.into(), token_id).incarnation(guard.record.start_number()))?;

        let jobs = Arc::<Jobs>::default();
        let links = Arc::new(Links::new(
            Arc::clone(&transport) as _,
            Arc::clone(&jobs),
            timing,
            guard.record.start_number(),
        ));
        config.validate_frame(links.max_message()).inspect_err(|_| links.stop())?;
        let router = Arc::new(Router::new(
            id,
            Arc::downgrade(&links),
            Arc::downgrade(&guard) as _,
            batch_wakes,
        ));
        let budgets = Budgets::new(self.memory);
        let scheduler = Arc::new(Scheduler::new(mode, clock, budgets, self.workers));

        let (watchdog, passes, syncs, meters) = Default::default();
        let engine =
            Engine { guard, log, scheduler, jobs, links, router, watchdog, passes, syncs, meters };
        let snapshots = SnapshotDirs { root: dir.join("snapshots"), vfs: self.snapshot_vfs };
        let settings = Settings { config, token_id, snapshots, log_bytes: self.log_bytes };
        let groups = Groups::new(engine, machines, settings);

        let mut others = self.hosts.iter().filter(|(host, _)| **host != id);
        let added = others.try_for_each(|(host, url)| groups.engine.add_host(*host, url));
        if let Err(error) = added.and_then(|()| reopen(&groups, mode)) {
            groups.clear();
            return Err(error);
        }
        Ok((groups, transport))
    }
}

/// Starts the members that the log holds, and waits for that.
fn reopen<M: Machines>(groups: &Arc<Groups<M>>, mode: Mode) -> Result<(), Error> {
    if mode == Mode::Manual {
        return groups.reopen();
    }

    // The caller's thread may belong to an async runtime, on which a state machine must not block to restore.
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("oarlock-restore".into());
        let reopening = thread.spawn_scoped(scope, || groups.reopen()).map_err(Error::Thread)?;
        reopening.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
