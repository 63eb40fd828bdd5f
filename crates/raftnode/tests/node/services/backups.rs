//! Backups of a running node.

use std::time::Duration;

use oarlock_raftnode::bootstrap::{Boot, bootstrap_from_backup};
use oarlock_raftnode::error::WaitError;
use oarlock_raftnode::{Levels, SnapshotView};

use crate::services::database::{Host, Service};
use crate::services::waits::block_on;
use crate::support::{TestCluster, WAIT_TIMEOUT, config, founders, wait_for};

#[test]
fn a_backup_of_a_running_node_holds_state_and_sessions() {
    for mut service in [Service::in_memory(config()), Service::on_disk(config())] {
        service.session_level = 1;
        let mut old = service.bootstrap();
        old.node().wait_machine_level(1, WAIT_TIMEOUT).expect("it is upgraded");
        let mut session = old.node().open_session().wait().expect("opened");
        let request = session.request("count");
        old.node().propose_once(&request).wait().expect("applied");
        let last = old.write(2);
        let mut backup = old.node().backup(WAIT_TIMEOUT).wait().expect("taken");
        assert!(backup.index() >= last);
        old.write(1);
        assert_eq!(old.node().stats().snapshots_taken, 0);
        old.cut_power();

        let mut new = Host::default();
        let cluster =
            founders(1).bootstrapped_at(Levels { library: 1, machine: backup.machine_level() });
        bootstrap_from_backup(&mut new.log, &new.snapshots, 1, &cluster, &mut backup)
            .expect("bootstrapped");
        service.start(&mut new, &Boot::Restart).expect("it starts");
        assert_eq!(new.node().propose_once(&request).wait().expect("a known session").output, 1);
        new.wait_for_count(3);
    }
}

#[test]
fn backups_and_a_snapshot_that_wait_together_are_all_taken() {
    let cluster = TestCluster::new(1, config());
    let host = &cluster.nodes[&cluster.leader()];
    let (node, closed) = (host.handle(), host.journal.gate.lock());
    let next = node.propose("first").wait().expect("applied").index + 1;
    drop(node.propose("wait"));
    wait_for("the commit", || (node.vitals().commit >= next).then_some(()));
    let (snapshot, backups) =
        (node.snapshot_now(WAIT_TIMEOUT), [(); 2].map(|()| node.backup(WAIT_TIMEOUT)));
    let late = block_on(node.backup(Duration::from_millis(20)));
    assert_eq!(late.map(drop), Err(WaitError::TimedOut));
    drop(closed);
    for backup in backups {
        let mut content = Vec::new();
        backup.wait().expect("taken").write_to(&mut content).expect("written");
        assert!(content.starts_with(b"first\n"));
    }
    snapshot.wait().expect("taken");
}
