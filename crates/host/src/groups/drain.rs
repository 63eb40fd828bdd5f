//! Moves all members off a host, a few at a time (H22).
//!
//! A drain stores nothing. Each round lists the remaining members, so a later call resumes the moves that it finds.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_host_core::members::{host_of, member_on, replaced_by, shuffled};
use oarlock_raftnode::hosted::{Resolver, pending};
use oarlock_raftnode::{NodeEnd, Pending};

use super::moves::has_replacement;
use super::table::Groups;
use crate::{Error, Machines, Stayed};

/// The maximum number of moves under way. This exceeds the number of snapshots that two hosts handle at a time, because
/// a move also spends time waiting.
const MAX_MOVES: usize = 32;
/// The maximum number of groups that one tick looks at.
const MAX_VISITS: usize = 1024;

/// The caller's function that returns the target hosts for a group.
type Targets = Arc<dyn Fn(u64) -> Vec<u32> + Send + Sync>;

/// The remaining groups, each with its target hosts. Groups are popped from the end.
type Round = Vec<(u64, Vec<u32>)>;

/// The moves under way, by group, each with the host of the new member.
type Moves = BTreeMap<u64, (u32, Pending<(), Error>)>;

/// A pending call of `Host::drain`.
pub(super) struct Drain {
    from: u32,
    targets: Targets,
    /// The job that lists the next round.
    listing: Option<Pending<Round, Error>>,
    round: Round,
    next_round: Instant,
    moves: Moves,
    /// How many moves to each target this call has begun or resumed.
    given: BTreeMap<u32, u64>,
    /// The groups that this call does not try again.
    given_up: BTreeMap<u64, Stayed>,
    /// The groups whose targets were silent at the last try.
    silent: BTreeSet<u64>,
    deadline: Instant,
    resolver: Resolver<(), Error>,
}

impl Drain {
    /// Takes the outcomes of the moves that have ended.
    fn finish_moves(&mut self) {
        let (ended, running): (Moves, Moves) = std::mem::take(&mut self.moves)
            .into_iter()
            .partition(|(_, (_, moved))| moved.is_ready());
        self.moves = running;

        for (group, (_, moved)) in ended {
            match moved.wait() {
                Err(
                    error @ (Error::Change { .. }
                    | Error::MoveCancelled { .. }
                    | Error::UnknownHost { .. }
                    | Error::LostHost { .. }),
                ) => _ = self.given_up.insert(group, Stayed::Failed(error)),
                // An earlier call began this move, which is still running. List the groups again, so that the move is
                // resumed before another takes its slot.
                Err(Error::MoveTimedOut { .. }) => {
                    self.round = Round::new();
                    self.listing = None;
                }
                _ => {} // the next round sees what is left to do
            }
        }
    }
}

impl<M: Machines> Groups<M> {
    pub(crate) fn drain(
        &self,
        from: u32,
        targets: Targets,
        timeout: Duration,
    ) -> Pending<(), Error> {
        let (resolver, drained) = pending();
        let next_round = self.after(Duration::ZERO);
        let deadline = self.after(timeout);
        if let Some(periodic_work) = &mut *self.periodic_work.lock() {
            periodic_work.drains.push(Drain {
                from,
                targets,
                listing: None,
                round: Round::new(),
                next_round,
                moves: Moves::new(),
                given: BTreeMap::new(),
                given_up: BTreeMap::new(),
                silent: BTreeSet::new(),
                deadline,
                resolver,
            });
        }
        drained
    }

    /// Advances each drain, and answers the callers of the drains that have ended.
    pub(super) fn advance_drains(self: &Arc<Self>, drains: &mut Vec<Drain>, now: Instant) {
        let mut newest = BTreeMap::new();
        for mut drain in std::mem::take(drains) {
            // A new drain replaces an earlier one of the same host. Together they would run twice as many moves.
            if let Some(earlier) = newest.remove(&drain.from) {
                drain.moves = self.end_drain(earlier);
            }
            newest.insert(drain.from, drain);
        }

        for mut drain in newest.into_values() {
            if now < drain.deadline && self.advance_drain(&mut drain, now) {
                drains.push(drain);
            } else {
                self.end_drain(drain);
            }
        }
    }

    /// Returns whether there is more to do.
    fn advance_drain(self: &Arc<Self>, drain: &mut Drain, now: Instant) -> bool {
        drain.finish_moves();

        if let Some(listed) = drain.listing.take_if(|listing| listing.is_ready()) {
            drain.round = listed.wait().unwrap_or_default();
            drain.round.retain(|(group, _)| !drain.given_up.contains_key(group));
            if drain.round.is_empty() && drain.moves.is_empty() {
                return false;
            }
            drain.next_round = now + self.pause_between_searches();
        }

        for _ in 0..MAX_VISITS {
            let Some((group, targets)) = drain.round.pop_if(|_| drain.moves.len() < MAX_MOVES)
            else {
                break;
            };
            if !drain.moves.contains_key(&group) {
                self.begin_move(drain, group, targets, now);
            }
        }

        if drain.round.is_empty() && drain.listing.is_none() && now >= drain.next_round {
            let from = drain.from;
            let targets = Arc::clone(&drain.targets);
            drain.listing = Some(self.search(move |groups| groups.list_round(from, &targets)));
        }
        true
    }

    fn list_round(&self, from: u32, targets: &Targets) -> Round {
        let mut left = self.members_left(from);
        // Moves of earlier calls count towards the limit, so they are resumed before any new move begins.
        left.reverse();
        left.sort_by_key(|(_, why)| matches!(why, Stayed::Moving { .. }));

        let mut round = Round::with_capacity(left.len());
        for (group, _) in left {
            let hosts = catch_unwind(AssertUnwindSafe(|| targets(group))).unwrap_or_default();
            round.push((group, hosts));
        }
        round
    }

    /// Begins or resumes a group's move, unless something prevents it.
    fn begin_move(&self, drain: &mut Drain, group: u64, targets: Vec<u32>, now: Instant) {
        let to = match self.why_stayed(group, drain.from) {
            Some(Stayed::Moving { to }) => to,
            Some(Stayed::NotBegun) => {
                let Some(to) = self.choose_target(drain, group, targets) else { return };
                to
            }
            Some(Stayed::Down) => {
                drain.given_up.insert(group, Stayed::Down);
                return;
            }
            _ => return,
        };

        *drain.given.entry(to).or_default() += 1;
        let moved = self.move_member(group, [drain.from, to], drain.deadline - now);
        drain.moves.insert(group, (to, moved));
    }

    /// Chooses the host of a group's new member. If there is none, notes the reason in `drain`.
    fn choose_target(&self, drain: &mut Drain, group: u64, mut targets: Vec<u32>) -> Option<u32> {
        let cluster = self.node(group).ok()?.cluster();
        let links = &self.engine.links;
        let record = &self.engine.guard.record;
        let lost = targets.extract_if(.., |host| record.is_lost(*host)).min();
        targets.retain(|host| member_on(&cluster, *host).is_none() && links.contains(*host));
        if targets.is_empty() {
            let refused = lost.map(|host| Stayed::Failed(Error::LostHost { host }));
            drain.given_up.insert(group, refused.unwrap_or(Stayed::NoTarget));
            return None;
        }

        let linked = links.linked();
        let answering = targets.into_iter().filter(|host| linked.contains(host));
        let target =
            answering.min_by_key(|host| (drain.given.get(host), shuffled(group, (*host).into())));
        if target.is_some() {
            drain.silent.remove(&group);
        } else {
            drain.silent.insert(group);
        }
        target
    }

    /// The groups that have a member on `from`, as far as this host knows, ascending.
    fn members_left(&self, from: u32) -> Vec<(u64, Stayed)> {
        let ids: Vec<u64> = self.table.read().keys().copied().collect();
        let is_own = from == self.engine.guard.host;

        let mut left = Vec::new();
        for group in ids {
            // A member that was removed during this search still counts, because it may have forked a child that `ids`
            // lacks.
            if let Some(why) =
                self.why_stayed(group, from).or(is_own.then_some(Stayed::NotDestroyed))
            {
                left.push((group, why));
            }
        }
        left
    }

    /// Why the group still has a member on `from`. `None` if it has none there, or none on this host.
    fn why_stayed(&self, group: u64, from: u32) -> Option<Stayed> {
        let node = match self.node(group) {
            Ok(node) => node,
            Err(Error::NotFound { .. } | Error::Removed { .. }) => return None,
            Err(_) => return Some(Stayed::Down),
        };
        if self.replica(group).is_some_and(|replica| replica.is_replaying(&node)) {
            return match node.end() {
                None => Some(Stayed::NoLeader),
                Some(NodeEnd::Removed) => None,
                Some(_) => Some(Stayed::Down),
            };
        }

        let cluster = node.cluster();
        let old = member_on(&cluster, from)?;
        let successor =
            cluster.members().find(|member| replaced_by(&member.peer_urls) == Some(old.id));
        let is_changing =
            cluster.members().any(|member| member.is_learner) || has_replacement(&cluster);

        Some(match (node.end(), successor) {
            (Some(NodeEnd::Removed), _) => return None,
            (Some(_), _) => Stayed::Down,
            (None, Some(successor)) => Stayed::Moving { to: host_of(successor.id) },
            (None, None) if node.leader() == 0 => Stayed::NoLeader,
            (None, None) if is_changing => Stayed::OtherChange,
            (None, None) => Stayed::NotBegun,
        })
    }

    /// Answers the caller, and returns the moves that are under way.
    fn end_drain(&self, drain: Drain) -> Moves {
        let Drain { from, moves, mut given_up, silent, resolver, .. } = drain;
        let mut stayed = self.members_left(from);
        for (group, why) in &mut stayed {
            match (given_up.remove(group), moves.get(group), &*why) {
                (Some(reason), _, Stayed::NotBegun | Stayed::Moving { .. }) => *why = reason,
                (None, Some(&(to, _)), Stayed::NotBegun) => *why = Stayed::Moving { to },
                (None, None, Stayed::NotBegun) if silent.contains(group) => {
                    *why = Stayed::TargetsSilent;
                }
                _ => {}
            }
        }

        resolver.resolve(match self.check_running() {
            Ok(()) if !stayed.is_empty() => Err(Error::NotDrained { host: from, stayed }),
            checked => checked, // a host that has stopped lists no groups, and still has their data
        });
        moves
    }
}
