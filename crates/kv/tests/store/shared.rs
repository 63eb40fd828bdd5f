//! Readers of a shared store, while it changes.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
};

use fastrand::Rng;
use oarlock_kv::{
    Answer, Level, ReadError, Shared, Store,
    pb::{
        Compaction, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
        command::Op,
        range_request::{SortOrder, SortTarget},
        request_op::Request,
        response_op::Response,
    },
};

/// The number of keys in a store: enough for a read to take several pieces.
const KEYS: usize = 3500;

fn put(number: usize, value: Vec<u8>) -> Op {
    let key = format!("key {number:05}").into();
    Op::Put(PutRequest { key, value: value.into(), ..Default::default() })
}

/// A store at `level` with [`KEYS`] keys of 100 bytes, whose readers may keep `allowance` bytes.
fn filled(level: Level, allowance: u64) -> Shared {
    let mut store = Store::new(level);
    for number in 0..KEYS {
        store.apply(&put(number, vec![0; 100]), Answer::Unwanted).expect("a put");
    }
    Shared::new(store, allowance)
}

fn everything() -> RangeRequest {
    RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() }
}

/// A random change; compactions only where history is kept.
fn change(rng: &mut Rng, shared: &Shared) {
    let op = match rng.u8(..10) {
        0 => {
            let (from, to) = (rng.usize(..KEYS), rng.usize(..KEYS));
            let [key, range_end] = [from, to].map(|number| format!("key {number:05}").into());
            Op::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
        }
        1 => Op::Compaction(Compaction { revision: shared.with(Store::revision) }),
        _ => put(rng.usize(..KEYS + 100), vec![rng.u8(..); rng.usize(..200)]),
    };
    shared.apply(&op, Answer::Unwanted).ok(); // some compactions are refused
}

#[test]
fn a_long_read_shows_one_revision_whatever_changes_meanwhile() {
    for (seed, level) in (0..20).flat_map(|seed| [(seed, Level::NoHistory), (seed, Level::History)])
    {
        let mut rng = Rng::with_seed(seed);
        let shared = filled(level, u64::MAX);
        for _ in 0..rng.usize(..300) {
            change(&mut rng, &shared);
        }

        let descending =
            RangeRequest { sort_order: SortOrder::Descend.into(), limit: 10, ..everything() };
        for request in [everything(), RangeRequest { count_only: true, ..everything() }, descending]
        {
            let expected = shared.with(|store| store.range(&request)).expect("the latest");
            let hash = shared.with(|store| store.hash(0)).expect("the latest");
            let revision = shared.with(Store::revision);

            let mut reading = shared.read(&request).expect("the latest");
            while !reading.step().expect("its allowance has no end") {
                for _ in 0..rng.usize(..300) {
                    change(&mut rng, &shared);
                }
            }

            assert_eq!(reading.finish(), expected, "seed {seed}, {level:?}: {request:?}");
            if shared.with(|store| store.compacted() <= revision) {
                assert_eq!(shared.hash(revision), Ok(hash), "seed {seed}, {level:?}");
            }
        }

        while !shared.purge(1000) {}
        let size = shared.with(Store::size);
        assert_eq!(size.pinned_bytes, 0, "seed {seed}, {level:?}: nobody reads any more");
    }
}

#[test]
fn keys_of_the_past_are_counted_in_pieces_while_the_store_changes() {
    for seed in 0..10 {
        let mut rng = Rng::with_seed(seed);
        let shared = filled(Level::History, u64::MAX);
        let mut changes = |count: usize| {
            for _ in 0..count {
                let number = rng.usize(..2 * KEYS);
                let key = format!("key {number:05}").into();
                let delete = DeleteRangeRequest { key, ..Default::default() };
                let op =
                    if rng.u8(..4) > 0 { put(number, vec![]) } else { Op::DeleteRange(delete) };
                shared.apply(&op, Answer::Unwanted).expect("a change");
            }
        };

        changes(500);
        let most = RangeRequest {
            key: "key 00500".into(),
            range_end: "key 06500".into(),
            ..Default::default()
        };
        let revision = shared.with(Store::revision);
        let expected = shared.with(|store| store.range(&most)).expect("the latest").kvs.len();
        changes(2800);

        for request in
            [RangeRequest { count_only: true, ..most.clone() }, RangeRequest { limit: 3, ..most }]
        {
            let request = RangeRequest { revision, ..request };
            let mut reading = shared.read(&request).expect("it is not compacted");
            let mut pieces = 1;
            while !reading.step().expect("its allowance has no end") {
                changes(100);
                let latest = shared.with(Store::revision);
                let compaction = Op::Compaction(Compaction { revision: latest });
                if request.limit > 0 {
                    shared.apply(&compaction, Answer::Unwanted).ok(); // once for each revision
                }
                pieces += 1;
            }

            assert!(pieces > 1, "seed {seed}: {request:?} was answered in one piece");
            assert_eq!(reading.finish().count, expected as i64, "seed {seed}: {request:?}");
        }
    }
}

/// More changes follow than there are keys, so no count undoes them.
#[test]
fn an_old_page_costs_no_more_for_changes_of_other_prefixes() {
    let name = |number: usize| bytes::Bytes::from(format!("key {number:05}"));
    for seed in 0..4 {
        let (mut rng, shared) = (Rng::with_seed(seed), filled(Level::History, u64::MAX));
        let apply = |op| shared.apply(&op, Answer::Unwanted).expect("a change").revision();
        let mut revisions = Vec::new();
        for _ in 0..8 {
            let first = rng.usize(..KEYS);
            let (key, range_end) = (name(first), name(first + rng.usize(..700)));
            revisions.push(apply(Op::DeleteRange(DeleteRangeRequest {
                key,
                range_end,
                prev_kv: false,
            })));
            revisions.push(apply(put(first, vec![])));
            let key = format!("key {:05} new", rng.usize(..KEYS)).into();
            revisions.push(apply(Op::Put(PutRequest { key, ..Default::default() })));
        }
        let revision = shared.with(Store::revision);
        for kv in shared.range(&everything()).expect("the latest").kvs {
            apply(Op::Put(PutRequest { key: kv.key, ..Default::default() }));
        }
        for number in 0..2 * KEYS {
            apply(Op::Put(PutRequest {
                key: format!("other {number}").into(),
                ..Default::default()
            }));
        }
        let page = RangeRequest {
            key: name(0),
            range_end: "l".into(),
            limit: 10,
            revision,
            ..Default::default()
        };
        assert!(shared.read(&page).expect("readable").is_complete(), "seed {seed}: several pieces");

        let mut image = Vec::new();
        shared.with(|store| store.write_image(0, &mut image)).expect("memory");
        let (restored, _) = Store::read_image(&mut &image[..]).expect("an image");
        for revision in revisions {
            let (key, range_end) =
                (name(rng.usize(..KEYS / 2)), name(rng.usize(KEYS / 2..2 * KEYS)));
            let all = RangeRequest { key, range_end, revision, ..Default::default() };
            let keys = shared.range(&all).expect("readable").kvs.len() as i64;
            let page = RangeRequest { limit: 10, count_only: rng.bool(), ..all };
            assert_eq!(shared.range(&page).expect("readable").count, keys, "seed {seed}: {page:?}");
            assert_eq!(
                restored.range(&page).expect("readable").count,
                keys,
                "seed {seed}: {page:?}"
            );
        }
    }
}

#[test]
fn a_reader_that_is_too_slow_ends_and_frees_what_it_kept() {
    let shared = filled(Level::NoHistory, 50_000);
    let mut slow = shared.read(&everything()).expect("the latest");
    let overwrite = |numbers: std::ops::Range<usize>| {
        for number in numbers {
            shared.apply(&put(number, vec![1; 1000]), Answer::Unwanted).expect("a put");
        }
    };
    overwrite(0..150);
    assert_eq!(slow.step(), Ok(false), "150 old values of 100 bytes are within its allowance");

    let mut later = shared.read(&everything()).expect("the latest");
    overwrite(150..300);
    assert_eq!(slow.step(), Err(ReadError::TooSlow));
    assert_eq!(later.step(), Ok(false), "less is kept for a reader that began later");

    drop(later);
    while !shared.purge(1000) {}
    assert_eq!(shared.with(Store::size).pinned_bytes, 0);
    let history = shared.with(Store::size).history_bytes;
    assert!(
        history < 2 * 300,
        "{history} bytes: more than the one value that the latest change replaced"
    );
}

/// Once `purge` reports that it is done, the memory is free, even if a slow reader had pinned it.
#[test]
fn a_compaction_frees_at_once_what_is_beyond_the_allowance_of_a_reader() {
    let shared = filled(Level::History, 100_000);
    let mut slow = shared.read(&everything()).expect("the latest");
    for number in (0..KEYS).chain(0..KEYS) {
        shared.apply(&put(number, vec![1; 100]), Answer::Unwanted).expect("a put");
    }
    let revision = shared.with(Store::revision);
    let compaction = Op::Compaction(Compaction { revision });
    shared.apply(&compaction, Answer::Unwanted).expect("a later revision");
    while !shared.purge(100) {}
    let size = shared.with(Store::size);
    assert!(size.history_bytes < 1000, "{size:?}: more than the last change replaced");
    assert_eq!(slow.step(), Err(ReadError::TooSlow));
}

#[test]
fn a_restored_store_ends_the_reads_of_the_one_before() {
    let shared = filled(Level::History, u64::MAX);
    let mut reading = shared.read(&everything()).expect("the latest");
    shared.replace(Store::default());
    assert_eq!(reading.step(), Err(ReadError::Replaced));
    assert_eq!(shared.range(&everything()).expect("the latest").count, 0);
}

/// Two lists of everything in one transaction, read in many pieces while another thread changes the store.
#[test]
fn a_transaction_of_long_reads_shows_one_moment() {
    let shared = filled(Level::NoHistory, u64::MAX);
    let range = || RequestOp { request: Some(Request::RequestRange(everything())) };
    let nested = TxnRequest { success: vec![range()], ..Default::default() };
    let nested = RequestOp { request: Some(Request::RequestTxn(nested)) };
    let txn = TxnRequest { success: vec![range(), nested], ..Default::default() };

    let is_done = AtomicBool::new(false);
    let answers = std::thread::scope(|threads| {
        threads.spawn(|| {
            let mut rng = Rng::with_seed(1);
            while !is_done.load(Ordering::Relaxed) {
                let change = put(rng.usize(..KEYS), vec![rng.u8(..)]);
                shared.apply(&change, Answer::Unwanted).expect("a put");
            }
        });
        let answers: Vec<_> = (0..20).map(|_| shared.read_txn(&txn)).collect();
        is_done.store(true, Ordering::Relaxed);
        answers
    });

    let mut revisions = BTreeSet::new();
    for answer in answers {
        let answer = answer.expect("the latest");
        revisions.insert(answer.header.expect("always").revision);
        let [first, second] = &answer.responses[..] else { panic!("two answers") };
        let Some(Response::ResponseRange(first)) = &first.response else { panic!("a range") };
        let Some(Response::ResponseTxn(second)) = &second.response else { panic!("a txn") };
        let Some(Response::ResponseRange(second)) = &second.responses[0].response else {
            panic!("a range")
        };
        assert_eq!(first.kvs.len(), KEYS);
        assert!(first == second, "at {:?}", answer.header);
    }

    assert!(revisions.len() > 10, "nothing was changed between the reads");
}

/// This also holds at an old revision, since which the store has changed more often than it has keys.
#[test]
fn parts_of_an_answer_are_measured_with_a_bounded_look_at_the_keys() {
    let store = filled(Level::History, 0);
    let old = store.with(Store::revision);
    for number in (0..KEYS).chain(0..KEYS) {
        store.apply(&put(number, vec![1; 5]), Answer::Unwanted).expect("a put");
    }
    let delete = DeleteRangeRequest {
        key: "key 01".into(),
        range_end: "key 02".into(),
        ..Default::default()
    };
    store.apply(&Op::DeleteRange(delete), Answer::Unwanted).expect("a deletion");

    for (revision, limit) in [(old, 0), (old, 1200), (0, 0), (0, 2000)] {
        let mut rest = RangeRequest {
            key: "key".into(),
            range_end: "kez".into(),
            revision,
            limit,
            ..Default::default()
        };
        let answer = store.range(&rest).expect("not compacted").kvs;

        let (mut keys, mut bytes, mut looks) = (0, 0, 0);
        loop {
            let part = store.with(|store| store.measure(&rest, 100)).expect("not compacted");
            assert!(part.keys <= 100);
            (keys, bytes, looks) = (keys + part.keys, bytes + part.bytes, looks + 1);
            rest.limit -= if limit > 0 { part.keys as i64 } else { 0 };
            let Some(next) = part.next.filter(|_| limit == 0 || rest.limit > 0) else { break };
            rest.key = next;
        }

        assert!(looks <= KEYS.div_ceil(100), "{looks} looks");
        assert_eq!(keys, answer.len());
        assert_eq!(bytes, answer.iter().map(|kv| kv.key.len() + kv.value.len()).sum::<usize>());
    }
}

/// K6. Two answers that share a value show it at the same address.
#[test]
fn only_a_large_answer_shares_the_pages_of_the_store() {
    let shared = filled(Level::History, 0);
    let shares_last = |limit| {
        let read = |()| shared.range(&RangeRequest { limit, ..everything() }).expect("a read");
        let [one, other] = [(); 2].map(read).map(|mut answer| answer.kvs.pop().expect("a key"));
        one.value.as_ptr() == other.value.as_ptr()
    };
    assert!(!shares_last(50), "a small answer keeps a page");
    assert!(shares_last(500), "a long list is copied");
}

/// A transaction keeps all its reads until the last one is complete.
#[test]
fn a_read_with_a_limit_keeps_no_more_than_its_answer() {
    let shared = filled(Level::History, 0);
    let filtered = RangeRequest { limit: 1, min_mod_revision: 1, ..everything() };
    let sorted = RangeRequest { sort_order: SortOrder::Descend.into(), ..filtered.clone() };
    let newest = RangeRequest { sort_target: SortTarget::Mod.into(), ..sorted.clone() };
    for request in [filtered, sorted, newest] {
        let mut reading = shared.read(&request).expect("the latest");
        let mut is_complete = false;
        while !is_complete {
            is_complete = reading.step().expect("nothing changes");
            assert_eq!(reading.bytes(), "key 00000".len() as u64 + 100, "{request:?}");
        }
        let answer = reading.finish();
        assert_eq!((answer.kvs.len(), answer.more, answer.count), (1, true, KEYS as i64));
    }
}
