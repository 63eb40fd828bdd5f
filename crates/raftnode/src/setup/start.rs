//! The first start of a member that was given only the list of its peers: it joins them, or founds with all (M15).

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use oarlock_core::bootstrap::{Admission, Answer, Boot, Decision};
use oarlock_core::driver::after;
use oarlock_membership::Cluster;
use oarlock_transport::{Identity, QUERY_MEMBERS, QueryError};

use super::join::JoinRequest;
use super::peers::{Asker, QUERY_APPLICATION, RETRY_PAUSE, json};
use super::{NodeSetup, SetupError};
use crate::survey::{QUERY_PLAN, Waiting};

/// Longer than a join's, because all founders have to run at the same time.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// What [`NodeSetup::start`] does about lost directories.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum StartMode {
    /// A member that has lost its directory is refused until its URL is removed from the cluster.
    #[default]
    Plain,
    /// A member with an empty directory replaces the one that had its URL, under a new id. Set this mode on all
    /// members, because the member that receives the request needs it too. That member removes the predecessor only if
    /// the predecessor is not connected, the new member answers at its URL, a majority runs without the predecessor, no
    /// other member is still joining, and the limit of learners leaves room for the new one. A learner that was not to
    /// become a voter is replaced by a learner.
    ///
    /// The URL has to be in the list of the member that receives the request. A URL proves no identity: any process
    /// that takes over the address can read the state. With an `https` URL and [open joins](NodeSetup::open_joins), a
    /// trusted certificate admits the new member instead.
    Replace,
    /// The majority is lost for good, and this member continues alone with its whole log, including entries that are
    /// not known to be committed. Entries that only other members had are lost. The former members' URLs count as
    /// invited, like those of the list, which may be empty.
    ///
    /// During the [founding delay](NodeSetup::founding_delay), the member first queries the members that its log or the
    /// list names, the members that their answers name, and the members that dial it. The rescue is refused if a
    /// majority answers, if another survivor has a newer log or has been rescued, if a process at one of the URLs
    /// cannot be queried, or if the directory has no data. A member that is already the only voter just restarts.
    ///
    /// This mode may have been left in the program by mistake. So if the directory's previous start also had this mode,
    /// even a refused start, the call never rescues. It restarts the member once a majority answers, and otherwise
    /// fails after the [timeout](NodeSetup::join_timeout). One start of another kind allows the next rescue, and ends
    /// the invitation of the former members.
    Rescue,
}

impl NodeSetup {
    /// Asks the `others` of the list until one admits this member, or all are its fellow founders.
    pub(super) fn join_or_found(
        &self,
        peers: &[String],
        others: &[String],
        request: &JoinRequest,
        asker: &Asker,
    ) -> Result<Boot, SetupError> {
        let (id, cluster) = self.founders(peers)?;
        let mut answers = vec![(QUERY_PLAN, cluster.encode().into())];
        answers.extend(asker.application.iter().map(|it| (QUERY_APPLICATION, json(it))));
        let (transport, waiting) =
            (self.bind(Identity::new(id, cluster.id()))?, Arc::new(Waiting::new(answers)));
        transport.start(waiting.clone())?;
        let listened_at = after(self.founding_delay);
        let deadline = after(self.join_timeout.unwrap_or(DEFAULT_TIMEOUT));
        let mut logged = Vec::new();
        loop {
            // Read before the answers: a fellow that dials has founded, and so answers as a member afterwards.
            let has_listened = Instant::now() >= listened_at;
            let is_dialled = waiting.is_dialled(&transport);
            let answers = asker.ask_fellows(others, |url| probe(asker, url))?;
            if let Some(fellows) = all_fellows(&answers, &cluster) {
                let has_begun = fellows.iter().any(|it| matches!(it, Answer::Member(_)));
                if is_dialled && !has_begun {
                    return Err(SetupError::InUse { url: self.url.clone() }); // by a survivor outside the list
                }
                if Admission::found(id, &cluster).decide(&fellows) == Ok(Decision::Start) {
                    if has_begun || has_listened {
                        return Ok(Boot::New { id, cluster });
                    }
                    thread::sleep(RETRY_PAUSE);
                    continue;
                }
            }
            let (silent, reasons) =
                match self.join_any(others, answers, &cluster, request, asker)? {
                    Round::Admitted(how) => return Ok(*how),
                    Round::Waits { silent, reasons } => (silent, reasons),
                };
            if Instant::now() >= deadline {
                return Err(SetupError::NoCluster { silent, reasons });
            }
            if logged != reasons {
                log::info!("waiting to join or found a cluster: {}", reasons.join("; "));
                logged = reasons;
            }
            thread::sleep(RETRY_PAUSE);
        }
    }

    /// Asks the peers that run a cluster to admit this member.
    fn join_any(
        &self,
        others: &[String],
        answers: Vec<Result<Answer, QueryError>>,
        planned: &Cluster,
        request: &JoinRequest,
        asker: &Asker,
    ) -> Result<Round, SetupError> {
        let (mut silent, mut reasons, mut members, mut refusals) = (Vec::new(), Vec::new(), 0, 0);
        for (url, answer) in others.iter().zip(answers) {
            let reason = match answer {
                Ok(Answer::Planned(theirs)) if theirs.id() == planned.id() => continue,
                Ok(Answer::Planned(_)) => "has another list of peers, or another token".into(),
                Ok(Answer::Member(_)) => {
                    members += 1;
                    match request.ask_as_peer(url, &asker.options, self.joins.replaces) {
                        Ok(how) => return Ok(Round::Admitted(how.into())),
                        Err(SetupError::InUse { .. }) => {
                            refusals += 1;
                            "knows another directory at this URL, and does not replace it".into()
                        }
                        Err(SetupError::NotInvited { .. }) => {
                            "runs a cluster, and has to be restarted with a list that has this URL"
                                .into()
                        }
                        Err(SetupError::NotAdmitted { reason, .. }) => {
                            format!("runs a cluster, and cannot admit this member now ({reason})")
                        }
                        Err(SetupError::Unreachable(error)) => {
                            silent.push(url.clone());
                            format!("does not answer ({error})")
                        }
                        Err(error) => return Err(error),
                    }
                }
                Ok(_) => "knows no members yet".into(),
                Err(error) => {
                    silent.push(url.clone());
                    format!("does not answer ({error})")
                }
            };
            reasons.push(format!("{url} {reason}"));
        }
        if refusals > 0 && refusals == members {
            return Err(SetupError::InUse { url: self.url.clone() });
        }
        Ok(Round::Waits { silent, reasons })
    }
}

enum Round {
    Admitted(Box<Boot>),
    Waits { silent: Vec<String>, reasons: Vec<String> },
}

fn probe(asker: &Asker, url: &str) -> Result<Answer, QueryError> {
    Ok(match asker.cluster(url, QUERY_MEMBERS)? {
        Some(cluster) => Answer::Member(cluster),
        None => asker.cluster(url, QUERY_PLAN)?.map_or(Answer::Silent, Answer::Planned),
    })
}

/// The answers, if every peer plans or runs the `planned` cluster. A silent one may be the only one with data.
fn all_fellows(answers: &[Result<Answer, QueryError>], planned: &Cluster) -> Option<Vec<Answer>> {
    let fellow = |answer: &Result<Answer, QueryError>| match answer {
        Ok(answer @ (Answer::Member(theirs) | Answer::Planned(theirs))) => {
            (theirs.id() == planned.id()).then(|| answer.clone())
        }
        _ => None,
    };
    answers.iter().map(fellow).collect()
}
