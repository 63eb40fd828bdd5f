//! A host that is taken out of service, a rolling restart, and the metrics.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use oarlock_host::raftnode::prometheus::Registry;
use oarlock_host::raftnode::prometheus::core::Collector;
use oarlock_host::{Error, Host, HostBuilder, Stayed};

use crate::support::{
    Lists, Quirk, Sites, WAIT_TIMEOUT, append, config, steady, wait_asleep, wait_until,
};

#[test]
fn one_call_drains_a_host_under_load_and_says_when_its_data_is_gone() {
    let sites = Sites::new(4);
    // Use a long election timeout, and retry in time if a change of leaders loses a request.
    let config = config().election_ticks(100).request_timeout(WAIT_TIMEOUT / 6);
    let change = |builder: HostBuilder| builder.config(config.clone());
    let mut hosts = sites.bootstrap(1..=12, change);
    hosts.push(change(sites.builder(4)).start(sites.lists(4)).expect("it starts"));
    sites.lists(3).set(12, Quirk::FailsToDestroy, true);

    let is_done = AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let commands = (0..).take_while(|_| !is_done.load(Relaxed));
            commands.fold(0, |count, it| {
                append(&hosts[0], it % 12 + 1, it);
                count + 1_u64
            })
        });

        let first = hosts[2].drain(3, |_| vec![4], WAIT_TIMEOUT);
        let ended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            wait_until("only one member's data is left", || {
                let status = hosts[2].status();
                (status.groups, status.removals) == (0, 1)
            });
        }));
        is_done.store(true, Relaxed);
        ended.expect("the members have moved");

        let second = hosts[2].drain(3, |_| vec![4], WAIT_TIMEOUT);
        let Err(Error::NotDrained { stayed, .. }) = first.wait() else { panic!("(H22)") };
        assert!(matches!(stayed[..], [(12, Stayed::NotDestroyed)]), "{stayed:?}");
        sites.lists(3).set(12, Quirk::FailsToDestroy, false);
        second.wait().expect("nothing is left");
        writer.join().expect("it has written")
    });

    assert!((1..=12).all(|group| sites.lists(3).has_destroyed(group)));
    drop(hosts.remove(2));
    wait_until("the new host has every write", || {
        (0..written).all(|it| sites.lists(4).commands(it % 12 + 1).contains(&it))
    });
}

#[test]
fn one_call_rebalances_the_leaders_after_a_rolling_restart() {
    let sites = Sites::new(3);
    let mut hosts = sites.bootstrap(1..=60, steady);
    for id in 1..=3 {
        wait_asleep(&hosts);
        hosts[0].hand_over(WAIT_TIMEOUT).wait().expect("the others run");
        drop(hosts.remove(0));
        hosts.push(sites.start_steady(id));
    }
    wait_asleep(&hosts);
    let leading = || hosts.iter().map(|host| host.status().leading).collect::<Vec<_>>();
    assert_eq!(leading()[2], 0);
    hosts[2].balance_leaders(WAIT_TIMEOUT).wait().expect("all run");
    wait_asleep(&hosts);
    assert_eq!(leading(), [20, 20, 20]);
}

/// The value of each series, without the labels that all have.
fn series(host: &Host<Lists>) -> BTreeMap<String, f64> {
    let page = host.metrics().to_string();
    let sample = |line: &str| {
        let (series, value) = line.rsplit_once(' ').expect("a sample");
        let parts = series.split(['{', ',', '}']).filter(|it| !it.contains("_id="));
        (parts.collect(), value.parse().expect("a number"))
    };
    page.lines().filter(|line| !line.starts_with('#')).map(sample).collect()
}

#[test]
fn more_groups_add_no_metric_series_and_counters_never_decrease() {
    let sites = Sites::new(3);
    let mut hosts = sites.bootstrap(1..=1, |it| it);
    wait_until("all are linked", || hosts[0].status().linked.len() == 2);
    let few = series(&hosts[0]);
    for group in 2..=30 {
        for host in hosts.iter() {
            drop(host.create(group, 1..=3).expect("it is bootstrapped"));
        }
    }
    for group in 1..=30 {
        _ = append(&hosts[0], group, 1);
    }
    drop(hosts.pop());
    wait_until("all are short of a copy", || {
        series(&hosts[0])["oarlock_host_groups_short_of_copies"] == 30.0
    });
    wait_asleep(&hosts);
    let many = series(&hosts[0]);
    let names = |all: &BTreeMap<String, f64>| -> Vec<String> {
        // These series appear only with the first refusal or fault of a connection.
        let is_steady = |it: &&String| !it.contains("reason=") && !it.contains("fault=");
        all.keys().filter(is_steady).cloned().collect()
    };
    assert_eq!(names(&few), names(&many));
    assert_eq!((many["oarlock_host_groups"], many["oarlock_host_linked_hosts"]), (30.0, 1.0));
    assert!(many["etcd_disk_wal_fsync_duration_seconds_count"] > 0.0);
    assert!(many["etcd_network_peer_sent_bytes_totalTo=\"2\""] > 0.0);

    // The counters include a removed group's work since the last scrape.
    for command in 0..5 {
        _ = append(&hosts[0], 7, command);
    }
    hosts[0].remove(7).expect("it exists");
    let applied = "oarlock_entries_applied_total";
    let before = many[applied];
    assert!(before >= 30.0, "{before}");
    let after = series(&hosts[0])[applied];
    assert!(after >= before + 5.0, "from {before} to {after}");
}

#[test]
fn the_metrics_share_a_registry_with_those_of_nodes_are_documented_and_end_with_the_host() {
    let sites = Sites::new(3);
    let hosts = sites.bootstrap(1..=1, |it| it);
    let registry = Registry::new();
    registry.register(Box::new(hosts[0].group(1).expect("it runs").metrics())).expect("new");
    for host in &hosts {
        registry.register(Box::new(host.metrics())).expect("names, labels and helps agree");
    }
    let (metrics, docs) = (hosts[0].metrics(), include_str!("../../../../docs/operate/metrics.md"));
    let section = docs.split("\n## ").find(|it| it.starts_with("A host")).expect("a section");
    for description in metrics.desc() {
        let name = &description.fq_name;
        let listed = if name.contains("_network_") { docs } else { section };
        assert!(listed.contains(&format!("`{name}`")), "docs/operate/metrics.md lacks {name}");
    }

    let exported: Vec<_> = metrics.desc().iter().map(|it| it.fq_name.as_str()).collect();
    let first_cells = section.lines().filter_map(|message| message.split('|').nth(1));
    for name in first_cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)) {
        assert!(
            exported.contains(&name),
            "docs/operate/metrics.md lists {name}, which a host lacks"
        );
    }

    assert!(metrics.to_string().contains("member_id=\"1\""));
    drop(hosts);
    assert_eq!(metrics.to_string(), "");
    drop(sites.start(1)); // its directory and its port are free
}
