//! Moves a member to another host (H10).
//!
//! The caller takes only the first step: it adds a learner that names the member it replaces. The learner asks for its
//! own promotion, and then removes that member. So the move is part of the group's state, and survives the loss of any
//! host.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_host_core::members::{due_removal, host_of, member_on, next_member, replaced_by};
use oarlock_raftnode::error::ChangeMembersError;
use oarlock_raftnode::hosted::{Resolver, pending};
use oarlock_raftnode::membership::{Change, ChangeError, ChangeRequest, Cluster, Member};
use oarlock_raftnode::{NodeEnd, NodeHandle, Pending, ProposeError, ReadError};

use super::table::Groups;
use crate::machines::Output;
use crate::{Error, Machines};

pub(super) type PendingChange = Pending<Arc<Cluster>, ChangeMembersError>;

/// A pending call of `Host::move_member`.
pub(super) struct Move<R> {
    group: u64,
    from: u32,
    to: u32,
    /// The group's most recent node on this host.
    node: NodeHandle<R>,
    step: Step,
    /// The old member and its successor in the last request, whose answer may be lost.
    requested: Option<(u64, u64)>,
    deadline: Instant,
    resolver: Resolver<(), Error>,
}

enum Step {
    /// A linearizable read, which brings the node's member list up to date.
    Reading(Pending<u64, ReadError>),
    Adding(PendingChange),
    /// The old member has a successor.
    Replacing {
        old: u64,
        successor: u64,
    },
}

impl<M: Machines> Groups<M> {
    pub(crate) fn move_member(
        &self,
        group: u64,
        [from, to]: [u32; 2],
        timeout: Duration,
    ) -> Pending<(), Error> {
        let (resolver, moved) = pending();
        match self.node(group).and_then(|node| self.check_target(to).map(|()| node)) {
            Ok(_) if from == to => resolver.resolve(Err(Error::HasMember { group, host: to })),
            Ok(node) => {
                let step = Step::Reading(node.read_index());
                let deadline = self.after(timeout);
                if let Some(periodic_work) = &mut *self.periodic_work.lock() {
                    periodic_work.moves.push(Move {
                        group,
                        from,
                        to,
                        node,
                        step,
                        requested: None,
                        deadline,
                        resolver,
                    });
                }
            }
            Err(error) => resolver.resolve(Err(error)),
        }
        moved
    }

    /// Takes the next step of a move, or answers its caller. Returns the move if it is not finished.
    pub(super) fn advance_move(
        &self,
        mut pending: Move<Output<M>>,
        now: Instant,
    ) -> Option<Move<Output<M>>> {
        let is_gone = match self.node(pending.group) {
            Ok(node) => {
                pending.node = node;
                false
            }
            Err(error) => !matches!(error, Error::Down { .. }),
        };

        let group = pending.group;
        let outcome = match pending.advance() {
            Ok(true) => Ok(()),
            Ok(false) if is_gone => Err(Error::Removed { group }),
            Ok(false) if now >= pending.deadline => Err(Error::MoveTimedOut { group }),
            Ok(false) => return Some(pending),
            Err(error) => Err(error),
        };
        pending.resolver.resolve(outcome);
        None
    }

    /// Lets each local successor that has become a voter remove the member it replaces. `proposed` holds the pending
    /// requests.
    pub(super) fn remove_replaced(&self, proposed: &mut BTreeMap<u64, Option<PendingChange>>) {
        for group in std::mem::take(&mut *self.engine.scheduler.successors.lock()) {
            proposed.entry(group).or_default();
        }

        proposed.retain(|group, change| {
            let Some(node) = self.node(*group).ok().filter(|node| node.end().is_none()) else {
                return false;
            };
            let cluster = node.cluster();
            let Some(old) = due_removal(&cluster, node.id()) else { return false };
            if change.as_ref().is_none_or(Pending::is_ready) {
                // The request is conditional, because another change may have removed this member instead.
                let request = ChangeRequest::new(Change::Remove(old)).expecting(&cluster);
                *change = Some(node.request_change(request));
            }
            true
        });
    }
}

impl<R: Send + 'static> Move<R> {
    /// Returns whether the move is complete.
    fn advance(&mut self) -> Result<bool, Error> {
        let Self { group, from, to, ref node, .. } = *self;
        let cluster = node.cluster();
        let old = member_on(&cluster, from);
        let new = member_on(&cluster, to);

        match &self.step {
            Step::Reading(read) if !read.is_ready() => return Ok(false),
            Step::Adding(change) if !change.is_ready() => return Ok(false),
            &Step::Replacing { old, successor } if cluster.member(successor).is_some() => {
                // A member may learn of its removal from a peer, without applying it.
                let is_told = node.id() == old && matches!(node.end(), Some(NodeEnd::Removed));
                return Ok(is_told || cluster.is_removed(old));
            }
            Step::Replacing { successor, .. } if cluster.is_removed(*successor) => {
                return Err(Error::MoveCancelled { group });
            }
            Step::Replacing { .. } => return Ok(false), // the node has restarted, and applies its log
            Step::Reading(_) | Step::Adding(_) => {}
        }

        if let (Some(old), Some(new)) = (old, new)
            && replaced_by(&new.peer_urls) == Some(old.id)
        {
            self.step = Step::Replacing { old: old.id, successor: new.id };
            return Ok(false);
        }

        // The move may have been cancelled or completed since the last tick.
        if let Some((old, successor)) = self.requested
            && (cluster.is_removed(successor)
                || new.is_some_and(|new| is_successor(new, old, successor)))
        {
            self.step = Step::Replacing { old, successor };
            return self.advance();
        }

        // The placeholder is never polled: the step is replaced below, or the move ends.
        let is_current = match std::mem::replace(&mut self.step, Step::Reading(pending().1)) {
            Step::Reading(read) => {
                read.wait().is_ok() && node.end().is_none() && cluster == node.cluster()
            }
            Step::Adding(change) => match change.wait() {
                Err(ChangeMembersError::Refused(ChangeError::TooManyLearners { .. })) => {
                    return Err(Error::MoveUnderWay { group });
                }
                Err(source) if is_final(&source) => return Err(Error::Change { group, source }),
                _ => false,
            },
            Step::Replacing { .. } => false,
        };

        if !is_current {
            self.step = Step::Reading(node.read_index());
            return Ok(false);
        }

        self.step = match (old.filter(|old| old.is_voter()), new) {
            // If a member on `from` was already removed, this call repeats a completed move.
            (_, Some(new)) if old.is_none() && new.is_voter() && has_left(&cluster, from) => {
                return Ok(true);
            }
            (Some(_), Some(_)) => return Err(Error::HasMember { group, host: to }),
            (None, _) => return Err(Error::NoVoter { group, host: from }),
            // The new member might remove a successor before that successor has removed its own predecessor.
            (Some(_), None) if has_replacement(&cluster) => {
                return Err(Error::MoveUnderWay { group });
            }
            (Some(old), None) => {
                let successor = next_member(&cluster, to, Some(old.id));
                self.requested = Some((old.id, successor.id));
                let request = ChangeRequest::add_future_voter(successor);
                Step::Adding(node.request_change(request.expecting(&cluster)))
            }
        };
        Ok(false)
    }
}

fn is_successor(member: &Member, old: u64, successor: u64) -> bool {
    member.id == successor && replaced_by(&member.peer_urls) == Some(old)
}

/// Whether the group has removed a member on `host`.
fn has_left(cluster: &Cluster, host: u32) -> bool {
    cluster.removed().iter().any(|id| host_of(*id) == host)
}

/// Whether some member has yet to remove the member that it replaces.
pub(super) fn has_replacement(cluster: &Cluster) -> bool {
    let mut replaced = cluster.members().filter_map(|member| replaced_by(&member.peer_urls));
    replaced.any(|old| cluster.member(old).is_some())
}

/// Whether a retry cannot succeed.
fn is_final(error: &ChangeMembersError) -> bool {
    match error {
        ChangeMembersError::Refused(ChangeError::OtherMembers) => false,
        ChangeMembersError::Propose(error) => matches!(error, ProposeError::NotMember),
        _ => !error.may_retry(),
    }
}
