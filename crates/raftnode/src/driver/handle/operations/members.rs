//! Invites and removes members. Each step compares the members with its goal, so it can be repeated.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use oarlock_core::{ChangeMembersError, NodeEnd, ReadError};
use oarlock_membership::{Change, ChangeError, Cluster, Member};

use super::{Operation, OperationError};
use crate::driver::unix_seconds;

const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// How long one attempt waits for a majority, and how long connections may take after a start.
const WAIT_TIMEOUT: Duration = Duration::from_secs(2);

impl<R: Send + 'static> Operation<R> {
    pub(super) fn invite(&self, url: &str) -> Result<(), OperationError> {
        let begun = Instant::now();
        self.retry(|| self.try_invite(url, begun))
    }

    pub(super) fn remove(&self, url: String) -> Result<(), OperationError> {
        let cluster = self.retry(|| self.current_members())?;
        let member = cluster.member_by_peer_url(&url).ok_or(OperationError::NoMember { url })?;
        self.remove_id(member.id)
    }

    pub(super) fn remove_id(&self, id: u64) -> Result<(), OperationError> {
        let connected_by = Instant::now() + WAIT_TIMEOUT;
        let removed = self.retry(|| self.try_remove(id, connected_by));
        let has_left = id == self.node.id() && matches!(self.node.end(), Some(NodeEnd::Removed));
        if has_left { Ok(()) } else { removed }
    }

    fn try_invite(&self, url: &str, begun: Instant) -> Result<(), OperationError> {
        // After a restart, there may be no leader before the invited member runs.
        if self.node.leader() == 0 {
            let known = self.members_without_leader(begun);
            let is_listed = known.is_some_and(|cluster| cluster.member_by_peer_url(url).is_some());
            return if is_listed { Ok(()) } else { Err(ReadError::NoLeader.into()) };
        }

        let cluster = self.current_members()?;
        if cluster.member_by_peer_url(url).is_some() {
            return Ok(());
        }

        self.node.add_voter(cluster.new_member([url], unix_seconds())).wait()?;
        Ok(())
    }

    /// Removes a member once a majority of the others is connected, for which it waits until `connected_by`.
    fn try_remove(&self, id: u64, connected_by: Instant) -> Result<(), OperationError> {
        let handle = &self.node;
        loop {
            let cluster = self.current_members()?;
            if cluster.is_removed(id) {
                return Ok(());
            }

            let links = handle.status().links;
            let change = Change::Remove(id);
            cluster.validate(&change).map_err(ChangeMembersError::from)?;
            let readiness = cluster.ready_to_remove(id, |member: &Member| {
                let mut connected = links.iter().filter(|link| link.connected_ms.is_some());
                member.id == handle.id() || connected.any(|link| link.id == member.id)
            });

            match readiness {
                Ok(()) => {
                    handle.change_members(change).wait()?;
                    return Ok(());
                }
                Err(error) if Instant::now() >= connected_by => {
                    return Err(OperationError::Majority(error));
                }
                Err(_) => thread::sleep(RETRY_PAUSE),
            }
        }
    }

    /// The members with all changes that were answered before this call.
    fn current_members(&self) -> Result<Arc<Cluster>, OperationError> {
        let deadline = self.deadline.min(Instant::now() + WAIT_TIMEOUT);
        self.node.read_index_by(deadline).wait()?;
        Ok(self.node.cluster())
    }

    /// The members of this member's own log, once it is replayed and no leader is to be expected. A sole voter elects
    /// itself. Among three or more, the others may have changed the members, so they get time to connect.
    fn members_without_leader(&self, asked: Instant) -> Option<Arc<Cluster>> {
        let vitals = self.node.vitals();
        let cluster = self.node.cluster();
        let is_voter = cluster.member(self.node.id()).is_some_and(Member::is_voter);
        let has_waited = match cluster.voters().count() {
            1 if is_voter => false,
            2 if is_voter => true,
            _ => asked.elapsed() >= WAIT_TIMEOUT,
        };
        (vitals.applied >= vitals.commit && has_waited).then_some(cluster)
    }

    /// Repeats `attempt` while its error may pass, until the timeout.
    fn retry<T>(
        &self,
        attempt: impl Fn() -> Result<T, OperationError>,
    ) -> Result<T, OperationError> {
        let mut undecided = None;
        loop {
            let error = match attempt() {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            let may_pass = may_pass(&error);

            // An attempt whose outcome is unknown may still take effect, whatever later ones say.
            let error = undecided.take().unwrap_or(error);
            if !may_pass || self.node.end().is_some() || Instant::now() >= self.deadline {
                return Err(error);
            }

            undecided = Some(error).filter(|error| !error.is_definite());
            thread::sleep(RETRY_PAUSE);
        }
    }
}

/// Whether another attempt may succeed.
fn may_pass(error: &OperationError) -> bool {
    match error {
        OperationError::Read(_) => true,
        // An earlier attempt, or another caller, was faster.
        OperationError::Members(ChangeMembersError::Refused(
            ChangeError::UrlInUse { .. } | ChangeError::Exists { .. } | ChangeError::Removed { .. },
        )) => true,
        OperationError::Members(error) => error.may_retry(),
        _ => false,
    }
}
