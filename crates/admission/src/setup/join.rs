//! A joiner's side of a join: a query with JSON in question and answer, followed by the query for the members.

use std::fmt::Display;
use std::ops::Not;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_core::bootstrap::{Boot, has_run};
use oarlock_core::driver::after;
use oarlock_membership::{Cluster, Levels};
use oarlock_transport::{QUERY_MEMBERS, QueryError, Refusal, query_with};
use serde::{Deserialize, Serialize};

use super::peers::{RETRY_PAUSE, in_parallel, json};
use super::{Applicant, Asker, LOG_TARGET, SetupError};

pub(super) const QUERY_JOIN: &str = "oarlock.join";
/// Asks whether a member id has acknowledged anything. Only a leader answers, after a read index.
pub(super) const QUERY_ACKNOWLEDGED: &str = "oarlock.acknowledged";

/// How long a joiner waits for one member's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a joiner repeats its request.
pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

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

impl Applicant<'_> {
    /// Asks the `members` in turn until one lists this URL, one refuses it for good, or the time has passed.
    ///
    /// # Errors
    /// The refusal, or why no member has admitted this one.
    pub fn join(&self, members: &[String]) -> Result<Boot, SetupError> {
        let deadline = after(self.timeout.unwrap_or(DEFAULT_TIMEOUT));
        loop {
            let mut failure = SetupError::NoMembers;
            for (member, checked) in
                members.iter().zip(self.asker.ask_fellows(members, |_| Ok(()))?)
            {
                let checked = checked.map_err(SetupError::Unreachable);
                match checked.and_then(|()| self.ask_as_peer(member, false)) {
                    Ok(how) => return Ok(how),
                    Err(error @ (SetupError::InUse { .. } | SetupError::Level { .. })) => {
                        return Err(error);
                    }
                    // An answer says more than a member that is down.
                    Err(SetupError::Unreachable(_))
                        if !matches!(failure, SetupError::NoMembers) => {}
                    Err(error) => failure = error,
                }
            }
            if members.is_empty() || Instant::now() >= deadline {
                return Err(failure);
            }
            thread::sleep(RETRY_PAUSE);
        }
    }

    /// Asks one member, also for a late founder, or for a member that is to `replace` its predecessor.
    pub(super) fn ask_as_peer(&self, member: &str, replace: bool) -> Result<Boot, SetupError> {
        let answer = self.answer_of(member, false)?;
        if answer != JoinAnswer::Started {
            return self.follow(answer, member);
        }
        // A founder has its name from the beginning, so that answer does not show that it has run.
        let cluster = self.members_of(member)?;
        if let Some(id) = cluster.member_by_peer_url(&self.url()).map(|own| own.id)
            && let Some(cluster) = self.confirm_unused(id, &cluster)?
        {
            let (needed, reads) = (cluster.levels(), self.reads);
            return if reads.covers(needed) {
                Ok(Boot::Join { id, cluster })
            } else {
                Err(SetupError::Level { needed, reads })
            };
        }
        if replace && !self.is_replacement.replace(true) {
            log::warn!(
                target: LOG_TARGET,
                "this member repairs itself: it asks to replace the member that has run at {}, under a new id",
                self.url()
            );
        }
        self.follow(self.answer_of(member, replace)?, member)
    }

    /// The members of the leader of `cluster`, if that confirms by a read index that the member `id` has published
    /// nothing, and remembers no acknowledgement of it. `None` if the member has run.
    ///
    /// # Errors
    /// No leader answers. A member without one may know nothing of what the others have done.
    pub fn confirm_unused(
        &self,
        id: u64,
        cluster: &Cluster,
    ) -> Result<Option<Cluster>, SetupError> {
        if has_run(cluster, id) {
            return Ok(None);
        }
        let others = cluster.members().filter(|it| it.id != id).flat_map(|it| it.peer_urls.clone());
        let others: Vec<_> = others.filter(|url| !self.is_own(url)).collect();
        let asker = &self.asker;
        let answers = in_parallel(&others, |url| has_acknowledged(asker, url, id));
        let answer = others.iter().zip(answers).find_map(|(url, answer)| Some((url, answer?)));
        let Some((leader, has_acknowledged)) = answer else {
            let reason = "no leader of this release confirms that this member has never run";
            return Err(later(&others.join(", "), &reason));
        };
        let known = self.members_of(leader)?;
        let is_unused =
            known.id() == cluster.id() && known.member(id).is_some() && !has_run(&known, id);
        Ok((is_unused && !has_acknowledged).then_some(known))
    }

    fn answer_of(&self, member: &str, replace: bool) -> Result<JoinAnswer, SetupError> {
        let other_urls = self.urls.iter().skip(1).cloned().collect();
        let reads = (self.reads.library, self.reads.machine);
        let request = json(&JoinRequest { url: self.url(), other_urls, reads, replace });
        match query_with(
            &self.asker.options,
            &[member.to_owned()],
            QUERY_JOIN,
            request,
            ANSWER_TIMEOUT,
        ) {
            Ok(answer) => serde_json::from_slice(&answer).map_err(|it| later(member, &it)),
            // A member that was started by a `NodeBuilder` only lists the members.
            Err(QueryError::Refused { refusal: Refusal::NoAnswer, .. }) => Ok(JoinAnswer::Listed),
            Err(error) => Err(SetupError::Unreachable(error)),
        }
    }

    fn follow(&self, answer: JoinAnswer, member: &str) -> Result<Boot, SetupError> {
        let url = self.url();
        match answer {
            JoinAnswer::Listed => {}
            JoinAnswer::NotInvited => return Err(SetupError::NotInvited { url }),
            JoinAnswer::Started => return Err(SetupError::InUse { url }),
            JoinAnswer::Needs(library, machine) => {
                return Err(SetupError::Level {
                    needed: Levels::new(library, machine),
                    reads: self.reads,
                });
            }
            JoinAnswer::Later(reason) => return Err(later(member, &reason)),
        }
        let cluster = self.members_of(member)?;
        match cluster.member_by_peer_url(&url) {
            None => Err(SetupError::NotInvited { url }),
            Some(own) if own.is_started() => Err(SetupError::InUse { url }), // M1
            Some(own) if cluster.birth(own.id).is_some() => {
                Err(later(member, &"it has not applied its log yet"))
            }
            Some(own) => Ok(Boot::Join { id: own.id, cluster }),
        }
    }

    fn members_of(&self, member: &str) -> Result<Cluster, SetupError> {
        let urls = [member.to_owned()];
        let listed =
            query_with(&self.asker.options, &urls, QUERY_MEMBERS, Bytes::new(), ANSWER_TIMEOUT);
        Cluster::decode(&listed.map_err(SetupError::Unreachable)?).map_err(|it| later(member, &it))
    }
}

/// What the member at `url` remembers of the member `id`, if it leads.
pub(super) fn has_acknowledged(asker: &Asker, url: &str, id: u64) -> Option<bool> {
    serde_json::from_slice(&asker.query(url, QUERY_ACKNOWLEDGED, json(&id)).ok()?).ok()
}

fn later(member: &str, reason: &dyn Display) -> SetupError {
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
