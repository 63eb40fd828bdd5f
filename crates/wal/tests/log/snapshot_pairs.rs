//! Every pair of calls of the snapshot store on two threads, as `pairs` runs those of the log (W15).

use std::io::{self, Write};
use std::sync::Arc;

use oarlock_wal::snapshot::{Options, SnapshotStore};
use oarlock_wal::testing::{Fault, SimDisk};
use parking_lot::Mutex;

#[derive(Clone, Copy, Debug)]
enum Call {
    Save(u64),
    Abandon(u64),
    Read(u64),
    Purge,
    Newest,
}

/// The store begins with the snapshots 1 and 2, and a purge keeps this one and later ones.
const KEPT: u64 = 2;

fn open(disk: &SimDisk) -> SnapshotStore {
    Options::new().vfs(Arc::new(disk.clone())).open("/snap").expect("opens")
}

fn content(index: u64) -> String {
    format!("state {index}\n").repeat(200)
}

fn read(store: &SnapshotStore, index: u64) -> io::Result<()> {
    assert_eq!(io::read_to_string(store.open_file(index, 1)?)?, content(index));
    Ok(())
}

/// Returns the snapshot that the store has declared durable.
fn run(store: &SnapshotStore, call: Call) -> io::Result<Option<u64>> {
    match call {
        Call::Save(index) => {
            let mut writer = store.create(index, 1)?;
            writer.write_all(content(index).as_bytes())?;
            return Ok(Some(writer.commit()?.id.index));
        }
        Call::Newest => return Ok(store.newest(|_, _| true)?.map(|id| id.index)),
        Call::Abandon(index) => drop(store.create(index, 1)?),
        Call::Read(index) => read(store, index)?,
        Call::Purge => _ = store.purge(KEPT)?,
    }
    Ok(None)
}

/// Returns whether `first` has an `nth` operation.
fn check_schedule(first: Call, second: Call, nth: u64, fault: Option<Fault>) -> bool {
    let disk = SimDisk::new();
    let (store, durable) = (open(&disk), Mutex::new(Vec::new()));
    let call = |call| {
        if let Ok(Some(index @ KEPT..)) = run(&store, call) {
            durable.lock().push(index);
        }
    };
    call(Call::Save(1));
    call(Call::Save(KEPT));
    let op = disk.interleave(nth, fault, || call(first), || call(second));
    let case = format!("W15: {second:?} after operation {nth} ({op:?}, {fault:?}) of {first:?}");
    disk.evict();
    for unsynced in disk.outcomes(2) {
        let store = open(&disk.after(unsynced));
        for index in store.list().iter().map(|id| id.index).chain(durable.lock().clone()) {
            read(&store, index).expect(&case);
        }
    }
    op.is_some()
}

#[test]
fn no_pair_of_calls_loses_a_committed_snapshot() {
    use Call::*;
    let calls = [Save(1), Save(KEPT), Save(3), Save(4), Abandon(3), Read(1), Purge, Newest];
    for first in calls {
        for second in calls {
            for fault in [None, Some(Fault::Io), Some(Fault::Writeback)] {
                let schedules = (1..).take_while(|nth| check_schedule(first, second, *nth, fault));
                assert!(schedules.count() > 0, "{first:?} does not reach the disk");
            }
        }
    }
}
