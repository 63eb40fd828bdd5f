//! The checks that an [`Admission`] decides: may a member bootstrap its cluster, and does its directory belong to the
//! cluster of its list (M13, M15)?

use std::time::Duration;

use crate::{Admission, Answer, MemberIdentity, check_membership, has_run};
use oarlock_core::SnapshotView;
use oarlock_core::bootstrap::{Boot, Recovered, Unwelcome};
use oarlock_membership::{Cluster, quorum};
use oarlock_transport::Identity;

use super::log_end::LogEnd;
use super::peers::{LONG_TIMEOUT, StartingMember};
use super::waits::{self, Applicant};
use super::{Disk, SetupError, Watcher};
use crate::bootstrap;
use crate::rounds::{Evidence, Next, Peer};
use crate::survey::DEFAULT_TIMEOUT;

const STOPPED: &str = "the program has stopped the start";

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
    pub(super) async fn bootstrap(
        &self,
        backup: Option<&mut dyn SnapshotView>,
        disk: &Disk,
    ) -> Result<(Boot, Option<u64>), SetupError> {
        let (id, founders) = self.founders()?;
        let cluster = founders.clone().bootstrapped_at(self.intent.bootstrap_levels);
        let mut may_warn = backup.is_some();
        let awaits_all = self.intent.awaits_all_founders && backup.is_none();
        let mut admission = match backup {
            Some(backup) => {
                Admission::restore(id, &cluster, backup).map_err(|error| disk.not_booted(error))?
            }
            None => {
                let levels = self.intent.adoptable_levels.iter();
                let adoptable = levels.map(|levels| founders.clone().bootstrapped_at(*levels));
                Admission::bootstrap(id, &cluster).or_any_of(adoptable)
            }
        };

        let delay = self.intent.founding_delay;
        let mut rounds = self.rounds(DEFAULT_TIMEOUT).surveying(&admission, delay);
        rounds.is_blank =
            |peer| LogEnd::told_by(peer).is_some_and(|end| end.has_just_bootstrapped());

        let mut last_absence = Duration::ZERO;
        let decide = async |mut evidence: Evidence, _: &mut _| {
            if self.watcher.is_some_and(Watcher::is_stopped) {
                let reasons = vec![STOPPED.into()];
                return Err(SetupError::NoCluster { silent: Vec::new(), reasons });
            }
            self.check_applications(&mut evidence.peers).await?;
            if may_warn && let Some((_, ours)) = admission.planned() {
                let theirs = evidence.peers.iter().filter_map(|peer| match &peer.answer {
                    Ok(Answer::Member(theirs) | Answer::Planned(theirs)) => Some(theirs),
                    _ => None,
                });
                may_warn = !bootstrap::warn_of_other_backup(id, ours, theirs);
            }

            let next = bootstrap::decide(&mut admission, &evidence, delay, SetupError::Unwelcome)?;
            if !matches!(next, Next::Done(())) {
                return Ok(next);
            }
            if awaits_all && let Some(wait) = self.await_founders(id, &founders, &evidence) {
                last_absence = evidence.listened;
                return Ok(wait);
            }
            Ok(if self.awaits_replay(&evidence, last_absence) { Next::Listen } else { next })
        };
        rounds.run(decide).await?;

        let needed = admission.planned().map_or(cluster.levels(), |(_, begun)| begun.levels());
        let admitted = admission.planned().map(|(_, planned)| planned.id());
        Ok((Boot::New { id, cluster: founders.bootstrapped_at(needed) }, admitted))
    }

    /// The wait of the founder `id` for those that have not shown that they lack data (M24). A late founder needs no
    /// more than a running majority, which would remember it.
    fn await_founders(
        &self,
        id: u64,
        founders: &Cluster,
        evidence: &Evidence,
    ) -> Option<Next<(), SetupError>> {
        let levels = self.intent.adoptable_levels.iter().chain([&self.intent.bootstrap_levels]);
        let ours: Vec<_> =
            levels.map(|levels| founders.clone().bootstrapped_at(*levels).id()).collect();

        let mut running = 0;
        let mut silent = Vec::new();
        let mut reasons = Vec::new();
        for founder in founders.members().filter(|founder| founder.id != id) {
            let name = format!("{} at {}", founder.name, founder.peer_urls.join(","));
            let peers = || evidence.peers.iter().filter(|peer| peer.is_at(&founder.peer_urls));
            match evidence.answer_at(&founder.peer_urls) {
                Answer::Member(_) => running += 1,
                Answer::Planned(theirs) if ours.contains(&theirs.id()) => {}
                Answer::Planned(_) => reasons.push(format!("{name} {}", waits::OTHER_PLAN)),
                _ if peers().any(Peer::waits_to_join) => {}
                _ if evidence.clusters().any(|known| known.is_removed(founder.id)) => {}
                _ => silent.push(match peers().find_map(|peer| peer.answer.as_ref().err()) {
                    Some(error) => format!("{name} ({error})"),
                    None => name,
                }),
            }
        }

        if quorum::is_majority(running, founders.members().len()) {
            return None;
        }
        if !reasons.is_empty() {
            let text = format!("waiting to bootstrap a cluster: {}", reasons.join("; "));
            return Some(Next::Wait(text, SetupError::NoCluster { silent: Vec::new(), reasons }));
        }
        if silent.is_empty() {
            return None;
        }

        if let Some(watcher) = self.watcher {
            watcher.awaits_founders();
        }
        Some(Next::WaitWithoutEnd(format!(
            "waiting to bootstrap a cluster, because there is no answer from {}: {}",
            silent.join(" and "),
            waits::SILENT_FOUNDERS
        )))
    }

    /// Asks the listed members until one admits this one, or all are fellow founders and [`bootstrap::decide`] has no
    /// objection.
    pub(super) async fn join_or_bootstrap(&self) -> Result<Boot, SetupError> {
        let (id, founders) = self.founders()?;
        let cluster = founders.bootstrapped_at(self.intent.bootstrap_levels);
        let refusal = |objection| match objection {
            Unwelcome::AlreadyBootstrapped { .. } => SetupError::InUse { url: self.intent.url() },
            other => SetupError::Unwelcome(other),
        };

        let mut last_absence = Duration::ZERO;
        let decide = async |mut evidence: Evidence, _: &mut _| {
            self.check_applications(&mut evidence.peers).await?;
            if !self.has_enough_fellows(id, &cluster, &evidence) {
                last_absence = evidence.listened;
                let join = async |url: &str, _: &Evidence| {
                    self.request_join(url, self.intent.replaces).await
                };
                return self.try_members(evidence, Applicant::Founder(cluster.id()), join).await;
            }

            // The wait for the last founder has left time for dials, even without a delay.
            bootstrap::check_diallers(id, &cluster, &evidence).map_err(refusal)?;
            let admission = &mut Admission::bootstrap(id, &cluster);
            let delay = self.intent.founding_delay;
            Ok(match bootstrap::decide(admission, &evidence, delay, refusal)? {
                Next::Done(()) if self.awaits_replay(&evidence, last_absence) => Next::Listen,
                Next::Done(()) => Next::Done(Boot::New { id, cluster: cluster.clone() }),
                Next::Listen => Next::Listen,
                Next::Wait(reason, error) => Next::Wait(reason, error),
                Next::WaitWithoutEnd(reason) => Next::WaitWithoutEnd(reason),
            })
        };

        // A cluster that admits this member dials it at once, while it still listens as a founder.
        let mut rounds = self.rounds(LONG_TIMEOUT).planning(id, &cluster);
        rounds.identity = rounds.identity.map(Identity::tentative);
        rounds.run(decide).await
    }

    /// Whether the founder `id` may bootstrap the `planned` cluster. A silent peer may be the only one with data.
    fn has_enough_fellows(&self, id: u64, planned: &Cluster, evidence: &Evidence) -> bool {
        let (fellows, others): (Vec<_>, Vec<_>) =
            evidence.peers.iter().partition(|peer| is_fellow(peer, id, planned));
        if self.intent.awaits_all_founders {
            return others.is_empty();
        }

        let has_majority = quorum::has_majority(planned.voters(), |founder| {
            founder.id == id || fellows.iter().any(|peer| peer.is_at(&founder.peer_urls))
        });
        has_majority && others.iter().all(|peer| peer.answer.is_err())
    }

    /// Whether a peer may have yet to apply the entries that show an earlier run of this founder. The wait is bounded,
    /// because a peer under load may always have entries to apply. It counts from the `last_absence` of a founder.
    fn awaits_replay(&self, evidence: &Evidence, last_absence: Duration) -> bool {
        let mut ends = evidence.peers.iter().filter_map(LogEnd::told_by);
        !self.intent.founding_delay.is_zero()
            && evidence.listened < last_absence.saturating_add(self.asker.silence_timeout())
            && ends.any(|end| end.replays && !end.has_just_bootstrapped())
    }

    /// Asks the listed members once about a restarted one. Returns whether its URL is free of other members.
    pub(super) async fn check_belongs(&self, recovered: &Recovered) -> Result<bool, SetupError> {
        let urls = &self.intent.urls;
        let decide = async |evidence: Evidence, others: &mut Vec<String>| {
            let answers: Vec<_> = evidence.clusters().cloned().map(Answer::Member).collect();
            let mut admission = Admission::rejoin(recovered, urls, others);
            admission.decide(&answers).map_err(SetupError::Unwelcome)?;
            let reports: Vec<_> = evidence.clusters().cloned().map(Some).collect();
            let own = MemberIdentity::new(recovered.cluster.id(), recovered.id, urls);
            let checked = check_membership(own, &reports);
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
