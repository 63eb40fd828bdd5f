//! Plans a forced standalone restart. The caller reads the log, and writes the planned entries.

use std::collections::BTreeSet;

use serde::Serialize;

use crate::change::raft_change;
use crate::record::ConfState;
use crate::{
    Change, ChangeEntry, ChangeError, ChangeRequest, Cluster, Configuration, ConfigurationError,
    Disagreement, EntryKind, EntryView, Member, PlannedEntry, UnreadableChange, rescued_cluster_id,
};

mod report;

/// Raft's hard state: what a member must store before it answers a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct HardState {
    /// The newest term that the member knows.
    pub term: u64,
    /// The member that got its vote in that term; 0 if none did.
    pub vote: u64,
    /// The highest index that the member knows to be committed.
    pub commit: u64,
}

impl HardState {
    /// A hard state. `vote` is 0 if the member has not voted in `term`.
    #[must_use]
    pub const fn new(term: u64, vote: u64, commit: u64) -> Self {
        Self { term, vote, commit }
    }
}

/// What to do with entries above the commit index. There is no default, because each choice can be wrong.
///
/// A member learns only with a delay which entries are committed. So a lost leader may have acknowledged entries above
/// this member's commit index. But those entries may also never have been committed, or other members may have replaced
/// them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum UncommittedTail {
    /// Commit them. No acknowledged write in the log is lost. Writes whose clients got no answer, or an error with
    /// unknown outcome, may appear.
    Keep,
    /// Drop them, as etcd does. Acknowledged writes may be lost, and usually the last one is.
    Discard,
}

/// What is known about the member from which a cluster is rescued.
#[derive(Clone, Debug)]
pub struct Survivor<'a> {
    /// The member itself. Its URLs are used if the cluster no longer knows it.
    pub member: &'a Member,
    /// The cluster's id in the member's log.
    pub cluster_id: u64,
    /// The applied membership in the snapshot's head; [`Cluster::new`] if there is no snapshot.
    ///
    /// With it, the plan knows which conf changes the apply loop refused. Use `None` for a log whose apply loop does
    /// not use [`Cluster`]; then only raft's own rules decide, as in etcd.
    pub cluster: Option<&'a Cluster>,
    /// Raft's configuration at the snapshot; empty if there is none.
    pub conf: &'a ConfState,
    /// The snapshot's index; 0 if there is none.
    pub snapshot_index: u64,
    /// The snapshot's term; 0 if there is none.
    pub snapshot_term: u64,
    /// The hard state as read from the log.
    pub hard_state: HardState,
}

impl<'a> Survivor<'a> {
    /// A survivor without a snapshot, whose apply loop does not use [`Cluster`]. [`with_snapshot`](Self::with_snapshot)
    /// and [`with_cluster`](Self::with_cluster) add these.
    #[must_use]
    pub const fn new(
        member: &'a Member,
        cluster_id: u64,
        conf: &'a ConfState,
        hard_state: HardState,
    ) -> Self {
        Self {
            member,
            cluster_id,
            conf,
            hard_state,
            cluster: None,
            snapshot_index: 0,
            snapshot_term: 0,
        }
    }

    /// Sets the last entry that the survivor's snapshot covers.
    #[must_use]
    pub const fn with_snapshot(self, index: u64, term: u64) -> Self {
        Self { snapshot_index: index, snapshot_term: term, ..self }
    }

    /// Sets the applied membership at the snapshot.
    #[must_use]
    pub const fn with_cluster(self, cluster: &'a Cluster) -> Self {
        Self { cluster: Some(cluster), ..self }
    }
}

/// A range of log entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct LogSpan {
    /// The first index.
    pub first: u64,
    /// The last index.
    pub last: u64,
    /// The term of the last entry.
    pub last_term: u64,
    /// The number of conf changes in the range.
    pub conf_changes: u64,
}

impl LogSpan {
    /// The entries from `first` to `last`, both included.
    #[must_use]
    pub const fn new(first: u64, last: u64, last_term: u64, conf_changes: u64) -> Self {
        Self { first, last, last_term, conf_changes }
    }
}

/// How to restart one member as a cluster of its own, when the majority is lost for good.
///
/// The plan has the effect of an election and several conf changes for which the other members can no longer vote. At a
/// new term, with the survivor's own vote, it leaves a joint configuration if there is one, adds the survivor unless it
/// is a voter, removes all other members, and commits these entries.
///
/// Making the plan changes nothing. Show it to the operator, as text with `Display` or as JSON with serde. Then write
/// `appended`, `hard_state`, `cluster_id` and `epoch` in *one* synced batch, so that a crash leaves either the old
/// member or the rescued one. The first entry of `appended` overwrites the discarded ones. If several members survive,
/// take the one with the highest `last_term`, then `last_index`.
///
/// This is etcd's `--force-new-cluster` (`createConfigChangeEnts` in `server/etcdserver/raft.go`, now in
/// `server/storage/util.go`) with these differences: the commit index is raised durably, not only in memory; the term
/// rises, so that entries of the lost majority cannot collide with the new ones; learners are removed and joint
/// configurations left, too; a survivor that is a learner (etcd #13213) or was removed (etcd #13848) becomes a voter;
/// and the cluster gets a new id, so that old members cannot talk to it (etcd #8169).
///
/// ```
/// use oarlock_membership::record::ConfState;
/// use oarlock_membership::{HardState, Member, StandalonePlan, Survivor, UncommittedTail};
///
/// let (member, conf) = (Member::new(1, ["http://10.0.0.1:2380"]), ConfState::new(vec![1, 2, 3], vec![]));
/// let (cluster_id, hard_state) = (0xcdf818194e3a8c32, HardState { term: 2, vote: 3, commit: 7 });
/// let survivor = Survivor::new(&member, cluster_id, &conf, hard_state).with_snapshot(7, 2);
/// let plan = StandalonePlan::new(&survivor, [], UncommittedTail::Keep, 1, |_, _| ())?;
/// assert_eq!(plan.removed, [2, 3]);
/// assert_eq!(plan.hard_state, HardState { term: 3, vote: 1, commit: 9 });
/// println!("{plan}");
/// # Ok::<(), oarlock_membership::PlanError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct StandalonePlan {
    /// The member that stays.
    pub id: u64,
    /// The number of this rescue. Store it in the log, so that the same rescue is not done twice.
    pub epoch: u64,
    /// The cluster's id before the rescue.
    pub previous_cluster_id: u64,
    /// The cluster's id after the rescue; see [`StandalonePlan::keep_cluster_id`].
    pub cluster_id: u64,
    /// The last index of the log before the rescue.
    pub last_index: u64,
    /// The term of that entry.
    pub last_term: u64,
    /// The caller's choice for entries above the commit index.
    pub uncommitted_tail: UncommittedTail,
    /// The entries after the snapshot that stay.
    pub kept: Option<LogSpan>,
    /// How many of the kept entries were above the commit index. The plan commits them.
    pub kept_uncommitted: u64,
    /// The entries that are dropped.
    pub discarded: Option<LogSpan>,
    /// The indexes of kept conf changes that were refused when they were applied, and so have no effect.
    pub refused: Vec<u64>,
    /// Raft's configuration after the kept entries, before the rescue.
    pub configuration: Configuration,
    /// The members that are removed.
    pub removed: Vec<u64>,
    /// The entries to append after the kept ones.
    pub appended: Vec<PlannedEntry>,
    /// The hard state before the rescue.
    pub previous_hard_state: HardState,
    /// The hard state after the rescue.
    pub hard_state: HardState,
}

/// Why no plan can be made. Nothing was changed.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum PlanError {
    /// The surviving member has id 0.
    #[error("0 is nobody's id")]
    ZeroId,
    /// The log contains this rescue, or a newer one. To rescue again on purpose, use a higher number.
    #[error("rescue {epoch} is not newer than rescue {newest}, which the log holds already")]
    NotNewer {
        /// The number of the requested rescue.
        epoch: u64,
        /// The number of the newest rescue in the log; 0 if there is none.
        newest: u64,
    },
    /// The log has a gap, or begins after the end of the snapshot. Repair it, or use another survivor.
    #[error("expected entry {expected} and found {found}")]
    Gap {
        /// The index that should come next.
        expected: u64,
        /// The index that was found.
        found: u64,
    },
    /// Terms decrease along the log, which raft never writes.
    #[error("entry {index} has term {term}, after term {before}")]
    TermFalls {
        /// The index of the entry whose term is too low.
        index: u64,
        /// The term of that entry.
        term: u64,
        /// The term of the one before it.
        before: u64,
    },
    /// Committed entries are missing at the end: the log lost synced data. Use another survivor if there is one.
    #[error("the log ends at {last}, but was committed up to {commit}")]
    CommitBeyondLog {
        /// The commit index in the hard state.
        commit: u64,
        /// The index of the log's last entry.
        last: u64,
    },
    /// The snapshot's configuration breaks raft's rules.
    #[error("configuration of the snapshot: {0}")]
    Configuration(#[from] ConfigurationError),
    /// The members and the configuration of the snapshot contradict each other.
    #[error("snapshot: {0}")]
    Disagreement(#[from] Disagreement),
    /// A conf change cannot be read, so the membership is unknown.
    #[error(transparent)]
    Change(#[from] UnreadableChange),
    /// The highest possible term or index is in the log already, so the log is damaged.
    #[error("no {what} is left above {highest}")]
    Exhausted {
        /// Which of the two is exhausted: the term or the index.
        what: &'static str,
        /// The highest number in the log.
        highest: u64,
    },
}

crate::debug::debug_as_message!(PlanError);

impl StandalonePlan {
    /// Plans the rescue number `epoch` (counted from 1) of a survivor whose log has `entries`.
    ///
    /// Entries up to the snapshot's index are skipped. `on_normal` is called for every kept entry that is not a conf
    /// change, but not if `survivor.cluster` is `None`. It must replay the changes that the apply loop made to the
    /// membership ([`Cluster::update_attributes`], [`Cluster::update_peer_urls`]), because URLs decide which conf
    /// changes were refused. It may be empty if the log has no such entries.
    ///
    /// # Errors
    /// [`PlanError`].
    pub fn new<'e>(
        survivor: &Survivor<'_>,
        entries: impl IntoIterator<Item = EntryView<'e>>,
        uncommitted_tail: UncommittedTail,
        epoch: u64,
        on_normal: impl FnMut(&mut Cluster, &EntryView<'e>),
    ) -> Result<Self, PlanError> {
        Self::plan(survivor, entries, uncommitted_tail, epoch, on_normal, Cluster::apply_request)
    }

    /// As [`new`](Self::new), for a log that is applied with [`Cluster::apply_plain_entry`].
    ///
    /// # Errors
    /// [`PlanError`].
    pub fn of_plain_entries<'e>(
        survivor: &Survivor<'_>,
        entries: impl IntoIterator<Item = EntryView<'e>>,
        uncommitted_tail: UncommittedTail,
        epoch: u64,
        on_normal: impl FnMut(&mut Cluster, &EntryView<'e>),
    ) -> Result<Self, PlanError> {
        let apply: Apply =
            |cluster, before, request| cluster.apply_plain_entry(before, request.entry());
        Self::plan(survivor, entries, uncommitted_tail, epoch, on_normal, apply)
    }

    fn plan<'e>(
        survivor: &Survivor<'_>,
        entries: impl IntoIterator<Item = EntryView<'e>>,
        uncommitted_tail: UncommittedTail,
        epoch: u64,
        mut on_normal: impl FnMut(&mut Cluster, &EntryView<'e>),
        apply: Apply,
    ) -> Result<Self, PlanError> {
        let id = survivor.member.id;
        if id == 0 {
            return Err(PlanError::ZeroId);
        }

        let before = survivor.hard_state;
        let proven = before.commit.max(survivor.snapshot_index);
        let mut log = Replay::start(survivor)?;
        let mut kept = None;
        let mut discarded = None;
        let mut last_index = survivor.snapshot_index;
        let mut last_term = survivor.snapshot_term;
        for entry in entries {
            if entry.index <= survivor.snapshot_index {
                continue;
            }
            check_follows(&entry, last_index, last_term)?;
            last_index = entry.index;
            last_term = entry.term;

            if uncommitted_tail == UncommittedTail::Discard && entry.index > proven {
                extend(&mut discarded, &entry);
            } else {
                extend(&mut kept, &entry);
                log.replay(&entry, &mut on_normal, apply)?;
            }
        }

        if before.commit > last_index {
            return Err(PlanError::CommitBeyondLog { commit: before.commit, last: last_index });
        }
        if epoch <= log.newest_epoch {
            return Err(PlanError::NotNewer { epoch, newest: log.newest_epoch });
        }

        let highest_term = before.term.max(last_term);
        let term = highest_term.checked_add(1).ok_or_else(|| exhausted("term", highest_term))?;

        let kept_to = kept.map_or(survivor.snapshot_index, |span| span.last);
        let (orders, removed) = orders(&log.configuration, survivor.member);
        let mut appended = Vec::with_capacity(orders.len());
        let mut index = kept_to;
        for order in orders {
            index = index.checked_add(1).ok_or_else(|| exhausted("index", index))?;
            let (kind, data) = order.ordered_by_rescue(epoch).encode();
            appended.push(PlannedEntry { index, term, kind, data });
        }

        Ok(Self {
            id,
            epoch,
            previous_cluster_id: survivor.cluster_id,
            cluster_id: rescued_cluster_id(survivor.cluster_id, epoch),
            last_index,
            last_term,
            uncommitted_tail,
            kept,
            kept_uncommitted: kept_to.saturating_sub(proven),
            discarded,
            refused: log.refused,
            configuration: log.configuration,
            removed,
            appended,
            previous_hard_state: before,
            hard_state: HardState { term, vote: id, commit: index },
        })
    }

    /// The same plan with the old cluster id. Use it only if no old member can ever come back, and clients or tools
    /// depend on the id.
    #[must_use]
    pub fn keep_cluster_id(self) -> Self {
        Self { cluster_id: self.previous_cluster_id, ..self }
    }
}

/// Checks that `entry` can directly follow the entry at `last_index`, of `last_term`.
fn check_follows(entry: &EntryView<'_>, last_index: u64, last_term: u64) -> Result<(), PlanError> {
    let EntryView { index, term, .. } = *entry;
    let expected = last_index.checked_add(1).ok_or_else(|| exhausted("index", last_index))?;
    if index != expected {
        return Err(PlanError::Gap { expected, found: index });
    }
    if term < last_term {
        return Err(PlanError::TermFalls { index, term, before: last_term });
    }
    Ok(())
}

fn exhausted(what: &'static str, highest: u64) -> PlanError {
    PlanError::Exhausted { what, highest }
}

fn extend(span: &mut Option<LogSpan>, entry: &EntryView<'_>) {
    let span = span.get_or_insert(LogSpan {
        first: entry.index,
        last: entry.index,
        last_term: entry.term,
        conf_changes: 0,
    });
    span.last = entry.index;
    span.last_term = entry.term;
    span.conf_changes += u64::from(entry.kind != EntryKind::Normal);
}

/// The orders that leave `member` as the only member, and the ids that they remove.
fn orders(configuration: &Configuration, member: &Member) -> (Vec<ChangeEntry>, Vec<u64>) {
    let id = member.id;
    let mut orders = Vec::new();
    if configuration.is_joint() {
        // Raft refuses every other change while the configuration is joint.
        orders.push(ChangeEntry::leave_joint());
    }

    // When the joint configuration is left, `learners_next` become learners, and other outgoing voters have no role.
    let learners = configuration.learners() | configuration.learners_next();
    // Add the survivor before removing the others: raft never removes the last voter.
    if learners.contains(&id) {
        orders.push(ChangeEntry::new(Change::Promote(id)));
    } else if !configuration.voters().contains(&id) {
        orders.push(ChangeEntry::new(Change::AddVoter(member.clone())));
    }

    let all_ids: BTreeSet<u64> = configuration.voters() | &learners;
    let removed: Vec<u64> = all_ids.into_iter().filter(|&other| other != id).collect();
    orders.extend(removed.iter().map(|&other| ChangeEntry::new(Change::Remove(other))));
    (orders, removed)
}

/// The method with which the survivor's apply loop applies a conf change.
type Apply = fn(&mut Cluster, &Configuration, &ChangeRequest) -> Result<Configuration, ChangeError>;

/// The membership after the kept entries, as the apply loop computes it.
struct Replay {
    cluster: Option<Cluster>,
    configuration: Configuration,
    refused: Vec<u64>,
    newest_epoch: u64,
}

impl Replay {
    fn start(survivor: &Survivor<'_>) -> Result<Self, PlanError> {
        let configuration = Configuration::from_conf_state(survivor.conf)?;
        if let Some(cluster) = survivor.cluster {
            cluster.agrees_with(survivor.conf)?;
        }
        let newest_epoch = survivor.cluster.map_or(0, Cluster::epoch);
        Ok(Self {
            cluster: survivor.cluster.cloned(),
            configuration,
            refused: Vec::new(),
            newest_epoch,
        })
    }

    fn replay<'e>(
        &mut self,
        entry: &EntryView<'e>,
        on_normal: &mut impl FnMut(&mut Cluster, &EntryView<'e>),
        apply: Apply,
    ) -> Result<(), PlanError> {
        let next = if let Some(cluster) = &mut self.cluster {
            let Some(request) = ChangeRequest::read(entry)? else {
                on_normal(cluster, entry);
                return Ok(());
            };
            self.newest_epoch = self.newest_epoch.max(request.entry().rescue.unwrap_or(0));
            apply(cluster, &self.configuration, &request).ok()
        } else {
            let change = raft_change(entry)
                .map_err(|error| UnreadableChange::new(entry.index, error.into()))?;
            let Some(change) = change else { return Ok(()) };
            self.configuration.changed(&change).ok()
        };

        match next {
            Some(next) => self.configuration = next,
            None => self.refused.push(entry.index),
        }
        Ok(())
    }
}
