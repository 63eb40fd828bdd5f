//! The keys of an answer, read from the history after the command was applied (K8).
//!
//! A command is applied with [`Answer::Unwanted`](crate::Answer::Unwanted). Its reply says which branches were taken
//! and how many changes each operation made, and so at which moment each key of the answer has to be read.

use bytes::Bytes;

use crate::{
    ReadError, Reply, Shared, Store,
    pb::{
        DeleteRangeRequest, DeleteRangeResponse, KeyValue, PutRequest, PutResponse, RangeRequest,
        RangeResponse, TxnRequest, TxnResponse, command::Op, request_op::Request,
        response_op::Response,
    },
    shared::Pinned,
    store::read::{PIECE, Read},
    table::{ReadPoint, Table},
};

/// What the search for the ends of a range costs, in visits of keys.
const SEEK_COST: usize = 16;
/// The memory of one read beside its keys, in bytes.
const READ_OVERHEAD: usize = size_of::<Read>() + size_of::<Response>();

/// Keeps the history that the answer to one command needs, from [`Shared::pin_reply`].
#[derive(Debug)]
pub struct ReplyPin {
    op: Op,
    pinned: Pinned,
}

/// A reply whose keys are not read yet. [`measure`](Self::measure) it, reserve [`bytes`](Self::bytes), call
/// [`step`](Self::step) until it returns true, and [`finish`](Self::finish). Each call takes the store's lock for one
/// piece.
///
/// ```
/// use oarlock_kv::{Answer, Reply, Shared, Store, pb::{PutRequest, command::Op}};
///
/// let store = Shared::new(Store::default(), 64 << 20);
/// let put = |value: &'static str| {
///     Op::Put(PutRequest { key: "k".into(), value: value.into(), prev_kv: true, ..Default::default() })
/// };
/// store.apply(&put("old"), Answer::Unwanted)?;
/// let pin = store.pin_reply(&put("new")).expect("the answer has a key"); // before the command is proposed
/// let mut reply = pin.resume(store.apply(&put("new"), Answer::Unwanted)?);
/// while !reply.measure()? {}
/// assert!(reply.bytes() < 1 << 20); // or wait for memory, or give up
/// while !reply.step()? {}
/// let Reply::Put(answer) = reply.finish() else { unreachable!() };
/// assert_eq!(answer.prev_kv.expect("the key was there").value, "old");
/// # Ok::<(), oarlock_kv::ReadError>(())
/// ```
#[derive(Debug)]
pub struct PendingReply {
    pub(crate) reads: Reads,
    pub(crate) pinned: Pinned,
}

impl Shared {
    /// Keeps the history for the answer to `op`, which is applied later. `None` if the answer to `op` can never contain
    /// keys.
    #[must_use]
    pub fn pin_reply(&self, op: &Op) -> Option<ReplyPin> {
        let oldest = match op {
            Op::Put(put) => put.prev_kv.then_some(i64::MAX),
            Op::DeleteRange(delete) => delete.prev_kv.then_some(i64::MAX),
            Op::Txn(txn) => oldest_read(txn),
            _ => None,
        }?;
        let ((), pinned) = self.pin_store(|store| ((), store.needed_to_read(oldest)));
        Some(ReplyPin { op: op.clone(), pinned })
    }
}

impl Store {
    /// The first revision whose changes a reader of `revision`, or of the latest one if that is lower, has to pin.
    pub(crate) fn needed_to_read(&self, revision: i64) -> i64 {
        (revision.min(self.revision) + 1).max(self.first_change)
    }
}

/// The oldest revision that an answer to `txn` reads, `i64::MAX` for the latest one. `None` if no answer has keys.
pub(crate) fn oldest_read(txn: &TxnRequest) -> Option<i64> {
    let ops = txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref());
    let revisions = ops.filter_map(|op| match op {
        Request::RequestRange(range) if range.revision > 0 => Some(range.revision),
        Request::RequestRange(_) => Some(i64::MAX),
        Request::RequestPut(put) => put.prev_kv.then_some(i64::MAX),
        Request::RequestDeleteRange(delete) => delete.prev_kv.then_some(i64::MAX),
        Request::RequestTxn(txn) => oldest_read(txn),
    });
    revisions.min()
}

impl ReplyPin {
    /// Continues with the command's `reply`.
    #[must_use]
    pub fn resume(self, reply: Reply) -> PendingReply {
        let Self { op, mut pinned } = self;
        let reads = Reads::of(&op, reply);
        // A member that lagged may have installed a snapshot before it applied the command.
        if let Some(oldest) = reads.planned.iter().map(|read| read.moment.revision).min() {
            pinned.renew_if_lost(oldest + 1, reads.reply.revision());
        }
        PendingReply { reads, pinned }
    }
}

impl PendingReply {
    /// The reply without its keys, if the command changed any.
    #[must_use]
    pub fn changed(&self) -> Option<&Reply> {
        Some(&self.reads.reply).filter(|reply| changed_keys(reply))
    }

    /// Measures the next piece. Returns whether [`bytes`](Self::bytes) is final.
    ///
    /// # Errors
    /// [`ReadError::TooSlow`] and [`ReadError::Replaced`]
    pub fn measure(&mut self) -> Result<bool, ReadError> {
        if self.reads.measured == self.reads.planned.len() {
            return Ok(true);
        }
        self.pinned.with_table(|table| self.reads.measure(table))
    }

    /// The memory that the keys measured so far will take, in bytes. It is at least their encoded length.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.reads.bytes.saturating_add(self.reads.measuring.as_ref().map_or(0, Read::memory))
    }

    /// Reads the next piece. Returns whether the reply is complete.
    ///
    /// # Errors
    /// As for [`measure`](Self::measure).
    pub fn step(&mut self) -> Result<bool, ReadError> {
        if self.reads.complete == self.reads.planned.len() {
            return Ok(true);
        }
        self.pinned.with_table(|table| self.reads.step(table))
    }

    /// The reply, once [`step`](Self::step) has said that it is complete; before that, it lacks keys.
    #[must_use]
    pub fn finish(self) -> Reply {
        self.reads.finish()
    }
}

/// The reads that complete a reply.
#[derive(Debug)]
pub(crate) struct Reads {
    /// The reply, with an empty range or key wherever the answer to a read belongs.
    reply: Reply,
    /// The reads, in the order of their answers.
    planned: Vec<Planned>,
    /// How many reads are measured, the one that follows them, and the memory of the former in bytes.
    measured: usize,
    measuring: Option<Read>,
    bytes: usize,
    begun: Vec<Read>,
    /// How many reads are complete.
    complete: usize,
}

#[derive(Debug)]
struct Planned {
    request: RangeRequest,
    moment: ReadPoint,
    /// The revision that the answer names.
    header: i64,
}

impl Planned {
    fn begin(&self, table: &Table, budget: &mut usize) -> Read {
        let cost = if self.request.range_end.is_empty() { 1 } else { SEEK_COST };
        *budget = budget.saturating_sub(cost).max(1);
        Read::new(table, &self.request, self.moment, self.header)
    }
}

/// Advances `read` by at most `budget` keys, and subtracts those that it visited. Returns whether it is complete.
fn advance(read: &mut Read, table: &Table, budget: &mut usize) -> bool {
    let before = read.looked();
    let is_complete = read.step(table, *budget);
    *budget = budget.saturating_sub((read.looked() - before).max(1));
    is_complete
}

impl Reads {
    fn of(op: &Op, mut reply: Reply) -> Self {
        let mut planner = Planner::new(&reply);
        match (op, &mut reply) {
            (Op::Put(request), Reply::Put(response)) => planner.put(request, response),
            (Op::DeleteRange(request), Reply::DeleteRange(response)) => {
                planner.delete(request, response);
            }
            (Op::Txn(request), Reply::Txn(response)) => planner.txn(request, response),
            _ => {}
        }
        Self::new(reply, planner.planned)
    }

    /// The reads of a transaction that only reads, whose `response` has no keys yet.
    pub(crate) fn of_read_only(request: &TxnRequest, mut response: TxnResponse) -> Self {
        let revision = response.header.unwrap_or_default().revision;
        let mut planner = Planner { now: ReadPoint::at(revision), planned: Vec::new() };
        planner.txn(request, &mut response);
        Self::new(Reply::Txn(response), planner.planned)
    }

    fn new(reply: Reply, planned: Vec<Planned>) -> Self {
        let begun = Vec::new();
        Self { reply, planned, measured: 0, measuring: None, bytes: 0, begun, complete: 0 }
    }

    fn measure(&mut self, table: &Table) -> bool {
        let mut budget = PIECE;
        while budget > 0
            && let Some(planned) = self.planned.get(self.measured)
        {
            let read =
                self.measuring.get_or_insert_with(|| planned.begin(table, &mut budget).measuring());
            if !advance(read, table, &mut budget) {
                break;
            }
            self.bytes = self.bytes.saturating_add(READ_OVERHEAD).saturating_add(read.memory());
            self.measured += 1;
            self.measuring = None;
        }
        self.measured == self.planned.len()
    }

    /// Reads one piece. Returns whether all reads are complete.
    pub(crate) fn step(&mut self, table: &Table) -> bool {
        let mut budget = PIECE;
        while budget > 0
            && let Some(planned) = self.planned.get(self.complete)
        {
            if self.begun.len() == self.complete {
                self.begun.push(planned.begin(table, &mut budget));
            }
            if !advance(&mut self.begun[self.complete], table, &mut budget) {
                break;
            }
            self.complete += 1;
        }
        self.complete == self.planned.len()
    }

    pub(crate) fn finish(mut self) -> Reply {
        let mut answers = self.begun.into_iter().map(Read::finish);
        let mut next = || answers.next().unwrap_or_default();
        match &mut self.reply {
            Reply::Put(response) => fill_put(response, &mut next),
            Reply::DeleteRange(response) => fill_delete(response, &mut next),
            Reply::Txn(response) => fill_txn(response, &mut next),
            _ => {}
        }
        self.reply
    }
}

/// Follows the operations of a command, and notes the moment of each read.
struct Planner {
    now: ReadPoint,
    planned: Vec<Planned>,
}

impl Planner {
    /// Begins before the command that gave `reply`.
    fn new(reply: &Reply) -> Self {
        Self {
            now: ReadPoint::at(reply.revision() - i64::from(changed_keys(reply))),
            planned: Vec::new(),
        }
    }

    fn read(&mut self, request: RangeRequest) {
        let moment = if request.revision > 0 { ReadPoint::at(request.revision) } else { self.now };
        let header = self.now.revision + i64::from(self.now.changes > 0);
        self.planned.push(Planned { request, moment, header });
    }

    fn read_previous(&mut self, key: &Bytes, range_end: Bytes) {
        self.read(RangeRequest { key: key.clone(), range_end, ..Default::default() });
    }

    fn put(&mut self, request: &PutRequest, response: &mut PutResponse) {
        if request.prev_kv {
            self.read_previous(&request.key, Bytes::new());
            response.prev_kv = Some(KeyValue::default());
        }
        self.now.changes += 1;
    }

    fn delete(&mut self, request: &DeleteRangeRequest, response: &mut DeleteRangeResponse) {
        if request.prev_kv && response.deleted > 0 {
            self.read_previous(&request.key, request.range_end.clone());
            response.prev_kvs = vec![KeyValue::default()];
        }
        self.now.changes += response.deleted as u32;
    }

    fn txn(&mut self, request: &TxnRequest, response: &mut TxnResponse) {
        let ops = if response.succeeded { &request.success } else { &request.failure };
        for (op, answer) in ops.iter().zip(&mut response.responses) {
            match (&op.request, &mut answer.response) {
                (Some(Request::RequestRange(range)), answer) => {
                    self.read(range.clone());
                    *answer = Some(Response::ResponseRange(RangeResponse::default()));
                }
                (Some(Request::RequestPut(put)), Some(Response::ResponsePut(answer))) => {
                    self.put(put, answer);
                }
                (
                    Some(Request::RequestDeleteRange(delete)),
                    Some(Response::ResponseDeleteRange(answer)),
                ) => self.delete(delete, answer),
                (Some(Request::RequestTxn(txn)), Some(Response::ResponseTxn(answer))) => {
                    self.txn(txn, answer);
                }
                _ => {}
            }
        }
    }
}

fn changed_keys(reply: &Reply) -> bool {
    match reply {
        Reply::Put(_) => true,
        Reply::DeleteRange(response) => response.deleted > 0,
        Reply::Txn(response) => has_changes(response),
        _ => false,
    }
}

fn has_changes(response: &TxnResponse) -> bool {
    response.responses.iter().any(|op| match &op.response {
        Some(Response::ResponsePut(_)) => true,
        Some(Response::ResponseDeleteRange(response)) => response.deleted > 0,
        Some(Response::ResponseTxn(response)) => has_changes(response),
        _ => false,
    })
}

fn fill_put(response: &mut PutResponse, next: &mut impl FnMut() -> RangeResponse) {
    if response.prev_kv.is_some() {
        response.prev_kv = next().kvs.pop();
    }
}

fn fill_delete(response: &mut DeleteRangeResponse, next: &mut impl FnMut() -> RangeResponse) {
    if !response.prev_kvs.is_empty() {
        response.prev_kvs = next().kvs;
    }
}

fn fill_txn(response: &mut TxnResponse, next: &mut impl FnMut() -> RangeResponse) {
    for answer in response.responses.iter_mut().filter_map(|op| op.response.as_mut()) {
        match answer {
            Response::ResponseRange(range) => *range = next(),
            Response::ResponsePut(put) => fill_put(put, next),
            Response::ResponseDeleteRange(delete) => fill_delete(delete, next),
            Response::ResponseTxn(txn) => fill_txn(txn, next),
        }
    }
}
