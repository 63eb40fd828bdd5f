//! A forced standalone restart that first asks the other members whether it is needed, and whose turn it is (M18).

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use oarlock_core::bootstrap::{Boot, Metadata, Standalone, boot};
use oarlock_core::driver::after;
use oarlock_core::driver::replay::{ReplayError, Replayed};
use oarlock_core::{StartError, StateMachine};
use oarlock_logstore::{LogReader, LogStore, WalOptions, WalStore};
use oarlock_membership::{Cluster, Member, UncommittedTail, same_url};
use oarlock_transport::{Identity, QUERY_MEMBERS, QueryError};
use serde::{Deserialize, Serialize};

use super::peers::{Asker, RETRY_PAUSE, in_parallel, json};
use super::replay::{Members, NoState};
use super::{NodeSetup, SetupError};
use crate::NodeHandle;
use crate::survey::{MAX_PEERS, Waiting};

pub(super) const QUERY_LOG_END: &str = "oarlock.log-end";

/// The file in a directory whose last start was asked to rescue it. It is empty, or has the URLs of the members
/// that the rescue removes, as a JSON array.
const MARKER: &str = "rescued";
/// How long a repeated rescue waits for a majority.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// How much longer a process that cannot be asked is tried, because it may be starting or stopping.
const GRACE: Duration = Duration::from_secs(2);

/// Where a member's log ends.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct LogEnd {
    cluster: u64,
    member: u64,
    term: u64,
    index: u64,
    /// Whether the member waits to be rescued itself.
    rescues: bool,
}

impl LogEnd {
    /// `None` if the log changes between the two reads.
    pub(super) fn of(cluster: u64, member: u64, log: &dyn LogReader) -> Option<Self> {
        let index = log.last_index();
        Some(Self { cluster, member, term: log.term(index).ok()?, index, rescues: false })
    }

    /// Of two equal logs that are both to be rescued, that of the lower id is.
    fn goes_before(&self, own: &Self) -> bool {
        let wins_tie = self.rescues && self.member < own.member;
        (self.term, self.index, wins_tie) > (own.term, own.index, false)
    }
}

/// What the other members have answered so far, by their URLs. An earlier release does not tell where its log ends.
#[derive(Default)]
struct Survivors {
    /// The URLs to ask.
    urls: BTreeSet<String>,
    /// The URLs at which a process runs that the last round could not ask, with the reasons.
    unasked: BTreeMap<String, String>,
    fellows: BTreeMap<String, Option<LogEnd>>,
    /// One that has been rescued since this member stopped.
    rescued: Option<String>,
}

impl NodeSetup {
    /// Rescues the member, or restarts it. The URLs of the members that it removes are added to those that it invites.
    pub(super) fn rescue<M: StateMachine>(
        mut self,
        machine: M,
    ) -> Result<NodeHandle<M::Output>, SetupError> {
        self.config.validate().map_err(StartError::from)?;
        let no_data = || SetupError::NothingToRescue { dir: self.dir.clone() };
        let exists = WalOptions::new(&self.dir).exists();
        if !self.dir.as_os_str().is_empty() && matches!(exists, Ok(false)) {
            return Err(no_data());
        }
        let mut log = self.open()?;
        if !self.holds_member(&log)? {
            return Err(no_data());
        }
        // The stored commit index may lag, so the members at either end of the tail may be those in force.
        let (committed, _) = self.replay(&log, UncommittedTail::Discard)?;
        let (last, whole) = self.replay(&log, UncommittedTail::Keep)?;
        if whole.cluster.member(whole.id).is_none() && !whole.cluster.is_removed(whole.id) {
            return Err(no_data());
        }
        let (needed, reads) = (whole.cluster.levels(), self.reads(&machine));
        if !reads.covers(needed) {
            return Err(StartError::Level { needed, reads }.into());
        }
        let metadata = Metadata::decode(log.state().map_err(StartError::from)?.metadata);
        let own = LogEnd {
            cluster: metadata.map_err(|error| self.not_booted(error.into()))?.cluster_id,
            member: whole.id,
            term: whole.last_term,
            index: whole.last_index,
            rescues: true,
        };
        let mut how = Boot::Restart;
        if self.needs_rescue(own, [&committed, &last], &self.asker(&machine))? {
            let rescue = Standalone { again: true, ..Standalone::new(UncommittedTail::Keep) };
            how = match machine.keeps_own_data() {
                true => Boot::StandaloneWithData { rescue, applied: machine.applied_index() },
                false => Boot::Standalone(rescue),
            };
            let former: BTreeSet<_> = last.urls().filter(|url| !same_url(url, &self.url)).collect();
            self.mark(&json(&former))?;
        } else {
            self.mark(&[])?;
        }
        // A crash in the middle of the list has come before the rescue, so nobody has to be invited.
        let marked = fs::read(self.marker()).map_err(|source| self.not_marked(source))?;
        self.joins
            .listed
            .extend(serde_json::from_slice::<Vec<String>>(&marked).unwrap_or_default());
        let snapshots = log.snapshots();
        let recovered = boot(&mut log, &*snapshots, &how).map_err(|it| self.not_booted(it))?;
        self.run(log, recovered, machine)
    }

    /// Records that this start is no rescue, which allows the next one.
    pub(super) fn allow_rescue(&self) -> Result<(), SetupError> {
        match fs::remove_file(self.marker()) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => Err(self.not_marked(source)),
            _ => Ok(()),
        }
    }

    fn marker(&self) -> PathBuf {
        self.dir.join(MARKER)
    }

    /// Creates the marker if necessary, and appends `content`, durably.
    fn mark(&self, content: &[u8]) -> Result<(), SetupError> {
        let write = || {
            let mut file = File::options().create(true).append(true).open(self.marker())?;
            file.write_all(content)?;
            file.sync_all()?;
            File::open(&self.dir)?.sync_all()
        };
        write().map_err(|source| self.not_marked(source))
    }

    fn not_marked(&self, source: io::Error) -> SetupError {
        SetupError::Marker { path: self.marker(), source }
    }

    /// Whether the member has to be rescued, or just restarts.
    fn needs_rescue(
        &self,
        own: LogEnd,
        members: [&Members; 2],
        asker: &Asker,
    ) -> Result<bool, SetupError> {
        let has_majority = |survivors: &Survivors| survivors.are_majority(own.member, members);
        let mut survivors = Survivors::default();
        if has_majority(&survivors) {
            return Ok(false);
        }
        let marker = self.marker();
        let is_repeated = marker.try_exists().map_err(|source| self.not_marked(source))?;
        // Survivors that are all told to rescue have to find each other.
        let transport = self.bind(Identity::new(own.member, own.cluster))?;
        // Before any refusal, because a supervisor repeats the call until the others happen to be silent.
        self.mark(&[])?;
        let waiting = Arc::new(Waiting::new(vec![(QUERY_LOG_END, json(&own))]));
        transport.start(waiting.clone())?;
        survivors.learn(members.into_iter().flat_map(Members::urls).chain(&self.joins.listed));
        let deadline = after(match is_repeated {
            true => self.join_timeout.unwrap_or(DEFAULT_TIMEOUT),
            false => self.founding_delay,
        });
        loop {
            let known = survivors.urls.len();
            survivors.ask(asker, &self.url, own.cluster, members[1]);
            survivors.hear(&waiting.diallers());
            if is_repeated && has_majority(&survivors) {
                log::warn!(
                    "a majority runs, so this member restarts: take the rescue out of the program"
                );
                return Ok(false);
            }
            let is_settled = survivors.urls.len() == known && survivors.unasked.is_empty();
            let late = Instant::now().checked_duration_since(deadline);
            if late.is_some_and(|late| is_settled || late >= GRACE && survivors.urls.len() == known)
            {
                break;
            }
            thread::sleep(RETRY_PAUSE);
        }
        let is_ahead = |end: &Option<LogEnd>| end.is_some_and(|end| end.goes_before(&own));
        if let Some(url) = survivors.rescued {
            Err(SetupError::RescuedElsewhere { url })
        } else if is_repeated {
            Err(SetupError::RescueRepeated { marker: self.marker() })
        } else if has_majority(&survivors) {
            Err(SetupError::MajorityAnswers { urls: survivors.fellows.into_keys().collect() })
        } else if let Some((url, _)) = survivors.fellows.iter().find(|(_, end)| is_ahead(end)) {
            Err(SetupError::SurvivorAhead { url: url.clone() })
        } else if let Some((url, reason)) = survivors.unasked.pop_first() {
            Err(SetupError::SurvivorNotAsked { url, reason })
        } else {
            Ok(true)
        }
    }

    fn replay(
        &self,
        log: &WalStore,
        tail: UncommittedTail,
    ) -> Result<(Members, Replayed<NoState>), SetupError> {
        Members::of(log, tail).map_err(|error| match error {
            ReplayError::Boot(error) => self.not_booted(error),
            ReplayError::Start(error) => error.into(),
            error => SetupError::Replay { dir: self.dir.clone(), source: error.into() },
        })
    }
}

impl Survivors {
    /// Whether they can go on together with the member `own`, given the members at its commit index and at the end of
    /// its log. The former count only if it is alone: another survivor may know that the whole log is committed.
    fn are_majority(&self, own: u64, [committed, whole]: [&Members; 2]) -> bool {
        let runs =
            |voter: &Member| voter.id == own || self.has_answered(voter.id, &voter.peer_urls);
        whole.have_majority(runs) && (committed.have_majority(runs) || !self.fellows.is_empty())
    }

    fn has_answered(&self, id: u64, urls: &[String]) -> bool {
        self.fellows.iter().any(|(url, end)| {
            end.is_some_and(|end| end.member == id) || urls.iter().any(|it| same_url(it, url))
        })
    }

    /// Adds URLs to ask. The limit lets the questions end, whatever the answers name.
    fn learn<'a>(&mut self, urls: impl IntoIterator<Item = &'a String>) {
        for url in urls {
            if self.urls.len() < MAX_PEERS && !self.urls.iter().any(|it| same_url(it, url)) {
                self.urls.insert(url.clone());
            }
        }
    }

    /// Takes note of the members that have dialled. This member's log may be too old to have them.
    fn hear(&mut self, diallers: &BTreeMap<u64, Vec<String>>) {
        for (id, urls) in diallers {
            if !self.has_answered(*id, urls) {
                self.learn(urls);
                let url = urls.first().cloned().unwrap_or_else(|| "an unknown URL".into());
                let reason = || format!("member {id:x} dials this one, and does not answer");
                self.unasked.entry(url).or_insert_with(reason);
            }
        }
    }

    fn ask(&mut self, asker: &Asker, own_url: &str, cluster: u64, ours: &Members) {
        let ask = |url: &str| -> Result<_, QueryError> {
            let end = asker.json::<LogEnd>(url, QUERY_LOG_END)?;
            match asker.cluster(url, QUERY_MEMBERS) {
                Err(_) if end.is_some() => Ok((end, None)),
                theirs => Ok((end, theirs?)),
            }
        };
        let others: Vec<_> =
            self.urls.iter().filter(|it| !same_url(it, own_url)).cloned().collect();
        self.unasked.clear();
        for (url, answer) in others.iter().zip(in_parallel(&others, ask)) {
            let (end, theirs) = match answer {
                Ok(answer) => answer,
                Err(QueryError::Unreachable { .. } | QueryError::Url(_)) => continue,
                Err(error) => {
                    self.unasked.insert(url.clone(), error.to_string());
                    continue;
                }
            };
            // During its replay, a rescued member has the new cluster's id, and still reports the old epoch.
            let has_left = end.is_some_and(|end| ours.all().any(|it| it.id == end.member));
            if end.map(|end| end.cluster).or(theirs.as_ref().map(Cluster::id)) == Some(cluster) {
                let known = self.fellows.entry(url.clone()).or_default();
                *known = end.or(*known);
                self.learn(theirs.iter().flat_map(Cluster::members).flat_map(|it| &it.peer_urls));
            } else if has_left || theirs.is_some_and(|it| it.epoch() > ours.cluster.epoch()) {
                self.rescued = Some(url.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_log_keeps_its_bytes() {
        let end = LogEnd { cluster: 1, member: 2, term: 3, index: 4, rescues: true };
        assert_eq!(json(&end), r#"{"cluster":1,"member":2,"term":3,"index":4,"rescues":true}"#);
    }

    /// M18.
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
        assert!(survivors.are_majority(own, [&alone, &alone]));
        assert!(!survivors.are_majority(own, [&alone, &all]), "it would commit the additions");
        assert!(!survivors.are_majority(own, [&all, &alone]), "it cannot commit the removals");
        survivors.fellows.insert(b.into(), None);
        assert!(survivors.are_majority(own, [&other, &all]));
    }

    /// M18.
    #[test]
    fn a_later_term_goes_before_a_longer_log() {
        let end = |term, index| LogEnd { cluster: 1, member: 2, term, index, rescues: false };
        assert!(end(3, 5).goes_before(&end(2, 9)) && !end(2, 9).goes_before(&end(3, 5)));
        assert!(!LogEnd { member: 1, ..end(3, 5) }.goes_before(&end(3, 5)), "it is not rescued");
    }
}
