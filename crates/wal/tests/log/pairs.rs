//! Every pair of calls on two threads (W15). The first call is stopped after each of its disk operations, failed or
//! not, the second runs meanwhile, and then the power fails.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use oarlock_wal::testing::{Fault, SimDisk, Unsynced};
use oarlock_wal::{Batch, Error, SnapshotMark, Wal};

use crate::util::{DIR, append, options, reopen, sized_entries};

/// A snapshot covers the entries up to this one.
const COVERED: u64 = 7;
/// This entry is written, and those before it are durable.
const WRITTEN: u64 = 13;
const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Call {
    Sync,
    Append,
    Roll,
    Overwrite,
    Truncate,
    Install,
    Idle,
    Finish,
    Prepare,
    Release,
    Read,
    Close,
}

const CALLS: [Call; 12] = {
    use Call::*;
    [Sync, Append, Roll, Overwrite, Truncate, Install, Idle, Finish, Prepare, Release, Read, Close]
};

struct Scene {
    disk: SimDisk,
    log: Wal,
    acknowledged: AtomicU64,
}

impl Scene {
    /// Three segments without footers.
    fn new() -> Self {
        let disk = SimDisk::new();
        let log = options(&disk).create(DIR, b"").expect("creates");
        for index in 1..=WRITTEN {
            if index == WRITTEN {
                append(&log, &Batch::compact(SnapshotMark::new(COVERED, 1, "")));
            }
            let _ = log.append(&Batch::of(&sized_entries([index], 1, 3500))).expect("appends");
        }
        Self { disk, log, acknowledged: (WRITTEN - 1).into() }
    }

    fn call(&self, call: Call) -> Result<(), Error> {
        let log = &self.log;
        let put = |index, term, len| log.append(&Batch::of(&sized_entries([index], term, len)));
        let acknowledge = |index| _ = self.acknowledged.fetch_max(index, SeqCst);
        let next = WRITTEN + 1;
        match call {
            Call::Sync => log.sync().map(|()| acknowledge(WRITTEN)),
            Call::Append => log.wait(put(next, 1, 1000)?).map(|()| acknowledge(next)),
            Call::Roll => log.wait(put(next, 1, 15_000)?).map(|()| acknowledge(next)),
            Call::Overwrite => put(COVERED + 1, 2, 10).map(drop),
            Call::Truncate => log.truncate(COVERED + 1).map(drop),
            Call::Install => log.append(&Batch::install(SnapshotMark::new(50, 2, ""))).map(drop),
            Call::Idle => log.idle().map(drop),
            Call::Finish => log.finish_segment().map(drop),
            Call::Prepare => log.prepare().map(drop),
            Call::Release => log.release(COVERED + 1).map(drop),
            Call::Read => read(log),
            Call::Close => log.clone().close().map(|()| acknowledge(WRITTEN)),
        }
    }

    fn check(&self, calls: [Call; 2]) -> Result<(), String> {
        read(&self.log).map_err(|error| format!("a read fails: {error}"))?;
        let log = reopen(&self.disk.reboot(Unsynced::Lost));
        let log = log.map_err(|error| format!("the log does not open: {error}"))?;
        read(&log).map_err(|error| format!("a read fails after the start: {error}"))?;
        let (last, acknowledged) = (log.last_index(), self.acknowledged.load(SeqCst));
        let is_truncated = calls.contains(&Call::Truncate) && last == COVERED;
        let is_overwritten = log.term(last).is_ok_and(|term| term == 2);
        if last < acknowledged && !is_truncated && !is_overwritten {
            return Err(format!("acknowledged entry {acknowledged} is lost"));
        }
        Ok(())
    }
}

fn read(log: &Wal) -> Result<(), Error> {
    log.entries(log.first_index()..log.last_index() + 1, u64::MAX).map(drop)
}

fn check_pairs(firsts: &[Call], fault: Option<Fault>) {
    let mut wrong = Vec::new();
    for &first in firsts {
        for second in CALLS {
            for nth in 1.. {
                let scene = &Scene::new();
                let run = |call| move || drop(scene.call(call));
                let Some(op) = scene.disk.interleave(nth, fault, run(first), run(second)) else {
                    assert!(nth > 1, "{first:?} does not reach the disk");
                    break;
                };
                if let Err(seen) = scene.check([first, second]) {
                    wrong.push(format!(
                        "{second:?} after operation {nth} ({op:?}) of {first:?}: {seen}"
                    ));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "W15: {wrong:#?}");
}

#[test]
fn no_pair_of_calls_loses_an_acknowledged_entry() {
    check_pairs(&CALLS, None);
}

#[test]
fn no_call_trusts_what_failed_for_another_thread() {
    check_pairs(&CALLS, Some(Fault::Io));
}

/// An append can take that error too, which is the limit that W15 states.
#[test]
fn a_mark_or_footer_that_takes_the_error_of_an_entry_fails_its_sync() {
    check_pairs(&[Call::Idle, Call::Finish, Call::Close], Some(Fault::Writeback));
}

#[test]
fn appends_reads_and_status_calls_wait_for_no_sync() {
    for call in [Call::Sync, Call::Idle, Call::Finish] {
        let scene = &Scene::new();
        scene.log.prepare().expect("prepares");

        let (done, ended) = mpsc::channel();
        thread::scope(|scope| {
            let held = scene.disk.hold_syncs();
            scope.spawn(|| scene.call(call).expect("no fault"));
            assert!(held.wait_for(1, WAIT_TIMEOUT));

            scope.spawn(|| {
                let log = &scene.log;
                for (index, len) in [(WRITTEN + 1, 10), (WRITTEN + 2, 15_000)] {
                    let _ =
                        log.append(&Batch::of(&sized_entries([index], 1, len))).expect("appends");
                }
                read(log).expect("reads");
                done.send((log.stats(), log.size(), log.space_left()))
            });
            assert!(ended.recv_timeout(WAIT_TIMEOUT).is_ok(), "a call waits for {call:?}");
        });
    }
}

/// A follower appends commit indexes without a sync, and its last entries need their mark all the same.
#[test]
fn a_log_with_unsynced_bytes_is_marked() {
    let disk = SimDisk::new();
    let log = options(&disk).maintainer(true).create(DIR, b"").expect("creates");
    let is_prepared = || (log.stats().segments == 3).then_some(());
    oarlock_ports::poll(WAIT_TIMEOUT, is_prepared).expect("two segments ahead");

    append(&log, &Batch::of(&sized_entries([1], 1, 100)));
    let _ = log.append(&Batch::of(&sized_entries([2], 1, 100))).expect("appends");
    let is_marking = oarlock_ports::poll(WAIT_TIMEOUT, || (log.stats().marks > 0).then_some(()));
    assert!(is_marking.is_some());
}
