//! The rescue of a plain node whose state is in a database of its own.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use oarlock_service::raftnode::{
    ApplyError, Committed, NodeSetup, RestoreError, SnapshotId, SnapshotView, StartMode,
    StateMachine,
};

use crate::support::{BOUND, Sites, wait_for};

/// The applied index, which outlives the node.
#[derive(Clone, Default)]
struct Database(Arc<AtomicU64>);

impl StateMachine for Database {
    type Output = ();

    fn apply(&mut self, entry: &Committed<'_>) -> Result<(), ApplyError> {
        self.flush(entry.index)
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Err("no member needs a copy".into())
    }

    fn restore(&mut self, _: SnapshotId, _: &mut dyn io::Read) -> Result<(), RestoreError> {
        Err("no member needs a copy".into())
    }

    fn applied_index(&self) -> u64 {
        self.0.load(Relaxed)
    }

    fn keeps_own_data(&self) -> bool {
        true
    }

    fn flush(&mut self, index: u64) -> Result<(), ApplyError> {
        self.0.store(index, Relaxed);
        Ok(())
    }
}

#[test]
fn a_member_whose_snapshot_has_no_content_is_rescued() {
    let (sites, database) = (Sites::new(2), Database::default());
    let setup = |site: usize| {
        NodeSetup::new(sites.dir(site), &sites.urls[site]).founding_delay(Duration::ZERO)
    };
    let node = setup(0).found(&sites.urls, database.clone()).expect("it starts");
    let other = setup(1).found(&sites.urls, Database::default()).expect("it starts");
    wait_for("the level", || (node.levels().library >= 3).then_some(()));
    let index = wait_for("a command", || node.propose("x").wait().ok()).index;
    node.compact_log(index, BOUND).wait().expect("it is compacted");
    drop((other, node));
    let node = setup(0).start(&sites.urls, StartMode::Rescue, database).expect("it is rescued");
    assert!(wait_for("a command", || node.propose("y").wait().ok()).index > index);
}
