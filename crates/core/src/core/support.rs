//! Support: the liveness of a peer's host stands in for heartbeats, so that an idle node needs no ticks (H7).
//!
//! Support only affects when an election is held. No vote, commit or read depends on it.

use oarlock_wire::levels::HISTORY;
use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, StateRole};

use super::Core;

/// The peers that supported this node at the last `handle_support`, and the term at that time.
#[derive(Debug, Default)]
pub(super) struct Support {
    term: u64,
    supporters: Vec<u64>,
    /// The peers whose hosts have not been heard for an election timeout.
    pub(super) silent: Vec<u64>,
    /// Whether a leader and its supporters form a majority.
    is_majority: bool,
    /// Whether a voter has a priority. The leader then always has to know whether that voter keeps up (M7).
    has_preferred: bool,
}

impl Support {
    /// Whether the peer `id` supports this node in `term`.
    pub(super) fn is_supporter(&self, id: u64, term: u64) -> bool {
        self.term == term && self.supporters.contains(&id)
    }
}

impl Core {
    /// Reports which peers are alive, for a driver that watches the peers' hosts and starts all
    /// [campaigns](Self::handle_campaign) itself. Call it before each tick, and whenever the lists change.
    ///
    /// `supporters` are alive, and lead this node or follow it in its term. They count as heard. The hosts of the
    /// `silent` peers have not been heard for an election timeout. A follower forgets a leader that has ended its
    /// support, or that it has not heard for an election timeout, instead of campaigning.
    pub fn handle_support(&mut self, supporters: &[u64], silent: &[u64]) {
        if !self.is_driven() || self.installing() {
            return;
        }

        let Self { raw, support, activity, .. } = self;
        let raft = &mut raw.raft;
        let (term, timeout) = (raft.term, raft.election_timeout());
        let had_support = |id: u64| support.is_supporter(id, term);

        let mut is_majority = false;
        if raft.state == StateRole::Leader {
            is_majority = has_quorum(raft, supporters);
            let mut has_lost = false;
            for (id, progress) in raft.mut_prs().iter_mut() {
                let is_lost = silent.contains(id) && had_support(*id);
                progress.recent_active =
                    supporters.contains(id) || progress.recent_active && !is_lost;
                if is_lost {
                    activity.forget(*id);
                    has_lost = true;
                }
            }
            if has_lost && !is_majority {
                // The peers have been silent for a timeout already, so check-quorum runs after one more round of
                // heartbeats.
                raft.election_elapsed = raft.election_elapsed.max(timeout - 2);
            }
        } else {
            let leader = raft.leader_id;
            if leader == 0 || supporters.contains(&leader) {
                raft.election_elapsed = 0;
            } else if had_support(leader) || raft.election_elapsed + 1 >= timeout {
                raft.become_follower(term, 0);
            }
        }

        support.term = term;
        supporters.clone_into(&mut support.supporters);
        silent.clone_into(&mut support.silent);
        support.is_majority = is_majority;
        let mut voters = self.configuration.voters().iter();
        support.has_preferred = voters.any(|id| self.cluster.profile(*id).priority() > 0);
    }

    /// Whether ticks may be postponed for as long as entries keep coming: the node has [support](Self::handle_support),
    /// and nothing is under way whose timeout is counted in ticks, or that needs the answers to heartbeats.
    #[must_use]
    pub fn is_steady(&self) -> bool {
        let (raft, support) = (&self.raw.raft, &self.support);
        let is_sound = self.is_driven()
            && support.term == raft.term
            && !self.installing()
            && !self.stall.is_stalled()
            && !self.apply_stall.is_stalled()
            && !self.full_disk.is_full()
            && !self.is_bound()
            && self.reads.is_idle()
            && self.proposals.needs_no_ticks();

        if raft.state != StateRole::Leader {
            return is_sound
                && support.supporters.contains(&raft.leader_id)
                && !self.cluster.awaits_promotion(raft.id);
        }

        let replicates = |(id, progress): (&u64, &raft::Progress)| {
            *id == raft.id
                || support.silent.contains(id)
                || support.supporters.contains(id)
                    && progress.state == ProgressState::Replicate
                    && !self.stuck.is_watched(*id, progress.matched)
        };
        is_sound
            && support.is_majority
            && !support.has_preferred
            && self.priorities.all_can_lead()
            && self.proposals.caught_up.is_empty()
            && raft.lead_transferee.is_none()
            && raft.pending_read_count() == 0
            && raft.prs().iter().all(replicates)
    }

    /// As [`handle_tick`](Self::handle_tick), while entries keep coming. A [steady](Self::is_steady) leader sends no
    /// heartbeats if each follower has acknowledged entries since the last tick.
    pub fn handle_busy_tick(&mut self) {
        let raft = &self.raw.raft;
        let is_heard = |(id, progress): (&u64, &raft::Progress)| {
            *id == raft.id
                || self.support.silent.contains(id)
                || self.stuck.has_advanced(*id, progress.matched)
        };
        // Earlier versions say only in answers to heartbeats that they could not lead.
        let is_quiet = self.rises.applied().library >= HISTORY
            && self.is_steady()
            && raft.prs().iter().all(is_heard);

        let before = raft.msgs.len();
        self.handle_tick();
        if is_quiet {
            let is_heartbeat = |it: &mut Message| it.get_msg_type() == MessageType::MsgHeartbeat;
            self.raw.raft.msgs.extract_if(before.., is_heartbeat).for_each(drop);
        }
    }

    /// Whether the node needs no ticks, because [support](Self::handle_support) replaces all that they would do. A
    /// leader ignores followers on `silent` hosts.
    #[must_use]
    pub fn is_idle(&self, silent: &[u64]) -> bool {
        let (raft, supporters) = (&self.raw.raft, &self.support.supporters);
        let (committed, last) = (raft.raft_log.committed, raft.raft_log.last_index());
        let is_settled = self.is_driven()
            && !self.installing()
            && !self.raw.has_ready()
            && self.pipeline.is_empty()
            && self.applied >= committed
            && self.proposals.is_idle()
            && self.reads.is_idle()
            && self.events.is_empty()
            && !self.stall.is_stalled()
            && !self.full_disk.is_searching()
            && !self.is_bound(); // a promise is counted in ticks
        if !is_settled {
            return false;
        }

        if raft.leader_id == 0 {
            // A priority expires by ticks. Until then, it may keep every candidate from winning (M7).
            return self.cluster.profile(raft.id).priority() == 0;
        }
        if raft.state != StateRole::Leader {
            // A follower stays awake until its last entries are committed. Sleeping would drop them from memory, and
            // they would have to be read back.
            return committed == last
                && supporters.contains(&raft.leader_id)
                && !self.cluster.awaits_promotion(raft.id);
        }

        let needs_nothing = |(id, progress): (&u64, &raft::Progress)| {
            let has_all = progress.matched == last
                && progress.committed_index >= committed
                && progress.state != ProgressState::Snapshot;
            *id == raft.id || silent.contains(id) || supporters.contains(id) && has_all
        };
        committed == last
            && raft.lead_transferee.is_none()
            && raft.pending_read_count() == 0
            && raft.prs().iter().all(needs_nothing)
            && !self.stuck.has_any() // only a tick ends that report (H24)
            && has_quorum(raft, supporters)
    }
}

fn has_quorum(raft: &raft::Raft<crate::LogView>, supporters: &[u64]) -> bool {
    raft.prs().has_quorum(&supporters.iter().copied().chain([raft.id]).collect())
}
