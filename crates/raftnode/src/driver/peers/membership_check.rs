//! Asks the other members, while the node runs, whether this one still belongs to the cluster.
//!
//! The transport refuses the same peers anyway. This ends the member with a clear error, instead of letting it wait for
//! ever (M1).

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, thread};

use bytes::Bytes;
use oarlock_core::bootstrap::{
    Place, Recovered, Unwelcome, check_birth, check_max_learners, check_welcome,
};
use oarlock_membership::{Cluster, Levels, same_url, same_urls};
use oarlock_transport::{QUERY_MEMBERS, QueryError, Transport};

use crate::ask::ask_all;
use crate::driver::inbox::input::Control;
use crate::driver::state::NodeState;

/// How long one member may take to answer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two rounds of questions, at first and at most.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));

/// The levels at which later versions of a program found the cluster that an earlier version founded at 0.0, as the
/// server does.
const FOUNDING_LEVELS: [Levels; 2] = [Levels::new(1, 0), Levels::new(1, 1)];

/// The member that is checked, and the members to ask.
#[derive(Debug)]
pub(crate) struct MembershipCheck {
    id: u64,
    cluster_id: u64,
    /// The commit index at the start.
    commit: u64,
    others: Vec<(u64, Vec<String>)>,
}

impl MembershipCheck {
    pub(crate) fn of(recovered: &Recovered, shared: &NodeState) -> Self {
        let NodeState { configured_urls, url_overrides, .. } = shared;
        let is_configured = |url: &String| configured_urls.iter().any(|own| same_url(url, own));
        let is_own = |urls: &[String]| urls.iter().any(is_configured);
        let others = recovered.others().filter(|member| !is_own(&member.peer_urls));
        let others = others.map(|member| (member.id, url_overrides.urls_to_dial(member))).collect();
        Self {
            id: recovered.id,
            cluster_id: recovered.cluster.id(),
            commit: recovered.hard_state.commit,
            others,
        }
    }

    /// Asks on a new thread, repeatedly until a member answers or the node has ended.
    pub(crate) fn ask(self, shared: Arc<NodeState>) -> io::Result<()> {
        if self.others.is_empty() {
            return Ok(());
        }
        let ask = move || {
            if let Err(reason) = self.wait_for_answer(&shared) {
                shared.inbox.control(Control::Unwelcome(reason));
            }
        };
        thread::Builder::new().name("oarlock-welcome".into()).spawn(ask).map(drop)
    }

    fn wait_for_answer(&self, shared: &NodeState) -> Result<(), Unwelcome> {
        let Some(transport) = shared.transport.get() else { return Ok(()) };
        let (mut pause, longest) = RETRY_PAUSES;
        loop {
            let unsupported = AtomicBool::new(false);
            let mut answers = ask_all(&self.others, |(id, urls)| {
                let answer = transport.query(*id, urls, QUERY_MEMBERS, Bytes::new(), QUERY_TIMEOUT);
                if matches!(answer, Err(QueryError::Unsupported)) {
                    unsupported.store(true, Ordering::Relaxed);
                }
                answer
            });
            if unsupported.into_inner() {
                return Ok(());
            }
            let has_siblings = self.check_siblings(shared, &mut answers)?;
            if answers.iter().any(Option::is_some) {
                check_url_overrides(shared, &answers)?;
                check_birth(shared.id, self.cluster_id, shared.birth, &answers)?;
                let (cluster_id, id) = (self.cluster_id, shared.id);
                let place = Place { cluster_id, id, claimed: exclusive_urls(shared, &answers) };
                let is_outdated = match check_welcome(place, &answers) {
                    Err(Unwelcome::NotItsPlace { .. })
                        if self.log_lists_configured_urls(shared) =>
                    {
                        true
                    }
                    checked => checked.map(|()| false)?,
                };
                check_max_learners(shared.cluster().max_learners(), &answers)?;
                let is_whole = answers.iter().flatten().any(|known| self.is_whole(known));
                if is_whole && !is_outdated && !has_siblings {
                    return Ok(());
                }
            }
            if shared.wait(Some(pause), |published| published.end.clone()).is_some() {
                return Ok(());
            }
            pause = longest.min(2 * pause);
        }
    }

    /// Whether this member's own log, once it is applied, gives it its configured URLs. A peer that says otherwise may
    /// not have applied the update yet (M8).
    fn log_lists_configured_urls(&self, shared: &NodeState) -> bool {
        let replayed = shared.wait(None, |published| {
            let is_over = published.vitals.applied >= self.commit || published.end.is_some();
            is_over.then(|| Arc::clone(&published.cluster))
        });
        let own = replayed.as_ref().and_then(|cluster| cluster.member(self.id));
        own.is_some_and(|own| same_urls(&own.peer_urls, &shared.configured_urls))
    }

    /// Whether an answer is final. A member that has just started and still applies its log knows only some members.
    fn is_whole(&self, known: &Cluster) -> bool {
        let knows = |id| known.member(id).is_some() || known.is_removed(id);
        known.id() != self.cluster_id
            || self.others.iter().all(|(id, _)| knows(*id)) && knows(self.id)
    }

    /// Checks the answers of the same founders at other levels (L11), and returns whether there are any.
    ///
    /// A cluster at 0.0 may be older than this member's, and know it by a directory that is lost. Members at higher
    /// levels may be such wiped ones, so they do not count against a member at 0.0.
    fn check_siblings(
        &self,
        shared: &NodeState,
        answers: &mut [Option<Cluster>],
    ) -> Result<bool, Unwelcome> {
        let is_above = |id: u64, base: u64| {
            FOUNDING_LEVELS.iter().any(|levels| Cluster::new(base).founded_at(*levels).id() == id)
        };
        let mut has_siblings = false;
        for answer in answers {
            let Some(theirs) = answer.as_ref().map(Cluster::id) else { continue };
            if is_above(self.cluster_id, theirs) {
                has_siblings = true;
                check_birth(shared.id, theirs, shared.birth, std::slice::from_ref(answer))?;
            } else if is_above(theirs, self.cluster_id) {
                (has_siblings, *answer) = (true, None);
            }
        }
        Ok(has_siblings)
    }
}

/// Asks a peer that this member does not list, and that refuses it, whether it knows this member by another data
/// directory. A sole founder that has lost its directory has nobody else to ask (M9).
pub(crate) fn ask_unlisted(shared: Arc<NodeState>, peer: u64, urls: Vec<String>, marker: PathBuf) {
    let ask = move || {
        let Some(transport) = shared.transport.get() else { return };
        let answers = ask_all(&[urls], |urls| {
            transport.query(peer, urls, QUERY_MEMBERS, Bytes::new(), QUERY_TIMEOUT)
        });
        if let Err(reason) = check_birth(shared.id, shared.cluster().id(), shared.birth, &answers) {
            // Without the file, each restart would acknowledge writes until the peer dials again.
            let dir = marker.parent().unwrap_or(&marker);
            if let Err(error) = File::create(&marker).and_then(|_| File::open(dir)?.sync_all()) {
                log::error!(
                    "cannot make {}: {error}; do not start this directory again",
                    marker.display()
                );
            }
            shared.inbox.control(Control::Unwelcome(reason));
        }
    };
    // If no thread can be started, the peer's next connection tries again.
    let _ = thread::Builder::new().name("oarlock-welcome".into()).spawn(ask);
}

/// Refuses to serve at the URLs to which another member is said to have moved (M8).
fn check_url_overrides(shared: &NodeState, answers: &[Option<Cluster>]) -> Result<(), Unwelcome> {
    let is_configured = |urls: &[String]| {
        urls.iter().any(|url| shared.configured_urls.iter().any(|own| same_url(url, own)))
    };
    for known in answers.iter().flatten() {
        let Some(own) = known.member(shared.id) else { continue };
        if !is_configured(&shared.url_overrides.urls_to_dial(own))
            && let Some(other) =
                known.members().find(|it| is_configured(&shared.url_overrides.new_urls(it)))
        {
            let (own, other) = (Box::new(own.clone()), Box::new(other.clone()));
            return Err(Unwelcome::NotItsPlace { own, other });
        }
    }
    Ok(())
}

/// The URLs that no other member may have: those of the configuration, unless this member is said to have moved to
/// them. The log may then still list them for a member that has moved as well (M8).
fn exclusive_urls<'a>(shared: &'a NodeState, answers: &[Option<Cluster>]) -> &'a [String] {
    let mut listed = answers.iter().flatten().filter_map(|known| known.member(shared.id));
    let has_moved =
        listed.any(|own| same_urls(&shared.url_overrides.new_urls(own), &shared.configured_urls));
    if has_moved { &[] } else { &shared.configured_urls }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_from_the_middle_of_a_replay_is_not_final() {
        let founders = [("a", ["http://a:1"]), ("b", ["http://b:1"])];
        let whole = Cluster::from_initial("token", &founders).expect("valid founders");
        let ids: Vec<_> = whole.members().map(|member| member.id).collect();
        let membership_check = MembershipCheck {
            id: ids[0],
            cluster_id: whole.id(),
            commit: 0,
            others: vec![(ids[1], Vec::new())],
        };
        let mut known = Cluster::new(whole.id());
        for member in whole.members() {
            assert!(!membership_check.is_whole(&known));
            known
                .apply(&oarlock_membership::Change::AddVoter(member.clone()))
                .expect("a new member");
        }
        assert!(membership_check.is_whole(&known));
    }
}
