//! The questions that an [`Admission`] decides: may a member found its cluster, and does its directory belong to the
//! cluster of its list (M13, M15)?

use oarlock_core::SnapshotView;
use oarlock_core::bootstrap::{
    Admission, Answer, Boot, Decision, Place, Recovered, Unwelcome, check_welcome,
};
use oarlock_membership::Cluster;
use oarlock_transport::{Identity, QUERY_MEMBERS, QueryError};

use super::peers::StartingMember;
use super::rounds::{self, Rounds};
use super::{Disk, SetupError};
use crate::network::fixed_answers;
use crate::survey::{self, Surveyor};

impl StartingMember<'_> {
    /// This member's id, and the listed founders at level 0.0.
    pub(super) fn founders(&self) -> Result<(u64, Cluster), SetupError> {
        let (intent, url) = (&self.intent, self.intent.url());
        let cluster =
            Cluster::from_initial(&intent.token, &intent.members).map_err(SetupError::Founders)?;
        let id = cluster.member_by_peer_url(&url).ok_or(SetupError::NotAFounder { url })?.id;
        Ok((id, cluster))
    }

    /// Waits until no peer objects to a new cluster, which begins empty or with `backup`. If other founders have begun,
    /// it takes their levels (L11).
    pub(super) async fn found(
        &self,
        backup: Option<&mut dyn SnapshotView>,
        disk: &Disk,
    ) -> Result<Boot, SetupError> {
        let (id, founders) = self.founders()?;
        let others = self.intent.others();
        let mut answers: Vec<_> = others.iter().map(|_| Ok(())).collect();
        self.check_applications(&others, &mut answers).await?;

        let at = |levels| founders.clone().founded_at(levels);
        let cluster = at(self.intent.founding_levels);
        let mut admission = match backup {
            Some(backup) => {
                Admission::restore(id, &cluster, backup).map_err(|error| disk.not_booted(error))?
            }
            None => Admission::found(id, &cluster)
                .or_any_of(self.intent.adoptable_levels.iter().copied().map(at)),
        };
        // Founders whose ports are open would otherwise wait for each other's answers until they time out.
        let listener = match admission.planned().filter(|_| !others.is_empty()) {
            Some((id, planned)) => {
                Some(self.port.listen(Identity::new(id, planned.id()), fixed_answers(Vec::new()))?)
            }
            None => None,
        };
        self.surveyor().run(&mut admission, listener).await?;

        let needed = admission.planned().map_or(cluster.levels(), |(_, begun)| begun.levels());
        if !self.intent.reads.covers(needed) {
            return Err(SetupError::Level { needed, reads: self.intent.reads });
        }
        Ok(Boot::New { id, cluster: at(needed) })
    }

    /// Asks the listed members until one admits this one. If it `may_found`, it does so once all are fellow founders.
    pub(super) async fn enter(&self, may_found: bool) -> Result<Boot, SetupError> {
        let deadline = self.deadline(rounds::DEFAULT_TIMEOUT);
        let join =
            async |url: &str, _: &Cluster| self.request_join(url, self.intent.replaces).await;
        if !may_found {
            return Rounds::begin(self, None, deadline)?.until_granted(join).await;
        }
        let (id, founders) = self.founders()?;
        let cluster = founders.founded_at(self.intent.founding_levels);
        let mut rounds = Rounds::begin(self, Some((id, cluster.clone())), deadline)?;
        let listened_at = self.asker.network.after(self.intent.founding_delay);
        loop {
            // Read before the answers: a fellow that dials has founded, and so answers as a member afterwards.
            let has_listened = self.has_passed(listened_at);
            let diallers = rounds.listener.diallers();
            let is_dialled = !diallers.is_empty();
            let answers = rounds.probe().await?;
            if let Some(fellows) = all_fellows(&answers, &cluster) {
                let has_begun = fellows.iter().any(|fellow| matches!(fellow, Answer::Member(_)));
                if is_dialled && !has_begun {
                    // A survivor outside the list has dialled.
                    survey::check_expected(id, &diallers).map_err(SetupError::Unwelcome)?;
                    return Err(SetupError::InUse { url: self.intent.url() });
                }
                if Admission::found(id, &cluster).decide(&fellows) == Ok(Decision::Start) {
                    if has_begun || has_listened {
                        return Ok(Boot::New { id, cluster });
                    }
                    self.asker.pause().await;
                    continue;
                }
            }
            if let Some(how) = rounds.try_members(answers, &join).await? {
                return Ok(how);
            }
        }
    }

    /// Asks the listed members once about a restarted one. Returns whether its URL is free of other members.
    pub(super) async fn check_belongs(&self, recovered: &Recovered) -> Result<bool, SetupError> {
        let urls = &self.intent.urls;
        let mut admission = Admission::rejoin(recovered, urls, &self.intent.others());
        let reports = self.surveyor().ask(admission.peers(), QUERY_MEMBERS).await;
        let answers: Vec<_> = reports.iter().flatten().cloned().map(Answer::Member).collect();
        admission.decide(&answers).map_err(SetupError::Unwelcome)?;
        let place = Place::new(recovered.cluster.id(), recovered.id, urls);
        Ok(!matches!(check_welcome(place, &reports), Err(Unwelcome::NotItsPlace { .. })))
    }

    fn surveyor(&self) -> Surveyor<'_> {
        Surveyor {
            network: self.asker.network,
            port: self.port,
            answer_timeout: self.asker.timeout,
            timeout: self.intent.timeout.unwrap_or(survey::DEFAULT_TIMEOUT),
            founding_delay: self.intent.founding_delay,
        }
    }
}

/// The answers, if every peer plans or runs the `planned` cluster. A silent peer may be the only one with data.
fn all_fellows(answers: &[Result<Answer, QueryError>], planned: &Cluster) -> Option<Vec<Answer>> {
    let fellow = |answer: &Result<Answer, QueryError>| match answer {
        Ok(answer @ (Answer::Member(theirs) | Answer::Planned(theirs))) => {
            (theirs.id() == planned.id()).then(|| answer.clone())
        }
        _ => None,
    };
    answers.iter().map(fellow).collect()
}
