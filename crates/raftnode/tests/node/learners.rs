//! The limit of learners is the same on every member, and at every start (L12).

use std::sync::Arc;

use oarlock_raftnode::NodeBuilder;
use oarlock_raftnode::bootstrap::{Boot, Recovered, Standalone, boot, bootstrap_from_backup};
use oarlock_raftnode::error::{ChangeMembersError, StartError};
use oarlock_raftnode::membership::{Change, ChangeError, UncommittedTail};
use oarlock_raftnode::storage::{MemSnapshots, MemStore};
use oarlock_raftnode::transport::TcpTransport;

use crate::support::{Journal, Node, TestCluster, WAIT_TIMEOUT, config, member, wait_for};

type Disk = (MemStore, MemSnapshots);

/// Founders that do not run yet.
fn prepare(count: usize) -> (TestCluster, Vec<u64>) {
    let mut cluster = TestCluster::new(count, config());
    let ids = cluster.ids();
    cluster.nodes.clear();
    (cluster, ids)
}

fn limited(mut recovered: Recovered, limit: u64) -> Recovered {
    recovered.set_max_learners(limit);
    recovered
}

fn run(cluster: &mut TestCluster, recovered: Recovered, (store, snapshots): Disk) {
    let (id, identity, journal) = (recovered.id, recovered.identity(), Journal::default());
    let (log, kept) = (Box::new(store.clone()), Arc::new(snapshots.clone()));
    let builder = NodeBuilder::new(cluster.config.clone(), recovered, log, kept);
    let handle = Some(cluster.start(identity, builder, &journal));
    cluster.nodes.insert(id, Node { id, store, snapshots, journal, handle });
}

fn bootstrap(cluster: &mut TestCluster, id: u64, limit: u64) {
    let (mut disk, how) = (Disk::default(), Boot::New { id, cluster: cluster.cluster.clone() });
    let recovered = boot(&mut disk.0, &disk.1, &how).expect("it boots");
    run(cluster, limited(recovered, limit), disk);
}

fn add_learners(cluster: &TestCluster, by: u64, ids: std::ops::Range<u64>) {
    cluster.elect(by);
    for id in ids {
        cluster.handle(by).change_members(Change::AddLearner(member(id))).wait().expect("added");
    }
}

/// A lone voter with the limit 3, and the learners 7 to 9.
fn with_three_learners() -> (TestCluster, u64) {
    let (mut cluster, ids) = prepare(1);
    bootstrap(&mut cluster, ids[0], 3);
    add_learners(&cluster, ids[0], 7..10);
    (cluster, ids[0])
}

fn learners_after_a_write(cluster: &TestCluster, id: u64) -> usize {
    cluster.handle(id).propose("x").wait().expect("applied");
    cluster.handle(id).cluster().learners().count()
}

#[test]
fn a_restart_keeps_the_limit_of_learners_and_refuses_another() {
    let (mut cluster, id) = with_three_learners();
    for has_snapshot in [false, true] {
        if has_snapshot {
            cluster.handle(id).snapshot_now(WAIT_TIMEOUT).wait().expect("taken");
        }
        cluster.crash(id);
        let Node { store, snapshots, .. } = &cluster.nodes[&id];
        let (mut log, snapshots) = (store.clone(), Arc::new(snapshots.clone()));
        let recovered = limited(boot(&mut log, &*snapshots, &Boot::Restart).expect("it boots"), 1);
        let refused = NodeBuilder::new(config(), recovered, Box::new(log), snapshots)
            .start::<_, TcpTransport>(Journal::default(), |_| Err("all checks passed".into()));
        assert!(matches!(refused, Err(StartError::MaxLearners { kept: 3, given: 1 })), "L12");
        cluster.restart(id);
        cluster.elect(id);
        assert_eq!(learners_after_a_write(&cluster, id), 3);
    }
}

#[test]
fn a_joiner_and_a_rescue_have_the_limit_of_their_cluster() {
    let (mut cluster, id) = with_three_learners();
    cluster.join(&member(9));
    wait_for("the joiner to apply its addition", || {
        cluster.handle(9).cluster().member(9).map(drop)
    });
    cluster.crash(id);
    let Node { store, snapshots, .. } = cluster.nodes.get_mut(&id).expect("a member");
    let rescue = Boot::Standalone(Standalone::new(UncommittedTail::Keep));
    let plan = boot(store, snapshots, &rescue).expect("rescued").rescued.clone().expect("a plan");
    assert_eq!(Vec::from_iter(plan.removed), [7, 8, 9]);
}

#[test]
fn a_peer_with_another_limit_of_learners_is_refused() {
    let (mut cluster, ids) = prepare(3);
    bootstrap(&mut cluster, ids[0], 3);
    bootstrap(&mut cluster, ids[1], 3);
    cluster.elect(ids[0]);
    assert_eq!(learners_after_a_write(&cluster, ids[0]), 0);
    cluster.settle(1);
    bootstrap(&mut cluster, ids[2], 1);
    let end = wait_for("the odd one to end", || cluster.handle(ids[2]).end());
    let end = end.error().expect("a failure").to_string();
    assert!(end.contains("max_learners is 1 here, and 3 on"), "{end}");
    assert_eq!(cluster.nodes[&ids[2]].lines().len(), 0);
}

/// The snapshot of such a bootstrap is written before the limit can be set.
#[test]
fn the_snapshot_of_a_backup_does_not_reset_the_limit() {
    let (mut cluster, ids) = prepare(1);
    let (mut disk, mut content) = (Disk::default(), Vec::from("one line\n"));
    let recovered =
        bootstrap_from_backup(&mut disk.0, &disk.1, ids[0], &cluster.cluster, &mut content);
    run(&mut cluster, limited(recovered.expect("bootstrapped"), 3), disk);
    add_learners(&cluster, ids[0], 7..8);
    cluster.join(&member(7));
    add_learners(&cluster, ids[0], 8..10);
    wait_for("the joiner to have all learners", || {
        (cluster.handle(7).cluster().learners().count() == 3).then_some(())
    });
    cluster.crash(ids[0]);
    cluster.restart(ids[0]);
    assert_eq!(cluster.handle(ids[0]).cluster().max_learners(), 3);
}

#[test]
fn members_with_different_limits_agree_because_the_entry_carries_one() {
    let mut cluster = TestCluster::new(2, config().max_learners(3));
    let [generous, strict] = cluster.ids()[..] else { panic!("two members") };
    cluster.handle(strict).reconfigure(config().max_learners(1)).expect("it may change");
    add_learners(&cluster, generous, 7..10);

    for (by, max) in [(generous, 3), (strict, 1)] {
        match cluster.handle(by).change_members(Change::AddLearner(member(10))).wait() {
            Err(ChangeMembersError::Refused(error)) => {
                assert_eq!(error, ChangeError::TooManyLearners { max });
            }
            other => panic!("beyond the limit of its proposer: {other:?}"),
        }
    }

    cluster.config = config();
    cluster.crash(generous);
    cluster.restart(generous);
    cluster.join(&member(9));
    wait_for("the same learners on members without the setting", || {
        let has_all = |id| cluster.handle(id).cluster().learners().count() == 3;
        cluster.ids().into_iter().all(has_all).then_some(())
    });
}
