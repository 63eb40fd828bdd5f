//! Transactions that only read. They need no command, and are answered in pieces, as other reads are.

use crate::{
    Refusal, Store,
    pb::{
        RequestOp, ResponseOp, TxnRequest, TxnResponse, request_op::Request, response_op::Response,
    },
    read::Read,
    table::Table,
    txn::{Path, header_of_txn},
};

/// A transaction that only reads, under way.
#[derive(Debug)]
pub(crate) struct ReadTxn {
    /// The answer, with empty answers to the reads in it.
    response: TxnResponse,
    /// These reads, in the order of their answers.
    reads: Vec<Read>,
    /// How many reads are complete.
    complete: usize,
}

impl ReadTxn {
    /// Compares, and begins the reads of the branches taken.
    pub(crate) fn new(store: &Store, request: &TxnRequest) -> Result<Self, Refusal> {
        if !is_read_only(request) {
            return Err(Refusal::Writes);
        }
        let path = Path::choose(store, request);
        path.check(store, request)?;
        let mut reads = Vec::new();
        let response = begin(store, request, &path, true, &mut reads);
        Ok(Self { response, reads, complete: 0 })
    }

    /// Visits `keys` keys, and at most one read more. Returns whether all reads are complete.
    pub(crate) fn step(&mut self, table: &Table, mut keys: usize) -> bool {
        while let Some(read) = self.reads.get_mut(self.complete).filter(|_| keys > 0) {
            let before = read.looked();
            if !read.step(table, keys) {
                return false;
            }
            keys = keys.saturating_sub((read.looked() - before).max(1)); // an empty read counts too
            self.complete += 1;
        }
        self.complete == self.reads.len()
    }

    /// The earliest revision that is read, if any is.
    pub(crate) fn revision(&self) -> Option<i64> {
        self.reads.iter().map(Read::revision).min()
    }

    /// The answer, once [`ReadTxn::step`] has said that it is complete.
    pub(crate) fn finish(mut self) -> TxnResponse {
        fill(&mut self.response, &mut self.reads.into_iter());
        self.response
    }
}

fn begin(
    store: &Store,
    request: &TxnRequest,
    path: &Path,
    outermost: bool,
    reads: &mut Vec<Read>,
) -> TxnResponse {
    let mut nested = path.nested.iter();
    let mut answer = |op: &RequestOp| match &op.request {
        Some(Request::RequestRange(range)) => {
            let revision = if range.revision > 0 { range.revision } else { store.revision };
            reads.push(Read::new(&store.table, range, revision, store.revision));
            Some(Response::ResponseRange(Default::default()))
        }
        Some(Request::RequestTxn(txn)) => {
            let path = nested.next()?;
            Some(Response::ResponseTxn(begin(store, txn, path, false, reads)))
        }
        _ => None,
    };
    let responses = path.branch(request).iter().map(|op| ResponseOp { response: answer(op) });
    let responses = responses.collect();
    TxnResponse { header: header_of_txn(store, outermost), succeeded: path.succeeded, responses }
}

fn fill(response: &mut TxnResponse, reads: &mut impl Iterator<Item = Read>) {
    for answer in response.responses.iter_mut().filter_map(|op| op.response.as_mut()) {
        match answer {
            Response::ResponseRange(range) => {
                *range = reads.next().map(Read::finish).unwrap_or_default();
            }
            Response::ResponseTxn(txn) => fill(txn, reads),
            _ => {}
        }
    }
}

/// Whether `request` writes nothing, whichever branches it takes: it need not be replicated.
#[must_use]
pub fn is_read_only(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).all(|op| match &op.request {
        Some(Request::RequestRange(_)) | None => true,
        Some(Request::RequestTxn(txn)) => is_read_only(txn),
        Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) => false,
    })
}

impl Store {
    /// Answers a transaction that only reads.
    ///
    /// # Errors
    /// As for the reads in it, and [`Refusal::Writes`] if it is not [read-only](is_read_only).
    pub fn read_txn(&self, request: &TxnRequest) -> Result<TxnResponse, Refusal> {
        let mut txn = ReadTxn::new(self, request)?;
        while !txn.step(&self.table, usize::MAX) {}
        Ok(txn.finish())
    }
}
