//! Power cuts after every operation on the disk, and failing operations.

use oarlock_grouplog::wal::testing::{Fault, Op, SimDisk, Unsynced};

use crate::{
    DIR, SEGMENT, create,
    model::{Model, Workload, contents, seeds},
    options,
    space::full_behind_live,
    sweep,
};

/// Each crash state must recover to a prefix with all acknowledged changes, and accept further writes.
#[test]
fn acknowledged_writes_survive_any_crash_even_during_a_sweep() {
    for seed in seeds(1) {
        let disk = SimDisk::new();
        let (log, mut work) = (create(&disk), Workload::new(seed, Model::new()));
        disk.record();
        let first = log.wal().first_index();

        // Run until a sweep has copied the first entries of group 1, and freed their segment.
        while log.wal().first_index() == first || log.stats().sweeps < 7 {
            work.step(&log).expect("no fault");
            disk.note(format!("{} {}", work.acknowledged, work.history.len()));
            assert!(work.history.len() < 2000, "seed {seed}: nothing was freed");
        }

        let mut states = 0;
        for point in disk.crash_points() {
            let note = point.notes.last().map_or("0 1", String::as_str);
            let numbers: Vec<usize> =
                note.split(' ').map(|it| it.parse().expect("noted")).collect();
            // The step in progress may have made one more change.
            let allowed = &work.history[numbers[0]..work.history.len().min(numbers[1] + 1)];

            for outcome in point.disk.outcomes(1) {
                let context = format!("seed {seed}, after {} changes, {outcome:?}", point.changes);
                let after = point.disk.after(outcome);
                let log = options(&after)
                    .open(DIR)
                    .unwrap_or_else(|error| panic!("G3: {context}: {error:?}"));
                let found =
                    contents(&log).unwrap_or_else(|error| panic!("G3: {context}: {error:?}"));
                assert!(allowed.contains(&found), "G1: {context}");

                states += 1;
                if states % 8 == 0 {
                    sweep(&log);
                    let log = options(&after.reboot(Unsynced::Lost)).open(DIR).expect(&context);
                    assert_eq!(
                        contents(&log).expect(&context),
                        found,
                        "G3: {context}, swept again"
                    );
                }
            }
        }

        assert!(states > 1000, "seed {seed}: only {states} states");
    }
}

#[test]
fn a_crash_while_freeing_a_full_disk_loses_nothing() {
    let disk = SimDisk::new();
    let log = full_behind_live(&disk, SEGMENT, 3, 700, false);
    let (before, used) = (contents(&log).expect("readable"), log.stats().used_bytes);
    disk.record();
    sweep(&log);
    assert!(log.stats().used_bytes < used);
    for point in disk.crash_points() {
        for outcome in point.disk.outcomes(0) {
            let context = format!("G3: after {} changes, {outcome:?}", point.changes);
            let log = options(&point.disk.after(outcome)).open(DIR).expect(&context);
            assert!(contents(&log).expect(&context) == before, "{context}");
        }
    }
}

#[test]
fn a_failing_disk_loses_nothing_that_was_acknowledged() {
    let mut reported = 0;
    for seed in seeds(40) {
        let disk = SimDisk::new();
        let (log, mut work) = (create(&disk), Workload::new(seed, Model::new()));
        let op = [Op::Write, Op::Sync, Op::SyncDir, Op::Rename][seed as usize % 4];
        let most = if seed % 4 < 2 { 100 } else { 12 };
        disk.fail_nth(op, work.random.u64(1..most), Fault::Io);
        reported += u64::from((0..2000).any(|_| work.step(&log).is_err()));
        for _ in 0..20 {
            let _ = work.step(&log); // writes acknowledged after the fault must survive too
        }
        let outcome = work.random.choice(disk.outcomes(2)).expect("some");
        let log = options(&disk.reboot(outcome)).open(DIR).expect("it opens");
        let found = contents(&log).expect("readable");
        assert!(work.history[work.acknowledged..].contains(&found), "G1: seed {seed}");
    }

    // Not every fault is reported: if recycling a segment fails, the log creates a new one.
    assert!(reported > seeds(40).end / 2, "only {reported} failures were reported");
}
