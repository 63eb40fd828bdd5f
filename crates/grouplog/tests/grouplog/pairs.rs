//! Every pair of calls on two threads (W15). The first call is stopped after each of its disk operations, failed or
//! not, the second runs meanwhile, and then the power fails.

use oarlock_grouplog::{
    GroupLog, GroupStore, LogStore,
    wal::testing::{Fault, SimDisk, Unsynced},
};

use crate::{DIR, all, compact, create, options, push};

/// The group whose only entry a sweep has to copy.
const QUIET: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Call {
    Sync,
    Append,
    Create,
    Remove,
    Sweep,
    Mark,
    Close,
}

/// A thread with a group of its own, and what the log has acknowledged to it.
struct Caller {
    store: GroupStore,
    call: Call,
    durable: u64,
    has_succeeded: bool,
}

impl Caller {
    fn new(log: &GroupLog, group: u64, call: Call) -> Self {
        let mut store = log.create_group(group, 1).expect("a new group");
        push(&mut store, 100).and_then(|()| store.sync()).expect("no fault");
        Self { store, call, durable: 1, has_succeeded: false }
    }

    fn new_group(&self) -> u64 {
        self.store.group() + 10
    }

    fn run(&mut self, log: &GroupLog) {
        self.has_succeeded = match self.call {
            Call::Sync => self.store.sync().is_ok(),
            Call::Append => push(&mut self.store, 4000).is_ok() && self.store.sync().is_ok(),
            Call::Create => log.create_group(self.new_group(), 1).is_ok() && log.sync().is_ok(),
            Call::Remove => log.remove_group(self.store.group()).is_ok(),
            Call::Close => log.clone().close().is_ok(),
            Call::Mark => return drop(log.wal().idle()),
            Call::Sweep => {
                while let Ok(true) = log.sweep() {}
                return;
            }
        };
        if self.has_succeeded && self.call != Call::Remove {
            self.durable = self.store.reader().last_index();
        }
    }

    fn check(&self, log: &GroupLog, case: &str) {
        let group = self.store.group();
        match self.call {
            Call::Remove if log.tombstone(group).is_some() => return,
            Call::Remove => assert!(!self.has_succeeded, "{case}: a removal is lost"),
            Call::Create if self.has_succeeded => {
                drop(log.open_group(self.new_group()).expect(case));
            }
            _ => {}
        }
        let entries = all(&log.open_group(group).expect(case)).expect(case);
        assert!(entries.len() as u64 >= self.durable, "{case}: an acknowledged entry is lost");
    }
}

/// Returns whether the first call has an `nth` operation.
fn check_schedule(calls: [Call; 2], nth: u64, fault: Option<Fault>) -> bool {
    let disk = SimDisk::new();
    let log = create(&disk);
    let quiet = Caller::new(&log, QUIET, Call::Sync);
    let mut garbage = log.create_group(QUIET + 1, 1).expect("a new group");
    for _ in 0..26 {
        push(&mut garbage, 4000).expect("no fault");
    }
    compact(&mut garbage).expect("no fault");
    let (mut first, mut second) = (Caller::new(&log, 1, calls[0]), Caller::new(&log, 2, calls[1]));
    log.wal().finish_segment().expect("no fault");
    // The third entry causes a write of the other two, and stays staged.
    push(&mut first.store, 3000).expect("no fault");
    push(&mut second.store, 3000).expect("no fault");
    push(&mut first.store, 10).expect("no fault");

    let op = disk.interleave(nth, fault, || first.run(&log), || second.run(&log));
    let case = format!("W15: {calls:?}, after operation {nth} ({op:?}, {fault:?})");
    let log = options(&disk.reboot(Unsynced::Lost)).open(DIR).expect(&case);
    for caller in [first, second, quiet] {
        caller.check(&log, &case);
    }
    op.is_some()
}

#[test]
fn no_pair_of_concurrent_calls_loses_a_groups_synced_writes() {
    use Call::*;
    let calls = [Sync, Append, Create, Remove, Sweep, Mark, Close];
    for first in calls {
        for second in calls {
            for fault in [None, Some(Fault::Io)] {
                let schedules =
                    (1..).take_while(|nth| check_schedule([first, second], *nth, fault));
                assert!(schedules.count() > 0, "{first:?} does not reach the disk");
            }
        }
    }
}
