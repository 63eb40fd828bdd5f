//! Tries a peer's new URLs while its lanes go on sending at an old one (M8).
//!
//! An operator may record the new URLs of all members before any of them listens there. The old connections are then
//! all that holds the cluster together.

use std::sync::Arc;

use super::backoff::Backoff;
use super::peer::Peer;
use super::shared::TransportState;
use crate::Lane;

/// Starts the peer's probing thread, if a lane is connected at a former URL and no such thread runs.
pub(super) fn follow(shared: &Arc<TransportState>, peer: &Arc<Peer>) {
    let mut is_probed = peer.is_probed.lock();
    if *is_probed || peer.outdated_lane().is_none() {
        return;
    }

    let name = format!("oarlock-mov-{:x}", peer.id);
    let state = Arc::clone(shared);
    let moved = Arc::clone(peer);
    // Without the thread, the lanes stay at the old URL until their connections fail.
    *is_probed = shared.threads.spawn_lasting(name, move || run(&state, &moved)).is_ok();
}

fn run(shared: &TransportState, peer: &Peer) {
    let (first, longest) = shared.options.backoff;
    let mut backoff = Backoff::new(first, longest);
    while let Some(lane) = lane_to_probe(peer) {
        if shared.probe(peer, lane) {
            peer.close_outdated();
        }
        if shared.threads.sleep(backoff.pause()) {
            return;
        }
    }
}

/// After `None`, the next change of the URLs starts a new thread.
fn lane_to_probe(peer: &Peer) -> Option<Lane> {
    let mut is_probed = peer.is_probed.lock();
    let lane = peer.outdated_lane().filter(|_| !peer.is_removed());
    *is_probed = lane.is_some();
    lane
}
