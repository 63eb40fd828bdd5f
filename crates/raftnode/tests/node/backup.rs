//! Clusters that were bootstrapped from a backup, on real nodes: they work like any other, and refuse founders with
//! another backup.

use std::io::{self, Write};

use oarlock_raftnode::bootstrap::{Boot, Standalone, Unwelcome, bootstrap_from_backup};
use oarlock_raftnode::error::NodeError;
use oarlock_raftnode::membership::{Change, Cluster, UncommittedTail};
use oarlock_raftnode::storage::{MemSnapshots, MemStore};
use oarlock_raftnode::transport::MemNetwork;
use oarlock_raftnode::{Config, NodeEnd, SnapshotView};

use crate::support::{TestCluster, config, config_without_elections, member, wait_for};

/// The id of a member that is added to the running cluster.
const JOINER: u64 = 77;

/// The lines of a journal.
struct Backup(Vec<String>);

impl SnapshotView for Backup {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        self.0.iter().try_for_each(|line| writeln!(to, "{line}"))
    }
}

fn lines(count: usize) -> Backup {
    Backup((0..count).map(|n| format!("old {n}")).collect())
}

/// A list of three founders, none of which runs yet.
fn founders(config: Config) -> (TestCluster, Vec<u64>) {
    let list: Vec<_> = (1..=3).map(|n| (format!("m{n}"), [format!("http://m{n}:1")])).collect();
    let cluster = Cluster::from_initial("restored", &list).expect("a valid list");
    let ids = cluster.members().map(|member| member.id).collect();
    let nodes = std::collections::BTreeMap::new();
    (TestCluster { network: MemNetwork::new(7), config, cluster, nodes }, ids)
}

/// Bootstraps one member from a backup, and starts it as a later process would.
fn start(cluster: &mut TestCluster, id: u64, mut backup: Backup) {
    let (mut store, snapshots) = (MemStore::new(), MemSnapshots::new());
    bootstrap_from_backup(&mut store, &snapshots, id, &cluster.cluster, &mut backup)
        .expect("bootstrapped");
    cluster.boot(id, store, snapshots, &Boot::Restart);
}

#[test]
fn founders_from_one_backup_are_one_cluster() {
    let (mut cluster, ids) = founders(config());
    for &id in &ids {
        start(&mut cluster, id, lines(100));
    }
    cluster.handle(ids[0]).propose("new").wait().expect("applied");
    let all = cluster.settle(101);
    assert_eq!((&*all[0], &*all[99], &*all[100]), ("old 0", "old 99", "new"));

    for &id in &ids {
        cluster.crash(id);
    }
    for &id in &ids {
        cluster.restart(id);
    }
    cluster.handle(ids[1]).propose("newer").wait().expect("applied");
    assert_eq!(cluster.settle(102)[..101], all);
}

#[test]
fn a_founder_that_comes_late_catches_up() {
    for entries in [5, 100] {
        let config = config_without_elections().snapshot_count(20).snapshot_catchup_entries(10);
        let (mut cluster, ids) = founders(config);
        start(&mut cluster, ids[0], lines(10));
        start(&mut cluster, ids[1], lines(10));
        cluster.elect(ids[0]);
        for n in 0..entries {
            cluster.handle(ids[0]).propose(format!("{n}")).wait().expect("two of three agree");
        }

        if entries == 100 {
            let leader = cluster.leader();
            wait_for("the log to be compacted", || {
                (cluster.handle(leader).status().first_index > 20).then_some(())
            });
        }
        start(&mut cluster, ids[2], lines(10));
        cluster.settle(10 + entries);

        // The lines are visible before a restore is counted. The next entry is applied after that.
        cluster.handle(ids[2]).propose("it takes part").wait().expect("applied");
        let installed = cluster.handle(ids[2]).stats().snapshots_installed;
        assert_eq!(installed > 0, entries == 100, "by a snapshot only if the log is too short");
    }
}

#[test]
fn a_member_that_joins_later_gets_the_backup() {
    let (mut cluster, ids) = founders(config());
    for &id in &ids {
        start(&mut cluster, id, lines(50));
    }
    let learner = member(JOINER);
    let change = Change::AddLearner(learner.clone());
    cluster.handle(ids[0]).change_members(change).wait().expect("added");
    cluster.join(&learner);
    assert_eq!(cluster.settle(50)[49], "old 49");
    cluster.promote(ids[0], JOINER);
    cluster.handle(JOINER).propose("from the new one").wait().expect("applied");
    cluster.crash(JOINER);
    cluster.restart(JOINER);
    cluster.settle(51);
}

#[test]
fn the_only_survivor_of_a_restored_cluster_goes_on_alone() {
    let (mut cluster, ids) = founders(config());
    for &id in &ids {
        start(&mut cluster, id, lines(10));
    }
    cluster.handle(ids[0]).propose("new").wait().expect("applied");
    cluster.settle(11);
    for &id in &ids {
        cluster.stop(id);
    }
    let survivor = cluster.nodes.remove(&ids[0]).expect("it was there");
    cluster.nodes.clear();
    let rescue = Standalone::new(UncommittedTail::Keep);
    cluster.boot(ids[0], survivor.store, survivor.snapshots, &Boot::Standalone(rescue));
    cluster.handle(ids[0]).propose("alone").wait().expect("a majority of one");
    assert_eq!(cluster.settle(12)[10..], ["new", "alone"]);
}

/// Founders that were given different backups would have different states for ever.
#[test]
fn a_founder_with_another_backup_is_refused() {
    crate::support::lines::record();
    let (mut cluster, ids) = founders(config());
    start(&mut cluster, ids[0], lines(10));
    start(&mut cluster, ids[1], lines(10));
    start(&mut cluster, ids[2], lines(11));
    cluster.handle(ids[0]).propose("x").wait().expect("two of three agree");
    let end = wait_for("the third to be refused", || cluster.handle(ids[2]).end());
    let NodeEnd::Failed(error) = &end else { panic!("{end:?}") };
    assert!(
        matches!(&**error, NodeError::Unwelcome(Unwelcome::ClusterIdMismatch { .. })),
        "{error}"
    );
    assert_eq!(cluster.nodes[&ids[2]].lines(), lines(11).0, "it gets nothing from the others");
    let told = crate::support::lines::with(&[&format!("{:x}", ids[2]), "another backup"]);
    assert!(!told.is_empty(), "no warning names the backup");
}
