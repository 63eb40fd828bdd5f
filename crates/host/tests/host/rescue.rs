//! Backups, lost majorities and cold copies.

use std::assert_matches;
use std::io;
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use oarlock_host::grouplog::{LogBatch, LogStore};
use oarlock_host::raftnode::error::OperationError;
use oarlock_host::raftnode::transport::{MemNetwork, TcpOptions};
use oarlock_host::raftnode::{SavedBackup, SnapshotView};
use oarlock_host::{Error, Host, Obstacle, RescuePlan};
use oarlock_transport::tls::{Authority, Request, Tls, TlsOptions};

use crate::guards::{copy, replace};
use crate::support::{
    Lists, Sites, WAIT_TIMEOUT, add_voter, append, log_options, wait_for, wait_until,
};

fn rescue(host: &Host<Lists>, lost: &[u32]) -> Result<RescuePlan, Error> {
    host.rescue(&host.plan_rescue(lost.to_vec(), WAIT_TIMEOUT).wait()?, WAIT_TIMEOUT).wait()
}

fn is_from_the_clock(host: &Host<Lists>, group: u64) -> bool {
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
    host.group(group).expect("it runs").vitals().term.abs_diff(now) < 3600
}

#[test]
fn a_backup_is_restored_on_other_hosts_and_is_not_needed_at_a_restart() {
    let sites = Sites::new(3);
    let mut hosts: Vec<_> = (1..=3).map(|host| sites.start(host)).collect();
    let original = hosts[0].create(1, [1]).expect("it is bootstrapped");
    append(&hosts[0], 1, 5);
    let backup = || original.backup(WAIT_TIMEOUT).wait().expect("it runs");
    for host in &hosts[1..] {
        let mut backup = backup();
        host.restore(1, [2, 3], backup.machine_level(), &mut backup).expect("it is bootstrapped");
    }
    assert_eq!(append(&hosts[2], 1, 6), 2);
    assert!(is_from_the_clock(&hosts[2], 1), "V11: the term of a restore");
    append(&hosts[0], 1, 7);
    let newer = hosts[1].restore(1, [2, 3], 0, &mut backup());
    assert!(matches!(newer, Err(Error::OtherFounders { group: 1 })), "{newer:?}");
    drop(hosts.pop());
    append(&sites.start(3), 1, 8);
    assert_eq!(sites.lists(3).commands(1)[..2], [5, 6]);
}

#[test]
fn a_backup_that_can_be_read_only_once_is_refused_by_a_host() {
    struct OneShot(Vec<u8>);
    impl SnapshotView for OneShot {
        fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
            to.write_all(&std::mem::take(&mut self.0))
        }
    }
    let sites = Sites::new(1);
    let host = sites.start(1);
    let original = host.create(1, [1]).expect("it is bootstrapped");
    append(&host, 1, 5);
    let mut backup = original.backup(WAIT_TIMEOUT).wait().expect("it runs");
    let mut content = Vec::new();
    backup.write_to(&mut content).expect("written");

    let refused = host.restore(2, [1], 0, &mut OneShot(content));
    assert!(matches!(refused, Err(Error::Boot { group: 2, .. })), "H16: {refused:?}");
    host.restore(2, [1], 0, &mut backup).expect("nothing was stored");
    assert_eq!(append(&host, 2, 6), 2);
}

#[test]
fn a_backup_is_saved_only_outside_the_hosts_directory() {
    let sites = Sites::new(1);
    let host = sites.start(1);
    let group = host.create(1, [1]).expect("it is bootstrapped");
    append(&host, 1, 5);

    let inside = group.save_backup(sites.path(1).join("backup"), WAIT_TIMEOUT).wait();
    assert_matches!(inside, Err(OperationError::Backup { .. }));

    let path = sites.dir.path().join("backup");
    group.save_backup(&path, WAIT_TIMEOUT).wait().expect("saved");
    host.restore(2, [1], 0, &mut SavedBackup::open(&path).expect("whole")).expect("restored");
    assert_eq!(append(&host, 2, 6), 2);
}

#[test]
fn two_of_three_hosts_are_lost_and_the_groups_grow_back() {
    let sites = Sites::new(4);
    let (mut hosts, spare) = (sites.bootstrap(1..=3, |it| it), sites.start(4));
    for group in 1..=3 {
        _ = append(&hosts[0], group, 5);
    }
    drop(hosts.pop());
    assert_matches!(rescue(&spare, &[2, 3]), Err(Error::HostAnswers { host: 2 }));
    drop(hosts.pop());
    assert_eq!(rescue(&spare, &[2, 3]).expect("both others answer").groups.len(), 3);

    for group in 1..=3 {
        hosts[0].create(group, 1..=3).expect("a program may repeat its calls");
        add_voter(&hosts[0], group, 4);
        append(&spare, group, 6);
        assert_eq!(sites.lists(4).commands(group)[0], 5);
        assert!(is_from_the_clock(&spare, group), "V11: the term of a rescue");
    }

    let returned = sites.start(2);
    let failure = wait_for("it ends (H17)", || returned.wait_failure(WAIT_TIMEOUT / 100));
    assert!(matches!(*failure, Error::DeclaredLost { .. }), "{failure}");
}

#[test]
fn a_lost_host_stops_when_it_dials_a_survivor_that_does_not_list_it() {
    let mut sites = Sites::new(3);
    let mut hosts = sites.bootstrap(1..=1, |it| it);
    append(&hosts[0], 1, 5);
    hosts.truncate(1);
    rescue(&hosts[0], &[2, 3]).expect("it survives");
    hosts.clear();
    let lost = sites.urls.split_off(1);
    let _survivor = sites.start(1);
    sites.urls.extend(lost);
    for returned in [2, 3].map(|host| sites.start(host)) {
        let failure = wait_for("it ends (H17)", || returned.wait_failure(WAIT_TIMEOUT / 100));
        assert!(matches!(*failure, Error::DeclaredLost { by: 1 }), "{failure}");
    }
}

#[test]
fn a_host_whose_url_was_reused_can_be_declared_lost_under_an_unused_url() {
    let mut sites = Sites::new(3);
    let survivor = sites.start(1);
    let (_, unused) = sites.urls.pop().expect("three URLs");
    sites.urls[1].0 = 3;
    survivor.remove_host(3);
    let _successor = sites.start(3);
    assert_matches!(rescue(&survivor, &[2]), Err(Error::HostAnswers { host: 2 }));
    survivor.add_host(2, &unused).expect("a URL");
    assert_eq!(rescue(&survivor, &[2]).expect("nothing answers there").lost, [2]);
}

/// The rescue names group 2 and leaves it alone, because the late founder completes its majority.
#[test]
fn a_late_founder_joins_a_group_that_runs_although_another_founder_is_lost() {
    let sites = Sites::new(3);
    let mut hosts: Vec<_> = (1..=3).map(|host| sites.start(host)).collect();
    for at in [0, 2] {
        drop(hosts[at].create(1, [1, 3]).expect("it is bootstrapped"));
    }
    append(&hosts[0], 1, 5);
    hosts[0].create(2, 1..=3).expect("it is bootstrapped");
    hosts.truncate(2);
    let (outcome, refused) = (rescue(&hosts[0], &[3]), [(2, Obstacle::NotStarted { host: 2 })]);
    assert!(
        matches!(&outcome, Err(Error::NotRescued { groups }) if *groups == refused),
        "{outcome:?}"
    );
    append(&hosts[0], 1, 7);
    assert_matches!(hosts[1].create(3, 1..=3), Err(Error::LostHost { host: 3 }));
    hosts[1].create(2, 1..=3).expect("host 1 runs it");
    append(&hosts[1], 2, 6);
}

#[test]
fn a_host_whose_certificate_is_refused_is_not_lost() {
    let mut sites = Sites::new(2);
    for (_, url) in &mut sites.urls {
        *url = url.replace("http", "https");
    }
    let hosts = [1, 2].map(|host| {
        let [ca, cert, key] =
            ["ca", "pem", "key"].map(|it| sites.dir.path().join(format!("{host}.{it}")));
        let authority = Authority::new(&host.to_string()).expect("a CA");
        authority.write_ca(&ca).expect("a file");
        let issued = authority.issue(&Request::new(["127.0.0.1"])).expect("a certificate");
        issued.write(&cert, &key).expect("files");
        let tls = Tls::load(TlsOptions::new(cert, key).trusted_ca(ca)).expect("it loads");
        let builder = sites.builder(host).transport(TcpOptions::new().tls(tls));
        builder.start(sites.lists(host)).expect("it starts")
    });
    let planned = hosts[0].plan_rescue([2], WAIT_TIMEOUT).wait();
    assert!(matches!(planned, Err(Error::HostAnswers { host: 2 })), "{planned:?} (H17)");
}

#[test]
fn hosts_restart_from_copies_of_different_ages() {
    let sites = Sites::new(3);
    let mut hosts = sites.bootstrap(1..=2, |it| it);
    let copy_of = |host: u32| sites.dir.path().join(format!("copy-{host}"));

    for host in 1..=3 {
        append(&hosts[0], 1, host.into());
        append(&hosts[0], 2, host.into());
        drop(hosts.remove(0));
        copy(&sites.path(host), &copy_of(host));
        hosts.push(sites.start(host));
        wait_until("the others have met the later start", || hosts[2].status().linked.len() == 2);
    }
    hosts.clear();

    for host in 1..=3 {
        replace(&sites.path(host), &copy_of(host));
        let builder = sites.builder(host).restore_directory("the first");
        hosts.push(builder.start(sites.lists(host)).expect("it starts"));
    }
    assert_eq!(rescue(&hosts[0], &[]).expect("all answer").groups.len(), 2);

    for group in 1..=2 {
        append(&hosts[0], group, 4);
        let mut commands = sites.lists(1).commands(group);
        commands.dedup();
        assert_eq!(commands, [1, 2, 3, 4]);
    }
}

/// The formats of a rescue, byte for byte.
#[test]
fn the_encoding_of_lost_hosts_restores_and_hold_marks_is_stable() {
    let sites = Sites::new(2);
    let start = |builder: oarlock_host::HostBuilder| {
        let connect = |identity| Arc::new(MemNetwork::new(1).endpoint(identity));
        builder.start_manual(sites.lists(1), Instant::now, connect)
    };
    let metadata = |group, suffix: &[u8]| {
        let log = log_options().open(sites.path(1).join("log")).expect("it is closed");
        let mut store = log.open_group(group).expect("it exists");
        let metadata = [&store.state().expect("no fault").metadata[..], suffix].concat();
        let batch = LogBatch { metadata: Some(metadata.clone().into()), ..LogBatch::default() };
        store.append(&batch).and_then(|()| store.sync()).expect("no fault");
        metadata
    };

    start(sites.builder(1)).expect("it starts").host().create(7, [1]).expect("it is bootstrapped");
    let lost_2_and_declared_lost_by_3 = b"\xa2\x01\x01\x02\xa8\x01\x03";
    metadata(0, lost_2_and_declared_lost_by_3);
    assert_matches!(start(sites.builder(1)), Err(Error::DeclaredLost { by: 3 }));

    let process = start(sites.builder(1).restore_directory("x")).expect("it starts");
    let lost_stage_restore_id_and_proofs =
        b"\x2a\x01\x02\x30\x02\x39\x9d\xdf\xb4\x88\x08\xb6\xbb\xe4\x40\x01";
    assert!(process.handler().hello(2).ends_with(lost_stage_restore_id_and_proofs));

    drop(process);
    let lost_restore_stage_and_has_marks = b"\xa2\x01\x01\x02\xb2\x01\x01x\xb8\x01\x02\xc0\x01\x01";
    assert!(metadata(0, b"").ends_with(lost_restore_stage_and_has_marks));
    let mark_of_a_copy = b"\xa0\x06\x05";
    assert!(metadata(7, b"").ends_with(mark_of_a_copy));
}
