//! A joiner's side of a join: a query with JSON in question and answer, followed by the query for the members.

use std::fmt::Display;
use std::ops::Not;
use std::time::Duration;

use bytes::Bytes;
use oarlock_core::bootstrap::{Boot, has_run};
use oarlock_membership::{Cluster, JoinError, Levels, match_peers};
use oarlock_transport::{QUERY_MEMBERS, QueryError, Refusal};
use serde::{Deserialize, Serialize};

use super::peers::{Reply, StartingMember, as_json, json};
use super::{Goal, LOG_TARGET, SetupError};

pub(super) const QUERY_JOIN: &str = "oarlock.join";
/// Asks whether a member id has acknowledged anything. Only a leader answers, after a read index.
pub(super) const QUERY_ACKNOWLEDGED: &str = "oarlock.acknowledged";

/// How long a joiner repeats its request.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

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
    /// Asks the listed members until one lists this URL, one refuses it for good, or the time has passed. They do not
    /// apply an addition at the same time.
    pub(super) async fn join(&self) -> Result<Boot, SetupError> {
        self.join_until(is_final).await
    }

    async fn join_until(&self, gives_up: fn(&SetupError) -> bool) -> Result<Boot, SetupError> {
        let others = self.intent.others();
        let deadline = self.deadline(DEFAULT_TIMEOUT);
        let mut is_logged = false;
        loop {
            let failure = match self.join_any(&others).await {
                Err(error) if !gives_up(&error) && !self.has_passed(deadline) => error,
                result => return result,
            };
            if !is_logged {
                is_logged = true;
                let reason = match failure {
                    SetupError::Unreachable(_) => {
                        format!("no other member answers at {}", others.join(", "))
                    }
                    other => other.to_string(),
                };
                let seconds = self.intent.timeout.unwrap_or(DEFAULT_TIMEOUT).as_secs();
                log::warn!(target: LOG_TARGET, "{reason}; trying again for {seconds} s");
            }
            self.asker.pause().await;
        }
    }

    /// One round of a join: asks all for their members, and then those that have answered for admission.
    async fn join_any(&self, others: &[String]) -> Result<Boot, SetupError> {
        let mut replies = self.asker.ask_each(others, QUERY_MEMBERS, Bytes::new()).await;
        self.check_applications(others, &mut replies).await?;
        let reports: Vec<_> =
            others.iter().zip(replies).map(|(url, reply)| members_in(reply, url)).collect();
        let clusters: Vec<_> = reports.iter().flatten().cloned().collect();
        let mut failure = SetupError::NoMembers;
        for (url, report) in others.iter().zip(reports) {
            let joined = match report {
                Ok(cluster) if self.intent.goal == Goal::JoinAsListed => {
                    self.find_in(cluster, &clusters).await
                }
                Ok(_) => self.request_join(url, false).await,
                Err(error) => Err(error),
            };
            match joined {
                // An answer says more than a member that is down.
                Err(SetupError::Unreachable(_)) if !matches!(failure, SetupError::NoMembers) => {}
                Err(error) if !is_final(&error) => failure = error,
                result => return result,
            }
        }
        Err(failure)
    }

    /// Finds this member in a `cluster` that has exactly the listed members. That report may be outdated, so none of
    /// the other `reports` may show that the member has run.
    async fn find_in(&self, cluster: Cluster, reports: &[Cluster]) -> Result<Boot, SetupError> {
        let find = |cluster: &Cluster| {
            let members: Vec<_> = cluster.members().cloned().collect();
            match_peers(&self.intent.members, &members, &self.intent.name)
        };
        let knows_more = |report: &&Cluster| {
            report.id() == cluster.id() && find(&cluster).is_ok_and(|own| has_run(report, own.id))
        };
        let cluster = reports.iter().find(knows_more).cloned().unwrap_or(cluster);
        match find(&cluster) {
            Ok(own) => Ok(Boot::Join { id: own.id, cluster }),
            // A founder has its name from the beginning, whether it has run or not (M15).
            Err(error @ JoinError::AlreadyStarted { id, .. }) => {
                let confirmed = self.confirm_unused(id, &cluster).await?;
                Ok(Boot::Join { id, cluster: confirmed.ok_or(SetupError::OtherMembers(error))? })
            }
            Err(error) => Err(SetupError::OtherMembers(error)),
        }
    }

    /// Whether the cluster expects a member at this URL that is not among the `earlier` members, and of which a leader
    /// confirms that it has never run.
    pub(super) async fn is_expected(&self, earlier: Option<&Cluster>) -> bool {
        let is_in_use = |error: &SetupError| {
            is_final(error)
                || matches!(error, SetupError::OtherMembers(JoinError::AlreadyStarted { .. }))
        };
        let Ok(Boot::Join { id, cluster }) = self.join_until(is_in_use).await else { return false };
        let deadline = self.short_deadline();
        let confirmed = loop {
            match self.confirm_unused(id, &cluster).await {
                Err(_) if !self.has_passed(deadline) => self.asker.pause().await,
                confirmed => break confirmed,
            }
        };
        matches!(confirmed, Ok(Some(_)))
            && earlier.is_none_or(|earlier| earlier.member(id).is_none())
    }

    /// The deadline of a question that only needs the cluster to elect a leader.
    pub(super) fn short_deadline(&self) -> Duration {
        let limit = 5 * self.asker.timeout;
        self.deadline(limit).min(self.asker.network.after(limit))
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
            let (needed, reads) = (cluster.levels(), self.intent.reads);
            return if reads.covers(needed) {
                Ok(Boot::Join { id, cluster })
            } else {
                Err(SetupError::Level { needed, reads })
            };
        }
        if replace && !self.is_replacement.replace(true) {
            log::warn!(
                target: LOG_TARGET,
                "this member repairs itself: it asks the cluster to replace the former member at {} with a new one",
                self.intent.url()
            );
        }
        self.follow(self.answer_of(member, replace).await?, member).await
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
        let others = cluster
            .members()
            .filter(|member| member.id != id)
            .flat_map(|member| member.peer_urls.clone());
        let others: Vec<_> = others.filter(|url| !self.intent.is_own(url)).collect();
        let replies = self
            .asker
            .with_majority_timeout()
            .ask_each(&others, QUERY_ACKNOWLEDGED, json(&id))
            .await;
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
                return Err(SetupError::Level {
                    needed: Levels::new(library, machine),
                    reads: self.intent.reads,
                });
            }
            JoinAnswer::Later(reason) => return Err(not_admitted(member, &reason)),
        }
        let cluster = self.members_of(member).await?;
        match cluster.member_by_peer_url(&url) {
            None => Err(SetupError::NotInvited { url }),
            Some(own) if own.is_started() => Err(SetupError::InUse { url }), // one member, one directory (M1)
            Some(own) if cluster.birth(own.id).is_some() => {
                Err(not_admitted(member, &"it has not applied its log yet"))
            }
            Some(own) => Ok(Boot::Join { id: own.id, cluster }),
        }
    }

    pub(super) async fn members_of(&self, member: &str) -> Result<Cluster, SetupError> {
        members_in(self.asker.ask(member, QUERY_MEMBERS, Bytes::new()).await, member)
    }
}

/// Reads the reply of `member` to the query for the members. A process without a node counts as silent.
fn members_in(reply: Reply, member: &str) -> Result<Cluster, SetupError> {
    let no_node = || QueryError::Refused { url: member.to_owned(), refusal: Refusal::NoAnswer };
    let listed = reply.and_then(|listed| listed.ok_or_else(no_node));
    Cluster::decode(&listed.map_err(SetupError::Unreachable)?)
        .map_err(|error| not_admitted(member, &error))
}

/// Whether another round cannot change this refusal.
const fn is_final(error: &SetupError) -> bool {
    matches!(
        error,
        SetupError::InUse { .. }
            | SetupError::Level { .. }
            | SetupError::OtherApplication { .. }
            | SetupError::NoMembers
    )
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
