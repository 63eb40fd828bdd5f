//! What survivors tell each other about their logs before a rescue (M18).

use std::ops::Not;
use std::sync::Arc;

use oarlock_core::bootstrap::DirectoryVerdict;
use oarlock_logstore::LogReader;
use serde::{Deserialize, Serialize};

use super::peers::json;
use super::repair::EntryId;
use crate::network::Responder;
use crate::rounds::Peer;

/// The entries of the asker's log that the other member compares with its own.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct AskerLog {
    /// The last committed entry.
    #[serde(flatten)]
    pub(super) committed: EntryId,
    /// The first proposal after it.
    pub(super) proposal: Option<EntryId>,
}

/// Where a member's log ends.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct LogEnd {
    pub(super) cluster: u64,
    pub(super) member: u64,
    term: u64,
    index: u64,
    /// Whether the member waits to be rescued itself.
    pub(super) rescues: bool,
    /// The member's last committed entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) committed: Option<EntryId>,
    /// The member's first proposal after that entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) proposal: Option<EntryId>,
    /// Whether the member has another entry in the place of one that the asker may have acknowledged.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(super) contradicts: bool,
    /// Whether its log lacks the asker's last committed entry.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(super) lacks: bool,
    /// The id of its data directory, if it runs a node or was just restored.
    #[serde(rename = "birth", default, skip_serializing_if = "Option::is_none")]
    pub(super) directory_id: Option<u64>,
    /// Whether the member knows later entries to be committed, and has yet to apply them.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(super) replays: bool,
    /// Why the member takes no part in its cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) out: Option<Exclusion>,
    /// A random number by which a starting member tells its own answer from that of a copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) nonce: Option<u64>,
}

/// Why a member counts for no majority.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Exclusion {
    /// The member's log is only too short, or its cluster has been rescued without it, so it can be compared with the
    /// others.
    Behind,
    /// The member cannot read its data, so the end of its log is unknown.
    Damaged,
    /// The member has committed entries that a leader has replaced.
    #[serde(other)]
    Diverged,
}

impl Exclusion {
    /// The exclusion of a member in quarantine. Only a member that has lost entries can be there without a verdict.
    pub(super) const fn of(verdict: Option<DirectoryVerdict>) -> Self {
        match verdict {
            Some(DirectoryVerdict::Diverged { .. }) => Self::Diverged,
            _ => Self::Behind,
        }
    }
}

impl LogEnd {
    /// The end of a `log` that is committed up to `commit`; `None` if the log changes between the reads.
    pub(super) fn of(cluster: u64, member: u64, log: &dyn LogReader, commit: u64) -> Option<Self> {
        let index = log.last_index();
        Some(Self::at(cluster, member, (log.term(index).ok()?, index), log, commit))
    }

    /// As [`of`](Self::of), with the term and the index of the last entry.
    pub(super) fn at(
        cluster: u64,
        member: u64,
        (term, index): (u64, u64),
        log: &dyn LogReader,
        commit: u64,
    ) -> Self {
        let committed = EntryId::at(log, commit);
        let proposal = EntryId::proposal_after(log, commit);
        Self { cluster, member, term, index, committed, proposal, ..Self::default() }
    }

    /// Answers the query for a member without a node.
    pub(super) fn responder(self, log: Arc<dyn LogReader>, commit: u64) -> Responder {
        Arc::new(move |_, payload| Some(json(&self.answer(payload, &*log, commit))))
    }

    /// Answers the query for a member that cannot read its data.
    pub(super) fn of_damaged(cluster: u64, member: u64) -> Responder {
        let end = Self { cluster, member, out: Some(Exclusion::Damaged), ..Self::default() };
        Arc::new(move |_, _| Some(json(&end)))
    }

    /// The peer's answer, if it has given one that can be read.
    pub(super) fn told_by(peer: &Peer) -> Option<Self> {
        serde_json::from_slice(peer.log_end.as_ref()?).ok()
    }

    /// The answer to the query with this `payload`.
    pub(super) fn answer(self, payload: &[u8], log: &dyn LogReader, commit: u64) -> Self {
        let Ok(theirs) = serde_json::from_slice::<AskerLog>(payload) else { return self };
        let lacks = theirs.committed.is_in(log) == Some(false);
        let contradicts = theirs.committed.contradicts(log, commit)
            || theirs.proposal.is_some_and(|proposal| proposal.has_other_data_in(log));
        Self { contradicts, lacks, ..self }
    }

    /// Whether a node runs on a log with only the entries that several founders begin with. Those have term 1, which
    /// has no leader. A restored log ends at index 1.
    pub(super) const fn has_just_bootstrapped(&self) -> bool {
        self.directory_id.is_some() && self.term == 1 && self.index > 1
    }

    /// Whether both logs end at the same entry, and have committed the same one last.
    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        (self.term, self.index, self.committed) == (other.term, other.index, other.committed)
            && self.committed.is_some()
    }

    /// Whether this log is to be rescued instead of `own`. If both are equal and wait for a rescue, the lower id wins.
    pub(super) fn goes_before(&self, own: &Self) -> bool {
        let wins_tie = self.rescues && self.member < own.member;
        (self.term, self.index, wins_tie) > (own.term, own.index, false)
    }
}

#[cfg(test)]
mod tests {
    use oarlock_logstore::raft::eraftpb::Entry;
    use oarlock_logstore::{LogBatch, LogStore, MemStore};

    use super::*;

    /// A rescue by the start call takes no member from a cluster that can go on (M18).
    #[test]
    fn a_term_that_was_led_twice_shows_beyond_the_stored_commit_index() {
        let log = |term, byte| {
            let first = Entry { index: 1, term: 2, ..Entry::default() };
            let second =
                Entry { index: 2, term, data: [byte].into_iter().collect(), ..Entry::default() };
            let mut log = MemStore::new();
            log.append(&LogBatch { entries: &[first, second], ..LogBatch::default() })
                .expect("written");
            log
        };
        let own = log(2, b'a');
        let committed = EntryId::at(&own, 1).expect("readable");
        let request = json(&AskerLog { committed, proposal: EntryId::proposal_after(&own, 1) });
        let contradicts = |log: &MemStore| LogEnd::default().answer(&request, log, 2).contradicts;
        assert!(contradicts(&log(2, b'b')));
        assert!(!contradicts(&own));
        assert!(!contradicts(&log(3, b'b')), "a later leader has replaced the entry");
    }

    #[test]
    fn the_end_of_a_log_keeps_its_bytes() {
        let released = r#"{"cluster":1,"member":2,"term":3,"index":4,"rescues":true"#;
        let added = concat!(
            r#","committed":{"index":2,"term":1,"crc":7},"contradicts":true,"lacks":true"#,
            r#","birth":5,"replays":true,"out":"behind","nonce":6"#
        );
        let damaged = format!(r#"{released},"out":"damaged"}}"#);
        for text in [damaged, format!("{released}}}"), format!("{released}{added}}}")] {
            let end: LogEnd = serde_json::from_str(&text).expect("an answer");
            assert_eq!(json(&end), text);
        }
    }

    /// A rescue by the start call takes no member from a cluster that can go on (M18).
    #[test]
    fn a_later_term_goes_before_a_longer_log() {
        let end = |term, index| LogEnd { cluster: 1, member: 2, term, index, ..LogEnd::default() };
        assert!(end(3, 5).goes_before(&end(2, 9)));
        assert!(!end(2, 9).goes_before(&end(3, 5)));
        assert!(!LogEnd { member: 1, ..end(3, 5) }.goes_before(&end(3, 5)), "it is not rescued");
    }
}
