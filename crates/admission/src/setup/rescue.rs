//! Asks the other members whether a forced standalone restart is needed, and whose turn it is (M18).
//!
//! The member asks the members in its log and in its list, those that their answers name, and those that dial it. Two
//! members have diverged if either has that verdict, their committed entries or summaries conflict, they hold different
//! proposals of one index and term, or the newer log lacks the other's last committed entry. The refusal then
//! recommends neither. A member of the log that answers for another cluster counts as rescued, unless its answer shows
//! another history.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::RunningMember;
use bytes::Bytes;
use oarlock_core::StartError;
use oarlock_core::bootstrap::{DirectoryVerdict, Unwelcome, inspect, stored_verdict};
use oarlock_core::util::ids::random_id;
use oarlock_logstore::{LogReader, LogStore, WalStore};
use oarlock_membership::{Cluster, Levels, UncommittedTail, same_url};
use oarlock_transport::{Identity, QueryError};
use oarlock_wire::LogSummary;

use super::log_end::{AskerLog, Exclusion, LogEnd};
use super::peers::{LONG_TIMEOUT, StartingMember, json};
use super::replay::Members;
use super::survivors::Survivors;
use super::{Disk, Intent, LOG_TARGET, RescueGuard, SetupError};
use crate::ReplayError;
use crate::rounds::{Evidence, Next, Peer};
use crate::{Fitness, log};

/// What the log of a member that is to be rescued says.
pub(super) struct Survivor {
    pub(super) end: LogEnd,
    /// The stored commit index may lag, so the members at either end of the tail may be those in force.
    pub(super) committed: Members,
    pub(super) last: Members,
    pub(super) running: RunningMember,
    /// The ids of the members' data directories.
    directory_ids: BTreeMap<u64, u64>,
    pub(super) summary: LogSummary,
    pub(super) log: Arc<dyn LogReader>,
    pub(super) commit: u64,
    has_lost_entries: bool,
}

/// The outcome of a check that has not refused the rescue.
#[derive(Debug)]
pub(super) enum RescueNeed {
    /// The member is the only voter.
    Alone,
    /// A majority runs, so the member restarts.
    Restart,
    /// The majority is lost, and this is the survivor to rescue. That removes the members at these URLs.
    Rescue { former_urls: Vec<String> },
}

impl Survivor {
    /// Reads the log of a member that is to be rescued. It fails if the member was still joining.
    pub(super) fn read(log: &WalStore, disk: &Disk) -> Result<Self, SetupError> {
        let (committed, _) = Members::of(log, UncommittedTail::Discard)
            .map_err(|error| not_replayed(disk, error))?;
        let (last, whole) =
            Members::of(log, UncommittedTail::Keep).map_err(|error| not_replayed(disk, error))?;
        if !whole.cluster.has_listed(whole.id) {
            return Err(SetupError::NothingToRescue { dir: disk.dir.clone() });
        }

        let recovered = inspect(log, &*log.snapshots()).map_err(|error| disk.not_booted(error))?;
        let verdict = stored_verdict(&log.state().map_err(StartError::from)?);
        let log = log.reader();
        let commit = recovered.hard_state.commit;
        let last_entry = (whole.last_term, whole.last_index);
        let mut end = LogEnd::at(recovered.cluster.id(), whole.id, last_entry, &*log, commit);
        end.rescues = true;
        end.nonce = Some(random_id());
        end.out = verdict.is_some().then(|| Exclusion::of(verdict));

        Ok(Self {
            end,
            committed,
            last,
            running: RunningMember::booted(&recovered),
            directory_ids: recovered.known_directory_ids(),
            summary: recovered.log_summary(),
            log,
            commit,
            has_lost_entries: matches!(verdict, Some(DirectoryVerdict::LostEntries { .. })),
        })
    }

    /// Whether a peer was wiped, and has bootstrapped again. Without a leader, its list of members does not show that.
    pub(super) fn knows_other_directory(&self, end: &LogEnd) -> bool {
        let known = self.directory_ids.get(&end.member);
        known.zip(end.directory_id).is_some_and(|(was, is)| *was != is)
    }

    /// Whether a peer that answers for another cluster shows that no rescue from this history has led there. It may be
    /// the cluster that this one was rescued or restored from.
    pub(super) fn is_no_source_of(&self, end: &LogEnd, theirs: Option<&Cluster>) -> bool {
        let Some(theirs) = theirs else { return end.out.is_some() };
        let checked = self.running.check(&[(end.member, theirs.clone())].into());
        // After its replay, a rescued member reports a later epoch.
        let has_replayed = end.directory_id.is_some() && !end.replays;
        let is_conclusive = self.last.cluster.history().is_some() || has_replayed;
        is_conclusive
            && theirs.epoch() <= self.last.cluster.epoch()
            && !matches!(checked, Err(Unwelcome::DirectoryVerdict { .. }))
    }

    /// Whether this log and that of a peer may each hold acknowledged writes that the other lacks.
    pub(super) fn may_differ_from(&self, theirs: &LogEnd, is_out: bool) -> bool {
        let is_contradicted =
            theirs.committed.is_some_and(|entry| entry.contradicts(&*self.log, self.commit))
                || theirs.proposal.is_some_and(|entry| entry.has_other_data_in(&*self.log));
        let has_verdict = [self.end.out, theirs.out].contains(&Some(Exclusion::Diverged))
            && !theirs.is_same_as(&self.end);
        // A later term makes a log the newer one, even if it lacks what the other has committed.
        let newer_lacks_commit = if theirs.goes_before(&self.end) {
            theirs.lacks
        } else {
            theirs.committed.is_some_and(|entry| entry.is_in(&*self.log) == Some(false))
        };
        // A log that is in quarantine for an unknown reason is not recommended.
        let is_unexplained = is_out && theirs.out.is_none() && theirs.goes_before(&self.end);
        theirs.contradicts || is_contradicted || newer_lacks_commit || has_verdict || is_unexplained
    }

    /// The member's own URLs, at its commit index and at the end of its log.
    fn recorded_urls(&self) -> Vec<String> {
        let records = self.last.all().chain(self.committed.all());
        let own = records.filter(|member| member.id == self.end.member);
        let urls: BTreeSet<_> = own.flat_map(|member| &member.peer_urls).collect();
        urls.into_iter().cloned().collect()
    }

    pub(super) fn is_recorded_at(&self, url: &str) -> bool {
        self.recorded_urls().iter().any(|recorded| same_url(recorded, url))
    }

    /// Whether the member runs at none of the URLs that its log records for it, as a copy does.
    pub(super) fn is_elsewhere(&self, intent: &Intent) -> bool {
        let recorded = self.recorded_urls();
        !recorded.is_empty() && !recorded.iter().any(|url| intent.is_own(url))
    }

    pub(super) fn has_peers(&self) -> bool {
        self.last.all().chain(self.committed.all()).any(|member| member.id != self.end.member)
    }

    /// The levels at the end of the log.
    pub(super) fn levels(&self) -> Levels {
        self.last.cluster.levels()
    }
}

fn not_replayed(disk: &Disk, error: ReplayError) -> SetupError {
    match error {
        ReplayError::Boot(error) => disk.not_booted(error),
        ReplayError::Start(error) => error.into(),
        error => SetupError::Replay { dir: disk.dir.clone(), source: error.into() },
    }
}

impl StartingMember<'_> {
    /// Refuses a member that does not reach itself at a URL that its log records. It asks no other member.
    pub(super) async fn check_original(&self, own: &Survivor) -> Result<(), SetupError> {
        let mut end = own.end;
        end.rescues = false;
        let mut rounds = self.rounds(LONG_TIMEOUT);
        rounds.urls = own.recorded_urls();
        rounds.identity = Some(Identity::new(end.member, end.cluster));
        rounds.log = Some((Bytes::new(), end.responder(Arc::clone(&own.log), own.commit)));

        let time = self.intent.founding_delay.max(self.asker.timeout); // a proxy may notice the port late
        let decide = async |evidence: Evidence, recorded: &mut Vec<String>| {
            let mut answers = evidence.peers.iter().filter_map(LogEnd::told_by);
            if answers.any(|answer| answer.nonce == end.nonce) {
                Ok(Next::Done(()))
            } else if evidence.listened < time {
                Ok(Next::Listen)
            } else {
                let url = self.intent.url();
                Err(SetupError::CopyAfterRescue { url, recorded: recorded.clone() })
            }
        };
        rounds.run(decide).await
    }

    /// Asks the members of the survivor's log, and the listed ones. With the marker of an `earlier` order, the answer
    /// is never a rescue. Nor is it if the member `was_refused`, and may be a copy.
    pub(super) async fn check_rescue(
        &self,
        own: &Survivor,
        earlier: Option<&Path>,
        was_refused: bool,
    ) -> Result<RescueNeed, SetupError> {
        let is_alone = Survivors::default().have_majority(own);
        let is_repeated = earlier.is_some();
        let guard = self.intent.rescue_guard;
        // `NodeSetup` only restarts a sole voter. The server rescues it, after the check for an old copy below (M18).
        let only_restarts_alone = is_repeated || guard == RescueGuard::AwaitMajority;
        if is_alone && only_restarts_alone {
            return Ok(RescueNeed::Alone);
        }

        let survivors = self.gather_survivors(own, is_repeated).await?;
        // A member at URLs that its log does not record may be a copy, which would take its original's place. It proves
        // otherwise by reaching itself at a recorded URL.
        let may_be_copy =
            guard == RescueGuard::Ignore && own.is_elsewhere(&self.intent) && !survivors.is_at_home;
        let need = if is_repeated && survivors.have_majority(own) {
            log::warn!(
                target: LOG_TARGET,
                "a majority runs, so this member restarts: take the rescue out of the program"
            );
            Ok(RescueNeed::Restart)
        } else if is_alone {
            survivors.check_sole_voter(own, self.intent.url())
        } else {
            self.judge_rescue(own, survivors, earlier)
        };

        // The other refusals advise an ordinary start, or to stop members. Either would harm a copy's real cluster.
        let is_refused = was_refused || need.is_err();
        if may_be_copy && is_refused {
            return Err(SetupError::RescueOfCopy {
                url: self.intent.url(),
                recorded: own.recorded_urls(),
                reason: finding(need.err()),
            });
        }
        if was_refused { Ok(RescueNeed::Restart) } else { need }
    }

    /// Asks until every known URL was tried, and the time to listen has passed. A repeated order waits only until a
    /// majority answers.
    async fn gather_survivors(
        &self,
        own: &Survivor,
        is_repeated: bool,
    ) -> Result<Survivors, SetupError> {
        // Survivors that are all told to rescue have to find each other.
        let mut rounds = self.rounds(LONG_TIMEOUT);
        let proposal = own.end.proposal;
        let request = own.end.committed.map(|committed| AskerLog { committed, proposal });
        rounds.identity = Some(Identity::new(own.end.member, own.end.cluster));
        rounds.log = Some((json(&request), own.end.responder(Arc::clone(&own.log), own.commit)));
        self.intent.learn(&mut rounds.urls, own.committed.urls().chain(own.last.urls()));

        let time = if is_repeated { rounds.timeout } else { self.intent.founding_delay };
        let mut survivors = Survivors::default();
        let gather = async |evidence: Evidence, urls: &mut Vec<String>| {
            self.note_round(own, &evidence, &mut survivors, urls).await;

            // A process that cannot be asked is tried a little longer, because it may be starting or stopping.
            let grace =
                if survivors.unasked.is_empty() { Duration::ZERO } else { self.asker.timeout };
            let is_complete = urls.len() == evidence.peers.len()
                && evidence.listened >= time.saturating_add(grace);
            let may_restart = is_repeated && survivors.have_majority(own);
            if is_complete && !may_restart {
                warn_of_unresolved(&evidence.peers);
            }
            let is_done = is_complete || may_restart;
            Ok::<_, SetupError>(if is_done { Next::Done(()) } else { Next::Listen })
        };
        rounds.run(gather).await?;
        Ok(survivors)
    }

    /// Adds the evidence of one round to `survivors`, and the URLs that it names to `urls`.
    async fn note_round(
        &self,
        own: &Survivor,
        evidence: &Evidence,
        survivors: &mut Survivors,
        urls: &mut Vec<String>,
    ) {
        let running = evidence.peers.iter().map(|peer| (&peer.url, peer.cluster().is_some()));
        let fitnesses = self.asker.follow_up(running, Fitness::QUERY).await;
        survivors.unasked.clear();
        for (peer, reply) in evidence.peers.iter().zip(fitnesses) {
            let fitness = reply.transpose().and_then(|answer| Fitness::of(&answer));
            survivors.classify(own, peer, fitness);
        }

        let was_just_asked = evidence
            .survivor_asked
            .is_some_and(|at| evidence.listened < at + self.asker.timeout / 2);
        if was_just_asked {
            let reason = "a member that waits for its repair or rescue queries this one";
            survivors.unasked.insert("an unknown URL".into(), reason.into());
        }

        let diallers = &evidence.diallers;
        self.intent.learn(urls, survivors.handle_diallers(&diallers.fellows).into_iter());
        survivors.compare(own, &diallers.summaries);

        let listed = survivors.lists.values().flat_map(Cluster::members);
        self.intent.learn(urls, listed.flat_map(|member| &member.peer_urls));
        if diallers.misdirected.is_some_and(|(cluster, _)| cluster == own.end.cluster) {
            self.intent.learn(urls, diallers.misdirected_urls.iter()); // it looks for this member's successor
        }
    }

    /// Decides about a member that is no majority by itself. The first finding that applies is reported.
    fn judge_rescue(
        &self,
        own: &Survivor,
        mut survivors: Survivors,
        earlier: Option<&Path>,
    ) -> Result<RescueNeed, SetupError> {
        if let Some(url) = survivors.rescued {
            return Err(SetupError::RescuedElsewhere { url });
        }
        // Members that start late look like lost ones, so an order that was left in the program must not rescue.
        if let Some(marker) = earlier {
            return Err(SetupError::RescueRepeated { marker: marker.to_owned() });
        }

        let has_majority = survivors.have_majority(own);
        if has_majority && own.end.out.is_some() && survivors.split.is_empty() {
            return Ok(RescueNeed::Restart); // which reports the verdict, and its remedy
        }
        if has_majority && survivors.fellows_agree() && !survivors.ends_usual_start {
            let urls = survivors.fellows.into_keys().collect();
            return Err(SetupError::MajorityAnswers { urls });
        }

        // Another process may have writes that this log lacks.
        if !survivors.other_history.is_empty() {
            let urls = survivors.other_history.into_iter().collect();
            return Err(SetupError::OtherHistoryAnswers { urls });
        }
        if let Some(url) = survivors.diverged.pop_first() {
            return Err(SetupError::SurvivorDiverged { own: self.intent.url(), url });
        }
        if !survivors.split.is_empty() {
            return Err(SetupError::SurvivorsDiverged { urls: survivors.split });
        }
        if let Some(url) = survivors.newest_before(&own.end) {
            return Err(SetupError::SurvivorAhead { url });
        }
        if let Some(url) = survivors.damaged {
            return Err(SetupError::SurvivorDamaged { url });
        }
        if let Some((url, reason)) = survivors.unasked.pop_first() {
            return Err(SetupError::SurvivorNotAsked { url, reason });
        }

        // A silent member may have the lost entries, so only the command rescues this one.
        if self.intent.rescue_guard == RescueGuard::Ignore
            && own.has_lost_entries
            && survivors.fellows.is_empty()
        {
            return Ok(RescueNeed::Restart);
        }

        let former: BTreeSet<_> = own.last.urls().filter(|url| !self.intent.is_own(url)).collect();
        Ok(RescueNeed::Rescue { former_urls: former.into_iter().cloned().collect() })
    }
}

/// Warns of each peer whose name could not be resolved. It counts as silent, although it may run.
fn warn_of_unresolved(peers: &[Peer]) {
    // The name of a lost machine often goes with it, and common resolvers report an unknown name as a temporary failure
    // too. So a rescue goes ahead during an outage of the name server, as it does behind a partition (M18).
    for peer in peers {
        if let Err(QueryError::Unreachable { url, source }) = &peer.answer
            && source.kind() == io::ErrorKind::NotFound
        {
            log::warn!(
                target: LOG_TARGET,
                "the name of the member at {url} cannot be resolved ({source}), so the rescue counts that member as \
                 lost: if it still runs, it may hold writes that this one lacks"
            );
        }
    }
}

/// The cause of a refusal without its advice. A real survivor that has moved must still learn of a newer log.
fn finding(refusal: Option<SetupError>) -> String {
    match refusal {
        Some(SetupError::MajorityAnswers { .. }) => "a majority of the members answers".into(),
        Some(SetupError::RescuedElsewhere { url }) => {
            format!("the member at {url} has been rescued already")
        }
        Some(SetupError::SurvivorAhead { url }) => {
            format!("the member at {url} has a newer log, or is being rescued")
        }
        Some(SetupError::SurvivorDiverged { url, .. } | SetupError::SurvivorDamaged { url }) => {
            format!("the member at {url} may hold writes that this one lacks")
        }
        Some(SetupError::SurvivorsDiverged { urls } | SetupError::OtherHistoryAnswers { urls }) => {
            format!("the members at {} may hold writes that this one lacks", urls.join(", "))
        }
        Some(SetupError::SurvivorNotAsked { url, reason }) => {
            format!("a process runs at {url}, and cannot be asked ({reason})")
        }
        _ => "it was refused at an earlier start".into(),
    }
}
