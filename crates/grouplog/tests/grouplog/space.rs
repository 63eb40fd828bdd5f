//! What sweeps bound, and a full disk.

use oarlock_grouplog::{
    LogStore,
    wal::testing::{SimDisk, Unsynced},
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
    for round in 0..6000 {
        push(&mut busy, 1000).expect("no fault");
        if round % 10 == 0 {
            push(&mut hoarder, 500).and_then(|()| compact(&mut busy)).expect("no fault");
            sweep(&log);
            let stats = log.stats();
            assert!(stats.used_bytes <= 4 * stats.live_bytes + 4 * INTERVAL, "G5: {stats:?}");
            let replayed =
                log.wal().last_index() - log.wal().snapshot().map_or(0, |mark| mark.index);
            assert!(replayed < 1000, "G5: a start would read {replayed} records");
        }
    }
    let stats = log.stats();
    assert!(stats.appended_bytes > 15 * stats.live_bytes, "{stats:?}");
    assert!(stats.swept_bytes <= stats.appended_bytes / 2, "G5: {stats:?}");
    assert_eq!(all(&hoarder).expect("readable").len(), 600);

    log.remove_group(1).expect("no fault");
    sweep(&log);
    assert!(log.stats().used_bytes <= 2 * INTERVAL, "G5: freed without another append");
}

#[test]
fn a_table_may_be_larger_than_a_segment() {
    let disk = SimDisk::new();
    let log = create(&disk);
    let mut store = log.create_group(1, 1).expect("new");
    (0..15_000).for_each(|_| push(&mut store, 0).expect("no fault"));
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
                    sweep(&log); // which knows now that the disk is full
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
