//! Builds a rescue's report from the log of a stopped member. Nothing is written.

use std::collections::BTreeSet;

use oarlock_grouplog::GroupStore;
use oarlock_host_core::members::{GroupMember, replaced_by};
use oarlock_host_core::messages::{Condition, Report, Voters};
use oarlock_raftnode::ApplyError;
use oarlock_raftnode::bootstrap::{NoState, Standalone, plan_standalone, replay, stored_verdict};
use oarlock_raftnode::membership::{Cluster, Member, UncommittedTail};
use oarlock_raftnode::storage::LogStore;

use super::hold::mark_of;
use super::survivors::RESCUE;
use super::table::Claim;
use crate::Machines;

impl<M: Machines> Claim<M> {
    pub(super) fn inspect(&self, store: &GroupStore) -> Result<Report, ApplyError> {
        let _scope = self.groups.engine.log_scope(self.id).enter();
        let group = GroupMember { id: self.id, member: store.member() };
        let snapshots = self.groups.settings.snapshots.store(group);
        let mode = self.groups.engine.scheduler.mode;
        let committed = mode.with_ids(|| {
            replay(store, &*snapshots, NoState::default(), UncommittedTail::Discard)
        })?;
        let commit = committed.commit_index;
        let last_index = committed.last_index;

        // The stored commit index may lag. So the group's voters may be those at that index, or those at the last one.
        let ends =
            [(UncommittedTail::Discard, 0 < commit), (UncommittedTail::Keep, commit < last_index)];
        let mut quorums = Vec::new();
        for (tail, _) in ends.into_iter().filter(|(_, exists)| *exists) {
            let rescue = Standalone { tail, applied: Some(commit), ..RESCUE };
            let plan = mode.with_ids(|| plan_standalone(store, &*snapshots, rescue))?;
            for end in plan.iter().map(|plan| &plan.configuration) {
                quorums.extend(
                    [end.voters(), end.voters_outgoing()]
                        .map(|voters| Vec::from_iter(voters.clone())),
                );
            }
        }

        Ok(Report {
            condition: mark_of(store)?.unwrap_or(Condition::Down).into(),
            last_term: committed.last_term,
            last_index,
            commit,
            is_quarantined: stored_verdict(&store.state()?).is_some(),
            ..describe(group, &committed.cluster, quorums)
        })
    }
}

/// Builds the membership part of a report from the member's committed `cluster` and the voter sets in `quorums`.
pub(super) fn describe(
    group: GroupMember,
    cluster: &Cluster,
    mut quorums: Vec<Vec<u64>>,
) -> Report {
    quorums.retain(|ids| !ids.is_empty());
    quorums.dedup();
    let listed = cluster.members().map(|member| member.id);
    let members: BTreeSet<_> = listed.chain(quorums.iter().flatten().copied()).collect();
    let joining = cluster.learners().filter(|learner| is_rejoining(cluster, learner));

    Report {
        group: group.id,
        member: group.member,
        cluster: cluster.id(),
        history: cluster.history().map_or(0, |history| history.id),
        quorums: quorums.into_iter().map(|ids| Voters { ids }).collect(),
        members: members.into_iter().collect(),
        removed: cluster.removed().iter().copied().collect(),
        joining: joining.map(|learner| learner.id).collect(),
        ..Report::default()
    }
}

/// Whether a learner is a survivor that rejoins its rescued group, and not the new member of a move.
fn is_rejoining(cluster: &Cluster, learner: &Member) -> bool {
    cluster.epoch() > 0
        && cluster.awaits_promotion(learner.id)
        && replaced_by(&learner.peer_urls).is_none()
}
