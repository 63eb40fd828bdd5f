//! Runs the conformance suite for log stores on one group, while another group triggers sweeps.

use oarlock_grouplog::{
    GroupLog, GroupStore,
    logstore::testing::{LogFixture, log_store},
    wal::testing::{Fault, Op, SimDisk, Unsynced},
};

use crate::{DIR, compact, create, options, push, sweep};

#[derive(Default)]
struct Fixture {
    disk: SimDisk,
    log: Option<GroupLog>,
    crashes: usize,
}

impl Fixture {
    /// Reopens the log, and sweeps until the group's entries have been copied.
    fn open(&mut self) -> GroupStore {
        let log = options(&self.disk).open(DIR).expect("it opens");
        let mut neighbour = log.open_group(2).expect("created");
        while self.crashes.is_multiple_of(4) && log.stats().sweeps < 3 {
            push(&mut neighbour, 4000).and_then(|()| compact(&mut neighbour)).expect("no fault");
            sweep(&log);
        }
        log.sync().expect("no fault");
        self.log.insert(log).open_group(1).expect("created")
    }
}

impl LogFixture for Fixture {
    type Store = GroupStore;

    fn create(&mut self) -> GroupStore {
        self.disk = SimDisk::new();
        let log = self.log.insert(create(&self.disk));
        let [store, _] = [1, 2].map(|group| log.create_group(group, 1).expect("new"));
        log.sync().expect("no fault");
        store
    }

    fn crash(&mut self, store: GroupStore) -> GroupStore {
        self.crashes += 1;
        self.disk = self.disk.reboot(Unsynced::Lost);
        drop(store);
        self.open()
    }

    fn reopen(&mut self, store: GroupStore) -> Option<GroupStore> {
        drop((store, self.log.take()));
        Some(self.open())
    }

    fn fail_next_sync(&mut self, _: &mut GroupStore) -> bool {
        self.disk.fail_nth(Op::Sync, 1, Fault::Io);
        true
    }
}

#[test]
fn a_group_store_passes_the_log_store_conformance_suite() {
    log_store(&mut Fixture::default());
}
