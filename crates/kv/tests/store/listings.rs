//! Answers that are encoded piece by piece (K7), while the store changes.

use std::assert_matches;

use fastrand::Rng;
use oarlock_kv::{
    Answer, Listing, ReadError, Shared, Store,
    pb::{
        Compaction, DeleteRangeRequest, Grant, PutRequest, RangeRequest, RangeResponse,
        ResponseHeader,
        command::Op,
        range_request::{SortOrder, SortTarget},
    },
};
use prost::Message;

/// The number of keys in a store: enough for several pieces in both passes.
const KEYS: usize = 2500;
/// Takes the ten bytes of a negative number.
const LEASE: i64 = -7;
const LONG_VALUE: usize = 70_000;

fn key(number: usize) -> bytes::Bytes {
    format!("key {number:05}").into()
}

fn put(rng: &mut Rng, number: usize) -> Op {
    let len = if rng.u8(..) == 0 { rng.usize(..=LONG_VALUE) } else { rng.usize(..150) };
    let (value, lease) = (vec![rng.u8(..); len].into(), if rng.bool() { LEASE } else { 0 });
    Op::Put(PutRequest { key: key(number), value, lease, ..Default::default() })
}

fn filled(rng: &mut Rng, allowance: u64) -> Shared {
    let mut store = Store::default();
    store.apply(&Op::Grant(Grant { id: LEASE, ttl: 60 }), Answer::Unwanted).expect("a grant");
    for number in 0..KEYS {
        store.apply(&put(rng, number), Answer::Unwanted).expect("a put");
    }
    Shared::new(store, allowance)
}

fn compact(shared: &Shared) {
    let revision = shared.with(Store::revision);
    shared.apply(&Op::Compaction(Compaction { revision }), Answer::Unwanted).ok(); // may be compacted
    while !shared.purge(1000) {}
}

fn change(rng: &mut Rng, shared: &Shared) {
    for _ in 0..rng.usize(..40) {
        let number = rng.usize(..KEYS + 100);
        let (key, range_end) = (key(number), key(number + rng.usize(..4)));
        let op = match rng.u8(..5) {
            0 => Op::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }),
            _ => put(rng, number),
        };
        shared.apply(&op, Answer::Unwanted).expect("a change");
    }
    if rng.u8(..20) == 0 {
        compact(shared);
    }
}

fn everything() -> RangeRequest {
    RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() }
}

fn request(rng: &mut Rng, store: &Store) -> RangeRequest {
    let mut rarely = |from: i64, to: i64| if rng.u8(..4) == 0 { rng.i64(from..=to) } else { 0 };
    let request = RangeRequest {
        limit: rarely(1, KEYS as i64),
        revision: rarely(store.compacted().max(1), store.revision()),
        min_mod_revision: rarely(1, store.revision()),
        max_create_revision: rarely(1, store.revision()),
        keys_only: rarely(1, 1) == 1,
        count_only: rarely(0, 2) == 1,
        sort_order: rarely(1, 1) as i32,
        ..everything()
    };
    let [from, to] = [(); 2].map(|()| key(rng.usize(..KEYS)));
    match rng.u8(..6) {
        0 => RangeRequest { key: from, range_end: to, ..request },
        1 => RangeRequest { key: from, range_end: Default::default(), ..request },
        _ => request,
    }
}

fn list(shared: &Shared) -> Listing {
    let measuring = shared.list(&everything()).expect("the latest").expect("in key order");
    measuring.finish(ResponseHeader::default()).expect("nothing has changed")
}

#[test]
fn the_pieces_are_the_encoded_answer_whatever_changes_meanwhile() {
    for seed in 0..10 {
        let mut rng = Rng::with_seed(seed);
        let shared = filled(&mut rng, u64::MAX);
        for _ in 0..20 {
            let request = shared.with(|store| request(&mut rng, store));
            let context = format!("seed {seed}: {request:?}");
            let mut expected = shared.with(|store| store.range(&request)).expect(&context);
            let header = ResponseHeader { member_id: 3, ..Default::default() };
            expected.header.as_mut().expect("a header").member_id = header.member_id;
            let expected = expected.encode_to_vec();

            let mut measuring = shared.list(&request).expect(&context).expect("in key order");
            while !measuring.step().expect(&context) {
                change(&mut rng, &shared);
            }
            let (mut listing, mut sent) = (measuring.finish(header).expect(&context), Vec::new());
            while let Some(piece) = listing.next() {
                let piece = piece.expect(&context);
                assert!(piece.len() <= LONG_VALUE, "{context}: a piece of {}", piece.len());
                sent.extend(piece);
                assert_eq!(sent.len() + listing.remaining(), expected.len(), "{context}");
                change(&mut rng, &shared);
            }
            assert!(sent == expected, "{context}: other bytes than prost's");
        }
        compact(&shared);
        assert_eq!(shared.with(Store::size).pinned_bytes, 0, "seed {seed}: a pin is left");
    }
}

#[test]
fn the_parts_are_responses_that_merge_into_the_answer() {
    for seed in 0..20 {
        let mut rng = Rng::with_seed(seed);
        let shared = filled(&mut rng, u64::MAX);
        let request = shared.with(|store| request(&mut rng, store));
        let expected = shared.range(&request).expect("a readable revision");
        let measuring = shared.list(&request).expect("a readable revision").expect("not sorted");
        let mut merged = RangeResponse::default();
        for part in measuring.finish(ResponseHeader::default()).expect("pinned").into_parts() {
            assert_eq!(merged.header, None, "seed {seed}: a part follows the header");
            merged.merge(&part.expect("pinned").concat()[..]).expect("a whole response");
            change(&mut rng, &shared);
        }
        assert!(merged == expected, "seed {seed}");
    }
}

#[test]
fn a_listing_that_loses_its_revision_ends_with_an_error() {
    let mut rng = Rng::with_seed(1);
    let shared = filled(&mut rng, 10_000);
    let mut slow = list(&shared);
    assert_matches!(slow.next(), Some(Ok(_)));
    for number in 0..KEYS {
        shared.apply(&put(&mut rng, number), Answer::Unwanted).expect("a put");
    }
    compact(&shared);
    assert_eq!(slow.find_map(Result::err), Some(ReadError::TooSlow));
    assert_eq!((slow.remaining(), slow.next()), (0, None));

    let outdated = list(&shared);
    shared.replace(Store::default());
    assert_eq!(outdated.collect::<Vec<_>>(), [Err(ReadError::Replaced)]);
}

#[test]
fn a_sorted_answer_is_not_listed() {
    let shared = Shared::new(Store::default(), 0);
    let descending = RangeRequest { sort_order: SortOrder::Descend.into(), ..everything() };
    let by_value = RangeRequest { sort_target: SortTarget::Value.into(), ..everything() };
    for request in [descending, by_value] {
        assert!(shared.list(&request).expect("the latest").is_none(), "{request:?}");
    }
}

/// A client of `h2` ends a connection on which many small frames wait.
#[test]
fn few_keys_among_many_share_a_piece() {
    let mut rng = Rng::with_seed(1);
    let shared = filled(&mut rng, 0);
    let min_mod_revision = shared.with(Store::revision) + 1;
    for number in [0, KEYS / 2, KEYS - 1] {
        let put = PutRequest { key: key(number), ..Default::default() };
        shared.apply(&Op::Put(put), Answer::Unwanted).expect("a put");
    }
    let measuring = shared.list(&RangeRequest { min_mod_revision, ..everything() });
    let measuring = measuring.expect("the latest").expect("in key order");
    let listing = measuring.finish(ResponseHeader::default()).expect("nothing has changed");
    let are_empty: Vec<_> = listing.map(|piece| piece.expect("pinned").is_empty()).collect();
    assert_eq!(are_empty, [true, true, false]);
}

#[test]
fn the_names_of_deleted_keys_count_towards_the_allowance() {
    const NAME: usize = 10_000;
    let shared = filled(&mut Rng::with_seed(1), 5 * NAME as u64);
    let mut stalled = list(&shared);
    for byte in 0..10 {
        let key = bytes::Bytes::from(vec![byte; NAME]);
        let put = Op::Put(PutRequest { key: key.clone(), ..Default::default() });
        for op in [put, Op::DeleteRange(DeleteRangeRequest { key, ..Default::default() })] {
            shared.apply(&op, Answer::Unwanted).expect("a change");
        }
    }
    compact(&shared);
    assert_eq!(stalled.next(), Some(Err(ReadError::TooSlow)));
    assert_eq!(shared.with(Store::size).pinned_bytes, 0);
}
