//! A forced standalone restart that first asks the other members whether it is needed, and whose turn it is (M18).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use oarlock_core::bootstrap::{Boot, Metadata, Standalone, boot};
use oarlock_core::driver::after;
use oarlock_core::driver::replay::{ReplayError, Replayed, replay};
use oarlock_core::{ApplyError, Committed, RestoreError, SnapshotView, StartError, StateMachine};
use oarlock_logstore::{LogReader, LogStore, SnapshotId, WalOptions, WalStore};
use oarlock_membership::{Cluster, Member, UncommittedTail, same_url};
use oarlock_transport::{Identity, QUERY_MEMBERS};
use serde::{Deserialize, Serialize};

use super::peers::{Asker, RETRY_PAUSE, in_parallel, json};
use super::{NodeSetup, SetupError};
use crate::NodeHandle;
use crate::survey::Waiting;

pub(super) const QUERY_LOG_END: &str = "oarlock.log-end";

/// The file in a directory whose last start was asked to rescue it.
const MARKER: &str = "rescued";
/// How long a repeated rescue waits for a majority.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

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
        let committed = self.replay(&log, UncommittedTail::Discard)?.cluster;
        let whole = self.replay(&log, UncommittedTail::Keep)?;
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
        let clusters = [&*committed, &*whole.cluster];
        let mut how = Boot::Restart;
        if self.needs_rescue(own, clusters, &self.asker(&machine))? {
            let rescue = Standalone { again: true, ..Standalone::new(UncommittedTail::Keep) };
            how = match machine.keeps_own_data() {
                true => Boot::StandaloneWithData { rescue, applied: machine.applied_index() },
                false => Boot::Standalone(rescue),
            };
            self.joins.listed.extend(whole.cluster.members().flat_map(|it| it.peer_urls.clone()));
        }
        let snapshots = log.snapshots();
        let recovered = boot(&mut log, &*snapshots, &how).map_err(|it| self.not_booted(it))?;
        // After a crash before this, the member is still the sole voter, which no call rescues.
        let marked = File::create(self.marker()).and_then(|_| File::open(&self.dir)?.sync_all());
        marked.map_err(|source| SetupError::Marker { path: self.marker(), source })?;
        self.run(log, recovered, machine)
    }

    /// Records that this start is no rescue, which allows the next one.
    pub(super) fn allow_rescue(&self) -> Result<(), SetupError> {
        match fs::remove_file(self.marker()) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                Err(SetupError::Marker { path: self.marker(), source })
            }
            _ => Ok(()),
        }
    }

    fn marker(&self) -> PathBuf {
        self.dir.join(MARKER)
    }

    /// Whether the member has to be rescued, or just restarts.
    fn needs_rescue(
        &self,
        own: LogEnd,
        clusters: [&Cluster; 2],
        asker: &Asker,
    ) -> Result<bool, SetupError> {
        let has_majority = |survivors: &Survivors| survivors.are_majority(own.member, clusters);
        let mut survivors = Survivors::default();
        if has_majority(&survivors) {
            return Ok(false);
        }
        let marker = self.marker();
        let is_repeated = marker.try_exists();
        let is_repeated =
            is_repeated.map_err(|source| SetupError::Marker { path: marker, source })?;
        let members = clusters.iter().flat_map(|cluster| cluster.members());
        let mut others: Vec<_> = members.flat_map(|member| member.peer_urls.clone()).collect();
        others.retain(|url| !same_url(url, &self.url));
        others.sort();
        others.dedup();
        // Survivors that are all told to rescue have to find each other.
        let transport = self.bind(Identity::new(own.member, own.cluster))?;
        transport.start(Arc::new(Waiting::new(vec![(QUERY_LOG_END, json(&own))])))?;
        let deadline = after(match is_repeated {
            true => self.join_timeout.unwrap_or(DEFAULT_TIMEOUT),
            false => self.founding_delay,
        });
        loop {
            survivors.ask(asker, &others, own.cluster, clusters[1].epoch());
            if is_repeated && has_majority(&survivors) {
                log::warn!(
                    "a majority runs, so this member restarts: take the rescue out of the program"
                );
                return Ok(false);
            }
            if Instant::now() >= deadline {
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
        } else {
            Ok(true)
        }
    }

    fn replay(
        &self,
        log: &WalStore,
        tail: UncommittedTail,
    ) -> Result<Replayed<NoState>, SetupError> {
        replay(log, &*log.snapshots(), NoState, tail).map_err(|error| match error {
            ReplayError::Boot(error) => self.not_booted(error),
            ReplayError::Start(error) => error.into(),
            error => SetupError::Replay { dir: self.dir.clone(), source: error.into() },
        })
    }
}

impl Survivors {
    /// Whether they can go on together with the member `own`, given the members at its commit index and at the end of
    /// its log. The former count only if it is alone: another survivor may know that the whole log is committed.
    fn are_majority(&self, own: u64, [committed, whole]: [&Cluster; 2]) -> bool {
        let runs = |voter: &&Member| {
            voter.id == own || voter.peer_urls.iter().any(|url| self.fellows.contains_key(url))
        };
        let of = |it: &Cluster| 2 * it.voters().filter(runs).count() > it.voters().count();
        of(whole) && (of(committed) || !self.fellows.is_empty())
    }

    fn ask(&mut self, asker: &Asker, others: &[String], cluster: u64, epoch: u64) {
        let ask = |url: &str| {
            let end = asker.json::<LogEnd>(url, QUERY_LOG_END).ok()?;
            Some((end, asker.cluster(url, QUERY_MEMBERS).ok().flatten()))
        };
        for (url, answer) in others.iter().zip(in_parallel(others, ask)) {
            let Some((end, theirs)) = answer else { continue };
            if end.map(|end| end.cluster).or(theirs.as_ref().map(Cluster::id)) == Some(cluster) {
                let known = self.fellows.entry(url.clone()).or_default();
                *known = end.or(*known);
            } else if theirs.is_some_and(|theirs| theirs.epoch() > epoch) {
                self.rescued = Some(url.clone());
            }
        }
    }
}

/// Lets a replay find the members without the application's state.
struct NoState;

impl StateMachine for NoState {
    type Output = ();

    fn apply(&mut self, _: &Committed<'_>) -> Result<(), ApplyError> {
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Err("a replay takes no snapshot".into())
    }

    fn restore(&mut self, _: SnapshotId, _: &mut dyn io::Read) -> Result<(), RestoreError> {
        Ok(())
    }

    fn max_level(&self) -> u32 {
        u32::MAX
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
            Cluster::from_initial("token", &listed).expect("valid founders")
        };
        let [a, b, c] = ["http://a:1", "http://b:1", "http://c:1"];
        let (alone, other, all) = (cluster(&[a]), cluster(&[c]), cluster(&[a, b, c]));
        let own = all.member_by_peer_url(a).expect("listed").id;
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
