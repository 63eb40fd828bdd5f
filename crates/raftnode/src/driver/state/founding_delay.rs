//! The founding delay, for which a sole founder listens before its first election (M9).
//!
//! No member can have been added to its cluster yet. So a peer that dials it belongs to an earlier cluster, whose
//! member at this address has lost its directory.

use std::sync::atomic::{AtomicBool, Ordering};

use oarlock_core::Config;
use oarlock_core::bootstrap::{Recovered, Unwelcome};
use oarlock_transport::PeerInfo;
use oarlock_wire::Hello;

use super::NodeState;
use crate::driver::inbox::input::Control;

#[derive(Debug)]
pub(crate) struct FoundingDelay {
    is_listening: AtomicBool,
    /// A restored member replaces a cluster with another id, whose last members may still dial (M3).
    is_restored: bool,
}

impl FoundingDelay {
    pub(super) fn new(config: &Config, recovered: &Recovered) -> Self {
        // A sole founder on `NodeBuilder` may have had no survey. So its node listens at each start, until its log
        // shows an election.
        let is_due = !config.founding_delay.is_zero() && recovered.is_unelected_sole_founder();
        Self { is_listening: is_due.into(), is_restored: recovered.snapshot.is_some() }
    }

    pub(crate) fn is_listening(&self) -> bool {
        self.is_listening.load(Ordering::Relaxed)
    }

    pub(crate) fn end(&self) {
        self.is_listening.store(false, Ordering::Relaxed);
    }
}

impl NodeState {
    /// Ends a founder that still listens, because `peer` expects the member `expected` at its address.
    pub(crate) fn refuse_bootstrap(&self, peer: &PeerInfo, expected: u64) {
        if self.founding_delay.is_restored && peer.cluster != self.cluster().id() {
            return;
        }

        // A joiner that was started before its addition has no data. Any member that has some dials too.
        let hello = Hello::decode(peer.hello.clone()).unwrap_or_default();
        let is_early_joiner =
            hello.directory_id != 0 && hello.last_index == 0 && hello.receiver_directory_id == 0;
        if is_early_joiner && expected == self.id {
            return;
        }

        // A later start may find the peers silent.
        let is_remembered =
            expected == self.id && ![0, self.directory_id].contains(&hello.receiver_directory_id);
        if is_remembered && let Some(check) = self.membership_check() {
            check.mark_duplicate();
        }

        let reason = if expected == self.id {
            Unwelcome::AlreadyBootstrapped { id: self.id }
        } else {
            Unwelcome::dialled(peer.cluster, expected)
        };
        self.inbox.control(Control::Unwelcome(reason));
    }
}
