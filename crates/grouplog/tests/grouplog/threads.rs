//! Writers, readers and the sweeper at once, on real files.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use oarlock_grouplog::{
    GroupStore, LogBatch, LogError, LogReader, LogStore, Options, logstore::testing::mark, wal,
};

use crate::{SEGMENT, all, entry};

/// Appends, and now and then replaces its last entries. An even group keeps only the last 20 entries.
fn write(store: &mut GroupStore, random: &mut fastrand::Rng, term: &mut u64) {
    let (reader, group) = (store.reader(), store.group());
    let mut first = reader.last_index() + 1;
    if first > 5 && random.u8(0..5) == 0 {
        (*term, first) = (*term + 1, first - random.u64(1..3));
    }
    let len = if group % 2 == 0 { 1500 } else { 0 };
    let entries = [first, first + 1].map(|index| entry(group, index, *term, len));
    store.append(&LogBatch::of(&entries)).expect("no fault");
    if group % 2 == 0 && first > reader.first_index() + 20 {
        let covered = mark(first - 20, reader.term(first - 20).expect("held"));
        store
            .append(&LogBatch { compact: Some(covered), ..LogBatch::default() })
            .expect("no fault");
        store.release(first - 19).expect("covered");
    }
    store.sync().expect("no fault");
}

fn read(group: u64, reader: &dyn LogReader) {
    let (first, last) = (reader.first_index(), reader.last_index());
    match reader.entries(first, last + 1, u64::MAX) {
        Ok(entries) => {
            assert!(entries.is_sorted_by_key(|entry| entry.term));
            for (index, found) in (first..).zip(entries) {
                assert_eq!(found, entry(group, index, found.term, found.data.len()), "G2");
            }
        }
        Err(LogError::Compacted { .. } | LogError::Unavailable { .. }) => {}
        Err(error) => panic!("G2: {error:?}"),
    }
}

#[test]
fn readers_and_writers_do_not_notice_sweeps() {
    let dir = tempfile::tempdir().expect("a directory");
    let wal = wal::Options::new().segment_size(SEGMENT).unsafe_no_fsync(true);
    let options = Options::new().wal(wal).sweep_bytes(0);
    let log = options.create(dir.path()).expect("empty");
    let mut stores: Vec<_> =
        (1..=4).map(|group| log.create_group(group, 1).expect("new")).collect();

    let (is_done, deadline) = (AtomicBool::new(false), Instant::now() + Duration::from_mins(2));
    thread::scope(|scope| {
        for store in &mut stores {
            let (group, reader, is_done) = (store.group(), store.reader(), &is_done);
            scope.spawn(move || {
                let (mut random, mut term) = (fastrand::Rng::with_seed(group), 1);
                while !is_done.load(Relaxed) {
                    write(store, &mut random, &mut term);
                    thread::sleep(Duration::from_millis(1 + group % 2 * 9));
                }
            });
            scope.spawn(move || {
                while !is_done.load(Relaxed) {
                    read(group, &*reader);
                    thread::sleep(Duration::from_millis(1));
                }
            });
        }

        // The first records belong to groups that never release, so only copies can free them.
        while (log.stats().sweeps < 15 || log.wal().first_index() < 100)
            && Instant::now() < deadline
        {
            thread::sleep(Duration::from_millis(10));
        }
        is_done.store(true, Relaxed);
    });
    assert!(Instant::now() < deadline, "the thread did not sweep: {:?}", log.stats());

    let before: Vec<_> = stores.iter().map(|store| all(store).expect("readable")).collect();
    log.close().expect("no fault");
    let log = options.open(dir.path()).expect("it opens");
    for (group, entries) in (1..).zip(before) {
        assert_eq!(all(&log.open_group(group).expect("there")).expect("readable"), entries);
    }
}
