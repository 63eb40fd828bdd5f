//! The rounds in which a member without a node asks all listed peers, and answers them meanwhile.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use oarlock_core::bootstrap::Answer;
use oarlock_membership::Cluster;
use oarlock_transport::{Identity, QUERY_MEMBERS, QueryError};

use super::peers::{QUERY_APPLICATION, Reply, StartingMember, as_cluster, json};
use super::{LOG_TARGET, SetupError};
use crate::network::{Listener, Responder, fixed_answers};
use crate::survey::QUERY_PLAN;

/// Longer than the timeout of a join, because all founders have to run at the same time.
pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of a member's questions between their rounds.
pub(super) struct Rounds<'a> {
    member: &'a StartingMember<'a>,
    others: Vec<String>,
    /// The id of the cluster that the member would found, or 0.
    planned: u64,
    pub(super) listener: Box<dyn Listener>,
    deadline: Duration,
    /// The reasons for the wait that were logged last.
    logged: Vec<String>,
}

impl<'a> Rounds<'a> {
    /// Begins to answer. `plan` has the member's id and the cluster that it may found.
    pub(super) fn begin(
        member: &'a StartingMember<'a>,
        plan: Option<(u64, Cluster)>,
        deadline: Duration,
    ) -> Result<Self, SetupError> {
        Self::begin_with(member, plan, None, deadline)
    }

    /// As [`begin`](Self::begin), with a responder for `further` kinds of queries.
    pub(super) fn begin_with(
        member: &'a StartingMember<'a>,
        plan: Option<(u64, Cluster)>,
        further: Option<Responder>,
        deadline: Duration,
    ) -> Result<Self, SetupError> {
        let others = member.intent.others();
        if others.is_empty() && plan.is_none() {
            return Err(SetupError::NoMembers);
        }
        // A member that only joins must not count as a fellow founder, because it may hold damaged data.
        let (id, cluster) = plan.unwrap_or_else(|| (1, Cluster::new(0)));
        let mut answers = vec![(QUERY_PLAN, cluster.encode().into())];
        if let Some(application) = &member.intent.application {
            answers.push((QUERY_APPLICATION, json(application)));
        }
        let fixed = fixed_answers(answers);
        let responder: Responder = Arc::new(move |kind, payload| {
            fixed(kind, payload).or_else(|| further.as_ref()?(kind, payload))
        });
        let listener = member.port.listen(Identity::new(id, cluster.id()), responder)?;
        Ok(Self { member, others, planned: cluster.id(), listener, deadline, logged: Vec::new() })
    }

    /// Asks each peer which cluster it runs or plans.
    pub(super) async fn probe(&self) -> Result<Vec<Result<Answer, QueryError>>, SetupError> {
        let asker = self.member.asker;
        let members = asker.ask_each(&self.others, QUERY_MEMBERS, Bytes::new()).await;
        let has_no_node = |reply: &Reply| matches!(reply, Ok(None));
        let plans = asker.follow_up(&self.others, &members, has_no_node, QUERY_PLAN).await;
        let answer = |(members, plan)| {
            Ok(match as_cluster(members)? {
                Some(cluster) => Answer::Member(cluster),
                None => as_cluster(plan)?.map_or(Answer::Silent, Answer::Planned),
            })
        };
        let mut answers: Vec<_> = members.into_iter().zip(plans).map(answer).collect();
        self.member.check_applications(&self.others, &mut answers).await?;
        Ok(answers)
    }

    /// Repeats [`try_members`](Self::try_members) until a member grants the `request`.
    pub(super) async fn until_granted<T>(
        mut self,
        request: impl AsyncFn(&str, &Cluster) -> Result<T, SetupError>,
    ) -> Result<T, SetupError> {
        loop {
            let answers = self.probe().await?;
            if let Some(granted) = self.try_members(answers, &request).await? {
                return Ok(granted);
            }
        }
    }

    /// Makes the `request` of each peer that runs a cluster, until one grants it. Returns `None` after a pause if
    /// another round may succeed.
    pub(super) async fn try_members<T>(
        &mut self,
        answers: Vec<Result<Answer, QueryError>>,
        request: &impl AsyncFn(&str, &Cluster) -> Result<T, SetupError>,
    ) -> Result<Option<T>, SetupError> {
        let (mut silent, mut reasons) = (Vec::new(), Vec::new());
        let (mut members, mut refusals) = (0, 0);
        for (url, answer) in self.others.iter().zip(answers) {
            let reason = match answer {
                Ok(Answer::Planned(theirs)) if theirs.id() == 0 || self.planned == 0 => {
                    "waits to be admitted itself".into()
                }
                Ok(Answer::Planned(theirs)) if theirs.id() == self.planned => continue,
                Ok(Answer::Planned(_)) => "has another list of peers, or another token".into(),
                Ok(Answer::Member(theirs)) => {
                    members += 1;
                    match request(url, &theirs).await {
                        Ok(granted) => return Ok(Some(granted)),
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
            return Err(SetupError::InUse { url: self.member.intent.url() });
        }
        if self.member.has_passed(self.deadline) {
            return Err(SetupError::NoCluster { silent, reasons });
        }
        if self.logged != reasons {
            log::info!(
                target: LOG_TARGET,
                "waiting to join or found a cluster: {}. This is normal while the other members start. If a majority \
                 has lost its data, rescue a survivor",
                reasons.join("; ")
            );
            self.logged = reasons;
        }
        self.member.asker.pause().await;
        Ok(None)
    }
}
