//! A joiner's side of a join: a query with JSON in request and answer, followed by the query for the members.

use std::fmt::Display;
use std::ops::Not;

use crate::has_run;
use bytes::Bytes;
use oarlock_core::bootstrap::Boot;
use oarlock_membership::{Cluster, JoinError, Levels, Member, match_peers};
use oarlock_transport::{QUERY_MEMBERS, QueryError, Refusal};
use serde::{Deserialize, Serialize};

use super::peers::{LONG_TIMEOUT, StartingMember, as_json, json};
use super::waits::{self, Applicant};
use super::{Goal, LOG_TARGET, SetupError};
use crate::log;
use crate::rounds::{Evidence, Next, Rounds};
use crate::survey::DEFAULT_TIMEOUT;

pub(super) const QUERY_JOIN: &str = "oarlock.join";
/// Asks whether a member id has acknowledged anything. Only a leader answers, after a read index.
pub(super) const QUERY_ACKNOWLEDGED: &str = "oarlock.acknowledged";

/// Why a listed URL at which the member has reached itself holds it up.
const LEADS_HERE: &str = "leads to this member itself: list the other member at a URL that this machine reaches. If \
    the cluster has recorded this URL, first change it there (etcdctl member update). If that fails because adding \
    this member has cost a sole member its majority, stop that one, rescue it (oarlock rescue), start it, change its \
    URL, and add this member again";

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct JoinRequest {
    pub(super) url: String,
    /// The joiner's further peer URLs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) other_urls: Vec<String>,
    /// The library level and the machine level that the joiner reads.
    pub(super) reads: (u32, u32),
    /// Whether the joiner is to replace a member that has run at its URL.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(super) replace: bool,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum JoinAnswer {
    /// The URL is that of a member that has never run.
    Listed,
    NotInvited,
    /// The URL is that of a member that has run.
    Started,
    /// The cluster's levels, which the joiner does not read.
    Needs(u32, u32),
    Later(String),
}

impl StartingMember<'_> {
    /// Asks the listed members until one lists this URL. They do not apply an addition at the same time.
    pub(super) async fn join(&self) -> Result<Boot, SetupError> {
        let is_enter = matches!(self.intent.goal, Goal::Enter { .. });
        let rounds = self.rounds(if is_enter { LONG_TIMEOUT } else { DEFAULT_TIMEOUT });
        let join = async |url: &str, evidence: &Evidence| {
            self.join_at(url, evidence, is_enter && self.intent.replaces).await
        };
        self.until_granted(rounds, Applicant::Joiner, join).await
    }

    /// Repeats [`try_members`](Self::try_members) until a member grants the `request`.
    pub(super) async fn until_granted<T>(
        &self,
        mut rounds: Rounds<'_>,
        applicant: Applicant,
        request: impl AsyncFn(&str, &Evidence) -> Result<T, SetupError>,
    ) -> Result<T, SetupError> {
        if rounds.urls.is_empty() {
            return Err(SetupError::NoMembers);
        }
        if self.intent.goal == Goal::JoinAsListed && applicant == Applicant::Joiner {
            rounds.timeout = rounds.timeout.min(DEFAULT_TIMEOUT); // as in etcd, a wrong list fails soon
        }

        let decide = async |mut evidence: Evidence, _: &mut _| {
            self.check_applications(&mut evidence.peers).await?;
            self.try_members(evidence, applicant, &request).await
        };
        rounds.planning(1, &Cluster::new(0)).run(decide).await
    }

    /// Makes the `request` of each peer that runs a cluster, until one grants it.
    pub(super) async fn try_members<T>(
        &self,
        evidence: Evidence,
        applicant: Applicant,
        request: impl AsyncFn(&str, &Evidence) -> Result<T, SetupError>,
    ) -> Result<Next<T, SetupError>, SetupError> {
        // A damaged member knows which cluster is its own.
        if applicant != Applicant::Damaged
            && let Some(reason) = waits::two_clusters(&evidence, &self.intent)
        {
            let error = SetupError::NoCluster { silent: Vec::new(), reasons: vec![reason.clone()] };
            return Ok(Next::Wait(format!("waiting, because {reason}"), error));
        }
        if let Some(wait) = self.check_spelling(&evidence)? {
            return Ok(wait);
        }

        let only_joins = applicant == Applicant::Joiner
            && matches!(self.intent.goal, Goal::Join | Goal::JoinAsListed);
        let mut silent = Vec::new();
        let mut reasons = Vec::new();
        let mut failures = Vec::new();
        for peer in evidence.peers.iter().filter(|peer| peer.cluster().is_some()) {
            let error = match request(&peer.url, &evidence).await {
                Ok(granted) => return Ok(Next::Done(granted)),
                Err(error @ SetupError::InUse { .. }) if only_joins => return Err(error),
                Err(error) => error,
            };
            let Some(reason) = waits::of_failure(&error, &self.intent) else { return Err(error) };
            reasons.push(format!("{} {reason}", peer.url));
            if matches!(error, SetupError::Unreachable(_)) {
                silent.push(peer.url.clone());
            }
            failures.push(error);
        }
        let are_all_in_use = failures.iter().all(|error| matches!(error, SetupError::InUse { .. }));
        if are_all_in_use && !failures.is_empty() {
            return Err(failures.remove(0));
        }

        // The member that such a URL stands for was not asked, and may well have the data.
        let is_misled = !evidence.leading_here.is_empty();
        let advice = waits::advice(&evidence, &self.intent, applicant).filter(|_| !is_misled);
        for peer in evidence.peers.into_iter().filter(|peer| peer.cluster().is_none()) {
            if evidence.leading_here.contains(&peer.url) {
                reasons.push(format!("{} {LEADS_HERE}", peer.url));
            } else if let Some(reason) = waits::without_cluster(&peer, applicant) {
                reasons.push(format!("{} {reason}", peer.url));
            }
            if let Err(error) = peer.answer {
                silent.push(peer.url);
                failures.push(SetupError::Unreachable(error));
            } else if self.intent.goal == Goal::Join {
                failures.push(no_node(&peer.url));
            }
        }
        reasons.extend(advice.map(String::from));

        let text = format!("waiting to join or bootstrap a cluster: {}", reasons.join("; "));
        // A plain join reports one peer's error. An answer says more than a member that is down.
        let failure =
            failures.into_iter().min_by_key(|error| matches!(error, SetupError::Unreachable(_)));
        let error = failure.filter(|error| {
            let hides_cause = is_misled && matches!(error, SetupError::Unreachable(_));
            only_joins && !hides_cause
        });
        Ok(Next::Wait(text, error.unwrap_or(SetupError::NoCluster { silent, reasons })))
    }

    /// Asks the member at `url` for admission. As in etcd, [`Goal::JoinAsListed`] only finds this member in a cluster
    /// that has exactly the listed members.
    async fn join_at(
        &self,
        url: &str,
        evidence: &Evidence,
        replace: bool,
    ) -> Result<Boot, SetupError> {
        if self.intent.goal != Goal::JoinAsListed {
            return self.request_join(url, replace).await;
        }

        let peer = evidence.peers.iter().find(|peer| peer.url == url);
        let cluster = peer.and_then(|peer| peer.cluster()).ok_or_else(|| no_node(url))?;
        // That report may be outdated, so no other one may show that the member has run.
        let own = self.find_as_listed(cluster).ok();
        let knows_more =
            own.and_then(|own| evidence.clusters().find(|report| has_run(report, own.id)));
        let cluster = knows_more.unwrap_or(cluster).clone();

        match self.find_as_listed(&cluster) {
            Ok(own) => Ok(Boot::Join { id: own.id, cluster }),
            // A founder has its name from the beginning, whether it has run or not (M15).
            Err(error @ JoinError::AlreadyStarted { id, .. }) => {
                let confirmed = self.confirm_unused(id, &cluster).await?;
                Ok(Boot::Join { id, cluster: confirmed.ok_or(SetupError::OtherMembers(error))? })
            }
            Err(error) => Err(SetupError::OtherMembers(error)),
        }
    }

    /// This member's record, if the cluster has exactly the listed members.
    fn find_as_listed(&self, cluster: &Cluster) -> Result<Member, JoinError> {
        let members: Vec<_> = cluster.members().cloned().collect();
        match_peers(&self.intent.members, &members, &self.intent.name)
    }

    /// Whether the cluster expects a member at this URL that is not among the `earlier` members, and of which a leader
    /// confirms that it has never run. The only errors are about the spelling of the list.
    pub(super) async fn is_expected(&self, earlier: Option<&Cluster>) -> Result<bool, SetupError> {
        let ask = async |url: &str, evidence: &Evidence| {
            let (id, cluster) = match self.join_at(url, evidence, false).await {
                Ok(Boot::Join { id, cluster }) => (id, cluster),
                Ok(_) | Err(SetupError::OtherMembers(JoinError::AlreadyStarted { .. })) => {
                    return Ok(false);
                }
                Err(error) => return Err(error),
            };
            let is_unused = self.confirm_unused(id, &cluster).await?.is_some();
            Ok(is_unused && earlier.is_none_or(|earlier| earlier.member(id).is_none()))
        };
        let rounds = self.rounds(DEFAULT_TIMEOUT);
        match self.until_granted(rounds, Applicant::Joiner, ask).await {
            Err(error @ (SetupError::Respelled(_) | SetupError::Unresolved { .. })) => Err(error),
            answer => Ok(answer.unwrap_or(false)),
        }
    }

    /// Asks one member for admission, also as a late founder, or as a member that is to `replace` its predecessor.
    pub(super) async fn request_join(
        &self,
        member: &str,
        replace: bool,
    ) -> Result<Boot, SetupError> {
        let answer = self.answer_of(member, false).await?;
        if answer != JoinAnswer::Started {
            return self.follow(answer, member).await;
        }

        // A founder has its name from the beginning, so that answer does not show that it has run.
        let cluster = self.members_of(member).await?;
        if let Some(id) = cluster.member_by_peer_url(&self.intent.url()).map(|own| own.id)
            && let Some(cluster) = self.confirm_unused(id, &cluster).await?
        {
            let needed = cluster.levels();
            let reads = self.intent.reads;
            if !reads.covers(needed) {
                return Err(SetupError::Level { needed, reads });
            }
            return Ok(Boot::Join { id, cluster });
        }

        if replace && !self.is_replacement.get() {
            self.is_replacement.set(true);
            log::warn!(
                target: LOG_TARGET,
                "this member repairs itself: it asks the cluster to replace the former member at {} with a new one",
                self.intent.url()
            );
        }
        let answer = self.answer_of(member, replace).await?;
        self.follow(answer, member).await
    }

    /// The members of the leader of `cluster`, if that confirms by a read index that the member `id` has published
    /// nothing, and remembers no acknowledgement of it. `None` if the member has run.
    ///
    /// # Errors
    /// No leader answers. A member without one may know nothing of what the others have done.
    async fn confirm_unused(
        &self,
        id: u64,
        cluster: &Cluster,
    ) -> Result<Option<Cluster>, SetupError> {
        if has_run(cluster, id) {
            return Ok(None);
        }

        let members = cluster.members().filter(|member| member.id != id);
        let urls = members.flat_map(|member| member.peer_urls.clone());
        let others: Vec<_> = urls.filter(|url| !self.intent.is_own(url)).collect();

        let asker = self.asker.with_majority_timeout();
        let replies = asker.ask_each(&others, QUERY_ACKNOWLEDGED, json(&id)).await;
        let answer = others
            .iter()
            .zip(replies)
            .find_map(|(url, reply)| Some((url, as_json::<bool>(reply).ok()??)));
        let Some((leader, has_acknowledged)) = answer else {
            let reason = "no leader of this release confirms that this member has never run";
            return Err(not_admitted(&others.join(", "), &reason));
        };

        let known = self.members_of(leader).await?;
        let is_unused =
            known.id() == cluster.id() && known.member(id).is_some() && !has_run(&known, id);
        Ok((is_unused && !has_acknowledged).then_some(known))
    }

    async fn answer_of(&self, member: &str, replace: bool) -> Result<JoinAnswer, SetupError> {
        let other_urls = self.intent.urls.iter().skip(1).cloned().collect();
        let reads = (self.intent.reads.library, self.intent.reads.machine);
        let request = json(&JoinRequest { url: self.intent.url(), other_urls, reads, replace });
        match self.asker.with_majority_timeout().ask(member, QUERY_JOIN, request).await {
            Ok(Some(answer)) => {
                serde_json::from_slice(&answer).map_err(|error| not_admitted(member, &error))
            }
            // A member that was started by a `NodeBuilder` only lists the members.
            Ok(None) => Ok(JoinAnswer::Listed),
            Err(error) => Err(SetupError::Unreachable(error)),
        }
    }

    async fn follow(&self, answer: JoinAnswer, member: &str) -> Result<Boot, SetupError> {
        let url = self.intent.url();
        match answer {
            JoinAnswer::Listed => {}
            JoinAnswer::NotInvited => return Err(SetupError::NotInvited { url }),
            JoinAnswer::Started => return Err(SetupError::InUse { url }),
            JoinAnswer::Needs(library, machine) => {
                let needed = Levels::new(library, machine);
                return Err(SetupError::Level { needed, reads: self.intent.reads });
            }
            JoinAnswer::Later(reason) => return Err(not_admitted(member, &reason)),
        }

        let cluster = self.members_of(member).await?;
        match cluster.member_by_peer_url(&url) {
            None => Err(SetupError::NotInvited { url }),
            Some(own) if own.is_started() => Err(SetupError::InUse { url }), // one member, one directory (M1)
            Some(own) if cluster.directory_id(own.id).is_some() => {
                Err(not_admitted(member, &"it has not applied its log yet"))
            }
            Some(own) => Ok(Boot::Join { id: own.id, cluster }),
        }
    }

    pub(super) async fn members_of(&self, member: &str) -> Result<Cluster, SetupError> {
        let reply = self.asker.ask(member, QUERY_MEMBERS, Bytes::new()).await;
        let listed = reply.map_err(SetupError::Unreachable)?.ok_or_else(|| no_node(member))?;
        Cluster::decode(&listed).map_err(|error| not_admitted(member, &error))
    }
}

/// A process without a node counts as silent.
fn no_node(url: &str) -> SetupError {
    SetupError::Unreachable(QueryError::Refused { url: url.to_owned(), refusal: Refusal::NoAnswer })
}

pub(super) fn not_admitted(member: &str, reason: &dyn Display) -> SetupError {
    SetupError::NotAdmitted { url: member.to_owned(), reason: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_answers_keep_their_bytes() {
        let request = JoinRequest {
            url: "http://a:1".into(),
            other_urls: Vec::new(),
            reads: (4, 2),
            replace: false,
        };
        assert_eq!(json(&request), r#"{"url":"http://a:1","reads":[4,2]}"#);
        assert_eq!(serde_json::from_slice(&json(&request)).ok().as_ref(), Some(&request));
        assert_eq!(
            json(&JoinRequest { replace: true, ..request }),
            r#"{"url":"http://a:1","reads":[4,2],"replace":true}"#
        );

        for (answer, text) in [
            (JoinAnswer::Listed, r#""listed""#),
            (JoinAnswer::NotInvited, r#""not_invited""#),
            (JoinAnswer::Started, r#""started""#),
            (JoinAnswer::Needs(4, 3), r#"{"needs":[4,3]}"#),
            (JoinAnswer::Later("no leader".into()), r#"{"later":"no leader"}"#),
        ] {
            assert_eq!(json(&answer), text);
        }
    }
}
