//! Changes of the members that a plain [`Change`] cannot express: with a condition, a later promotion, a demotion, or
//! a limit of learners.
//!
//! The additions are one more field of the conf change's JSON context:
//!
//! ```text
//! "request": {"intent": "promote_later" | "promote_awaited" | "demote", "expected": {"voters": [], "learners": []},
//!             "max_learners": 3}
//! ```

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::change::context::json;
use crate::change::raft_change;
use crate::record::ConfChangeTransition;
use crate::{
    Change, ChangeEntry, ChangeError, Cluster, Configuration, EntryKind, EntryView, Member,
    ProposalId, ReadFault, UnreadableChange,
};

/// A membership change, with all the options that its entry can carry.
///
/// Create a request, [`encode`](Self::encode) it for the log, [`read`](Self::read) it when the entry is committed, and
/// give it to [`Cluster::apply_request`].
///
/// ```
/// use oarlock_membership::{Change, ChangeRequest, Cluster};
/// let seen = Cluster::from_initial("token", &[("a", ["http://a:1"]), ("b", ["http://b:1"])])?;
/// let b = seen.member_by_name("b").expect("listed").id;
/// // Refused if another operator has changed the members in the meantime.
/// let request = ChangeRequest::new(Change::Remove(b)).expecting(&seen);
/// assert!(!request.is_plain());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeRequest {
    entry: ChangeEntry,
    additions: Additions,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Additions {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    intent: Option<Intent>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expected: Option<Roles>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    max_learners: Option<u64>,
}

/// Refines the only step of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Intent {
    PromoteLater,
    PromoteAwaited,
    Demote,
}

impl Intent {
    /// Whether `entry` is the single, requested step that this intent refines.
    fn fits(self, entry: &ChangeEntry) -> bool {
        let [change] = entry.changes.as_slice() else { return false };
        if entry.transition != ConfChangeTransition::Auto || entry.rescue.is_some() {
            return false;
        }
        match self {
            Self::PromoteLater | Self::Demote => matches!(change, Change::AddLearner(_)),
            Self::PromoteAwaited => matches!(change, Change::Promote(_)),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Roles {
    voters: BTreeSet<u64>,
    learners: BTreeSet<u64>,
}

impl Roles {
    fn of(cluster: &Cluster) -> Self {
        Self {
            voters: cluster.voters().map(|member| member.id).collect(),
            learners: cluster.learners().map(|member| member.id).collect(),
        }
    }
}

/// The field of a context that a [`ChangeContext`](crate::ChangeContext) skips.
#[derive(Deserialize)]
struct Context {
    #[serde(default)]
    request: Additions,
}

impl From<ChangeEntry> for ChangeRequest {
    fn from(entry: ChangeEntry) -> Self {
        Self { entry, additions: Additions::default() }
    }
}

impl ChangeRequest {
    /// A single change.
    #[must_use]
    pub fn new(change: Change) -> Self {
        ChangeEntry::new(change).into()
    }

    /// Several changes as one, through a joint configuration that is left automatically.
    #[must_use]
    pub fn joint(changes: Vec<Change>) -> Self {
        ChangeEntry::joint(changes, ConfChangeTransition::Implicit).into()
    }

    /// Adds a learner, and records that it is to become a voter when it has caught up ([`Cluster::awaits_promotion`]).
    #[must_use]
    pub fn add_future_voter(member: Member) -> Self {
        Self::with_intent(Change::AddLearner(member), Intent::PromoteLater)
    }

    /// Promotes a learner only if it still [awaits that](Cluster::awaits_promotion). A late copy of this request
    /// therefore cannot undo a demotion.
    #[must_use]
    pub fn promote_awaited(id: u64) -> Self {
        Self::with_intent(Change::Promote(id), Intent::PromoteAwaited)
    }

    /// Makes a voter a learner.
    #[must_use]
    pub fn demote(id: u64) -> Self {
        let learner = Member { id, is_learner: true, ..Member::default() };
        Self::with_intent(Change::AddLearner(learner), Intent::Demote)
    }

    fn with_intent(change: Change, intent: Intent) -> Self {
        Self {
            entry: ChangeEntry::new(change),
            additions: Additions { intent: Some(intent), ..Additions::default() },
        }
    }

    /// Lets the change take effect only if voters and learners are exactly those of `cluster`.
    #[must_use]
    pub fn expecting(self, cluster: &Cluster) -> Self {
        let Roles { voters, learners } = Roles::of(cluster);
        self.expecting_ids(voters, learners)
    }

    /// As [`expecting`](Self::expecting), by the ids of the members.
    #[must_use]
    pub fn expecting_ids(
        mut self,
        voters: impl IntoIterator<Item = u64>,
        learners: impl IntoIterator<Item = u64>,
    ) -> Self {
        let voters = voters.into_iter().collect();
        let learners = learners.into_iter().collect();
        self.additions.expected = Some(Roles { voters, learners });
        self
    }

    /// Checks the change against this limit of learners instead of [the cluster's](Cluster::max_learners). The entry
    /// carries the limit, so no setting of a member decides the result.
    #[must_use]
    pub const fn with_max_learners(mut self, max_learners: u64) -> Self {
        self.additions.max_learners = Some(max_learners);
        self
    }

    /// The limit of learners that the request carries.
    #[must_use]
    pub const fn max_learners(&self) -> Option<u64> {
        self.additions.max_learners
    }

    /// Sets the proposal whose caller gets the answer.
    #[must_use]
    pub fn proposed_by(self, proposal: ProposalId) -> Self {
        Self { entry: self.entry.proposed_by(proposal), ..self }
    }

    /// The steps as raft sees them. A demotion is the addition of a learner.
    #[must_use]
    pub const fn entry(&self) -> &ChangeEntry {
        &self.entry
    }

    /// Whether [`entry`](Self::entry) describes the whole request. Propose other requests only when every member
    /// applies its log with [`Cluster::apply_request`], because [`ChangeEntry::read`] skips the additional fields.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.additions == Additions::default()
    }

    /// The voter that this request makes a learner.
    #[must_use]
    pub fn demoted(&self) -> Option<u64> {
        self.subject(Intent::Demote)
    }

    fn subject(&self, intent: Intent) -> Option<u64> {
        if self.additions.intent != Some(intent) {
            return None;
        }
        self.entry.changes.first().map(Change::id)
    }

    /// The kind and data of the entry. A [plain](Self::is_plain) request has the bytes of its [`ChangeEntry`].
    #[must_use]
    pub fn encode(&self) -> (EntryKind, Bytes) {
        if self.is_plain() {
            return self.entry.encode();
        }

        let mut change = self.entry.to_v2();
        // A context is an object with at least one field.
        let fields = change.context.strip_suffix(b"}").unwrap_or_default();
        change.context = [fields, br#","request":"#, &json(&self.additions), b"}"].concat().into();
        (EntryKind::ConfChangeV2, change.encode_to_vec().into())
    }

    /// Reads an entry. `None` for an entry that is not a conf change.
    ///
    /// # Errors
    /// As for [`ChangeEntry::read`].
    pub fn read(view: &EntryView<'_>) -> Result<Option<Self>, UnreadableChange> {
        let Some(entry) = ChangeEntry::read(view)? else { return Ok(None) };
        let additions = read_additions(view, &entry)
            .map_err(|fault| UnreadableChange { index: view.index, fault })?;
        Ok(Some(Self { entry, additions }))
    }
}

fn read_additions(view: &EntryView<'_>, entry: &ChangeEntry) -> Result<Additions, ReadFault> {
    let context = raft_change(view)?.map(|change| change.context).unwrap_or_default();
    if !context.starts_with(b"{") {
        return Ok(Additions::default());
    }

    let additions = serde_json::from_slice::<Context>(&context)?.request;
    if additions.intent.is_some_and(|intent| !intent.fits(entry)) {
        return Err(ReadFault::Intent);
    }
    Ok(additions)
}

/// # Requests with conditions
impl Cluster {
    /// Whether this learner is to become a voter when it has caught up.
    #[must_use]
    pub fn awaits_promotion(&self, id: u64) -> bool {
        self.future_voters.contains(&id)
    }

    /// As [`apply_entry`](Self::apply_entry), for a request. Returns raft's configuration after the change.
    ///
    /// # Errors
    /// [`ChangeError::OtherMembers`] if the request expects other members; otherwise the first check that fails.
    /// Nothing was changed.
    pub fn apply_request(
        &mut self,
        configuration: &Configuration,
        request: &ChangeRequest,
    ) -> Result<Configuration, ChangeError> {
        let own = self.max_learners;
        self.max_learners = request.max_learners().unwrap_or(own);
        let applied = self.apply_within_limit(configuration, request);
        self.max_learners = own;
        applied
    }

    fn apply_within_limit(
        &mut self,
        configuration: &Configuration,
        request: &ChangeRequest,
    ) -> Result<Configuration, ChangeError> {
        if request.additions.expected.as_ref().is_some_and(|roles| *roles != Roles::of(self)) {
            return Err(ChangeError::OtherMembers);
        }
        if let Some(id) = request.subject(Intent::PromoteAwaited)
            && !self.awaits_promotion(id)
        {
            return Err(ChangeError::PromotionNotAwaited { id });
        }

        if let Some(id) = request.demoted() {
            self.check_demotion(id)?;
            let configuration = configuration.changed(&request.entry.to_v2())?;
            self.known(id)?.is_learner = true;
            return Ok(configuration);
        }

        let applied = self.apply_entry(configuration, &request.entry)?;
        self.future_voters.extend(request.subject(Intent::PromoteLater));
        Ok(applied.configuration)
    }

    fn check_demotion(&self, id: u64) -> Result<(), ChangeError> {
        self.validate(&Change::Remove(id))?; // the member exists, and another voter remains
        if self.member(id).is_some_and(|member| member.is_learner) {
            return Err(ChangeError::NotVoter { id });
        }
        self.check_room_for_learner()
    }
}
