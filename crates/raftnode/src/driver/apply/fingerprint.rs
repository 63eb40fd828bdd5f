//! Answers a comparison of the members' states with this member's fingerprint (O30).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use oarlock_core::Fingerprint;
use oarlock_core::driver::after;
use oarlock_core::util::hex::Hex;
use oarlock_wire::{ComparisonStep, Forward, ForwardKind, Payload};

use crate::driver::inbox::input::Data;
use crate::driver::requests::framer::Proposal;
use crate::driver::state::NodeState;

/// How often a fingerprint is proposed until it is in the log. After that, the next comparison has to do.
const TRIES: u32 = 5;

/// A proposal of a step.
pub(crate) fn step(shared: &NodeState, step: ComparisonStep) -> Forward {
    let id = shared.next_id();
    let data = Payload::Comparison { id, step }.encode();
    Forward { id, kind: ForwardKind::Normal, data, term: 0 }
}

/// Computes the fingerprint that was taken at the entry `index`, and proposes it, on a thread of its own.
pub(crate) fn answer(shared: &Arc<NodeState>, index: u64, fingerprint: Fingerprint) {
    if shared.takes_fingerprint.swap(true, Ordering::AcqRel) {
        log::warn!(
            id:% = Hex(shared.id), index;
            "the state at entry {index} is not compared, because the comparison before is not done"
        );
        return;
    }
    let worker = Arc::clone(shared);
    let spawned = thread::Builder::new().name("oarlock-compare".into()).spawn(move || {
        let found = std::panic::catch_unwind(std::panic::AssertUnwindSafe(fingerprint));
        worker.takes_fingerprint.store(false, Ordering::Release);
        match found {
            Ok(Some(fingerprint)) => propose(&worker, index, fingerprint),
            Ok(None) => {
                log::info!(
                    id:% = Hex(worker.id), index;
                    "the state at entry {index} is not compared: its fingerprint could not be completed"
                );
            }
            Err(_) => {
                log::error!(
                    id:% = Hex(worker.id), index;
                    "the state at entry {index} is not compared: the state machine panicked"
                );
            }
        }
    });
    if let Err(error) = spawned {
        shared.takes_fingerprint.store(false, Ordering::Release);
        log::warn!(id:% = Hex(shared.id), index, error:%; "the state at entry {index} is not compared: {error}");
    }
}

/// Proposes this member's fingerprint until the log holds it, unless the next comparison begins before.
fn propose(shared: &NodeState, index: u64, fingerprint: u64) {
    let timeout: Duration = shared.config.effective_request_timeout();
    for _ in 0..TRIES {
        let forward = step(shared, ComparisonStep::Answer { index, fingerprint });
        let proposal = Proposal::Framed(forward);
        // If the inbox is full, the next attempt follows.
        let _ = shared.inbox.data(Data::Propose { proposal, deadline: after(timeout) });
        let is_over = shared.wait(Some(timeout), |published| {
            let known = &published.comparison;
            let is_over = known.index != index || known.answered.contains(&shared.id);
            (is_over || published.end.is_some()).then_some(())
        });
        if is_over.is_some() {
            return;
        }
    }
}
