//! The state that all groups of a host share, and the steps that run them. Threads and simulations make the same calls.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use oarlock_grouplog::GroupLog;
use oarlock_raftnode::hosted::{Job, LogScope, Work};
use oarlock_raftnode::membership::is_unspecified;

use crate::guard::Guard;
use crate::meters::Meters;
use crate::peers::{Links, Router};
use crate::queue::{Jobs, Queue};
use crate::run::{Replica, Scheduler, Watchdog, batch_wakes};
use crate::{Error, log};

/// The maximum number of passes whose messages share bundles. A worker that finds the queue empty sends at once.
pub(crate) const PASSES_PER_TURN: usize = 64;
/// No further group is added to a round that has written this many bytes.
const ROUND_BYTES: u64 = 1 << 20;

pub(crate) struct Engine {
    pub(crate) guard: Arc<Guard>,
    pub(crate) log: GroupLog,
    pub(crate) scheduler: Arc<Scheduler>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) links: Arc<Links>,
    pub(crate) router: Arc<Router>,
    pub(crate) watchdog: Watchdog,
    pub(crate) passes: AtomicU64,
    pub(crate) syncs: AtomicU64,
    pub(crate) meters: Meters,
}

/// One group commit: the groups that have appended to the log, and wait for the shared sync.
#[derive(Default)]
pub(crate) struct Round {
    replicas: Vec<Arc<Replica>>,
    needs_sync: bool,
}

impl Engine {
    /// Returns a log scope that tags log lines with this host's id, and with the group id unless that is 0.
    pub(crate) fn log_scope(&self, group: u64) -> LogScope {
        LogScope::new(self.guard.host.into(), group)
    }

    /// Lists another host, or replaces its URL.
    pub(crate) fn add_host(&self, host: u32, url: &str) -> Result<(), Error> {
        let is_new = self.guard.handshakes.lock().add(host); // before its first handshake
        self.links.add(host, url).inspect_err(|_| {
            if is_new {
                self.guard.forget(host);
            }
        })?;
        warn_if_unspecified(host, url);
        Ok(())
    }

    /// Runs some passes, and sends their messages together. Returns whether any pass ran.
    pub(crate) fn pass(&self) -> bool {
        let mut passes = 0;
        let _turn = self.watchdog.enter();
        let _delay = self.links.delay_flush();
        batch_wakes(&mut || {
            let replicas = std::iter::from_fn(|| self.scheduler.queue(Work::Pass).pop());
            passes = replicas.take(PASSES_PER_TURN).map(|replica| replica.pass()).count();
        });
        self.passes.fetch_add(passes as u64, Relaxed);
        passes > 0
    }

    /// Appends the batches of the waiting groups, and adds these groups to the round. Returns whether it added any.
    pub(crate) fn write(&self, round: &mut Round) -> bool {
        let before = round.replicas.len();
        let mut bytes = 0;
        while bytes < ROUND_BYTES
            && let Some(replica) = self.scheduler.queue(Work::Write).pop()
        {
            if round.replicas.is_empty() {
                self.scheduler.rounds.begin((self.scheduler.clock)());
            }
            let (written, needs_sync) = replica.write();
            bytes += written;
            round.needs_sync |= needs_sync;
            round.replicas.push(replica);
        }
        round.replicas.len() > before
    }

    /// Ends a round with one sync. Each node then syncs its own log, which has nothing left to sync, so that no
    /// acknowledgement relies on the host's sync alone (H3). Returns whether the round had a group.
    pub(crate) fn sync(&self, round: &mut Round) -> bool {
        let needs_sync = std::mem::take(&mut round.needs_sync);
        if needs_sync {
            self.syncs.fetch_add(1, Relaxed);
            if let Err(error) = self.meters.time_sync(|| self.log.sync()) {
                self.guard.fail(error.into());
            }
        }

        let has_any = !round.replicas.is_empty();
        let delay = self.links.delay_flush(); // the acknowledgements of a round share bundles
        batch_wakes(&mut || {
            for replica in round.replicas.drain(..) {
                replica.sync();
            }
        });
        drop(delay);

        self.scheduler.rounds.end((self.scheduler.clock)(), needs_sync);
        has_any
    }

    /// Runs the first waiting state machine that `may_run` allows. Returns whether one ran.
    pub(crate) fn apply(&self, may_run: impl Fn(u64) -> bool) -> bool {
        let replica =
            self.scheduler.queue(Work::Apply).pop_first(|replica| may_run(replica.group.id));
        let Some(replica) = replica else { return false };
        replica.apply();
        true
    }

    /// Stops all work, and drops the queued work. The transport stops before the log is closed.
    pub(crate) fn stop(&self) {
        self.guard.stop();
        self.links.stop();
        self.scheduler.close();
        self.jobs.short.close();
        self.jobs.long.close();
        let endpoints = std::mem::take(&mut *self.router.endpoints.write());
        drop(endpoints);
    }
}

pub(crate) fn warn_if_unspecified(host: u32, url: &str) {
    if is_unspecified(url) {
        log::warn!(
            "host {host} is listed at {url}, which other machines cannot dial: list an address by which they reach \
             it, and give this one to `HostBuilder::listen`"
        );
    }
}

/// Runs the next job of a queue. Returns `false` if the queue is empty.
pub(crate) fn run_job(queue: &Queue<Job>) -> bool {
    let Some(job) = queue.pop() else { return false };
    if catch_unwind(AssertUnwindSafe(job)).is_err() {
        log::error!("a background job of a host has panicked");
    }
    true
}
