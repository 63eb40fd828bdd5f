//! Answers a comparison of the members' states with this member's fingerprint (O30).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use oarlock_core::Fingerprint;
use oarlock_core::util::hex::Hex;

use crate::driver::inbox::input::Control;
use crate::driver::runtime::JobKind;
use crate::driver::state::NodeState;
use crate::log;

/// Computes the fingerprint of the state at entry `index` in a background job, and passes it to the node to propose.
pub(crate) fn answer(shared: &Arc<NodeState>, index: u64, fingerprint: Fingerprint) {
    if shared.takes_fingerprint.swap(true, Ordering::AcqRel) {
        log::warn!(
            id:% = Hex(shared.id), index;
            "the state at entry {index} is not compared, because the comparison before is not done"
        );
        return;
    }

    let worker = Arc::clone(shared);
    let spawned = shared.spawn(JobKind::Fingerprint, move || compute(&worker, index, fingerprint));
    if let Err(error) = spawned {
        shared.takes_fingerprint.store(false, Ordering::Release);
        log::warn!(id:% = Hex(shared.id), index, error:%; "the state at entry {index} is not compared: {error}");
    }
}

fn compute(shared: &NodeState, index: u64, fingerprint: Fingerprint) {
    let found = std::panic::catch_unwind(std::panic::AssertUnwindSafe(fingerprint));
    shared.takes_fingerprint.store(false, Ordering::Release);

    match found {
        Ok(Some(value)) => shared.inbox.control(Control::Fingerprint { index, value }),
        Ok(None) => {
            log::info!(
                id:% = Hex(shared.id), index;
                "the state at entry {index} is not compared: its fingerprint could not be completed"
            );
        }
        Err(_) => {
            log::error!(
                id:% = Hex(shared.id), index;
                "the state at entry {index} is not compared: the state machine panicked"
            );
        }
    }
}
