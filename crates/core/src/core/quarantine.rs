//! Takes a member out of its cluster if its log has lost entries (M1), or has diverged from the leader's (M20).

use oarlock_wire::{Hello, Refused};
use raft::eraftpb::{Message, MessageType};

use super::Core;
use crate::Quarantine;
use crate::effects::Event;
use crate::error::DirectoryVerdict;

/// A leader's record of how far another member has acknowledged its log.
#[derive(Clone, Copy, Debug)]
pub struct Acknowledged {
    /// The leader's term.
    pub term: u64,
    /// The last entry that the member has acknowledged to it.
    pub index: u64,
    /// The leader's commit index.
    pub commit: u64,
}

impl Acknowledged {
    /// The index that the member's log must still reach while the member is in `term` (M1). If that term is later than
    /// the leader's, another leader may have replaced acknowledged entries that were not committed.
    pub(crate) fn must_reach(self, term: u64) -> u64 {
        if self.term < term { self.index.min(self.commit) } else { self.index }
    }
}

/// What shows that a leader remembers the acknowledgements of this very data directory. A member of another cluster or
/// history must not make a quarantine permanent, so a verdict needs such evidence (M19).
#[derive(Clone, Copy, Debug)]
pub(super) enum Evidence {
    /// Nothing does, so the quarantine ends with the process.
    None,
    /// This leader has the same history id, which is settled here.
    History { leader: u64 },
    /// This log has no settled history id, and the leader's log names the id of this directory.
    Directory,
}

impl Core {
    /// The leader of `term`, whose commit index is `commit`, remembers that this node acknowledged `index`. If the log
    /// ends earlier, it has lost entries: it was replaced by an older copy, or the disk lost synced data.
    ///
    /// Unless an acknowledged entry is committed, entries of a later leader may replace it. So for a leader of an
    /// earlier term than this node's, only its commit index counts. While a snapshot is being installed, the log ends
    /// earlier because the snapshot replaces it; the sender of the snapshot was compared before.
    pub fn handle_acknowledged(&mut self, term: u64, index: u64, commit: u64) {
        self.check_acknowledged(Acknowledged { term, index, commit }, Evidence::None);
    }

    /// The admitted hello of `peer`, before any message of its connection. It shows whether the two logs
    /// have diverged, and whether this one has [lost entries](Self::handle_acknowledged).
    #[doc(hidden)]
    pub fn handle_hello(&mut self, peer: u64, hello: &Hello) {
        let knows_directory = hello.receiver_directory_id == self.directory_id;
        if !self.history().is_settled {
            *self.knows_directory.entry(peer).or_insert(true) &= knows_directory;
        }

        self.note_summary(peer, hello);
        if let Some(summary) = &hello.summary
            && !self.is_disputed(peer)
        {
            self.note_commit_of_peer(summary);
        }
        if self.is_disputed(peer) && self.has_majority_without(peer) {
            return; // a leader of the other side has not stepped down yet
        }

        let has_same_history = hello.is_settled && hello.history == self.ids.history();
        let remembered =
            Acknowledged { term: hello.term, index: hello.acknowledged, commit: hello.commit };
        self.check_acknowledged(remembered, self.evidence(peer, has_same_history, knows_directory));
    }

    /// The evidence for a heartbeat of `leader`, which may show a loss that its hello did not know of yet.
    pub(super) fn evidence_of_heartbeat(&self, leader: u64, has_same_history: bool) -> Evidence {
        // A hello may lag a tick behind the acknowledgements. A heartbeat names no directory, so it counts only if
        // every hello of its sender has named this one since the start (M19).
        let knows_directory = self.knows_directory.get(&leader) == Some(&true);
        self.evidence(leader, has_same_history, knows_directory)
    }

    fn evidence(&self, leader: u64, has_same_history: bool, knows_directory: bool) -> Evidence {
        if self.history().is_settled {
            return if has_same_history { Evidence::History { leader } } else { Evidence::None };
        }

        // A leader that a reverted majority or a rescue has left behind knows this directory too.
        let is_left_behind =
            self.has_majority_without(leader) || self.removed_at_start.contains(&leader);
        // Member ids would prove nothing, since the leader of an earlier bootstrap has the same ones (M19). A leader
        // that was only suspended during a revert still passes in a learner, in a voter without a leader, and without
        // check-quorum.
        if knows_directory && !is_left_behind { Evidence::Directory } else { Evidence::None }
    }

    fn check_acknowledged(&mut self, remembered: Acknowledged, evidence: Evidence) {
        if self.installing() {
            return;
        }

        // A leader remembers only the acknowledgements of its own term. So an older copy passes this check if another
        // leader was elected while the member was down (M1).
        let certain = remembered.must_reach(self.raw.raft.term);
        let last_index = self.pipeline.synced_index();
        if self.is_participating() && last_index < certain {
            self.note_lost_entries(certain, last_index, evidence);
        }
    }

    /// Puts the node into quarantine, with a verdict if there is `evidence`.
    pub(super) fn note_lost_entries(
        &mut self,
        acknowledged: u64,
        last_index: u64,
        evidence: Evidence,
    ) {
        let lost = |may_hold_only_copy| DirectoryVerdict::LostEntries {
            acknowledged,
            last_index,
            may_hold_only_copy,
        };
        let verdict = match evidence {
            Evidence::None => None,
            // A repair would take a log that is too short for one that holds nothing of its own (M22).
            Evidence::History { leader } if self.is_disputed(leader) => {
                return self.note_divergence();
            }
            Evidence::History { .. } => Some(lost(false)),
            // No summaries were compared, so a log with which this member has run may have diverged too.
            Evidence::Directory => Some(lost(self.known_directory_ids().contains_key(&self.id()))),
        };
        self.quarantine(Quarantine { commit: acknowledged, last_index, verdict });
    }

    pub(super) fn note_divergence(&mut self) {
        let commit = self.raw.raft.raft_log.committed;
        let (_, last_index) = self.log_bounds();
        let verdict = Some(DirectoryVerdict::Diverged { commit });
        self.quarantine(Quarantine { commit, last_index, verdict });
    }

    fn quarantine(&mut self, quarantine: Quarantine) {
        self.quarantined = Some(quarantine);
        self.events.push_back(Event::Quarantined(quarantine));
    }

    /// Refuses a request with this log's history id that contradicts a committed entry. raft-rs would acknowledge its
    /// own commit index without looking, and answer reads from this member's state.
    ///
    /// Only a leader of this term or a later one that has committed the other entry causes a quarantine. A deposed
    /// leader may hold entries that were replaced.
    pub(super) fn check_divergence(&mut self, request: &Message) -> Result<(), Refused> {
        let raft = &self.raw.raft;
        if request.term < raft.term {
            return Ok(());
        }

        let commit = raft.raft_log.committed;
        let (is_other, is_proof) = match request.get_msg_type() {
            MessageType::MsgAppend if request.index <= commit => {
                let last = request.entries.iter().take_while(|entry| entry.index <= commit).last();
                let (index, term) = last
                    .map_or((request.index, request.log_term), |entry| (entry.index, entry.term));
                (self.contradicts(index, term), index <= request.commit)
            }
            MessageType::MsgSnapshot => {
                let snapshot = request.get_snapshot().get_metadata();
                (self.contradicts(snapshot.index, snapshot.term), true)
            }
            // A read index is that of an entry of the leader's term, and covers all that was committed before the read.
            MessageType::MsgReadIndexResp => {
                let is_behind = request.index < self.commit_at_start
                    && request.entries.iter().any(|entry| self.reads.is_own(&entry.data));
                (is_behind || self.contradicts(request.index, request.term), true)
            }
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
                if request.commit_term > 0 =>
            {
                (self.contradicts(request.commit, request.commit_term), false)
            }
            _ => return Ok(()),
        };

        if !is_other || !self.history().is_settled {
            return Ok(());
        }
        if is_proof {
            self.note_divergence();
        }
        Err(Refused::NotNow("it contradicts a committed entry"))
    }

    /// Whether an entry of `term` at `index` conflicts with this member's committed entries. Terms never decrease, so
    /// the last committed entry decides, and no older one has to be read.
    fn contradicts(&self, index: u64, term: u64) -> bool {
        let log = &self.raw.raft.raft_log;
        if index > log.committed {
            return false;
        }

        let Ok(own) = log.term(log.committed) else { return false };
        if index == log.committed { term != own } else { term > own }
    }
}
