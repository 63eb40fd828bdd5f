//! The transfers that this member receives.

use std::sync::Arc;

use parking_lot::Mutex;

use super::transfer::{Abort, Transfer};
use crate::tcp::TcpOptions;

/// The transfers whose handler runs, and the newest one, whose sender may still ask for a lost answer.
#[derive(Default)]
pub(in crate::tcp) struct IncomingSnapshots(Mutex<Vec<Arc<Transfer>>>);

impl IncomingSnapshots {
    /// Adds a transfer, and ends the grace time of all others: a handler that stores one snapshot at a time must not
    /// keep a new leader waiting for the former one (C5). With concurrent snapshots, that concerns only the same
    /// sender's.
    ///
    /// Returns the unfinished transfers of the same sender, or `None` if too many handlers are running.
    pub(in crate::tcp) fn begin(
        &self,
        new: &Arc<Transfer>,
        options: &TcpOptions,
    ) -> Option<Vec<Arc<Transfer>>> {
        let mut transfers = self.0.lock();
        let is_rival = |old: &Transfer| !options.concurrent_snapshots || old.from == new.from;
        transfers.retain(|transfer| !(is_rival(transfer) && transfer.is_finished()));
        for transfer in transfers.iter().filter(|old| is_rival(old)) {
            transfer.supersede();
        }

        if transfers.len() >= options.max_admitted {
            return None;
        }
        let earlier = transfers.iter().filter(|old| old.from == new.from).cloned().collect();
        transfers.push(Arc::clone(new));
        Some(earlier)
    }

    /// The transfer that an admitted peer continues on a new connection.
    pub(in crate::tcp) fn resume(&self, from: u64, transfer_id: u64) -> Option<Arc<Transfer>> {
        let newest = self.0.lock().iter().rfind(|newest| newest.from == from).cloned()?;
        let is_same = newest.start.transfer_id == transfer_id;
        if !is_same {
            return None;
        }
        newest.resume().then_some(newest)
    }

    /// Ends the transfers of the senders that `is_affected` selects.
    pub(in crate::tcp) fn cancel(&self, is_affected: impl Fn(u64) -> bool) {
        for transfer in self.0.lock().iter().filter(|transfer| is_affected(transfer.from)) {
            transfer.abort(Abort::Cancelled);
        }
    }
}
