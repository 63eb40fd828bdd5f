//! The majority is lost: the rescue of a survivor, and the backup of its directory.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use oarlock_service::raftnode::bootstrap::ask_members_with;
use oarlock_service::raftnode::membership::record::ConfChangeTransition;
use oarlock_service::raftnode::membership::{Change, ChangeEntry};
use oarlock_service::raftnode::transport::TcpOptions;
use oarlock_service::{Error, Node, Setup};

use crate::start::{brief, start_all, until_voters};
use crate::support::{BOUND, Sites, Tally, fails, impatient, leader, started, total, wait_for};
use crate::versions::{New, NewCommand, Old};

fn running(sites: &Sites, count: usize) -> Vec<Node<Tally>> {
    start_all(sites, count, |site| sites.at(site))
}

/// Stops two members, and gives the site of the one whose log has the number 2 beyond its commit index.
fn stopped_with_a_tail(sites: &Sites) -> usize {
    let nodes = running(sites, 2);
    for node in &nodes {
        node.propose(1).wait().expect("it is applied");
    }
    wait_for("a command that only the leader has", || {
        let site = leader(&nodes);
        for node in nodes.iter() {
            node.handle().pause();
        }
        let (handle, data) = (nodes[site].handle(), nodes[site].encode(&2).expect("a command"));
        let before = handle.status();
        let _ = handle.propose_in_term(before.term, data).wait_timeout(Duration::from_millis(200));
        if handle.status().durable > before.last_index {
            return Some(site);
        }
        for node in nodes.iter() {
            node.handle().resume();
        }
        None
    })
}

fn has_the_tail(node: &Node<Tally>) -> bool {
    node.read(|tally| tally.counts.contains_key(&2)).wait().expect("it is confirmed")
}

/// The first of three members, rescued, with the two others that have joined it again.
fn regrown(sites: &Sites) -> Vec<Node<Tally>> {
    for site in [1, 2] {
        sites.wipe(site);
    }
    let others = [1, 2].map(|site| sites.at(site).start(&sites.urls));
    let mut nodes = vec![started(sites.at(0).rescue())];
    nodes.extend(others.map(started));
    for node in &nodes {
        until_voters(node, 3);
    }
    nodes
}

fn files(dir: &Path) -> BTreeMap<PathBuf, u32> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            let crc = crc32fast::hash(&fs::read(&path).expect("a file"));
            found.insert(path, crc);
        }
    }
    found
}

/// A rescue by the start call takes no member from a cluster that can go on (M18).
#[test]
fn a_rescue_keeps_the_tail_of_the_log() {
    let sites = Sites::new(2);
    let node = started(sites.at(stopped_with_a_tail(&sites)).rescue());
    assert!(has_the_tail(&node), "M18: the lost member may have acknowledged it");
    assert_eq!(node.handle().cluster().members().len(), 1);
}

/// A rescue by the start call takes no member from a cluster that can go on (M18).
#[test]
fn a_rescue_that_is_left_in_the_program_never_splits_the_regrown_cluster() {
    let sites = Sites::new(3);
    running(&sites, 3)[0].propose(1).wait().expect("it is applied");
    let mut nodes = regrown(&sites);
    drop(nodes.remove(0));
    nodes[0].propose(2).wait().expect("two of three");
    drop(nodes);
    let first = brief(sites.at(0)).rescue().wait();
    assert!(first.is_err(), "M18: the others only start later, and have more");
    fails(first, "may have been left in the program");
    let waiting = sites.at(0).rescue();
    let _b = started(sites.at::<Tally>(1).start(&sites.urls));
    assert_eq!(total(&started(waiting)), 2);
    let a = started(sites.at(0).rescue());
    assert_eq!((total(&a), a.handle().cluster().voters().count()), (2, 3));
}

#[test]
fn a_later_disaster_is_rescued_too() {
    let sites = Sites::new(3);
    running(&sites, 3)[0].propose(1).wait().expect("it is applied");
    regrown(&sites)[0].propose(2).wait().expect("it is applied");
    drop(running(&sites, 3));
    assert_eq!(regrown(&sites)[0].propose(3).wait().ok(), Some(3));

    let marker = sites.dir(0).join("rescued");
    fails(impatient(sites.at::<Tally>(0)).rescue().wait(), &format!("delete {}", marker.display()));
    fs::remove_file(marker).expect("it exists");
    assert_eq!(total(&regrown(&sites)[2]), 3);
}

/// The snapshot has the invitation, and the rescue withdraws it after other entries.
#[test]
fn a_peer_that_asks_during_the_replay_does_not_take_a_removed_id() {
    let sites = Sites::new(3);
    let nodes = running(&sites, 2);
    nodes[0].invite(&sites.urls[2]).wait().expect("it is invited");
    nodes[0].handle().snapshot_now(BOUND).wait().expect("a snapshot");
    let calls: Vec<_> = (0..5).map(|number| nodes[0].propose(number)).collect();
    for call in calls {
        _ = call.wait().expect("it is applied");
    }
    drop(nodes);
    let waiting = sites.at::<Tally>(2).start(&sites.urls);
    let _rescued = started(sites.at::<slow::Tally>(0).rescue());
    assert_eq!(total(&started(waiting)), 5);
}

mod slow {
    use serde::{Deserialize, Serialize};

    /// The same service, with a replay that lasts for several of a joiner's queries.
    #[derive(Clone, Default, Serialize, Deserialize)]
    #[serde(transparent)]
    pub(super) struct Tally(super::Tally);

    impl oarlock_service::Service for Tally {
        type Command = u64;
        type Output = u64;
        fn apply(&mut self, number: u64) -> u64 {
            std::thread::sleep(std::time::Duration::from_millis(100));
            self.0.apply(number)
        }
    }
}

/// A rescue by the start call takes no member from a cluster that can go on (M18).
#[test]
fn no_member_is_rescued_while_a_majority_answers() {
    let sites = Sites::new(3);
    let mut nodes = running(&sites, 3);
    nodes.truncate(2);
    nodes[1].propose(1).wait().expect("two of three");
    assert_eq!(total(&nodes[0]), 1);
    drop(nodes.pop());
    let rescued = sites.at::<Tally>(1).rescue().wait();
    assert!(rescued.is_err(), "M18: it leaves a cluster that could go on");
    fails(rescued, &format!("a majority with {}", sites.urls[0]));
    assert_eq!(total(&started(sites.at(1).start(&sites.urls))), 1);
}

/// M18. A supervisor repeats the call, also after a power cut.
#[test]
fn a_rescue_that_was_refused_does_not_happen_later_by_itself() {
    let sites = Sites::new(3);
    let mut nodes = running(&sites, 3);
    drop(nodes.pop());
    let refused = sites.at::<Tally>(2).rescue().wait();
    drop(nodes);
    let repeated = impatient(sites.at::<Tally>(2)).rescue().wait();
    assert!(repeated.is_err(), "M18: the others only start later");
    fails(repeated, "may have been left in the program");
    fails(refused, "delete the file `rescued`");
    fs::remove_file(sites.dir(2).join("rescued")).expect("it exists");
    assert_eq!(total(&started(sites.at(2).rescue())), 0);
}

/// A rescue by the start call takes no member from a cluster that can go on (M18).
#[test]
fn no_survivor_is_rescued_while_a_rescued_one_replays_its_log() {
    let sites = Sites::new(2);
    let nodes = running(&sites, 2);
    let calls: Vec<_> = (0..30).map(|number| nodes[0].propose(number)).collect();
    for call in calls {
        _ = call.wait().expect("it is applied");
    }
    drop(nodes);
    let first = sites.at::<slow::Tally>(0).rescue();
    wait_for("it replays", || {
        ask_members_with(&TcpOptions::new(), &[sites.urls[..1].to_vec()], BOUND).pop()?
    });
    let second = sites.at::<Tally>(1).rescue().wait();
    assert!(second.is_err(), "M18: there are two clusters");
    fails(second, "has been rescued already");
    drop(started(first));
}

/// M18. The system accepts connections for a process that is frozen.
#[test]
fn a_process_that_does_not_answer_is_no_lost_member() {
    let sites = Sites::new(2);
    drop(running(&sites, 2));
    let _frozen = TcpListener::bind(&sites.urls[1]["http://".len()..]).expect("it is free");
    let rescued = sites.at::<Tally>(0).rescue().wait();
    assert!(rescued.is_err(), "M18: it may go on");
    fails(rescued, &format!("a process runs at {}", sites.urls[1]));
}

/// A rescue by the start call takes no member from a cluster that can go on (M18).
#[cfg(feature = "tls")]
#[test]
fn members_with_another_authority_are_not_lost() {
    use oarlock_transport::tls::{Authority, Request};
    let mut sites = Sites::new(3);
    for url in &mut sites.urls {
        *url = url.replace("http:", "https:");
    }
    let [ours, other] = ["ours", "other"].map(|name| {
        let files = ["crt", "key", "ca"].map(|it| sites.root.path().join(name).with_extension(it));
        let authority = Authority::new(name).expect("a CA");
        let issued = authority.issue(&Request::new(["127.0.0.1"])).expect("a certificate");
        issued.write(&files[0], &files[1]).expect("they are written");
        fs::write(&files[2], authority.pem()).expect("it is written");
        files
    });

    let with = |site, [cert, key, ca]: &[PathBuf; 3]| sites.at::<Tally>(site).tls(cert, key, ca);
    let mut nodes = start_all(&sites, 3, |site| with(site, &ours));
    drop(nodes.pop());
    let rescued = with(2, &other).rescue().wait();
    assert!(rescued.is_err(), "M18: a majority runs");
    fails(rescued, "no TLS connection");
}

/// A rescue by the start call takes no member from a cluster that can go on (M18).
#[test]
fn a_stale_log_is_not_rescued_beside_members_that_it_does_not_know() {
    let sites = Sites::new(6);
    let mut nodes = running(&sites, 3);
    drop(nodes.pop());
    let later = [3, 4].map(|site| sites.grow(&nodes[0], site));
    drop(nodes);
    let rescue = || {
        let listening = sites.at::<Tally>(2).raftnode(|it| it.founding_delay(BOUND / 12));
        let rescued = listening.rescue().wait();
        assert!(rescued.is_err(), "M18: the members that dial it have more");
        rescued
    };
    fails(rescue(), "has a newer log");

    drop(later);
    fs::remove_file(sites.dir(2).join("rescued")).expect("it exists");
    let elsewhere = sites.at::<Tally>(3).listen(&sites.urls[5]["http://".len()..]);
    let _unreachable = started(elsewhere.join(&sites.urls[..1]));
    fails(rescue(), &format!("a process runs at {}", sites.urls[3]));
}

#[test]
fn a_repeated_rescue_still_invites_the_former_members() {
    let sites = Sites::new(2);
    drop(running(&sites, 2));
    sites.wipe(1);
    for _ in 0..2 {
        drop(started(sites.at::<Tally>(0).rescue()));
    }
    let marker = fs::read_to_string(sites.dir(0).join("rescued")).expect("it exists");
    assert_eq!(marker, format!(r#"["{}"]"#, sites.urls[1]));
    let _rescued = started(sites.at::<Tally>(0).rescue());
    assert_eq!(total(&started(sites.at(1).start(&sites.urls))), 0);
}

/// A rescue by the start call takes no member from a cluster that can go on (M18).
#[test]
fn the_last_voter_of_a_joint_configuration_needs_the_outgoing_ones_or_a_rescue() {
    for has_snapshot in [false, true] {
        let sites = Sites::new(3);
        let mut nodes = running(&sites, 3);
        let removals = nodes[1..].iter().map(|node| Change::Remove(node.handle().id()));
        let enter = ChangeEntry::joint(removals.collect(), ConfChangeTransition::Explicit);
        nodes[0].handle().request_change(enter).wait().expect("it is entered");
        nodes[0].propose(1).wait().expect("both halves have a majority");
        if has_snapshot {
            nodes[0].handle().snapshot_now(BOUND).wait().expect("a snapshot");
        }
        drop(nodes.remove(0));
        if !has_snapshot {
            fails(sites.at::<Tally>(0).rescue().wait(), "no rescue is needed");
            fs::remove_file(sites.dir(0).join("rescued")).expect("it exists");
        }
        drop(nodes);
        assert_eq!(total(&started(sites.at(0).rescue())), 1, "M18");
    }
}

#[test]
fn a_directory_without_data_is_not_rescued() {
    let sites = Sites::new(2);
    fails(sites.at::<Tally>(0).rescue().wait(), "holds no data to rescue");
    assert!(!sites.dir(0).exists());
    fails(impatient(sites.at::<Tally>(0)).start(&sites.urls).wait(), "does not answer");
    fails(sites.at::<Tally>(0).rescue().wait(), "holds no data to rescue");
    fails(sites.at::<Tally>(0).backup(sites.dir(7)).wait(), "holds no data");
}

/// A rescue by the start call takes no member from a cluster that can go on (M18).
#[test]
fn only_the_survivor_with_the_newest_log_is_rescued() {
    let sites = Sites::new(4);
    let mut nodes = running(&sites, 4);
    nodes.truncate(3);
    nodes[0].propose(1).wait().expect("three of four");
    nodes.truncate(1);
    let behind = sites.at::<Tally>(3).rescue().wait();
    assert!(behind.is_err(), "M18: it lacks an acknowledged command");
    fails(behind, &format!("{} has a newer log", sites.urls[0]));
    drop(nodes);

    let _behind = started(sites.at::<Tally>(3).start(&sites.urls));
    let rescued = started(sites.at::<Tally>(0).rescue());
    assert_eq!(total(&rescued), 1);
    fails(sites.at::<Tally>(1).rescue().wait(), "has been rescued already");
}

/// A rescue by the start call takes no member from a cluster that can go on (M18).
#[test]
fn of_two_survivors_that_are_rescued_together_one_goes_on() {
    let sites = Sites::new(4);
    let nodes = running(&sites, 4);
    nodes[0].propose(1).wait().expect("it is applied");
    assert_eq!(total(&nodes[1]), 1);
    drop(nodes);
    let listening = |site| sites.at(site).raftnode(|it| it.founding_delay(Duration::from_secs(2)));
    let results = [0, 1].map(|site| listening(site).rescue()).map(|call| call.wait());
    let rescued: Vec<_> = results.iter().flatten().map(total).collect();
    assert_eq!(rescued, [1], "M18: {results:?}");
}

#[test]
fn the_check_of_the_program_runs_in_every_kind_of_start() {
    let sites = Sites::new(2);
    let checked = |site| -> Setup<Tally> {
        sites.at(site).raftnode(|node| node.check(|_, _| Err("it is checked".into())))
    };
    fails(checked(0).start(&sites.urls[..1]).wait(), "it is checked");
    fails(checked(0).start(&sites.urls[..1]).wait(), "it is checked");
    let a = started(sites.at::<Tally>(0).start(&sites.urls));
    fails(checked(1).start(&sites.urls).wait(), "it is checked");
    let b = started(sites.at::<Tally>(1).start(&sites.urls));
    until_voters(&a, 2);
    drop((a, b));
    fails(checked(0).rescue().wait(), "it is checked");
    assert_eq!(total(&started(sites.at(0).rescue())), 0);
}

/// The backup of a stopped member has its whole log (V7).
#[test]
fn the_backup_of_a_stopped_member_has_its_tail_and_changes_nothing() {
    let (sites, new) = (Sites::new(2), Sites::new(1));
    let (site, path) = (stopped_with_a_tail(&sites), sites.dir(7));
    let before = files(&sites.dir(site));
    let report = sites.at::<Tally>(site).backup(&path).wait().expect("it needs no majority");
    assert_eq!(files(&sites.dir(site)), before);
    assert!(has_the_tail(&started(new.at(0).restore(&path, &new.urls))), "V7");

    assert!(report.unconfirmed.contains(&report.last_index), "{report:?}");
    assert_eq!(report.others, [sites.urls[1 - site].clone()]);
    let text = report.to_string();
    assert!(text.contains("not known to be committed") && text.contains("may hold more"), "{text}");
    let other = sites.at::<Tally>(1 - site).backup(&path).wait().expect("it is written");
    assert!((other.last_term, other.last_index) < (report.last_term, report.last_index));
}

#[test]
fn the_backup_of_a_directory_needs_a_stopped_member_another_place_and_its_version() {
    let sites = Sites::new(2);
    let (path, backup) = (sites.dir(7), |path| sites.at::<New>(0).backup(path).wait());
    fails(backup(path.clone()), "holds no data");
    assert!(!sites.dir(0).exists());
    let node = started(sites.at::<New>(0).start(&sites.urls[..1]));
    let add = || NewCommand::Add { step: 1, twice: true };
    node.propose(add()).wait().expect("it is applied");
    node.handle().snapshot_now(BOUND).wait().expect("a snapshot");
    node.propose(add()).wait().expect("it is applied");
    fails(backup(path.clone()), "stop it, or call `Node::backup`");
    drop(node);
    fails(backup(sites.dir(0).join("backup")), "name another place");
    let old = sites.at::<Old>(0).backup(&path).wait();
    assert!(matches!(old, Err(Error::TooOld { needed: 1, own: 0 })), "{old:?}");
    assert!(!path.exists());

    assert!(backup(path.clone()).expect("it is written").others.is_empty());
    let old = sites.at::<Old>(1).restore(&path, &sites.urls[1..]).wait();
    assert!(matches!(old, Err(Error::TooOld { needed: 1, own: 0 })), "{old:?}");
    let restored = started(sites.at::<New>(1).restore(&path, &sites.urls[1..]));
    assert_eq!(restored.propose(add()).wait().ok(), Some(6));
}
