//! Publishes this member's attributes until the cluster has them (M1).

use std::time::{Duration, Instant};

use oarlock_membership::{Member, ProposalId};
use parking_lot::Mutex;

use super::node::Node;
use crate::core::Core;
use crate::hex::Hex;
use crate::proposal::{AttributeUpdate, Payload};
use crate::wire::{Forward, ForwardKind};

/// How long the node waits for its owner to publish, after a start without attributes and after each call of `publish`.
const GRACE: Duration = Duration::from_secs(1);
/// The pause between two comparisons of the cluster's record with this member's attributes.
const LOOK: Duration = Duration::from_secs(1);

/// The attributes of a member, beside the birth id of its data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Attributes {
    pub(crate) name: String,
    pub(crate) client_urls: Vec<String>,
}

impl Attributes {
    pub(super) fn update(self, member: u64, birth: u64) -> AttributeUpdate {
        let Self { name, client_urls } = self;
        AttributeUpdate::Publish { member, name, client_urls, birth }
    }

    /// What `member` still has to publish: `wanted`, or else its known attributes, with the birth id of its data directory.
    /// `None` if the applied cluster shows all of that.
    pub(crate) fn unpublished(
        wanted: Option<Self>,
        member: &Member,
        birth: u64,
        core: &Core,
    ) -> Option<AttributeUpdate> {
        let wanted = wanted.unwrap_or_else(|| Self::known(member));
        let born = core.births().get(&member.id) == Some(&birth);
        let is_known = member.name == wanted.name && member.client_urls == wanted.client_urls;
        (!born || !is_known).then(|| wanted.update(member.id, birth))
    }

    /// The known attributes of a member whose owner publishes none. A member without a name gets its id as the name,
    /// because the name shows others that it has run ([`Member::is_started`]).
    fn known(member: &Member) -> Self {
        let name = &member.name;
        let name = if name.is_empty() { format!("{:x}", member.id) } else { name.clone() };
        Self { name, client_urls: member.client_urls.clone() }
    }
}

/// The attributes that the owner wants to publish, and when the node begins to compare them.
#[derive(Debug)]
pub(crate) struct Wanted(Mutex<(Option<Attributes>, Instant)>);

impl Wanted {
    pub(super) fn new(attributes: Option<Attributes>) -> Self {
        let grace = if attributes.is_some() { Duration::ZERO } else { GRACE };
        Self(Mutex::new((attributes, Instant::now() + grace)))
    }

    pub(super) fn want(&self, attributes: Attributes) {
        *self.0.lock() = (Some(attributes), Instant::now() + GRACE);
    }
}

/// The node thread's attempts to publish.
#[derive(Debug)]
pub(super) struct Publisher {
    due: Instant,
    last: Vec<ProposalId>,
    /// The commit index when a leader was first known. Entries up to there may contain this member's attributes.
    replay: Option<u64>,
}

impl Publisher {
    pub(super) const fn new(now: Instant) -> Self {
        Self { due: now, last: Vec::new(), replay: None }
    }
}

impl Node {
    /// The profile that the owner wants, if the cluster has another one and its level allows profiles.
    fn unpublished_profile(&self) -> Option<AttributeUpdate> {
        let (member, profile) = (self.shared.id, self.shared.profile.lock().clone()?);
        let is_due = self.has_request_level() && *self.core.cluster().profile(member) != profile;
        is_due.then_some(AttributeUpdate::Profile { member, profile })
    }

    /// Publishes this member's attributes, and the birth id of its directory, if the applied cluster has others.
    pub(super) fn publish_attributes(&mut self, now: Instant) {
        if now < self.publisher.due || self.leaving.is_some() || !self.core.is_driven() {
            return;
        }
        let vitals = self.core.vitals();
        if vitals.leader == 0
            || self.core.applied() < *self.publisher.replay.get_or_insert(vitals.commit)
        {
            return;
        }
        let Some(member) = self.core.cluster().member(self.shared.id) else { return };
        let (wanted, from) = self.shared.attributes.0.lock().clone();
        if now < from {
            return;
        }
        self.publisher.due = now + LOOK;
        let update = Attributes::unpublished(wanted, member, self.shared.birth, &self.core);
        let updates: Vec<_> = self.unpublished_profile().into_iter().chain(update).collect();
        if updates.is_empty() {
            return;
        }
        log::info!(
            "member {} publishes its name and the birth id of its data",
            Hex(self.shared.id)
        );
        let earlier = std::mem::take(&mut self.publisher.last);
        let _ = self.core.cancel(&earlier); // the new proposals replace them, whether they take effect or not
        self.publisher.due = now + 2 * self.shared.config.election_timeout().max(LOOK);
        for update in updates {
            let id = self.shared.next_id();
            self.publisher.last.push(id);
            let data = Payload::Attributes { id, update }.encode();
            self.core.handle_propose([Forward { id, kind: ForwardKind::Normal, data, term: 0 }]);
        }
    }
}
