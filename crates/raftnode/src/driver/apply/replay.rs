//! Checks that a service's replay builds the state that the member had before its start (O30).
//!
//! Comparisons cannot show that: members that all restart with a changed program replay alike. But the log holds the
//! fingerprints with which this member has answered, however it has ended since.

use oarlock_core::Fingerprint;
use oarlock_core::bootstrap::Recovered;
use oarlock_core::util::hex::Hex;
use oarlock_logstore::LogReader;
use oarlock_wire::{ComparisonStep, Payload, is_command};
use raft::eraftpb::EntryType;

use crate::driver::runtime::JobKind;
use crate::driver::state::NodeState;
use crate::log;

/// Bytes of the log that are read at a time.
const CHUNK_BYTES: u64 = 4 << 20;

/// A comparison that the replay will pass, and this member's answer to it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplayCheck {
    pub(super) index: u64,
    pub(super) fingerprint: u64,
}

impl ReplayCheck {
    /// Finds the last comparison after the snapshot that this member has answered. The answer need not be committed,
    /// since a member answers only a comparison that it has applied.
    pub(crate) fn find(log: &dyn LogReader, recovered: &Recovered) -> Option<Self> {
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
                    && let ComparisonStep::Answer { index, fingerprint } = step
                    && id.origin == recovered.id
                {
                    answers.push(Self { index, fingerprint });
                }
            }
        }

        // An answer can be overtaken by a later one.
        answers.into_iter().max_by_key(|answer| answer.index)
    }
}

/// Computes the fingerprint of the replayed state at entry `index` in a background job, and reports a mismatch.
pub(super) fn check(shared: &NodeState, index: u64, replayed: Fingerprint, before_start: u64) {
    let id = shared.id;
    let compare = move || {
        if replayed().is_some_and(|replayed| replayed != before_start) {
            log::error!(
                id:% = Hex(id), index;
                "the replay of the log has built another state at entry {index} than this member had there before its \
                 start, so answered commands may have lost or changed their effect. Either `apply`, the initial state \
                 or the state's type has changed without a new version, or `apply` is not deterministic, or depends \
                 on something that a snapshot does not keep. If the program has changed, start the earlier one again \
                 before a snapshot stores this state, and make the change in a new version that keeps the old rule for \
                 old commands. Otherwise correct the program, and check the state against a backup. The check uses \
                 the member's last hash, whichever program took it. So the earlier program may log this too, until it \
                 has taken a hash, and a restart without this error proves nothing"
            );
        }
    };

    if let Err(error) = shared.spawn(JobKind::Fingerprint, compare) {
        log::warn!(id:% = Hex(id), index, error:%; "the state at entry {index} is not compared: {error}");
    }
}
