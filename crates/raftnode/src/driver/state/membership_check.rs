//! Asks the other members whether this one belongs to the cluster: at its start, and after a refused handshake.
//!
//! The transport refuses the same peers anyway. This check ends the member that does not belong with a clear error,
//! instead of letting it wait for ever (M14).
//!
//! A sole member that may have bootstrapped a duplicate cluster asks the other cluster's voters (M9).

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{io, thread};

use bytes::Bytes;
use oarlock_admission::network::answer_timeout;
use oarlock_admission::{
    DerivedUrl, MemberIdentity, RunningMember, check_max_learners, check_membership,
    is_bootstrapped_by,
};
use oarlock_admission::{Survey, ask_all, markers, warn_of_other_backup};
use oarlock_core::StartError;
use oarlock_core::bootstrap::{Recovered, Unwelcome};
use oarlock_membership::{Cluster, Member, same_url, same_urls};
use oarlock_transport::{PeerInfo, QUERY_MEMBERS, QueryError};
use parking_lot::Mutex;

use super::NodeState;
use crate::driver::inbox::input::Control;
use crate::log;

/// The pause between two rounds of queries, at first and at most.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));
/// The most members of another cluster that a sole founder asks, each on a thread. Any process can claim one.
const MAX_UNLISTED: usize = 16;

/// The member that is checked, as of its start.
#[derive(Debug)]
pub(super) struct MembershipCheck {
    booted: RunningMember,
    commit: u64,
    /// The members to ask until the log lists this one.
    contacts: Vec<Member>,
    pub(super) dir: Option<PathBuf>,
    derived_url: Option<DerivedUrl>,
    /// Whether the transport has no queries.
    is_unsupported: AtomicBool,
    /// Whether this member was restored and had no leader before this start, and was not warned of other backups yet.
    compares_backups: AtomicBool,
    started: Instant,
    /// Whether a member with the same history id has dialled that this member's log does not list. The list is then
    /// outdated.
    has_unlisted_fellow: AtomicBool,
    requests: Mutex<Requests>,
}

#[derive(Debug, Default)]
struct Requests {
    is_running: bool,
    is_due: bool,
    /// The last peer that has dialled this member while it was the only voter, and the id that it expected here.
    unlisted: Option<(Member, u64)>,
}

impl NodeState {
    pub(crate) fn note_unlisted_fellow(&self) {
        if let Some(check) = self.membership_check() {
            check.has_unlisted_fellow.store(true, Ordering::Relaxed);
        }
    }

    /// Whether a member of another `cluster` that expects `member` here may be looking for this founder (M9).
    pub(crate) fn may_have_bootstrapped(&self, cluster: u64, member: u64) -> bool {
        let derives =
            |check: &MembershipCheck| check.derived_url.is_some() && check.booted.is_sole_founder();
        self.membership_check().is_some_and(derives) && is_bootstrapped_by(cluster, member)
    }

    /// Asks the other members on a new thread, unless a check is already running. `unlisted` is a peer that has dialled
    /// this member while it was the only voter, and the id that it expected here.
    pub(crate) fn check_membership(
        self: &Arc<Self>,
        unlisted: Option<(&PeerInfo, u64)>,
    ) -> io::Result<()> {
        let Some(check) = self.membership_check() else { return Ok(()) };
        let mut requests = check.requests.lock();
        requests.is_due = true;
        if let Some((peer, expected)) = unlisted {
            let peer = Member { id: peer.id, peer_urls: peer.urls.clone(), ..Member::default() };
            requests.unlisted = Some((peer, expected));
        }

        if requests.is_running || self.transport.get().is_none() {
            return Ok(());
        }
        let shared = Arc::clone(self);
        thread::Builder::new().name("oarlock-welcome".into()).spawn(move || {
            if let Some(check) = shared.membership_check() {
                check.run(&shared);
            }
        })?;
        requests.is_running = true;
        Ok(())
    }
}

impl MembershipCheck {
    pub(super) fn new(
        recovered: &Recovered,
        dir: Option<PathBuf>,
        derived_url: Option<DerivedUrl>,
    ) -> Result<Self, StartError> {
        if let Some(dir) = dir.as_deref().filter(|dir| markers::is_duplicate(dir)) {
            return Err(StartError::Duplicate { marker: markers::duplicate(dir) });
        }

        Ok(Self {
            booted: RunningMember::booted(recovered),
            commit: recovered.hard_state.commit,
            contacts: recovered.others().cloned().collect(),
            dir,
            derived_url,
            is_unsupported: AtomicBool::new(false),
            compares_backups: (recovered.snapshot.is_some() && recovered.last_index == 1).into(),
            started: Instant::now(),
            has_unlisted_fellow: AtomicBool::new(false),
            requests: Mutex::default(),
        })
    }

    /// Asks until the members that answer have no objection, or the node has ended.
    fn run(&self, shared: &NodeState) {
        // Wait for the replay of the log. Until it ends, this member would judge by an outdated member list.
        shared.wait(Duration::MAX, |published| {
            (published.vitals.applied >= self.commit || published.end.is_some()).then_some(())
        });

        let (mut pause, longest) = RETRY_PAUSES;
        let mut objectors = BTreeSet::new();
        while shared.read(|published| published.end.is_none())
            && !self.is_unsupported.load(Ordering::Relaxed)
        {
            let running = Requests { is_running: true, ..Requests::default() };
            let Requests { unlisted, .. } = std::mem::replace(&mut *self.requests.lock(), running);
            let checked = unlisted
                .map_or(Ok(()), |(peer, expected)| self.check_dialler(shared, peer, expected));
            let is_final = match checked.and_then(|()| self.check(shared, &mut objectors)) {
                Ok(is_final) => is_final,
                Err(reason) => return self.report_unwelcome(shared, reason),
            };

            let mut requests = self.requests.lock();
            if is_final && !requests.is_due {
                requests.is_running = false;
                return;
            }
            drop(requests);

            shared.pause_unless_ended(pause);
            if !is_final {
                pause = longest.min(2 * pause);
            }
        }
    }

    fn report_unwelcome(&self, shared: &NodeState, reason: Unwelcome) {
        if let Some(dir) = &self.dir {
            log::warn!("the other members do not accept the data directory {}", dir.display());
        }
        shared.inbox.control(Control::Unwelcome(reason));
    }

    fn own(&self, shared: &NodeState) -> RunningMember {
        // A cluster that has had a leader in this run does not yield to another one when one of its members restarts.
        let has_had_leader = shared.counters.stats().leader_changes > 0;
        shared.read(|published| {
            let has_had_leader = has_had_leader || published.vitals.leader != 0;
            self.booted.updated(published.report(), published.history, has_had_leader)
        })
    }

    /// The answers of these members, by their ids.
    fn ask(&self, shared: &NodeState, members: &[Member]) -> BTreeMap<u64, Cluster> {
        let Some(transport) = shared.transport.share() else { return BTreeMap::new() };
        let timeout = answer_timeout(shared.config.election_timeout());
        let answers = ask_all(members, |member| {
            let urls = shared.url_overrides.urls_to_dial(member);
            let answer = transport.query(member.id, &urls, QUERY_MEMBERS, Bytes::new(), timeout);
            let is_unsupported = matches!(answer, Err(QueryError::Unsupported));
            self.is_unsupported.fetch_or(is_unsupported, Ordering::Relaxed);
            answer
        });

        let asked = members.iter().zip(answers);
        asked.filter_map(|(member, known)| Some((member.id, known?))).collect()
    }

    /// Asks once, and returns whether the result is final. `objectors` are those of the last round.
    fn check(&self, shared: &NodeState, objectors: &mut BTreeSet<u64>) -> Result<bool, Unwelcome> {
        let id = shared.id;
        let cluster = shared.cluster();
        let listed = cluster.member(id);
        let mut others = match listed {
            Some(_) => cluster.members().cloned().collect(),
            None => self.contacts.clone(),
        };
        others.retain(|member| member.id != id && !is_configured(shared, &member.peer_urls));
        let mut answers = self.ask(shared, &others);

        if self.compares_backups.load(Ordering::Relaxed) {
            let has_warned = warn_of_other_backup(id, &cluster, answers.values());
            if has_warned {
                self.compares_backups.store(false, Ordering::Relaxed);
            }
        }

        let objecting = match self.own(shared).check(&answers) {
            Err(
                Unwelcome::ClusterIdMismatch { .. }
                | Unwelcome::OtherHistory { .. }
                | Unwelcome::AlreadyBootstrapped { .. },
            ) if self.may_have_outdated_addresses() => return Ok(false),
            checked => checked?,
        };

        let earlier = std::mem::replace(objectors, objecting);
        for peer in objectors.difference(&earlier) {
            warn_of_objector(shared, *peer);
        }

        answers.retain(|peer, known| !objectors.contains(peer) && !known.is_removed(id));
        let answers: Vec<_> = others.iter().map(|member| answers.remove(&member.id)).collect();
        check_url_overrides(shared, &answers)?;

        let identity = MemberIdentity::new(cluster.id(), id, exclusive_urls(shared, &answers));
        let place = check_membership(identity, &answers);
        // A peer may not have applied the update that this member's own log has (M8).
        if !listed.is_some_and(|own| same_urls(&own.peer_urls, &shared.configured_urls)) {
            place.clone()?;
        }

        if shared.vitals().leader != id {
            check_max_learners(cluster.max_learners(), &answers)?;
        }

        let is_answered =
            others.is_empty() || answers.iter().flatten().any(|known| is_whole(known, id, &others));
        Ok(is_answered && place.is_ok() && objectors.is_empty())
    }

    /// Whether the members that were asked may not be this member's present ones. Its present cluster dials it within
    /// the founding delay.
    fn may_have_outdated_addresses(&self) -> bool {
        if !self.booted.has_published() {
            return false;
        }
        self.started.elapsed() < Survey::FOUNDING_DELAY
            || self.has_unlisted_fellow.load(Ordering::Relaxed)
    }

    /// Asks a peer that has dialled this member, and then that peer's members. A sole voter that has lost its
    /// directory (M9), or runs on an old copy of it (M20), has nobody else to ask.
    fn check_dialler(
        &self,
        shared: &NodeState,
        peer: Member,
        expected: u64,
    ) -> Result<(), Unwelcome> {
        let Some((_, theirs)) = self.ask(shared, &[peer]).pop_first() else { return Ok(()) };
        self.own(shared).check_outgrown(&theirs, &shared.vitals())?;
        if !self.own(shared).is_sole_founder() {
            return Ok(());
        }

        let others = theirs.members().filter(|member| member.id != expected);
        let others: Vec<_> = others.take(MAX_UNLISTED).cloned().collect();
        let answers = self.ask(shared, &others);

        let own = self.own(shared);
        let earlier =
            self.derived_url.as_ref().and_then(|url| own.as_founder_of(&theirs, expected, url));
        earlier.unwrap_or(own).check_duplicate(&answers).inspect_err(|_| self.mark_duplicate())
    }

    /// Without the file, each restart would acknowledge writes until a peer dials again.
    pub(super) fn mark_duplicate(&self) {
        let Some(dir) = &self.dir else { return };
        if let Err(error) = markers::mark_duplicate(dir) {
            log::error!(
                "cannot make {}: {error}; do not start this directory again",
                markers::duplicate(dir).display()
            );
        }
    }
}

fn warn_of_objector(shared: &NodeState, peer: u64) {
    log::warn!(
        "the data directory at the address of member {} is of another cluster or history than this member's, \
         which goes on. Keep both directories, because either may hold the only copy of acknowledged writes. \
         The member whose data is not wanted needs its own directory back, or has to be replaced; while a \
         cluster is restored or moved, go on with the others",
        shared.member_label(peer)
    );
}

/// Whether an answer is final. A member that has just started and still applies its log knows only some members.
fn is_whole(known: &Cluster, id: u64, others: &[Member]) -> bool {
    let mut ids = others.iter().map(|member| member.id).chain([id]);
    ids.all(|id| known.has_listed(id))
}

fn is_configured(shared: &NodeState, urls: &[String]) -> bool {
    urls.iter().any(|url| shared.configured_urls.iter().any(|own| same_url(url, own)))
}

/// Refuses to serve at the URLs to which another member is said to have moved (M8).
fn check_url_overrides(shared: &NodeState, answers: &[Option<Cluster>]) -> Result<(), Unwelcome> {
    for known in answers.iter().flatten() {
        let Some(own) = known.member(shared.id) else { continue };
        if is_configured(shared, &shared.url_overrides.urls_to_dial(own)) {
            continue;
        }

        let moved_here = known
            .members()
            .find(|member| is_configured(shared, &shared.url_overrides.new_urls(member)));
        if let Some(other) = moved_here {
            let own = Box::new(own.clone());
            let other = Box::new(other.clone());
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
        let members: Vec<_> = whole.members().cloned().collect();
        let mut known = Cluster::new(whole.id());
        for member in whole.members() {
            assert!(!is_whole(&known, members[0].id, &members[1..]));
            known
                .apply(&oarlock_membership::Change::AddVoter(member.clone()))
                .expect("a new member");
        }
        assert!(is_whole(&known, members[0].id, &members[1..]));
    }
}
