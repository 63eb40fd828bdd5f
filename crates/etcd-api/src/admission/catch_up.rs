//! Keeps a member that has just started from serving a state whose users may be out of date (U10).

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use crate::node::Backend;

/// The pause between two looks at the node, and between two attempts to reach the leader.
const POLL: Duration = Duration::from_millis(5);

/// How long a member may be behind before the log says why it serves no reads.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// Whether this member may answer from its own state, without asking the leader. It never goes back. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct CatchUp(Arc<State>);

#[derive(Debug, Default)]
struct State {
    is_done: AtomicBool,
    done: Notify,
}

impl CatchUp {
    pub(crate) fn is_done(&self) -> bool {
        self.0.is_done.load(Ordering::Acquire)
    }

    /// Resolves once [`is_done`](Self::is_done).
    pub(crate) async fn done(&self) {
        let notified = self.0.done.notified();
        if !self.is_done() {
            notified.await;
        }
    }

    pub(crate) fn finish(&self) {
        self.0.is_done.store(true, Ordering::Release);
        self.0.done.notify_waiters();
    }

    /// Follows the start of the member, and finishes once its state is new enough. Call it when the node has started.
    /// If `is_strict`, only a leader can confirm that.
    pub(crate) fn follow<B: Backend>(
        &self,
        backend: B,
        is_strict: bool,
        election_timeout: Duration,
    ) -> impl Future<Output = ()> + use<B> {
        let (this, replay_end) = (self.clone(), backend.vitals().committed);
        async move {
            let warn = async {
                sleep(WARN_AFTER).await;
                log::warn!(
                    target: "oarlock_server::api::users",
                    "this member serves no reads, watches or backups until it has caught up with a leader, because \
                     its users and rights may be out of date"
                );
                std::future::pending().await
            };
            tokio::select! {
                () = confirmed(&backend) => {}
                () = trusted(&backend, replay_end, election_timeout), if !is_strict => {}
                () = warn => {}
            }
            this.finish();
        }
    }
}

/// Resolves when the state has everything that was committed before the start, and so the member's own addition.
async fn confirmed(backend: &impl Backend) {
    while backend.read_index().await.is_err() {
        sleep(POLL).await;
    }
}

/// Resolves if a member that has served before may go on from its own log. If its users are enabled, they guard its
/// keys. If it has none and hears no leader, its keys were public when it stopped.
async fn trusted(backend: &impl Backend, replay_end: u64, election_timeout: Duration) {
    while backend.vitals().applied < replay_end {
        sleep(POLL).await;
    }
    // A member publishes its client URLs behind everything that was committed before its first start.
    let (id, cluster) = (backend.vitals().member_id, backend.cluster());
    if cluster.member(id).is_none_or(|own| own.client_urls.is_empty()) {
        return std::future::pending().await;
    }
    let mut last_leader = Instant::now();
    loop {
        let users = backend.kv().users();
        if backend.vitals().leader != 0 {
            last_leader = Instant::now();
        }
        let is_alone = last_leader.elapsed() >= election_timeout;
        if users.is_enabled() || is_alone && users.users().next().is_none() {
            return;
        }
        sleep(election_timeout / 16).await;
    }
}
