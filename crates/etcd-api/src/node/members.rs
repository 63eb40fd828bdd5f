//! The members as `/debug/raft/status` shows them, also without a leader.

use std::time::Instant;

use oarlock_membership::Cluster;
use oarlock_transport::Transport;
use serde::Serialize;

/// What this member knows of another one, or of itself.
#[derive(Serialize)]
pub(super) struct MemberStatus {
    name: String,
    /// Hexadecimal, as `etcdctl` takes it.
    id: String,
    is_self: bool,
    is_connected: bool,
    /// The time since it last answered; `None` if it has not since this member's start.
    last_contact_ms: Option<u128>,
    /// Why a connection to it last failed or ended, and the time since then.
    last_error: Option<String>,
    last_error_ms: Option<u128>,
}

pub(super) fn status(own: u64, cluster: &Cluster, transport: &dyn Transport) -> Vec<MemberStatus> {
    let mut peers = transport.stats().peers;
    let age = |at: Instant| at.elapsed().as_millis();

    let mut members = Vec::new();
    for member in cluster.members() {
        let peer = peers.remove(&member.id).unwrap_or_default();
        let (failed_at, last_error) = peer.last_error.unzip();
        members.push(MemberStatus {
            name: member.name.clone(),
            id: format!("{:x}", member.id),
            is_self: member.id == own,
            is_connected: member.id == own || transport.active_since(member.id).is_some(),
            last_contact_ms: peer.last_contact.map(age),
            last_error,
            last_error_ms: failed_at.map(age),
        });
    }
    members
}
