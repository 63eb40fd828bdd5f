//! Conf changes as values, and their encoding in entries. This module does not decide whether a change is allowed.

use bytes::Bytes;
use prost::Message;

use crate::record::{
    ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, RecordError,
};
use crate::{ConfigurationError, EntryKind, EntryView, Member, ProposalId};

pub(crate) mod context;
pub use context::{ChangeContext, StepContext};

mod ids;
pub use ids::ids_from;

/// One step of a membership change.
///
/// Changes of names and URLs are not among them, because raft-rs has no such conf change. They are ordinary entries,
/// applied with [`Cluster::update_attributes`](crate::Cluster::update_attributes) or
/// [`Cluster::update_peer_urls`](crate::Cluster::update_peer_urls).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Add a member that votes.
    AddVoter(Member),
    /// Add a member that receives the log and does not vote.
    AddLearner(Member),
    /// Make this learner a voter.
    Promote(u64),
    /// Remove this member. Its id can never be used again.
    Remove(u64),
}

impl Change {
    /// The id of the member that is changed.
    #[must_use]
    pub fn id(&self) -> u64 {
        match self {
            Self::AddVoter(member) | Self::AddLearner(member) => member.id,
            Self::Promote(id) | Self::Remove(id) => *id,
        }
    }

    fn kind(&self) -> ConfChangeType {
        match self {
            Self::AddVoter(_) | Self::Promote(_) => ConfChangeType::AddNode,
            Self::AddLearner(_) => ConfChangeType::AddLearnerNode,
            Self::Remove(_) => ConfChangeType::RemoveNode,
        }
    }

    fn context(&self) -> StepContext {
        match self {
            Self::AddVoter(member) => {
                StepContext::new(Member { is_learner: false, ..member.clone() })
            }
            Self::AddLearner(member) => {
                StepContext::new(Member { is_learner: true, ..member.clone() })
            }
            Self::Promote(id) => StepContext::promotion(*id),
            Self::Remove(id) => StepContext::new(Member { id: *id, ..Member::default() }),
        }
    }

    fn read(step: ConfChangeSingle, context: StepContext) -> Result<Self, ReadFault> {
        let id = step.node_id;
        if id == 0 {
            return Err(ReadFault::NoNode);
        }

        let StepContext { member, is_promote } = context;
        // A change may have no context. If it has one, the context must name the same node.
        if member.id != 0 && member.id != id {
            return Err(ReadFault::ForeignContext { node: id, context: member.id });
        }

        Ok(match step.kind()? {
            ConfChangeType::RemoveNode => Self::Remove(id),
            ConfChangeType::AddNode if is_promote => Self::Promote(id),
            ConfChangeType::AddNode => Self::AddVoter(Member { id, is_learner: false, ..member }),
            ConfChangeType::AddLearnerNode => {
                Self::AddLearner(Member { id, is_learner: true, ..member })
            }
        })
    }
}

/// A whole conf-change entry: its steps, how they are carried out, and the proposal that it answers.
///
/// ```
/// use oarlock_membership::{Change, ChangeEntry, EntryView, ProposalId};
///
/// let proposal = ProposalId { origin: 1, incarnation: 1, sequence: 9 };
/// let (kind, data) = ChangeEntry::new(Change::Remove(3)).proposed_by(proposal).encode();
///
/// let entry = EntryView { index: 12, term: 2, kind, data: &data };
/// let read = ChangeEntry::read(&entry)?.expect("a conf change");
/// assert_eq!(read.changes, [Change::Remove(3)]);
/// assert_eq!(read.proposal, Some(proposal));
/// # Ok::<(), oarlock_membership::UnreadableChange>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeEntry {
    /// The steps, applied in order as one change. An empty list leaves the joint configuration.
    pub changes: Vec<Change>,
    /// How they are carried out.
    pub transition: ConfChangeTransition,
    /// The number of the rescue (forced standalone restart) that made this change. Such a change is applied even where
    /// a request would be refused; see [`Cluster::apply_entry`](crate::Cluster::apply_entry).
    pub rescue: Option<u64>,
    /// The proposal whose caller gets the answer.
    pub proposal: Option<ProposalId>,
}

impl ChangeEntry {
    /// A single change, without a joint configuration.
    #[must_use]
    pub fn new(change: Change) -> Self {
        Self::joint(vec![change], ConfChangeTransition::Auto)
    }

    /// Several changes at once, through a joint configuration.
    #[must_use]
    pub fn joint(changes: Vec<Change>, transition: ConfChangeTransition) -> Self {
        Self { changes, transition, rescue: None, proposal: None }
    }

    /// Leaves a joint configuration that was entered with [`ConfChangeTransition::Explicit`].
    #[must_use]
    pub fn leave_joint() -> Self {
        Self::joint(Vec::new(), ConfChangeTransition::Auto)
    }

    /// Sets the proposal whose caller gets the answer.
    #[must_use]
    pub fn proposed_by(self, proposal: ProposalId) -> Self {
        Self { proposal: Some(proposal), ..self }
    }

    /// Marks the change as ordered by the rescue `epoch`, so that it skips the checks of a request.
    #[must_use]
    pub fn ordered_by_rescue(self, epoch: u64) -> Self {
        Self { rescue: Some(epoch), ..self }
    }

    /// Whether this leaves a joint configuration.
    #[must_use]
    pub fn leaves_joint(&self) -> bool {
        self.changes.is_empty() && self.transition == ConfChangeTransition::Auto
    }

    /// Reads an entry. `None` for an entry that is not a conf change.
    ///
    /// Skips the additional fields of a [`ChangeRequest`](crate::ChangeRequest). To apply a log that may hold such
    /// requests, read its entries with that type.
    ///
    /// # Errors
    /// [`UnreadableChange`]. The same bytes give the same error on every member of the same version, so refusing the
    /// entry is safe if no member runs a version that can read it.
    pub fn read(entry: &EntryView<'_>) -> Result<Option<Self>, UnreadableChange> {
        Self::parse(entry).map_err(|fault| UnreadableChange { index: entry.index, fault })
    }

    fn parse(entry: &EntryView<'_>) -> Result<Option<Self>, ReadFault> {
        let Some(change) = raft_change(entry)? else { return Ok(None) };
        let ChangeContext { first, also, rescue, proposal } =
            ChangeContext::from_json(&change.context)?;
        if also.len() > change.changes.len().saturating_sub(1) {
            return Err(ReadFault::Steps { steps: change.changes.len(), contexts: also.len() + 1 });
        }

        let contexts =
            std::iter::once(first).chain(also).chain(std::iter::repeat_with(StepContext::default));
        let steps = change.changes.iter().zip(contexts);
        let changes = steps.map(|(step, context)| Change::read(*step, context));
        Ok(Some(Self {
            changes: changes.collect::<Result<_, _>>()?,
            transition: change.mode()?,
            rescue,
            proposal,
        }))
    }

    /// The kind and data of the entry. A single automatic change is V1, which etcd and older readers know; every other
    /// one is V2.
    #[must_use]
    pub fn encode(&self) -> (EntryKind, Bytes) {
        match self.to_v1() {
            Some(change) => (EntryKind::ConfChange, change.encode_to_vec().into()),
            None => (EntryKind::ConfChangeV2, self.to_v2().encode_to_vec().into()),
        }
    }

    /// The record of a single automatic change; `None` if this is not one.
    fn to_v1(&self) -> Option<ConfChange> {
        match self.changes.as_slice() {
            [change] if self.transition == ConfChangeTransition::Auto => Some(ConfChange {
                context: self.context(),
                ..ConfChange::new(change.kind(), change.id())
            }),
            _ => None,
        }
    }

    /// The record that can hold any change. raft-rs treats a single automatic one the same in both forms.
    #[must_use]
    pub fn to_v2(&self) -> ConfChangeV2 {
        let steps =
            self.changes.iter().map(|change| ConfChangeSingle::new(change.kind(), change.id()));
        ConfChangeV2 {
            context: self.context(),
            ..ConfChangeV2::new(self.transition, steps.collect())
        }
    }

    fn context(&self) -> Bytes {
        let mut steps = self.changes.iter().map(Change::context);
        let first = steps.next().unwrap_or_default();
        let also = steps.collect();
        let context = ChangeContext { first, also, rescue: self.rescue, proposal: self.proposal };
        context.to_json().into()
    }
}

/// The raft half of a conf-change entry, whichever form it has; `None` for other entries.
pub(crate) fn raft_change(entry: &EntryView<'_>) -> Result<Option<ConfChangeV2>, RecordError> {
    Ok(match entry.kind {
        EntryKind::Normal => None,
        EntryKind::ConfChange => Some(ConfChange::decode_checked(entry.data)?.to_v2()),
        EntryKind::ConfChangeV2 => Some(ConfChangeV2::decode_checked(entry.data)?),
    })
}

/// The conf change at `index` cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("conf change at index {index}: {fault}")]
pub struct UnreadableChange {
    /// The index of the entry.
    pub index: u64,
    /// Why the entry cannot be read.
    #[source]
    pub fault: ReadFault,
}

impl UnreadableChange {
    /// The error for the conf change at `index`.
    #[must_use]
    pub const fn new(index: u64, fault: ReadFault) -> Self {
        Self { index, fault }
    }
}

/// Why a conf change cannot be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadFault {
    /// The data is not a record of the entry's kind, or a newer version wrote it.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// The context is not the JSON of a [`ChangeContext`]. Another program proposed the change.
    #[error("context: {0}")]
    Context(#[from] serde_json::Error),
    /// The context describes a different node from the one that is changed.
    #[error("changes node {node:x}, but its context is about {context:x}")]
    ForeignContext {
        /// The node that raft changes.
        node: u64,
        /// The member that the context describes.
        context: u64,
    },
    /// The context has more members than the change has steps.
    #[error("{contexts} contexts for {steps} steps")]
    Steps {
        /// Steps of the change.
        steps: usize,
        /// Members in the context.
        contexts: usize,
    },
    /// The change names node 0. raft ignores it, and no member has that id.
    #[error("changes node 0, which is nobody")]
    NoNode,
    /// The intent of a [`ChangeRequest`](crate::ChangeRequest) does not fit the steps of the change.
    #[error("the request's intent does not fit its steps")]
    Intent,
    /// The configuration to which the change is applied breaks raft's rules.
    #[error("configuration: {0}")]
    Configuration(#[from] ConfigurationError),
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn member(id: u64, is_learner: bool) -> Member {
        Member {
            id,
            peer_urls: vec![format!("http://m{id}:2380")],
            is_learner,
            ..Member::default()
        }
    }

    fn read(kind: EntryKind, data: &[u8]) -> Result<Option<ChangeEntry>, UnreadableChange> {
        ChangeEntry::read(&EntryView { index: 5, term: 1, kind, data })
    }

    #[test]
    fn every_change_reads_back_as_written() {
        let proposal = ProposalId { origin: u64::MAX, incarnation: 1, sequence: 2 };
        let entries = [
            ChangeEntry::new(Change::AddVoter(member(1, false))),
            ChangeEntry::new(Change::AddLearner(member(2, true))).proposed_by(proposal),
            ChangeEntry::new(Change::Promote(3)).ordered_by_rescue(4),
            ChangeEntry::new(Change::Remove(u64::MAX)).proposed_by(proposal),
            ChangeEntry::leave_joint().proposed_by(proposal),
            ChangeEntry::joint(vec![Change::Remove(1)], ConfChangeTransition::Explicit),
            ChangeEntry::joint(
                vec![Change::AddVoter(member(1, false)), Change::Promote(2), Change::Remove(3)],
                ConfChangeTransition::Implicit,
            )
            .proposed_by(proposal),
        ];

        for entry in entries {
            let (kind, data) = entry.encode();
            let simple = entry.changes.len() == 1 && entry.transition == ConfChangeTransition::Auto;
            assert_eq!(kind == EntryKind::ConfChange, simple, "{entry:?}");
            assert_eq!(read(kind, &data).expect("readable"), Some(entry.clone()));
            let v2 = entry.to_v2().encode_to_vec();
            assert_eq!(read(EntryKind::ConfChangeV2, &v2).expect("readable"), Some(entry));
        }
    }

    #[test]
    fn a_bootstrap_entry_carries_a_plain_member() {
        let context = crate::change::context::json(&member(7, false)).into();
        let data =
            ConfChange { context, ..ConfChange::new(ConfChangeType::AddNode, 7) }.encode_to_vec();
        let entry = read(EntryKind::ConfChange, &data).expect("readable").expect("a conf change");
        assert_eq!(entry.changes, [Change::AddVoter(member(7, false))]);
    }

    #[test]
    fn the_kind_of_change_decides_who_learns_not_the_context() {
        let context: Bytes = crate::change::context::json(&member(7, true)).into();
        for (kind, change) in [
            (ConfChangeType::AddNode, Change::AddVoter(member(7, false))),
            (ConfChangeType::AddLearnerNode, Change::AddLearner(member(7, true))),
        ] {
            let data =
                ConfChange { context: context.clone(), ..ConfChange::new(kind, 7) }.encode_to_vec();
            assert_eq!(
                read(EntryKind::ConfChange, &data).expect("readable").expect("one").changes,
                [change]
            );
        }
    }

    #[test]
    fn bare_changes_and_empty_data_have_a_meaning() {
        let bare = ConfChange::new(ConfChangeType::AddNode, 3).encode_to_vec();
        let added = read(EntryKind::ConfChange, &bare).expect("readable").expect("one").changes;
        assert_eq!(added, [Change::AddVoter(Member { id: 3, ..Member::default() })]);
        assert!(read(EntryKind::ConfChangeV2, &[]).expect("readable").expect("one").leaves_joint());
        assert!(read(EntryKind::Normal, b"anything").expect("not looked at").is_none());
    }

    #[test]
    fn what_cannot_be_understood_says_why() {
        let v1 = |kind, id, context: &'static [u8]| {
            let change =
                ConfChange { context: Bytes::from_static(context), ..ConfChange::new(kind, id) };
            read(EntryKind::ConfChange, &change.encode_to_vec())
                .expect_err("unreadable")
                .to_string()
        };

        let add = ConfChangeType::AddNode;
        assert_eq!(v1(add, 0, b""), "conf change at index 5: changes node 0, which is nobody");
        assert_eq!(
            v1(add, 31, br#"{"id":32}"#),
            "conf change at index 5: changes node 1f, but its context is about 20"
        );
        assert_eq!(
            v1(add, 1, br#"{"id":1,"also":[{"id":2}]}"#),
            "conf change at index 5: 2 contexts for 1 steps"
        );
        assert!(v1(add, 1, b"{").starts_with("conf change at index 5: context: EOF"));

        let fault = |kind, data: &[u8]| read(kind, data).expect_err("unreadable").fault;
        assert_matches!(fault(EntryKind::ConfChange, &[]), ReadFault::NoNode);
        let unknown_type = [0x10, 3, 0x18, 1];
        assert_matches!(
            fault(EntryKind::ConfChange, &unknown_type),
            ReadFault::Record(RecordError::UnknownNumber { number: 3, .. })
        );
        assert_matches!(
            fault(EntryKind::ConfChangeV2, &[0xff]),
            ReadFault::Record(RecordError::Malformed { .. })
        );
    }
}
