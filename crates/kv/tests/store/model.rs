//! The data model in its plainest form: a list of every change ever made, from which each answer is worked out anew.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use oarlock_kv::{
    Refusal, Reply,
    pb::{
        AlarmMember, AlarmType, Compare, DeleteRangeRequest, DeleteRangeResponse, Event, KeyValue,
        PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseHeader,
        ResponseOp, TxnRequest, TxnResponse,
        command::Op,
        compare::{CompareResult, CompareTarget, TargetUnion},
        event::EventType,
        range_request::{SortOrder, SortTarget},
        request_op::Request,
        response_op::Response,
    },
};

/// The live keys.
type State = BTreeMap<Bytes, KeyValue>;

/// One change of a key. `after` is `None` for a deletion.
#[derive(Clone, Debug)]
struct Change {
    revision: i64,
    key: Bytes,
    after: Option<KeyValue>,
}

/// The whole past.
#[derive(Clone, Debug)]
pub(crate) struct Model {
    changes: Vec<Change>,
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
    pub(crate) leases: BTreeMap<i64, i64>,
    alarms: BTreeSet<(u64, i32)>,
}

impl Default for Model {
    fn default() -> Self {
        Self {
            changes: Vec::new(),
            revision: 1,
            compacted: -1,
            leases: BTreeMap::new(),
            alarms: BTreeSet::new(),
        }
    }
}

fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..Default::default() })
}

fn is_within(key: &Bytes, from: &Bytes, end: &Bytes) -> bool {
    match end.as_ref() {
        [] => key == from,
        [0] => key >= from,
        _ => key >= from && key < end,
    }
}

impl Model {
    /// Everything as it was at `revision`.
    pub(crate) fn state(&self, revision: i64) -> State {
        let mut state = State::new();
        for change in self.changes.iter().filter(|change| change.revision <= revision) {
            match &change.after {
                Some(kv) => state.insert(change.key.clone(), kv.clone()),
                None => state.remove(&change.key),
            };
        }
        state
    }

    pub(crate) fn apply(&mut self, op: &Op) -> Result<Reply, Refusal> {
        let raised =
            |kind: AlarmType| self.alarms.iter().any(|(_, other)| *other == i32::from(kind));
        if !matches!(op, Op::Alarm(_)) {
            if raised(AlarmType::Corrupt) {
                return Err(Refusal::Corrupt);
            }
            let adds = match op {
                Op::Put(_) | Op::Grant(_) => true,
                Op::Txn(txn) => format!("{txn:?}").contains("RequestPut"),
                _ => false,
            };
            if adds && raised(AlarmType::Nospace) {
                return Err(Refusal::NoSpace);
            }
        }

        let before = self.clone();
        let next = self.revision + 1;
        let reply = match op {
            Op::Put(put) => self.check_put(put).map(|()| Reply::Put(self.put(put, next))),
            Op::DeleteRange(delete) => Ok(Reply::DeleteRange(self.delete(delete, next))),
            Op::Txn(txn) => match check(txn, &before) {
                Ok(()) => self.txn(txn, next, &before, true).map(Reply::Txn),
                Err(refusal) => Err(refusal),
            },
            Op::Compaction(compaction) if compaction.revision <= self.compacted => {
                Err(Refusal::Compacted)
            }
            Op::Compaction(compaction) if compaction.revision > self.revision => {
                Err(Refusal::FutureRevision)
            }
            Op::Compaction(compaction) => {
                self.compacted = compaction.revision;
                Ok(Reply::Done(self.revision))
            }
            Op::Grant(grant) if grant.id == 0 => Err(Refusal::LeaseNotFound),
            Op::Grant(grant) if self.leases.contains_key(&grant.id) => Err(Refusal::LeaseExists),
            Op::Grant(grant) => {
                self.leases.insert(grant.id, grant.ttl);
                Ok(Reply::Done(self.revision))
            }
            Op::Revoke(revoke) if self.leases.remove(&revoke.id).is_none() => {
                Err(Refusal::LeaseNotFound)
            }
            Op::Revoke(revoke) => {
                let state = self.state(self.revision);
                let attached = state.into_values().filter(|kv| kv.lease == revoke.id);
                for kv in attached {
                    self.change(kv.key, None, next);
                }
                Ok(Reply::Done(self.revision))
            }
            Op::Alarm(change) => {
                let alarm = change.alarm.expect("the tests name one");
                let entry = (alarm.member_id, alarm.alarm);
                let held = self.alarms.contains(&entry);
                if change.raised {
                    self.alarms.insert(entry)
                } else {
                    self.alarms.remove(&entry)
                };
                Ok(Reply::Alarm(self.revision, (held || change.raised).then_some(alarm)))
            }
        };

        if reply.is_err() {
            *self = before;
        }
        reply
    }

    pub(crate) fn alarms(&self) -> Vec<AlarmMember> {
        self.alarms
            .iter()
            .map(|(member_id, alarm)| AlarmMember { member_id: *member_id, alarm: *alarm })
            .collect()
    }

    /// The changes from `revision` on, with what the keys were before.
    pub(crate) fn changes(&self, revision: i64) -> Result<Vec<Event>, Refusal> {
        if revision < self.compacted {
            return Err(Refusal::Compacted);
        }
        let event = |change: &Change| {
            let Change { revision, key, after } = change.clone();
            let deletion = KeyValue { key, mod_revision: revision, ..Default::default() };
            let prev_kv = self.state(revision - 1).remove(&deletion.key);
            let r#type = if after.is_some() { EventType::Put } else { EventType::Delete };
            Event { r#type: r#type.into(), kv: after.or(Some(deletion)), prev_kv }
        };
        Ok(self.changes.iter().filter(|change| change.revision >= revision).map(event).collect())
    }

    fn change(&mut self, key: Bytes, after: Option<KeyValue>, revision: i64) {
        self.changes.push(Change { revision, key, after });
        self.revision = revision;
    }

    fn check_put(&self, put: &PutRequest) -> Result<(), Refusal> {
        if put.lease != 0 && !self.leases.contains_key(&put.lease) {
            return Err(Refusal::LeaseNotFound);
        }
        let keeps = put.ignore_value || put.ignore_lease;
        if keeps && !self.state(i64::MAX).contains_key(&put.key) {
            return Err(Refusal::KeyNotFound);
        }
        Ok(())
    }

    /// If the same transaction has deleted the key, `ignore_value` and `ignore_lease` give an empty value and no lease.
    fn put(&mut self, put: &PutRequest, revision: i64) -> PutResponse {
        let held = self.state(i64::MAX).remove(&put.key);
        let old = held.clone().unwrap_or_default();
        let kv = KeyValue {
            key: put.key.clone(),
            create_revision: if held.is_some() { old.create_revision } else { revision },
            mod_revision: revision,
            version: old.version + 1,
            value: if put.ignore_value { old.value } else { put.value.clone() },
            lease: if put.ignore_lease { old.lease } else { put.lease },
        };
        self.change(put.key.clone(), Some(kv), revision);
        PutResponse { header: header(revision), prev_kv: held.filter(|_| put.prev_kv) }
    }

    fn delete(&mut self, delete: &DeleteRangeRequest, revision: i64) -> DeleteRangeResponse {
        let state = self.state(i64::MAX);
        let to_delete =
            state.into_values().filter(|kv| is_within(&kv.key, &delete.key, &delete.range_end));
        let to_delete: Vec<_> = to_delete.collect();
        for kv in &to_delete {
            self.change(kv.key.clone(), None, revision);
        }
        DeleteRangeResponse {
            header: header(self.revision),
            deleted: to_delete.len() as i64,
            prev_kvs: if delete.prev_kv { to_delete } else { Vec::new() },
        }
    }

    fn txn(
        &mut self,
        txn: &TxnRequest,
        revision: i64,
        before: &Self,
        outer: bool,
    ) -> Result<TxnResponse, Refusal> {
        let (succeeded, branch) = branch(txn, before);
        let mut responses = Vec::new();
        for op in branch {
            let response = match op.request.as_ref().expect("checked") {
                Request::RequestRange(range) => Response::ResponseRange(self.read(range)),
                Request::RequestPut(put) => Response::ResponsePut(self.put(put, revision)),
                Request::RequestDeleteRange(delete) => {
                    Response::ResponseDeleteRange(self.delete(delete, revision))
                }
                Request::RequestTxn(txn) => {
                    Response::ResponseTxn(self.txn(txn, revision, before, false)?)
                }
            };
            responses.push(ResponseOp { response: Some(response) });
        }
        let header = header(if outer { self.revision } else { 0 });
        Ok(TxnResponse { header, succeeded, responses })
    }

    pub(crate) fn check_revision(&self, revision: i64) -> Result<(), Refusal> {
        if revision > self.revision {
            Err(Refusal::FutureRevision)
        } else if revision < self.compacted {
            Err(Refusal::Compacted)
        } else {
            Ok(())
        }
    }

    pub(crate) fn range(&self, range: &RangeRequest) -> Result<RangeResponse, Refusal> {
        if range.revision > 0 {
            self.check_revision(range.revision)?;
        }
        Ok(self.read(range))
    }

    fn read(&self, range: &RangeRequest) -> RangeResponse {
        let state = self.state(if range.revision > 0 { range.revision } else { i64::MAX });
        let mut kvs: Vec<KeyValue> = state
            .into_values()
            .filter(|kv| is_within(&kv.key, &range.key, &range.range_end))
            .collect();
        let (header, count) = (header(self.revision), kvs.len() as i64);
        if range.count_only {
            return RangeResponse { header, count, ..Default::default() };
        }

        let limit = if range.limit > 0 { range.limit as usize } else { usize::MAX };
        let filters = [
            range.min_mod_revision,
            range.max_mod_revision,
            range.min_create_revision,
            range.max_create_revision,
        ];
        if range.sort_order() == SortOrder::None && filters == [0; 4] {
            kvs.truncate(limit.saturating_add(1)); // etcd fetches no more, and then sorts those
        }
        kvs.retain(|kv| {
            (filters[0] == 0 || kv.mod_revision >= filters[0])
                && (filters[1] == 0 || kv.mod_revision <= filters[1])
                && (filters[2] == 0 || kv.create_revision >= filters[2])
                && (filters[3] == 0 || kv.create_revision <= filters[3])
        });

        let by_number = |kv: &KeyValue| match range.sort_target() {
            SortTarget::Version => kv.version,
            SortTarget::Create => kv.create_revision,
            SortTarget::Mod => kv.mod_revision,
            SortTarget::Key | SortTarget::Value => 0,
        };
        let by_bytes = |kv: &KeyValue| match range.sort_target() {
            SortTarget::Key => kv.key.clone(),
            SortTarget::Value => kv.value.clone(),
            _ => Bytes::new(),
        };
        let rank = |kv: &KeyValue| (by_number(kv), by_bytes(kv));
        match range.sort_order() {
            SortOrder::Descend => kvs.sort_by_key(|kv| std::cmp::Reverse(rank(kv))),
            _ => kvs.sort_by_key(rank),
        }

        let more = kvs.len() > limit;
        kvs.truncate(limit);
        if range.keys_only {
            for kv in &mut kvs {
                kv.value = Bytes::new();
            }
        }
        RangeResponse { header, kvs, more, count }
    }
}

fn branch<'t>(txn: &'t TxnRequest, before: &Model) -> (bool, &'t [RequestOp]) {
    let succeeded = txn.compare.iter().all(|compare| holds(compare, before));
    (succeeded, if succeeded { &txn.success } else { &txn.failure })
}

/// Checks the operations on the path through `txn` against the state before the transaction.
fn check(txn: &TxnRequest, before: &Model) -> Result<(), Refusal> {
    branch(txn, before).1.iter().try_for_each(|op| match op.request.as_ref().expect("checked") {
        Request::RequestRange(range) if range.revision == 0 => Ok(()),
        Request::RequestRange(range) => before.check_revision(range.revision),
        Request::RequestPut(put) => before.check_put(put),
        Request::RequestDeleteRange(_) => Ok(()),
        Request::RequestTxn(txn) => check(txn, before),
    })
}

fn holds(compare: &Compare, before: &Model) -> bool {
    let state = before.state(i64::MAX);
    let found: Vec<_> = state
        .into_values()
        .filter(|kv| is_within(&kv.key, &compare.key, &compare.range_end))
        .collect();
    if found.is_empty() {
        return compare.target() != CompareTarget::Value
            && holds_for(compare, &KeyValue::default());
    }
    found.iter().all(|kv| holds_for(compare, kv))
}

fn holds_for(compare: &Compare, kv: &KeyValue) -> bool {
    let order = match (compare.target(), compare.target_union.clone()) {
        (CompareTarget::Version, Some(TargetUnion::Version(given))) => kv.version.cmp(&given),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(given))) => {
            kv.create_revision.cmp(&given)
        }
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(given))) => kv.mod_revision.cmp(&given),
        (CompareTarget::Value, Some(TargetUnion::Value(given))) => kv.value.cmp(&given),
        (CompareTarget::Lease, Some(TargetUnion::Lease(given))) => kv.lease.cmp(&given),
        (CompareTarget::Version, _) => kv.version.cmp(&0),
        (CompareTarget::Create, _) => kv.create_revision.cmp(&0),
        (CompareTarget::Mod, _) => kv.mod_revision.cmp(&0),
        (CompareTarget::Value, _) => kv.value.cmp(&Bytes::new()),
        (CompareTarget::Lease, _) => kv.lease.cmp(&0),
    };
    match compare.result() {
        CompareResult::Equal => order.is_eq(),
        CompareResult::Greater => order.is_gt(),
        CompareResult::Less => order.is_lt(),
        CompareResult::NotEqual => order.is_ne(),
    }
}
