//! Keeps a member that has just started from serving a state whose users may be out of date (U10).
//!
//! As in etcd, it waits for a leader. With `--strict-auth-check=false`, a restarted member may trust its own log.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::SetOnce,
    time::{Instant, sleep},
};

use crate::{node::Backend, users::Tokens};

/// The pause between two looks at the node, and between two attempts to reach the leader.
const POLL: Duration = Duration::from_millis(5);

/// How long a member may be behind before the log says why it serves no reads.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// Sets `caught_up` once this member may answer from its own state. Call it when the node has started. If `is_strict`,
/// only a leader can confirm the state.
pub(crate) fn follow<B: Backend>(
    backend: B,
    caught_up: Arc<SetOnce<()>>,
    is_strict: bool,
    election_timeout: Duration,
) -> impl Future<Output = ()> {
    let replay_end = backend.vitals().committed;
    async move {
        tokio::select! {
            () = confirmed(&backend) => {}
            () = trusted(&backend, replay_end, election_timeout), if !is_strict => {}
            () = warn_if_long() => {}
        }
        let _ = caught_up.set(()); // nothing else sets it
    }
}

/// Tells `tokens` when a leader has confirmed that later logins are new (U7).
pub(crate) async fn admit_all_logins(backend: impl Backend, tokens: Tokens) {
    confirmed(&backend).await;
    tokens.end_catch_up();
}

/// Never resolves.
async fn warn_if_long() {
    sleep(WARN_AFTER).await;
    log::warn!(
        target: "oarlock_server::api::users",
        "this member serves no reads, watches or backups until it has caught up with a leader, because its users and \
         rights may be out of date"
    );
    std::future::pending::<()>().await;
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
    let id = backend.vitals().member_id;
    let cluster = backend.cluster();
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
        if users.is_enabled() {
            return;
        }
        if is_alone && users.users().next().is_none() {
            return log::info!(
                target: "oarlock_server::api::users",
                "no leader is known, so this member answers serializable reads from its own data, in which \
                 authentication is off; without --strict-auth-check=false it would wait for a leader"
            );
        }
        sleep(election_timeout / 16).await;
    }
}
