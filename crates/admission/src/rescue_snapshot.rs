//! A rescue that also changes the state, which no entry of the present levels could do.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use oarlock_core::bootstrap::{BootError, PreparedRescue, Recovered, Standalone, inspect};
use oarlock_core::driver::snapshot::write_snapshot;
use oarlock_core::raft::eraftpb::Entry;
use oarlock_core::{ApplyError, NodeError, StateMachine};
use oarlock_logstore::{LogError, LogReader, LogStore, SnapshotStore};
use oarlock_membership::UncommittedTail;

use crate::replay::{ReplayError, replay_recovered};

/// Rescues the member, even if that was done before. It replays the log into the empty `state`, lets `change` alter
/// that, and replaces the whole log by a snapshot of it. So a member that joins later gets the changed state.
///
/// One batch of the log has the rescue and the snapshot's mark. A crash leaves both or neither.
///
/// # Errors
/// [`ReplayError`]. The member is not rescued, unless the log has failed after its write.
pub fn rescue_into_snapshot<S: StateMachine>(
    store: &mut dyn LogStore,
    snapshots: &dyn SnapshotStore,
    options: Standalone,
    state: S,
    change: impl FnOnce(&mut S) -> Result<(), ApplyError>,
) -> Result<Recovered, ReplayError> {
    // An entry of its own gives the snapshot an id that no stored one has.
    let rescue = PreparedRescue::new(store, snapshots, options, true)?;
    let reader: Arc<dyn LogReader> =
        Arc::new(RescuedLog { stored: store.reader(), appended: rescue.entries.clone() });
    let (mut replayed, head) =
        replay_recovered(&rescue.recovered, &reader, snapshots, state, UncommittedTail::Keep)?;

    let index = head.mark.index;
    let view = change(&mut replayed.state).and_then(|()| replayed.state.snapshot());
    let mut view = view.map_err(|source| NodeError::Apply { index, source })?;
    let is_urgent = AtomicBool::new(true); // no sync of the log runs beside it
    write_snapshot(replayed.id, snapshots, &head, Some(&mut view), &Arc::default(), &is_urgent)
        .map_err(BootError::from)?;

    rescue.write(store, Some(head.mark))?;
    store.release(index + 1).map_err(BootError::from)?;

    let mut recovered = inspect(store, snapshots)?;
    recovered.set_rescued(rescue.recovered.rescued.clone());
    Ok(recovered)
}

/// The log as it would be with the entries of the rescue, of which there is at least one.
struct RescuedLog {
    stored: Arc<dyn LogReader>,
    appended: Vec<Entry>,
}

impl RescuedLog {
    fn first_appended(&self) -> u64 {
        self.appended[0].index
    }
}

impl LogReader for RescuedLog {
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, LogError> {
        if low < self.first_appended() {
            return self.stored.entries(low, high.min(self.first_appended()), max_bytes);
        }
        Ok(self
            .appended
            .iter()
            .filter(|entry| (low..high).contains(&entry.index))
            .cloned()
            .collect())
    }

    fn term(&self, index: u64) -> Result<u64, LogError> {
        let appended = self.appended.iter().find(|entry| entry.index == index);
        appended.map_or_else(|| self.stored.term(index), |entry| Ok(entry.term))
    }

    fn first_index(&self) -> u64 {
        self.stored.first_index()
    }

    fn last_index(&self) -> u64 {
        self.first_appended() + self.appended.len() as u64 - 1
    }
}
