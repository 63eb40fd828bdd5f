//! Asks the other members whether a forced standalone restart is needed, and whose turn it is (M18).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use oarlock_core::StartError;
use oarlock_core::bootstrap::{RunningMember, inspect, stored_verdict};
use oarlock_core::driver::replay::ReplayError;
use oarlock_logstore::{LogReader, LogStore, WalStore};
use oarlock_membership::{Cluster, Levels, Member, UncommittedTail, same_url};
use oarlock_transport::{Identity, QUERY_MEMBERS, QueryError};
use serde::{Deserialize, Serialize};

use super::peers::{Reply, StartingMember, as_cluster, as_json, json};
use super::replay::Members;
use super::{Disk, LOG_TARGET, SetupError};
use crate::Fitness;
use crate::network::{MAX_PEERS, fixed_answers};

pub(super) const QUERY_LOG_END: &str = "oarlock.log-end";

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
    /// The URLs to ask.
    urls: BTreeSet<String>,
    /// The URLs at which a process runs that the last round could not ask, with the reasons.
    unasked: BTreeMap<String, String>,
    fellows: BTreeMap<String, Option<LogEnd>>,
    /// One that has been rescued since this member stopped.
    rescued: Option<String>,
    /// Those with this member's cluster id and another history.
    impostors: BTreeSet<String>,
    /// Those in quarantine, which count for nothing.
    quarantined: BTreeSet<String>,
}

/// What the log of a member that is to be rescued says.
pub(super) struct Survivor {
    end: LogEnd,
    /// The stored commit index may lag, so the members at either end of the tail may be those in force.
    committed: Members,
    last: Members,
    running: RunningMember,
    /// Whether it has a verdict, and so does not count for a majority.
    is_out: bool,
}

/// The outcome of a check that has not refused the rescue.
#[derive(Debug)]
pub(super) enum RescueNeed {
    /// The member is the only voter, and nobody was asked.
    Alone,
    /// A majority runs, so the member restarts.
    Restart,
    /// The majority is lost, and this is the survivor to rescue. That removes the members at these URLs.
    Rescue { former_urls: Vec<String> },
}

impl Survivor {
    /// Reads the log of a member that is to be rescued. It fails if the member was still joining.
    pub(super) fn read(log: &WalStore, disk: &Disk) -> Result<Self, SetupError> {
        let dir = || disk.dir.clone();
        let not_booted = |error| disk.not_booted(error);
        let replay = |tail| {
            Members::of(log, tail).map_err(|error| match error {
                ReplayError::Boot(error) => not_booted(error),
                ReplayError::Start(error) => error.into(),
                error => SetupError::Replay { dir: dir(), source: error.into() },
            })
        };
        let (committed, _) = replay(UncommittedTail::Discard)?;
        let (last, whole) = replay(UncommittedTail::Keep)?;
        if whole.cluster.member(whole.id).is_none() && !whole.cluster.is_removed(whole.id) {
            return Err(SetupError::NothingToRescue { dir: dir() });
        }
        let recovered = inspect(log, &*log.snapshots()).map_err(not_booted)?;
        let end = LogEnd {
            cluster: recovered.cluster.id(),
            member: whole.id,
            term: whole.last_term,
            index: whole.last_index,
            rescues: true,
        };
        let is_out = stored_verdict(&log.state().map_err(StartError::from)?).is_some();
        Ok(Self { end, committed, last, running: RunningMember::booted(&recovered), is_out })
    }

    /// The levels at the end of the log.
    pub(super) fn levels(&self) -> Levels {
        self.last.cluster.levels()
    }
}

impl StartingMember<'_> {
    /// Asks the members of the survivor's log, and the listed ones. With the marker of an `earlier` order, the answer
    /// is never a rescue.
    pub(super) async fn check_rescue(
        &self,
        own: &Survivor,
        earlier: Option<&Path>,
    ) -> Result<RescueNeed, SetupError> {
        let (members, voter) =
            ([&own.committed, &own.last], if own.is_out { 0 } else { own.end.member });
        let has_majority = |survivors: &Survivors| survivors.are_majority(voter, members);
        let mut survivors = Survivors::default();
        if has_majority(&survivors) {
            return Ok(RescueNeed::Alone);
        }
        let is_repeated = earlier.is_some();
        // Survivors that are all told to rescue have to find each other.
        let answers = fixed_answers(vec![(QUERY_LOG_END, json(&own.end))]);
        let listener = self.port.listen(Identity::new(own.end.member, own.end.cluster), answers)?;
        survivors.learn(members.into_iter().flat_map(Members::urls).chain(&self.intent.others()));
        let deadline = match is_repeated {
            true => self.deadline(DEFAULT_TIMEOUT),
            false => self.asker.network.after(self.intent.founding_delay),
        };
        loop {
            let known = survivors.urls.len();
            survivors.ask(self, own).await;
            survivors.hear(&listener.diallers().fellows);
            if is_repeated && has_majority(&survivors) {
                log::warn!(
                    target: LOG_TARGET,
                    "a majority runs, so this member restarts: take the rescue out of the program"
                );
                return Ok(RescueNeed::Restart);
            }
            // A process that cannot be asked is tried a little longer, because it may be starting or stopping.
            let grace =
                if survivors.unasked.is_empty() { Duration::ZERO } else { self.asker.timeout };
            if survivors.urls.len() == known && self.has_passed(deadline.saturating_add(grace)) {
                break;
            }
            self.asker.pause().await;
        }
        let is_ahead = |end: &Option<LogEnd>| end.is_some_and(|end| end.goes_before(&own.end));
        if let Some(url) = survivors.rescued {
            Err(SetupError::RescuedElsewhere { url })
        } else if let Some(marker) = earlier {
            Err(SetupError::RescueRepeated { marker: marker.to_owned() })
        } else if has_majority(&survivors) && own.is_out {
            Ok(RescueNeed::Restart) // which reports the verdict, and its remedy
        } else if has_majority(&survivors) {
            Err(SetupError::MajorityAnswers { urls: survivors.fellows.into_keys().collect() })
        } else if !survivors.impostors.is_empty() {
            Err(SetupError::OtherHistoryAnswers { urls: survivors.impostors.into_iter().collect() })
        } else if let Some((url, _)) = survivors.fellows.iter().find(|(_, end)| is_ahead(end)) {
            Err(SetupError::SurvivorAhead { url: url.clone() })
        } else if let Some((url, reason)) = survivors.unasked.pop_first() {
            Err(SetupError::SurvivorNotAsked { url, reason })
        } else {
            let former: BTreeSet<_> =
                own.last.urls().filter(|url| !self.intent.is_own(url)).collect();
            Ok(RescueNeed::Rescue { former_urls: former.into_iter().cloned().collect() })
        }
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
            let is_known =
                urls.iter().any(|url| self.quarantined.iter().any(|it| same_url(it, url)));
            if !self.has_answered(*id, urls) && !is_known {
                self.learn(urls);
                let url = urls.first().cloned().unwrap_or_else(|| "an unknown URL".into());
                let reason = || format!("member {id:x} dials this one, and does not answer");
                self.unasked.entry(url).or_insert_with(reason);
            }
        }
    }

    async fn ask(&mut self, member: &StartingMember<'_>, own: &Survivor) {
        let (asker, cluster, ours) = (member.asker, own.end.cluster, &own.last);
        let others: Vec<_> =
            self.urls.iter().filter(|url| !member.intent.is_own(url)).cloned().collect();
        let ends = asker.ask_each(&others, QUERY_LOG_END, Bytes::new()).await;
        let lists = asker.follow_up(&others, &ends, Result::is_ok, QUERY_MEMBERS).await;
        let has_node = |list: &Reply| matches!(list, Ok(Some(_)));
        let fitnesses = asker.follow_up(&others, &lists, has_node, Fitness::QUERY).await;
        let combine = |((end, list), fitness): ((Reply, Reply), Reply)| {
            let end = as_json::<LogEnd>(end)?;
            let fitness = fitness.transpose().and_then(|answer| Fitness::of(&answer));
            match as_cluster(list) {
                Err(_) if end.is_some() => Ok((end, None, None)),
                theirs => Ok((end, theirs?, fitness)),
            }
        };
        let answers = ends.into_iter().zip(lists).zip(fitnesses).map(combine);
        self.unasked.clear();
        for (url, answer) in others.iter().zip(answers) {
            let (end, theirs, fitness) = match answer {
                Ok(answer) => answer,
                Err(QueryError::Unreachable { .. } | QueryError::Url(_)) => continue,
                Err(error) => {
                    self.unasked.insert(url.clone(), error.to_string());
                    continue;
                }
            };
            // During its replay, a rescued member has the new cluster's id, and still reports the old epoch.
            let has_left = end.is_some_and(|end| ours.all().any(|it| it.id == end.member));
            let is_same_cluster =
                end.map(|end| end.cluster).or(theirs.as_ref().map(Cluster::id)) == Some(cluster);
            let peer = end.map_or(0, |end| end.member);
            if is_same_cluster
                && theirs.as_ref().is_some_and(|it| own.running.objection(peer, it).is_some())
            {
                match theirs.is_some_and(|it| it.epoch() > ours.cluster.epoch()) {
                    true => self.rescued = Some(url.clone()),
                    false => _ = self.impostors.insert(url.clone()),
                }
            } else if is_same_cluster && fitness == Some(Fitness::Quarantined) {
                self.fellows.remove(url);
                self.quarantined.insert(url.clone());
            } else if is_same_cluster {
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
