//! The log in the hands of a hurried program: replaced entries, mixed tickets, and callbacks that block or panic.

use std::assert_matches;
use std::ffi::OsString;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread;
use std::time::Duration;

use oarlock_wal::testing::{Op, SimDisk, Unsynced};
use oarlock_wal::vfs::{Access, File, Lock};
use oarlock_wal::{Batch, Entry, Error, HardState, Observer, SnapshotMark, Vfs, Wal};

use crate::util::{DIR, all_entries, append, full_segment, options, reopen, small_entries};

/// Catches a hang.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A log with the entries 1 to 5 of `term`.
fn log_of_five(disk: &SimDisk, term: u64) -> Wal {
    let log = options(disk).create(DIR, b"").expect("creates");
    append(&log, &Batch::of(&small_entries(1..=5, term)));
    log
}

fn install(index: u64, term: u64) -> Batch<'static> {
    Batch::install(SnapshotMark::new(index, term, ""))
}

fn in_term(term: u64, batch: Batch<'_>) -> Batch<'_> {
    batch.with_hard_state(HardState::new(term, 0, 0))
}

/// Checks that `batch` is refused at `index`, and that nothing of it is written or takes effect.
fn assert_occupied(disk: &SimDisk, log: &Wal, batch: &Batch<'_>, index: u64) {
    let content = || (all_entries(log), log.hard_state(), log.snapshot(), log.metadata());
    let (before, writes, end) = (content(), disk.count(Op::Write), log.last_index());

    let refused = log.append(batch);
    assert!(
        matches!(refused, Err(Error::Occupied { index: at, last }) if (at, last) == (index, end)),
        "W19: {refused:?} for {batch:?}"
    );
    assert_eq!((content(), disk.count(Op::Write)), (before, writes), "{batch:?}");
}

#[test]
fn a_repeated_or_stale_append_is_refused() {
    for term in [0, 1] {
        let disk = SimDisk::new();
        let log = log_of_five(&disk, term);
        let (repeated, longer) = (small_entries(2..=3, term), small_entries(5..=7, term));
        let stale = [Entry::new(5, term, 0, "of a second writer")];
        let with_all = in_term(term, Batch::of(&repeated))
            .with_metadata("other")
            .with_compact(SnapshotMark::new(2, term, ""));

        assert_occupied(&disk, &log, &Batch::of(&repeated), 2);
        assert_occupied(&disk, &log, &Batch::of(&longer), 5);
        assert_occupied(&disk, &log, &Batch::of(&stale), 5);
        assert_occupied(&disk, &log, &with_all, 2);
        append(&log, &Batch::of(&small_entries([6], term)));
    }
}

#[test]
fn a_batch_whose_hard_state_is_older_replaces_nothing() {
    let disk = SimDisk::new();
    let log = log_of_five(&disk, 1);
    append(&log, &in_term(2, Batch::of(&small_entries(5..=6, 2))));

    assert_occupied(&disk, &log, &in_term(1, Batch::of(&small_entries([5], 1))), 5);
    append(&log, &in_term(2, Batch::of(&small_entries([5], 1))));
}

#[test]
fn a_repeated_append_is_refused_after_a_release_and_a_restart() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    for first in [1, 11, 21, 31] {
        append(&log, &Batch::of(&full_segment(first, 1)));
    }
    append(&log, &Batch::compact(SnapshotMark::new(20, 1, "")));
    assert_eq!(log.release(21).expect("covered").segments, 2);
    log.close().expect("closes");

    let log = reopen(&disk).expect("opens");
    assert_occupied(&disk, &log, &Batch::of(&full_segment(21, 1)), 21);
    assert_occupied(&disk, &log, &install(20, 1), 20);
    assert_matches!(log.append(&Batch::of(&full_segment(11, 1))), Err(Error::Gap { .. }));
}

#[test]
fn installing_a_mark_that_the_log_continues_is_refused() {
    let disk = SimDisk::new();
    let log = log_of_five(&disk, 1);
    assert_occupied(&disk, &log, &install(4, 1), 4);
    assert_occupied(&disk, &log, &install(0, 1), 0);

    let entries = small_entries(10..=11, 2);
    let with_entries = in_term(2, Batch { entries: &entries, ..install(9, 2) });
    append(&log, &with_entries);
    assert_occupied(&disk, &log, &with_entries, 9);
}

#[test]
fn only_a_term_above_the_hard_state_and_the_last_entry_lifts_the_refusal() {
    let repeated = small_entries([3], 1);
    for batch in [Batch::of(&repeated), install(3, 1)] {
        for (stored_term, last_term) in [(3, 1), (1, 3)] {
            let disk = SimDisk::new();
            let log = log_of_five(&disk, 1);
            append(&log, &in_term(stored_term, Batch::of(&small_entries([6], last_term))));

            assert_occupied(&disk, &log, &in_term(3, batch.clone()), 3);
            append(&log, &in_term(4, batch.clone()));
            assert_eq!(log.last_index(), 3);
        }
    }
}

#[test]
fn the_replacements_of_a_correct_program_are_accepted() {
    let (higher, lower) = (small_entries(3..=4, 3), small_entries(3..=4, 1));
    for (batch, last) in [
        (Batch::of(&higher), 4),
        (Batch::of(&lower), 4),
        (install(3, 3), 3),
        (install(5, 2), 5),
        (install(9, 2), 9),
    ] {
        let log = log_of_five(&SimDisk::new(), 2);
        append(&log, &batch);
        assert_eq!(log.last_index(), last, "{batch:?}");
    }

    let log = log_of_five(&SimDisk::new(), 0);
    let _ = log.truncate(4).expect("truncates");
    append(&log, &Batch::of(&[Entry::new(4, 0, 0, "other")]));
    assert_eq!(log.entry(4).expect("reads").data, "other");
}

#[test]
fn a_replacement_on_purpose_removes_entries_of_the_same_term() {
    let log = log_of_five(&SimDisk::new(), 1);
    let other = [Entry::new(4, 1, 0, "other")];
    let _ = log.append_replacing(&Batch::of(&other)).expect("replaces");
    assert_eq!(all_entries(&log), [&small_entries(1..=3, 1)[..], &other].concat());

    let _ = log.append_replacing(&install(2, 1)).expect("replaces");
    assert_eq!((log.first_index(), log.last_index()), (3, 2));
}

#[test]
fn of_threads_that_append_at_one_index_only_one_succeeds() {
    let log = options(&SimDisk::new()).create(DIR, b"").expect("creates");
    let write = |name: u8| {
        let mut written = Vec::new();
        for _ in 0..100 {
            let entry = [Entry::new(log.last_index() + 1, 1, 0, vec![name])];
            thread::yield_now();
            match log.append(&Batch::of(&entry)) {
                Ok(_) => written.extend(entry),
                refused => assert_matches!(refused, Err(Error::Occupied { .. })),
            }
        }
        written
    };

    let mut written: Vec<_> = thread::scope(|scope| {
        let threads = [1, 2, 3, 4].map(|name| scope.spawn(move || write(name)));
        threads.into_iter().flat_map(|thread| thread.join().expect("no panic")).collect()
    });
    written.sort_by_key(|entry| entry.index);
    assert_eq!(all_entries(&log), written, "W19");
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

    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        self.0.absolute(path)
    }

    fn rename_new(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename_new(from, to)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.remove_dir(dir)
    }

    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        self.0.is_locked(path)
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
