//! One start call on every machine: it restarts, joins or bootstraps, and replaces a lost member if it is asked to.

use std::time::Duration;

use oarlock_service::raftnode::bootstrap::ask_members_with;
use oarlock_service::raftnode::transport::TcpOptions;
use oarlock_service::raftnode::{Levels, SetupError};
use oarlock_service::{Error, Node, Setup};

use crate::support::{BOUND, Sites, Tally, demote, fails, impatient, started, total, wait_for};

/// Long enough for several rounds of queries, in which a start that must fail could succeed.
pub(crate) fn brief(setup: Setup<Tally>) -> Setup<Tally> {
    setup.raftnode(|node| node.join_timeout(Duration::from_millis(700)))
}

/// Starts the first `count` sites together, and waits until each knows all as voters that have run.
pub(crate) fn start_all(
    sites: &Sites,
    count: usize,
    setup: impl Fn(usize) -> Setup<Tally>,
) -> Vec<Node<Tally>> {
    let calls: Vec<_> = (0..count).map(|site| setup(site).start(&sites.urls[..count])).collect();
    let nodes: Vec<_> = calls.into_iter().map(started).collect();
    for node in &nodes {
        until_voters(node, count);
    }
    nodes
}

/// Also waits for the level at which members are added.
pub(crate) fn until_voters(node: &Node<Tally>, count: usize) {
    let handle = node.handle();
    wait_for("all voters have run", || {
        let cluster = handle.cluster();
        let urls = [cluster.member(handle.id())?.peer_urls.clone()];
        // A founder has its name from the beginning, and only this query tells the directories. TLS would refuse it.
        let known = match urls[0][0].starts_with("https:") {
            true => None,
            false => Some(ask_members_with(&TcpOptions::new(), &urls, BOUND).pop()??),
        };
        let is_known = |id| known.as_ref().is_none_or(|known| known.directory_id(id).is_some());
        let have_run = cluster.voters().filter(|voter| voter.is_started() && is_known(voter.id));
        (have_run.count() == count && handle.levels().library >= 4).then_some(())
    });
}

fn silent_peers(error: Error) -> Vec<String> {
    match error {
        Error::Start(SetupError::NoCluster { silent, .. }) => silent,
        other => panic!("it has not waited in vain: {other:?}"),
    }
}

/// Three members with one command, of which the last has then lost its directory. Gives its id too.
fn one_wiped(sites: &Sites, setup: impl Fn(usize) -> Setup<Tally>) -> (Vec<Node<Tally>>, u64) {
    let mut nodes = start_all(sites, 3, setup);
    nodes[0].propose(1).wait().expect("it is applied");
    let id = nodes.pop().expect("three").handle().id();
    sites.wipe(2);
    assert_eq!(total(&nodes[0]), 1);
    (nodes, id)
}

/// The one start call bootstraps only if every peer is a fellow founder (M15).
#[test]
fn founders_wait_for_the_last_peer_and_restart_without_it() {
    let sites = Sites::new(3);
    for call in [0, 1].map(|site| brief(sites.at(site)).start(&sites.urls)) {
        let error = call.wait().expect_err("M15: the third may have data");
        let error = fails::<()>(Err(error), &format!("{} does not answer", sites.urls[2]));
        assert!(silent_peers(error).contains(&sites.urls[2]));
    }
    start_all(&sites, 3, |site| sites.at(site))[2].propose(1).wait().expect("it is applied");
    let reversed: Vec<_> = sites.urls.iter().rev().collect();
    let two = [0, 1].map(|site| started(sites.at(site).start(&reversed)));
    assert_eq!(two.each_ref().map(total), [1, 1]);
}

#[test]
fn mistakes_in_the_list_are_named() {
    let sites = Sites::new(3);
    fails(sites.at::<Tally>(0).start(&sites.urls[1..]).wait(), "is not among the founders");
    let patient = sites.at::<Tally>(1).start(&sites.urls);
    wait_for("the other list is seen", || {
        let error = impatient(sites.at::<Tally>(0)).start(&sites.urls[..2]).wait();
        format!("{:?}", error.expect_err("no fellow")).contains("another list").then_some(())
    });
    let others = [0, 2].map(|site| sites.at::<Tally>(site).start(&sites.urls));
    let (b, others) = (started(patient), others.map(started));
    assert_eq!((b.propose(1).wait().ok(), total(&others[0])), (Some(1), 1));
}

/// The one start call bootstraps only if every peer is a fellow founder (M15).
#[test]
fn a_list_that_grows_from_one_to_three_gives_one_cluster() {
    let sites = Sites::new(3);
    let a = start_all(&sites, 1, |site| sites.at(site)).remove(0);
    a.propose(1).wait().expect("it is applied");
    let new_ones = || [1, 2].map(|site| brief(sites.at(site)).start(&sites.urls));
    for call in new_ones() {
        _ = fails(call.wait(), "restarted with a list that has this URL");
    }
    drop(a);
    for call in new_ones() {
        _ = fails(call.wait(), "does not answer");
    }

    let early = sites.at::<Tally>(1).start(&sites.urls);
    let a = started(sites.at::<Tally>(0).start(&sites.urls));
    let (b, c) = (started(early), started(sites.at::<Tally>(2).start(&sites.urls)));
    until_voters(&a, 3);
    assert_eq!(b.propose(2).wait().ok(), Some(2));
    drop(a);
    assert_eq!(total(&c), 2);
}

#[test]
fn a_member_that_was_tried_alone_does_not_run_beside_its_peers() {
    let sites = Sites::new(2);
    let a = started(sites.at::<Tally>(0).start(&sites.urls[..1]));
    assert_eq!(total(&a), 0);
    drop(started(sites.at::<Tally>(1).start(&sites.urls[1..])));
    fails(sites.at::<Tally>(1).start(&sites.urls).wait(), "move the directory away");
}

/// `found` leaves what a crash does after one founder has heard the others.
#[test]
fn a_bootstrap_that_was_interrupted_is_finished() {
    let sites = Sites::new(3);
    drop(started(sites.at::<Tally>(0).found(&sites.urls)));
    let nodes = start_all(&sites, 3, |site| sites.at(site));
    assert_eq!((nodes[1].propose(1).wait().ok(), total(&nodes[0])), (Some(1), 1));
    assert!(nodes[0].handle().cluster().removed().is_empty());
}

#[test]
fn a_late_founder_joins_a_majority_although_another_is_silent() {
    let sites = Sites::new(5);
    let founders = [0, 1, 2].map(|site| started(sites.at::<Tally>(site).found(&sites.urls)));
    founders[0].propose(1).wait().expect("three of five");
    assert_eq!(total(&started(sites.at(3).start(&sites.urls))), 1);
}

/// M15. With the vote of the wiped member, the sleeper would lead without the command.
#[test]
fn a_founder_that_has_missed_everything_admits_no_wiped_member() {
    let sites = Sites::new(3);
    drop(started(sites.at::<Tally>(0).found(&sites.urls)));
    let others = [1, 2].map(|site| started(sites.at::<Tally>(site).found(&sites.urls)));
    others[0].propose(1).wait().expect("two of three");
    drop(others);
    sites.wipe(1);
    let sleeper = started(sites.at::<Tally>(0).start(&sites.urls));
    wait_for("it has its members", || {
        (sleeper.handle().cluster().members().len() == 3).then_some(())
    });
    let wiped = brief(sites.at(1)).start(&sites.urls).wait();
    assert_eq!(silent_peers(wiped.expect_err("M15: it votes again")), sites.urls[2..]);
    let _c = started(sites.at::<Tally>(2).start(&sites.urls));
    assert_eq!(total(&sleeper), 1);
}

/// The one start call bootstraps only if every peer is a fellow founder (M15).
#[test]
fn a_wiped_majority_bootstraps_nothing_beside_a_survivor() {
    let sites = Sites::new(3);
    let replacing = |site| sites.at::<Tally>(site).replace_if_lost();
    let (mut nodes, _) = one_wiped(&sites, replacing);
    drop(nodes.pop());
    sites.wipe(1);
    let wiped = || [1, 2].map(|site| brief(replacing(site)).start(&sites.urls));
    for call in wiped() {
        _ = fails(call.wait(), "cannot admit this member now");
    }
    assert_eq!(nodes[0].handle().cluster().voters().count(), 3);
    drop(nodes);
    for call in wiped() {
        _ = fails(call.wait(), "no majority answers");
    }
}

/// The one start call bootstraps only if every peer is a fellow founder (M15).
#[test]
fn wiped_founders_are_refused_while_a_member_outside_their_list_runs() {
    for count in [1, 2] {
        let sites = Sites::new(3);
        let nodes = start_all(&sites, count, |site| sites.at(site));
        let _outside = sites.grow(&nodes[0], 2);
        drop(nodes);
        for site in 0..count {
            sites.wipe(site);
        }
        // The calls end as soon as the survivor dials, so the long delay only guards against a slow machine.
        let listening = |site| brief(sites.at(site)).raftnode(|it| it.founding_delay(BOUND / 6));
        let calls: Vec<_> =
            (0..count).map(|at| listening(at).start(&sites.urls[..count])).collect();
        let errors: Vec<_> = calls.into_iter().map(|it| it.wait().expect_err("M15")).collect();
        assert!(format!("{errors:?}").contains("a running cluster has a member at"), "{errors:?}");
    }
}

#[test]
fn a_removed_member_of_the_list_returns_only_with_an_empty_directory() {
    let sites = Sites::new(3);
    let mut nodes = start_all(&sites, 3, |site| sites.at(site).replace_if_lost());
    nodes[0].propose(1).wait().expect("it is applied");
    drop(nodes.pop());
    nodes[0].remove(&sites.urls[2]).wait().expect("two of three run");
    let again = || sites.at::<Tally>(2).replace_if_lost().start(&sites.urls);
    fails(again().wait(), "has left the cluster");
    assert_eq!(nodes[0].handle().cluster().members().len(), 2);
    sites.wipe(2);
    assert_eq!(total(&started(again())), 1);
}

/// Only a silent member is replaced, and only on request (M16).
#[test]
fn a_lost_member_is_replaced_only_if_it_and_the_others_ask_for_that() {
    let sites = Sites::new(3);
    let replacing = |site| sites.at::<Tally>(site).replace_if_lost();
    let (nodes, old) = one_wiped(&sites, |site| sites.at(site));
    let unwanted = replacing(2).start(&sites.urls).wait();
    assert!(unwanted.is_err(), "M16: the others have not allowed it");
    fails(unwanted, "a running cluster has a member at");
    drop(nodes);
    let mut nodes = Vec::from([0, 1].map(|site| started(replacing(site).start(&sites.urls))));
    fails(sites.at::<Tally>(2).start(&sites.urls).wait(), "a running cluster has a member at");

    nodes.push(started(replacing(2).start(&sites.urls)));
    assert!(nodes[2].handle().cluster().is_removed(old));
    // In turn, each loses its directory, the leader too.
    for site in 0..3 {
        for node in &nodes {
            until_voters(node, 3);
        }
        drop(nodes.remove(site));
        sites.wipe(site);
        nodes.insert(site, started(replacing(site).start(&sites.urls)));
        assert_eq!(nodes[site].propose(2).wait().ok(), Some(2 + site as u64));
    }
    drop(nodes);
    assert_eq!(total(&start_all(&sites, 3, replacing)[0]), 4);
}

/// Only a silent member is replaced, and only on request (M16).
#[test]
fn a_second_process_with_the_url_of_a_running_member_replaces_nothing() {
    let sites = Sites::new(4);
    let nodes = start_all(&sites, 3, |site| sites.at(site).replace_if_lost());
    let twin = Node::<Tally>::at(sites.dir(3), &sites.urls[2]).replace_if_lost();
    let twin = brief(twin.listen(&sites.urls[3]["http://".len()..])).start(&sites.urls[..3]).wait();
    assert_eq!(total(&nodes[0]), 0);
    assert!(nodes[0].handle().cluster().removed().is_empty(), "M16: it runs");
    fails(twin, "the earlier member at");
}

/// Only a silent member is replaced, and only on request (M16).
#[test]
fn a_replacement_waits_for_another_joiner() {
    let sites = Sites::new(4);
    let replacing = |site| sites.at::<Tally>(site).replace_if_lost();
    let (nodes, _) = one_wiped(&sites, replacing);
    nodes[0].invite(&sites.urls[3]).wait().expect("it is invited");
    let text = format!("{} has to catch up first", sites.urls[3]);
    fails(brief(replacing(2)).start(&sites.urls[..3]).wait(), &text);
    let waiting = replacing(2).start(&sites.urls[..3]);
    let _other = started(sites.at::<Tally>(3).join(&sites.urls[..1]));
    assert_eq!(total(&started(waiting)), 1);
}

/// Only a silent member is replaced, and only on request (M16).
#[test]
fn a_replacement_respects_the_limit_of_learners_and_keeps_a_learner_one() {
    let sites = Sites::new(4);
    let replacing =
        |site| sites.at::<Tally>(site).config(|it| it.max_learners(1)).replace_if_lost();
    let mut nodes = start_all(&sites, 4, replacing);
    let learner = nodes[3].handle().id();
    demote(&nodes[0], learner);
    drop(nodes.pop());
    sites.wipe(3);
    let new = started(replacing(3).start(&sites.urls));
    let (id, cluster) = (new.handle().id(), new.handle().cluster());
    let is_plain = cluster.learners().any(|it| it.id == id) && !cluster.awaits_promotion(id);
    assert!(is_plain && cluster.is_removed(learner), "M16: it was not to vote");

    let voter = nodes.pop().expect("three").handle().id();
    sites.wipe(2);
    assert_eq!(total(&nodes[0]), 0);
    wait_for("the limit is named", || {
        let error = brief(replacing(2)).start(&sites.urls).wait().expect_err("there is no room");
        assert!(!nodes[0].handle().cluster().is_removed(voter), "M16: nothing can be added");
        format!("{error:?}").contains("raise `max_learners`").then_some(())
    });
}

/// Runs all sites until they are known to have run, and have one command. Returns their ids.
fn run_and_stop(sites: &Sites, setup: impl Fn(usize) -> Setup<Tally>) -> Vec<u64> {
    let calls: Vec<_> = (0..sites.urls.len()).map(|site| setup(site).start(&sites.urls)).collect();
    let nodes: Vec<_> = calls.into_iter().map(started).collect();
    let ids: Vec<_> = nodes.iter().map(|node| node.handle().id()).collect();
    wait_for("all have published the ids of their directories", || {
        let known =
            ask_members_with(&TcpOptions::new(), &[vec![sites.urls[0].clone()]], BOUND).pop()??;
        ids.iter().all(|id| known.directory_id(*id).is_some()).then_some(())
    });
    nodes[0].propose(1).wait().expect("it is applied");
    ids
}

/// A level upgrade waits for all members, and so for the lost one, but a replacement waits for no level (M16).
#[test]
fn a_member_that_is_lost_before_the_level_upgrade_is_replaced() {
    let sites = Sites::new(3);
    let replacing = |site| sites.at::<Tally>(site).replace_if_lost();
    let capped = |site| replacing(site).config(|it| it.max_levels(Levels::new(7, 0)));
    let old = run_and_stop(&sites, capped)[2];
    sites.wipe(2);

    let _others = [0, 1].map(|site| replacing(site).start(&sites.urls)).map(started);
    let new = started(replacing(2).start(&sites.urls));
    assert!(new.handle().cluster().is_removed(old));
    assert_eq!(total(&new), 1);
    until_voters(&new, 3);
}

/// Two members whose list has only themselves, and a third that has joined them and then lost its directory.
fn replace_outside_the_list(
    sites: &Sites,
    setup: impl Fn(usize) -> Setup<Tally>,
) -> Result<u64, Error> {
    let replacing = |site| setup(site).replace_if_lost();
    let nodes = start_all(sites, 2, replacing);
    let third = started(replacing(2).start(&sites.urls));
    third.propose(1).wait().expect("it is applied");
    for node in nodes.iter() {
        until_voters(node, 3);
    }
    drop(third);
    sites.wipe(2);
    replacing(2).start(&sites.urls).wait().map(|node| total(&node))
}

/// Only a silent member is replaced, and only on request (M16).
#[test]
fn without_tls_only_a_url_of_the_list_is_replaced() {
    let sites = Sites::new(3);
    let replaced = replace_outside_the_list(&sites, |site| sites.at(site).open_joins());
    assert!(replaced.is_err(), "M16: nothing vouches for it");
    fails(replaced, "a running cluster has a member at");
}

#[cfg(feature = "tls")]
#[test]
fn with_tls_the_holder_of_a_certificate_replaces_its_predecessor() {
    use oarlock_transport::tls::{Authority, Request};
    let mut sites = Sites::new(3);
    for url in &mut sites.urls {
        *url = url.replace("http:", "https:");
    }
    let [cert, key, ca] = ["crt", "key", "ca"].map(|name| sites.root.path().join(name));
    let authority = Authority::new("ours").expect("a CA");
    let issued = authority.issue(&Request::new(["127.0.0.1"])).expect("a certificate");
    issued.write(&cert, &key).expect("they are written");
    std::fs::write(&ca, authority.pem()).expect("it is written");
    let replaced = replace_outside_the_list(&sites, |site| sites.at(site).tls(&cert, &key, &ca));
    assert_eq!(replaced.expect("it is replaced"), 1);
}

/// A repair sets aside only what a majority has replaced (M22).
#[test]
fn a_damaged_member_is_repaired_only_on_request_and_only_once() {
    let sites = Sites::new(3);
    let repairing = |site| sites.at::<Tally>(site).repair_if_damaged();
    let mut nodes = start_all(&sites, 3, repairing);
    nodes[0].propose(1).wait().expect("it is applied");
    let damage = |node: Node<Tally>| {
        let id = node.handle().id();
        drop(node);
        std::fs::write(sites.dir(2).join("wal/00000001.wal"), vec![7; 64 << 10]).expect("written");
        id
    };
    let (old, aside) = (damage(nodes.pop().expect("three")), sites.dir(2).join("set-aside"));
    fails(sites.at::<Tally>(2).replace_if_lost().start(&sites.urls).wait(), "cannot open");
    assert!(!aside.exists());

    let repaired = started(repairing(2).start(&sites.urls));
    until_voters(&repaired, 3);
    assert_eq!(total(&repaired), 1);
    assert!(aside.join("wal/00000001.wal").exists());
    assert_ne!(damage(repaired), old);
    fails(repairing(2).start(&sites.urls).wait(), "holds the data of an earlier repair");
}
