//! Ends leases whose time is over, while this member leads.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use oarlock_kv::Refusal;
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, sleep},
};

use super::checkpoints::write_checkpoints;
use crate::{error::Error, node::Backend};

/// The interval of checks for expired leases. A lease ends late by at most this time, plus the time to commit its
/// revocation.
const TICK: Duration = Duration::from_millis(50);
/// If a check takes longer than this, renewals may have been held up, too.
const STALL: Duration = Duration::from_millis(300);
/// After a stall, renewals get as long as it took to arrive, but within these bounds. Go's client repeats a renewal
/// after half a second, and the member that passes it on may apply the same entry more slowly.
const MIN_GRACE: Duration = Duration::from_secs(1);
const MAX_GRACE: Duration = Duration::from_secs(10);
/// The number of leases that one task revokes. The task is woken a few times for the batch, not for each lease.
const REVOCATION_BATCH: usize = 1000;
/// Revocations under way at once: enough for 100,000 leases to end within a second, and few beside the 16,384 proposals
/// that the node takes, so that clients' writes pass between them.
const MAX_IN_FLIGHT: usize = 4000;
/// How long to wait after entries that could not be proposed.
pub(super) const PAUSE: Duration = Duration::from_millis(100);
/// How much longer a lease lasts whose revocation is refused because of the alarm `CORRUPT`.
const PUT_OFF: Duration = Duration::from_secs(5);

/// Revokes leases when their time is over, each by an entry of its own, and writes their checkpoints in entries of
/// at most `max_entry_bytes`. Does not end.
pub(crate) async fn revoke_when_due(backend: impl Backend, max_entry_bytes: usize) {
    let (sender, horizon) = watch::channel(Duration::ZERO);
    tokio::join!(
        advance_horizon(&backend, sender),
        revoke_up_to(&backend, horizon),
        write_checkpoints(&backend, max_entry_bytes)
    );
}

/// Publishes, at each tick, a time up to which renewals had their chance (T7). A renewal waits until this member has
/// applied what was committed, and so do the renewals behind it on its stream.
async fn advance_horizon(backend: &impl Backend, horizon: watch::Sender<Duration>) {
    let mut grace_ends = Instant::now();
    // The first time that was held back, and since when.
    let mut deferred = None;
    loop {
        let begun = Instant::now();
        sleep(TICK).await;

        let now = backend.leases().now();
        let committed = backend.vitals().committed;
        while leads(backend).is_some() && backend.vitals().applied < committed {
            sleep(TICK / 5).await;
        }

        let took = begun.elapsed();
        if took > STALL && leads(backend).is_some() {
            grace_ends = grace_ends.max(Instant::now() + took.clamp(MIN_GRACE, MAX_GRACE));
        }

        let (first, since) = *deferred.get_or_insert((now, Instant::now()));
        let is_calm = Instant::now() >= grace_ends || leads(backend).is_none();
        // Leases end also if one stall follows the other.
        if is_calm || since.elapsed() > MAX_GRACE {
            horizon.send_replace(if is_calm { now } else { first });
            deferred = None;
        }
    }
}

async fn revoke_up_to(backend: &impl Backend, mut horizon: watch::Receiver<Duration>) {
    let slots = Arc::new(Semaphore::new(MAX_IN_FLIGHT / REVOCATION_BATCH));
    while horizon.changed().await.is_ok() {
        let Some(term) = leads(backend) else {
            backend.leases().close_before(backend.vitals().term);
            continue;
        };
        if !backend.leases().has_begun(term) {
            // Resolves once the first entry of the term is applied. The time of each lease counts from then on (T2).
            if let Ok(term) = backend.confirm_leadership().await {
                backend.leases().begin(term, backend.kv());
            }
            continue;
        }

        while let Ok(slot) = Arc::clone(&slots).acquire_owned().await
            && leads(backend) == Some(term)
            && let until = { *horizon.borrow() }
            && let due = backend.leases().next_due(term, until, REVOCATION_BATCH)
            && !due.is_empty()
        {
            let backend = backend.clone();
            tokio::spawn(async move {
                revoke(&backend, term, due).await;
                drop(slot);
            });
        }
    }
}

/// The term in which this member leads.
pub(super) fn leads(backend: &impl Backend) -> Option<u64> {
    let vitals = backend.vitals();
    vitals.is_leader().then_some(vitals.term)
}

/// Proposes the entry of each lease that is `due`, until the log has taken it or the term is over. The next leader then
/// decides anew.
async fn revoke(backend: &impl Backend, term: u64, mut due: Vec<(i64, Bytes)>) {
    while !due.is_empty() {
        // All are proposed before the first is waited for, so they share writes to the log.
        let outcomes: Vec<_> =
            due.iter().map(|(_, entry)| backend.propose_in_term(term, entry.clone())).collect();

        let mut refused = Vec::new();
        for ((id, entry), outcome) in due.into_iter().zip(outcomes) {
            match outcome.await {
                Ok(_) | Err(Error::Rejected(Refusal::LeaseNotFound)) => {}
                Err(Error::Rejected(Refusal::Corrupt)) => {
                    backend.leases().put_off(term, id, PUT_OFF);
                }
                Err(_) if leads(backend) != Some(term) => {}
                Err(error) => {
                    log::debug!(
                        target: "oarlock_server::leases::expiry",
                        "cannot end lease {id:x} yet: {error}"
                    );
                    refused.push((id, entry));
                    continue;
                }
            }
            backend.leases().revoked(term, id);
        }

        if !refused.is_empty() {
            sleep(PAUSE).await;
        }
        due = refused;
        // Only a lease that is still over is tried again. A retry could otherwise end a new lease with its id (T4).
        due.retain(|(id, _)| {
            let is_over = backend.leases().is_over(term, *id);
            if !is_over {
                backend.leases().revoked(term, *id); // its owner has revoked it
            }
            is_over
        });
    }
}
