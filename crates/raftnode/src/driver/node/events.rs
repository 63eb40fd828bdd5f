//! Handles events of the core: refusals, and changes of role and members.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use oarlock_core::bootstrap::{DirectoryVerdict, Remedy, Unwelcome};
use oarlock_core::util::failpoint::fail_point;
use oarlock_core::util::hex::Hex;
use oarlock_core::{
    Event, NodeEnd, NodeError, ProposeError, Quarantine, ReadError, Role, RoleChange, Vitals,
};

use super::Node;
use crate::driver::disk::writer::WriteJob;
use crate::log;

impl Node {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn on_events(&mut self) -> Result<(), NodeError> {
        while let Some(event) = self.core.poll_event() {
            match event {
                Event::Refused { id, error } => self.refuse(id, error),
                Event::Forward { to, forward } => self.out.forward(to, &forward),
                Event::ForwardReply { to, reply } => self.out.forward_reply(to, &reply, &[]),
                Event::Members { id, result } => {
                    fail_point!("raftBeforeAnswerChange", self.shared.id);
                    self.waiters.members(id, result); // the change is in force, or refused (O8)
                    fail_point!("raftAfterAnswerChange", self.shared.id);
                }
                Event::MembersChanged => self.members_changed(),
                Event::Promise { by, promise, enough } => self.log_promise(by, promise, enough),
                Event::FollowerStuck { id, since } => self.follower_stuck(id, since),
                Event::PromisesKept { longest } => {
                    log::info!(
                        id:% = Hex(self.shared.id), longest:?;
                        "votes were withheld for {longest:?} after the start, as earlier runs had promised"
                    );
                    self.submit(WriteJob::Promised(longest))?;
                }
                Event::SnapshotWanted(wanted) => self.want_snapshot_for(wanted.to),
                Event::Quarantined(quarantine) => self.quarantined(quarantine)?,
                Event::Removed => self.removed(),
                Event::Disagreement { index, reason } => {
                    return Err(NodeError::Disagreement { index, reason });
                }
                other => unreachable!("no arm for {other:?}"), // clippy refuses that
            }
        }

        self.out.flush();
        Ok(())
    }

    fn removed(&mut self) {
        let me = self.shared.own_label();
        log::log!(
            self.shared.warn_unless_hosted(),
            id:% = Hex(self.shared.id);
            "this member, {me}, was removed from the cluster, so its node stops"
        );

        self.ending.note_removal(self.shared.now());
        self.core.refuse_waiting(&ProposeError::NotMember);
    }

    fn quarantined(&mut self, quarantine: Quarantine) -> Result<(), NodeError> {
        let id = self.shared.id;
        let me = self.shared.own_label();
        let Quarantine { commit, last_index, verdict, .. } = quarantine;
        if let Some(verdict) = verdict.filter(|verdict| verdict.remedy() == Remedy::SaveAndReplace)
        {
            log::error!(
                id:% = Hex(id), commit, last_index;
                "member {me} {verdict}: the member takes no part any more; {}", verdict.remedy()
            );
        } else {
            log::error!(
                id:% = Hex(id), commit, last_index;
                "the log of member {me} ends at entry {last_index}, and it had acknowledged entry {commit}: the member \
                 takes no part any more; remove this member and add it as a new one; move its data directory aside, \
                 and delete that only once the cluster is known to have its data"
            );
        }

        self.core.refuse_waiting(&ProposeError::Quarantined);
        self.callers.reads.refuse_all(&ReadError::Quarantined);

        let Some(verdict) = verdict else { return Ok(()) };
        if self.shared.ends_at_lost_entries
            && matches!(verdict, DirectoryVerdict::LostEntries { .. })
        {
            self.ending.end(NodeEnd::Failed(Arc::new(Unwelcome::by_verdict(id, verdict).into())));
        }
        self.submit(WriteJob::DirectoryVerdict(verdict)) // a verdict outlasts a restart (M19)
    }

    /// Warns of the peers whose logs have diverged from this one, and has them compared again (M20).
    pub(super) fn reconnect_disputed_peers(&mut self) {
        while let Some(peer) = self.core.poll_disputed_peer() {
            let name = self.shared.member_label(peer);
            log::warn!(
                id:% = Hex(self.shared.id), peer:% = Hex(peer);
                "member {name} and this one refuse each other's messages, because their logs differ: some members were \
                 started from older copies of their data. Keep all data directories, and start the other members; the \
                 side with a majority goes on. If neither has one, rescue the member whose data is wanted"
            );
            self.reconnect(peer);
        }
    }

    fn reconnect(&mut self, peer: u64) {
        let transport = Arc::clone(self.out.transport());
        self.out.peers.reconnect(&*transport, peer);
    }

    /// Repeats what has failed for lack of a thread (O59).
    pub(super) fn start_missing_threads(&mut self) {
        let transport = Arc::clone(self.out.transport());
        self.out.peers.add_pending(&*transport);
        let _ = self.make_way_for_peers(); // the first failure was logged
        #[cfg(feature = "metrics")]
        self.shared.start_probing();
    }

    /// Heartbeats must not wait for the disk once there are peers (O12). Until the writer gets a thread, they do.
    fn make_way_for_peers(&mut self) -> io::Result<()> {
        let is_due = self.threads.writer.is_inline()
            && !self.core.is_alone()
            && self.core.configuration().contains(self.shared.id);
        if is_due { self.threads.writer.make_way_for_peers() } else { Ok(()) }
    }

    fn log_promise(&self, by: u64, promise: Duration, enough: bool) {
        let id = self.shared.id;
        let voter = self.shared.member_label(by);
        let by = Hex(by);
        let takes = self.shared.config.promise();

        if enough {
            log::info!(
                id:% = Hex(id), by:%, promise:?, takes:?;
                "member {voter} withholds its vote for {promise:?}, which is enough for a lease"
            );
        } else {
            log::warn!(
                id:% = Hex(id), by:%, promise:?, takes:?;
                "member {voter} withholds its vote for {promise:?}, but a lease needs {takes:?}: configure lease reads \
                 and the same election timeout on it; without a majority of such members, each lease read asks the \
                 others first"
            );
        }
    }

    /// Either large packets to the follower are lost, or its disk hangs. No other cause stops entries but not
    /// heartbeats.
    fn follower_stuck(&self, id: u64, since: Option<Duration>) {
        let name = self.shared.member_label(id);
        match since {
            Some(since) => log::warn!(
                "member {name} answers heartbeats and has taken no entries for {since:.0?}; without a majority that \
                 takes them no write completes: check whether large packets to it are lost (MTU), and check its disk"
            ),
            None => log::info!("member {name} takes entries again, or no longer answers"),
        }

        self.shared.publish(|published| {
            match since.and_then(|since| self.shared.now().checked_sub(since)) {
                Some(at) => published.stuck.insert(id, at),
                None => published.stuck.remove(&id),
            };
        });
    }

    fn members_changed(&mut self) {
        let before = self.shared.cluster();
        self.publish_members();
        let cluster = Arc::clone(self.core.cluster());

        // A restart applies the changes in its log again, which were logged when they were new.
        let replay_end = self.shared.commit_at_start;
        let is_replay = self.core.applied() < replay_end || self.core.vitals().commit <= replay_end;
        let level = if is_replay { log::Level::Debug } else { log::Level::Info };
        let own = Hex(self.shared.id);

        for member in cluster.members() {
            let role = if member.is_learner { "learner" } else { "voter" };
            if before.member(member.id).is_none() {
                let name = self.shared.member_label(member.id);
                log::log!(level, local_member:% = own; "added member {name} as a {role}");
                self.prepare_snapshot_for(member.id);
            }
            if before.member(member.id).is_some_and(|was| was.is_learner != member.is_learner) {
                let name = self.shared.member_label(member.id);
                log::log!(level, local_member:% = own; "member {name} has become a {role}");
            }
            if before.member(member.id).is_some_and(|was| was.peer_urls != member.peer_urls) {
                let name = self.shared.member_label(member.id);
                let urls = member.peer_urls.join(",");
                log::log!(level, local_member:% = own; "updated member {name}: its peer URLs are {urls}");
            }
        }

        for member in before.members() {
            if cluster.member(member.id).is_none() {
                log::log!(level, local_member:% = own; "removed member {}", Hex(member.id));
            }
        }

        self.shared.observer.members_changed(&cluster);
        if let Err(error) = self.make_way_for_peers() {
            log::warn!(id:% = own; "heartbeats wait for the disk until the log's writer gets a thread: {error}");
        }
    }

    /// Publishes the data directory ids in the log, and reconnects the peers that were admitted with a different id, so
    /// that they are checked again (M1). The leader stays connected, because a later entry may name its current
    /// directory.
    pub(super) fn publish_directory_ids(&mut self) {
        let directory_ids = self.core.known_directory_ids();
        if self.shared.read(|published| published.directory_ids == directory_ids) {
            return;
        }

        self.shared.publish(|published| published.directory_ids.clone_from(&directory_ids));
        for (peer, directory_id) in directory_ids {
            if peer != self.core.vitals().leader
                && self.shared.links.has_other_directory_id(peer, directory_id)
            {
                self.reconnect(peer);
            }
        }
    }

    /// Gives the transport the applied members. During the replay, it only removes peers (M8).
    pub(super) fn update_peers(&mut self) {
        let own = self.shared.id;
        let transport = Arc::clone(self.out.transport());
        let mut vitals = self.core.vitals();
        vitals.applied = self.core.applied();

        self.out.peers.follow(own, &*transport, self.core.cluster(), self.core.gone());
        self.out.peers.track_replay(own, &*transport, self.core.cluster(), &vitals);
    }

    pub(super) fn publish_members(&mut self) {
        let cluster = Arc::clone(self.core.cluster());
        self.publish_directory_ids();
        let removed = self.core.gone().clone();
        self.update_peers();
        self.shared.links.keep(|id| self.out.peers.contains(id));

        // Forget only removed peers, and not all unknown ones: a peer may connect before this node has applied its
        // addition.
        self.shared.gate.lock().forget(&removed);

        self.shared.publish(|published| {
            published.stuck.retain(|id, _| !removed.contains(id));
            published.removed = removed;
            published.cluster = cluster;
        });
        self.shared.subscribers.update(|now| now.cluster = Some(Arc::clone(self.core.cluster())));
    }

    pub(super) fn on_role_change(&mut self, change: RoleChange) {
        let RoleChange { mut vitals, new_leader } = change;
        vitals.applied = self.applied();
        if new_leader {
            self.shared.counters.leader_changes.add(1);
        }
        self.out.heartbeats.reset();
        self.log_role(&vitals);

        self.shared.publish(|published| {
            published.vitals = vitals;
            if vitals.role != Role::Leader {
                published.stuck.clear();
            }
        });
        let leads = vitals.role == Role::Leader;
        if leads && self.shared.read(|published| published.comparison.difference.is_some()) {
            self.comparisons.begin_at(self.shared.now()); // the last leader may not have acted on it (O30)
        }

        self.shared.observer.role_changed(&vitals);
        self.callers.transfers.leader(vitals.leader);
        // A majority confirms a leader's term (O31).
        self.callers.reads.note_leadership(self.core.leads_in(), vitals.leader);
        if self.shared.questions.any() {
            self.send_due_questions(self.shared.now());
        }
    }

    fn log_role(&self, vitals: &Vitals) {
        let Vitals { term, leader, role, .. } = *vitals;
        let id = self.shared.id;
        let me = self.shared.own_label();
        let who = if leader == 0 { "unknown".to_owned() } else { self.shared.member_label(leader) };
        log::info!(
            id:% = Hex(id), term, leader:% = Hex(leader), role:?;
            "member {me} is {role:?} in term {term}; the leader is {who}"
        );
    }
}
