//! The bounds on space and replay, and the behaviour on a full disk.

use std::sync::Arc;

use oarlock_grouplog::{
    GroupLog, GroupStore, LogBatch, LogStore, Options,
    logstore::testing::hard_state,
    wal::{
        self,
        testing::{SimDisk, Unsynced},
    },
};

use crate::{
    DIR, SEGMENT, all, compact, create,
    model::{Model, Workload, contents, is_full, seeds},
    options, push, sweep,
};

#[test]
fn space_replay_and_copies_are_bounded_beside_a_group_that_never_compacts() {
    const INTERVAL: u64 = 4 * SEGMENT;
    let disk = SimDisk::new();
    let log = options(&disk).sweep_bytes(INTERVAL).create(DIR).expect("an empty disk");
    let [mut hoarder, mut busy] = [1, 2].map(|group| log.create_group(group, 1).expect("new"));
    let mut longest = 0;
    for round in 0..12_000 {
        push(&mut busy, 1000).expect("no fault");
        if round % 10 == 0 {
            push(&mut hoarder, 500).and_then(|()| compact(&mut busy)).expect("no fault");
            log.sweep().expect("no fault"); // one slice, so that appends go on within sweeps
            let stats = log.stats();
            assert!(stats.used_bytes <= 4 * stats.live_bytes + 4 * INTERVAL, "G5: {stats:?}");
            let (wal, start) = (log.wal(), log.wal().snapshot().map_or(1, |mark| mark.index + 1));
            if round % 100 == 0 {
                let replayed = wal.entries(start..wal.last_index() + 1, u64::MAX).expect("there");
                longest = longest.max(replayed.iter().map(|it| it.data.len() as u64).sum());
            }
        }
    }
    let stats = log.stats();
    assert!(stats.appended_bytes > 15 * stats.live_bytes, "{stats:?}");
    assert!(stats.swept_bytes <= stats.appended_bytes / 2, "G5: {stats:?}");
    assert!(longest <= 4 * INTERVAL, "G5: a start would read {longest} bytes");
    assert_eq!(all(&hoarder).expect("readable").len(), 1200);

    log.remove_group(1).expect("no fault");
    sweep(&log);
    assert!(log.stats().used_bytes <= 2 * INTERVAL, "G5: freed without another append");
}

#[test]
fn a_table_may_be_larger_than_a_segment() {
    let disk = SimDisk::new();
    let log = create(&disk);
    let mut store = log.create_group(1, 1).expect("new");
    for _ in 0..15_000 {
        push(&mut store, 0).expect("no fault");
    }
    sweep(&log);
    assert!(log.stats().swept_bytes > SEGMENT, "{:?}", log.stats());
    let again = options(&disk.reboot(Unsynced::Lost)).open(DIR).expect("it opens");
    assert_eq!(again.stats().live_bytes, log.stats().live_bytes);
    let stats = again.stats();
    assert!(stats.index_bytes - again.wal().stats().index_bytes < 21 * 15_000, "{stats:?}");
    assert_eq!(all(&again.open_group(1).expect("there")).expect("readable").len(), 15_000);
}

#[test]
fn a_full_disk_refuses_entries_and_is_freed_by_a_release_also_after_a_restart() {
    for restarts in [false, true] {
        let disk = SimDisk::new();
        let mut log = options(&disk).sweep_bytes(1 << 30).create(DIR).expect("an empty disk");
        disk.set_capacity(Some(10 * SEGMENT as usize));
        log.create_group(1, 1).expect("new");

        for _ in 0..3 {
            let (mut store, mut taken) = (log.open_group(1).expect("there"), 0);
            let refusal = loop {
                let mut pushed = push(&mut store, 700);
                if pushed.is_err() {
                    sweep(&log); // the log now knows that the disk is full
                    pushed = push(&mut store, 700);
                }
                match pushed {
                    Ok(()) => taken += 1,
                    Err(error) => break error,
                }
                store.sync().expect("G5: what was taken has space");
                sweep(&log);
            };
            assert!(is_full(&refusal) && taken > 150, "G5: after {taken}: {refusal:?}");

            compact(&mut store).and_then(|()| store.sync()).expect("G5: a release has space");
            if restarts {
                log.close().expect("G5: closing needs no space");
                log = options(&disk).sweep_bytes(1 << 30).open(DIR).expect("it opens");
            }
            sweep(&log);
        }
    }
}

#[test]
fn random_work_on_a_disk_that_fills_up_loses_nothing() {
    for seed in seeds(8) {
        let disk = SimDisk::new();
        let (log, mut work) = (create(&disk), Workload::new(seed, Model::new()));
        let mut refusals = 0;
        for step in 0..1500 {
            if step % 100 == 0 {
                disk.set_capacity(
                    (step % 300 > 0).then(|| work.random.usize(..8 * SEGMENT as usize)),
                );
            }
            match work.step(&log) {
                Ok(()) => {}
                Err(error) if is_full(&error) => refusals += 1,
                Err(error) => panic!("seed {seed}, step {step}: {error:?}"),
            }
        }
        assert_eq!(contents(&log).expect("readable"), *work.model(), "G5: seed {seed}");

        let log = options(&disk.reboot(Unsynced::Lost)).open(DIR).expect("it opens");
        let found = contents(&log).expect("readable");
        assert!(work.history[work.acknowledged..].contains(&found), "G5: seed {seed}");
        assert!(refusals > 0, "seed {seed}: the disk was never full");
    }
}

#[test]
fn a_full_disk_is_freed_although_many_groups_keep_entries_in_every_segment() {
    let disk = SimDisk::new();
    let log = options(&disk).sweep_bytes(u64::MAX).create(DIR).expect("an empty disk");
    disk.set_capacity(Some(40 * SEGMENT as usize));
    let mut stores: Vec<_> =
        (1..=12).map(|group| log.create_group(group, 1).expect("new")).collect();
    let (busy, hoarders) = stores.split_first_mut().expect("some");

    let mut fill = |busy: &mut GroupStore| {
        let round = |round: usize| {
            let pushed = push(busy, 1500).and_then(|()| push(&mut hoarders[round % 11], 100));
            log.sync().expect("G5: what was taken has space");
            pushed.err().inspect(|error| assert!(is_full(error), "{error:?}"))
        };
        (0..).map(round).take_while(Option::is_none).count()
    };
    assert!(fill(busy) > 400);

    // Nothing can be freed yet. Votes and futile sweeps must leave the space for later.
    for term in 1..2000 {
        let _ = busy
            .append(&LogBatch { hard_state: Some(hard_state(term, 1, 0)), ..LogBatch::default() });
        assert!(!log.sweep().expect("G5: no fault"), "G5: a sweep that frees nothing");
    }

    compact(busy).and_then(|()| busy.sync()).expect("G5: a release has space");
    let mut taken = 0;
    for _ in 0..60 {
        sweep(&log);
        taken += fill(busy);
    }
    assert!(taken > 200, "G5: only {taken} rounds fit after the release");
}

/// Sweeps after every four segments.
fn sized(disk: &SimDisk, segment: u64) -> Options {
    let wal = wal::Options::new().vfs(Arc::new(disk.clone())).segment_size(segment);
    options(disk).wal(wal).sweep_bytes(4 * segment)
}

/// Fills a disk of five times `live` segments. Groups 1 to 4 fill the first `live` segments with entries of `len`
/// bytes, and keep them. A sweep follows if `sweeps` is set. Group 5 fills the rest, and releases all its entries.
pub(crate) fn full_behind_live(
    disk: &SimDisk,
    segment: u64,
    live: u64,
    len: usize,
    sweeps: bool,
) -> GroupLog {
    let log = sized(disk, segment).create(DIR).expect("an empty disk");
    disk.set_capacity(Some((5 * live * segment) as usize));
    let mut stores = [1, 2, 3, 4].map(|group| log.create_group(group, 1).expect("new"));
    while log.stats().used_bytes < live * log.wal().batch_limit() {
        for store in &mut stores {
            push(store, len).expect("no fault");
        }
        log.sync().expect("no fault");
    }
    if sweeps {
        sweep(&log);
    }
    let mut busy = log.create_group(5, 1).expect("new");
    while push(&mut busy, segment as usize / 32).and_then(|()| busy.sync()).is_ok() {}
    compact(&mut busy).and_then(|()| busy.sync()).expect("G5: a release has space");
    log
}

#[test]
fn a_full_disk_is_freed_although_its_oldest_segments_are_all_live() {
    let sizes = [(SEGMENT, 40), (SEGMENT, 700), (2 * SEGMENT, 3000), (8 * SEGMENT, 10_000)];
    for (segment, len) in sizes {
        for case in ["full", "reopened", "nearly full"] {
            let disk = SimDisk::new();
            // Tables of so many small batches do not fit into the reserve.
            let mut log = full_behind_live(&disk, segment, 20, len, len < 100);
            let (before, used) = (contents(&log).expect("readable"), log.stats().used_bytes);

            if case == "reopened" {
                log.close().expect("G5: closing needs no space");
                log = sized(&disk, segment).open(DIR).expect("it opens");
            } else if case == "nearly full" {
                disk.set_capacity(Some(101 * segment as usize)); // an ordinary sweep fills the disk
            }

            sweep(&log);
            let context = format!("{case}, segments of {segment}, entries of {len}");
            let again = sized(&disk.after(Unsynced::Lost), segment).open(DIR).expect(&context);
            assert!(contents(&again).expect(&context) == before, "G3: {context}");
            assert!(log.stats().used_bytes < used / 2, "G5: {context}: {:?}", log.stats());
            push(&mut log.open_group(5).expect("there"), 1000).expect(&context);
        }
    }
}

#[test]
fn a_sweep_waits_for_a_release_if_its_tables_and_copies_do_not_fit() {
    let log = full_behind_live(&SimDisk::new(), SEGMENT, 20, 40, false);
    assert!(!log.sweep().expect("no fault"), "G5: a sweep that frees nothing");
    for group in 1..=4 {
        compact(&mut log.open_group(group).expect("there")).expect("G5: a release has space");
    }
    sweep(&log);
    assert!(log.stats().used_bytes < 4 * SEGMENT, "G5: {:?}", log.stats());
}

#[test]
fn sweeps_on_a_full_disk_end_although_their_own_tables_fill_segments() {
    let disk = SimDisk::new();
    let log = create(&disk);
    disk.set_capacity(Some(disk.used() + 2 * SEGMENT as usize));
    let batch = LogBatch { metadata: Some(vec![0; 1000].into()), ..LogBatch::default() };
    for group in 1..=19 {
        let mut store = log.create_group(group, 1).expect("new");
        store.append(&batch).and_then(|()| store.sync()).expect("there is space");
    }
    let mut store = log.open_group(1).expect("there");
    while store.append(&batch).and_then(|()| store.sync()).is_ok() {}
    let slices = (0..200).take_while(|_| log.sweep().expect("no fault")).count();
    assert!((1..200).contains(&slices), "G5: {slices} slices");
}

#[test]
fn a_sweep_skips_an_entry_that_exceeds_the_new_segment_size() {
    let disk = SimDisk::new();
    let large = wal::Options::new().vfs(Arc::new(disk.clone())).segment_size(4 * SEGMENT);
    let log = options(&disk).wal(large).create(DIR).expect("an empty disk");
    push(&mut log.create_group(1, 1).expect("new"), SEGMENT as usize).expect("it fits");
    log.close().expect("no fault");
    let log = options(&disk).open(DIR).expect("it opens");
    let mut busy = log.create_group(2, 1).expect("new");
    for _ in 0..400 {
        push(&mut busy, 2000)
            .and_then(|()| compact(&mut busy))
            .and_then(|()| busy.sync())
            .expect("no fault");
        sweep(&log);
    }
    assert_eq!(all(&log.open_group(1).expect("there")).expect("readable").len(), 1);
}

/// Sweeps bound space and replay, and wait for no group (G5).
#[test]
fn removed_groups_add_little_to_the_replay() {
    const GROUPS: u64 = 2000;
    let disk = SimDisk::new();
    let log = options(&disk).sweep_bytes(64 << 20).create(DIR).expect("an empty disk");
    for group in 1..=GROUPS {
        let mut store = log.create_group(group, 1).expect("new");
        for _ in 0..10 {
            push(&mut store, 100).expect("no fault");
        }
        log.remove_group(group).expect("it exists");
        sweep(&log);
    }
    let records = log.wal().last_index() - log.wal().first_index();
    assert!(records < 4 * GROUPS, "G5: {records} records");
    assert_eq!((log.tombstone(GROUPS), log.tombstone(GROUPS + 1)), (Some(1), None));
}
