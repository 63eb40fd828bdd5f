//! Directories that are wiped, old, or another host's.

use std::assert_matches;
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::time::Instant;

use oarlock_host::grouplog::LogStore;
use oarlock_host::raftnode::transport::TcpOptions;
use oarlock_host::{Error, HostBuilder};

use crate::support::{
    Sites, WAIT_TIMEOUT, append, config, leader, log_options, steady, wait_asleep, wait_for,
    wait_until,
};

pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("a directory").flatten() {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() { copy(&from, &to) } else { _ = fs::copy(from, to) } // a spare segment may have been renamed
    }
}

pub(crate) fn replace(dir: &Path, by: &Path) {
    fs::remove_dir_all(dir).expect("it exists");
    copy(by, dir);
}

#[test]
fn a_wiped_host_stops_and_can_return_with_its_original_directory() {
    let sites = Sites::new(3);
    let mut hosts = sites.bootstrap(1..=1, |it| it);
    append(&hosts[2], 1, 5);
    wait_until("both others have met it", || hosts[2].status().linked == [1, 2]);
    drop(hosts.pop());
    let aside = sites.dir.path().join("aside");
    fs::rename(sites.path(3), &aside).expect("it exists");
    let wiped = sites.start(3);
    assert_matches!(wiped.create(1, 1..=3), Err(Error::Wiped { .. }));
    let failure = wait_for("it ends (H2)", || wiped.wait_failure(WAIT_TIMEOUT / 100));
    assert!(matches!(*failure, Error::Wiped { .. }), "{failure}");
    assert_matches!(wiped.group(1), Err(Error::Stopped));
    drop(wiped);
    replace(&sites.path(3), &aside);
    assert!(append(&sites.start(3), 1, 6) >= 2);
}

#[test]
fn a_wiped_founder_is_refused_at_another_address_although_the_program_seeds_fastrand() {
    let sites = Sites::new(2);
    fastrand::seed(1);
    let (first, _second) = (sites.start(1), sites.start(2));
    wait_until("they have met", || first.status().linked == [2]);
    drop(first);
    fs::remove_dir_all(sites.path(1)).expect("it exists");
    fastrand::seed(1);
    let wiped = sites.builder(1).listen("127.0.0.1:0").start(sites.lists(1)).expect("it starts");
    let created = wiped.create(1, [1]);
    assert!(matches!(created, Err(Error::Wiped { by: 2 })), "{created:?} (H2)");
}

#[test]
fn the_first_create_waits_until_the_probe_of_a_silent_host_times_out() {
    let (sites, mute) = (Sites::new(1), TcpListener::bind("127.0.0.1:0").expect("a port"));
    let url = format!("http://{}", mute.local_addr().expect("it is bound"));
    let (timeout, began) = (WAIT_TIMEOUT / 30, Instant::now());
    let builder =
        sites.builder(1).hosts([(2, url)]).transport(TcpOptions::new().handshake_timeout(timeout));
    let host = builder.start(sites.lists(1)).expect("it starts");
    host.create(1, [1]).expect("silence is not an objection");
    assert!(began.elapsed() >= timeout, "it has not waited (H11)");
}

#[test]
fn a_copy_from_before_the_last_start_is_refused_however_often_it_starts() {
    let sites = Sites::new(3);
    let mut hosts = sites.bootstrap(1..=1, |it| it);
    drop(hosts.pop());
    let old = sites.dir.path().join("old");
    copy(&sites.path(3), &old);
    let later = sites.start(3);
    append(&later, 1, 5);
    wait_until("both others have met it", || later.status().linked == [1, 2]);
    drop(later);
    replace(&sites.path(3), &old);
    let alone =
        HostBuilder::new(3, sites.path(3)).hosts([sites.urls[2].clone()]).log(log_options());

    drop(
        alone
            .config(config())
            .start(sites.lists(3))
            .expect("it meets nobody, and has counted as many starts"),
    );
    let rolled_back = sites.start(3);
    let failure = wait_for("it ends (H2)", || rolled_back.wait_failure(WAIT_TIMEOUT / 100));
    assert!(matches!(*failure, Error::RolledBack { .. }), "{failure}");

    drop(rolled_back);
    let again = sites.builder(3).start(sites.lists(3));
    assert!(matches!(again, Err(Error::RolledBack { .. })), "it has forgotten the refusal (H2)");
    let trusting = sites.builder(3).trust_directory();
    drop(trusting.start(sites.lists(3)).expect("the operator knows better"));
}

/// The host's own record is intact, so only the handshake between the members can notice.
#[test]
fn a_member_that_has_lost_acknowledged_entries_is_refused_by_its_leader() {
    let sites = Sites::new(3);
    let mut hosts = sites.bootstrap(1..=2, steady);
    wait_asleep(&hosts);
    let node = leader(&hosts, 1);
    let victim = if node.id() == 3 { 2 } else { 3 };
    let last = (0..5)
        .map(|_| node.propose(vec![0; 8]).wait().expect("it leads").index)
        .max()
        .expect("five");
    let has_all = || node.status().peers.iter().all(|peer| peer.matched >= last);
    wait_until("all have acknowledged", has_all);
    wait_asleep(&hosts); // the leader's last tick publishes the acknowledged indexes
    drop(hosts.remove(victim as usize - 1));

    let log = log_options().open(sites.path(victim).join("log")).expect("it opens");
    let mut store = log.open_group(1).expect("it exists");
    let mut hard_state = store.state().expect("it reads").hard_state;
    hard_state.commit = last - 3;
    let entries = store.reader().entries(last - 3, last - 2, u64::MAX).expect("it reads");
    let batch = oarlock_host::grouplog::LogBatch {
        entries: &entries,
        hard_state: Some(hard_state),
        ..Default::default()
    };
    store.append(&batch).expect("it cuts the log off");
    drop((store, log));

    let host = sites.start(victim);
    let refused = || node.status().links.into_iter().find_map(|link| link.refused);
    let refusal = wait_for("the leader refuses it (H1)", refused);
    assert!(refusal.reason.contains("it had acknowledged"), "{refusal:?}");
    let member = host.group(1).expect("it is listed");
    let is_told =
        || member.status().links.iter().any(|it| it.refused.as_ref().is_some_and(|it| it.by_peer));
    wait_until("the refusal takes effect (H1)", is_told);
    assert!(
        node.status().links.iter().all(|it| it.id != member.id() || it.connected_ms.is_none()),
        "(H1)"
    );
    append(&host, 2, 5);
}

#[test]
fn a_directory_is_refused_with_another_id_or_token_and_while_it_is_in_use() {
    let sites = Sites::new(2);
    let start = |builder: HostBuilder| builder.start(sites.lists(1));
    let host = sites.start(1);
    assert_matches!(start(sites.builder(1)), Err(Error::Log(_)));
    drop(host);
    assert_matches!(start(sites.builder(1).token("other")), Err(Error::OtherToken));
    let as_other = HostBuilder::new(2, sites.path(1)).hosts(sites.urls.clone()).log(log_options());
    assert_matches!(start(as_other.config(config())), Err(Error::OtherHost { found: 1 }));
    log_options()
        .create(sites.path(2).join("log"))
        .expect("empty")
        .create_group(5, 1)
        .expect("new");
    assert_matches!(start(sites.builder(2)), Err(Error::Foreign));
}
