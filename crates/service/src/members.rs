//! Invites and removes members. Each call compares the members with its goal, so it can be repeated.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use oarlock_raftnode::error::ChangeMembersError;
use oarlock_raftnode::membership::{Change, ChangeError, Cluster, Member};
use oarlock_raftnode::{NodeEnd, ReadError};

use crate::setup::check_url;
use crate::{Call, Error, Node, Service};

const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// How long one attempt waits for a majority, and how long connections may take after a start.
const WAIT_TIMEOUT: Duration = Duration::from_secs(2);

impl<S: Service> Node<S> {
    /// Lets a new member [join](crate::Setup::join) at `url`. Does nothing if the URL is a member's already. While no
    /// leader can be reached, this member checks that against its own log.
    ///
    /// The new member is a learner until it has caught up, and a learner does not count for the majority. There can be
    /// up to eight learners at a time. An invited member that never starts keeps the cluster from reaching a new
    /// version, so [remove](Self::remove) it.
    pub fn invite(&self, url: impl Into<String>) -> Call<()> {
        let url = url.into();
        self.spawn(move |node| {
            check_url(&url, node.has_tls())?;
            let begun = Instant::now();
            node.retry(|| node.try_invite(&url, begun))
        })
    }

    fn try_invite(&self, url: &str, begun: Instant) -> Result<(), Error> {
        // After a restart, there may be no leader before the invited member runs.
        if self.handle().leader() == 0 {
            let known = self.members_without_leader(begun);
            let is_listed = known.is_some_and(|cluster| cluster.member_by_peer_url(url).is_some());
            return if is_listed { Ok(()) } else { Err(Error::Read(ReadError::NoLeader)) };
        }

        let cluster = self.current_members()?;
        if cluster.member_by_peer_url(url).is_some() {
            return Ok(());
        }

        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let member = cluster.new_member([url], now.as_secs());
        let added = self.handle().add_voter(member).wait();
        added.map(drop).map_err(Error::Members)
    }

    /// Removes the member at `url`, whether or not it is running, or withdraws its invitation. To come back, a removed
    /// member needs an empty directory, and joins as a new member.
    ///
    /// # Errors
    /// [`Error::Majority`], if most of the remaining voters are not connected to this member.
    pub fn remove(&self, url: impl Into<String>) -> Call<()> {
        let url = url.into();
        self.spawn(move |node| {
            let cluster = node.retry(|| node.current_members())?;
            let member = cluster.member_by_peer_url(&url).ok_or(Error::NoMember { url })?;
            node.remove_id(member.id)
        })
    }

    /// [Removes](Self::remove) this member, which then ends. A leader transfers its leadership first.
    ///
    /// # Errors
    /// As for `remove`.
    pub fn leave(&self) -> Call<()> {
        self.expect_end();
        self.spawn(|node| {
            node.remove_id(node.handle().id())?;
            node.stop().wait()
        })
    }

    fn remove_id(&self, id: u64) -> Result<(), Error> {
        let handle = self.handle();
        let connected_by = Instant::now() + WAIT_TIMEOUT;
        let removed = self.retry(|| self.try_remove(id, connected_by));
        match removed {
            Err(_) if id == handle.id() && matches!(handle.end(), Some(NodeEnd::Removed)) => Ok(()),
            removed => removed,
        }
    }

    /// Removes a member once a majority of the others is connected, for which it waits until `connected_by`.
    fn try_remove(&self, id: u64, connected_by: Instant) -> Result<(), Error> {
        let handle = self.handle();
        loop {
            let cluster = self.current_members()?;
            if cluster.is_removed(id) {
                return Ok(());
            }

            let links = handle.status().links;
            let change = Change::Remove(id);
            cluster.validate(&change).map_err(|error| Error::Members(error.into()))?;
            let readiness = cluster.ready_to_remove(id, |member: &Member| {
                let mut connected = links.iter().filter(|link| link.connected_ms.is_some());
                member.id == handle.id() || connected.any(|link| link.id == member.id)
            });

            match readiness {
                Ok(()) => {
                    return handle.change_members(change).wait().map(drop).map_err(Error::Members);
                }
                Err(error) if Instant::now() >= connected_by => return Err(Error::Majority(error)),
                Err(_) => thread::sleep(RETRY_PAUSE),
            }
        }
    }

    /// The members with all changes that were answered before this call.
    fn current_members(&self) -> Result<Arc<Cluster>, Error> {
        let deadline = self.deadline().min(Instant::now() + WAIT_TIMEOUT);
        self.handle().read_index_by(deadline).wait().map_err(Error::Read)?;
        Ok(self.handle().cluster())
    }

    /// The members of this member's own log, once it is replayed and no leader is to be expected. A sole voter elects
    /// itself. Among three or more, the others may have changed the members, so they get time to connect.
    fn members_without_leader(&self, asked: Instant) -> Option<Arc<Cluster>> {
        let vitals = self.handle().vitals();
        let cluster = self.handle().cluster();
        let is_voter = cluster.member(self.handle().id()).is_some_and(Member::is_voter);
        let has_waited = match cluster.voters().count() {
            1 if is_voter => false,
            2 if is_voter => true,
            _ => asked.elapsed() >= WAIT_TIMEOUT,
        };
        (vitals.applied >= vitals.commit && has_waited).then_some(cluster)
    }

    /// Repeats `attempt` while its error may pass, until the timeout.
    fn retry<T>(&self, attempt: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
        let deadline = self.deadline();
        let mut undecided = None;
        loop {
            let error = match attempt() {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            let may_pass = may_pass(&error);

            // An attempt whose outcome is unknown may still take effect, whatever later ones say.
            let error = match undecided.take() {
                Some(earlier) => earlier,
                None if error.is_definite() => self.or_end(error),
                None => error,
            };
            if !may_pass || self.handle().end().is_some() || Instant::now() >= deadline {
                return Err(error);
            }

            undecided = Some(error).filter(|error| !error.is_definite());
            thread::sleep(RETRY_PAUSE);
        }
    }
}

/// Whether another attempt may succeed.
fn may_pass(error: &Error) -> bool {
    match error {
        Error::Read(_) => true,
        // An earlier attempt, or another caller, was faster.
        Error::Members(ChangeMembersError::Refused(
            ChangeError::UrlInUse { .. } | ChangeError::Exists { .. } | ChangeError::Removed { .. },
        )) => true,
        Error::Members(error) => error.may_retry(),
        _ => false,
    }
}
