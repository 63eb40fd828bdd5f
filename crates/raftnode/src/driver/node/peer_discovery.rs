//! Asks the other members for peers while no leader is known; [`oarlock_core::driver::peer_discovery`] says when and
//! why.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_admission::ask_all;
use oarlock_admission::network::answer_timeout;
use oarlock_core::driver::peer_discovery::unknown_members;
use oarlock_membership::Cluster;
use oarlock_transport::{QUERY_MEMBERS, Transport};

use super::Node;
use crate::driver::inbox::input::Control;
use crate::driver::state::NodeState;

impl Node {
    /// Asks the other members for peers, on a new thread, while no leader is known.
    pub(super) fn discover_peers(&mut self, now: Instant) {
        let timeout = self.shared.config.election_timeout();
        let has_leader = self.core.vitals().leader != 0;
        let is_off = timeout.is_zero() || self.shared.is_hosted(); // a host knows where its peers are
        if is_off || !self.peer_discovery.poll_due(has_leader, timeout, now) {
            return;
        }

        let members = self.core.cluster().members().map(|member| member.id);
        let others: Vec<_> =
            members.filter_map(|id| Some((id, self.out.peers.urls(id)?.to_vec()))).collect();
        if others.is_empty() || !self.core.is_participating() {
            return;
        }

        let shared = Arc::clone(&self.shared);
        // If no thread can be started, the next round tries again.
        let thread = thread::Builder::new().name("oarlock-search".into());
        let _ = thread.spawn(move || ask_for_members(&shared, &others, timeout));
    }

    /// Dials the peers that only other members knew.
    pub(super) fn add_discovered_peers(&mut self, answers: &[Cluster]) {
        let own = self.shared.id;
        let removed = self.core.gone();
        let found = unknown_members(self.core.cluster().id(), answers, |id| {
            id == own || self.out.peers.contains(id) || removed.contains(&id)
        });
        if !found.is_empty() {
            let transport = Arc::clone(self.out.transport());
            self.out.peers.add(own, &*transport, found.into_iter());
        }
    }
}

/// Asks the `others` at their URLs, and reports their answers to the node.
fn ask_for_members(shared: &NodeState, others: &[(u64, Vec<String>)], election_timeout: Duration) {
    let Some(transport) = shared.transport.share() else { return };
    let timeout = answer_timeout(election_timeout);
    let answers = ask_all(others, |(id, urls)| {
        transport.query(*id, urls, QUERY_MEMBERS, Bytes::new(), timeout)
    });
    shared.inbox.control(Control::MemberLists(answers.into_iter().flatten().collect()));
}
