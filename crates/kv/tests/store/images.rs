//! Images of random stores: whole, while the store changes, and damaged.

use crate::random;
use fastrand::Rng;
use oarlock_kv::{Answer, Change, ImageError, Level, Shared, Store, pb::command::Op};

/// An arbitrary number that is stored with each image.
const NOTE: u64 = 7;

const SEEDS: u64 = 100;

/// A random command that a store at `level` knows.
fn command(rng: &mut Rng, level: Level, latest: i64) -> Op {
    loop {
        let op = random::command(rng, latest);
        if level == Level::History || matches!(op, Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_)) {
            return op;
        }
    }
}

/// A store with a random past.
fn store(rng: &mut Rng, level: Level) -> Store {
    let mut store = Store::new(level);
    for _ in 0..rng.usize(..200) {
        let op = command(rng, level, store.revision());
        store.apply(&op, Answer::Unwanted).ok();
        if rng.u8(..8) == 0 {
            store.purge(rng.usize(..100));
        }
    }
    store
}

fn image(store: &Store) -> Vec<u8> {
    let mut bytes = Vec::new();
    store.write_image(NOTE, &mut bytes).expect("memory");
    bytes
}

fn read(mut bytes: &[u8]) -> Result<Store, ImageError> {
    let (store, note) = Store::read_image(&mut bytes)?;
    assert_eq!(note, NOTE);
    Ok(store)
}

/// The observable state of a store.
fn content(store: &Store) -> String {
    let changes = |from| {
        store.changes(from).map(|changes| {
            changes
                .map(|change: Change<'_>| (change, change.previous()))
                .map(|change| format!("{change:?}"))
                .collect::<Vec<_>>()
        })
    };
    let hashes: Vec<_> = (1..=store.revision()).map(|revision| store.hash(revision)).collect();
    // An image of the lowest level does not hold the changes of its revision.
    let first_change = match store.level() {
        Level::NoHistory => store.revision() + 1,
        _ => store.first_change(),
    };
    let revisions = (store.revision(), store.compacted(), first_change);
    let leases: Vec<_> = store.leases().map(|lease| (store.lease_keys(lease.id), lease)).collect();
    let alarms: Vec<_> = store.alarms().collect();
    let size = (store.size().keys, store.size().live_bytes);
    format!("{revisions:?} {size:?} {leases:?} {alarms:?} {hashes:?} {:?}", changes(first_change))
}

#[test]
fn a_store_reads_back_as_it_was_and_goes_on_alike() {
    for seed in 0..SEEDS {
        let mut rng = Rng::with_seed(seed);
        let level = if rng.bool() { Level::History } else { Level::NoHistory };
        let mut original = store(&mut rng, level);
        let bytes = image(&original);
        let mut again = read(&bytes).expect("whole");
        assert_eq!(again.level(), level);
        assert_eq!(content(&again), content(&original), "seed {seed}");
        while !original.purge(usize::MAX) {}
        assert_eq!(image(&original), bytes, "seed {seed}: what is freed does not show");

        if rng.bool() {
            original.raise(Level::History);
            again.raise(Level::History);
        }

        for _ in 0..100 {
            let op = command(&mut rng, original.level(), original.revision());
            assert_eq!(
                original.apply(&op, Answer::Wanted),
                again.apply(&op, Answer::Wanted),
                "seed {seed}: {op:?}"
            );
        }
        assert_eq!(content(&again), content(&original), "seed {seed}");
        assert_eq!(image(&again), image(&original), "seed {seed}: equal states, equal bytes");
    }
}

/// Only the stateless checks, such as `check_put`, refuse an empty key, and a store's owner may skip them.
#[test]
fn a_store_with_an_empty_key_reads_back() {
    for level in [Level::NoHistory, Level::History] {
        let mut store = Store::new(level);
        for key in ["", "a"] {
            let put = oarlock_kv::pb::PutRequest { key: key.into(), ..Default::default() };
            store.apply(&Op::Put(put), Answer::Unwanted).expect("a put");
        }
        let again = read(&image(&store)).expect("what was written can be read");
        assert_eq!(content(&again), content(&store), "{level:?}");
    }
}

/// A writer that changes the store whenever a piece arrives.
struct MutatingWriter<'a> {
    shared: &'a Shared,
    rng: Rng,
    bytes: Vec<u8>,
}

impl std::io::Write for MutatingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let level = self.shared.with(Store::level);
        for _ in 0..self.rng.usize(..200) {
            let latest = self.shared.with(Store::revision);
            self.shared.apply(&command(&mut self.rng, level, latest), Answer::Unwanted).ok();
        }
        self.bytes.extend(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[test]
fn an_image_shows_one_moment_whatever_changes_meanwhile() {
    for seed in 0..crate::seeds(SEEDS) {
        let mut rng = Rng::with_seed(seed);
        let level = if rng.bool() { Level::History } else { Level::NoHistory };
        let mut store = store(&mut rng, level);

        // Enough for several pieces.
        for number in 0..rng.u32(..4000) {
            let put = oarlock_kv::pb::PutRequest {
                key: format!("b{}", number % 3000).into(),
                value: vec![1; 60].into(),
                ..Default::default()
            };
            store.apply(&Op::Put(put), Answer::Unwanted).ok();
        }

        let expected = image(&store);
        let shared = Shared::new(store, u64::MAX);
        let mut to = MutatingWriter { shared: &shared, rng, bytes: Vec::new() };
        shared.image(NOTE).write_to(&mut to).expect("its allowance has no end");
        assert!(to.bytes == expected, "seed {seed}");
    }
}

/// A damaged image with a matching checksum is refused as inconsistent, or gives another valid store. It never causes a
/// panic, and no state has two encodings.
#[test]
fn a_damaged_image_is_refused_or_the_image_of_another_store() {
    let mut accepted = 0;
    for seed in 0..SEEDS * 10 {
        let mut rng = Rng::with_seed(seed);
        let level = if rng.bool() { Level::History } else { Level::NoHistory };
        let whole = image(&store(&mut rng, level));
        let mut bytes = whole.clone();
        let at = rng.usize(..bytes.len());
        match rng.u8(..4) {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, rng.u8(..)),
            _ => bytes[at] ^= 1 << rng.u8(..8),
        }
        assert!(read(&bytes).is_err(), "seed {seed}: the checksum is of every byte");

        let content = bytes.len().saturating_sub(4);
        bytes.truncate(content);
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        let Ok((mut store, note)) = Store::read_image(&mut &bytes[..]) else { continue };
        accepted += 1;
        let mut again = Vec::new();
        store.write_image(note, &mut again).expect("memory");
        assert!(again == bytes, "seed {seed}: read and written, but not the same");
        for _ in 0..50 {
            store.apply(&command(&mut rng, level, store.revision()), Answer::Wanted).ok();
        }
    }
    assert!(accepted > 20, "{accepted} were read");
}
