//! After a failed sync, its pages are only in the cache, which may drop them at any step of the next opening (W15).

use std::sync::mpsc;

use oarlock_wal::testing::{Fault, Op, SimDisk, Unsynced};
use oarlock_wal::{Batch, Error, Wal};

use crate::util::{DIR, all_entries, append, full_segment, options, segment, sized_entries};

const ACKNOWLEDGED: u64 = 12;

/// The disk that a process leaves if the first sync of `call` fails.
fn after_failure(call: fn(&Wal) -> Result<(), Error>) -> SimDisk {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    append(&log, &Batch::of(&full_segment(1, 1)));
    append(&log, &Batch::of(&sized_entries(11..=ACKNOWLEDGED, 1, 3000)));
    log.prepare().expect("prepares");
    disk.fail_nth(Op::Sync, 1, Fault::Io);
    call(&log).expect_err("the sync fails");
    disk.kill()
}

fn append_until(log: &Wal, last: u64) -> Result<(), Error> {
    for index in ACKNOWLEDGED + 1..=last {
        let _ = log.append(&Batch::of(&sized_entries([index], 1, 3000)))?;
    }
    log.sync()
}

#[test]
fn an_eviction_during_recovery_damages_nothing() {
    let failures = [
        ("an entry", after_failure(|log| append_until(log, 13))),
        ("two segments", after_failure(|log| append_until(log, 20))),
        ("a mark", after_failure(|log| log.idle().map(drop))),
        ("a footer", after_failure(|log| log.finish_segment().map(drop))),
    ];

    for (what, failed) in failures {
        for verify in [false, true] {
            for nth in 1.. {
                let disk = failed.fork();
                let (cache, (evict, evicted)) = (disk.clone(), mpsc::channel());
                disk.after_operation(nth, None, move |op| {
                    cache.evict();
                    evict.send(op).expect("the test runs");
                });

                let open = |disk| options(disk).verify(verify).open(DIR);
                let opened = open(&disk);
                disk.heal();
                let Ok(op) = evicted.try_recv() else { break };

                let case = format!("W15: {what}, evicted after operation {nth} ({op:?})");
                let log = match opened {
                    Err(Error::Io { .. }) => open(&disk),
                    opened => opened,
                };
                let log = log.expect(&case);
                let entries = log.entries(1..log.last_index() + 1, u64::MAX).expect(&case);
                assert!(log.last_index() >= ACKNOWLEDGED, "{case}");

                let rebooted = disk.reboot(Unsynced::Lost);
                assert!(all_entries(&open(&rebooted).expect(&case)) == entries, "{case}");
            }
        }
    }
}

/// The mark beside a footer proves that a later segment exists. An opening that finds it in the cache writes no other.
#[test]
fn opening_makes_a_footer_and_its_mark_durable_after_their_sync_failed() {
    let disk = after_failure(|log| log.finish_segment().map(drop));
    let sealed = |disk: &SimDisk| disk.contents(segment(1)).expect("exists");
    let cached = sealed(&disk);
    assert!(sealed(&disk.after(Unsynced::Lost)) != cached, "the failed sync has stored them");
    let _log = options(&disk).open(DIR).expect("opens");
    assert!(sealed(&disk.after(Unsynced::Lost)) == cached, "W15: a part is only in the cache");
}
