//! Checks that a service's replay builds the state that the member had before its start (V14).
//!
//! Comparisons cannot show that: members that all restart with a changed program replay alike. But the log holds the
//! fingerprints with which this member has answered, however it has ended since.

use oarlock_core::ApplyError;
use oarlock_core::bootstrap::Recovered;
use oarlock_core::driver::{Fingerprints, Hashes};
use oarlock_core::util::hex::Hex;
use oarlock_logstore::LogReader;
use oarlock_membership::Cluster;
use oarlock_wire::{ComparisonStep, Payload, is_command};
use raft::eraftpb::EntryType;

use super::comparison::ORDER;
use crate::driver::state::NodeState;
use crate::driver::state::service::{Authority, Hashing, ServiceState};
use crate::log;

/// Bytes of the log that are read at a time.
const CHUNK_BYTES: u64 = 4 << 20;

/// A comparison that the replay will pass, and that this member has answered.
#[derive(Debug)]
pub(crate) struct ReplayCheck {
    pub(super) index: u64,
    /// The answers of all members.
    answers: Vec<(u64, Hashes)>,
    /// The members at that entry, once the replay has reached it.
    pub(super) cluster: Cluster,
}

impl ReplayCheck {
    /// Finds the last comparison after the snapshot that this member has answered. The answer need not be committed,
    /// since a member answers only a comparison that it has applied.
    pub(crate) fn find(
        log: &dyn LogReader,
        recovered: &Recovered,
        state: &dyn ServiceState,
    ) -> Option<Self> {
        let mut answers = Vec::new();
        let mut next = recovered.applied() + 1;
        while next <= recovered.last_index {
            // The replay itself reports a log that cannot be read.
            let entries = log.entries(next, recovered.last_index + 1, CHUNK_BYTES).ok()?;
            next = entries.last()?.index + 1;

            for entry in entries {
                if entry.get_entry_type() == EntryType::EntryNormal
                    && !is_command(&entry)
                    && let Ok(Payload::Comparison { id, step }) = Payload::from_entry(entry)
                    && let ComparisonStep::Answer { index, fingerprint, unordered, .. } = step
                {
                    answers.push((index, (id.origin, Hashes { ordered: fingerprint, unordered })));
                }
            }
        }

        // An answer can be overtaken by a later one.
        let own = answers.iter().filter(|(_, (member, _))| *member == recovered.id);
        let index =
            own.map(|(index, _)| *index).max().filter(|index| *index > recovered.applied())?;
        if index <= recovered.hard_state.commit {
            state.expect_replay_check(index);
        }

        let answers = answers.into_iter().filter(|(at, _)| *at == index).map(|(_, answer)| answer);
        Some(Self { index, answers: answers.collect(), cluster: Cluster::new(0) })
    }

    /// The comparison, in which `first` counts before the answer of the same member.
    fn comparison(&self, first: Option<(u64, Hashes)>) -> Fingerprints {
        let mut comparison = Fingerprints::default();
        comparison.begin(self.index, 0, &self.cluster);
        for (member, hashes) in first.iter().chain(&self.answers) {
            comparison.add(self.index, *member, *hashes);
        }
        comparison
    }

    /// Compares the replayed state with the earlier one. A mismatch that proves nothing is only reported.
    pub(super) fn judge(&self, shared: &NodeState, hashing: Hashing) -> Result<(), ApplyError> {
        let id = Hex(shared.id);
        let index = self.index;
        let (Some(service), Some(state)) = (&shared.service, shared.service_state()) else {
            return Ok(());
        };
        let (Some(before), Some(replayed)) = (self.comparison(None).of(shared.id), hashing())
        else {
            return Ok(());
        };

        // The earlier hash of a member that is known to differ counts for nothing.
        let mended = state.differs().then_some((shared.id, replayed));
        let agrees = self.comparison(mended).is_of_majority(replayed);
        if agrees == Some(false) {
            // The member may have ended before it had tested its hash.
            service.judge(index, Authority::Majority, false);
        }
        if replayed.ordered == before.ordered {
            return Ok(());
        }

        if replayed.unordered == before.unordered {
            log::error!(
                id:%, index;
                "the replay of the log has built a state at entry {index} that differs from the earlier one {ORDER}"
            );
        } else if agrees == Some(true) {
            log::warn!(id:%, index; "the replay of the log has given this member the state of the majority");
        } else if let Some(hash) = before.unordered.and(replayed.unordered)
            && state.steadiness_test()(hash)
        {
            return state.replay_differs(index);
        } else {
            log::error!(
                id:%, index;
                "the replay of the log may have built another state at entry {index} than this member had there before \
                 its start. Its hashes cannot prove that: they also differ if the order of a hash map or set shows in \
                 a list or a text. If `apply`, the initial state or the state's type has changed without a new \
                 version, start the earlier program again before a snapshot stores this state. Otherwise make sure \
                 that `apply` is deterministic, and check the state against a backup"
            );
        }
        Ok(())
    }
}
