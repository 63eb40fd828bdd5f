//! Writes: puts, deletes and transactions, each at one new revision or without any effect.

use std::cmp::Ordering;

use crate::{
    Answer, Level, Refusal, Store,
    pb::{
        Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
        RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
        response_op::Response,
    },
    span::Span,
    store::read::{Read, Revisions},
    table::{
        Change, KeyLookup, ReadPoint, Table,
        version::{Value, Version},
    },
};

/// One command that is being applied. All its changes get the store's next revision.
///
/// Each method refuses before it changes anything. No reader sees a partial command, because the store is borrowed
/// mutably.
pub(crate) struct Write<'a> {
    store: &'a mut Store,
    answer: Answer,
    /// The revision before the command.
    base: i64,
    changes: u32,
}

impl<'a> Write<'a> {
    pub(crate) fn new(store: &'a mut Store, answer: Answer) -> Self {
        let base = store.revision;
        Self { store, answer, base, changes: 0 }
    }

    pub(crate) fn put(&mut self, request: &PutRequest) -> Result<PutResponse, Refusal> {
        check_put(self.store, request)?;
        Ok(self.do_put(request))
    }

    pub(crate) fn delete_range(&mut self, request: &DeleteRangeRequest) -> DeleteRangeResponse {
        let table = &self.store.table;
        let shown = self.answer == Answer::Wanted && request.prev_kv;

        let (mut at, end) = table.positions(&Span::new(&request.key, &request.range_end));
        let mut to_delete = Vec::new();
        let mut prev_kvs = Vec::new();
        let mut bytes = 0;
        while let Some(id) = table.order.get(at).filter(|_| at < end) {
            if let Some(version) = table.at(id, i64::MAX) {
                let name = table.keys[id].name.clone();
                let short = table.short_values(bytes);
                if shown {
                    prev_kvs.push(version.to_key_value_with(name.to_bytes(), short));
                }
                bytes += version.value.len() as u64;
                to_delete.push(name);
            }
            at = table.order.after_deleted(at, end, i64::MAX);
        }

        for name in to_delete.iter() {
            self.delete(name);
        }
        DeleteRangeResponse { header: self.header(), deleted: to_delete.len() as i64, prev_kvs }
    }

    /// Ends a lease, and deletes its keys in their order.
    pub(crate) fn revoke(&mut self, id: i64) -> Result<i64, Refusal> {
        if !self.store.leases.contains(id) {
            return Err(Refusal::LeaseNotFound);
        }
        for name in self.store.lease_keys(id).iter() {
            self.delete(name);
        }
        self.store.leases.end(id);
        self.store.lease_access.ended(id);
        Ok(self.store.revision)
    }

    /// Compares first, in nested transactions too, all against the state before the command; then checks the operations
    /// on the path taken; then does them in order. As in etcd, an operation that cannot be done refuses the whole
    /// transaction.
    pub(crate) fn txn(&mut self, request: &TxnRequest) -> Result<TxnResponse, Refusal> {
        let store = &*self.store;
        let revisions = store.revisions();
        let path = Path::choose(request, &mut |txn| {
            txn.compare.iter().all(|compare| comparison_holds(&store.table, compare, revisions))
        });
        path.check(request, revisions, &|put| check_put(store, put))?;
        Ok(self.do_txn(request, &path, true))
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.store.revision, ..Default::default() })
    }

    fn do_put(&mut self, request: &PutRequest) -> PutResponse {
        let lookup = self.store.table.find(&request.key);
        let held = self.store.table.live(lookup);
        let shown = held.filter(|_| self.answer == Answer::Wanted && request.prev_kv);
        let prev_kv = shown.map(|held| held.to_key_value(request.key.clone()));

        let kept = held.filter(|_| request.ignore_value).map(|held| held.value.share());
        // The store copies the request's value, which may be a slice that would keep a whole segment in memory.
        let value = kept.as_ref().map_or(Value::from(&request.value[..]), Value::whole);
        let from = held.map_or(0, |held| held.lease);
        let lease = if request.ignore_lease { from } else { request.lease };

        self.change(lookup, &request.key, Change::Put(value, lease), from, lease);
        PutResponse { header: self.header(), prev_kv }
    }

    fn delete(&mut self, name: &[u8]) {
        let lookup = self.store.table.find(name);
        let from = self.store.table.live(lookup).map_or(0, |held| held.lease);
        self.change(lookup, name, Change::Delete, from, 0);
    }

    fn change(&mut self, lookup: KeyLookup, name: &[u8], change: Change<'_>, from: i64, to: i64) {
        let revision = self.base + 1;
        let key = self.store.table.change(lookup, name, revision, self.changes, change);
        if let Some(key) = key {
            self.store.leases.attach(key, from, to);
            if to != 0 && to != from {
                self.store.lease_access.attached(&self.store.users, to, key, name);
            }
            self.changes += 1;
            self.store.revision = revision;
        }
    }

    fn do_txn(&mut self, request: &TxnRequest, path: &Path, outermost: bool) -> TxnResponse {
        let mut nested = path.nested.iter();
        let mut responses = Vec::new();
        for op in path.branch(request) {
            let response = match &op.request {
                Some(Request::RequestRange(_)) if self.answer == Answer::Unwanted => None,
                Some(Request::RequestRange(range)) => Some(read_within(self.store, range)),
                Some(Request::RequestPut(put)) => Some(Response::ResponsePut(self.do_put(put))),
                Some(Request::RequestDeleteRange(delete)) => {
                    Some(Response::ResponseDeleteRange(self.delete_range(delete)))
                }
                Some(Request::RequestTxn(txn)) => {
                    nested.next().map(|path| Response::ResponseTxn(self.do_txn(txn, path, false)))
                }
                None => None,
            };
            responses.push(ResponseOp { response });
        }

        let header = header_of_txn(self.store.revisions(), outermost);
        TxnResponse { header, succeeded: path.succeeded, responses }
    }
}

/// Whether `compare` holds for every key of its range, found out in one piece.
fn comparison_holds(table: &Table, compare: &Compare, at: Revisions) -> bool {
    let mut budget = usize::MAX;
    Comparison::new(compare, at).step(table, &mut budget) == Some(true)
}

/// A read within a transaction. It sees the transaction's earlier writes, unless it names a revision.
fn read_within(store: &Store, request: &RangeRequest) -> Response {
    let revision = if request.revision > 0 { request.revision } else { store.revision };
    let read = Read::new(&store.table, request, ReadPoint::at(revision), store.revision);
    Response::ResponseRange(read.run(&store.table))
}

/// As in etcd, the header of a nested transaction is empty. Only `Level::NoHistory` fills it in.
pub(crate) fn header_of_txn(at: Revisions, outermost: bool) -> Option<ResponseHeader> {
    let revision = if outermost || at.level == Level::NoHistory { at.latest } else { 0 };
    Some(ResponseHeader { revision, ..Default::default() })
}

/// Which branch a transaction takes, and which ones the transactions nested in that branch take, in order.
#[derive(Debug)]
pub(crate) struct Path {
    pub(crate) succeeded: bool,
    pub(crate) nested: Vec<Self>,
}

impl Path {
    /// Asks `succeeds` about each transaction on the path, before those that are nested in it.
    pub(crate) fn choose<'r>(
        request: &'r TxnRequest,
        succeeds: &mut impl FnMut(&'r TxnRequest) -> bool,
    ) -> Self {
        let mut path = Self { succeeded: succeeds(request), nested: Vec::new() };
        let nested = path.branch(request).iter().filter_map(nested);
        path.nested = nested.map(|txn| Self::choose(txn, succeeds)).collect();
        path
    }

    pub(crate) fn branch<'r>(&self, request: &'r TxnRequest) -> &'r [RequestOp] {
        if self.succeeded { &request.success } else { &request.failure }
    }

    /// Checks every operation on the path, and returns the first refusal. At `Level::NoHistory`, nested
    /// transactions are checked last.
    pub(crate) fn check(
        &self,
        request: &TxnRequest,
        at: Revisions,
        check_put: &impl Fn(&PutRequest) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let nested_last = at.level == Level::NoHistory;
        let mut paths = self.nested.iter();
        for op in self.branch(request) {
            match &op.request {
                Some(Request::RequestRange(range)) => match range.revision {
                    0 => {}
                    ..0 if at.level == Level::NoHistory => {} // this level reads the latest
                    revision => at.check(revision)?,
                },
                Some(Request::RequestPut(put)) => check_put(put)?,
                Some(Request::RequestTxn(txn)) if !nested_last => {
                    if let Some(path) = paths.next() {
                        path.check(txn, at, check_put)?;
                    }
                }
                _ => {}
            }
        }

        if nested_last {
            for (txn, path) in self.branch(request).iter().filter_map(nested).zip(paths) {
                path.check(txn, at, check_put)?;
            }
        }
        Ok(())
    }
}

pub(crate) fn nested(op: &RequestOp) -> Option<&TxnRequest> {
    match &op.request {
        Some(Request::RequestTxn(txn)) => Some(txn),
        _ => None,
    }
}

/// Checks that the lease exists, and that the key exists if its value or lease is to be kept.
fn check_put(store: &Store, request: &PutRequest) -> Result<(), Refusal> {
    let keeps = request.ignore_value || request.ignore_lease;
    if request.lease != 0 && !store.leases.contains(request.lease) {
        Err(Refusal::LeaseNotFound)
    } else if keeps && store.table.live(store.table.find(&request.key)).is_none() {
        Err(Refusal::KeyNotFound)
    } else {
        Ok(())
    }
}

/// Finds out whether a comparison holds for every key of its range. A range without keys is compared as one key with
/// nothing but zeros; on values it never holds, since an absent value is not an empty one.
#[derive(Debug)]
pub(crate) struct Comparison<'a> {
    compare: &'a Compare,
    at: Revisions,
    /// The keys that are not compared yet.
    rest: Span,
    is_empty: bool,
}

impl<'a> Comparison<'a> {
    pub(crate) fn new(compare: &'a Compare, at: Revisions) -> Self {
        Self { compare, at, rest: Span::new(&compare.key, &compare.range_end), is_empty: true }
    }

    /// Compares keys until `budget` is used up, of which a key takes one, and one more for each KiB of the value that
    /// it is compared with. Returns the outcome once it is known.
    pub(crate) fn step(&mut self, table: &Table, budget: &mut usize) -> Option<bool> {
        let compare = self.compare;
        let level = self.at.level;
        let cost = match &compare.target_union {
            Some(TargetUnion::Value(value)) => 1 + (value.len() >> 10),
            _ => 1,
        };

        let (mut at, end) = table.positions(&self.rest);
        while let Some(id) = table.order.get(at).filter(|_| at < end) {
            if *budget == 0 {
                self.rest.from = table.keys[id].name.to_bytes();
                return None;
            }
            *budget = budget.saturating_sub(cost);
            if let Some(version) = table.at(id, self.at.latest) {
                self.is_empty = false;
                if !version_holds(&version, compare, level) {
                    return Some(false);
                }
            }
            at = table.order.after_deleted(at, end, self.at.latest);
        }

        if !self.is_empty {
            return Some(true);
        }
        let nothing = Version::deletion(0, 0, 0);
        Some(compare.target() != CompareTarget::Value && version_holds(&nothing, compare, level))
    }
}

fn version_holds(version: &Version<'_>, compare: &Compare, level: Level) -> bool {
    let order = match (CompareTarget::try_from(compare.target), &compare.target_union) {
        (Ok(CompareTarget::Version), Some(TargetUnion::Version(given))) => {
            version.version.cmp(given)
        }
        (Ok(CompareTarget::Create), Some(TargetUnion::CreateRevision(given))) => {
            version.created.cmp(given)
        }
        (Ok(CompareTarget::Mod), Some(TargetUnion::ModRevision(given))) => {
            version.modified.cmp(given)
        }
        (Ok(CompareTarget::Value), Some(TargetUnion::Value(given))) => version.value[..].cmp(given),
        (Ok(CompareTarget::Lease), Some(TargetUnion::Lease(given))) => version.lease.cmp(given),

        // An operand that is missing, or is of another target, counts as 0 or empty, as in etcd.
        (Ok(CompareTarget::Version), _) => version.version.cmp(&0),
        (Ok(CompareTarget::Create), _) => version.created.cmp(&0),
        (Ok(CompareTarget::Mod), _) => version.modified.cmp(&0),
        (Ok(CompareTarget::Value), _) => version.value[..].cmp(&[]),
        (Ok(CompareTarget::Lease), _) => version.lease.cmp(&0),

        // In etcd an unknown target compares as equal. `Level::NoHistory` compares the version.
        (Err(_), _) if level == Level::NoHistory => {
            let known = Compare { target: CompareTarget::Version.into(), ..compare.clone() };
            return version_holds(version, &known, level);
        }
        (Err(_), _) => Ordering::Equal,
    };

    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order == Ordering::Equal,
        Ok(CompareResult::Greater) => order == Ordering::Greater,
        Ok(CompareResult::Less) => order == Ordering::Less,
        Ok(CompareResult::NotEqual) => order != Ordering::Equal,
        // In etcd an unknown operator always holds. `Level::NoHistory` treats it as "equal".
        Err(_) => level != Level::NoHistory || order == Ordering::Equal,
    }
}
