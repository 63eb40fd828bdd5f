//! Bootstrapping, joining and leaving, and the mistakes that would give two clusters or a member that votes twice.

use std::net::TcpListener;
use std::time::Duration;

use oarlock_service::raftnode::bootstrap::is_initialised;
use oarlock_service::raftnode::storage::WalOptions;
use oarlock_service::raftnode::transport::TcpOptions;
use oarlock_service::{Error, Node};

use crate::reports;
use crate::support::{BOUND, Sites, Tally, fails, impatient, leader, started, total, wait_for};
use crate::versions::{New, NewCommand};

fn holds_member(sites: &Sites, site: usize) -> bool {
    let log = WalOptions::new(sites.dir(site)).open_or_create().expect("it is closed");
    is_initialised(&log).expect("it is readable")
}

/// Only invited URLs join (M10).
#[test]
fn only_an_invited_url_joins_and_it_is_a_learner_until_it_has_caught_up() {
    let sites = Sites::new(2);
    let a = &sites.found::<Tally>(1)[0];
    a.propose(1).wait().expect("it is applied");
    let uninvited = impatient(sites.at::<Tally>(1)).join(&sites.urls).wait();
    assert!(uninvited.is_err() && a.handle().cluster().members().len() == 1, "M10");
    fails(uninvited, "was not invited");

    a.invite(&sites.urls[1]).wait().expect("it is invited");
    a.invite(&sites.urls[1]).wait().expect("again, without an effect");
    assert_eq!(a.handle().cluster().learners().count(), 1);
    a.propose(2).wait().expect("the learner does not count");
    let b = started(sites.at(1).join(&sites.urls));
    assert_eq!((b.handle().cluster().voters().count(), total(&b)), (2, 2));
}

#[test]
fn a_joiner_that_hears_no_leader_says_so() {
    let sites = Sites::new(2);
    let a = &sites.found::<Tally>(1)[0];
    a.handle().pause();
    a.invite(&sites.urls[1]).wait().expect("a sole member needs no connection");
    fails(sites.at::<Tally>(1).join(&sites.urls).wait(), "the leader does not reach it at");
    a.handle().resume();
    assert_eq!(total(&started(sites.at(1).join(&sites.urls))), 0);
}

#[test]
fn with_open_joins_several_join_at_once_also_before_the_founder_runs() {
    let sites = Sites::new(4);
    let joins: Vec<_> = (1..4).map(|at| sites.at::<Tally>(at).join(&sites.urls[..1])).collect();
    let founder = Node::<Tally>::at(sites.dir(0), &sites.urls[0]).open_joins();
    let a = started(founder.found(&sites.urls[..1]));
    let others: Vec<_> = joins.into_iter().map(started).collect();
    wait_for("four voters", || (a.handle().cluster().voters().count() == 4).then_some(()));
    assert_eq!(others[2].propose(1).wait().ok(), Some(1));
}

/// Only invited URLs join (M10).
#[test]
fn a_join_that_fails_bootstraps_nothing_and_adds_nobody() {
    let sites = Sites::new(2);
    let join = |members: &[String]| impatient(sites.at::<Tally>(1)).join(members).wait();
    fails(join(&sites.urls), "no member of the cluster answers");
    fails(join(&sites.urls[1..]), "the URL of another member");
    assert!(!holds_member(&sites, 1));

    let a = started(sites.at::<Tally>(0).open_joins().found(&sites.urls[..1]));
    let taken = TcpListener::bind(&sites.urls[1]["http://".len()..]).expect("it is free");
    fails(join(&sites.urls), "in use");
    drop(taken);
    assert_eq!((total(&a), a.handle().cluster().members().len()), (0, 1));
    assert!(!holds_member(&sites, 1));
}

#[test]
fn mistakes_in_urls_and_directories_are_named() {
    let sites = Sites::new(2);
    let found = |url: &str, all: &[&str]| Node::<Tally>::at(sites.dir(0), url).found(all).wait();
    let (own, other) = (sites.urls[0].as_str(), sites.urls[1].as_str());
    fails(found("127.0.0.1:7001", &[own]), r#""127.0.0.1:7001" must be http://HOST:PORT"#);
    fails(found(own, &[own, "http://b:1/"]), "and nothing after it");
    fails(found(own, &[own, "https://b:1"]), "unless `tls` gives");
    fails(found(own, &[other]), "is not among the founders");
    fails(found(own, &[own, own]), "occurs twice");
    fails(found(own, &[]), "has no members");
    fails(Node::<Tally>::at("", own).found(&[own]).wait(), "directory is empty: name one");
    assert!(!holds_member(&sites, 0));

    let a = &sites.found::<Tally>(1)[0];
    fails(found(other, &[other]), "cannot open the data directory");
    fails(a.invite("b:1").wait(), "must be http://HOST:PORT");
    fails(a.remove(other).wait(), "no member has the URL");
    fails(a.leave().wait(), "is the last voter");
}

/// A founder that has lost its directory, and the two members that have joined it.
fn wiped_founder(sites: &Sites) -> [Node<Tally>; 2] {
    let a = sites.found::<Tally>(1).remove(0);
    let others = [1, 2].map(|site| sites.grow(&a, site));
    a.propose(1).wait().expect("it is applied");
    let knows = |node: &Node<Tally>| node.handle().cluster().members().all(|it| it.is_started());
    wait_for("all are known", || others.iter().all(knows).then_some(()));
    drop(a);
    sites.wipe(0);
    others
}

/// A founder does not bootstrap beside its own cluster (M9).
#[test]
fn a_wiped_founder_of_a_grown_cluster_is_refused_and_comes_back_by_a_join() {
    let sites = Sites::new(3);
    let [b, _c] = &wiped_founder(&sites);
    // The call ends as soon as a member dials, so the long delay only guards against a slow machine.
    let listening = sites.at::<Tally>(0).raftnode(|node| node.founding_delay(BOUND / 6));
    let bootstrapped = listening.found(&sites.urls[..1]).wait();
    assert!(bootstrapped.is_err() && !holds_member(&sites, 0), "M9");
    fails(bootstrapped, "a running cluster has a member at");
    fails(sites.at::<Tally>(0).join(&sites.urls).wait(), "a running cluster has a member at");

    b.remove(&sites.urls[0]).wait().expect("two of three run");
    b.invite(&sites.urls[0]).wait().expect("the URL is free");
    assert_eq!(total(&started(sites.at(0).join(&sites.urls))), 1);
}

/// A founder does not bootstrap beside its own cluster (M9).
#[test]
fn a_wiped_founder_that_was_not_dialled_in_time_ends_when_it_is() {
    let sites = Sites::new(3);
    let others = wiped_founder(&sites);
    let a = wait_for("a start between two dials", || {
        sites.at::<Tally>(0).found(&sites.urls[..1]).wait().ok()
    });
    let end = a.handle().until_end().wait_timeout(BOUND / 6);
    assert!(end.is_ok(), "M9: it goes on as a cluster of its own");
    fails(a.until_end().wait(), "its data is gone");
    assert_eq!(total(&others[0]), 1);
    drop(a);
    let again = sites.at::<Tally>(0).found(&sites.urls[..1]).wait();
    assert!(again.is_err(), "M9: it takes writes until it is dialled again");
    fails(again, "or never was in it");
}

/// M9. After the removal nobody dials the founder, so it bootstraps again.
#[test]
fn a_join_does_not_restart_a_cluster_that_a_removed_founder_has_begun() {
    let sites = Sites::new(3);
    let [b, _c] = &wiped_founder(&sites);
    b.remove(&sites.urls[0]).wait().expect("two of three run");
    drop(wait_for("a start", || sites.at::<Tally>(0).found(&sites.urls[..1]).wait().ok()));
    b.invite(&sites.urls[0]).wait().expect("the URL is free");
    let joined = sites.at::<Tally>(0).join(&sites.urls).wait();
    assert!(joined.is_err(), "M9: it runs a cluster of its own");
    fails(joined, "move the directory away");
    sites.wipe(0);
    assert_eq!(total(&started(sites.at(0).join(&sites.urls))), 1);
}

/// One member, one data directory (M1).
#[test]
fn one_of_several_founders_is_refused_after_it_was_wiped() {
    let sites = Sites::new(3);
    let mut nodes = sites.found::<Tally>(3);
    let asked = [sites.urls[1..2].to_vec()];
    wait_for("its directory is known", || {
        let known = oarlock_service::raftnode::bootstrap::ask_members_with(
            &TcpOptions::new(),
            &asked,
            BOUND,
        );
        known[0].as_ref()?.directory_id(nodes[0].handle().id())
    });
    drop(nodes.remove(0));
    sites.wipe(0);
    fails(sites.at::<Tally>(0).found(&sites.urls).wait(), "invite it again, and let it join");
}

#[test]
fn a_leader_leaves_and_its_url_joins_again_at_once() {
    let sites = Sites::new(3);
    let mut nodes = sites.found::<Tally>(3);
    let site = leader(&nodes);
    let leaving = nodes.remove(site);
    leaving.propose(1).wait().expect("it is applied");
    leaving.leave().wait().expect("it hands over");
    leaving.until_end().wait().expect("it was asked for");
    fails(leaving.propose(2).wait(), "the member has ended");
    drop(leaving);
    let again = sites.at::<Tally>(site).found(&sites.urls).wait();
    fails(again.and_then(|node| node.until_end().wait()), "removed");
    assert_eq!((total(&nodes[0]), nodes[0].handle().cluster().members().len()), (1, 2));

    sites.wipe(site);
    for _ in 0..2 {
        nodes[0].invite(&sites.urls[site]).wait().expect("under a new id");
        nodes[1].remove(&sites.urls[site]).wait().expect("the invitation is withdrawn");
    }
    nodes[0].invite(&sites.urls[site]).wait().expect("under a new id");
    assert_eq!(total(&started(sites.at(site).join(&sites.urls))), 1);
}

#[test]
fn a_removal_that_would_stop_the_cluster_is_refused() {
    let sites = Sites::new(3);
    let mut nodes = sites.found::<Tally>(3);
    let down = nodes.pop().expect("three");
    down.stop().wait().expect("it stops");

    // Counting the links would not do: the one to the stopped member can outlast the dial of the other.
    wait_for("it is missed", || {
        let links = nodes[0].handle().status().links;
        let connected = links.iter().filter(|link| link.connected_ms.is_some());
        connected.map(|link| link.id).eq([nodes[1].handle().id()]).then_some(())
    });

    let refused = nodes[0].remove(&sites.urls[1]).wait();
    assert!(matches!(refused, Err(Error::Majority(_))), "{refused:?}");
    nodes[0].remove(&sites.urls[2]).wait().expect("the member that is down");
}

/// Levels are raised only while every member reads the next ones (L1).
#[test]
fn two_of_three_founders_take_commands_of_a_later_version_and_invite() {
    let sites = Sites::new(4);
    let nodes: Vec<Node<New>> =
        (0..2).map(|at| started(sites.at(at).found(&sites.urls[..3]))).collect();
    nodes[0].propose(NewCommand::Reset).wait().expect("two of three are a whole cluster");
    assert_eq!(nodes[0].handle().levels().library, 7, "the third may run an earlier release");
    let _joined = sites.grow(&nodes[0], 3);
    nodes[0].remove(&sites.urls[2]).wait().expect("it is down");
    wait_for("the secret", || (nodes[0].handle().levels().library == 8).then_some(()));
}

/// One decision admits a start (M13).
#[test]
fn a_member_that_was_tried_alone_does_not_join() {
    let sites = Sites::new(2);
    let first = sites.found::<Tally>(1);
    assert_eq!(total(&first[0]), 0);
    drop(started(sites.at::<Tally>(1).found(&sites.urls[1..])));
    fails(sites.at::<Tally>(1).join(&sites.urls[..1]).wait(), "move the directory away");
}

/// The snapshot lists the URL, and the entry that removes it is replayed after many others.
#[test]
fn an_invitation_straight_after_a_restart_invites() {
    let sites = Sites::new(2);
    let node = sites.found::<Tally>(1).remove(0);
    node.invite(&sites.urls[1]).wait().expect("it is invited");
    node.handle().snapshot_now(BOUND).wait().expect("a snapshot");
    let calls: Vec<_> = (0..2000).map(|number| node.propose(number)).collect();
    for call in calls {
        _ = call.wait().expect("it is applied");
    }
    node.remove(&sites.urls[1]).wait().expect("the invitation is withdrawn");
    node.stop().wait().expect("it stops");
    let node = sites.found::<Tally>(1).remove(0);
    node.invite(&sites.urls[1]).wait().expect("it is invited again");
    assert_eq!((total(&node), node.handle().cluster().members().len()), (2000, 2));
}

/// The joiner waits as a founder of its list, and the member dials it as soon as it has added it.
#[test]
fn a_join_neither_warns_of_another_cluster_nor_advises_the_tools_of_the_server() {
    reports::record();
    let sites = Sites::new(2);
    let first = sites.found::<Tally>(1).remove(0);
    let refused = fails(impatient(sites.at::<Tally>(1)).start(&sites.urls).wait(), "`invite`");
    assert!(!refused.to_string().contains("etcdctl"), "{refused}");

    first.invite(&sites.urls[1]).wait().expect("it is invited");
    let second = started(sites.at::<Tally>(1).start(&sites.urls));
    assert_eq!(total(&second), 0);
    let cluster = format!("member of cluster {:x}", first.handle().cluster().id());
    assert_eq!(reports::take(&[&cluster]), [""; 0]);
}

#[test]
fn an_open_cluster_adds_nobody_at_a_url_where_no_process_waits() {
    let sites = Sites::new(3);
    let first = started(sites.at::<Tally>(0).open_joins().found(&sites.urls[..1]));

    let elsewhere = sites.urls[2].trim_start_matches("http://");
    let hidden = crate::support::impatient(sites.at::<Tally>(1)).listen(elsewhere);
    let hidden = hidden.raftnode(|node| node.join_timeout(Duration::from_secs(2)));
    let refused = format!("{:?}", hidden.join(&sites.urls[..1]).wait().err());
    assert!(
        refused.contains(&format!("no process waits to join at {}", sites.urls[1])),
        "M27: {refused}"
    );
    assert_eq!(first.handle().cluster().members().len(), 1, "M27");
}
