//! The URLs at which a member is dialled while the log may have outdated ones (M8).

use std::sync::Arc;

use oarlock_membership::{Member, same_url};

/// What [`NodeBuilder::moved_members`](crate::NodeBuilder::moved_members) was given.
#[derive(Clone)]
pub(crate) struct UrlOverrides(pub(crate) Arc<NewUrls>);

type NewUrls = dyn Fn(&Member) -> Vec<String> + Send + Sync;

impl Default for UrlOverrides {
    fn default() -> Self {
        Self(Arc::new(|_| Vec::new()))
    }
}

impl std::fmt::Debug for UrlOverrides {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("UrlOverrides").finish_non_exhaustive()
    }
}

impl UrlOverrides {
    /// The URLs to which a member has moved; empty if it has not.
    pub(crate) fn new_urls(&self, member: &Member) -> Vec<String> {
        self.0(member)
    }

    /// A member's new URLs, followed by those in the log. The latter are kept, because the overrides may be older than
    /// the log.
    pub(crate) fn urls_to_dial(&self, member: &Member) -> Vec<String> {
        let new = self.new_urls(member);
        let listed =
            member.peer_urls.iter().filter(|url| !new.iter().any(|new| same_url(new, url)));
        new.iter().chain(listed).cloned().collect()
    }
}
