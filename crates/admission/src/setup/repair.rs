//! The checks of a member that has itself replaced, because it cannot use its data (M22).
//!
//! A peer must confirm the cluster id, the member id and the data directory id for the member at this URL, and must
//! know of the member's own rescues. A repair that was interrupted goes on only with a peer of the history that has
//! confirmed it, which lists the old member or knows of its removal.

use std::cell::Cell;

use crate::has_run;
use oarlock_core::bootstrap::inspect;
use oarlock_logstore::{LogReader, LogStore, WalStoreError, WalView};
use oarlock_membership::{Cluster, History, same_url};
use serde::{Deserialize, Serialize};

use super::join::not_admitted;
use super::log_end::{Exclusion, LogEnd};
use super::peers::{LONG_TIMEOUT, StartingMember, as_json, json};
use super::waits::Applicant;
use super::{DataFault, Disk, LOG_TARGET, SetupError};
use crate::log;
use crate::markers::{Confirmation, Owner};
use crate::network::Responder;
use crate::rounds::Evidence;

/// Asks whether the cluster has the entry with an [`EntryId`]. A member answers after a read index.
pub(super) const QUERY_HOLDS: &str = "oarlock.holds";

/// Why a member is not repaired if the cluster lacks that entry.
pub(super) const HAS_ONLY_COPY: &str = "it has committed entries that the others lack: save them";

/// How many entries of elections are skipped in the search for a proposal.
const MAX_EMPTY_ENTRIES: usize = 16;

/// Identifies an entry. After the revert of a majority, another one may have its index and its term.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct EntryId {
    pub(super) index: u64,
    term: u64,
    /// The CRC-32 of its data; `None` if the log has been compacted.
    crc: Option<u32>,
}

impl EntryId {
    pub(super) fn at(log: &dyn LogReader, index: u64) -> Option<Self> {
        let entries = log.entries(index, index.checked_add(1)?, u64::MAX);
        let entry = entries.ok().and_then(|mut entries| entries.pop());
        let crc = entry.map(|entry| crc32fast::hash(&entry.data));
        Some(Self { index, term: log.term(index).ok()?, crc })
    }

    /// The first entry with data after `commit`. It may have been acknowledged, since a stored commit index lags.
    pub(super) fn proposal_after(log: &dyn LogReader, commit: u64) -> Option<Self> {
        let tail = (commit..=log.last_index()).skip(1).take(MAX_EMPTY_ENTRIES);
        tail.filter_map(|index| Self::at(log, index))
            .find(|entry| entry.crc != Some(crc32fast::hash(&[])))
    }

    /// Whether a `log` that is committed up to `commit` has another entry in this one's place.
    pub(super) fn contradicts(self, log: &dyn LogReader, commit: u64) -> bool {
        self.index <= commit.min(log.last_index()) && self.is_in(log) == Some(false)
    }

    /// Whether `log` has other data at this index and term, which shows that the term was led twice. Founders
    /// write the entries of term 1 themselves, so those may differ.
    pub(super) fn has_other_data_in(self, log: &dyn LogReader) -> bool {
        let own = Self::at(log, self.index).filter(|own| own.term == self.term && own.term > 1);
        own.and_then(|own| own.crc.zip(self.crc)).is_some_and(|(own, theirs)| own != theirs)
    }

    /// Whether a current `log` has this entry. Of a compacted one, it can only tell that terms never decrease.
    pub(super) fn is_in(self, log: &dyn LogReader) -> Option<bool> {
        if self.index > log.last_index() {
            return Some(false);
        }
        let own = Self::at(log, self.index.max(log.first_index().saturating_sub(1)))?;
        if own.index > self.index {
            return Some(own.term >= self.term);
        }
        let has_same_data = own.crc.zip(self.crc).is_none_or(|(own, theirs)| own == theirs);
        Some(own.term == self.term && has_same_data)
    }
}

/// What a directory says about its member, for the peers to confirm.
pub(super) struct Claim {
    fault: DataFault,
    /// The message of the error that has led to the repair.
    damage: String,
    owner: Owner,
    /// The confirmation after which the member has asked for its own removal.
    confirmed: Option<Confirmation>,
    /// The last committed entry, if the log can be read.
    committed: Option<EntryId>,
    /// The first proposal after it, which may have been acknowledged too.
    proposal: Option<EntryId>,
    /// The history id and the member's peer URLs, if the data is intact.
    intact: Option<(History, Vec<String>)>,
    /// Tells survivors where an intact log ends. If the majority is lost, it may be the one to rescue (M18).
    log_end: Option<Responder>,
}

/// A peer's confirmation of a [`Claim`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Confirmed {
    pub(super) by: Confirmation,
    /// Whether the owner was removed without its own request, so that its successor is the member to replace.
    pub(super) has_successor: bool,
}

/// Whether a peer's report confirms a [`Claim`].
#[derive(Debug, PartialEq)]
enum ClaimMatch {
    Yes,
    /// The peer may still replay its log.
    NotYet,
    No,
}

impl ClaimMatch {
    const fn yes_if(fits: bool) -> Self {
        if fits { Self::Yes } else { Self::No }
    }
}

impl StartingMember<'_> {
    /// Waits until a member with a majority confirms the claim. The cluster does not change.
    pub(super) async fn confirm_owner(&self, claim: &Claim) -> Result<Confirmed, SetupError> {
        if claim.fault == DataFault::Damaged {
            let damage = &claim.damage;
            let id = claim.owner.member;
            log::warn!(target: LOG_TARGET, "{damage}; member {id:x} repairs itself, once a majority runs without it");
        }
        self.present(claim, claim.fault == DataFault::Removed, async |_| Ok(())).await
    }

    /// Waits until a member that confirms the claim has added a new member in the owner's place.
    pub(super) async fn replace_owner(
        &self,
        claim: Claim,
        confirmed: Confirmed,
    ) -> Result<(), SetupError> {
        let claim = &Claim { confirmed: Some(confirmed.by), ..claim };
        let replace = async |url: &str| self.request_join(url, true).await.map(drop);
        self.present(claim, confirmed.has_successor, replace).await.map(drop)
    }

    /// Waits until a member confirms the claim, and then grants the `request`.
    async fn present(
        &self,
        claim: &Claim,
        is_removed: bool,
        request: impl AsyncFn(&str) -> Result<(), SetupError>,
    ) -> Result<Confirmed, SetupError> {
        let mut rounds = self.rounds(LONG_TIMEOUT);
        if is_removed {
            // Most removals are intended, and their members have to end soon.
            rounds.timeout = rounds.timeout.min(self.asker.silence_timeout());
        }
        let Owner { cluster, member, .. } = claim.owner;
        let log_end = claim.log_end.clone().unwrap_or_else(|| LogEnd::of_damaged(cluster, member));
        rounds.log = Some((json(&()), log_end));

        let cause = Cell::new("");
        let ask = async |url: &str, _: &Evidence| {
            // The requests to other peers may have taken seconds, in which another process can get this URL.
            let theirs = &self.members_of(url).await?;
            cause.set(claim.mismatch(theirs));
            let confirmed = self.confirm(claim, url, theirs).await?;
            cause.set("the other members lack self-repair, or do not have its URL in their lists");
            request(url).await.map(|()| confirmed)
        };
        match self.until_granted(rounds, Applicant::Damaged, ask).await {
            Err(SetupError::InUse { .. }) => {
                Err(SetupError::RepairForbidden(cause.get().to_owned()))
            }
            result => result,
        }
    }

    /// Checks the claim with the member at `url`, which has reported the cluster `theirs`.
    async fn confirm(
        &self,
        claim: &Claim,
        url: &str,
        theirs: &Cluster,
    ) -> Result<Confirmed, SetupError> {
        let confirmation = self.match_claim(claim, url, theirs)?;
        let Some(committed) = claim.committed else { return Ok(confirmation) };
        if !self.holds(url, committed).await? {
            return Err(SetupError::RepairForbidden(HAS_ONLY_COPY.to_owned()));
        }

        // Other data at the same index and term shows that a majority on older copies has led that term again.
        if let Some(proposal) = claim.proposal {
            let holds_position = self.holds(url, EntryId { crc: None, ..proposal }).await?;
            if holds_position && !self.holds(url, proposal).await? {
                return Err(SetupError::RepairForbidden(HAS_ONLY_COPY.to_owned()));
            }
        }

        // The member has made a read index for its answer, so its list is current now.
        let current = self.members_of(url).await?;
        self.match_claim(claim, url, &current)
    }

    /// Compares the claim with the cluster `theirs`, which the member at `url` has reported.
    fn match_claim(
        &self,
        claim: &Claim,
        url: &str,
        theirs: &Cluster,
    ) -> Result<Confirmed, SetupError> {
        match claim.fit(theirs, &self.intent.url()) {
            ClaimMatch::Yes => Ok(Confirmed {
                by: Confirmation {
                    cluster: theirs.id(),
                    epoch: theirs.epoch(),
                    history: theirs.history().map(|history| history.id),
                },
                has_successor: claim.confirmed.is_none() && theirs.is_removed(claim.owner.member),
            }),
            ClaimMatch::NotYet => {
                Err(not_admitted(url, &"it does not know this data directory yet"))
            }
            ClaimMatch::No => Err(SetupError::InUse { url: self.intent.url() }),
        }
    }

    /// Asks the member at `url` whether its cluster has the entry.
    async fn holds(&self, url: &str, entry: EntryId) -> Result<bool, SetupError> {
        let reply = self.asker.with_majority_timeout().ask(url, QUERY_HOLDS, json(&entry)).await;
        let answer = as_json::<bool>(reply).ok().flatten();
        answer.ok_or_else(|| {
            not_admitted(url, &"no majority confirms that it has this member's entries")
        })
    }
}

impl Claim {
    pub(super) fn read(disk: &Disk, fault: DataFault, damage: &str) -> Result<Self, SetupError> {
        let markers = disk.markers();
        let Some(owner) = markers.owner()? else {
            let reason = "nothing shows whose the data is: it has not run with self-repair, not since its \
                          rescue, or is mixed";
            return Err(SetupError::RepairForbidden(reason.to_owned()));
        };

        let log = match disk.log.clone().open_read_only() {
            // The log may be intact, and the only copy of its entries (W16).
            Err(source @ WalStoreError::Log(oarlock_wal::Error::Io { .. })) => {
                return Err(SetupError::Open { dir: disk.dir.clone(), source });
            }
            opened => opened.ok(),
        };

        Ok(Self {
            fault,
            damage: damage.to_owned(),
            owner,
            confirmed: markers.confirmation()?,
            committed: log.as_ref().and_then(last_committed),
            proposal: log.as_ref().and_then(first_proposal),
            intact: log.as_ref().and_then(history_and_urls),
            log_end: log.as_ref().and_then(|log| log_end_responder(log, owner)),
        })
    }

    /// Whether a peer's report shows that this is the directory of the member at `url`, or was so at the confirmation,
    /// or is that of its predecessor.
    fn fit(&self, theirs: &Cluster, url: &str) -> ClaimMatch {
        let owner = self.owner;
        let listed = theirs.member_by_peer_url(url).filter(|listed| listed.id == owner.member);
        match (self.confirmed, listed, theirs.directory_id(owner.member)) {
            _ if theirs.id() != owner.cluster => ClaimMatch::No,
            // The peer replays its log, or is one of those that the rescue has left out.
            _ if theirs.epoch() < owner.rescues => ClaimMatch::NotYet,
            (None, ..) if theirs.is_removed(owner.member) => {
                ClaimMatch::yes_if(self.has_successor(theirs, url))
            }
            // The peer has yet to apply the removal, which a repair must not undo.
            (None, ..) if self.fault == DataFault::Removed => ClaimMatch::NotYet,
            (_, Some(_), Some(directory_id)) => {
                ClaimMatch::yes_if(directory_id == owner.directory_id)
            }
            (Some(then), ..) if theirs.epoch() > then.epoch => ClaimMatch::No,
            // A peer that has never heard of the owner may run on a copy from before its addition.
            (Some(_), None, _) if !theirs.is_removed(owner.member) => ClaimMatch::NotYet,
            (Some(then), ..) if theirs.epoch() == then.epoch => {
                match (then.history, theirs.history()) {
                    (Some(was), Some(is)) => ClaimMatch::yes_if(was == is.id),
                    (None, _) if listed.is_none_or(|listed| listed.is_learner) => ClaimMatch::Yes,
                    // The peer replays its log, or has bootstrapped again, which gives the same member ids.
                    _ => ClaimMatch::NotYet,
                }
            }
            // A learner that was still catching up has published nothing.
            (None, Some(listed), None) if listed.is_learner => ClaimMatch::Yes,
            (None, None, Some(_)) if theirs.member(owner.member).is_some() => ClaimMatch::No,
            _ => ClaimMatch::NotYet,
        }
    }

    /// Whether another member has taken the removed owner's `url`, as after a start without the volume. A rescue also
    /// removes members, but it begins another history.
    fn has_successor(&self, theirs: &Cluster, url: &str) -> bool {
        let Some((history, urls)) = &self.intact else { return false };
        let Some(listed) = theirs.member_by_peer_url(url) else { return false };
        // A member that an operator has added, and that has not run yet, may be meant for another machine.
        let is_taken = has_run(theirs, listed.id) || theirs.awaits_promotion(listed.id);
        self.committed.is_some()
            && theirs.history() == Some(*history)
            && urls.iter().any(|own| same_url(own, url))
            && is_taken
    }

    /// The cause, if a peer's report does not [`fit`](Self::fit).
    fn mismatch(&self, theirs: &Cluster) -> &'static str {
        match (theirs.id() == self.owner.cluster, theirs.is_removed(self.owner.member)) {
            (true, true) => "the cluster has removed it",
            (false, true) if theirs.epoch() > 0 => "it was left out of a rescue",
            (false, _) => "its data is of another cluster than that of its peers",
            (true, false) => "the cluster knows another data directory at its URL",
        }
    }
}

fn last_committed(log: &WalView) -> Option<EntryId> {
    let commit = log.state().ok()?.hard_state.commit;
    EntryId::at(&*log.reader(), commit)
}

fn first_proposal(log: &WalView) -> Option<EntryId> {
    let commit = log.state().ok()?.hard_state.commit;
    EntryId::proposal_after(&*log.reader(), commit)
}

/// The history id and the member's peer URLs, if the data is intact.
fn history_and_urls(log: &WalView) -> Option<(History, Vec<String>)> {
    let recovered = inspect(log, &*log.snapshots()).ok()?;
    Some((recovered.history().history?, recovered.identity().urls))
}

/// Tells survivors where the log ends, if the data is intact.
fn log_end_responder(log: &WalView, owner: Owner) -> Option<Responder> {
    let commit = inspect(log, &*log.snapshots()).ok()?.hard_state.commit;
    let mut end = LogEnd::of(owner.cluster, owner.member, &*log.reader(), commit)?;
    end.out = Some(Exclusion::Behind);
    Some(end.responder(log.reader(), commit))
}

#[cfg(test)]
mod tests {
    use oarlock_logstore::{LogBatch, MemStore, raft::eraftpb::Entry};
    use oarlock_membership::Change;

    use super::*;

    const URL: &str = "http://a:1";

    fn claim(owner: Owner) -> Claim {
        let (fault, damage) = (DataFault::Damaged, String::new());
        Claim {
            fault,
            damage,
            owner,
            confirmed: None,
            committed: None,
            proposal: None,
            intact: None,
            log_end: None,
        }
    }

    /// A repair sets aside only what a majority has replaced (M22).
    #[test]
    fn only_the_directory_of_the_present_member_at_the_url_is_repaired() {
        let founders = [("a", [URL]), ("b", ["http://b:1"])];
        let cluster = Cluster::from_initial("token", &founders).expect("valid founders");
        let [a, b] = ["a", "b"].map(|name| cluster.member_by_name(name).expect("listed").id);
        let known = cluster.clone().with_directory_ids([(a, 7), (b, 8)].into());
        let mut removed = known.clone();
        removed.apply(&Change::Remove(a)).expect("a member");
        let own = Owner { cluster: cluster.id(), member: a, directory_id: 7, rescues: 0 };
        let confirmed = Some(Confirmation { cluster: cluster.id(), epoch: 0, history: Some(5) });
        assert_eq!(claim(own).fit(&known, URL), ClaimMatch::Yes);

        let interrupted = Claim { confirmed, ..claim(own) };
        let early = confirmed.map(|confirmed| Confirmation { history: None, ..confirmed });
        let early = Claim { confirmed: early, ..claim(own) };
        assert_eq!(early.fit(&removed, URL), ClaimMatch::Yes, "its own request has removed it");
        let fits = [(&interrupted, &cluster), (&interrupted, &removed), (&early, &cluster)]
            .map(|(claim, theirs)| claim.fit(theirs, URL));
        assert_eq!(fits, [const { ClaimMatch::NotYet }; 3], "M22: it may have bootstrapped again");

        let unknown = Claim { confirmed, ..claim(Owner { member: 9, ..own }) };
        let with_history = |id| removed.clone().with_history(Some(History::new(id, 9)));
        assert_eq!(
            unknown.fit(&with_history(5), URL),
            ClaimMatch::NotYet,
            "M22: no removal is committed"
        );
        assert_eq!(interrupted.fit(&with_history(5), URL), ClaimMatch::Yes);
        assert_eq!(interrupted.fit(&with_history(6), URL), ClaimMatch::No, "M22: another history");

        assert_eq!(claim(own).fit(&cluster, URL), ClaimMatch::NotYet);
        let rescued = claim(Owner { rescues: 1, ..own });
        assert_eq!(
            rescued.fit(&known, URL),
            ClaimMatch::NotYet,
            "M22: its old majority replaces it"
        );
        let left = Claim { fault: DataFault::Removed, ..claim(own) };
        assert_eq!(
            left.fit(&known, URL),
            ClaimMatch::NotYet,
            "M22: a peer that lags undoes a removal"
        );

        for (owner, theirs, what) in [
            (own, &removed, "removed, or left out"),
            (Owner { directory_id: 9, ..own }, &known, "another history"),
            (Owner { member: b, directory_id: 8, ..own }, &known, "another member"),
            (Owner { cluster: 1, ..own }, &known, "another cluster"),
        ] {
            assert_eq!(claim(owner).fit(theirs, URL), ClaimMatch::No, "M22: {what}");
        }
    }

    /// A repair sets aside only what a majority has replaced (M22).
    #[test]
    fn an_entry_of_a_reverted_cluster_is_told_from_the_one_in_its_place() {
        let mut log = MemStore::new();
        let entry = |index| Entry {
            index,
            term: 2,
            data: [index as u8].into_iter().collect(),
            ..Entry::default()
        };
        log.append(&LogBatch { entries: &[entry(1), entry(2)], ..LogBatch::default() })
            .expect("written");
        let own = EntryId::at(&log, 2).expect("readable");
        assert_eq!(json(&own), r#"{"index":2,"term":2,"crc":1007455905}"#);
        assert_eq!(own.is_in(&log), Some(true));

        for other in [
            EntryId { index: 3, ..own },
            EntryId { term: 1, ..own },
            EntryId { crc: Some(0), ..own },
        ] {
            assert_eq!(other.is_in(&log), Some(false), "M22: {other:?}");
        }
    }
}
