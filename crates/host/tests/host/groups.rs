//! Creating, finding, changing and removing groups.

use std::assert_matches;
use std::io::Read;
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_host::grouplog::{Options, wal};
use oarlock_host::raftnode::error::ChangeMembersError;
use oarlock_host::raftnode::membership::{Change, Member};
use oarlock_host::raftnode::transport::{MemNetwork, PeerError, Transport};
use oarlock_host::raftnode::{
    ApplyError, Committed, NodeEnd, ProposeError, RestoreError, SnapshotId, SnapshotView,
};
use oarlock_host::{Error, Group, HostBuilder, Memory, StateMachine, host_of};

use crate::support::{
    Quirk, Sites, WAIT_TIMEOUT, add_voter, append, config, leader, log_options, split, wait_for,
    wait_until,
};

#[test]
fn groups_keep_their_own_states_across_restarts_and_share_syncs_and_bundles() {
    let sites = Sites::new(3);
    let hosts = sites.bootstrap(1..=40, |it| it);
    for group in 1..=40 {
        _ = append(&hosts[group as usize % 3], group, group);
    }
    let before = hosts[0].status();
    let propose = |group: u64| hosts[0].group(group).expect("it runs").propose(vec![0; 8]);
    let proposals: Vec<_> = (0..10).flat_map(|_| 1..=40).map(propose).collect();
    for proposal in proposals {
        _ = proposal.wait();
    }
    let status = hosts[0].status();
    assert_eq!((status.groups, status.down.len()), (40, 0));
    assert!(
        status.rows_sent - before.rows_sent > status.bundles_sent - before.bundles_sent,
        "{status:?}"
    );
    let syncs_of_groups: u64 =
        (1..=40).map(|it| hosts[0].group_status(it).expect("it runs").stats.syncs).sum();
    assert!(syncs_of_groups > status.syncs, "{syncs_of_groups}, {status:?}");
    hosts[0].group(7).expect("it runs").snapshot_now(WAIT_TIMEOUT).wait().expect("it is written");

    let node = hosts[0].group(1).expect("it runs");
    drop(hosts);
    assert_eq!(node.propose(vec![0; 8]).wait(), Err(ProposeError::Stopped));
    let hosts = [1, 2, 3].map(|host| sites.start(host));
    assert_eq!(hosts[0].groups(), Vec::from_iter(1..=40));
    for group in 1..=40 {
        hosts[0].group(group).expect("it runs").read_index().wait().expect("a majority runs");
        assert_eq!(sites.lists(1).commands(group).first(), Some(&group));
    }
}

#[test]
fn create_is_idempotent_and_invalid_calls_get_typed_errors() {
    let sites = Sites::new(2);
    let host = sites.start(1);

    assert_matches!(host.create(0, [1]), Err(Error::ZeroId));
    assert_matches!(host.create(1, [0, 1]), Err(Error::ZeroId));
    assert_matches!(host.create(1, [2]), Err(Error::NotAFounder { group: 1 }));
    assert_matches!(host.create(1, [1, 3]), Err(Error::UnknownHost { host: 3 }));
    assert_matches!(host.group(1), Err(Error::NotFound { group: 1 }));

    std::thread::scope(|scope| {
        for _ in 0..4 {
            _ = scope.spawn(|| host.create(1, [1]).expect("one wins"));
        }
    });
    assert_eq!(append(&host, 1, 5), 1);
    assert_eq!(host.create(1, [1, 1]).expect("it exists").vitals().leader, 1);

    assert_matches!(host.create(1, [1, 2]), Err(Error::OtherFounders { group: 1 }));
    assert_matches!(host.add_member(1, 1), Err(Error::HasMember { .. }));
    assert_matches!(host.add_member(1, 3), Err(Error::UnknownHost { host: 3 }));

    let by_hand = host.group(1).expect("it runs").add_voter(Member::new(2, [&sites.urls[1].1]));
    assert!(
        matches!(by_hand.wait(), Err(ChangeMembersError::PeerUrls(_))),
        "no host would start it"
    );

    host.shutdown();
    assert_matches!(host.create(2, [1]), Err(Error::Stopped));

    let start = |builder: HostBuilder| builder.start(sites.lists(1)).map(drop);
    assert_matches!(start(HostBuilder::new(1, sites.path(1))), Err(Error::UnknownHost { host: 1 }));
    assert_matches!(
        start(HostBuilder::new(1, "").hosts(sites.urls.clone())),
        Err(Error::NoDirectory)
    );
    assert_matches!(start(sites.builder(1).hosts([(2, "10.0.0.2")])), Err(Error::Url(_)));
    let twice = sites.builder(1).hosts([(3, &sites.urls[1].1)]);
    assert_matches!(start(twice), Err(Error::SameUrl { hosts: [2, 3], .. }));

    start(sites.builder(1)).expect("the shutdown has freed directory and port");
}

#[test]
fn founders_with_different_lists_refuse_each_other() {
    let sites = Sites::new(3);
    // Each host bootstraps while the other is down, because `create` fails if a running founder has another list.
    sites.start(2).create(1, [1, 2, 3]).expect("it is bootstrapped");
    let first = sites.start(1);
    let node = first.create(1, [1, 2]).expect("it is bootstrapped");
    let _second = sites.start(2);
    let refusal =
        wait_for("it is refused", || node.status().links.into_iter().find_map(|link| link.refused));
    assert!(refusal.reason.contains("another list of hosts"), "{refusal:?}");
    assert_eq!(node.leader(), 0);
}

#[test]
fn a_removal_destroys_the_data_also_after_a_restart_and_the_member_never_returns() {
    let sites = Sites::new(1);
    let (host, lists) = (sites.start(1), sites.lists(1));
    let node = host.create(1, [1]).expect("it is bootstrapped");
    append(&host, 1, 5);
    node.snapshot_now(WAIT_TIMEOUT).wait().expect("it is written");
    lists.set(1, Quirk::FailsToDestroy, true);
    host.remove(1).expect("it exists");
    assert_eq!(host.groups(), [0; 0]);
    assert_matches!(host.create(1, [1]), Err(Error::Removed { group: 1 }));
    wait_until("it tries to destroy", || lists.has_shown(1, Quirk::FailsToDestroy));
    drop(host);

    lists.set(1, Quirk::FailsToDestroy, false);
    let host = sites.start(1);
    wait_until("it is destroyed (H4)", || lists.has_destroyed(1) && host.status().removals == 0);
    assert_eq!(std::fs::read_dir(sites.path(1).join("snapshots")).expect("a directory").count(), 0);
    assert_matches!(host.create(1, [1]), Err(Error::Removed { group: 1 }));
    assert_matches!(host.remove(1), Err(Error::NotFound { group: 1 }));
}

#[test]
fn a_member_moves_to_another_host_and_back_as_a_new_one() {
    let sites = Sites::new(4);
    let mut hosts = sites.bootstrap(1..=1, |it| it);
    append(&hosts[0], 1, 5);
    sites.lists(4).set(1, Quirk::RefusesInvitation, true);
    hosts.push(sites.start(4));

    for (from, to) in [(3, 4), (4, 3)] {
        let node = hosts[0].group(1).expect("it runs");
        let on = |host| node.cluster().members().map(|it| it.id).find(|id| host_of(*id) == host);
        let add = || hosts[0].add_member(1, to).map(|adding| adding.wait());
        let added = wait_for("the member is added", || on(to).or_else(|| add().ok().and(None)));

        if to == 4 {
            wait_until("host 4 is asked", || sites.lists(4).has_shown(1, Quirk::RefusesInvitation));
            assert!(hosts[3].groups().is_empty());
            wait_until("it is counted", || hosts[3].status().deferrals > 0);
            sites.lists(4).set(1, Quirk::RefusesInvitation, false);
        }

        node.until_voter(added, WAIT_TIMEOUT).wait().expect("it catches up");

        let (removed, leaving) =
            (on(from).expect("a member"), hosts[from as usize - 1].group(1).expect("it runs"));
        wait_until("it is removed", || {
            on(from).is_none() || node.change_members(Change::Remove(removed)).wait().is_ok()
        });
        wait_until("its data is destroyed", || sites.lists(from).has_destroyed(1));
        assert_matches!(leaving.end(), Some(NodeEnd::Removed));

        append(&hosts[to as usize - 1], 1, 6);
        assert_eq!(sites.lists(to).commands(1)[0], 5);
    }

    assert!(hosts[2].group_status(1).expect("it runs").group.member > 3);
}

#[test]
fn a_group_that_cannot_start_is_down_and_can_be_restarted() {
    let sites = Sites::new(1);
    let host = sites.start(1);
    for group in 1..=2 {
        _ = host.create(group, [1]).map(|_| append(&host, group, 5)).expect("bootstrapped");
    }
    assert_matches!(host.restart(1), Err(Error::Running { group: 1 }));
    drop(host);
    sites.lists(1).set(1, Quirk::FailsToOpen, true);
    let host = sites.start(1);
    assert_eq!((host.status().down, append(&host, 2, 6)), (vec![1], 2));
    let Err(Error::Down { source, .. }) = host.group(1) else { panic!("it is down") };
    assert_matches!(*source, Error::Machine { group: 1, .. });
    sites.lists(1).set(1, Quirk::FailsToOpen, false);
    host.restart(1).expect("it opens now");
    assert_eq!(append(&host, 1, 6), 2);
    assert!(host.wait_failure(Duration::ZERO).is_none());
}

#[test]
fn hosts_use_tls_and_reject_a_certificate_from_another_ca() {
    use oarlock_host::raftnode::transport::TcpOptions;
    use oarlock_transport::tls::{Authority, Request, Tls, TlsOptions};

    let mut sites = Sites::new(3);
    for (_, url) in &mut sites.urls {
        *url = url.replace("http", "https");
    }
    let [ours, theirs] = ["ours", "theirs"].map(|name| Authority::new(name).expect("a CA"));
    let start = |host: u32, issuer: &Authority| {
        let [ca, cert, key] =
            ["ca", "pem", "key"].map(|it| sites.dir.path().join(format!("{host}.{it}")));
        ours.write_ca(&ca).expect("a file");
        issuer
            .issue(&Request::new(["127.0.0.1"]))
            .expect("a certificate")
            .write(&cert, &key)
            .expect("files");
        let tls = Tls::load(TlsOptions::new(cert, key).trusted_ca(ca)).expect("it loads");
        let started =
            sites.builder(host).transport(TcpOptions::new().tls(tls)).start(sites.lists(host));
        started.inspect(|it| drop(it.create(1, 1..=3).expect("bootstrapped"))).expect("it starts")
    };
    let hosts = [start(1, &ours), start(2, &ours), start(3, &theirs)];
    append(&hosts[0], 1, 5);
    wait_until("host 3 is refused", || hosts[0].status().transport.peers[&3].connect_failures > 1);
    assert_eq!(sites.lists(3).commands(1), [0; 0]);
    assert_ne!(leader(&hosts, 1).id(), 3);
}

#[test]
fn the_leader_of_a_group_is_replaced_when_its_host_stops() {
    let sites = Sites::new(3);
    let mut hosts = sites.bootstrap(1..=5, |it| it);
    for group in 1..=5 {
        _ = append(&hosts[0], group, 5);
    }
    drop(hosts.remove(host_of(leader(&hosts, 1).id()) as usize - 1));
    for group in 1..=5 {
        assert!(append(&hosts[0], group, 6) >= 2);
    }
    wait_until("all are led", || {
        hosts.iter().map(|host| host.status().leading).sum::<usize>() == 5
    });
}

/// With a tick of an hour, anything that waited for the next heartbeat would time out.
#[test]
fn followers_learn_of_commits_at_once_only_if_their_callers_wait() {
    let sites = Sites::new(3);
    let hosts = sites
        .bootstrap(1..=1, |it| it.config(config().heartbeat_interval(Duration::from_hours(1))));
    let nodes: Vec<_> = hosts.iter().map(|host| host.group(1).expect("it runs")).collect();
    wait_until("all are connected", || {
        nodes[0].status().links.iter().all(|link| link.connected_ms.is_some())
    });
    wait_until("host 1 leads", || {
        nodes[0].campaign();
        nodes[0].until_leader(WAIT_TIMEOUT / 60).wait().is_ok()
    });
    assert_eq!(append(&hosts[1], 1, 5), 1, "a forwarded proposal");

    wait_until("a commit notice is deferred", || {
        let index = nodes[0].propose(vec![0; 8]).wait().expect("it leads").index;
        nodes[2].until_applied(index, WAIT_TIMEOUT / 300).wait().is_err()
    });
    nodes[2].read_index().wait().expect("a read does not wait for a heartbeat");
    assert_eq!(sites.lists(3).commands(1), sites.lists(1).commands(1));
}

#[test]
fn a_removed_learner_that_missed_its_removal_is_destroyed() {
    let sites = Sites::new(2);
    let hosts = [1, 2].map(|host| sites.start(host));
    let leader = hosts[0].create(1, [1]).expect("it is bootstrapped");
    append(&hosts[0], 1, 5);
    let id = add_voter(&hosts[0], 1, 2);
    wait_until("it is demoted", || {
        leader.demote(id).wait().is_ok() || leader.cluster().learners().count() == 1
    });
    let learner = hosts[1].group(1).expect("it runs");
    wait_until("it knows", || learner.cluster().learners().count() == 1);
    learner.pause();
    wait_until("it is removed", || leader.change_members(Change::Remove(id)).wait().is_ok());
    let passes = hosts[1].status().passes;
    wait_until("the last messages are lost", || hosts[1].status().passes > passes + 5);
    learner.resume();
    wait_until("it is destroyed (H1)", || sites.lists(2).has_destroyed(1));
}

#[test]
fn a_shutdown_ends_the_wait_for_a_failure_and_frees_the_log_although_a_node_is_kept() {
    let (sites, files) = (Sites::new(2), Arc::new(wal::RealVfs));
    let log =
        Options::new().wal(wal::Options::new().vfs(Arc::clone(&files) as _).segment_size(1 << 20));
    let hosts =
        [sites.builder(1).log(log).start(sites.lists(1)).expect("it starts"), sites.start(2)];
    let _nodes = hosts.each_ref().map(|host| host.create(1, [1, 2]).expect("it is bootstrapped"));
    append(&hosts[0], 1, 5);
    let watched = hosts[0].clone();
    let watcher = std::thread::spawn(move || watched.wait_failure(Duration::MAX).is_none());
    hosts[0].shutdown();
    wait_until("the watcher returns", || watcher.is_finished());
    assert!(watcher.join().expect("no panic"));
    drop(hosts);
    wait_until("the log is dropped, with its open files", || Arc::strong_count(&files) == 1);
}

#[test]
fn a_member_that_was_down_is_replaced_by_its_successor() {
    let sites = Sites::new(3);
    let mut hosts = sites.bootstrap(1..=1, |it| it);
    append(&hosts[2], 1, 5);
    drop(hosts.pop());
    sites.lists(3).set(1, Quirk::FailsToOpen, true);
    let host = sites.start(3);
    sites.lists(3).set(1, Quirk::FailsToOpen, false);
    assert_eq!(host.status().down, [1]);

    let node = hosts[0].group(1).expect("it runs");
    wait_until("it is removed", || {
        node.change_members(Change::Remove(3)).wait().is_ok() || node.cluster().is_removed(3)
    });
    wait_until("one is added", || {
        hosts[0].add_member(1, 3).map_or(true, |adding| adding.wait().is_ok())
    });
    let restarted = host.restart(1).map(drop);
    assert!(matches!(restarted, Ok(()) | Err(Error::Removed { .. })), "{restarted:?}");

    wait_until("the successor catches up", || {
        sites.lists(3).has_destroyed(1)
            && host.group(1).is_ok()
            && sites.lists(3).commands(1).first() == Some(&5)
    });
}

#[test]
fn create_everywhere_reaches_an_offline_founder_even_after_the_caller_is_lost() {
    let sites = Sites::new(3);
    let (first, second) = (sites.start(1), sites.start(2));
    assert_matches!(first.create_everywhere(1, [0, 1]), Err(Error::ZeroId));
    assert_matches!(first.create_everywhere(1, [2]), Err(Error::NotAFounder { group: 1 }));
    first.create(2, 1..=3).expect("it is bootstrapped");
    first.create_everywhere(1, 1..=3).expect("it is bootstrapped");
    append(&first, 1, 5);
    drop((first, second));
    let hosts = [2, 3].map(|host| sites.start(host));
    wait_until("host 3 is invited (H15)", || hosts[1].group(1).is_ok());
    append(&hosts[1], 1, 6);
    assert_eq!(sites.lists(3).commands(1)[0], 5);
    assert!(hosts.iter().all(|host| host.groups() == [1]), "`create` stays local");
}

#[test]
fn deleting_a_parent_reaches_an_offline_host_even_after_the_caller_is_lost() {
    let sites = Sites::new(3);
    let mut hosts = sites.bootstrap(1..=1, |it| it);
    append(&hosts[2], 1, 5);

    // Under load, host 3 usually stops with entries that it does not know to be committed (H13).
    let (away, parent) = (hosts.pop(), hosts[0].group(1).expect("it runs"));
    let stopping = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(50));
        drop(away);
    });
    while !stopping.is_finished() {
        let _ = parent.propose(vec![0; 8]).wait();
    }

    wait_until("it splits", || {
        let _ = leader(&hosts, 1).propose(split(2)).wait();
        hosts[0].group(1).expect("it runs").read_index().wait().is_ok() && hosts[0].group(2).is_ok()
    });
    wait_until("the child has its leader's first entry, and two directory ids", || {
        hosts[1].group(2).is_ok_and(|child| child.vitals().applied >= Group::FORK_INDEX + 3)
    });

    hosts[0].remove_everywhere(1, WAIT_TIMEOUT).wait().expect("two hosts run");
    assert!(hosts.iter().all(|host| host.group(1).is_err()));
    wait_until("it is destroyed", || (1..=2).all(|host| sites.lists(host).has_destroyed(1)));

    hosts.clear();
    let hosts = [2, 3].map(|host| sites.start(host));
    wait_until("host 3 has just the child (H15)", || hosts[1].groups() == [2]);
    append(&hosts[1], 2, 6);
    assert_eq!(sites.lists(3).commands(2)[0], 5);

    let absent = hosts[0].remove_everywhere(1, WAIT_TIMEOUT).wait();
    assert_matches!(absent, Err(Error::NotFound { group: 1 } | Error::Removed { group: 1 }));
}

#[test]
fn a_deletion_is_repeated_after_a_restart_and_spares_another_group_with_its_id() {
    let sites = Sites::new(3);
    let mut hosts = vec![sites.start(1), sites.start(2)];
    let nodes = [0, 1].map(|it| hosts[it].create(1, [1, 2]).expect("it is bootstrapped"));
    wait_until("it has a history", || nodes[0].cluster().history().is_some());
    drop(hosts.pop());
    hosts[0].remove_everywhere(1, WAIT_TIMEOUT).wait().expect("it needs no majority");
    hosts.clear();

    // A member that is down sends no removal query.
    sites.lists(2).set(1, Quirk::FailsToOpen, true);
    let hosts = [3, 2, 1].map(|host| {
        let host = sites.start(host);
        let _ = (host.id() == 3).then(|| host.create(1, [3]).expect("it is bootstrapped"));
        host
    });
    wait_until("host 2 is told (H15)", || hosts[1].groups().is_empty());
    sites.lists(2).set(1, Quirk::FailsToOpen, false);
    hosts[1].restart(1).expect("it is kept for its entries (H13)");
    wait_until("it is destroyed", || sites.lists(2).has_destroyed(1));

    // A later deletion follows the same path.
    hosts[2].create_everywhere(2, [1, 3]).expect("it is bootstrapped");
    append(&hosts[2], 2, 5);
    hosts[2].remove_everywhere(2, WAIT_TIMEOUT).wait().expect("both run");
    wait_until("host 3 is told", || sites.lists(3).has_destroyed(2));
    assert_eq!(hosts[0].groups(), [1], "another group was deleted (H15)");
}

#[test]
fn a_child_that_is_deleted_before_other_hosts_have_split_never_starts_there() {
    let sites = Sites::new(3);
    let hosts = sites.bootstrap(1..=1, |it| it);
    for host in hosts.iter() {
        _ = append(host, 1, 5);
    }
    wait_until("all are linked", || hosts[0].status().linked.len() == 2);
    for host in 2..=3 {
        sites.lists(host).set(1, Quirk::HangsInApply, true);
    }
    append(&hosts[0], 1, 6);
    let parent = hosts[0].group(1).expect("it runs");

    wait_until("it splits", || {
        let _ = parent.propose(split(2)).wait();
        parent.read_index().wait().is_ok() && hosts[0].group(2).is_ok()
    });
    hosts[0].remove_everywhere(2, WAIT_TIMEOUT).wait().expect("all hosts run");

    for host in &hosts[1..] {
        sites.lists(host.id()).set(1, Quirk::HangsInApply, false);
        append(host, 1, 7);
        assert!(sites.lists(host.id()).commands(2).is_empty(), "it has returned (H15)");
    }
}

#[test]
fn a_lagging_host_adds_a_member_with_an_unused_generation() {
    let sites = Sites::new(5);
    let mut hosts = sites.bootstrap(1..=1, |it| it);
    hosts.extend([4, 5].map(|host| sites.start(host)));
    append(&hosts[2], 1, 5);
    let [first, behind] = [0, 2].map(|it| hosts[it].group(1).expect("it runs"));
    behind.pause();
    append(&hosts[0], 1, 6);

    for host in [5, 4] {
        let member = add_voter(&hosts[0], 1, host);
        wait_until("it is removed", || {
            let _ = first.change_members(Change::Remove(member)).wait();
            first.cluster().is_removed(member)
        });
    }

    wait_until("it has left a tombstone", || sites.lists(4).has_destroyed(1));
    let adding = hosts[2].add_member(1, 4).expect("it runs");
    behind.resume();
    let cluster = adding.wait().expect("a majority runs");
    let added =
        cluster.members().map(|it| it.id).find(|id| host_of(*id) == 4).expect("it is listed");
    assert_eq!(added >> 32, 3);
    first.until_voter(added, WAIT_TIMEOUT).wait().expect("it starts");
}

#[test]
fn added_hosts_are_remembered_until_they_are_removed_or_listed_anew() {
    let sites = Sites::new(3);
    let start = |listed: &[(u32, String)]| {
        let builder = HostBuilder::new(1, sites.path(1)).hosts(listed.to_vec());
        builder.config(config()).log(log_options()).start(sites.lists(1)).expect("it starts")
    };
    let (_second, alone) = (sites.start(2), &sites.urls[..1]);
    start(alone).add_host(2, &sites.urls[1].1).expect("a URL");
    let host = start(alone);
    wait_until("it remembers host 2", || host.status().linked == [2]);
    host.remove_host(2);
    drop(host);
    assert_matches!(start(alone).create(1, [1, 2]), Err(Error::UnknownHost { host: 2 }));

    let outdated = [sites.urls[0].clone(), (2, sites.urls[2].1.clone())];
    start(&outdated).add_host(2, &sites.urls[1].1).expect("a URL");
    let host = start(&outdated);
    wait_until("it remembers the new URL", || host.status().linked == [2]);
    drop(host);
    assert_matches!(start(alone).create(1, [1, 2]), Err(Error::UnknownHost { host: 2 }));
}

/// The host would take the other one for removed, and its removed members would give up their entries (H13).
#[test]
fn a_start_fails_if_the_transport_cannot_take_an_added_host_now() {
    let sites = Sites::new(2);
    let builder = || {
        let alone = HostBuilder::new(1, sites.path(1)).hosts(sites.urls[..1].to_vec());
        alone.config(config()).log(log_options())
    };
    let start = || builder().start(sites.lists(1)).expect("it starts");
    start().add_host(2, &sites.urls[1].1).expect("a URL");

    // A TCP transport that gets no thread for a peer fails in the same way.
    let stopped = |identity| {
        let transport = Arc::new(MemNetwork::new(1).endpoint(identity));
        transport.stop();
        transport
    };
    let started = builder().start_manual(sites.lists(1), Instant::now, stopped).map(drop);
    assert_matches!(started, Err(Error::Url(PeerError::Stopped)), "(H13)");

    start().create(1, [1, 2]).expect("host 2 is still known");
}

/// A state machine without a state, which may claim to keep its own data.
struct Empty {
    keeps_own_data: bool,
}

impl StateMachine for Empty {
    type Output = ();

    fn apply(&mut self, _: &Committed<'_>) -> Result<(), ApplyError> {
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Err("the test takes no snapshot".into())
    }

    fn restore(&mut self, _: SnapshotId, _: &mut dyn Read) -> Result<(), RestoreError> {
        Err("the test takes no snapshot".into())
    }

    fn applied_index(&self) -> u64 {
        0
    }

    fn keeps_own_data(&self) -> bool {
        self.keeps_own_data
    }

    fn flush(&mut self, _: u64) -> Result<(), ApplyError> {
        Ok(())
    }
}

/// A closure destroys nothing, so a later member of the group would begin with the data of a removed one (H4).
#[test]
fn a_closure_cannot_open_a_state_machine_that_keeps_its_own_data() {
    let sites = Sites::new(1);
    let machines = |group: Group| Empty { keeps_own_data: group.id == 1 };
    let host = sites.builder(1).start(machines).expect("it starts");

    let error = host.create(1, [1]).map(drop).expect_err("nothing would destroy the data (H4)");
    assert!(format!("{error:?}").contains("implement `Machines`"), "{error:?}");

    let in_memory = host.create(2, [1]).expect("it keeps no data");
    in_memory.propose("anything").wait().expect("it serves");
}

#[test]
fn the_log_is_mapped_unless_the_builder_forbids_it() {
    let Some(()) = oarlock_ports::require_proc() else { return };
    for mmap in [true, false] {
        let sites = Sites::new(2);
        let builder = sites.builder(1).mmap(mmap).log(log_options().mmap(!mmap));
        let host = builder.memory(Memory::new(0, u64::MAX)).start(sites.lists(1)).expect("starts");
        let _other = sites.start(2);
        drop(host.create(1, [1]).expect("it is created"));
        for command in 0..10 {
            append(&host, 1, command);
        }
        add_voter(&host, 1, 2); // without a cache, its entries come from the log
        let dir = sites.path(1).canonicalize().expect("it exists");
        let maps = std::fs::read_to_string("/proc/self/maps").expect("reads");
        assert_eq!(maps.contains(&*dir.to_string_lossy()), mmap);
    }
}
