//! Transactions that only read. They need no command, and compare and read in pieces.

use crate::{
    PendingReply, ReadError, Refusal, Reply, Shared, Store,
    pb::{ResponseOp, TxnRequest, TxnResponse, request_op::Request, response_op::Response},
    shared::{
        Pinned,
        reply::{Reads, oldest_read},
    },
    store::{
        read::{PIECE, Revisions},
        txn::{Comparison, Path, header_of_txn, nested},
    },
    table::Table,
};

/// A transaction that only reads and has not chosen its branches yet, from [`Shared::compare`]. Call
/// [`step`](Self::step) until it returns true, and then [`finish`](Self::finish).
#[derive(Debug)]
pub struct Comparing<'a> {
    comparisons: Comparisons<'a>,
    pinned: Pinned,
}

impl Shared {
    /// Begins a transaction that only reads, for callers that have something else to do between its pieces. All pieces
    /// show the state at the time of the call.
    ///
    /// # Errors
    /// [`Refusal::Writes`] if it is not [read-only](is_read_only).
    pub fn compare<'a>(&self, request: &'a TxnRequest) -> Result<Comparing<'a>, Refusal> {
        check_read_only(request)?;
        let oldest = oldest_read(request).unwrap_or(i64::MAX);
        let store = self.0.store.read();
        let pinned = self.pin(store.needed_to_read(oldest));
        Ok(Comparing { comparisons: Comparisons::new(&store, request), pinned })
    }

    /// Answers a transaction that only reads, as [`Store::read_txn`] does, in pieces that all show one moment.
    ///
    /// # Errors
    /// [`ReadError`]
    pub fn read_txn(&self, request: &TxnRequest) -> Result<TxnResponse, ReadError> {
        let mut reply = self.compare(request)?.finish()?;
        while !reply.step()? {}
        Ok(response(reply.finish()))
    }
}

impl Comparing<'_> {
    /// Compares the next keys. Returns whether all branches are chosen.
    ///
    /// # Errors
    /// [`ReadError::TooSlow`] and [`ReadError::Replaced`]
    pub fn step(&mut self) -> Result<bool, ReadError> {
        if self.comparisons.open.is_empty() {
            return Ok(true);
        }
        self.pinned.with_table(|table| self.comparisons.step(table))
    }

    /// Compares the remaining keys. The result is a [`Reply::Txn`].
    ///
    /// # Errors
    /// As for [`step`](Self::step), and the refusal of a read in a branch that was chosen.
    pub fn finish(mut self) -> Result<PendingReply, ReadError> {
        while !self.step()? {}
        Ok(PendingReply { reads: self.comparisons.finish()?, pinned: self.pinned })
    }
}

impl Store {
    /// Answers a transaction that only reads.
    ///
    /// # Errors
    /// As for the reads in it, and [`Refusal::Writes`] if it is not [read-only](is_read_only).
    pub fn read_txn(&self, request: &TxnRequest) -> Result<TxnResponse, Refusal> {
        check_read_only(request)?;
        let mut comparisons = Comparisons::new(self, request);
        while !comparisons.step(&self.table) {}
        let mut reads = comparisons.finish()?;
        while !reads.step(&self.table) {}
        Ok(response(reads.finish()))
    }
}

fn response(reply: Reply) -> TxnResponse {
    if let Reply::Txn(response) = reply { response } else { TxnResponse::default() }
}

/// The comparisons of a transaction, and of those that are nested in the branches that it takes.
#[derive(Debug)]
struct Comparisons<'a> {
    request: &'a TxnRequest,
    revisions: Revisions,
    /// The transactions without an outcome, the next one last.
    open: Vec<&'a TxnRequest>,
    /// How many comparisons of the next one hold, and the comparison after them.
    holding: usize,
    comparison: Option<Comparison<'a>>,
    /// The outcomes so far, each before those that are nested in it.
    outcomes: Vec<bool>,
}

impl<'a> Comparisons<'a> {
    fn new(store: &Store, request: &'a TxnRequest) -> Self {
        Self {
            request,
            revisions: store.revisions(),
            open: vec![request],
            holding: 0,
            comparison: None,
            outcomes: Vec::new(),
        }
    }

    /// Compares one piece. Returns whether all outcomes are known.
    fn step(&mut self, table: &Table) -> bool {
        let mut budget = PIECE;
        while budget > 0
            && let Some(&txn) = self.open.last()
        {
            let mut holds = true;
            if let Some(compare) = txn.compare.get(self.holding) {
                let comparison =
                    self.comparison.get_or_insert_with(|| Comparison::new(compare, self.revisions));
                let Some(outcome) = comparison.step(table, &mut budget) else { break };
                holds = outcome;
                self.holding += 1;
                self.comparison = None;
            }

            if !holds || self.holding == txn.compare.len() {
                let branch = if holds { &txn.success } else { &txn.failure };
                self.open.pop();
                self.open.extend(branch.iter().rev().filter_map(nested));
                self.outcomes.push(holds);
                self.holding = 0;
            }
            budget = budget.saturating_sub(1);
        }
        self.open.is_empty()
    }

    fn finish(self) -> Result<Reads, Refusal> {
        let mut outcomes = self.outcomes.into_iter();
        let path = Path::choose(self.request, &mut |_| outcomes.next().unwrap_or_default());
        path.check(self.request, self.revisions, &|_| Err(Refusal::Writes))?;
        let response = without_keys(self.request, &path, self.revisions, true);
        Ok(Reads::of_read_only(self.request, response))
    }
}

/// The answer to `request` without the answers to its ranges.
fn without_keys(request: &TxnRequest, path: &Path, at: Revisions, outermost: bool) -> TxnResponse {
    let mut paths = path.nested.iter();
    let mut responses = Vec::with_capacity(path.branch(request).len());
    for op in path.branch(request) {
        let answer = nested(op).and_then(|txn| Some(without_keys(txn, paths.next()?, at, false)));
        responses.push(ResponseOp { response: answer.map(Response::ResponseTxn) });
    }
    TxnResponse { header: header_of_txn(at, outermost), succeeded: path.succeeded, responses }
}

fn check_read_only(request: &TxnRequest) -> Result<(), Refusal> {
    if is_read_only(request) { Ok(()) } else { Err(Refusal::Writes) }
}

/// Whether `request` writes nothing, whichever branches it takes. Such a transaction need not be replicated.
#[must_use]
pub fn is_read_only(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).all(|op| match &op.request {
        Some(Request::RequestRange(_)) | None => true,
        Some(Request::RequestTxn(txn)) => is_read_only(txn),
        Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) => false,
    })
}
