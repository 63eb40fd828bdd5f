//! Publishes this member's attributes and profile until the cluster has them (M1).

use std::time::{Duration, Instant};

use oarlock_core::driver::publish::Attributes;
use oarlock_core::util::hex::Hex;
use oarlock_membership::ProposalId;
use oarlock_wire::{AttributeUpdate, Forward, ForwardKind, Payload};

use super::Node;
use crate::log;

/// The pause between two comparisons of the cluster's record with this member's attributes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The node thread's attempts to publish.
#[derive(Debug)]
pub(super) struct Publisher {
    due: Instant,
    last: Vec<ProposalId>,
    /// The commit index when a leader was first known. Entries up to there may contain this member's attributes.
    replay: Option<u64>,
    /// Whether the configured peer URLs were compared with those that the cluster lists.
    pub(super) has_compared_urls: bool,
}

impl Publisher {
    pub(super) const fn new(now: Instant) -> Self {
        Self { due: now, last: Vec::new(), replay: None, has_compared_urls: false }
    }
}

impl Node {
    /// The profile that the owner wants, if the cluster has another one.
    fn unpublished_profile(&self) -> Option<AttributeUpdate> {
        let member = self.shared.id;
        let profile = self.shared.profile.lock().clone()?;
        let is_due = *self.core.cluster().profile(member) != profile;
        is_due.then_some(AttributeUpdate::Profile { member, profile })
    }

    /// The updates that this member still has to publish: its profile, attributes and data directory id.
    pub(super) fn unpublished(&self) -> Vec<AttributeUpdate> {
        let Some(member) = self.core.cluster().member(self.shared.id) else { return Vec::new() };
        let (wanted, _) = self.shared.attributes.get();
        let update = Attributes::unpublished(wanted, member, self.shared.directory_id, &self.core);
        self.unpublished_profile().into_iter().chain(update).collect()
    }

    /// Publishes this member's attributes and data directory id, if they differ from those in the applied cluster.
    pub(super) fn publish_attributes(&mut self, now: Instant) {
        if now < self.publisher.due
            || self.ending.hand_over_until.is_some()
            || !self.core.is_participating()
        {
            return;
        }

        let vitals = self.core.vitals();
        if vitals.leader == 0 {
            return;
        }
        let replay_end = *self.publisher.replay.get_or_insert(vitals.commit);
        if self.core.applied() < replay_end {
            return;
        }

        if self.core.cluster().member(self.shared.id).is_none() {
            return;
        }
        let (_, grace_end) = self.shared.attributes.get();
        if now < grace_end {
            return;
        }

        self.publisher.due = now + CHECK_INTERVAL;
        let updates = self.unpublished();
        if updates.is_empty() {
            return;
        }

        log::debug!("member {} publishes its attributes to the cluster", Hex(self.shared.id));
        let earlier = std::mem::take(&mut self.publisher.last);
        let _ = self.core.cancel(&earlier); // the new proposals replace them, whether they take effect or not
        self.publisher.due = now + 2 * self.shared.config.election_timeout().max(CHECK_INTERVAL);
        for update in updates {
            let id = self.shared.next_id();
            self.publisher.last.push(id);
            let data = Payload::Attributes { id, update }.encode();
            self.core.handle_propose([Forward { id, kind: ForwardKind::Normal, data, term: 0 }]);
        }
    }
}
