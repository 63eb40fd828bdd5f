//! Reports that the configured peer URLs differ from those that the cluster lists for this member (M8).

use std::time::Instant;

use oarlock_membership::same_urls;

use super::Node;

impl Node {
    /// Compares the URLs once. An update may have been committed while this member was down, so a follower has an
    /// election timeout to catch up. It does not wait for a leader: after a move of all members there is none.
    pub(super) fn compare_own_urls(&mut self, now: Instant) {
        if self.publisher.has_compared_urls || self.shared.configured_urls.is_empty() {
            return;
        }

        let is_due = self.last_published.leads_in().is_some()
            || now.saturating_duration_since(self.started) >= self.shared.config.election_timeout();
        if !is_due || self.core.applied() < self.core.vitals().commit {
            return;
        }

        let Some(listed) = self.core.cluster().member(self.shared.id) else { return };
        self.publisher.has_compared_urls = true;
        if !same_urls(&listed.peer_urls, &self.shared.configured_urls) {
            self.shared.observer.peer_urls_differ(listed, &self.shared.configured_urls);
        }
    }
}
