//! The work of a Ready as data: one [`Effects`] for each, in stages.
//!
//! The stages express the ordering contracts as types. The threads, or a simulator, must keep the order that each stage
//! documents, and no other. These structs are deliberately exhaustive, so that a driver cannot silently skip a stage or
//! field that it does not know.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use oarlock_logstore::SnapshotMark;
use oarlock_membership::{Cluster, Configuration, ProposalId};
use oarlock_wire::{Forward, ForwardReply};
use raft::eraftpb::{ConfState, Entry, HardState, Message};

use crate::{ChangeMembersError, ProposeError, Quarantine, Vitals, WantedSnapshot};

mod held;
pub use held::{Held, prune_messages};

/// The work of one Ready. Start `now` first, then `persist`. The other two become due as documented there.
#[doc(alias = "Ready")]
#[derive(Debug, Default)]
pub struct Effects {
    /// The work to do at once.
    pub now: Now,
    /// The data to write to disk, in the order of the stages' numbers.
    pub persist: Persist,
    /// The work to do when `persist` is durable and the core knows that: put it into [`Held`].
    pub after_persist: AfterPersist,
    /// The entries to give to the state machine, in order: the next batch, if it is in memory.
    /// [`Core::poll_apply`](crate::Core::poll_apply) returns the others.
    pub apply: ApplyStage,
}

impl Effects {
    /// The four stages of one Ready.
    #[must_use]
    pub const fn new(
        now: Now,
        persist: Persist,
        after_persist: AfterPersist,
        apply: ApplyStage,
    ) -> Self {
        Self { now, persist, after_persist, apply }
    }
}

/// The work that waits for nothing. The role comes first, the rest in any order.
#[derive(Debug, Default)]
pub struct Now {
    /// A change of term, role or leader.
    pub role: Option<RoleChange>,
    /// The index now known to be committed, if it is new: that of the last committed entry, or of the snapshot. It is
    /// durable on this member. Never 0.
    #[doc(alias = "updateCommittedIndex")]
    pub committed: Option<u64>,
    /// Reads whose round was confirmed. They can be served when their index is applied.
    pub reads: Option<ReadsConfirmed>,
    /// Messages of a leader whose own term is durable. They can be sent while it writes to disk.
    pub messages: Vec<Message>,
}

impl Now {
    /// A stage that only sends these messages.
    #[must_use]
    pub fn new(messages: Vec<Message>) -> Self {
        Self { messages, ..Self::default() }
    }
}

/// The data to write as one atomic unit: install, entries, hard state, in this order.
///
/// If the log cannot take that much at once, the entries may be split, as long as each part leaves a log that boots:
/// the new term is written with the first part, and the commit index never exceeds the entries written so far.
///
/// Report the stage with [`Core::handle_persisted`](crate::Core::handle_persisted) when it and everything before
/// it are durable; if `must_sync` is false, when it is written. Report a stage with nothing to write, too.
#[derive(Debug, Default)]
pub struct Persist {
    /// raft-rs's number of the Ready, by which stages are reported.
    pub number: u64,
    /// The mark of a leader's snapshot, whose file is on disk already. It replaces the whole log.
    pub install: Option<SnapshotMark>,
    /// The entries to append. The first may overwrite an earlier entry, which also removes all after it. Shared with
    /// the tail cache.
    pub entries: Arc<Vec<Entry>>,
    /// Term, vote and commit index, if they changed.
    pub hard_state: Option<HardState>,
    /// Whether the stage must be durable before it is reported. If not, only the commit index changed, and it covers no
    /// further conf change and no command that [`Config::sync_commits_of`](crate::Config::sync_commits_of) selects.
    pub must_sync: bool,
}

impl Persist {
    /// The stage `number`, which appends `entries` and must be synced.
    #[must_use]
    pub const fn new(number: u64, entries: Arc<Vec<Entry>>) -> Self {
        Self { number, entries, install: None, hard_state: None, must_sync: true }
    }

    /// Whether the stage has nothing to write.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.install.is_none() && self.entries.is_empty() && self.hard_state.is_none()
    }

    /// The approximate number of bytes to write.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.entries.iter().map(|entry| entry.data.len() as u64 + 32).sum()
    }
}

/// The approximate memory of an entry, in bytes.
pub fn entry_bytes(entry: &Entry) -> u64 {
    entry.data.len() as u64 + 64
}

/// The work that has to wait until stage `number` is durable *and* the core knows that.
#[derive(Debug, Default)]
pub struct AfterPersist {
    /// The number of the persist stage.
    pub number: u64,
    /// All messages of a follower or candidate, and those of a leader whose own term is not durable yet.
    pub messages: Vec<Message>,
    /// The index of a conf change that must also be applied before the messages are sent. They may be votes or requests
    /// for votes, which would otherwise be counted in the configuration that the change replaces.
    pub await_change: Option<u64>,
    /// The snapshot that the state machine has to restore then. Its mark is durable.
    pub restore: Option<Restore>,
}

impl AfterPersist {
    /// Messages that wait only for the persist stage `number`.
    #[must_use]
    pub const fn new(number: u64, messages: Vec<Message>) -> Self {
        Self { number, messages, await_change: None, restore: None }
    }
}

/// A snapshot for the state machine.
#[derive(Debug)]
pub struct Restore {
    /// The snapshot, and the configuration at its end.
    pub mark: SnapshotMark,
    /// The head of the snapshot, as received.
    pub head: bytes::Bytes,
}

impl Restore {
    /// The snapshot at `mark`, with its head as received.
    #[must_use]
    pub const fn new(mark: SnapshotMark, head: bytes::Bytes) -> Self {
        Self { mark, head }
    }
}

/// Entries that can be applied: they are committed, and durable on this member. Apply them in order, after all earlier
/// ones. First pass each conf change among them to
/// [`Core::handle_change_committed`](crate::Core::handle_change_committed).
#[derive(Debug, Default)]
pub struct ApplyStage {
    /// Consecutive committed entries; may be empty.
    pub entries: Vec<Entry>,
}

impl ApplyStage {
    /// A stage that applies these committed entries.
    #[must_use]
    pub const fn new(entries: Vec<Entry>) -> Self {
        Self { entries }
    }
}

/// A change of term, role or leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoleChange {
    /// Term, role and leader after the change.
    pub vitals: Vitals,
    /// Whether a leader is known that was not known before. The same leader counts again if it was lost in between.
    pub new_leader: bool,
}

impl RoleChange {
    /// A change to these values.
    #[must_use]
    pub const fn new(vitals: Vitals, new_leader: bool) -> Self {
        Self { vitals, new_leader }
    }
}

/// The reads that one round has confirmed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadsConfirmed {
    /// The tokens that were given to [`Core::handle_read`](crate::Core::handle_read).
    pub tokens: Vec<u64>,
    /// The index that must be applied before the reads are served.
    pub index: u64,
}

impl ReadsConfirmed {
    /// Reads that can be served when `index` is applied.
    #[must_use]
    pub const fn new(tokens: Vec<u64>, index: u64) -> Self {
        Self { tokens, index }
    }
}

/// The result of a committed change of the members, for the apply thread.
#[derive(Clone, Debug)]
pub struct MembersApplied {
    /// The members after the change.
    pub cluster: Arc<Cluster>,
    /// raft's configuration after the change.
    pub conf_state: ConfState,
    /// The data directory ids that members have published, by member.
    pub directory_ids: BTreeMap<u64, u64>,
    /// Whether anything changed.
    pub changed: bool,
}

impl MembersApplied {
    /// The members with which an apply loop begins. `changed` is false.
    #[must_use]
    pub const fn new(
        cluster: Arc<Cluster>,
        conf_state: ConfState,
        directory_ids: BTreeMap<u64, u64>,
    ) -> Self {
        Self { cluster, conf_state, directory_ids, changed: false }
    }

    /// The members that were removed and are in no half of the configuration. The result after the same entry is the
    /// same on every member.
    pub fn gone(&self) -> impl Iterator<Item = u64> {
        let conf = oarlock_logstore::convert::conf_state_to_record(&self.conf_state);
        let configuration = Configuration::from_conf_state(&conf).unwrap_or_default();
        self.cluster.removed().iter().copied().filter(move |id| !configuration.contains(*id))
    }
}

/// An event that is not part of the effects of a Ready.
#[derive(Debug)]
#[non_exhaustive]
pub enum Event {
    /// A proposal of this node ended without a result.
    Refused {
        /// The id of the proposal, by which its caller is found.
        id: ProposalId,
        /// The error to give to that caller.
        error: ProposeError,
    },
    /// Send this proposal to the leader, once.
    Forward {
        /// The id of the leader.
        to: u64,
        /// The proposal, with the term for which it is forwarded.
        forward: Forward,
    },
    /// Answer a forwarded proposal.
    ForwardReply {
        /// The member that forwarded it.
        to: u64,
        /// The index at which it was appended, or why it was not.
        reply: ForwardReply,
    },
    /// A change of the members that this node proposed is applied, and the next one can be proposed.
    Members {
        /// The id of the proposal, by which its caller is found.
        id: ProposalId,
        /// The members after the change, or why they did not change.
        result: Result<Arc<Cluster>, ChangeMembersError>,
    },
    /// In its last answer to this leader, a voter's promise became too short for a lease, or long enough again. Lease
    /// reads need a majority that promises enough. There is no event for voters whose promise was always long enough.
    Promise {
        /// The id of the voter that gave the promise.
        by: u64,
        /// How long it withholds its vote.
        promise: Duration,
        /// Whether that is enough for a lease, which is at least [`Config::promise`](crate::Config::promise).
        enough: bool,
    },
    /// All promises of this node's earlier incarnations have ended, and this incarnation promises less: no promise
    /// longer than `longest` is in force. Pass it to [`forget_promises`](crate::bootstrap::forget_promises), so that
    /// later incarnations need not wait. Leaving that out is safe.
    PromisesKept {
        /// The longest promise of this incarnation; zero for none.
        longest: Duration,
    },
    /// A follower answers this leader's heartbeats, but has accepted none of the missing entries for five election
    /// timeouts; or that has ended.
    FollowerStuck {
        /// The id of the follower.
        id: u64,
        /// For how long; `None` when it accepts entries again, or no longer answers at all.
        since: Option<Duration>,
    },
    /// The members changed. Update the transport's peers.
    MembersChanged,
    /// A follower needs a snapshot, and the present ones do not help it. Take a new one. If the state machine keeps
    /// its own data, call [`Core::commit_state_applied`](crate::Core::commit_state_applied) first.
    SnapshotWanted(WantedSnapshot),
    /// This node's log has lost acknowledged entries, or has diverged. The node no longer takes part in the cluster.
    Quarantined(Quarantine),
    /// An applied change removed this node. Stop driving it, send its last messages, and stop.
    Removed,
    /// After this entry, the members differ from raft's configuration. End the node.
    Disagreement {
        /// The index of the conf change or snapshot after which they differ.
        index: u64,
        /// A description of the difference, for the log.
        reason: String,
    },
}
