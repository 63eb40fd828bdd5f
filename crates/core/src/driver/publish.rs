//! The attributes that this member wants the cluster to have.

use oarlock_membership::Member;
use oarlock_wire::AttributeUpdate;

use crate::core::Core;

/// The attributes of a member, beside the id of its data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attributes {
    /// The name that member lists show.
    pub name: String,
    /// The URLs at which the member serves clients.
    pub client_urls: Vec<String>,
}

impl Attributes {
    /// The update that publishes these attributes, with `directory_id` as the id of the data directory.
    pub fn update(self, member: u64, directory_id: u64) -> AttributeUpdate {
        let Self { name, client_urls } = self;
        AttributeUpdate::Publish { member, name, client_urls, directory_id }
    }

    /// The update that `member` still has to publish: `wanted`, or else its known attributes, with the id of its data
    /// directory. `None` if the applied cluster already has these values.
    pub fn unpublished(
        wanted: Option<Self>,
        member: &Member,
        directory_id: u64,
        core: &Core,
    ) -> Option<AttributeUpdate> {
        let wanted = wanted.unwrap_or_else(|| Self::known(member));
        let has_directory = core.directory_ids().get(&member.id) == Some(&directory_id);
        let is_known = member.name == wanted.name && member.client_urls == wanted.client_urls;
        (!has_directory || !is_known).then(|| wanted.update(member.id, directory_id))
    }

    /// The known attributes of a member whose owner publishes none. A member without a name gets its id as the name,
    /// because the name shows others that it has run ([`Member::is_started`]).
    fn known(member: &Member) -> Self {
        let name = &member.name;
        let name = if name.is_empty() { format!("{:x}", member.id) } else { name.clone() };
        Self { name, client_urls: member.client_urls.clone() }
    }
}
