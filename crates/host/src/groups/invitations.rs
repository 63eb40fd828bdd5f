//! Creates the members that other hosts invite: founders for which `create` was not called here (H15), and members that
//! begin empty (H4).
//!
//! A host that defers an invitation tells the inviter, which repeats it within a second. So a returning host does not
//! wait through an exponential backoff for each split that it has missed (H13).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use oarlock_host_core::members::{founders, generation_of};
use oarlock_host_core::origin::{Creation, Origin, Split};
use oarlock_raftnode::NodeHandle;
use oarlock_raftnode::membership::Cluster;

use super::boot::Bootstrap;
use super::table::{Claim, Groups};
use crate::journal::{Kind, is_of_history};
use crate::machines::Output;
use crate::peers::{Invitation, LifecycleKind, LifecycleMessage};
use crate::{Error, Group, Machines, log};

/// Invitations are dropped while this many long jobs are queued. Their senders repeat them.
const MAX_WAITING_JOBS: usize = 4096;

/// Whether an invited group has to wait for a split on this host.
pub(super) enum Parent {
    /// A local parent will create the group from its own data.
    Awaited,
    NotAwaited,
}

/// Whether this host keeps an invited child under its other id.
#[derive(PartialEq, Eq)]
pub(super) enum Rival {
    /// The host must not help the invited group to a majority.
    Stays,
    /// The host has no rival, or has begun to remove it.
    Gone,
}

/// Whether a child has committed an entry, which takes a majority.
fn has_committed<R: Send + 'static>(child: &NodeHandle<R>) -> bool {
    child.vitals().commit > Group::FORK_INDEX
}

/// Whether an invited child has had a leader. A child's members publish their directory ids after its first election.
fn has_had_leader(child: &Cluster) -> bool {
    child.members().any(|member| child.directory_id(member.id).is_some())
}

/// Whether the encoded `members` are readable, and show that `member` has never run.
fn is_unborn(members: &[u8], member: u64) -> bool {
    Cluster::decode(members).is_ok_and(|cluster| cluster.directory_id(member).is_none())
}

/// Whether `node` is the member that a `RivalWon` lifecycle message addresses, and has committed nothing.
fn is_losing_rival<R: Send + 'static>(node: &NodeHandle<R>, message: LifecycleMessage) -> bool {
    let own = node.cluster();
    node.id() == message.to
        && own.id() == message.cluster
        && is_of_history(own.history(), message.history)
        && !has_committed(node)
}

impl<M: Machines> Groups<M> {
    pub(crate) fn create_everywhere(
        self: &Arc<Self>,
        id: u64,
        hosts: &BTreeSet<u32>,
        cause: Bootstrap,
    ) -> Result<NodeHandle<Output<M>>, Error> {
        if hosts.contains(&0) || !hosts.contains(&self.engine.guard.host) {
            return self.create(id, hosts, cause); // returns the matching error
        }

        let creation = Some(Creation { group: id, founders: hosts.iter().copied().collect() });
        let origin = Origin { creation, ..Origin::default() };
        if self.engine.log.tombstone(id).is_none() {
            self.add_origin(id, founders(self.settings.token_id, id, hosts).id(), &origin)?;
        }

        let node = self.create(id, hosts, cause)?;
        // The member may be from an earlier call of `create`.
        self.engine.log.sync()?;
        if let Some(replica) = self.replica(id) {
            replica.endpoint.descriptor.set_origin(origin);
        }
        Ok(node)
    }

    /// Adds a group's origin to the journal. The origin is durable after the next sync, and so no later than a member
    /// that boots after this call.
    pub(super) fn add_origin(&self, id: u64, cluster: u64, origin: &Origin) -> Result<(), Error> {
        let record = &self.engine.guard.record;
        if record.journal().origin(id, cluster) == Some(origin) {
            return Ok(());
        }
        record.add(vec![Kind::Origin(origin.clone().into()).about(id, cluster)])
    }

    /// Queues the job for an invitation.
    pub(super) fn take_invitation(self: &Arc<Self>, id: u64, invitation: Invitation) {
        if self.engine.jobs.long.len() >= MAX_WAITING_JOBS {
            return;
        }

        let own = self.engine.guard.host;
        let is_founder = generation_of(invitation.member) == 0;
        // A founder begins with the keys of all its group's descendants, so it must start before any of them.
        let missed = invitation.origin.creation.clone().filter(|creation| {
            (creation.group == id) == is_founder
                && creation.founders.contains(&own)
                && !self.table.read().contains_key(&creation.group)
        });
        let Some(Creation { group: first, founders }) = missed else {
            return self.queue_join(id, invitation);
        };

        self.in_unclaimed_job(id, move |groups| {
            if is_founder && !is_unborn(&invitation.members, own.into()) {
                return; // the founder has run before, on another directory
            }

            let founders = founders.into_iter().collect();
            match groups.create_everywhere(first, &founders, Bootstrap::Invited) {
                // In a restore, the rescue gives this founder a tombstone, and waits for the join (H19).
                Ok(_) | Err(Error::Removed { .. } | Error::Restoring) => {}
                Err(Error::Stopped) => return,
                Err(error) => {
                    log::warn!("host {own} cannot bootstrap group {first}: {error:?}");
                    if !matches!(error, Error::UnknownHost { .. } | Error::OtherFounders { .. }) {
                        return;
                    }
                }
            }
            groups.queue_join(id, invitation);
        });
    }

    /// Asks the `inviter` to invite this host's `member` again soon.
    pub(super) fn defer(&self, group: u64, inviter: u64, member: u64) {
        self.engine.links.send_lifecycle(LifecycleMessage {
            kind: LifecycleKind::Deferred,
            group,
            cluster: 0,
            history: 0,
            from: member,
            to: inviter,
        });
    }

    /// Answers `query` with `RivalWon` if the child had a leader under its other id, and that local member is
    /// destroyed. A deletion names only that other id. A stored proof shows that the member had committed an entry
    /// (H14).
    pub(super) fn tell_of_destroyed_rival(&self, query: LifecycleMessage) {
        let journal = self.engine.guard.record.journal();
        let rival = journal.ids_of(query.cluster).find(|id| *id != query.group);
        let proof = rival.and_then(|rival| journal.proof(rival, query.cluster));
        drop(journal);
        if let Some(proof) = proof {
            let answer = query.answer(LifecycleKind::RivalWon);
            self.engine.links.send_lifecycle(LifecycleMessage { history: proof.history, ..answer });
        }
    }

    /// Removes the local member of a child that has elected a leader under its other id (H14).
    pub(super) fn yield_to_rival(self: &Arc<Self>, message: LifecycleMessage) {
        let group = message.group;
        self.in_job(group, move |claim| {
            if !claim.groups.started_node(group).is_ok_and(|node| is_losing_rival(&node, message)) {
                return;
            }
            if let Err(error) = claim.begin_removal() {
                let host = claim.groups.engine.guard.host;
                log::warn!("host {host} cannot remove group {group}, which serves under another id: {error:?}");
            }
        });
    }

    fn queue_join(self: &Arc<Self>, id: u64, invitation: Invitation) {
        let host = self.engine.guard.host;
        let member = invitation.member;
        if generation_of(member) == 0 {
            return;
        }

        self.in_job(id, move |claim| match claim.join(invitation) {
            Ok(()) | Err(Error::Stopped) => {}
            Err(Error::Removed { .. }) => log::warn!(
                "host {host} does not start member {member:x} of group {id}, because it has removed that one or a \
                 later one under this id: remove the member from its group, and add another"
            ),
            Err(error) => log::warn!("host {host} cannot join group {id}: {error:?}"),
        });
    }

    fn is_down(&self, id: u64) -> bool {
        matches!(self.started_node(id), Err(Error::Down { .. }))
    }

    /// Whether the local parent is down, or has not reached this split.
    fn has_yet_to_apply(&self, split: Split) -> bool {
        let cluster = self.replica(split.parent).map(|parent| parent.endpoint.cluster_id());
        let applied = self.started_node(split.parent).map(|parent| parent.vitals().applied);
        let is_behind =
            cluster == Some(split.cluster) && applied.is_ok_and(|applied| applied < split.index);
        self.is_down(split.parent) || is_behind
    }
}

impl<M: Machines> Claim<M> {
    /// Wakes a local parent that will create this group from its own data by a split, and counts the deferral (H13).
    pub(super) fn defer_to_parent(&self, origin: &Origin) -> Parent {
        let is_behind = origin.split.is_some_and(|split| self.groups.has_yet_to_apply(split));
        let first = origin.creation.as_ref().map(|creation| creation.group);
        let first = first.filter(|first| *first != self.id);
        if !is_behind && !first.is_some_and(|first| self.groups.is_down(first)) {
            return Parent::NotAwaited;
        }

        if let Some(parent) = origin.split.and_then(|split| self.groups.replica(split.parent)) {
            parent.endpoint.wake_if_dormant();
        }
        self.groups.deferrals.fetch_add(1, Relaxed);
        let host = self.groups.engine.guard.host;
        let id = self.id;
        log::info!("host {host} defers group {id}, because its parent here has yet to split");
        Parent::Awaited
    }

    /// Decides between the invited group and the same child under its other id on this host, the *rival* (H14). Once
    /// the invited group has had a leader, the rival can never elect one, and is removed. If the rival has had a
    /// leader, the `inviter` is told, because the rival's hellos may reach a different group on the inviter's host.
    pub(super) fn settle_rivalry(&self, cluster: &Cluster, inviter: u64) -> Result<Rival, Error> {
        let journal = self.groups.engine.guard.record.journal();
        let rival = journal.ids_of(cluster.id()).find(|id| *id != self.id);
        drop(journal);
        let Some(rival) = rival else { return Ok(Rival::Gone) };

        if let Ok(node) = self.groups.started_node(rival)
            && let winner = node.cluster()
            && winner.id() == cluster.id()
            && has_committed(&node)
        {
            self.groups.engine.links.send_lifecycle(LifecycleMessage {
                kind: LifecycleKind::RivalWon,
                group: self.id,
                cluster: cluster.id(),
                history: winner.history().map_or(0, |history| history.id),
                from: node.id(),
                to: inviter,
            });
            return Ok(Rival::Stays);
        }

        let Some(rival) = self.groups.try_claim(rival).filter(|_| has_had_leader(cluster)) else {
            return Ok(Rival::Stays);
        };
        rival.resume_fork()?;
        if rival.is_of(cluster) {
            rival.begin_removal()?;
        }
        Ok(Rival::Gone)
    }
}
