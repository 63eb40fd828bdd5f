//! The table of a host's groups.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use oarlock_host_core::members::GroupMember;
use oarlock_host_core::origin::Origin;
use oarlock_raftnode::transport::PeerError;
use oarlock_raftnode::{Config, NodeHandle};
use parking_lot::{Condvar, Mutex, RwLock};

use super::leavers::Leavers;
use super::pending_deletions::Deletions;
use super::periodic_work::PeriodicWork;
use super::rescues::Rescues;
use super::snapshots::SnapshotDirs;
use super::summary::missing_voters;
use crate::engine::Engine;
use crate::machines::Output;
use crate::run::Replica;
use crate::{Error, GroupStatus, Machines, log};

/// The settings that all groups of a host share.
pub(crate) struct Settings {
    pub(crate) config: Config,
    pub(crate) token_id: u64,
    pub(crate) snapshots: SnapshotDirs,
    /// The bytes of live entries beyond which groups are asked to compact.
    pub(crate) log_bytes: u64,
}

pub(super) enum State<R> {
    /// The node was started, and may have ended since.
    Started {
        node: NodeHandle<R>,
        replica: Arc<Replica>,
    },
    Down(Arc<Error>),
    Removing(Removal),
}

pub(super) enum Removal {
    /// The journal has the decision, and the host's record does not list it yet.
    Journaled(Option<Arc<Replica>>),
    /// The host's record lists the removal, which continues when the replica has finished.
    Decided(Option<Arc<Replica>>),
    /// The data is destroyed, and the host's record still lists the removal.
    Destroyed,
}

pub(super) struct Entry<R> {
    pub(super) group: GroupMember,
    pub(super) state: State<R>,
}

impl<R> Entry<R> {
    pub(super) const fn is_removing(&self) -> bool {
        matches!(self.state, State::Removing(_))
    }

    fn started(&self) -> Option<(NodeHandle<R>, Arc<Replica>)> {
        match &self.state {
            State::Started { node, replica } => Some((node.clone(), Arc::clone(replica))),
            State::Down(_) | State::Removing(_) => None,
        }
    }
}

/// The maximum number of calls that one tick polls.
const MAX_CALLS_PER_TICK: usize = 1024;

/// A call in progress. The ticks poll it until it returns `false`.
type Call<M> = Box<dyn FnMut(&Arc<Groups<M>>, Instant) -> bool + Send>;

pub(crate) struct Groups<M: Machines> {
    pub(crate) engine: Engine,
    pub(crate) machines: M,
    pub(super) settings: Settings,
    /// Changing an entry requires its group's claim. No thread waits for anything while it holds this lock.
    pub(super) table: RwLock<BTreeMap<u64, Entry<Output<M>>>>,
    claims: Mutex<BTreeSet<u64>>,
    claim_ended: Condvar,
    /// The groups for which a job is queued.
    with_job: Mutex<BTreeSet<u64>>,
    is_stopping: AtomicBool,
    /// How often a new member was deferred, by [`Machines::accept`] or to wait for its parent's split.
    pub(crate) deferrals: AtomicU64,
    /// Whether startup has finished reopening the members stored in the log.
    pub(super) has_reopened: AtomicBool,
    /// `None` once the host stops.
    pub(super) periodic_work: Mutex<Option<PeriodicWork<Output<M>>>>,
    /// The members for which the host's record has a reservation.
    pub(super) reserved: Mutex<BTreeSet<GroupMember>>,
    /// The members that are removed, and still run. Locked after the table.
    pub(super) leavers: RwLock<Leavers>,
    /// For how many visits the due steps of removals have been delayed, so that more of them share one write.
    pub(super) delayed_visits: AtomicUsize,
    pub(super) deletions: Mutex<Deletions>,
    /// For each parent that is paused, the cluster id and the origin of the child whose id is taken.
    pub(super) collisions: Mutex<BTreeMap<u64, (u64, Origin)>>,
    /// `None` once the host stops.
    calls: Mutex<Option<VecDeque<Call<M>>>>,
    /// The other hosts as they were listed for this start.
    listed: OnceLock<BTreeMap<u32, String>>,
    pub(super) rescues: Rescues,
}

/// A lock on one group id. Only its holder may start or remove that group's member.
pub(super) struct Claim<M: Machines> {
    pub(super) groups: Arc<Groups<M>>,
    pub(super) id: u64,
}

impl<M: Machines> Drop for Claim<M> {
    fn drop(&mut self) {
        self.groups.claims.lock().remove(&self.id);
        self.groups.claim_ended.notify_all();
    }
}

impl<M: Machines> Groups<M> {
    pub(crate) fn new(engine: Engine, machines: M, settings: Settings) -> Arc<Self> {
        let periodic_work = Mutex::new(Some(PeriodicWork::new((engine.scheduler.clock)())));
        Arc::new(Self {
            engine,
            machines,
            settings,
            table: RwLock::default(),
            claims: Mutex::default(),
            claim_ended: Condvar::new(),
            with_job: Mutex::default(),
            is_stopping: AtomicBool::new(false),
            deferrals: AtomicU64::new(0),
            has_reopened: AtomicBool::new(false),
            periodic_work,
            reserved: Mutex::default(),
            rescues: Rescues::default(),
            leavers: RwLock::default(),
            delayed_visits: AtomicUsize::new(0),
            deletions: Mutex::default(),
            collisions: Mutex::default(),
            calls: Mutex::new(Some(VecDeque::new())),
            listed: OnceLock::new(),
        })
    }

    /// Reloads the hosts that `Host::add_host` stored before this start.
    pub(super) fn recall_hosts(&self) -> Result<(), Error> {
        let listed = self.listed.get_or_init(|| self.engine.links.urls());
        for (host, url) in self.engine.guard.record.added_hosts(listed)? {
            match self.engine.add_host(host, &url) {
                Ok(()) => {}
                // No later start could dial this URL either, and only a running host can replace it.
                Err(error @ Error::Url(PeerError::BadUrl { .. })) => {
                    let own = self.engine.guard.host;
                    log::warn!("host {own} cannot dial host {host} at {url} any more: {error:?}");
                }
                // The host would count as removed, which ends the waits of removed members (H13).
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Records durably that a host was added with this URL, or removed.
    pub(crate) fn remember_host(&self, host: u32, url: Option<&str>) -> Result<(), Error> {
        let listed =
            self.listed.get().and_then(|listed| listed.get(&host)).map_or("", String::as_str);
        self.engine.guard.record.set_host(host, url, listed)
    }

    /// Refuses a host on which no new member can start.
    pub(super) fn check_target(&self, host: u32) -> Result<(), Error> {
        if self.engine.guard.record.is_lost(host) {
            return Err(Error::LostHost { host });
        }
        let is_known = host == self.engine.guard.host || self.engine.links.contains(host);
        if is_known { Ok(()) } else { Err(Error::UnknownHost { host }) }
    }

    pub(super) fn register_call(
        &self,
        call: impl FnMut(&Arc<Self>, Instant) -> bool + Send + 'static,
    ) {
        if let Some(calls) = &mut *self.calls.lock() {
            calls.push_back(Box::new(call));
        }
    }

    /// Polls the calls in progress. The lock is released meanwhile, because a caller's waker may call the host.
    pub(super) fn poll_calls(self: &Arc<Self>, now: Instant) {
        let due: Option<VecDeque<_>> = self.calls.lock().as_mut().map(|calls| {
            let count = calls.len().min(MAX_CALLS_PER_TICK);
            calls.drain(..count).collect()
        });
        let Some(mut due) = due else { return };

        let _delay = (!due.is_empty()).then(|| self.engine.links.delay_flush());
        due.retain_mut(|call| call(self, now));
        if let Some(calls) = &mut *self.calls.lock() {
            calls.append(&mut due);
        }
    }

    pub(super) fn check_running(&self) -> Result<(), Error> {
        let has_stopped = self.is_stopping.load(SeqCst) || self.engine.guard.failure().is_some();
        if has_stopped { Err(Error::Stopped) } else { Ok(()) }
    }

    /// Claims a group. Waits while another caller holds the claim, which lasts until that call returns.
    pub(super) fn claim(self: &Arc<Self>, id: u64) -> Result<Claim<M>, Error> {
        let mut claims = self.claims.lock();
        loop {
            self.check_running()?;
            let is_free = claims.insert(id);
            if is_free {
                return Ok(Claim { groups: Arc::clone(self), id });
            }
            self.claim_ended.wait(&mut claims);
        }
    }

    pub(super) fn try_claim(self: &Arc<Self>, id: u64) -> Option<Claim<M>> {
        let is_free = self.check_running().is_ok() && self.claims.lock().insert(id);
        is_free.then(|| Claim { groups: Arc::clone(self), id })
    }

    /// Runs `work` in a job with the group's claim. `work` is dropped if the group already has a queued job, or is
    /// claimed when the job runs.
    pub(super) fn in_job(self: &Arc<Self>, id: u64, work: impl FnOnce(&Claim<M>) + Send + 'static) {
        self.in_unclaimed_job(id, move |groups| {
            if let Some(claim) = groups.try_claim(id) {
                work(&claim);
            }
        });
    }

    /// Like [`in_job`](Self::in_job), for work that takes its own claims.
    pub(super) fn in_unclaimed_job(
        self: &Arc<Self>,
        id: u64,
        work: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) {
        if self.with_job.lock().insert(id) {
            let groups = Arc::clone(self);
            self.engine.jobs.long.push(Box::new(move || {
                let _scope = groups.engine.log_scope(id).enter();
                groups.with_job.lock().remove(&id);
                work(&groups);
            }));
        }
    }

    /// Replaces or removes the entry of a claimed group.
    pub(super) fn set(&self, id: u64, entry: Option<Entry<Output<M>>>) {
        let mut table = self.table.write();
        let before = match entry {
            Some(entry) => table.insert(id, entry),
            None => table.remove(&id),
        };
        drop(table);
        if let Some(Entry { state: State::Started { node, .. }, .. }) = &before {
            self.engine.meters.retire(node);
        }
        drop(before); // may drop a state machine
    }

    pub(crate) fn node(&self, group: u64) -> Result<NodeHandle<Output<M>>, Error> {
        if self.is_leaving(group) {
            return self.check_running().and(Err(Error::Removed { group }));
        }
        self.started_node(group)
    }

    /// Like [`node`](Self::node), but also finds a member that is leaving.
    pub(super) fn started_node(&self, group: u64) -> Result<NodeHandle<Output<M>>, Error> {
        self.check_running()?;
        match self.table.read().get(&group).map(|entry| &entry.state) {
            Some(State::Started { node, .. }) => Ok(node.clone()),
            Some(State::Down(error)) => Err(Error::Down { group, source: Arc::clone(error) }),
            Some(State::Removing(_)) => Err(Error::Removed { group }),
            None => Err(Error::NotFound { group }),
        }
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        let table = self.table.read();
        let kept = table.values().filter(|entry| !entry.is_removing());
        kept.map(|entry| entry.group.id).filter(|id| !self.is_leaving(*id)).collect()
    }

    pub(crate) fn removals(&self) -> usize {
        let table = self.table.read();
        table
            .values()
            .filter(|entry| entry.is_removing() || self.is_leaving(entry.group.id))
            .count()
    }

    pub(crate) fn status(&self, group: u64) -> Result<GroupStatus, Error> {
        let table = self.table.read();
        let entry = table
            .get(&group)
            .ok_or_else(|| self.check_running().err().unwrap_or(Error::NotFound { group }))?;
        if self.is_leaving(group) {
            return Err(Error::Removed { group });
        }

        match &entry.state {
            State::Started { node, replica, .. } => Ok(GroupStatus {
                group: entry.group.into(),
                is_asleep: replica.is_asleep(),
                vitals: node.vitals(),
                missing: missing_voters(node, replica),
                stats: node.stats(),
                memory: replica.memory(),
                log_bytes: replica.log_bytes(),
                end: node.end(),
            }),
            State::Down(error) => Err(Error::Down { group, source: Arc::clone(error) }),
            State::Removing(_) => Err(Error::Removed { group }),
        }
    }

    pub(super) fn replica(&self, group: u64) -> Option<Arc<Replica>> {
        match &self.table.read().get(&group)?.state {
            State::Started { replica, .. } => Some(Arc::clone(replica)),
            State::Down(_) | State::Removing(_) => None,
        }
    }

    /// A member that was started. It may have ended since, or be leaving.
    pub(super) fn started_member(
        &self,
        group: u64,
    ) -> Option<(NodeHandle<Output<M>>, Arc<Replica>)> {
        self.table.read().get(&group)?.started()
    }

    /// The groups that were started.
    pub(super) fn started(&self) -> Vec<(NodeHandle<Output<M>>, Arc<Replica>)> {
        self.table.read().values().filter_map(Entry::started).collect()
    }

    /// Refuses further changes, and asks all nodes to stop. With `wait`, blocks until they stop or time out.
    pub(crate) fn stop_nodes(&self, wait: bool) {
        let was_stopping = self.is_stopping.swap(true, SeqCst);
        if was_stopping && !wait {
            return;
        }
        drop(self.claims.lock()); // a caller of `claim` has now seen the flag, or waits on the condvar
        self.claim_ended.notify_all();

        let periodic_work = self.periodic_work.lock().take();
        let calls = self.calls.lock().take();
        drop((periodic_work, calls)); // answers the callers that wait
        self.rescues.abandon();

        let started = self.started().into_iter();
        let stopping: Vec<_> =
            started.map(|(node, _)| node.request_shutdown(Duration::ZERO)).collect();
        if wait {
            for shutdown in stopping {
                _ = shutdown.wait();
            }
        }
    }

    /// Stops all work, and drops all nodes without waiting for them.
    pub(crate) fn clear(&self) {
        self.is_stopping.store(true, SeqCst);
        self.engine.stop();
        let table = std::mem::take(&mut *self.table.write());
        drop(table);
    }
}
