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

use bytes::Bytes;
use oarlock_core::StartError;
use oarlock_core::bootstrap::{
    Answer, DirectoryVerdict, RunningMember, Unwelcome, inspect, stored_verdict,
};
use oarlock_core::util::ids::random_id;
use oarlock_logstore::{LogReader, LogStore, WalStore};
use oarlock_membership::{Cluster, Levels, Member, UncommittedTail, quorum, same_url};
use oarlock_transport::{Identity, QueryError};
use oarlock_wire::LogSummary;

use super::log_end::{AskerLog, Exclusion, LogEnd};
use super::peers::{LONG_TIMEOUT, StartingMember, json};
use super::replay::Members;
use super::{Disk, Intent, LOG_TARGET, RescueGuard, SetupError};
use crate::ReplayError;
use crate::rounds::{Evidence, Next, Peer};
use crate::{Fitness, log};

/// What the other members have answered so far, by their URLs. An earlier release does not tell where its log ends.
#[derive(Default)]
struct Survivors {
    /// The URLs at which a process runs that the last round could not ask, with the reasons.
    unasked: BTreeMap<String, String>,
    fellows: BTreeMap<String, Option<LogEnd>>,
    /// The applied members of the peers that run a node.
    lists: BTreeMap<String, Cluster>,
    /// A peer that has been rescued since this member stopped.
    rescued: Option<String>,
    /// The peers of another history, with this member's cluster id or with the id of one of its peers.
    other_history: BTreeSet<String>,
    /// The peers in quarantine. They count for no majority, but one of them may have the newest log.
    quarantined: BTreeMap<String, Option<LogEnd>>,
    /// The peers that may have acknowledged other writes than this member, so that neither log is the newer one.
    diverged: BTreeSet<String>,
    /// The fellows that have diverged from each other, while neither side has a majority.
    split: Vec<String>,
    /// A peer that cannot read its log, which may be the newest.
    damaged: Option<String>,
    /// Whether the member has reached itself at a URL that its log records, so that it is not a copy.
    is_at_home: bool,
}

/// What the log of a member that is to be rescued says.
pub(super) struct Survivor {
    end: LogEnd,
    /// The stored commit index may lag, so the members at either end of the tail may be those in force.
    committed: Members,
    last: Members,
    running: RunningMember,
    /// The ids of the members' data directories.
    directory_ids: BTreeMap<u64, u64>,
    summary: LogSummary,
    log: Arc<dyn LogReader>,
    commit: u64,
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
    fn knows_other_directory(&self, end: &LogEnd) -> bool {
        self.directory_ids
            .get(&end.member)
            .zip(end.directory_id)
            .is_some_and(|(was, is)| *was != is)
    }

    /// Whether a peer that answers for another cluster shows that no rescue from this history has led there. It may be
    /// the cluster that this one was rescued or restored from.
    fn is_no_source_of(&self, end: &LogEnd, theirs: Option<&Cluster>) -> bool {
        let Some(theirs) = theirs else { return end.out.is_some() };
        let checked = self.running.check(&[(end.member, theirs.clone())].into());
        // After its replay, a rescued member reports a later epoch. An earlier release tells neither of these.
        let has_replayed = end.directory_id.is_some() && !end.replays;
        let is_conclusive = self.last.cluster.history().is_some() || has_replayed;
        is_conclusive
            && theirs.epoch() <= self.last.cluster.epoch()
            && !matches!(checked, Err(Unwelcome::DirectoryVerdict { .. }))
    }

    /// Whether this log and that of a peer may each hold acknowledged writes that the other lacks.
    fn may_differ_from(&self, theirs: &LogEnd, is_out: bool) -> bool {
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
        // An earlier release does not say why it is in quarantine, so its log is not recommended.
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
                Err(SetupError::CopyAfterRescue {
                    url: self.intent.url(),
                    recorded: recorded.clone(),
                })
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
        let only_restarts_alone = is_repeated || guard == RescueGuard::AwaitMajority;
        if is_alone && only_restarts_alone {
            return Ok(RescueNeed::Alone);
        }

        let survivors = self.gather_survivors(own, is_repeated).await?;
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
            Ok::<_, SetupError>(if is_complete || may_restart {
                Next::Done(())
            } else {
                Next::Listen
            })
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
        if let Some(marker) = earlier {
            return Err(SetupError::RescueRepeated { marker: marker.to_owned() });
        }

        let has_majority = survivors.have_majority(own);
        if has_majority && own.end.out.is_some() && survivors.split.is_empty() {
            return Ok(RescueNeed::Restart); // which reports the verdict, and its remedy
        }
        if has_majority && survivors.fellows_agree() {
            return Err(SetupError::MajorityAnswers {
                urls: survivors.fellows.into_keys().collect(),
            });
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

impl Survivors {
    /// Whether an ordinary start of `own` would find a majority among the survivors.
    fn have_majority(&self, own: &Survivor) -> bool {
        let voter = if own.end.out.is_some() { 0 } else { own.end.member }; // no voter has id 0
        self.can_go_on_with(voter, [&own.committed, &own.last])
            && !self.disprove_majority(voter, own)
    }

    /// Whether the survivors can go on together with the member `own`, given the members at its commit index and at the
    /// end of its log. The members at the commit index count only if `own` is alone: another survivor may know that the
    /// whole log is committed.
    fn can_go_on_with(&self, own: u64, [committed, whole]: [&Members; 2]) -> bool {
        let runs =
            |voter: &Member| voter.id == own || self.has_answered(voter.id, &voter.peer_urls);
        let is_alone = self.fellows.is_empty();
        let is_stuck_alone = is_alone && !committed.have_joint_majority(runs);
        whole.have_joint_majority(runs) && !is_stuck_alone
    }

    /// Whether the details of the answers show that an ordinary start would find no majority after all. The member
    /// itself counts as the voter `id`.
    ///
    /// A peer's list lacks the outgoing half of a joint configuration. That can only hide a proof, and never feign one.
    fn disprove_majority(&self, id: u64, own: &Survivor) -> bool {
        // A peer that does not tell where its log ends may have a newer one, with other voters.
        if self.fellows.values().any(Option::is_none) {
            return false;
        }

        let epoch = own.last.cluster.epoch();
        let is_removed =
            self.lists.values().any(|list| list.is_removed(id) && list.epoch() >= epoch);
        // An older copy may run at the URL of its successor.
        let runs = |voter: &Member| {
            let is_self = voter.id == id && !is_removed;
            is_self || self.fellows.values().flatten().any(|end| end.member == voter.id)
        };

        // A fellow's newer log may have other voters. Any newer log forbids the rescue, but not a restart.
        let newest = self.newest_before(&own.end).filter(|url| self.fellows.contains_key(url));
        if let Some(newest) = newest {
            return match self.lists.get(&newest) {
                Some(list) => !quorum::has_majority(list.voters(), runs),
                None => !own.last.have_joint_majority(runs),
            };
        }

        if !own.last.have_joint_majority(runs) {
            return true;
        }
        if own.committed.have_joint_majority(runs) {
            return false;
        }

        // A change in the tail helps only if a survivor knows that it is committed.
        self.fellows.iter().all(|(url, end)| {
            let applied = end.filter(|end| !end.replays).and_then(|end| end.committed);
            let lacks_majority =
                self.lists.get(url).is_some_and(|list| !quorum::has_majority(list.voters(), runs));
            applied.is_some_and(|applied| applied.index <= own.commit || lacks_majority)
        })
    }

    /// The sole voter at `own_url` may run on a copy from before its cluster grew, whose rescue would end the later
    /// members. A learner's longer log is no reason to refuse, unless it is committed.
    fn check_sole_voter(
        mut self,
        own: &Survivor,
        own_url: String,
    ) -> Result<RescueNeed, SetupError> {
        if let Some(url) = self.diverged.pop_first() {
            return Err(SetupError::SurvivorDiverged { own: own_url, url });
        }

        let mut ends = self.fellows.values().chain(self.quarantined.values()).flatten();
        let lacks_commit = ends
            .any(|end| end.committed.is_some_and(|entry| entry.is_in(&*own.log) == Some(false)));
        if lacks_commit && let Some(url) = self.newest_before(&own.end) {
            return Err(SetupError::SurvivorAhead { url });
        }
        if let Some(url) = self.damaged {
            return Err(SetupError::SurvivorDamaged { url });
        }
        Ok(RescueNeed::Alone)
    }

    fn fellows_agree(&self) -> bool {
        self.split.is_empty() && self.fellows.keys().all(|url| !self.diverged.contains(url))
    }

    /// The URL of the survivor with the newest log, if that goes before the log that ends at `own`.
    fn newest_before(&self, own: &LogEnd) -> Option<String> {
        let mut newest = own;
        let mut holder = None;
        for (url, end) in self.fellows.iter().chain(&self.quarantined) {
            if let Some(end) = end.as_ref().filter(|end| end.goes_before(newest)) {
                newest = end;
                holder = Some(url);
            }
        }
        holder.cloned()
    }

    /// Takes note of a member of this history.
    fn add(&mut self, own: &Survivor, url: &str, end: Option<LogEnd>, fitness: Option<Fitness>) {
        let is_out =
            fitness == Some(Fitness::Quarantined) || end.is_some_and(|end| end.out.is_some());
        if end.is_some_and(|end| own.may_differ_from(&end, is_out)) {
            self.diverged.insert(url.to_owned());
        }

        let earlier = self.fellows.remove(url).or(self.quarantined.remove(url)).flatten();
        let members = if is_out { &mut self.quarantined } else { &mut self.fellows };
        members.insert(url.to_owned(), end.or(earlier));
    }

    fn has_answered(&self, id: u64, urls: &[String]) -> bool {
        self.fellows.iter().any(|(url, end)| {
            end.is_some_and(|end| end.member == id)
                || urls.iter().any(|listed| same_url(listed, url))
        })
    }

    /// Takes note of the diallers that have not answered, and returns their URLs. This log may be too old to have them.
    fn handle_diallers<'a>(&mut self, diallers: &'a BTreeMap<u64, Vec<String>>) -> Vec<&'a String> {
        let mut to_ask = Vec::new();
        for (id, urls) in diallers {
            let is_known = urls
                .iter()
                .any(|url| self.quarantined.keys().any(|quarantined| same_url(quarantined, url)));
            if !self.has_answered(*id, urls) && !is_known {
                to_ask.extend(urls);
                let url = urls.first().cloned().unwrap_or_else(|| "an unknown URL".into());
                let reason = format!("member {id:x} dials this one, and does not answer");
                self.unasked.entry(url).or_insert(reason);
            }
        }
        to_ask
    }

    /// Compares the summaries of the fellows that have dialled. They reach back beyond a compaction (M20).
    fn compare(&mut self, own: &Survivor, summaries: &BTreeMap<u64, LogSummary>) {
        for (url, end) in self.fellows.iter().chain(&self.quarantined) {
            let theirs = end.and_then(|end| summaries.get(&end.member));
            if theirs.is_some_and(|theirs| own.summary.conflicts_with(theirs)) {
                self.diverged.insert(url.clone());
            }
        }
        self.find_split(own, summaries);
    }

    /// Notes the fellows that have diverged from each other, unless one side has a majority.
    fn find_split(&mut self, own: &Survivor, summaries: &BTreeMap<u64, LogSummary>) {
        let ids: BTreeMap<_, _> = self
            .fellows
            .iter()
            .filter_map(|(url, end)| Some((end.as_ref()?.member, url)))
            .collect();
        let mut disputed = ids.clone();
        disputed.retain(|one, _| ids.keys().any(|other| logs_conflict(summaries, *one, *other)));

        let has_majority_side = disputed.keys().any(|side| {
            own.last.have_joint_majority(|voter| {
                let is_self = voter.id == own.end.member && own.end.out.is_none();
                let agrees =
                    ids.contains_key(&voter.id) && !logs_conflict(summaries, *side, voter.id);
                is_self || agrees
            })
        });
        let is_split = self.fellows.values().all(Option::is_some) && !has_majority_side;
        self.split = if is_split { disputed.into_values().cloned().collect() } else { Vec::new() };
    }

    /// Takes note of what one peer is to this member.
    fn classify(&mut self, own: &Survivor, peer: &Peer, fitness: Option<Fitness>) {
        let url = peer.url.clone();
        let end = LogEnd::told_by(peer);
        let theirs = peer.cluster();
        if let Err(error) = &peer.answer
            && end.is_none()
        {
            if !matches!(error, QueryError::Unreachable { .. } | QueryError::Url(_)) {
                self.unasked.insert(url, error.to_string());
            }
            return;
        }

        let id = end.map_or(0, |end| end.member);
        // During its replay, a rescued member has the new cluster's id, and still reports the old epoch.
        let has_left = own.last.all().any(|member| member.id == id);
        let is_later = theirs.is_some_and(|theirs| theirs.epoch() > own.last.cluster.epoch());
        let objects = theirs.is_some_and(|theirs| own.running.objection(id, theirs).is_some());
        if end.is_some_and(|end| end.nonce == own.end.nonce) {
            self.is_at_home |=
                own.last.all().any(|member| member.id == id && peer.is_at(&member.peer_urls));
        } else if end.is_some_and(|end| end.out == Some(Exclusion::Damaged)) {
            self.damaged = Some(url);
        } else if end.map(|end| end.cluster).or(theirs.map(Cluster::id)) != Some(own.end.cluster) {
            let is_restored = matches!(peer.answer, Ok(Answer::Planned(_)));
            let is_other_history =
                is_restored || end.is_some_and(|end| own.is_no_source_of(&end, theirs));
            if has_left && is_other_history {
                self.other_history.insert(url);
            } else if has_left || is_later {
                self.rescued = Some(url);
            }
        } else if objects && is_later {
            self.rescued = Some(url);
        } else if objects || end.is_some_and(|end| own.knows_other_directory(&end)) {
            self.other_history.insert(url);
        } else {
            self.add(own, &url, end, fitness);
            self.lists.extend(theirs.map(|list| (url, list.clone())));
        }
    }
}

/// Whether both members have sent a summary of their log, and the two conflict.
fn logs_conflict(summaries: &BTreeMap<u64, LogSummary>, one: u64, other: u64) -> bool {
    let logs = summaries.get(&one).zip(summaries.get(&other));
    logs.is_some_and(|(one, other)| one.conflicts_with(other))
}

#[cfg(test)]
mod tests {
    use oarlock_core::bootstrap::{Boot, boot};
    use oarlock_logstore::raft::eraftpb::Entry;
    use oarlock_membership::Change;
    use oarlock_wal::RealVfs;

    use super::*;

    fn founder(cluster: &Cluster, id: u64) -> (Survivor, tempfile::TempDir) {
        let dir = tempfile::tempdir().expect("a directory");
        let disk = Disk::new(Arc::new(RealVfs), dir.path());
        let mut log = disk.log.clone().segment_size(64 << 10).create().expect("a log");
        let snapshots = log.snapshots();
        boot(&mut log, &*snapshots, &Boot::New { id, cluster: cluster.clone() })
            .expect("bootstrapped");
        (Survivor::read(&log, &disk).expect("a member"), dir)
    }

    /// A rescue by the start call takes no member from a cluster that can go on (M18).
    #[test]
    fn the_summaries_of_diallers_show_who_has_diverged() {
        let urls = ["http://a:1", "http://b:1", "http://c:1"];
        let cluster =
            Cluster::from_initial("token", &urls.map(|url| (url, [url]))).expect("founders");
        let [a, b, c] = urls.map(|url| cluster.member_by_peer_url(url).expect("listed").id);
        let (mut own, _dir) = founder(&cluster, a);
        let with_term_at = |index| {
            let mut summary = LogSummary::default();
            summary.extend(1, &[Entry { index, term: 2, ..Entry::default() }]);
            summary.commit = 9;
            summary
        };

        let compare = |own: &Survivor| {
            let mut survivors = Survivors::default();
            for (url, id) in [(urls[1], b), (urls[2], c)] {
                let end = LogEnd::at(cluster.id(), id, (2, 9), &*own.log, 0);
                survivors.fellows.insert(url.into(), Some(end));
            }
            survivors.compare(own, &[(b, with_term_at(4)), (c, with_term_at(5))].into());
            survivors
        };
        assert!(compare(&own).fellows_agree(), "a gives either of them a majority");

        own.end.out = Some(Exclusion::Behind);
        assert_eq!(compare(&own).split.len(), 2, "M18: b and c count as a majority");
        own.summary = with_term_at(4);
        assert_eq!(compare(&own).diverged, [urls[2].to_owned()].into(), "M18");
    }

    /// A rescue by the start call takes no member from a cluster that can go on (M18).
    #[test]
    fn neither_a_missing_answer_nor_a_member_in_quarantine_disproves_a_majority() {
        let urls = ["http://a:1", "http://b:1", "http://c:1"];
        let cluster =
            Cluster::from_initial("token", &urls.map(|url| (url, [url]))).expect("founders");
        let [a, b, c] = urls.map(|url| cluster.member_by_peer_url(url).expect("listed").id);
        let (own, _dir) = founder(&cluster, a);
        let end = |member, term| Some(LogEnd::at(cluster.id(), member, (term, 3), &*own.log, 3));
        let mut without_a = cluster.clone();
        without_a.apply(&Change::Remove(a)).expect("a member");

        let mut survivors = Survivors::default();
        survivors.fellows.insert(urls[1].into(), end(b, 2));
        survivors.lists.insert(urls[1].into(), without_a);
        assert!(survivors.disprove_majority(a, &own), "b is one of two voters");
        survivors.fellows.insert(urls[1].into(), None);
        assert!(!survivors.disprove_majority(a, &own), "b runs an earlier release");

        let mut grown = cluster.clone();
        grown.apply(&Change::AddVoter(Member::new(4, ["http://d:1"]))).expect("a new member");
        let mut survivors = Survivors::default();
        survivors.fellows.insert(urls[1].into(), end(b, 1));
        survivors.quarantined.insert(urls[2].into(), end(c, 2));
        survivors.lists.insert(urls[2].into(), grown);
        assert!(!survivors.disprove_majority(a, &own), "a and b need no entry of c");
    }

    /// A rescue by the start call takes no member from a cluster that can go on (M18).
    #[test]
    fn a_change_of_members_in_the_tail_hides_no_majority_and_feigns_none() {
        let cluster = |urls: &[&str]| {
            let listed: Vec<_> = urls.iter().map(|url| (url, [url])).collect();
            let cluster = Cluster::from_initial("token", &listed).expect("valid founders");
            Members { cluster: cluster.into(), outgoing: Vec::new() }
        };
        let [a, b, c] = ["http://a:1", "http://b:1", "http://c:1"];
        let (alone, other, all) = (cluster(&[a]), cluster(&[c]), cluster(&[a, b, c]));
        let own = all.cluster.member_by_peer_url(a).expect("listed").id;
        let mut survivors = Survivors::default();
        assert!(survivors.can_go_on_with(own, [&alone, &alone]));
        assert!(!survivors.can_go_on_with(own, [&alone, &all]), "it would commit the additions");
        assert!(!survivors.can_go_on_with(own, [&all, &alone]), "it cannot commit the removals");
        survivors.fellows.insert(b.into(), None);
        assert!(survivors.can_go_on_with(own, [&other, &all]));
    }
}
