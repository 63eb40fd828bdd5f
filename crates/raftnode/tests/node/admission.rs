//! Which members may take part, as the handshakes decide it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use oarlock_raftnode::bootstrap::{Admission, Answer, Boot, BootError, Unwelcome, boot};
use oarlock_raftnode::error::{Busy, ChangeMembersError};
use oarlock_raftnode::membership::record::ConfChangeTransition;
use oarlock_raftnode::membership::{Change, ChangeEntry, Cluster, Member};
use oarlock_raftnode::raft::eraftpb::{Entry, EntryType, HardState};
use oarlock_raftnode::storage::{LogBatch, LogStore, MemSnapshots, MemStore, convert};
use oarlock_raftnode::transport::QUERY_MEMBERS;
use oarlock_raftnode::{NodeBuilder, ProposeError};

use crate::support::{Journal, TestCluster, config, member, wait_for};

/// The id of a member that is added to the running cluster.
const JOINER: u64 = 77;

/// An older copy of a data directory lacks entries that the member has acknowledged since, and would vote without them
/// (M1). Its peers say so at each start, also while the connections of the previous start still count.
#[test]
fn an_older_copy_of_a_directory_always_says_that_it_must_be_replaced() {
    let mut cluster = TestCluster::new(3, config());
    let leader = cluster.leader();
    let away = cluster.follower();
    let propose = |cluster: &TestCluster, count: usize| {
        for n in 0..count {
            cluster.handle(leader).propose(format!("{n}")).wait().expect("applied");
        }
    };

    propose(&cluster, 10);
    cluster.settle(10);
    cluster.stop(away);
    let older = cluster.nodes[&away].store.crash();
    let snapshots = cluster.nodes[&away].snapshots.clone();

    cluster.boot(away, older.crash(), snapshots.clone(), &Boot::Restart);
    propose(&cluster, 10);
    cluster.settle(20);

    for _ in 0..8 {
        cluster.stop(away);
        cluster.boot(away, older.crash(), snapshots.clone(), &Boot::Restart);
        let lost = wait_for("the copy to say that it is one", || {
            cluster.handle(away).status().quarantined
        });
        let end = cluster.handle(leader).status().last_index; // it may still have added level upgrades
        assert!(lost.last_index < lost.commit && lost.commit <= end, "{lost:?}");
    }

    for by_peer in [true, false] {
        let (here, there) = if by_peer { (away, leader) } else { (leader, away) };
        let refused = wait_for("a refusal that is shown", || {
            let status = cluster.handle(here).status();
            let link = status.links.into_iter().find(|link| link.id == there)?;
            assert_eq!(link.connected_ms, None);
            // Either side may have made the last attempt.
            link.refused.filter(|refused| refused.by_peer == by_peer)
        });
        assert_eq!(refused.kind, "rejected");
        assert!(refused.reason.contains("remove this member and add it"), "{}", refused.reason);
        assert!(refused.since_ms >= refused.last_ms);
    }

    assert_eq!(cluster.leader(), leader, "the others go on");
    propose(&cluster, 1);
}

/// O22. After a restart of all members, none remembers what the copy has acknowledged.
#[test]
fn an_older_copy_that_nobody_notices_gets_no_answers_of_its_earlier_run() {
    let mut cluster = TestCluster::new(3, config());
    let away = cluster.follower();
    cluster.handle(away).propose("first").wait().expect("applied");
    cluster.stop(away);
    let (older, snapshots) =
        (cluster.nodes[&away].store.crash(), cluster.nodes[&away].snapshots.clone());

    cluster.boot(away, older.crash(), snapshots.clone(), &Boot::Restart);
    for _ in 0..3 {
        cluster.handle(away).propose("earlier").wait().expect("applied");
    }
    cluster.settle(4);
    for id in cluster.ids() {
        _ = cluster.stop(id);
    }
    cluster.boot(away, older.crash(), snapshots, &Boot::Restart);
    let later = cluster.handle(away).propose("later");
    for id in cluster.ids().into_iter().filter(|id| *id != away) {
        cluster.restart(id);
    }
    later.wait().expect("applied");

    assert!(
        cluster.nodes[&away].lines().iter().any(|line| line.contains("later")),
        "O22: answered, and lost"
    );
}

/// If the majority needs a member that cannot be dialled, the cluster commits nothing any more, not even that member's
/// removal.
#[test]
fn nobody_is_added_or_moved_to_where_they_cannot_be_dialled() {
    let cluster = TestCluster::new(1, config());
    cluster.network.check_urls(true);
    let id = cluster.leader();
    let node = cluster.handle(id);

    for urls in [vec!["127.0.0.1:7".to_owned()], vec!["http://127.0.0.1".to_owned()], vec![]] {
        let member = Member { id: 7, peer_urls: urls.clone(), ..Member::default() };
        let voter = || Change::AddVoter(member.clone());
        let is_refused = |outcome: Result<_, ChangeMembersError>| {
            let refused = outcome.expect_err("nobody could dial it");
            assert!(matches!(refused, ChangeMembersError::PeerUrls(_)), "{urls:?}: {refused}");
        };
        is_refused(node.change_members(voter()).wait());
        is_refused(node.change_members(Change::AddLearner(member.clone())).wait());
        is_refused(node.change_members_jointly(vec![voter()]).wait());
        let enter = ChangeEntry::joint(vec![voter()], ConfChangeTransition::Explicit);
        is_refused(node.request_change(enter).wait());
        is_refused(node.update_member(id, urls.clone()).wait());
    }
    node.propose("it goes on").wait().expect("a majority of one");
}

/// Tests that were written against preview 1 give arbitrary URLs to members of an in-memory network.
#[test]
fn members_that_nobody_dials_need_no_urls() {
    for urls in [vec!["mem:7".to_owned()], vec![]] {
        let cluster = TestCluster::new(1, config());
        let id = cluster.leader();
        let member = Member { id: 7, peer_urls: urls, ..Member::default() };
        let added = cluster.handle(id).change_members(Change::AddLearner(member)).wait();
        added.expect("nothing is dialled");
    }
}

/// Preview 1 proposed and applied such additions. Every later version must apply them too, or the members would
/// disagree.
#[test]
fn a_log_that_holds_a_member_whom_nobody_can_dial_starts() {
    let mut cluster = TestCluster::new(1, config());
    let id = cluster.leader();
    cluster.handle(id).propose("before").wait().expect("applied");
    cluster.stop(id);
    let mut log = cluster.nodes[&id].store.crash();
    let state = log.state().expect("readable");
    let member = Member { id: 7, peer_urls: vec!["127.0.0.1:7".into()], ..Member::default() };
    let (_, data) = ChangeEntry::new(Change::AddLearner(member)).encode();
    let data = convert::to_raft(data);
    let mut entry = Entry { index: state.last_index + 1, data, ..Entry::default() };

    entry.term = state.hard_state.term;
    entry.set_entry_type(EntryType::EntryConfChange);
    let hard_state = HardState { commit: entry.index, ..state.hard_state };
    let batch = LogBatch { entries: &[entry], hard_state: Some(hard_state), ..LogBatch::default() };
    log.append(&batch).and_then(|()| log.sync()).expect("it fits");
    let snapshots = cluster.nodes[&id].snapshots.clone();
    cluster.boot(id, log, snapshots, &Boot::Restart);
    cluster.handle(id).propose("after").wait().expect("a learner is not needed");
    assert!(cluster.handle(id).cluster().member(7).is_some());
    cluster.handle(id).change_members(Change::Remove(7)).wait().expect("removed");
}

/// The directory id of its data directory shows that a member has run, even if its service publishes nothing. With an
/// empty log it would vote a second time (M1).
#[test]
fn a_member_of_a_service_that_publishes_nothing_does_not_begin_twice() {
    let mut cluster = TestCluster::new(3, config());
    let (leader, id) = (cluster.leader(), cluster.follower());
    let learner = member(JOINER);
    cluster.handle(leader).change_members(Change::AddLearner(learner.clone())).wait().expect("new");
    cluster.join(&learner);
    let report = wait_for("the directory ids to be known", || {
        let answer = cluster.network.query(leader, QUERY_MEMBERS, Bytes::new())?;
        let report = Cluster::decode(&answer).expect("a cluster");
        // A directory id is reported before its entry is applied, which gives a nameless member a name.
        let is_known = |id: &u64| {
            report.directory_id(*id).is_some() && report.member(*id).is_some_and(Member::is_started)
        };
        [id, JOINER].iter().all(is_known).then_some(report)
    });

    assert_eq!(
        Admission::bootstrap(id, &cluster.cluster)
            .decide(&[Answer::Silent, Answer::Member(report.clone())]),
        Err(Unwelcome::AlreadyBootstrapped { id })
    );

    let again = Boot::Join { id: JOINER, cluster: report };
    let refused = boot(&mut MemStore::new(), &MemSnapshots::new(), &again);
    assert!(matches!(refused, Err(BootError::AlreadyStarted { id: JOINER })), "{refused:?}");
}

/// Published attributes arrive even if no leader was reachable when `publish` was called.
#[test]
fn what_is_published_is_repeated_until_the_cluster_knows() {
    let mut cluster = TestCluster::new(3, config().request_timeout(Duration::from_millis(50)));
    let (leader, id) = (cluster.leader(), cluster.follower());
    cluster.network.isolate(id);
    cluster.handle(id).publish("late", vec!["http://c:1".into()]).wait().expect_err("cut off");
    cluster.network.heal();
    wait_for("its name to arrive", || {
        let members = cluster.handle(leader).cluster();
        members.member(id).filter(|member| member.name == "late").map(drop)
    });
    cluster.stop(id);
}

/// A promoted learner counts for the majority at once.
#[test]
fn a_learner_is_promoted_once_it_has_caught_up() {
    let mut cluster = TestCluster::new(3, config());
    let (leader, follower) = (cluster.leader(), cluster.follower());
    for n in 0..10 {
        cluster.handle(leader).propose(format!("{n}")).wait().expect("applied");
    }
    let learner = member(JOINER);
    cluster.handle(leader).change_members(Change::AddLearner(learner.clone())).wait().expect("new");
    let promote = |cluster: &TestCluster, by| {
        cluster.handle(by).change_members(Change::Promote(JOINER)).wait().map(drop)
    };

    for by in [leader, follower] {
        let refused = promote(&cluster, by).expect_err("it holds nothing yet");
        let behind = ProposeError::Busy(Busy::LearnerBehind);
        assert!(matches!(&refused, ChangeMembersError::Propose(e) if *e == behind), "{refused}");
    }
    cluster.join(&learner);
    cluster.settle(10);
    wait_for("the leader to hear how far it is", || promote(&cluster, follower).ok());
}

/// Two members of one id would vote twice.
#[test]
fn nobody_goes_on_in_the_place_of_another() {
    let mut cluster = TestCluster::new(3, config());
    let (leader, id) = (cluster.leader(), cluster.follower());
    cluster.stop(id);
    let node = &cluster.nodes[&id];
    let mut log = Box::new(node.store.crash());
    let recovered = boot(&mut *log, &node.snapshots, &Boot::Restart).expect("it boots");
    let identity = recovered.identity();
    let theirs = &cluster.cluster.member(leader).expect("a founder").peer_urls;
    let builder = NodeBuilder::new(config(), recovered, log, Arc::new(node.snapshots.clone()))
        .peer_urls(theirs);
    let end =
        cluster.start(identity, builder, &Journal::default()).until_end().wait().expect("it ends");
    let reason = end.error().map(ToString::to_string).unwrap_or_default();
    assert!(reason.contains("it claims the peer URLs of member"), "{end}");
}
