//! Carries out the orders of a rescue, and reports on this host's members (H18).
//!
//! No request waits for a member. A member that has yet to stop or to apply its log is reported as busy. All orders of
//! a request share their syncs.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_grouplog::GroupStore;
use oarlock_host_core::members::{GroupMember, member_on, next_member};
use oarlock_host_core::messages::{
    Action, Answer, Condition, Order, Outcome, Report, Request, Stage, page_bytes,
};
use oarlock_host_core::origin::Origin;
use oarlock_raftnode::bootstrap::{Boot, Standalone, boot};
use oarlock_raftnode::error::WaitError;
use oarlock_raftnode::membership::{ChangeRequest, UncommittedTail};
use oarlock_raftnode::status::{Role, Status};
use oarlock_raftnode::{NodeEnd, NodeHandle, Pending, StateMachine};
use prost::Message;

use super::boot::Booted;
use super::hold::mark;
use super::inspect::describe;
use super::table::{Claim, Entry, Groups, State};
use crate::machines::Output;
use crate::run::Replica;
use crate::{Error, Machines, host_of, log};

/// After this time without a request, a host drops its cached reports for a call.
const CACHE_TIME: Duration = Duration::from_mins(1);

/// A rescue keeps the cluster id, because replayed splits and repeated calls of `create` depend on that id. Old members
/// are fenced off by their host ids, their member ids and the new history id.
pub(super) const RESCUE: Standalone =
    Standalone { keep_cluster_id: true, again: true, ..Standalone::new(UncommittedTail::Keep) };

/// The state of the rescue call in which this host participates.
#[derive(Default)]
pub(crate) struct ServedCall {
    call: u64,
    /// The number of the last request, and its answer.
    last: Option<(u64, Bytes)>,
    served: Option<Instant>,
    /// The members that were asked to stop, and have no mark yet. The entries outlive the call, so that a later call
    /// knows why a member is stopped. Each entry names the replica that was asked, because a restart cancels the
    /// request.
    stopping: BTreeMap<GroupMember, Weak<Replica>>,
    /// The reports on held members, whose logs do not change.
    held: BTreeMap<GroupMember, Report>,
    /// The pending status requests, by group. Only a node's status has its joint configuration. Each round makes a new
    /// request.
    statuses: BTreeMap<u64, Pending<Status, WaitError>>,
}

impl ServedCall {
    /// Returns whether the call was idle for long enough to drop its caches.
    pub(crate) fn expire(&mut self, now: Instant) -> bool {
        let is_idle = self.served.is_none_or(|served| now >= served + CACHE_TIME);
        if is_idle {
            self.held.clear();
            self.statuses.clear();
        }
        is_idle
    }

    /// Serves a request, and returns the answer; `None` if a later request has already been served.
    pub(crate) fn serve<M: Machines>(
        &mut self,
        groups: &Arc<Groups<M>>,
        request: &Request,
    ) -> Option<Bytes> {
        match &self.last {
            _ if request.call != self.call && request.number > 0 => {
                return Some(Answer::to(request, Outcome::Interrupted).into_message());
            }
            _ if request.call != self.call => {
                self.call = request.call;
                self.held.clear();
            }
            Some((last, answer)) if request.number == *last => return Some(answer.clone()),
            Some((last, _)) if request.number < *last => return None,
            _ => {}
        }

        let answer = self.answer(groups, request).unwrap_or_else(|error| {
            log::warn!("host {} cannot take part in a rescue: {error:?}", groups.engine.guard.host);
            Answer::to(request, Outcome::Interrupted)
        });
        self.served = Some((groups.engine.scheduler.clock)());
        let (_, message) = self.last.insert((request.number, answer.into_message()));
        Some(message.clone())
    }

    fn answer<M: Machines>(
        &mut self,
        groups: &Arc<Groups<M>>,
        request: &Request,
    ) -> Result<Answer, Error> {
        let record = &groups.engine.guard.record;
        let linked = groups.engine.links.linked();
        let mut answer = Answer { linked, ..Answer::to(request, Outcome::Done) };
        if request.lost.iter().any(|host| answer.linked.contains(host)) {
            return Ok(answer); // the caller gives up
        }

        record.record_rescue_progress(&request.lost, request.stage.map(|_| request.stage()))?;
        if request.stage == Some(Stage::Complete.into()) {
            groups.engine.guard.handshakes.lock().end_restore();
        }

        self.carry_out(groups, &request.orders, &mut answer.removed)?;
        // Do this only once per round, because both calls look at many members.
        if request.report_from == Some(0) {
            groups.forget_marks()?;
            self.hold_stopped(groups)?;
        }

        let mut next = request.report_from;
        let mut bytes = 0;
        while bytes < page_bytes(groups.engine.links.transport.max_frame())
            && let Some(from) = next
        {
            let group = groups.reported_from(from);
            let report = group.map(|group| self.full_report(groups, group));
            bytes += report.as_ref().map_or(0, Message::encoded_len);
            answer.reports.extend(report);
            next = group.and_then(|group| group.id.checked_add(1));
        }

        groups.check_running()?; // a host that stops has an empty table
        answer.more_from = next;
        answer.stage = groups.engine.guard.stage().into();
        answer.lost = record.lost().into_iter().collect();
        Ok(answer)
    }

    /// Carries out the orders. An order that no longer fits its member is skipped, which the next reports show.
    fn carry_out<M: Machines>(
        &mut self,
        groups: &Arc<Groups<M>>,
        orders: &[Order],
        removed: &mut BTreeMap<u64, u64>,
    ) -> Result<(), Error> {
        let mut booted = Vec::new();
        let mut retired = Vec::new();
        for order in orders {
            let group = GroupMember { id: order.group, member: order.member };
            match order.action() {
                Action::Probe => {
                    removed.extend(groups.last_removed(group.id).map(|member| (group.id, member)));
                }
                Action::Tombstone => {
                    removed.extend(groups.add_tombstone(group)?.map(|member| (group.id, member)));
                }
                Action::Hold => {
                    self.stopping.extend(groups.ask_to_stop(group).map(|replica| (group, replica)));
                }
                Action::Add => groups.add_successor(group),
                Action::Retire => retired.extend(groups.claim_held(group)),
                action @ (Action::Release | Action::Force) => {
                    let Some(claim) = groups.claim_held(group) else { continue };
                    self.held.remove(&group);
                    match claim.boot_held(group, action) {
                        Ok(member) => booted.push((claim, group, member)),
                        Err(error) => _ = self.held.insert(group, unreadable(group, &error)),
                    }
                }
            }
        }

        if !booted.is_empty() {
            groups.engine.log.sync()?;
        }
        for (claim, group, member) in booted {
            let _ = claim.start(group, Ok(member)); // the table has the error
        }
        groups.discard(&Vec::from_iter(&retired))
    }

    /// Marks as held the members that have stopped on request.
    fn hold_stopped<M: Machines>(&mut self, groups: &Arc<Groups<M>>) -> Result<(), Error> {
        let mut marked = Vec::new();
        for (group, asked) in self.stopping.clone() {
            let Some(claim) = groups.try_claim(group.id) else { continue };
            let has_restarted = groups
                .replica(group.id)
                .is_some_and(|replica| Arc::as_ptr(&replica) != asked.as_ptr());
            if has_restarted
                || groups.member_from(group.id) != Some(group)
                || groups.is_held(group.id)
            {
                self.stopping.remove(&group);
            } else if let Some(mut store) = claim.stopped_log() {
                if marked.is_empty() {
                    groups.engine.guard.record.set_marks(true)?;
                }
                mark(&mut store, Condition::Held)?;
                marked.push((claim, group));
            }
        }

        if !marked.is_empty() {
            groups.engine.log.sync()?;
        }
        for (_claim, group) in marked {
            let state = State::Down(Arc::new(Error::Held { group: group.id }));
            groups.set(group.id, Some(Entry { group, state }));
            self.stopping.remove(&group);
        }
        Ok(())
    }

    /// The report on a member, together with what the host knows of its origin, its removal and its pause.
    fn full_report<M: Machines>(&mut self, groups: &Arc<Groups<M>>, group: GroupMember) -> Report {
        let Origin { split, creation, lineage, .. } =
            groups.origin_of(group.id).unwrap_or_default();
        let is_leaving = groups.is_leaving(group.id);
        let paused_at = groups.paused_at(group.id).unwrap_or(0);
        Report { split, is_leaving, paused_at, lineage, creation, ..self.report(groups, group) }
    }

    fn report<M: Machines>(&mut self, groups: &Arc<Groups<M>>, group: GroupMember) -> Report {
        let busy = Report { group: group.id, member: group.member, ..Report::default() };
        if self.stopping.contains_key(&group) {
            return busy;
        }
        if let Ok(node) = groups.started_node(group.id) {
            match node.end() {
                None => return self.report_running(groups, group, &node).unwrap_or(busy),
                Some(NodeEnd::Removed) => return busy, // it is about to be destroyed
                Some(_) => {}
            }
        }

        if let Some(report) = self.held.get(&group) {
            return report.clone();
        }
        let Some(claim) = groups.try_claim(group.id) else { return busy };
        let Some(store) = claim.stopped_log() else { return busy };
        let report = claim.inspect(&store).unwrap_or_else(|error| unreadable(group, &error));
        if report.is_held() {
            self.held.insert(group, report.clone());
        }
        report
    }

    /// `None` if the member is busy.
    fn report_running<M: Machines>(
        &mut self,
        groups: &Groups<M>,
        group: GroupMember,
        node: &NodeHandle<Output<M>>,
    ) -> Option<Report> {
        let vitals = node.vitals();
        let asked = self.statuses.remove(&group.id);
        let cluster = node.cluster();
        let mut quorums = vec![cluster.voters().map(|voter| voter.id).collect()];
        if vitals.leader == 0 {
            let (status, next) = match asked {
                Some(asked) if !asked.is_ready() => (None, asked),
                asked => (asked.and_then(|asked| asked.wait().ok()), node.request_status()),
            };
            self.statuses.insert(group.id, next);
            // A member that is replaying its log, such as a rescued one, has an outdated member list.
            let status =
                status.filter(|status| status.applied >= status.commit.max(vitals.commit))?;
            quorums = vec![status.voters, status.voters_outgoing];
        }

        let log = Arc::clone(&groups.replica(group.id)?.log);
        let last_index = log.last_index();
        let condition =
            if vitals.role == Role::Leader { Condition::Leading } else { Condition::Running };
        Some(Report {
            condition: condition.into(),
            last_term: if last_index == 0 { 0 } else { log.term(last_index).ok()? },
            last_index,
            commit: vitals.commit,
            is_quarantined: vitals.is_quarantined,
            ..describe(group, &cluster, quorums)
        })
    }
}

fn unreadable(GroupMember { id, member }: GroupMember, error: &dyn std::fmt::Debug) -> Report {
    log::warn!(
        "a rescue cannot use the member of group {id} on host {}: {error:?}",
        host_of(member)
    );
    Report { group: id, member, condition: Condition::Unreadable.into(), ..Report::default() }
}

impl<M: Machines> Groups<M> {
    /// Whether a member is neither leaving nor being destroyed.
    fn is_kept(&self, entry: &Entry<Output<M>>) -> bool {
        !entry.is_removing() && !self.is_leaving(entry.group.id)
    }

    /// Claims the group, if this member of it is here and is held.
    fn claim_held(self: &Arc<Self>, group: GroupMember) -> Option<Claim<M>> {
        let claim = self.try_claim(group.id)?;
        let is_held = self.member_from(group.id) == Some(group) && self.is_held(group.id);
        is_held.then_some(claim)
    }

    /// The first [kept](Self::is_kept) member whose group id is at least `id`.
    fn member_from(&self, id: u64) -> Option<GroupMember> {
        let table = self.table.read();
        let mut entries = table.range(id..).map(|(_, entry)| entry);
        entries.find(|entry| self.is_kept(entry)).map(|entry| entry.group)
    }

    /// Like [`member_from`](Self::member_from), but also finds a leaving member that still votes, or is not known to
    /// have applied its log.
    fn reported_from(&self, id: u64) -> Option<GroupMember> {
        let table = self.table.read();
        let mut entries = table.range(id..).map(|(_, entry)| entry);
        entries.find(|entry| self.is_reported(entry)).map(|entry| entry.group)
    }

    fn is_reported(&self, entry: &Entry<Output<M>>) -> bool {
        match &entry.state {
            State::Started { node, replica } => {
                self.is_kept(entry) || node.end().is_none() || replica.unapplied() > 0
            }
            State::Down(_) => true,
            State::Removing(_) => false,
        }
    }

    /// Asks a member to stop, and returns its replica. The `Weak` is empty if the member is down. `None` if the member
    /// is not here.
    fn ask_to_stop(&self, group: GroupMember) -> Option<Weak<Replica>> {
        let table = self.table.read();
        let entry =
            table.get(&group.id).filter(|entry| entry.group == group && self.is_kept(entry))?;
        let (node, replica) = match &entry.state {
            State::Started { node, replica, .. } => (node.clone(), Arc::downgrade(replica)),
            State::Down(_) | State::Removing(_) => return Some(Weak::new()),
        };
        drop(table);

        drop(node.request_shutdown(Duration::ZERO));
        Some(replica)
    }

    /// Writes a tombstone for a founder that is not here, so that it never starts. Returns the same as
    /// [`last_removed`](Self::last_removed).
    fn add_tombstone(self: &Arc<Self>, founder: GroupMember) -> Result<Option<u64>, Error> {
        let Some(claim) = self.try_claim(founder.id) else { return Ok(None) };
        let mut tombstoned = 0;
        if !self.table.read().contains_key(&founder.id) {
            match claim.empty_log(founder.member).map(drop) {
                Ok(()) => self.engine.log.remove_group(founder.id)?,
                Err(Error::Removed { .. }) => self.engine.log.sync()?,
                Err(error) => return Err(error),
            }
            tombstoned = founder.member;
        }
        drop(claim);
        Ok(self.last_removed(founder.id).map(|last| last.max(tombstoned)))
    }

    /// The origin of a group. It is reported even if the member is busy or unreadable, because the decision about the
    /// parent depends on it.
    fn origin_of(self: &Arc<Self>, id: u64) -> Option<Origin> {
        let started = self.replica(id).map(|replica| replica.endpoint.cluster_id());
        let cluster = started.or_else(|| self.try_claim(id)?.cluster_id())?;
        self.engine.guard.record.journal().origin(id, cluster).cloned()
    }

    /// The group's member that this host has removed last; 0 if there is none, or if the group has a kept member here.
    /// `None` while the group is claimed.
    fn last_removed(self: &Arc<Self>, id: u64) -> Option<u64> {
        let _claim = self.try_claim(id)?;
        if let Some(entry) = self.table.read().get(&id) {
            return Some(if self.is_kept(entry) { 0 } else { entry.group.member });
        }
        Some(self.engine.log.tombstone(id).unwrap_or(0))
    }

    /// Proposes a future voter whose id is at least that of `lowest`. The limit on learners is lifted, so that all
    /// survivors rejoin at once.
    fn add_successor(&self, lowest: GroupMember) {
        let Ok(node) = self.node(lowest.id) else { return };
        let cluster = node.cluster();
        let host = host_of(lowest.member);
        if member_on(&cluster, host).is_none() {
            let mut member = next_member(&cluster, host, None);
            member.id = member.id.max(lowest.member);
            let request = ChangeRequest::add_future_voter(member).with_max_learners(u64::MAX);
            drop(node.request_change(request.expecting(&cluster)));
        }
    }
}

impl<M: Machines> Claim<M> {
    /// The member's log, unless its node or its jobs may still use it.
    pub(super) fn stopped_log(&self) -> Option<GroupStore> {
        let is_stopped = self.groups.replica(self.id).is_none_or(|replica| replica.is_finished());
        if is_stopped { self.groups.engine.log.open_group(self.id).ok() } else { None }
    }

    /// Boots a held member, which drops its mark.
    fn boot_held(&self, group: GroupMember, action: Action) -> Result<Booted, Error> {
        let how = if action == Action::Force {
            // A state machine whose own data is ahead of its log would skip the entries of the rescue.
            self.guarded(|| {
                let machine = self.groups.machines.open(group.into())?;
                let applied = machine.keeps_own_data().then(|| machine.applied_index());
                let lowest_term = self.groups.engine.scheduler.mode.lowest_term();
                Ok(Boot::Standalone(Standalone { applied, lowest_term, ..RESCUE }))
            })?
        } else {
            Boot::Restart
        };
        let store = self.groups.engine.log.open_group(self.id)?;
        self.boot_by(store, |log, snapshots| boot(log, snapshots, &how))
    }
}
