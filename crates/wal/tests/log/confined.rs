//! The log in a confined process: below a directory that it may not search (W10), or short of address space (W11).
//!
//! Each test runs itself in a child process, because users, limits and the working directory belong to all threads.

use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::{env, fs, hint, thread};

use oarlock_wal::snapshot::SnapshotStore;
use oarlock_wal::{Batch, Error, Options, SnapshotMark, Wal};

use crate::util::{SEGMENT_SIZE, append, full_segment, sized_entries};

const CHILD: &str = "OARLOCK_TEST_CHILD";
const NOBODY: u32 = 65534;

/// Runs the current test again through `child`, and calls `test` there.
pub(crate) fn in_child(contract: &str, mut child: Command, test: fn()) {
    if env::var_os(CHILD).is_some() {
        return test();
    }
    child.args(["--exact", thread::current().name().expect("the test's name")]);
    let output = child.env(CHILD, "1").output().expect("starts");
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{contract}: {output:?}");
}

/// Root passes every check of permissions.
fn without_root(test: fn()) {
    let Some(()) = oarlock_ports::require_proc() else { return };
    let mut child = Command::new("/proc/self/exe");
    if fs::metadata("/proc/self").expect("there").uid() == 0 {
        child.uid(NOBODY).env_remove("TMPDIR");
    }
    in_child("W10", child, test);
}

fn with_64_mib(test: fn()) {
    let Some(()) = oarlock_ports::require_proc() else { return };
    let mut child = Command::new("sh");
    child.args(["-c", "ulimit -v 65536 && exec \"$0\" \"$@\""]);
    // glibc would reserve 64 MiB for the heap of each thread.
    child.arg(env::current_exe().expect("this test")).env("MALLOC_ARENA_MAX", "1");
    // It would also keep the block of `can_allocate`, and so leave the room that the log has to leave.
    child.env("MALLOC_MMAP_THRESHOLD_", "1048576");
    in_child("W11", child, test);
}

fn while_closed<T>(dir: &Path, work: impl FnOnce() -> T) -> T {
    let allow = |mode| fs::set_permissions(dir, fs::Permissions::from_mode(mode)).expect("ours");
    allow(0);
    let refused = fs::metadata(dir.join("any")).expect_err("closed");
    assert_eq!(refused.kind(), io::ErrorKind::PermissionDenied);
    let result = work();
    allow(0o700);
    result
}

fn enter(dir: &Path) {
    fs::create_dir_all(dir).and_then(|()| env::set_current_dir(dir)).expect("enters");
}

fn options() -> Options {
    Options::new().segment_size(SEGMENT_SIZE)
}

/// Creates, renames and removes segments, and ends at index 40.
fn fill_and_release(log: &Wal) {
    for _ in 0..4 {
        append(log, &Batch::of(&full_segment(log.last_index() + 1, 1)));
    }
    append(log, &Batch::compact(SnapshotMark::new(20, 1, "")));
    assert_eq!(log.release(21).expect("releases").segments, 2);
}

#[test]
fn relative_paths_work_below_a_closed_parent_and_stay_there() {
    without_root(|| {
        for dir in ["", "new/data", "../beside"].map(Path::new) {
            let [top, elsewhere] = [(); 2].map(|()| tempfile::tempdir().expect("tempdir"));
            let home = top.path().join("service/home");
            enter(&home);

            while_closed(top.path(), || {
                drop(options().create(dir.join("wal"), b"").expect("creates"));
                let log = options().open(dir.join("wal")).expect("opens");
                let snapshots = SnapshotStore::open(dir.join("snap")).expect("creates");
                enter(elsewhere.path());
                fill_and_release(&log);
                snapshots.create(7, 1).and_then(|writer| writer.commit()).expect("writes");
            });

            let dir = home.join(dir);
            assert_eq!(options().open(dir.join("wal")).expect("opens").last_index(), 40);
            assert_eq!(SnapshotStore::open(dir.join("snap")).expect("opens").list().len(), 1);
            assert_eq!(fs::read_dir(&elsewhere).expect("lists").count(), 0);
        }
    });
}

/// The same happens to a process that gives up root after it has opened its log.
#[test]
fn a_log_continues_when_a_parent_is_closed_later() {
    without_root(|| {
        let top = tempfile::tempdir().expect("tempdir");
        enter(&top.path().join("home"));
        let log = options().create("wal", b"").expect("creates");
        while_closed(top.path(), || fill_and_release(&log));
    });
}

#[test]
fn a_move_below_a_closed_parent_is_noticed() {
    without_root(|| {
        for moved in ["home/wal", "home"] {
            let top = tempfile::tempdir().expect("tempdir");
            let top = top.path();
            enter(&top.join("home"));
            let log = while_closed(top, || options().create("wal", b"")).expect("creates");
            fs::rename(top.join(moved), top.join("moved")).expect("moves");
            let prepared = while_closed(top, || log.prepare()).map(drop);
            let cause = match &prepared {
                Err(Error::Poisoned { cause }) => Some(&**cause),
                other => other.as_ref().err(),
            };
            assert!(matches!(cause, Some(Error::Displaced { .. })), "{moved}: {prepared:?}");
        }
    });
}

fn can_allocate(mib: usize) -> bool {
    let mut heap = Vec::<u8>::new();
    let reserved = heap.try_reserve_exact(mib << 20);
    hint::black_box(heap);
    reserved.is_ok()
}

/// Writes about 30 MiB, in 120 entries.
fn large_log(dir: &Path) -> Options {
    let options = Options::new().segment_size(1 << 20).unsafe_no_fsync(true);
    let log = options.create(dir, b"").expect("creates");
    let mut entries = sized_entries([1], 1, 240_000);
    for index in 1..=120 {
        entries[0].index = index;
        append(&log, &Batch::of(&entries));
    }
    log.close().expect("closes");
    options
}

#[test]
fn logs_and_snapshots_beyond_the_address_space_leave_room_for_the_heap() {
    with_64_mib(|| {
        let top = tempfile::tempdir().expect("tempdir");
        let payload = sized_entries([1], 1, 240_000).remove(0).data;
        let free_mib = (1..64).rfind(|mib| can_allocate(*mib)).expect("some room");
        let mut held = Vec::new();
        let logs = [("a", true), ("b", false), ("c", true)].map(|(name, verify)| {
            let dir = top.path().join(name);
            large_log(&dir).verify(verify).open(&dir).expect("opens")
        });
        for index in 1..=120 {
            for log in &logs {
                let entry = log.entry(index).expect("reads");
                assert!(entry.data == payload);
                if index % 40 == 1 {
                    held.push(entry);
                }
                assert!(can_allocate(free_mib * 3 / 5), "the maps leave too little room");
            }
        }
        assert!(held.iter().all(|entry| entry.data == payload));

        let snapshots = SnapshotStore::open(top.path().join("snap")).expect("creates");
        let mut writer = snapshots.create(7, 1).expect("creates");
        for _ in 0..300 {
            writer.write_all(&payload).expect("writes");
        }
        writer.commit().expect("commits");
        let mut reader = snapshots.open_file(7, 1).expect("opens");
        assert_eq!(io::copy(&mut reader, &mut io::sink()).expect("reads"), 300 * 240_000);
    });
}

#[test]
fn a_log_gives_up_its_maps_when_space_is_short_and_maps_again_later() {
    with_64_mib(|| {
        let dir = tempfile::tempdir().expect("tempdir");
        let log = large_log(dir.path()).open(&dir).expect("opens");
        append(&log, &Batch::of(&sized_entries([121], 1, 8)));
        let maps = || fs::read_to_string("/proc/self/maps").expect("reads").matches(".wal").count();
        let read_often = || {
            for _ in 0..5000 {
                log.entry(121).expect("reads");
            }
        };

        read_often();
        assert_eq!(maps(), 1, "only the segment in use is mapped");

        for index in 1..=120 {
            log.entry(index).expect("reads");
        }
        assert_eq!(maps(), 0, "the maps are given up");

        read_often();
        assert_eq!(maps(), 1, "the shortage has passed");
    });
}
