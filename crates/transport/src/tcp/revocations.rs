//! Ends the connections of a peer whose certificate is revoked (C12).

use std::io;
use std::net::Shutdown;
use std::sync::Arc;
use std::time::Duration;

use super::shared::TransportState;
use super::wire::Secure;
use crate::log;

/// How often the files are read.
const INTERVAL: Duration = Duration::from_secs(1);

/// Starts the thread that watches the revocation list, if there is one. No connection waits for its disk.
pub(super) fn watch(shared: &Arc<TransportState>) -> io::Result<()> {
    let tls = shared.options.tls.clone();
    let Some(tls) = tls.filter(|tls| tls.revocation_check().is_some()) else { return Ok(()) };

    let state = Arc::clone(shared);
    shared.threads.spawn_lasting("oarlock-revoked".into(), move || {
        while !state.threads.sleep(INTERVAL) {
            tls.refresh();
            close_revoked(&state);
        }
    })
}

fn close_revoked(shared: &TransportState) {
    let mut streams = shared.sockets.all();
    streams.extend(shared.peers.lock().values().flat_map(|peer| peer.snapshot_sockets.all()));
    streams.retain(|stream| stream.secure().is_some_and(Secure::is_revoked));

    if !streams.is_empty() {
        log::warn!("closing {} connections of peers whose certificates are revoked", streams.len());
    }
    for stream in streams {
        let _ = stream.shutdown(Shutdown::Both); // an error means that it has ended already
    }
}
