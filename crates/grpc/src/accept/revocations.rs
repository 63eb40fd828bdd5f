//! Tells a connection when its client's certificate is revoked (C12).

use std::{future::pending, sync::Arc, time::Duration};

use oarlock_tls::{RevocationCheck, Tls};
use tokio::{runtime::Handle, sync::watch, time::sleep};
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::{JobError, run_job};

/// How often the files are read.
const INTERVAL: Duration = Duration::from_secs(1);

/// Reads the files again if that is due. A disk may take long, so this thread does it only if no other can be started.
pub(super) async fn refresh(tls: &Tls) {
    if tls.is_fresh() {
        return;
    }

    let files = tls.clone();
    if let Err(JobError::NoThread(_)) = run_job(move || files.refresh()).await {
        tls.refresh();
    }
}

/// Reads the files of a port also while no client connects. Each change of the channel means that they have changed.
/// The task ends with its last receiver, or at once if there is no revocation list.
pub(crate) fn watch_files(tls: Tls, workers: &Handle) -> watch::Receiver<()> {
    let (changed, changes) = watch::channel(());
    if tls.revocation_check().is_none() {
        return changes;
    }

    let mut in_use = tls.acceptor();
    workers.spawn(async move {
        while !changed.is_closed() {
            sleep(INTERVAL).await;
            refresh(&tls).await;

            let before = std::mem::replace(&mut in_use, tls.acceptor());
            if !Arc::ptr_eq(&before, &in_use) {
                changed.send_replace(());
            }
        }
    });
    changes
}

/// The certificates of one client, as long as it is connected.
#[derive(Debug)]
pub(crate) struct Revocable {
    pub(super) check: RevocationCheck,
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) changes: watch::Receiver<()>,
}

/// Resolves when a revocation list names the `client`.
pub(crate) async fn revoked(client: Option<Box<Revocable>>) {
    let Some(mut client) = client else { return pending().await };
    while !client.check.is_revoked(&client.chain) {
        if client.changes.changed().await.is_err() {
            return pending().await;
        }
    }
}
