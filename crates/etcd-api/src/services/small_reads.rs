//! The reads that [`batch`](crate::batch) answers itself: ranges and read-only transactions of few keys (S2).

use oarlock_grpc::{ConnectionBudget, Reservation};
use oarlock_kv::{
    Reply,
    pb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse, request_op::Request},
};
use prost::Message;

use super::{Api, batched::reserve_small};
use crate::{
    error::Error,
    node::Backend,
    validation::{Caller, MemberState, Rules},
};

/// How many keys a read may visit while other calls wait.
const FEW_KEYS: usize = 100;
/// The memory of a decoded operation or comparison, with the spare capacity of its list, in bytes.
const OPERATION_BYTES: usize = 640;

/// A request that needs no entry in the log.
pub(crate) enum ReadRequest {
    Range(RangeRequest),
    Txn(TxnRequest),
}

pub(crate) enum ReadResponse {
    Range(RangeResponse),
    Txn(TxnResponse),
}

/// A response with its memory. `None` leaves the read to [`Api::read_many`].
type SmallAnswer = Option<(ReadResponse, Option<Reservation>)>;

/// A read that was validated in a batch.
pub(crate) struct ValidatedRead {
    pub(crate) request: ReadRequest,
    pub(crate) caller: Caller,
    /// The generation of the users that have allowed it.
    pub(crate) generation: u64,
}

impl ReadRequest {
    /// Whether the read accepts a stale state.
    pub(crate) fn is_serializable(&self) -> bool {
        match self {
            Self::Range(range) => range.serializable,
            Self::Txn(txn) => crate::validation::is_serializable(txn),
        }
    }

    pub(crate) const fn as_range(&self) -> Option<&RangeRequest> {
        if let Self::Range(range) = self { Some(range) } else { None }
    }

    /// The memory that decoding has added to the message, in bytes.
    pub(crate) fn decoded_bytes(&self) -> usize {
        match self {
            Self::Range(_) => 0,
            Self::Txn(txn) => (txn.compare.len() + txn.operations()) * OPERATION_BYTES,
        }
    }
}

impl<B: Backend> Api<B> {
    /// Looks the keys of reads up together, so that their cache misses overlap.
    pub(crate) fn prefetch<'a>(&self, reads: impl Iterator<Item = &'a RangeRequest>) {
        /// More would keep a command waiting for the lock, and push the first keys out of the caches.
        const MAX_KEYS: usize = 1000;
        let keys = reads.take(MAX_KEYS).map(|read| &read.key[..]);
        self.backend.kv().with(|store| store.prefetch_reads(keys));
    }

    /// Answers a read of few keys from the present state. `None` if there are too many, or if there is no memory for
    /// the answer now.
    ///
    /// # Errors
    /// The error for the client.
    pub(crate) fn read_few(
        &self,
        ValidatedRead { request, caller, generation }: &ValidatedRead,
        budget: &ConnectionBudget,
        state: &MemberState,
    ) -> Result<SmallAnswer, Error> {
        match request {
            ReadRequest::Range(range) => {
                let answer = self.small_range(range, budget, state)?;
                self.validator.authorize_again(*generation, caller, range)?;
                Ok(answer)
            }
            ReadRequest::Txn(txn) => {
                let answer = self.small_txn(txn, budget, state);
                self.validator.authorize_again(*generation, caller, txn)?;
                Ok(answer)
            }
        }
    }

    /// Whether `range` visits at most [`FEW_KEYS`].
    fn visits_few(&self, range: &RangeRequest) -> Result<bool, Error> {
        if range.range_end.is_empty() {
            return Ok(true);
        }
        let is_sorted = range.sort_order != 0 && range.limit > 0;
        if is_sorted {
            return Ok(false);
        }

        let measured = self.backend.kv().with(|store| store.measure(range, FEW_KEYS))?;
        Ok(measured.next.is_none())
    }

    fn small_range(
        &self,
        range: &RangeRequest,
        budget: &ConnectionBudget,
        state: &MemberState,
    ) -> Result<SmallAnswer, Error> {
        if !self.visits_few(range)? {
            return Ok(None);
        }

        // So few keys are gathered faster than they are measured: long values are not copied.
        let reading = self.backend.kv().read(range)?;
        if !reading.is_complete() {
            return Ok(None);
        }

        let mut response = reading.finish();
        let bytes = if response.kvs.is_empty() { 0 } else { response.encoded_len() };
        let Ok(reservation) = reserve_small(budget, bytes) else { return Ok(None) };
        response.header = response.header.map(|header| state.vitals.header(header.revision));
        Ok(Some((ReadResponse::Range(response), reservation)))
    }

    /// Whether `txn` nests nothing, and has few operations, of which only one short read may cover several keys.
    fn is_small(&self, txn: &TxnRequest) -> bool {
        let mut has_range = false;
        for op in txn.success.iter().chain(&txn.failure) {
            let Some(Request::RequestRange(range)) = &op.request else { return false };
            if !range.range_end.is_empty() {
                if has_range || !self.visits_few(range).unwrap_or(false) {
                    return false;
                }
                has_range = true;
            }
        }

        txn.compare.len() + txn.operations() <= FEW_KEYS
            && txn.compare.iter().all(|compare| compare.range_end.is_empty())
    }

    /// Leaves all errors to the worker, which retries a read that has lost its revision.
    fn small_txn(
        &self,
        txn: &TxnRequest,
        budget: &ConnectionBudget,
        state: &MemberState,
    ) -> SmallAnswer {
        if !self.is_small(txn) {
            return None;
        }

        let mut reply = self.backend.kv().compare(txn).ok()?.finish().ok()?;
        let reservation = self.complete_few(&mut reply, budget).ok()?;
        let Reply::Txn(mut response) = reply.finish() else { return None };
        self.counts.reads.add_txn(&response);
        response.header = response.header.map(|header| state.vitals.header(header.revision));
        Some((ReadResponse::Txn(response), reservation))
    }
}
