//! Damaged files, and malformed records.

use std::{path::Path, sync::Arc};

use oarlock_grouplog::{
    Error, GroupLog, LogError, LogStore,
    wal::{
        self, Batch, Vfs,
        testing::{SimDisk, Unsynced},
    },
};

use crate::{
    DIR, SEGMENT, all, compact, create,
    model::{Model, Workload, contents, seeds},
    options, push,
    space::full_behind_live,
    sweep,
};

/// Flips a bit of `text` in the segment that has it.
fn spoil(disk: &SimDisk, text: &str) {
    let mut found = 0;
    for name in disk.list(Path::new(DIR)).expect("a directory") {
        disk.tamper(Path::new(DIR).join(name), |bytes| {
            if let Some(at) = bytes.windows(text.len()).position(|it| it == text.as_bytes()) {
                bytes[at] ^= 1;
                found += 1;
            }
        });
    }
    assert_eq!(found, 1, "{text}");
}

/// Makes the sector with `text` unreadable.
fn make_unreadable(disk: &SimDisk, text: &str) {
    for name in disk.list(Path::new(DIR)).expect("a directory") {
        let path = Path::new(DIR).join(name);
        let bytes = disk.contents(&path).expect("listed");
        if let Some(at) = bytes.windows(text.len()).position(|it| it == text.as_bytes()) {
            disk.make_unreadable(path, at);
        }
    }
}

/// Appends to group 3 and releases, until `done`.
fn churn(log: &GroupLog, done: impl Fn() -> bool) {
    let mut busy = log.open_group(3).expect("created");
    for _ in 0..1000 {
        if done() {
            return;
        }
        push(&mut busy, 2000).and_then(|()| compact(&mut busy)).expect("no fault");
        sweep(log);
    }
    panic!("G4: the sweeps made no progress");
}

/// Three entries in each of the groups 1 to 3.
fn filled(disk: &SimDisk) -> GroupLog {
    let log = create(disk);
    for group in 1..=3 {
        let mut store = log.create_group(group, 1).expect("new");
        for _ in 0..3 {
            push(&mut store, 0).expect("no fault");
        }
    }
    log
}

#[test]
fn a_corrupt_record_in_the_replay_fails_the_open() {
    let disk = SimDisk::new();
    filled(&disk).close().expect("no fault");
    spoil(&disk, "<1/2@1>");
    let error = options(&disk).open(DIR).expect_err("G4");
    assert!(matches!(error, Error::Wal(wal::Error::Corrupt { .. })), "{error:?}");
}

/// The block is in a sealed segment, which the underlying log opens from the segment's footer.
#[test]
fn an_unreadable_block_is_damage_whether_it_is_replayed_or_older() {
    for sweeps in [0, 1] {
        let disk = SimDisk::new();
        let log = filled(&disk);
        let mut store = log.open_group(1).expect("there");
        push(&mut store, 5000).and_then(|()| push(&mut store, 0)).expect("no fault");
        churn(&log, || log.wal().stats().rolls > 0 && log.stats().sweeps == sweeps);
        log.close().expect("no fault");
        make_unreadable(&disk, "<1/5@1>");
        let opened = options(&disk).open(DIR);
        assert_eq!(opened.is_ok(), sweeps == 1, "G4");
        let error = match opened {
            Ok(log) => format!("{:?}", all(&log.open_group(1).expect("there")).expect_err("G4")),
            Err(error) => format!("{error:?}"),
        };
        assert!(error.contains("00000001.wal, offset 16384: the disk cannot read"), "W16: {error}");
    }
}

#[test]
fn an_older_corrupt_record_fails_only_its_own_reads_and_pins_no_segment() {
    let disk = SimDisk::new();
    let log = filled(&disk);
    churn(&log, || log.stats().sweeps == 1);
    log.close().expect("no fault");
    spoil(&disk, "<1/2@1>");
    let check = |log: &GroupLog| {
        let reader = log.open_group(1).expect("there").reader();
        let read = reader.entries(1, 4, u64::MAX);
        assert!(matches!(read, Err(LogError::Corrupt { .. })), "G4: {read:?}");
        for index in [1, 3] {
            assert_eq!(reader.entries(index, index + 1, 0).expect("intact").len(), 1);
        }
        assert_eq!(all(&log.open_group(2).expect("there")).expect("intact").len(), 3);
    };
    let log = options(&disk).open(DIR).expect("the record is not replayed");
    check(&log);

    churn(&log, || log.wal().first_index() > 20);
    check(&log);
    let log = options(&disk.reboot(Unsynced::Lost)).open(DIR).expect("it opens");
    check(&log);

    let mut repaired = log.open_group(1).expect("there");
    compact(&mut repaired)
        .and_then(|()| push(&mut repaired, 0))
        .expect("a snapshot covers the loss");
    assert_eq!(all(&repaired).expect("intact").len(), 1);
}

#[test]
fn corrupt_entries_stay_unreadable_after_a_full_disk_frees_their_segment() {
    let disk = SimDisk::new();
    let log = full_behind_live(&disk, SEGMENT, 3, 700, false);
    while log.stats().sweeps == 0 {
        log.sweep().expect("no fault");
    }
    log.close().expect("no fault");
    spoil(&disk, "<1/2@1>");
    let log = options(&disk).sweep_bytes(u64::MAX).open(DIR).expect("the record is not replayed");
    while log.wal().first_index() == 1 {
        assert!(log.sweep().expect("no fault"), "G5: the full disk was not noticed");
    }
    log.close().expect("no fault");
    let log = options(&disk).open(DIR).expect("it opens");
    let (reader, last) = (log.open_group(1).expect("there").reader(), log.wal().last_index());
    assert!(matches!(reader.entries(2, 3, 0), Err(LogError::Corrupt { .. })), "G4");

    while log.sweep().expect("G4: a lost record stops no sweep") {}
    assert!(log.wal().first_index() > last / 4, "G4: {:?}", log.stats());
    assert!(matches!(reader.entries(2, 3, 0), Err(LogError::Corrupt { .. })), "G4");
}

#[test]
fn a_corrupt_sector_is_detected_or_harmless_and_never_yields_wrong_data() {
    let disk = SimDisk::new();
    let (log, mut work) = (create(&disk), Workload::new(1, Model::new()));
    for _ in 0..900 {
        work.step(&log).expect("no fault");
    }
    log.close().expect("no fault");
    let mut refused = 0;
    for seed in seeds(300) {
        let disk = disk.fork();
        let rot = disk.rot(seed, |path| path.extension().is_some_and(|it| it == "wal"));
        match options(&disk).open(DIR).map_err(LogError::from).and_then(|log| contents(&log)) {
            Ok(found) => assert_eq!(found, *work.model(), "G4: seed {seed}, {rot:?}"),
            Err(LogError::Corrupt { .. }) => refused += 1,
            Err(error) => panic!("seed {seed}, {rot:?}: {error:?}"),
        }
    }
    assert!(refused > 30, "only {refused} were refused");
}

/// Another writer, or a bug, can produce a malformed record with a valid checksum.
#[test]
fn malformed_records_cause_no_panic() {
    let disk = SimDisk::new();
    let (log, mut work) = (create(&disk), Workload::new(2, Model::new()));
    while log.stats().sweeps == 0 {
        work.step(&log).expect("no fault");
    }
    for _ in 0..30 {
        work.step(&log).expect("no fault");
    }
    log.sync().expect("no fault");

    let (source, mut refused) = (log.wal(), 0);
    let records = source.entries(1..source.last_index() + 1, u64::MAX).expect("all are there");
    let mark = source.snapshot().expect("swept");

    for seed in seeds(400) {
        let (mut random, mut records) = (fastrand::Rng::with_seed(seed), records.clone());
        let from = if seed % 4 == 0 { 0 } else { mark.index as usize };
        let at = random.usize(from..records.len());
        let (record, mut data) = (&mut records[at], Vec::new());
        data.extend_from_slice(&record.data);
        let place = random.usize(..data.len().min(60));
        match seed % 5 {
            0 => data.truncate(place),
            1 => record.kind = random.u8(0..8),
            2 => {
                let largest_varint = [0xff; 9].into_iter().chain([1]);
                drop(data.splice(place..=place, largest_varint));
            }
            _ => data[place] = random.u8(..),
        }
        record.data = data.into();

        let disk = SimDisk::new();
        let wal = wal::Options::new().vfs(Arc::new(disk.clone())).segment_size(8 * SEGMENT);
        let wal = wal.create(DIR, &source.metadata()).expect("new");
        let _ticket = wal.append(&Batch::of(&records).with_compact(mark.clone())).expect("it fits");
        wal.close().expect("no fault");

        let opened = options(&disk).open(DIR).map_err(LogError::from);
        match opened.and_then(|log| contents(&log)) {
            Ok(_) => {}
            Err(LogError::Corrupt { .. }) => refused += 1,
            Err(error) => panic!("seed {seed}: {error:?}"),
        }
    }

    assert!(refused > 100, "only {refused} were refused");
}

#[test]
fn a_foreign_log_and_a_newer_format_get_their_own_errors() {
    for (metadata, text) in
        [("member 1", "not the log of many"), ("oarlock-grouplog\x02", "format 2")]
    {
        let disk = SimDisk::new();
        let wal = wal::Options::new().vfs(Arc::new(disk.clone())).segment_size(SEGMENT);
        wal.create(DIR, metadata.as_bytes()).expect("new");
        let error = options(&disk).open_or_create(DIR).expect_err(text).to_string();
        assert!(error.contains(text), "{error}");
    }
}
