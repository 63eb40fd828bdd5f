//! Sorts the answers of the other members, and tells what they show: a majority, a newer log, or a divergence (M18).

use std::collections::{BTreeMap, BTreeSet};

use crate::Answer;
use oarlock_membership::{Cluster, Member, quorum, same_url};
use oarlock_transport::QueryError;
use oarlock_wire::LogSummary;

use super::SetupError;
use super::log_end::{Exclusion, LogEnd};
use super::replay::Members;
use super::rescue::{RescueNeed, Survivor};
use crate::Fitness;
use crate::rounds::Peer;

/// What the other members have answered so far, by their URLs. Only a node that admits joiners tells its log's end.
#[derive(Default)]
pub(super) struct Survivors {
    /// The URLs at which a process runs that the last round could not ask, with the reasons.
    pub(super) unasked: BTreeMap<String, String>,
    pub(super) fellows: BTreeMap<String, Option<LogEnd>>,
    /// The applied members of the peers that run a node.
    pub(super) lists: BTreeMap<String, Cluster>,
    /// A peer that has been rescued since this member stopped.
    pub(super) rescued: Option<String>,
    /// The peers of another history, with this member's cluster id or with the id of one of its peers.
    pub(super) other_history: BTreeSet<String>,
    /// Whether the answer of one of those would end an ordinary start, even beside a majority. So it is for founders
    /// that were wiped, and have bootstrapped again while the real survivor was away.
    pub(super) ends_usual_start: bool,
    /// The peers in quarantine. They count for no majority, but one of them may have the newest log.
    quarantined: BTreeMap<String, Option<LogEnd>>,
    /// The peers that may have acknowledged other writes than this member, so that neither log is the newer one.
    pub(super) diverged: BTreeSet<String>,
    /// The fellows that have diverged from each other, while neither side has a majority.
    pub(super) split: Vec<String>,
    /// A peer that cannot read its log, which may be the newest.
    pub(super) damaged: Option<String>,
    /// Whether the member has reached itself at a URL that its log records, so that it is not a copy.
    pub(super) is_at_home: bool,
}

impl Survivors {
    /// Whether an ordinary start of `own` would find a majority among the survivors.
    pub(super) fn have_majority(&self, own: &Survivor) -> bool {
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
    pub(super) fn check_sole_voter(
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

    pub(super) fn fellows_agree(&self) -> bool {
        self.split.is_empty() && self.fellows.keys().all(|url| !self.diverged.contains(url))
    }

    /// The URL of the survivor with the newest log, if that goes before the log that ends at `own`.
    pub(super) fn newest_before(&self, own: &LogEnd) -> Option<String> {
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
    pub(super) fn handle_diallers<'a>(
        &mut self,
        diallers: &'a BTreeMap<u64, Vec<String>>,
    ) -> Vec<&'a String> {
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
    pub(super) fn compare(&mut self, own: &Survivor, summaries: &BTreeMap<u64, LogSummary>) {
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
    pub(super) fn classify(&mut self, own: &Survivor, peer: &Peer, fitness: Option<Fitness>) {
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
            self.ends_usual_start |= theirs.is_some_and(|it| own.running.check_answer(it).is_err());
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
    use std::sync::Arc;

    use oarlock_core::bootstrap::{Boot, boot};
    use oarlock_logstore::raft::eraftpb::Entry;
    use oarlock_membership::Change;
    use oarlock_wal::RealVfs;

    use super::*;
    use crate::setup::Disk;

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
        assert!(!survivors.disprove_majority(a, &own), "b does not tell where its log ends");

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
        let alone = cluster(&[a]);
        let other = cluster(&[c]);
        let all = cluster(&[a, b, c]);
        let own = all.cluster.member_by_peer_url(a).expect("listed").id;

        let mut survivors = Survivors::default();
        assert!(survivors.can_go_on_with(own, [&alone, &alone]));
        assert!(!survivors.can_go_on_with(own, [&alone, &all]), "it would commit the additions");
        assert!(!survivors.can_go_on_with(own, [&all, &alone]), "it cannot commit the removals");
        survivors.fellows.insert(b.into(), None);
        assert!(survivors.can_go_on_with(own, [&other, &all]));
    }
}
