//! Answers a comparison of the members' states with this member's fingerprint (O30).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use oarlock_core::driver::Hashes;
use oarlock_core::util::hex::Hex;

use crate::driver::inbox::input::Control;
use crate::driver::runtime::JobKind;
use crate::driver::state::NodeState;
use crate::driver::state::service::Hashing;
use crate::log;

/// Computes the fingerprint of the state at entry `index` in a background job, and passes it to the node to propose.
pub(crate) fn answer(shared: &Arc<NodeState>, index: u64, hashing: Hashing) {
    if shared.takes_fingerprint.swap(true, Ordering::AcqRel) {
        log::warn!(
            id:% = Hex(shared.id), index;
            "the state at entry {index} is not compared, because the comparison before is not done"
        );
        shared.service.iter().for_each(|service| service.note_missed_comparison());
        return;
    }

    let worker = Arc::clone(shared);
    let test = shared.service.as_ref().and_then(|service| service.begin_test(index));
    let spawned = shared.spawn(JobKind::Fingerprint, move || {
        let unordered = compute(&worker, index, hashing).and_then(|hashes| hashes.unordered);
        let is_steady = test.zip(unordered).is_some_and(|(test, hash)| {
            catch_unwind(AssertUnwindSafe(|| test(hash))).unwrap_or(false)
        });
        end_test(&worker, index, is_steady);
    });
    if let Err(error) = spawned {
        end_test(shared, index, false);
        shared.takes_fingerprint.store(false, Ordering::Release);
        log::warn!(id:% = Hex(shared.id), index, error:%; "the state at entry {index} is not compared: {error}");
    }
}

fn end_test(shared: &NodeState, index: u64, is_steady: bool) {
    if let Some(service) = &shared.service {
        service.end_test(index, is_steady);
    }
}

fn compute(shared: &NodeState, index: u64, hashing: Hashing) -> Option<Hashes> {
    let found = catch_unwind(AssertUnwindSafe(hashing));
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

    let hashes = found.ok().flatten();
    if let (None, Some(service)) = (hashes, &shared.service) {
        service.settle_hash(index);
    }
    hashes
}
