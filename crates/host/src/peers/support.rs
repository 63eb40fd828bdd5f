//! Support: how a leader and a follower know that the other is alive, without Raft heartbeats (H7).
//!
//! Each member announces that it leads or follows the other in a term, and withdraws the notice when that ends. The two
//! support each other while both have announced the same term, and their hosts hear each other. There are no requests
//! or replies, so messages that cross cannot race.
//!
//! A supported follower votes for no other candidate. A request, a message, a notice or a change of a link wakes a
//! sleeping member.

use std::sync::atomic::Ordering::Relaxed;

use oarlock_host_core::members::{generation_of, host_of};
use oarlock_raftnode::hosted::{Liveness, LivenessInput};

use super::endpoint::Endpoint;
use super::message::Notice;
use super::session::{Announcement, Session};

impl Endpoint {
    /// Announces changes of the node's term and leader to its peers. Returns which peers support the node, and which
    /// are silent.
    pub(crate) fn support(&self, input: &LivenessInput<'_>) -> Liveness {
        let LivenessInput { term, leader, configuration, .. } = *input;
        let mut liveness = Liveness::default();
        for (&member, session) in self.sessions.lock().iter_mut() {
            session.is_voter = configuration.voters().contains(&member);
            let Some(link) = self.links.get(host_of(member)) else {
                liveness.silent.push(member);
                continue;
            };

            let is_related = if leader == self.member() {
                configuration.contains(member)
            } else {
                leader == member
            };
            let admitted =
                session.admitted(&link).filter(|_| is_related && !self.is_paused.load(Relaxed));
            let own = admitted.map(|admitted| Announcement {
                session: admitted.session,
                term,
                link: link.heartbeats.id,
            });
            if session.announced != own {
                session.announced = own;
                link.heartbeats.announce(self.notice(member, own));
            }

            if !link.heartbeats.is_up() {
                liveness.silent.push(member);
            } else if let Some(own) = own
                && session.heard == Some(Announcement { link: link.heartbeats.peer_id(), ..own })
            {
                liveness.supporters.push(member);
            }
        }

        self.leadership.update(input, &liveness.silent);
        liveness
    }

    fn notice(&self, to: u64, announcement: Option<Announcement>) -> Notice {
        let (session, term) =
            announcement.map_or((0, 0), |announcement| (announcement.session, announcement.term));
        let from = generation_of(self.member());
        let to = generation_of(to);
        Notice { group: self.group, from, to, session, term }
    }

    /// Withdraws the notice to `member`, whose session is being dropped.
    pub(super) fn withdraw(&self, member: u64, session: &Session) {
        if let Some(link) = session.announced.and_then(|_| self.links.get(host_of(member))) {
            link.heartbeats.announce(self.notice(member, None));
        }
    }

    /// Handles a notice from the member `from`, which came over the other host's `link`.
    pub(super) fn handle_notice(
        &self,
        from: u64,
        &Notice { session, term, .. }: &Notice,
        link: u64,
    ) {
        if term > 0 {
            self.with_session(from, |known| {
                known.heard = Some(Announcement { session, term, link });
            });
        } else if let Some(known) = self.sessions.lock().get_mut(&from) {
            known.heard = None;
        }
        self.wake();
    }

    /// Whether `member` has a session with this endpoint, and the link to its host is up.
    pub(crate) fn reaches(&self, member: u64) -> bool {
        let link = self.links.get(host_of(member)).filter(|link| link.heartbeats.is_up());
        link.is_some_and(|link| {
            self.sessions
                .lock()
                .get(&member)
                .is_some_and(|session| session.admitted(&link).is_some())
        })
    }

    /// The voters that follow this leader, by their notices.
    pub(crate) fn following_voters(&self) -> Vec<u64> {
        let sessions = self.sessions.lock();
        let following = sessions.iter().filter(|(_, session)| {
            session.is_voter && session.heard.is_some() && session.announced.is_some()
        });
        let mut voters: Vec<u64> = following.map(|(id, _)| *id).collect();
        drop(sessions);
        voters.retain(|voter| self.reaches(*voter));
        voters
    }
}
