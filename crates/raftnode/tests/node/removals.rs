//! Members that are removed while they lead, hang, or hear nothing more (O19, O44, O45).

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::membership::{Change, Cluster};
use oarlock_raftnode::storage::{MemSnapshots, MemStore};
use oarlock_raftnode::transport::Transport;
use oarlock_raftnode::{NodeBuilder, NodeEnd};

use crate::support::{Journal, TestCluster, config, config_without_elections, member, wait_for};

/// The id of a member that joins.
const JOINER: u64 = 9;

#[test]
fn the_survivor_of_two_serves_after_a_power_cut() {
    let mut cluster = TestCluster::new(2, config_without_elections());
    let [survivor, removed] = cluster.ids()[..] else { panic!("two members") };
    cluster.elect(survivor);
    cluster.handle(survivor).change_members(Change::Remove(removed)).wait().expect("removed");
    cluster.crash(survivor);
    cluster.stop(removed);
    cluster.restart(survivor);
    assert_eq!(cluster.leader(), survivor);
}

#[test]
fn a_leader_whose_state_machine_hangs_hands_over_and_can_be_removed() {
    let cluster = TestCluster::new(3, config());
    let hung = cluster.ids()[0];
    cluster.elect(hung);
    let other = cluster.handle(cluster.ids()[1]);
    let gate = Arc::clone(&cluster.nodes[&hung].journal.gate);
    let closed = gate.lock();
    other.propose("wait").wait().expect("applied on this member");
    wait_for("another leader", || (![0, hung].contains(&other.leader())).then_some(()));
    other.change_members(Change::Remove(hung)).wait().expect("removed");
    other.propose("goes on").wait().expect("applied");
    drop(closed);
}

/// The new leader refuses the former one before that has applied its removal.
#[test]
fn a_member_that_asked_for_its_removal_is_answered_although_it_never_applies_it() {
    let cluster = TestCluster::new(3, config_without_elections());
    let leaving = cluster.ids()[0];
    cluster.elect(leaving);
    let gate = Arc::clone(&cluster.nodes[&leaving].journal.gate);
    let closed = gate.lock();
    cluster.handle(leaving).publish("leaving", Vec::new()).wait().expect("its term is applied");
    cluster.handle(cluster.ids()[1]).propose("wait").wait().expect("applied on this member");
    let node = cluster.handle(leaving);
    let removal = node.change_members(Change::Remove(leaving));

    wait_for("an answer", || {
        if cluster.handle(cluster.ids()[1]).cluster().is_removed(leaving) {
            drop(node.propose("refused")); // this network dials only to send
        }
        removal.is_ready().then_some(())
    });
    drop(closed);
    assert!(removal.wait().expect("its caller hears of the success").is_removed(leaving));
    assert_matches!(cluster.handle(leaving).until_end().wait().expect("it ends"), NodeEnd::Removed);
}

/// O19: the first message that announces the commit of the removal is lost. The leader removes itself, because the
/// change replaces all voters.
#[test]
fn the_one_who_is_left_hears_of_the_removal_although_the_news_is_lost() {
    // An ordinary heartbeat between the commit and the apply would bring the news, too.
    let mut cluster = TestCluster::new(1, config().heartbeat_interval(Duration::from_millis(500)));
    let leader = cluster.ids()[0];
    let (trace, spy) = cluster.spy_on(leader, false);
    cluster.elect(leader);
    let changes = vec![Change::AddVoter(member(JOINER)), Change::Remove(leader)];
    let pending = cluster.handle(leader).change_members_jointly(changes);
    let leave = wait_for("the entry that leaves the joint configuration", || {
        let status = cluster.handle(leader).status();
        let is_written = status.durable == status.last_index && status.durable > status.commit;
        (!status.voters_outgoing.is_empty() && is_written).then_some(status.durable)
    });

    trace.shut(true); // the commit index is not announced before it is synced (O44)
    cluster.join(&member(JOINER));
    wait_for("the commit", || (cluster.handle(leader).vitals().commit >= leave).then_some(()));
    spy.block(JOINER); // no append arrives any more
    trace.shut(false);
    pending.wait().expect("committed");
    wait_for("the other one to apply it", || {
        let status = cluster.handle(JOINER).status();
        (status.voters == [JOINER] && status.voters_outgoing.is_empty()).then_some(())
    });
    assert_matches!(cluster.handle(leader).until_end().wait().expect("it ends"), NodeEnd::Removed);
}

/// The leader that is being replaced is not among the joiner's contacts: it is known only by its handshake.
#[test]
fn a_leader_that_connects_while_the_joiner_starts_is_answered() {
    let cluster = TestCluster::new(1, config_without_elections());
    let leader = cluster.ids()[0];
    cluster.elect(leader);

    let changes = vec![Change::AddVoter(member(JOINER)), Change::Remove(leader)];
    let _pending = cluster.handle(leader).change_members_jointly(changes);
    let known = wait_for("the joint configuration", || {
        Some(cluster.handle(leader).cluster()).filter(|known| known.member(JOINER).is_some())
    });

    let (mut log, snapshots) = (MemStore::new(), MemSnapshots::new());
    let how = Boot::Join { id: JOINER, cluster: Cluster::clone(&known) };
    let recovered = boot(&mut log, &snapshots, &how).expect("it boots");
    let transport = Arc::new(cluster.network.endpoint(recovered.identity()));
    let builder =
        NodeBuilder::new(cluster.config.clone(), recovered, Box::new(log), Arc::new(snapshots));
    let joiner = builder.start(Journal::default(), |handler| {
        transport.start(handler);
        wait_for("a handshake", || transport.stats().peers.contains_key(&leader).then_some(()));
        Ok(transport)
    });

    let joiner = joiner.expect("it starts");
    wait_for("the leader's entries", || (joiner.vitals().applied > 0).then_some(()));
}
