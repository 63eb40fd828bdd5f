//! Keeps a member that has always been alone from serving beside another history of its list (M25).

use bytes::Bytes;
use oarlock_core::bootstrap::Recovered;
use oarlock_core::util::ids::random_id;
use oarlock_logstore::{LogStore, WalStore};
use oarlock_membership::Cluster;

use super::log_end::LogEnd;
use super::peers::StartingMember;
use super::{SetupError, waits};
use crate::rounds::{Evidence, Next, Peer};
use crate::survey::DEFAULT_TIMEOUT;

impl StartingMember<'_> {
    /// Asks the listed members once. It answers them meanwhile, so that of two members which start together, at least
    /// one sees the other.
    pub(super) async fn check_alone(
        &self,
        own: &Recovered,
        log: &WalStore,
    ) -> Result<(), SetupError> {
        let mut directory_ids = own.known_directory_ids();
        directory_ids.insert(own.id, own.directory_id);
        let history = own.history().history;
        let ours = &own.cluster.clone().with_directory_ids(directory_ids).with_history(history);
        let mut rounds = self.rounds(DEFAULT_TIMEOUT).planning(own.id, ours);

        let nonce = Some(random_id());
        let commit = own.hard_state.commit;
        if let Some(mut end) = LogEnd::of(ours.id(), own.id, &*log.reader(), commit) {
            end.directory_id = Some(own.directory_id);
            end.nonce = nonce; // the list may have this member's address under another name
            rounds.log = Some((Bytes::new(), end.responder(log.reader(), commit)));
        }

        let decide = async |evidence: Evidence, _: &mut _| {
            let is_self =
                |peer: &&Peer| LogEnd::told_by(peer).is_some_and(|end| end.nonce == nonce);
            let others = evidence.peers.iter().filter(|peer| !is_self(peer));
            let rivals = others.filter(|peer| has_other_history(peer, own.id, ours));
            let urls: Vec<_> = rivals.map(|peer| peer.url.clone()).collect();
            if !urls.is_empty() {
                return Err(SetupError::AloneBesideOther { urls });
            }
            Ok(if evidence.is_peer_busy { Next::Listen } else { Next::Done(()) })
        };
        rounds.run(decide).await
    }
}

/// Whether the peer has data that is not of `ours`. Machines with default settings, and clones of a disk, all have the
/// same ids, so a second process with this member's `id` counts too.
fn has_other_history(peer: &Peer, id: u64, ours: &Cluster) -> bool {
    let is_namesake = LogEnd::told_by(peer).is_some_and(|end| end.member == id);
    let theirs = waits::cluster_of(peer);
    is_namesake
        || theirs.is_some_and(|theirs| waits::differ(&theirs, ours) || theirs.is_removed(id))
}
