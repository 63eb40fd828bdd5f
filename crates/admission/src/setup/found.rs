//! The questions that an [`Admission`] decides: may a member found its cluster, and does its directory belong to the
//! cluster of its list (M13, M15)?

use oarlock_core::SnapshotView;
use oarlock_core::bootstrap::{
    Admission, Answer, Boot, Place, Recovered, Unwelcome, check_welcome, has_run,
};
use oarlock_membership::Cluster;
use oarlock_transport::Identity;

use super::log_end::LogEnd;
use super::peers::{LONG_TIMEOUT, StartingMember};
use super::waits::Applicant;
use super::{Disk, SetupError};
use crate::founding;
use crate::rounds::{Evidence, Next, Peer};
use crate::survey::DEFAULT_TIMEOUT;

impl StartingMember<'_> {
    /// This member's id, and the listed founders at level 0.0.
    pub(super) fn founders(&self) -> Result<(u64, Cluster), SetupError> {
        let intent = &self.intent;
        let url = intent.url();
        let cluster =
            Cluster::from_initial(&intent.token, &intent.members).map_err(SetupError::Founders)?;
        let id = cluster.member_by_peer_url(&url).ok_or(SetupError::NotAFounder { url })?.id;
        Ok((id, cluster))
    }

    /// Waits until no peer objects to a new cluster, which begins empty or with `backup`. If other founders have begun,
    /// it takes their levels (L11). Also returns the id of the cluster that the peers were asked about.
    pub(super) async fn found(
        &self,
        backup: Option<&mut dyn SnapshotView>,
        disk: &Disk,
    ) -> Result<(Boot, Option<u64>), SetupError> {
        let (id, founders) = self.founders()?;
        let cluster = founders.clone().founded_at(self.intent.founding_levels);
        let mut may_warn = backup.is_some();
        let mut admission = match backup {
            Some(backup) => {
                Admission::restore(id, &cluster, backup).map_err(|error| disk.not_booted(error))?
            }
            None => {
                let levels = self.intent.adoptable_levels.iter();
                let adoptable = levels.map(|levels| founders.clone().founded_at(*levels));
                Admission::found(id, &cluster).or_any_of(adoptable)
            }
        };

        let delay = self.intent.founding_delay;
        let mut rounds = self.rounds(DEFAULT_TIMEOUT).surveying(&admission, delay);
        rounds.is_blank = |peer| LogEnd::told_by(peer).is_some_and(|end| end.has_just_founded());

        let decide = async |mut evidence: Evidence, _: &mut _| {
            self.check_applications(&mut evidence.peers).await?;
            if may_warn && let Some((_, ours)) = admission.planned() {
                let theirs = evidence.peers.iter().filter_map(|peer| match &peer.answer {
                    Ok(Answer::Member(theirs) | Answer::Planned(theirs)) => Some(theirs),
                    _ => None,
                });
                may_warn = !founding::warn_of_other_backup(id, ours, theirs);
            }

            match founding::decide(&mut admission, &evidence, delay, SetupError::Unwelcome) {
                Ok(Next::Done(())) if self.awaits_replay(&evidence) => Ok(Next::Listen),
                decision => decision,
            }
        };
        rounds.run(decide).await?;

        let needed = admission.planned().map_or(cluster.levels(), |(_, begun)| begun.levels());
        if !self.intent.reads.covers(needed) {
            return Err(SetupError::Level { needed, reads: self.intent.reads });
        }
        let admitted = admission.planned().map(|(_, planned)| planned.id());
        Ok((Boot::New { id, cluster: founders.founded_at(needed) }, admitted))
    }

    /// Asks the listed members until one admits this one, or all are fellow founders and [`founding`] has no objection.
    pub(super) async fn join_or_found(&self) -> Result<Boot, SetupError> {
        let (id, founders) = self.founders()?;
        let cluster = founders.founded_at(self.intent.founding_levels);
        let refusal = |objection| match objection {
            Unwelcome::AlreadyBootstrapped { .. } => SetupError::InUse { url: self.intent.url() },
            other => SetupError::Unwelcome(other),
        };

        let decide = async |mut evidence: Evidence, _: &mut _| {
            self.check_applications(&mut evidence.peers).await?;
            // A silent peer may be the only one with data.
            if !evidence.peers.iter().all(|peer| is_fellow(peer, id, &cluster)) {
                let join = async |url: &str, _: &Evidence| {
                    self.request_join(url, self.intent.replaces).await
                };
                return self.try_members(evidence, Applicant::Founder(cluster.id()), join).await;
            }

            // The wait for the last founder has left time for dials, even without a delay.
            founding::check_diallers(id, &cluster, &evidence).map_err(refusal)?;
            let admission = &mut Admission::found(id, &cluster);
            let delay = self.intent.founding_delay;
            Ok(match founding::decide(admission, &evidence, delay, refusal)? {
                Next::Done(()) if self.awaits_replay(&evidence) => Next::Listen,
                Next::Done(()) => Next::Done(Boot::New { id, cluster: cluster.clone() }),
                Next::Listen => Next::Listen,
                Next::Wait(reason, error) => Next::Wait(reason, error),
            })
        };

        // A cluster that admits this member dials it at once, while it still listens as a founder.
        let mut rounds = self.rounds(LONG_TIMEOUT).planning(id, &cluster);
        rounds.identity = rounds.identity.map(Identity::tentative);
        rounds.run(decide).await
    }

    /// Whether a peer may have yet to apply the entries that show an earlier run of this founder. The wait is bounded,
    /// because a peer under load may always have entries to apply.
    fn awaits_replay(&self, evidence: &Evidence) -> bool {
        let mut ends = evidence.peers.iter().filter_map(LogEnd::told_by);
        !self.intent.founding_delay.is_zero()
            && evidence.listened < self.asker.patience()
            && ends.any(|end| end.replays && !end.has_just_founded())
    }

    /// Asks the listed members once about a restarted one. Returns whether its URL is free of other members.
    pub(super) async fn check_belongs(&self, recovered: &Recovered) -> Result<bool, SetupError> {
        let urls = &self.intent.urls;
        let decide = async |evidence: Evidence, others: &mut Vec<String>| {
            let answers: Vec<_> = evidence.clusters().cloned().map(Answer::Member).collect();
            let mut admission = Admission::rejoin(recovered, urls, others);
            admission.decide(&answers).map_err(SetupError::Unwelcome)?;
            let reports: Vec<_> = evidence.clusters().cloned().map(Some).collect();
            let checked =
                check_welcome(Place::new(recovered.cluster.id(), recovered.id, urls), &reports);
            Ok(Next::Done(!matches!(checked, Err(Unwelcome::NotItsPlace { .. }))))
        };
        self.rounds(DEFAULT_TIMEOUT).run(decide).await
    }
}

/// Whether the peer plans or runs the `planned` cluster, and knows no earlier run of the founder `id`.
fn is_fellow(peer: &Peer, id: u64, planned: &Cluster) -> bool {
    let Ok(Answer::Member(theirs) | Answer::Planned(theirs)) = &peer.answer else { return false };
    theirs.id() == planned.id() && !has_run(theirs, id) && !theirs.is_removed(id)
}
