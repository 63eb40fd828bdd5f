//! A repair of the underlying log does not mistake a sweep's snapshot mark for a real snapshot (W14).

use std::{path::Path, sync::Arc};

use oarlock_grouplog::wal::{self, repair::ApplyOptions, testing::SimDisk};

use crate::{DIR, compact, create, push, sweep};

#[test]
fn a_repair_does_not_treat_a_sweep_as_a_snapshot() {
    let disk = SimDisk::new();
    let log = create(&disk);
    let [mut idle, mut busy] = [1, 2].map(|group| log.create_group(group, 1).expect("new"));
    push(&mut idle, 0).expect("no fault");

    while log.stats().sweeps == 0 {
        push(&mut busy, 2000).and_then(|()| compact(&mut busy)).expect("no fault");
        sweep(&log);
    }
    log.close().expect("no fault");
    let options = |disk: &SimDisk| wal::Options::new().vfs(Arc::new(disk.clone()));

    let mut tried = 0;
    for record in options(&disk).dump(DIR).expect("a log") {
        let wal::Record { lsn, len, content, .. } = record.expect("intact");
        if matches!(content, wal::Content::Entries { .. }) {
            let (disk, path) = (disk.fork(), Path::new(DIR).join(lsn.segment().to_string()));
            disk.tamper(path, |bytes| bytes[lsn.offset() as usize + len as usize - 1] ^= 1);
            let plan = options(&disk).plan_repair(DIR).expect("a plan");
            assert_eq!(plan.relies_on(), None, "W14: {plan}");
            assert!(plan.apply(&ApplyOptions::new()).is_err(), "W14: {plan}");
            tried += 1;
        }
    }
    assert!(tried > 1, "{tried}");
}
