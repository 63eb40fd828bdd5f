//! The record of a restore that has begun (O57).
//!
//! A state machine may take a failed read for the end of a snapshot, and commit a part of the state together with the
//! snapshot's index. The node cannot note that afterwards, since its log may be closed by then (O46).

use oarlock_logstore::{LogBatch, LogError, LogStore};

use super::metadata::{restoring, with_restoring};
use super::{Recovered, stored_metadata};
use crate::StartError;

/// Records that the snapshot at `index` is about to be restored. Sync the log before the restore begins.
///
/// # Errors
/// The log could not be read or written.
pub fn begin_restore(store: &mut dyn LogStore, index: u64) -> Result<(), LogError> {
    // An older snapshot stands in for a lost one, of which the data may still hold a part.
    change_record(store, |earlier| earlier.max(index))
}

/// Clears the record after a restore without a failed read, unless it names a snapshot after `index`. That needs no
/// sync, because another restore does no harm.
///
/// If the restore has replaced data that was [not trusted](Recovered::trusted_index), make it durable first. Otherwise
/// a power cut could bring that data back.
///
/// # Errors
/// The log could not be read or written.
pub fn end_restore(store: &mut dyn LogStore, index: u64) -> Result<(), LogError> {
    change_record(store, |recorded| if recorded > index { recorded } else { 0 })
}

fn change_record(store: &mut dyn LogStore, index: impl Fn(u64) -> u64) -> Result<(), LogError> {
    let Some((metadata, record)) = stored_metadata(store)? else { return Ok(()) };
    let earlier = restoring(&record);
    if index(earlier) == earlier {
        return Ok(());
    }

    // Encoded anew, so that the record does not grow with each restore.
    let metadata = Some(metadata.encode_over(&with_restoring(&record, index(earlier))));
    store.append(&LogBatch { metadata, ..LogBatch::default() })
}

impl Recovered {
    /// The index up to which a state machine contains every command, if it reports `applied`. That is 0 if its data may
    /// come from an incomplete restore, so that the snapshot is restored again.
    ///
    /// # Errors
    /// The data may be incomplete, and no snapshot is left to replace it.
    #[doc(hidden)]
    pub fn trusted_index(&self, applied: u64) -> Result<u64, StartError> {
        // The node applies further entries, or writes a head without content, only after a complete restore.
        if applied > self.restoring {
            return Ok(applied);
        }
        if self.snapshot.is_some() && !self.is_bare {
            return Ok(0);
        }
        if applied == self.restoring && applied > self.applied() {
            let reason = format!(
                "the restore of the snapshot of entry {applied} did not finish, and that snapshot is lost: put it \
                 back, or replace this member by one with an empty state machine"
            );
            return Err(StartError::Restore(reason.into()));
        }
        Ok(applied)
    }
}
