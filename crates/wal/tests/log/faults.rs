//! Disks that report errors: EIO poisons the log for good, a full disk only pauses it.

use std::assert_matches;
use std::path::Path;

use oarlock_wal::testing::{Fault, Op, SimDisk, Unsynced};
use oarlock_wal::{Batch, Error, HardState, NoRoom, SnapshotMark, Vfs, Wal};

use crate::crash::{last_noted, workload};
use crate::util::{
    DIR, ENTRY_HEADER, FRAME_HEADER, Model, OwnedBatch, SECTOR, SEGMENT_LEN, all_entries, append,
    end_of, options, reopen, room_for, segment, sized_entries, small_entries,
};

/// O13. The kernel may report a failed sync only once (fsyncgate): a second sync would succeed without writing
/// anything.
#[test]
fn a_failed_sync_is_never_retried() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    append(&log, &Batch::of(&small_entries(1..=2, 1)));
    let early = log.append(&Batch::default()).expect("nothing to write");
    let ticket = log.append(&Batch::of(&small_entries(3..=4, 1))).expect("appends");
    disk.fail_nth(Op::Sync, 1, Fault::Io);
    assert_matches!(log.wait(ticket), Err(Error::Io { op: "sync", .. }));
    let syncs = disk.count(Op::Sync);
    assert_matches!(log.wait(ticket), Err(Error::Poisoned { .. }));
    let Err(Error::Poisoned { cause }) = log.sync() else { panic!("it took another sync") };
    assert_eq!(
        cause.to_string(),
        format!("cannot sync {}", segment(1).display()),
        "why, and where"
    );
    assert_matches!(log.append(&Batch::of(&small_entries(5..=5, 1))), Err(Error::Poisoned { .. }));
    assert_matches!(log.release(1), Err(Error::Poisoned { .. }));
    assert_matches!(log.prepare(), Err(Error::Poisoned { .. }));
    assert_matches!(log.idle(), Err(Error::Poisoned { .. }));
    log.wait(early).expect("was durable before");
    assert_eq!(all_entries(&log).len(), 4, "reads go on");
    assert_matches!(log.close(), Err(Error::Poisoned { .. }));
    assert_eq!(disk.count(Op::Sync), syncs, "nobody tried again");

    // The page cache still shows bytes that never reached the disk. Recovery writes again what it accepts (O20).
    let disk = disk.kill();
    let accepted = all_entries(&reopen(&disk).expect("opens"));
    let log = reopen(&disk.reboot(Unsynced::Lost)).expect("opens");
    assert_eq!(all_entries(&log), accepted);
}

#[test]
fn a_failed_or_short_write_poisons() {
    for fault in [Fault::Io, Fault::NoSpace, Fault::Short(30)] {
        let disk = SimDisk::new();
        let log = options(&disk).create(DIR, b"").expect("creates");
        append(&log, &Batch::of(&small_entries(1..=2, 1)));
        disk.fail_nth(Op::Write, 1, fault);
        let error = log.append(&Batch::of(&small_entries(3..=3, 1))).expect_err("fails");
        assert!(matches!(error, Error::Io { op: "write to", .. }), "{error}");
        assert_matches!(
            log.append(&Batch::of(&small_entries(3..=3, 1))),
            Err(Error::Poisoned { .. })
        );
        assert_eq!(log.last_index(), 2, "not readable either");
        drop(log);
        assert_eq!(reopen(&disk.kill()).expect("opens").last_index(), 2);
    }
}

#[test]
fn a_full_disk_refuses_the_roll_and_the_log_goes_on_when_there_is_space_again() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    disk.set_capacity(Some(SEGMENT_LEN + 32)); // the first segment and the lock file
    assert_matches!(log.prepare(), Err(Error::NoSpace { .. }));
    append(&log, &Batch::of(&sized_entries(1..=18, 1, 1000)));
    let left = log.space_left();
    assert!(left < 3000, "{left} left");

    for _ in 0..3 {
        let refused = log.append(&Batch::of(&sized_entries(19..=21, 1, 1000)));
        assert_matches!(refused, Err(Error::NoSpace { .. }));
    }
    append(&log, &Batch::of(&small_entries(19..=19, 1))); // an entry that fits is still accepted
    assert_eq!(log.last_index(), 19);

    disk.set_capacity(None);
    append(&log, &Batch::of(&sized_entries(20..=21, 1, 1000)));
    assert_eq!(log.last_index(), 21);
    let log = reopen(&disk.reboot(Unsynced::Lost)).expect("opens");
    assert_eq!((log.last_index(), log.recovery().torn.clone()), (21, None));
}

/// Every call of a script fails once, or from then on: no acknowledged entry is lost, and nothing panics.
#[test]
fn any_failing_call_loses_nothing_acknowledged() {
    use crate::crash::Step::{Append, Finish, Idle, Prepare, Release, Sync};
    let ops = [Op::Write, Op::Sync, Op::SyncDir, Op::Create, Op::Rename, Op::Remove, Op::Read];

    let mut failed = 0;
    for op in ops {
        for nth in 1.. {
            let fault = if nth % 2 == 0 { Fault::Io } else { Fault::NoSpace };
            let context = format!("{op:?} number {nth} fails with {fault:?}");
            let disk = SimDisk::new();
            let log = options(&disk).create(DIR, b"me").expect("no fault yet");
            let begun = disk.count(op);
            disk.fail_nth(op, nth, fault);

            let mut history = vec![Model { metadata: "me".into(), ..Model::default() }];
            let mut notes = Vec::new();
            let mut error = None;
            for step in workload() {
                let synced = |notes: &mut Vec<String>, history: &Vec<Model>| {
                    notes.push(format!("synced {}", history.len() - 1));
                };
                let done = match step {
                    Append(batch) => log.append(&batch.as_batch()).map(|_| {
                        let mut model = history.last().expect("never empty").clone();
                        model.apply(&batch);
                        history.push(model);
                    }),
                    Sync => log.sync().map(|()| synced(&mut notes, &history)),
                    Release(before) => {
                        history.last_mut().expect("never empty").released = before;
                        log.release(before).map(|_| synced(&mut notes, &history))
                    }
                    Prepare => log.prepare().map(drop),
                    Finish => log.finish_segment().map(drop),
                    Idle => log.idle().map(drop),
                };
                if let Err(e) = done {
                    error = Some(e);
                    break;
                }
            }
            drop(log);

            let hit = disk.count(op) - begun >= nth;
            let promised = last_noted(&notes, "synced").unwrap_or(0);
            let log = reopen(&disk.reboot(Unsynced::Random(nth)))
                .unwrap_or_else(|e| panic!("{context} ({error:?}): {e}"));
            let released = history.last().expect("never empty").released.max(1);
            let found = history[promised..]
                .iter()
                .any(|model| Model { released, ..model.clone() }.difference(&log).is_none());
            assert!(found, "{context} ({error:?}): lost or invented");

            failed += u64::from(hit);
            if !hit {
                break;
            }
        }
    }

    assert!(failed > 60, "only {failed} calls failed");
}

/// A preparation touches no segment of the log. So any failure in it can be retried, and does not poison the log.
#[test]
fn a_preparation_that_fails_can_be_tried_again() {
    for op in [Op::Create, Op::Write, Op::Sync, Op::Rename] {
        let disk = SimDisk::new();
        let log = options(&disk).create(DIR, b"").expect("creates");
        append(&log, &Batch::of(&sized_entries(1..=18, 1, 1000)));
        disk.fail_from(op, 1, Fault::Io);
        let error = log.prepare().expect_err("fails");
        assert!(matches!(error, Error::NotPrepared { .. }), "{op:?}: {error}");

        disk.heal();
        disk.fail_nth(op, 1, Fault::Io);
        let batch = sized_entries(19..=30, 1, 1000);
        let error = log.append(&Batch::of(&batch)).expect_err("has to prepare a segment itself");
        assert!(matches!(error, Error::NotPrepared { .. }), "{op:?}: {error}");
        assert_eq!((log.last_index(), all_entries(&log).len()), (18, 18), "{op:?}");

        append(&log, &Batch::of(&batch));
        assert_eq!(log.prepare().expect("prepares"), 2, "{op:?}");
        let log = reopen(&disk.reboot(Unsynced::Lost)).expect("opens");
        assert_eq!((log.last_index(), log.recovery().temporaries.len()), (30, 0), "{op:?}");
    }
}

/// Unlike the rest of a preparation, the sync of the directory also concerns the names of the log's segments.
#[test]
fn a_failed_sync_of_the_directory_poisons() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    disk.fail_nth(Op::SyncDir, 1, Fault::Io);
    assert_matches!(log.prepare(), Err(Error::Io { .. }));
    assert_matches!(log.append(&Batch::of(&small_entries(1..=1, 1))), Err(Error::Poisoned { .. }));

    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    append(&log, &Batch::of(&sized_entries(1..=18, 1, 1000)));
    append(&log, &Batch::of(&sized_entries(19..=30, 1, 1000)));
    append(&log, &Batch::compact(SnapshotMark::new(20, 1, "")));
    disk.fail_nth(Op::SyncDir, 1, Fault::Io);
    assert_matches!(log.release(21), Err(Error::Io { .. }));
    assert_matches!(log.release(21), Err(Error::Poisoned { .. }));
}

#[test]
fn a_full_disk_does_not_keep_the_log_from_opening() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    log.prepare().expect("prepares");
    let _ = log.append(&Batch::of(&small_entries(1..=5, 1))).expect("appends");
    let disk = disk.kill();
    disk.set_capacity(room_for(3)); // no room for more
    let log = reopen(&disk).expect("prepared segments are removed");
    assert!(log.recovery().rewritten > 0);
    assert_eq!((log.last_index(), log.stats().segments), (5, 2));
    let disk = disk.reboot(Unsynced::Lost);
    assert_eq!(reopen(&disk).expect("opens").last_index(), 5);

    let log = reopen(&disk).expect("opens");
    let _ = log.append(&Batch::of(&small_entries(6..=6, 1))).expect("appends");
    let disk = disk.kill();
    disk.set_capacity(room_for(2));
    assert_eq!(reopen(&disk).expect("the last one is removed").last_index(), 6);
    let disk = disk.kill();
    let log = reopen(&disk).expect("opens");
    let _ = log.append(&Batch::of(&small_entries(7..=7, 1))).expect("appends");
    let disk = disk.kill();
    disk.set_capacity(room_for(1));
    assert!(matches!(reopen(&disk), Err(Error::NoSpace { .. })), "nothing is left to remove");
    disk.set_capacity(None);
    assert_eq!(reopen(&disk).expect("nothing was lost").last_index(), 7);
}

/// A quota, or a limit on the size of files, does not poison the log either.
#[test]
fn every_kind_of_lack_of_space_can_be_retried() {
    for (fault, missing) in [
        (Fault::NoSpace, NoRoom::Disk),
        (Fault::Quota, NoRoom::Quota),
        (Fault::FileSize, NoRoom::FileSize),
    ] {
        let disk = SimDisk::new();
        disk.fail_nth(Op::Write, 1, fault);
        let error = options(&disk).create(DIR, b"").expect_err("no room for the first segment");
        assert!(matches!(error, Error::NoSpace { .. }), "{error}");
        let log = options(&disk).create(DIR, b"").expect("creates");
        disk.fail_nth(Op::Write, 1, fault);
        let Err(Error::NoSpace { source, .. }) = log.prepare() else { panic!("{fault:?}") };
        assert_eq!(NoRoom::of(&source), Some(missing));
        append(&log, &Batch::of(&small_entries(1..=1, 1)));
        assert_eq!(log.prepare().expect("there is room now"), 2);
    }
}

/// A torn tail cannot be copied because the disk is full. Prepared segments are removed to make room. If that is not
/// enough, the attempt leaves nothing behind.
#[test]
fn a_torn_tail_does_not_keep_the_log_from_opening_on_a_full_disk() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    append(&log, &Batch::of(&small_entries(1..=3, 1)));
    log.prepare().expect("prepares");
    disk.cut_power_after_bytes(700);
    let _ = log.append(&Batch::of(&sized_entries(4..=4, 1, 4000)));
    let disk = disk.reboot(Unsynced::Kept);
    let full = disk.fork();
    full.set_capacity(Some(disk.used() + 100));
    let log = reopen(&full).expect("prepared segments are removed");
    assert_eq!((log.last_index(), log.recovery().torn.is_some()), (3, true));

    for number in [3, 2] {
        disk.remove(&segment(number)).expect("removes"); // no prepared segment is left to remove
    }
    let names = |disk: &SimDisk| disk.list(Path::new(DIR)).expect("lists");
    let before = names(&disk);
    for room in [100, 1000] {
        disk.set_capacity(Some(disk.used() + room)); // too little for the copy of the tail, or for that of the segment
        for _ in 0..3 {
            let refused = reopen(&disk);
            assert!(matches!(refused, Err(Error::NoSpace { .. })), "{refused:?}");
            let kept = names(&disk).len() - before.len();
            assert_eq!(kept, usize::from(room > 700), "at most one copy: {:?}", names(&disk));
        }
    }
    disk.set_capacity(None);
    let log = reopen(&disk).expect("nothing was lost");
    assert_eq!((log.last_index(), log.recovery().torn.is_some()), (3, true));
}

/// Each sync of an opening fails in turn, and the next process opens the log. That process clears the clean flag on the
/// disk too, before it writes a frame. Otherwise damage to proven batches could go unnoticed.
#[test]
fn a_sync_that_failed_while_opening_hides_no_damage_later() {
    for nth in 1.. {
        let disk = SimDisk::new();
        let log = options(&disk).create(DIR, b"").expect("creates");
        append(&log, &Batch::of(&small_entries(1..=3, 1)));
        log.close().expect("closes");
        disk.fail_nth(Op::Sync, nth, Fault::Io);
        let failed = reopen(&disk).is_err();
        let log = reopen(&disk).expect("opens");
        let end = end_of(&log);
        for index in 4..=6 {
            append(&log, &Batch::of(&small_entries(index..=index, 1)));
        }
        let disk = disk.reboot(Unsynced::Lost);
        assert_eq!(reopen(&disk.fork()).expect("opens").last_index(), 6);

        let in_entry_4 = end.offset() as usize + 60;
        assert!(disk.tamper(segment(1), |bytes| bytes[in_entry_4] ^= 1));
        let opened = reopen(&disk).map(|log| log.last_index());
        assert!(
            matches!(opened, Err(Error::Corrupt { .. })),
            "SILENT LOSS: {opened:?}, sync {nth}"
        );

        if !failed {
            assert!(nth > 1, "nothing failed");
            break;
        }
    }
}

/// A torn tail is still on the disk if its removal could not be synced, whatever the page cache shows.
#[test]
fn a_tail_whose_cut_failed_does_not_come_back() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    append(&log, &Batch::of(&small_entries(1..=3, 1)));
    log.idle().expect("marks");

    let end = end_of(&log).offset() as usize;
    let headers = FRAME_HEADER + ENTRY_HEADER;
    let fits = (end + headers + 400).next_multiple_of(SECTOR) - end - headers; // the next batch begins a sector
    let (four, five) = (sized_entries(4..=4, 1, fits), sized_entries(5..=5, 1, 300));
    let _ = log.append(&Batch::of(&four)).expect("appends");
    let _ = log.append(&Batch::of(&five)).expect("appends");

    let mut failed = 0;
    for outcome in disk.every_outcome(100, 1) {
        for nth in 1.. {
            let disk = disk.after(outcome);
            disk.fail_nth(Op::Sync, nth, Fault::Io);
            if reopen(&disk).is_ok() {
                break;
            }
            failed += 1;

            let log = reopen(&disk).expect("opens");
            if log.last_index() == 3 {
                append(&log, &Batch::of(&four));
                let log = reopen(&disk.reboot(Unsynced::Lost)).expect("opens");
                assert_eq!(log.last_index(), 4, "{outcome:?}, sync {nth}: a torn batch came back");
            }
        }
    }

    assert!(failed > 50, "{failed} openings failed");
}

/// A script for two consecutive processes, and the states that it reached before a call failed.
struct TwoProcesses {
    disk: SimDisk,
    history: Vec<Model>,
    /// The newest state that was promised to be durable.
    promised: usize,
}

impl TwoProcesses {
    fn append(&mut self, log: &Wal, batch: OwnedBatch) -> Result<(), Error> {
        let mut model = self.history.last().expect("never empty").clone();
        model.apply(&batch);
        self.history.push(model); // the disk may hold it even if the write reported a failure
        log.append(&batch.as_batch()).map(drop)
    }

    fn sync(&mut self, log: &Wal) -> Result<(), Error> {
        log.sync()?;
        self.promised = self.history.len() - 1;
        Ok(())
    }

    fn release(&mut self, log: &Wal, before: u64) -> Result<(), Error> {
        let model = self.history.last_mut().expect("never empty");
        model.released = model.released.max(before);
        log.release(before)?;
        self.promised = self.history.len() - 1;
        Ok(())
    }

    /// The first process, which uses every operation on the disk: creation, appends, rolls with and without prepared
    /// segments, overwriting, marks, footers, release, spares, recycling, closing and opening. It ends as if killed.
    fn first_process(&mut self) -> Result<(), Error> {
        let log = options(&self.disk).create(DIR, b"me")?;
        let state = |term, commit| Some(HardState { term, vote: 1, commit });
        self.append(
            &log,
            OwnedBatch { hard_state: state(1, 0), ..OwnedBatch::of(small_entries(1..=3, 1)) },
        )?;
        self.sync(&log)?;
        self.append(&log, OwnedBatch::of(sized_entries(4..=14, 1, 1600)))?; // rolls, nothing prepared
        self.sync(&log)?;
        log.prepare()?;
        self.append(&log, OwnedBatch::of(sized_entries(15..=25, 1, 1600)))?;
        self.append(&log, OwnedBatch::of(small_entries(20..=21, 2)))?;
        self.sync(&log)?;
        log.finish_segment()?;
        log.idle()?;
        let mark = SnapshotMark::new(19, 1, "conf");
        self.append(
            &log,
            OwnedBatch { compact: Some(mark), hard_state: state(2, 19), ..OwnedBatch::default() },
        )?;
        self.release(&log, 15)?; // two segments become spares
        log.prepare()?; // the next segments are made of them
        self.append(&log, OwnedBatch::of(sized_entries(22..=32, 2, 1600)))?;
        self.append(&log, OwnedBatch::of(sized_entries(33..=43, 2, 1600)))?;
        self.sync(&log)?;
        log.close()?;
        self.promised = self.history.len() - 1;

        let log = options(&self.disk).open(DIR)?;
        self.append(
            &log,
            OwnedBatch {
                install: Some(SnapshotMark::new(50, 3, "two")),
                ..OwnedBatch::of(small_entries(51..=52, 3))
            },
        )?;
        self.sync(&log)?;
        self.release(&log, 51)?;
        self.append(&log, OwnedBatch::of(sized_entries(53..=63, 3, 1600)))?;
        log.prepare()?;
        self.append(&log, OwnedBatch::of(small_entries(60..=61, 4)))?;
        self.disk.note("killed");
        let _ = log.append(&Batch::of(&small_entries(62..=62, 4)))?;
        let mut last = self.history.last().expect("never empty").clone();
        last.apply(&OwnedBatch::of(small_entries(62..=62, 4)));
        self.history.push(last);
        std::mem::forget(log); // a process that dies closes nothing
        Ok(())
    }

    /// The second process, on the same disk with the same planned failures.
    fn second_process(&mut self) -> Result<(), Error> {
        let log = options(&self.disk).verify(true).open(DIR)?;
        self.promised = self.history.len() - 1;
        self.append(&log, OwnedBatch::of(small_entries(63..=64, 5)))?;
        self.sync(&log)?;
        log.finish_segment()?;
        log.close()
    }
}

/// Each call of each kind fails once, in each way: nothing acknowledged is lost, nothing that failed is said to have
/// worked, nothing panics, and the next process finds a whole log.
#[test]
fn every_call_of_two_processes_may_fail_in_every_way() {
    let ops = [
        Op::Create,
        Op::Open,
        Op::Read,
        Op::Write,
        Op::SetLen,
        Op::Sync,
        Op::SyncDir,
        Op::Rename,
        Op::Remove,
        Op::List,
        Op::Lock,
    ];
    let faults = [Fault::Io, Fault::NoSpace, Fault::Short(0), Fault::Short(17), Fault::Short(700)];

    let (mut tried, mut hit) = (0, std::collections::BTreeMap::new());
    for op in ops {
        let short = op == Op::Write;
        for fault in faults.into_iter().filter(|f| short || !matches!(f, Fault::Short(_))) {
            for nth in 1.. {
                let context = format!("{op:?} number {nth} fails with {fault:?}");
                let disk = SimDisk::new();
                disk.fail_nth(op, nth, fault);
                let first = Model { metadata: "me".into(), ..Model::default() };
                let mut script =
                    TwoProcesses { disk: disk.clone(), history: vec![first], promised: 0 };

                let mut done = script.first_process();
                let mut calls = disk.count(op);
                if done.is_ok() {
                    // Killed, and opened by the next process. The count of its calls continues.
                    script.disk = disk.kill();
                    if nth > calls {
                        script.disk.fail_nth(op, nth - calls, fault);
                    }
                    done = script.second_process();
                    calls += script.disk.count(op);
                }

                for seed in 0..2 {
                    let after = script.disk.after(Unsynced::Random(nth * 2 + seed));
                    let log = match reopen(&after) {
                        Err(Error::NotFound { .. }) if script.history.len() == 1 => continue,
                        log => log.unwrap_or_else(|e| panic!("{context} ({done:?}): {e}")),
                    };
                    let released = script.history.iter().map(|model| model.released).max();
                    let released = released.unwrap_or(0).max(1);
                    let mut states = script.history[script.promised..].iter();
                    let found =
                        states.any(|m| Model { released, ..m.clone() }.difference(&log).is_none());
                    assert!(found, "{context} ({done:?}), seed {seed}: lost or invented something");

                    let next = log.last_index() + 1;
                    append(&log, &Batch::of(&small_entries(next..=next, 9)));
                }

                tried += 1;
                if calls < nth {
                    done.unwrap_or_else(|e| panic!("{context}: it was never due, and yet {e}"));
                    break;
                }
                *hit.entry(op).or_insert(0) += 1;
            }
        }
    }

    let kinds: Vec<_> = hit.keys().copied().collect();
    assert!(tried > 500, "only {tried} failures: {hit:?}");
    assert_eq!(kinds.len(), ops.len() - 1, "only a lock file is cut to size: {hit:?}");
}
