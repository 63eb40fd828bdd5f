//! Stores that borrow their values from entries and images (K8), beside stores that copy them.

use std::{
    convert::identity,
    io::{self, Cursor, Read},
};

use crate::random;
use bytes::Bytes;
use fastrand::Rng;
use oarlock_kv::{
    Answer, ImageSource, Level, Shared, Store,
    backup::{Origin, SaveError},
    pb::{PutRequest, RangeRequest, TxnRequest, command::Op, request_op::Request},
};

/// Random bytes, of which all values are slices.
fn log(rng: &mut Rng) -> Bytes {
    std::iter::repeat_with(|| rng.u8(..)).take(100_000).collect()
}

/// Gives each put in `op` a value from `log`: too short to be borrowed, short, or long.
fn take_values(op: &mut Op, log: &Bytes, rng: &mut Rng) {
    fn of_put(put: &mut PutRequest, log: &Bytes, rng: &mut Rng) {
        if !put.ignore_value {
            let len = rng.choice([255, 256, 1500, 2047, 2048, 2049, 9000]).expect("not empty");
            let start = rng.usize(..log.len() - len);
            put.value = log.slice(start..start + len);
        }
    }
    fn of_txn(txn: &mut TxnRequest, log: &Bytes, rng: &mut Rng) {
        for op in txn.success.iter_mut().chain(&mut txn.failure) {
            match &mut op.request {
                Some(Request::RequestPut(put)) => of_put(put, log, rng),
                Some(Request::RequestTxn(txn)) => of_txn(txn, log, rng),
                _ => {}
            }
        }
    }
    match op {
        Op::Put(put) => of_put(put, log, rng),
        Op::Txn(txn) => of_txn(txn, log, rng),
        _ => {}
    }
}

/// An image that lends what `spoil` makes of its bytes.
struct Lending {
    image: Cursor<Bytes>,
    spoil: fn(Bytes) -> Bytes,
}

impl Read for Lending {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.image.read(buf)
    }
}

impl ImageSource for Lending {
    fn view(&self, offset: u64, len: usize) -> Option<Bytes> {
        assert!(offset + len as u64 <= self.image.position(), "bytes that were not read");
        Some((self.spoil)(self.image.get_ref().slice(offset as usize..).slice(..len)))
    }
}

fn image(store: &Store) -> Bytes {
    let mut bytes = Vec::new();
    store.write_image(0, &mut bytes).expect("memory");
    bytes.into()
}

fn borrow_from(image: &Bytes, spoil: fn(Bytes) -> Bytes) -> Store {
    let mut source = Lending { image: Cursor::new(image.clone()), spoil };
    Store::read_image_borrowing(&mut source).expect("whole").0
}

#[test]
fn a_store_that_borrows_answers_alike_and_gives_everything_back() {
    for seed in 0..12 {
        let mut rng = Rng::with_seed(seed);
        let level = if seed % 4 == 0 { Level::Latest } else { Level::History };
        let (mut plain, mut borrowing) = (Store::new(level), Store::new(level));
        let (log, mut images) = (log(&mut rng), Vec::new());
        // With compactions, pages are repacked and filled again. Without them, there are many.
        let compacts = seed % 2 == 0;
        for _ in 0..2500 {
            let mut op = random::command(&mut rng, plain.revision());
            if matches!(op, Op::Alarm(_)) || matches!(op, Op::Compaction(_)) && !compacts {
                continue;
            }
            take_values(&mut op, &log, &mut rng);
            let apply = if rng.u8(..8) == 0 { Store::apply } else { Store::apply_borrowing };
            let answer = apply(&mut borrowing, &op, Answer::Wanted);
            assert!(answer == plain.apply(&op, Answer::Wanted), "seed {seed}: another answer");
            let read = random::range(&mut rng, plain.revision());
            assert!(borrowing.range(&read) == plain.range(&read), "seed {seed}: another value");
            match rng.u32(..1000) {
                0 => {
                    images.push(image(&borrowing));
                    borrowing = borrow_from(images.last().expect("just added"), identity);
                    plain = Store::read_image(&mut &image(&plain)[..]).expect("whole").0;
                }
                1..5 => drop(borrowing.copy_borrowed().expect("unchanged")),
                _ => {}
            }
        }
        assert!(image(&borrowing) == image(&plain), "seed {seed}: another image");
        while !borrowing.copy_borrowed().expect("unchanged") {}
        assert!(image(&borrowing) == image(&plain), "seed {seed}: another image after the copy");
        assert!(images.iter().chain([&log]).all(Bytes::is_unique), "seed {seed}: a buffer is kept");
    }
}

fn put(key: &'static str, value: Bytes) -> Op {
    Op::Put(PutRequest { key: key.into(), value, ..Default::default() })
}

#[test]
fn values_are_borrowed_from_256_bytes_on_and_only_on_request() {
    for (len, is_borrowed) in [(255, false), (256, true), (2048, true), (2049, true)] {
        let (value, mut store) = (Bytes::from(vec![7; len]), Store::default());
        store.apply(&put("key", value.clone()), Answer::Unwanted).expect("a put");
        assert!(value.is_unique() && store.copy_borrowed() == Ok(true), "{len} bytes");

        let image = image(&store);
        let restored = borrow_from(&image, identity);
        assert_eq!(!image.is_unique(), is_borrowed, "{len} bytes of an image");
        drop(restored);
        let mut restored = borrow_from(&image, |view| view.slice(1..));
        assert_eq!(restored.copy_borrowed(), Ok(true), "a view of another length is used");

        store.apply_borrowing(&put("key", value.clone()), Answer::Unwanted).expect("a put");
        assert_eq!(!value.is_unique(), is_borrowed, "{len} bytes of an entry");
    }
}

fn keep_value() -> Op {
    Op::Put(PutRequest { key: "key".into(), ignore_value: true, ..Default::default() })
}

/// Answers are gathered before their memory is reserved, so a copy for each would escape every budget.
#[test]
fn an_answer_shares_a_long_borrowed_value_and_a_later_version_does_not() {
    let (value, shared) = (Bytes::from(vec![7; 5000]), Shared::new(Store::default(), 0));
    shared.apply_borrowing(&put("key", value.clone()), Answer::Unwanted).expect("a put");
    let request = RangeRequest { key: "key".into(), ..Default::default() };
    let read = || shared.range(&request).expect("the latest").kvs.remove(0).value;
    assert_eq!(read().as_ptr(), value.as_ptr(), "an answer copies the value");
    shared.apply(&keep_value(), Answer::Unwanted).expect("the key is there");
    while !shared.copy_borrowed().expect("unchanged") {}
    assert!(value.is_unique(), "a buffer is kept");
    assert!(read() == value);
}

/// A store whose one value has changed, as if the page cache had dropped it and the disk returned another byte.
fn with_changed_value(level: Level, len: usize) -> Store {
    let mut store = Store::new(level);
    store.apply(&put("key", vec![7; len].into()), Answer::Unwanted).expect("a put");
    borrow_from(&image(&store), |view| [&view[1..], &[8]].concat().into())
}

#[test]
fn a_changed_value_is_noticed_although_only_a_later_version_still_has_it() {
    let mut store = with_changed_value(Level::Latest, 1000);
    for _ in 0..3 {
        store.apply(&keep_value(), Answer::Unwanted).expect("the key is there");
    }
    assert!(store.write_image(0, &mut Vec::new()).is_err(), "a wrong value is in an image");
    assert!(store.copy_borrowed().is_err() && Shared::new(store, 0).copy_borrowed().is_err());
}

#[test]
fn a_borrowed_value_that_has_changed_is_neither_copied_nor_written() {
    for len in [1000, 5000] {
        let store = || with_changed_value(Level::History, len);
        assert!(store().write_image(0, &mut Vec::new()).is_err(), "a wrong value is in an image");
        let backup = store().write_backup(Origin::default(), &mut Cursor::new(Vec::new()));
        assert!(matches!(backup, Err(SaveError::Changed(_))), "a wrong value is in a backup");
        assert!(store().copy_borrowed().is_err(), "a wrong value is copied");
        assert!(Shared::new(store(), 0).copy_borrowed().is_err(), "a wrong value is copied");
    }
}
