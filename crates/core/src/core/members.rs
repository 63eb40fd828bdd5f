//! Membership changes. Each is validated when it is applied, so that every member decides the same.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use oarlock_logstore::{SnapshotMark, convert};
use oarlock_membership::record::ConfChangeTransition;
use oarlock_membership::{ChangeError, ChangeRequest, Cluster, Configuration, ProposalId};
use oarlock_wire::{AttributeUpdate, SnapshotHead};
use raft::eraftpb::{Entry, Message, MessageType};

use super::Core;
use crate::effects::{Event, MembersApplied};
use crate::{ChangeMembersError, log};

const LOG_TARGET: &str = "oarlock_raftnode::core::conf";

/// Membership changes by callers on this node that are not answered yet.
#[derive(Debug, Default)]
pub(super) struct PendingChanges {
    /// Index of the newest conf change that was applied or refused (O7).
    applied: u64,
    answers: VecDeque<PendingAnswer>,
}

impl PendingChanges {
    pub(super) fn trim(&mut self) {
        self.answers.shrink_to_fit();
    }
}

#[derive(Debug)]
struct PendingAnswer {
    index: u64,
    id: ProposalId,
    result: Result<Arc<Cluster>, ChangeMembersError>,
    /// Whether to answer even while the configuration is joint: the proposer requested an explicit joint configuration,
    /// and leaves it itself, or the change had no effect.
    may_be_joint: bool,
}

/// # Members and levels
impl Core {
    /// The apply loop has reached a conf change, with everything before it applied. Validates it, and applies it to the
    /// cluster and to raft-rs unless it is refused.
    ///
    /// A refused change is not given to raft-rs: it is as if it had not been proposed. The loop continues with the
    /// members returned.
    #[must_use = "the apply loop goes on with it"]
    pub fn handle_change_committed(&mut self, entry: &Entry) -> MembersApplied {
        self.changes.applied = entry.index;

        let index = entry.index;
        let request = match ChangeRequest::read(&convert::entry_view(entry)) {
            Ok(Some(request)) => request,
            Ok(None) => return self.members_applied(false),
            Err(unreadable) => {
                log::error!(
                    target: LOG_TARGET, index, unreadable:%;
                    "entry {index}, a change of the members, cannot be read, so every member refuses it: {unreadable}"
                );
                return self.members_applied(false);
            }
        };

        let change = request.entry();
        if let Err(error) = self.apply_change(&request) {
            log_refusal(index, &error);
            self.answer(index, change.proposal, Err(error), false);
            return self.members_applied(false);
        }

        let cluster = Arc::clone(&self.cluster);
        self.members_changed(index, change.rescue);
        let is_explicit = change.transition == ConfChangeTransition::Explicit;
        self.answer(index, change.proposal, Ok(cluster), is_explicit);
        self.members_applied(true)
    }

    fn apply_change(&mut self, request: &ChangeRequest) -> Result<(), ChangeMembersError> {
        let mut cluster = Cluster::clone(&self.cluster);
        cluster.apply_request(&self.configuration, request)?;

        let conf_state = self
            .raw
            .apply_conf_change(&convert::conf_change(request.entry()))
            .map_err(|error| ChangeMembersError::RefusedByRaft(error.to_string()))?;
        let record = convert::conf_state_to_record(&conf_state);
        self.configuration =
            Configuration::from_conf_state(&record).map_err(ChangeError::Configuration)?;

        self.cluster = Arc::new(cluster);
        Ok(())
    }

    /// The apply loop has reached an entry that changes the attributes of a member: its name, its URLs or its data
    /// directory id.
    #[must_use = "the apply loop goes on with it"]
    pub fn handle_attributes_committed(
        &mut self,
        index: u64,
        id: ProposalId,
        update: &AttributeUpdate,
    ) -> MembersApplied {
        let mut cluster = Cluster::clone(&self.cluster);
        let updated =
            if let AttributeUpdate::Publish { member, name, client_urls, directory_id } = update {
                self.ids.directory_ids.retain(|logged| *logged != (*member, *directory_id));
                let updated = cluster.update_attributes(*member, name, client_urls);
                if updated.is_ok() && *directory_id != 0 {
                    self.directory_ids.insert(*member, *directory_id);
                }
                updated
            } else {
                update.apply_to(&mut cluster)
            };

        let changed = updated.is_ok();
        let result = match updated {
            Ok(()) => {
                self.cluster = Arc::new(cluster);
                self.events.push_back(Event::MembersChanged);
                Ok(Arc::clone(&self.cluster))
            }
            Err(error) => Err(error.into()),
        };

        self.answer(index, Some(id), result, true);
        self.members_applied(changed)
    }

    /// Index of the newest conf change that was applied or refused, for [`Held::release`](crate::Held::release).
    #[must_use]
    pub const fn change_applied(&self) -> u64 {
        self.changes.applied
    }

    /// Whether a conf change is committed and not applied. Until it is, this node does not campaign.
    #[must_use]
    pub fn has_unapplied_change(&self) -> bool {
        let committed = self.raw.raft.raft_log.committed.max(self.applied);
        self.raw.store().last_change(self.applied + 1..committed + 1).is_some()
    }

    pub(super) fn adopt_snapshot(&mut self, mark: &SnapshotMark, head: SnapshotHead) {
        self.changes.applied = self.changes.applied.max(mark.index);
        self.ids.restore(&head);
        let head = head.inherit_max_learners(&self.cluster);
        self.level_upgrades.restore(head.cluster.levels());
        self.cluster = Arc::new(head.cluster);
        self.directory_ids = head.directory_ids;
        self.ids
            .directory_ids
            .retain(|(member, directory_id)| self.directory_ids.get(member) != Some(directory_id));

        let record = convert::conf_state_to_record(&mark.conf_state);
        match Configuration::from_conf_state(&record) {
            Ok(configuration) => {
                self.configuration = configuration;
                self.members_changed(mark.index, None);
            }
            Err(error) => self.disagree(mark.index, &error),
        }

        self.positions_lost(mark, head.window);
    }

    /// `order` is the epoch of the rescue that wrote the change into the log, if one did.
    fn members_changed(&mut self, index: u64, order: Option<u64>) {
        let id = self.raw.raft.id;
        self.removed_members = removed_members(id, &self.cluster, &self.configuration);
        self.inflight.follow(id, &self.configuration);
        self.lease.forget_all_but(&self.configuration);

        let record = self.configuration.to_conf_state();
        if let Err(disagreement) = self.cluster.agrees_with(&record) {
            self.disagree(index, &disagreement);
        }
        self.events.push_back(Event::MembersChanged);

        let present = self.configuration.contains(id);
        // A rescue brings a removed survivor back by changes that follow its removal in the log (etcd #13848). The
        // first of them may leave a joint configuration in whose outgoing half it was.
        let rescued = self.cluster.epoch() < self.rescue_epoch || order == Some(self.rescue_epoch);
        if self.present && !present && !rescued {
            self.removed = true; // it was a member, and is none now (O19)
            self.events.push_back(Event::Removed);
        }
        self.present = present;
        self.step_down_if_demoted();
    }

    /// Heartbeats of a leader that removed itself. They are sent once a tick while it keeps running; other nodes have
    /// none.
    ///
    /// A configuration takes effect when it is applied. Until the remaining members know that the removal is committed,
    /// they may need the removed leader's vote to elect a new one, and the message with that commit index may have been
    /// lost. raft-rs would repeat the commit index in heartbeats, but must not tick on a leader that is no member. So
    /// these heartbeats are created here, for the members known to have the removal in their log. For others they would
    /// only delay an election. Members that have applied the removal ignore them.
    #[must_use = "the transport sends them"]
    pub fn final_heartbeats(&self) -> Vec<Message> {
        if !self.removed {
            return Vec::new();
        }

        let removal = self.changes.applied;
        let mut held = self.matched_peers();
        held.retain(|_, matched| *matched >= removal);
        held.into_iter().map(|(to, matched)| self.final_heartbeat(to, matched)).collect()
    }

    fn final_heartbeat(&self, to: u64, matched: u64) -> Message {
        let raft = &self.raw.raft;
        let commit = matched.min(raft.raft_log.committed);
        let mut message =
            Message { from: raft.id, to, term: raft.term, commit, ..Message::default() };
        message.set_msg_type(MessageType::MsgHeartbeat);
        self.stamp(&mut message);
        message
    }

    fn disagree(&mut self, index: u64, reason: &dyn std::fmt::Display) {
        self.events.push_back(Event::Disagreement { index, reason: reason.to_string() });
    }

    pub(crate) fn members_applied(&self, changed: bool) -> MembersApplied {
        MembersApplied {
            cluster: Arc::clone(&self.cluster),
            conf_state: self.conf_state(),
            directory_ids: self.directory_ids.clone(),
            changed,
        }
    }

    fn answer(
        &mut self,
        index: u64,
        id: Option<ProposalId>,
        result: Result<Arc<Cluster>, ChangeMembersError>,
        may_be_joint: bool,
    ) {
        if let Some(id) = id.filter(|id| id.origin == self.raw.raft.id) {
            self.changes.answers.push_back(PendingAnswer { index, id, result, may_be_joint });
        }
    }

    /// Answers the change that waits for the end of a joint configuration, because this member was removed and will not
    /// see that end. Returns whether there was such a change.
    pub(super) fn answer_joint_change(&mut self) -> bool {
        let Some(PendingAnswer { id, result, .. }) = self.changes.answers.pop_front() else {
            return false;
        };
        self.events.push_back(Event::Members { id, result });
        true
    }

    /// Answers changes when the next one can be proposed: they are applied, and a joint configuration was left again
    /// (O8).
    pub(super) fn answer_changes(&mut self) {
        while let Some(first) = self.changes.answers.front() {
            let halfway =
                self.configuration.is_joint() && first.result.is_ok() && !first.may_be_joint;
            if first.index > self.applied || halfway {
                break;
            }
            if let Some(PendingAnswer { id, result, .. }) = self.changes.answers.pop_front() {
                self.events.push_back(Event::Members { id, result });
            }
        }
    }
}

fn log_refusal(index: u64, error: &ChangeMembersError) {
    // A learner repeats its request if the answer is late.
    let is_repeated =
        matches!(error, ChangeMembersError::Refused(ChangeError::PromotionNotAwaited { .. }));
    let level = if is_repeated { log::Level::Debug } else { log::Level::Info };
    log::log!(
        target: LOG_TARGET, level, index, error:%;
        "the change of the members in entry {index} was refused: {error}"
    );
}

/// The removed members that no half of the configuration needs.
///
/// The set is empty while this node is not in the configuration. The node has yet to apply its own addition, and a
/// later rescue may have brought back a member that this log shows as removed. That member may be the leader from which
/// this node has to catch up.
pub(super) fn removed_members(
    own: u64,
    cluster: &Cluster,
    configuration: &Configuration,
) -> BTreeSet<u64> {
    if !configuration.contains(own) {
        return BTreeSet::new();
    }
    cluster.removed().iter().copied().filter(|id| !configuration.contains(*id)).collect()
}

#[cfg(test)]
mod tests {
    use oarlock_membership::{Change, Member};

    use super::*;

    #[test]
    fn nobody_is_gone_for_one_that_is_not_there_yet() {
        let mut cluster = Cluster::new(1);
        for id in 1..=3 {
            let urls = vec![format!("http://m{id}:1")];
            let member = Member { id, peer_urls: urls, ..Member::default() };
            cluster.apply(&Change::AddVoter(member)).expect("new");
        }

        cluster.apply(&Change::Remove(3)).expect("a member");
        let of = |voters: &[u64]| {
            let record = convert::conf_state_to_record(&(voters.to_vec(), vec![]).into());
            Configuration::from_conf_state(&record).expect("valid")
        };
        assert_eq!(removed_members(1, &cluster, &of(&[1, 2])), BTreeSet::from([3]));
        assert!(
            removed_members(1, &cluster, &of(&[1, 2, 3])).is_empty(),
            "the configuration needs it still"
        );
        assert!(
            removed_members(9, &cluster, &of(&[1, 2])).is_empty(),
            "its own addition is still to come"
        );
    }
}
