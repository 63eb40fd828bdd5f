//! The log in the hands of a hurried program: replaced entries, mixed tickets, and callbacks that block or panic.

use std::cell::RefCell;
use std::ffi::OsString;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, OnceLock, mpsc};
use std::thread;
use std::time::Duration;

use oarlock_wal::testing::{Fault, Op, SimDisk, Unsynced};
use oarlock_wal::vfs::{Access, File, Lock, Vfs};
use oarlock_wal::{Batch, Entry, Error, Observer, SnapshotMark, Wal};

use crate::util::{DIR, append, full_segment, options, reopen, small_entries};

/// Catches a hang.
const TIMEOUT: Duration = Duration::from_secs(20);

thread_local! {
    static WARNINGS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

struct Recorder;

impl log::Log for Recorder {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        WARNINGS.with_borrow_mut(|warnings| warnings.push(record.args().to_string()));
    }

    fn flush(&self) {}
}

/// Appends `batch`, and returns the warnings that this causes.
fn warnings_of(log: &Wal, batch: &Batch<'_>) -> Vec<String> {
    let _ = log::set_logger(&Recorder); // another test may have set it
    log::set_max_level(log::LevelFilter::Warn);
    WARNINGS.take();
    append(log, batch);
    WARNINGS.take()
}

/// A log with the entries 1 to 5 of `term`.
fn log_of_five(disk: &SimDisk, term: u64) -> Wal {
    let log = options(disk).create(DIR, b"").expect("creates");
    append(&log, &Batch::of(&small_entries(1..=5, term)));
    log
}

#[test]
fn replacing_other_data_of_the_same_index_and_term_warns_once() {
    for term in [0, 1] {
        let log = log_of_five(&SimDisk::new(), term);
        let mut entries = small_entries(3..=6, term);
        entries[1].data = "other".into();
        let warnings = warnings_of(&log, &Batch::of(&entries));
        assert!(matches!(&warnings[..], [one] if one.contains("entry 4")), "W19: {warnings:?}");
        assert_eq!(log.entry(4).expect("reads").data, "other");
        assert_eq!(warnings_of(&log, &Batch::of(&small_entries(3..=6, term))), [""; 0]);
    }
}

#[test]
fn installing_a_mark_that_the_log_continues_warns_once() {
    for is_repeated in [false, true] {
        let log = options(&SimDisk::new()).create(DIR, b"").expect("creates");
        let install = Batch::install(SnapshotMark::new(3, 1, ""));
        let history = small_entries(1..=3, 1);
        append(&log, &if is_repeated { install.clone() } else { Batch::of(&history) });
        for expected in [1, 0] {
            append(&log, &Batch::of(&small_entries(4..=5, 1)));
            assert_eq!(warnings_of(&log, &install).len(), expected, "W19");
            assert_eq!(log.last_index(), 3);
        }
    }
}

#[test]
fn the_replacements_of_a_correct_program_cause_no_warning() {
    let repeated = small_entries(3..=4, 1);
    let of_new_leader = [small_entries(3..=3, 1), small_entries(4..=7, 2)].concat();
    let install = |index, term| Batch::install(SnapshotMark::new(index, term, ""));
    for batch in [
        Batch::of(&repeated),
        Batch::of(&of_new_leader),
        install(3, 2),
        install(5, 1),
        install(9, 1),
    ] {
        let log = log_of_five(&SimDisk::new(), 1);
        assert_eq!(warnings_of(&log, &batch), [""; 0], "{batch:?}");
    }

    let log = log_of_five(&SimDisk::new(), 0);
    let _ = log.truncate(4).expect("truncates");
    assert_eq!(warnings_of(&log, &Batch::of(&[Entry::new(4, 0, 0, "other")])), [""; 0]);
}

#[test]
fn an_entry_that_cannot_be_compared_is_replaced_all_the_same() {
    let disk = SimDisk::new();
    let log = log_of_five(&disk, 1);
    disk.fail_from(Op::Read, 1, Fault::Io);
    append(&log, &Batch::of(&[Entry::new(4, 1, 0, "other")]));
    disk.heal();
    assert_eq!(log.entry(4).expect("reads").data, "other");
}

#[test]
fn the_ticket_of_another_log_syncs_everything() {
    // The logs have the same id, as copies of one directory do.
    let other = options(&SimDisk::new()).create(DIR, b"").expect("creates");
    let foreign = other.append(&Batch::of(&small_entries(1..=1, 1))).expect("appends");
    let disk = SimDisk::new();
    let log = log_of_five(&disk, 1);
    let _own = log.append(&Batch::of(&small_entries(6..=6, 1))).expect("appends");
    log.wait(foreign).expect("syncs");
    let kept = reopen(&disk.reboot(Unsynced::Lost)).expect("opens").last_index();
    assert_eq!(kept, 6, "W1: an acknowledged entry is lost");
}

/// Calls a function with the log for each event of one kind.
#[derive(Debug)]
struct Callback {
    event: &'static str,
    call: fn(&Wal),
    log: OnceLock<Wal>,
}

impl Callback {
    fn log(disk: &SimDisk, event: &'static str, call: fn(&Wal)) -> Wal {
        let observer = Arc::new(Self { event, call, log: OnceLock::new() });
        let log = options(disk).observer(observer.clone()).create(DIR, b"").expect("creates");
        observer.log.get_or_init(|| log).clone()
    }

    fn hear(&self, event: &str) {
        if let Some(log) = self.log.get().filter(|_| event == self.event) {
            (self.call)(log);
        }
    }
}

impl Observer for Callback {
    fn fsync(&self, _: Duration) {
        self.hear("fsync");
    }

    fn append(&self, _: u64, _: Duration) {
        self.hear("append");
    }

    fn roll(&self, _: bool) {
        self.hear("roll");
    }
}

#[test]
fn an_observer_may_use_the_log() {
    for event in ["append", "roll", "fsync"] {
        let log = Callback::log(&SimDisk::new(), event, |log| {
            let _ = (log.space_left(), log.release_to_size(0));
        });
        let (done, ended) = mpsc::channel();
        thread::spawn(move || {
            // A roll syncs once 16 segments are unsynced. The release and the closing sync too.
            for first in (1..200).step_by(10) {
                let _ = log.append(&Batch::of(&full_segment(first, 1))).expect("appends");
            }
            log.release(1).expect("releases");
            let _ = log.truncate(200).expect("truncates");
            done.send(log.close())
        });
        let closed = ended.recv_timeout(TIMEOUT);
        assert!(matches!(closed, Ok(Ok(()))), "W18: {event} is called under a lock: {closed:?}");
    }
}

#[test]
fn a_panic_of_an_observer_loses_nothing() {
    let disk = SimDisk::new();
    let log = Callback::log(&disk, "roll", |_| panic!("planned"));
    append(&log, &Batch::of(&full_segment(1, 1)));
    let rolls = AssertUnwindSafe(|| append(&log, &Batch::of(&full_segment(11, 1))));
    catch_unwind(rolls).expect_err("planned");

    let next = log.last_index() + 1;
    append(&log, &Batch::of(&small_entries([next], 1)));
    let reopened = reopen(&disk.reboot(Unsynced::Lost));
    assert!(reopened.is_ok_and(|log| log.last_index() == next), "W18: an entry is lost");
}

/// A `Vfs` that unwraps a result panics where it should have returned the error.
#[test]
fn a_panic_of_the_file_system_poisons_the_log() {
    let calls: [fn(&Wal); 5] = [
        |log| drop(log.append(&Batch::of(&full_segment(21, 1)))),
        |log| drop(log.truncate(20)),
        |log| drop(log.sync()),
        |log| drop(log.prepare()),
        |log| drop(log.sync().and_then(|()| log.release(11))),
    ];
    for (number, call) in calls.into_iter().enumerate() {
        for nth in 1.. {
            let disk = SimDisk::new();
            let log = options(&disk).create(DIR, b"").expect("creates");
            append(&log, &Batch::of(&full_segment(1, 1)));
            let entries = full_segment(11, 1);
            let batch = Batch::of(&entries).with_compact(SnapshotMark::new(10, 1, ""));
            let _ = log.append(&batch).expect("appends");

            disk.after_operation(nth, None, |_| panic!("planned"));
            if catch_unwind(AssertUnwindSafe(|| call(&log))).is_ok() {
                assert!(nth > 1, "call {number} does not use the disk");
                disk.after_operation(1, None, |_| {});
                break;
            }
            let refused = log.append(&Batch::default());
            if !matches!(refused, Err(Error::Poisoned { .. })) {
                std::mem::forget(log); // closing may wait for the sync that has panicked
                panic!("W18: the log goes on after operation {nth} of call {number}");
            }
        }
    }
}

/// Lists paths instead of names.
#[derive(Debug)]
struct ListsPaths(SimDisk);

impl Vfs for ListsPaths {
    fn list(&self, dir: &Path) -> io::Result<Vec<OsString>> {
        Ok(self.0.list(dir)?.into_iter().map(|name| dir.join(name).into()).collect())
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.0.create_dir_all(dir)
    }

    fn create_new(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.0.create_new(path)
    }

    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn File>> {
        self.0.open(path, access)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        self.0.lock(path)
    }
}

#[test]
fn a_log_is_not_created_again_if_the_file_system_lists_paths() {
    let disk = SimDisk::new();
    log_of_five(&disk, 1).sync().expect("syncs");

    let opened = options(&disk).vfs(Arc::new(ListsPaths(disk.clone()))).open_or_create(DIR, b"");
    let Err(Error::Io { source, .. }) = opened else { panic!("W18: {opened:?}") };
    assert!(source.to_string().contains("`file_name()`"), "{source}");
    assert_eq!(options(&disk).open(DIR).expect("opens").last_index(), 5);
}
