//! The node thread's timed work: ticks, deadlines, the early election, and the end of a removed node.

use std::time::{Duration, Instant};

use oarlock_core::{NodeEnd, ProposeError, ReadError, Role, Unknown};
use oarlock_membership::quorum;

use super::Node;
use super::sleep::Activity;
use crate::driver::state::questions::DEADLINE_GRAIN;
use crate::log;

/// How long a starting node waits for a majority to connect before it gives up on an early election; as in etcd.
pub(super) const EARLY_ELECTION: Duration = Duration::from_secs(5);
/// The pause between these checks.
pub(super) const EARLY_ELECTION_POLL: Duration = Duration::from_millis(50);
/// The longest sleep of the node thread.
pub(super) const IDLE: Duration = Duration::from_secs(1);
/// The shortest pause of the node thread that is logged, however short the election timeout is.
const STANDSTILL: Duration = Duration::from_secs(1);

impl Node {
    pub(super) fn next_wake(&self) -> Instant {
        let now = self.now;
        let is_asleep = self.sleep.is_asleep;
        let stall =
            self.backlog.oldest_write().map(|at| at + self.shared.config.election_timeout());

        let mut wake = if is_asleep { self.shared.after(Duration::MAX) } else { now + IDLE };
        let mut wake_by = |due: Option<Instant>| {
            if let Some(due) = due {
                wake = wake.min(due);
            }
        };
        wake_by(self.ticker.next().filter(|_| !is_asleep));
        wake_by(self.core.next_read_round().map(|due| self.started + due).filter(|at| *at > now));
        wake_by(self.core.hold().map(|hold| self.started + hold.until));
        wake_by(self.core.commit_notice_due().map(|due| self.started + due));
        wake_by(self.waiters.next_deadline());
        wake_by(self.callers.next_deadline(now));
        wake_by(self.shared.questions.any().then(|| self.next_questions.max(now)));
        wake_by(self.out.snapshots.next_due());
        wake_by(self.early_election.map(|_| now + EARLY_ELECTION_POLL));
        wake_by(self.listens_until);
        wake_by(self.ending.last_hash.map(|wait| wait.until));
        wake_by(self.ending.hand_over_until);
        wake_by(self.ending.is_removed().then(|| now + EARLY_ELECTION_POLL));
        wake_by(stall.filter(|at| *at > now && !self.ticker.is_inert()));
        wake
    }

    pub(super) fn on_time(&mut self, now: Instant) {
        self.end_founding_delay(now);
        self.on_tick(now);
        self.check_stalls(now);

        self.expire_proposals(now);
        self.callers.expire(now);
        self.expire_reads(now);

        if now >= self.next_questions && self.shared.questions.any() {
            self.send_due_questions(now);
        }
        for to in self.out.snapshots.due(now) {
            self.core.handle_snapshot_sent(to, false); // raft-rs hears of every transfer's end (O10)
        }

        self.shorten_first_election(now);
        self.publish_attributes(now); // with the id of the data directory (M1)
        self.compare_own_urls(now);
        self.warn_of_open_port(now);
        self.discover_peers(now);
        if !self.sleep.is_asleep {
            self.begin_comparison(now);
        }
        self.propose_fingerprint(now);
        self.attend_to_service(now);

        self.end_wait_for_last_hash(now);
        if let Some(until) = self.ending.hand_over_until {
            if now >= until || self.core.vitals().role != Role::Leader {
                self.ending.end(NodeEnd::Stopped);
            } else if !self.core.is_transferring() {
                self.hand_over(); // the last attempt took longer than an election timeout
            }
        }
        self.ending.end_if_removed(now, !self.backlog.is_writing() && self.held.is_empty());
    }

    /// Lets a sole founder campaign, once no peer has dialled it for the founding delay (M9).
    fn end_founding_delay(&mut self, now: Instant) {
        if self.listens_until.take_if(|until| now >= *until).is_some() {
            self.shared.founding_delay.end();
            self.core.hold_campaigns(false);
            self.core.handle_campaign();
        }
    }

    /// Sends the waiting questions that are due to the present leader (O33).
    pub(super) fn send_due_questions(&mut self, now: Instant) {
        self.next_questions = now + DEADLINE_GRAIN;
        self.shared.send_due_questions(now);
    }

    /// Ends proposals whose deadline has passed, a bounded number per turn of the loop, so that ticks do not wait for
    /// very many of them (O12).
    fn expire_proposals(&mut self, now: Instant) {
        let expired = self.waiters.expired(now);
        if expired.is_empty() {
            return;
        }

        let certain = self.core.cancel(&expired);
        for id in expired {
            let error = match certain.binary_search(&id) {
                Ok(_) => self.unsent_proposal_error(),
                Err(_) => ProposeError::OutcomeUnknown(Unknown::Deadline),
            };
            self.refuse(id, error);
        }
    }

    fn expire_reads(&mut self, now: Instant) {
        let error =
            if self.core.vitals().leader == 0 { ReadError::NoLeader } else { ReadError::TimedOut };
        let expired = self.callers.reads.expire(now, &error);
        if !expired.is_empty() {
            self.shared.counters.reads_failed.add(expired.len() as u64);
            self.core.cancel_reads(&|token| expired.binary_search(&token).is_ok());
        }
    }

    /// Runs the ticks that are due. A tick never waits for the disk or the state machine (O12).
    fn on_tick(&mut self, now: Instant) {
        let was_postponed = self.ticker.is_postponed();
        if self.sleep.is_asleep {
            return;
        }
        let (ticks, skipped) = self.ticker.take(now);
        if ticks == 0 {
            return;
        }

        if was_postponed {
            self.out.heartbeats.reset();
        } else {
            self.warn_of_standstill(skipped);
        }
        for _ in 0..ticks {
            let activity = self.act_on_liveness();
            if activity == Activity::MaySleep {
                self.fall_asleep();
                break;
            }
            if self.core.forward_timeout().is_some() {
                self.check_leader_connection();
            }
            self.tick_with_shared_backoff();
        }

        self.out.send(self.core.final_heartbeats(), self.core.gone()); // tells the others of the commit (O19)
        self.after_ticks();
        self.shared.counters.ticks_skipped.add(skipped);
    }

    /// After a long pause, connections time out and elections begin, for which the log would blame the peers.
    fn warn_of_standstill(&self, skipped_ticks: u64) {
        let config = &self.shared.config;
        let pause = config
            .heartbeat_interval
            .saturating_mul(u32::try_from(skipped_ticks).unwrap_or(u32::MAX));
        if pause > config.election_timeout().max(STANDSTILL) && !self.shared.is_hosted() {
            log::warn!(
                "member {} stood still for {pause:.1?}, which explains timeouts around this line: check whether its \
                 process or machine was suspended, or lacks processor time, memory or a fast disk",
                self.shared.own_label()
            );
        }
    }

    /// Tells the core of a new connection with its leader, after which it repeats lost forwards (O54).
    pub(super) fn check_leader_connection(&mut self) {
        let leader = self.core.vitals().leader;
        if leader == 0 || leader == self.shared.id {
            return;
        }

        let connections = self.shared.connections(leader);
        if self.leader_connections != connections {
            self.leader_connections = connections;
            self.core.handle_leader_connection();
        }
    }

    /// When a majority is connected, shortens the wait for the first election to two ticks. That is enough for the
    /// heartbeat of an existing leader to arrive (etcd #9333).
    fn shorten_first_election(&mut self, now: Instant) {
        let Some(until) = self.early_election else { return };
        if now >= until || self.core.vitals().leader != 0 {
            self.early_election = None;
            return;
        }
        if self.holds_vote_promise() {
            return;
        }

        let cluster = self.core.cluster();
        let voters = cluster.voters().count();
        let transport = self.out.transport();
        let connected =
            cluster.voters().filter(|voter| transport.active_since(voter.id).is_some()).count();
        if voters > 1 && quorum::is_majority(connected + 1, voters) {
            self.early_election = None;
            self.core.advance_ticks(self.shared.config.election_ticks - 2);
        }
    }

    /// Publishes counters once per tick, because they change too often to publish every change.
    pub(super) fn publish_counters(&mut self) {
        self.last_published.add_counts(&self.core, &self.shared.counters);
        let matched = self.core.matched_peers();
        let term = self.core.vitals().term;
        self.shared.publish(|published| {
            published.matched = matched;
            published.matched_term = term;
        });
    }
}
