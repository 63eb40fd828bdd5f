use fastrand::Rng;

use super::*;
use crate::{
    Answer, Level, Store,
    pb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, command::Op, request_op::Request},
};

fn name(number: usize) -> bytes::Bytes {
    format!("lock/{number:06}").into()
}

fn put(store: &mut Store, numbers: impl IntoIterator<Item = usize>) {
    let put = |number| Request::RequestPut(PutRequest { key: name(number), ..Default::default() });
    let puts = numbers.into_iter().map(|number| RequestOp { request: Some(put(number)) });
    let txn = TxnRequest { success: puts.collect(), ..Default::default() };
    store.apply(&Op::Txn(txn), Answer::Unwanted).expect("puts");
}

fn delete(store: &mut Store, from: usize, to: usize) {
    let request = DeleteRangeRequest { key: name(from), range_end: name(to), prev_kv: false };
    store.apply(&Op::DeleteRange(request), Answer::Unwanted).expect("a deletion");
}

fn by_creation(order: SortOrder) -> RangeRequest {
    RangeRequest {
        key: "lock/".into(),
        range_end: "lock0".into(),
        limit: 1,
        sort_order: order.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    }
}

fn looked(store: &Store, request: &RangeRequest) -> usize {
    let mut read = store.begin_read(request).expect("the latest revision");
    while !read.step(&store.table, PIECE) {}
    read.looked()
}

#[test]
fn a_search_answers_as_a_read_without_a_limit_begins() {
    const KEYS: usize = 3000;
    for seed in 0..4 {
        let mut rng = Rng::with_seed(seed);
        let mut store = Store::new(Level::History);
        for round in 0..900 {
            let from = rng.usize(..KEYS);
            match rng.u8(..100) {
                0 => delete(&mut store, from, from + rng.usize(..1200)),
                1..30 => delete(&mut store, from, from + 3),
                _ => put(&mut store, from..from + rng.usize(1..20)),
            }
            if round % 3 > 0 {
                continue;
            }

            let latest = store.revision();
            let mut bound = |one_in| if rng.u8(..one_in) == 0 { rng.i64(1..=latest) } else { 0 };
            let mut request = RangeRequest {
                revision: bound(2),
                min_create_revision: bound(4),
                max_create_revision: bound(3),
                min_mod_revision: bound(8),
                limit: rng.i64(1..4).pow(3),
                ..by_creation(if rng.bool() { SortOrder::Ascend } else { SortOrder::Descend })
            };
            if rng.u8(..3) == 0 {
                request.sort_target = SortTarget::Key.into();
                request.sort_order = SortOrder::Descend.into();
            }
            if rng.bool() {
                request.key = name(rng.usize(..KEYS / 2));
                request.range_end = name(rng.usize(KEYS / 2..KEYS));
            }

            // One key after the other, so that no block is passed over.
            let revision = if request.revision > 0 { request.revision } else { latest };
            let (mut at, end) = store.table.positions(&Span::new(&request.key, &request.range_end));
            let mut live = 0;
            while let Some(id) = store.table.order.get(at).filter(|_| at < end) {
                live += i64::from(store.table.at(id, revision).is_some());
                at = store.table.order.after(at);
            }

            let whole = RangeRequest { limit: 0, ..request.clone() };
            let mut expected = store.range(&whole).expect("readable");
            assert_eq!(expected.count, live, "seed {seed}: {request:?}");
            expected.more = expected.kvs.len() > request.limit as usize;
            expected.kvs.truncate(request.limit as usize);
            assert_eq!(store.range(&request), Ok(expected), "seed {seed}: {request:?}");
        }
    }
}

#[test]
fn the_ends_of_a_long_queue_are_found_in_a_few_blocks() {
    let mut waiters = Vec::from_iter(0..20_000);
    Rng::with_seed(1).shuffle(&mut waiters);
    let mut store = Store::new(Level::History);
    for waiter in &waiters {
        put(&mut store, [*waiter]);
    }

    let first = by_creation(SortOrder::Ascend);
    let before = |created: i64| RangeRequest {
        max_create_revision: created - 1,
        ..by_creation(SortOrder::Descend)
    };
    assert!(looked(&store, &before(store.revision())) <= 3 * BLOCK, "the last one's predecessor");

    // The first reads find out which blocks have old keys.
    for _ in 0..10 {
        looked(&store, &first);
    }
    for (holder, next_created) in waiters[..50].iter().zip(3..) {
        delete(&mut store, *holder, holder + 1);
        for request in [&first, &before(next_created)] {
            assert!(looked(&store, request) <= 4 * BLOCK, "{request:?}");
        }
    }
}

#[test]
fn blocks_of_deleted_keys_are_passed_over() {
    let mut store = Store::new(Level::History);
    put(&mut store, 0..20_000);
    delete(&mut store, 0, 19_999);

    let first_key = RangeRequest { sort_target: 0, ..by_creation(SortOrder::None) };
    let all = RangeRequest { limit: 0, ..first_key.clone() };
    for request in [by_creation(SortOrder::Ascend), first_key, all] {
        assert!(looked(&store, &request) <= 2 * BLOCK, "{request:?}");
        assert_eq!(store.range(&request).expect("readable").kvs[0].key, name(19_999));
    }
}

#[test]
fn the_last_key_is_found_from_the_end_of_its_range() {
    let mut store = Store::new(Level::History);
    put(&mut store, 0..20_000);
    delete(&mut store, 15_000, 20_000);
    let last_key = RangeRequest { sort_target: 0, ..by_creation(SortOrder::Descend) };

    let answer = store.range(&last_key).expect("readable");
    assert_eq!((&answer.kvs[0].key, answer.count, answer.more), (&name(14_999), 15_000, true));
    assert!(looked(&store, &last_key) <= BLOCK, "{} keys", looked(&store, &last_key));
}
