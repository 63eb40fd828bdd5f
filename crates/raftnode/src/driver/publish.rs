//! The attributes that this member wants the cluster to have (M1).

use std::time::{Duration, Instant};

use oarlock_membership::Member;
use parking_lot::Mutex;

use crate::core::Core;
use crate::proposal::AttributeUpdate;

/// How long the node waits for its owner to publish, after a start without attributes and after each call of `publish`.
const GRACE: Duration = Duration::from_secs(1);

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

    /// What `member` still has to publish: `wanted`, or else its known attributes, with the birth id of its data
    /// directory. `None` if the applied cluster shows all of that.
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
pub(crate) struct DesiredAttributes(Mutex<(Option<Attributes>, Instant)>);

impl DesiredAttributes {
    pub(super) fn new(attributes: Option<Attributes>) -> Self {
        let grace = if attributes.is_some() { Duration::ZERO } else { GRACE };
        Self(Mutex::new((attributes, Instant::now() + grace)))
    }

    pub(super) fn get(&self) -> (Option<Attributes>, Instant) {
        self.0.lock().clone()
    }

    pub(super) fn want(&self, attributes: Attributes) {
        *self.0.lock() = (Some(attributes), Instant::now() + GRACE);
    }
}
