//! The first start of a member that was given only the list of its peers: it joins them, or founds with all (M15).

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use oarlock_core::bootstrap::{Admission, Answer, Boot, Decision};
use oarlock_core::driver::after;
use oarlock_membership::Cluster;
use oarlock_transport::{Identity, QUERY_MEMBERS, QueryError};

use super::peers::{QUERY_APPLICATION, RETRY_PAUSE, json};
use super::{Applicant, Asker, LOG_TARGET, SetupError};
use crate::survey::{QUERY_PLAN, Waiting};

/// Longer than a join's, because all founders have to run at the same time.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether a peer that reports a cluster is asked for admission.
pub(super) enum Fit {
    Yes,
    /// The peer may still replay its log.
    NotYet,
    No,
}

type Screen<'a> = &'a dyn Fn(&Cluster) -> Result<Fit, SetupError>;

impl Applicant<'_> {
    /// Asks the `others` of the list until one admits this member, or all are its fellow founders. `plan` has its id
    /// and the cluster to found; without one, it only joins.
    ///
    /// # Errors
    /// The refusal, or what each peer has answered when the time has passed.
    pub fn join_or_found(
        &self,
        others: &[String],
        plan: Option<(u64, Cluster)>,
    ) -> Result<Boot, SetupError> {
        self.enter(others, plan, &|_| Ok(Fit::Yes))
    }

    pub(super) fn enter(
        &self,
        others: &[String],
        plan: Option<(u64, Cluster)>,
        screen: Screen<'_>,
    ) -> Result<Boot, SetupError> {
        // No founder may take a member for its fellow that only joins: that one may hold damaged data.
        let may_found = plan.is_some();
        let (id, cluster) = plan.unwrap_or_else(|| (1, Cluster::new(0)));
        let asker = &self.asker;
        let mut answers = vec![(QUERY_PLAN, cluster.encode().into())];
        answers.extend(asker.application.iter().map(|it| (QUERY_APPLICATION, json(it))));
        let (transport, waiting) =
            ((self.bind)(Identity::new(id, cluster.id()))?, Arc::new(Waiting::new(answers)));
        transport.start(waiting.clone())?;
        let listened_at = after(self.founding_delay);
        let deadline = after(self.timeout.unwrap_or(DEFAULT_TIMEOUT));
        let mut logged = Vec::new();
        loop {
            // Read before the answers: a fellow that dials has founded, and so answers as a member afterwards.
            let has_listened = Instant::now() >= listened_at;
            let is_dialled = waiting.is_dialled(&transport);
            let answers = asker.ask_fellows(others, |url| probe(asker, url))?;
            if let Some(fellows) = all_fellows(&answers, &cluster).filter(|_| may_found) {
                let has_begun = fellows.iter().any(|it| matches!(it, Answer::Member(_)));
                if is_dialled && !has_begun {
                    return Err(SetupError::InUse { url: self.url() }); // by a survivor outside the list
                }
                if Admission::found(id, &cluster).decide(&fellows) == Ok(Decision::Start) {
                    if has_begun || has_listened {
                        return Ok(Boot::New { id, cluster });
                    }
                    thread::sleep(RETRY_PAUSE);
                    continue;
                }
            }
            let (silent, reasons) = match self.join_any(others, answers, &cluster, screen)? {
                Round::Admitted(how) => return Ok(*how),
                Round::Waits { silent, reasons } => (silent, reasons),
            };
            if Instant::now() >= deadline {
                return Err(SetupError::NoCluster { silent, reasons });
            }
            if logged != reasons {
                log::info!(
                    target: LOG_TARGET,
                    "waiting to join or found a cluster: {}. If a majority has lost its data, rescue a survivor",
                    reasons.join("; ")
                );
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
        screen: Screen<'_>,
    ) -> Result<Round, SetupError> {
        let (mut silent, mut reasons, mut members, mut refusals) = (Vec::new(), Vec::new(), 0, 0);
        for (url, answer) in others.iter().zip(answers) {
            let reason = match answer {
                Ok(Answer::Planned(theirs)) if theirs.id() == 0 || planned.id() == 0 => {
                    "waits to be admitted itself".into()
                }
                Ok(Answer::Planned(theirs)) if theirs.id() == planned.id() => continue,
                Ok(Answer::Planned(_)) => "has another list of peers, or another token".into(),
                Ok(Answer::Member(theirs)) => {
                    members += 1;
                    let asked = match screen(&theirs)? {
                        Fit::Yes => self.ask_as_peer(url, self.replaces),
                        Fit::NotYet => {
                            let reason = "it does not know this data directory yet".into();
                            Err(SetupError::NotAdmitted { url: url.clone(), reason })
                        }
                        Fit::No => Err(SetupError::InUse { url: self.url() }),
                    };
                    match asked {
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
            return Err(SetupError::InUse { url: self.url() });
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
