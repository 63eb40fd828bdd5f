//! The metrics for Prometheus (feature `metrics`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::prometheus::core::Collector;
use oarlock_raftnode::prometheus::{Registry, TextEncoder};
use oarlock_raftnode::storage::{MemSnapshots, MemStore};
use oarlock_raftnode::transport::{Accepts, TcpOptions, TcpTransport};
use oarlock_raftnode::{NodeBuilder, NodeHandle};

use crate::support::{Journal, TestCluster, config, wait_for};

const SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds_count";

/// The samples of a page, by name and labels.
struct Page(BTreeMap<(String, BTreeMap<String, String>), f64>);

impl Page {
    /// Panics unless each sample is well-formed, follows the type of its metric, and occurs once.
    fn parse(text: &str) -> Self {
        let is_name = |it: &str| it.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let (mut samples, mut types, mut metric) = (BTreeMap::new(), BTreeSet::new(), ("", ""));
        for line in text.lines().filter(|line| !line.starts_with("# HELP ")) {
            if let Some(declared) = line.strip_prefix("# TYPE ") {
                metric = declared.split_once(' ').expect(line);
                assert!(is_name(metric.0) && types.insert(metric.0), "{line}");
                continue;
            }
            let (name, rest) = line.split_once('{').expect(line);
            let (labels, value) = rest.split_once("\"} ").expect(line);
            match (metric.1, name.strip_prefix(metric.0)) {
                ("counter" | "gauge", Some("")) => {}
                ("histogram", Some("_bucket" | "_sum" | "_count")) => {}
                _ => panic!("{line} follows {metric:?}"),
            }
            let labels = labels.split("\",").map(|pair| {
                let (label, value) = pair.split_once("=\"").expect(line);
                assert!(is_name(label), "{line}");
                (label.to_owned(), value.to_owned())
            });
            let series = (name.to_owned(), labels.collect());
            assert_eq!(samples.insert(series, value.parse().expect(line)), None, "{line}");
        }
        Self(samples)
    }

    fn of(node: &NodeHandle<usize>) -> Self {
        Self::parse(&node.metrics().to_string())
    }

    /// The series of `name`, by the id in their `label`.
    fn by(&self, name: &str, label: &str) -> BTreeMap<u64, f64> {
        let series = self.0.iter().filter(|((found, _), _)| found == name);
        let id = |text: &str| u64::from_str_radix(text, 16).expect("an id");
        series.map(|((_, labels), value)| (id(&labels[label]), *value)).collect()
    }

    fn value(&self, name: &str) -> f64 {
        *self.by(name, "member_id").values().next().expect(name)
    }
}

#[test]
fn the_series_move_with_writes_and_elections() {
    let mut cluster = TestCluster::new(3, config());
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let node = cluster.handle(follower).clone();
    node.propose("first").wait().expect("applied");
    let before = Page::of(&node);
    let upgrade = |name| Page::of(&node).value(name) - before.value(name);
    for _ in 0..10 {
        node.propose("line").wait().expect("applied");
    }
    for name in [
        SYNCS,
        "oarlock_log_syncs_total",
        "oarlock_entries_applied_total",
        "etcd_server_proposals_committed_total",
        "etcd_server_proposals_applied_total",
    ] {
        wait_for(name, || (upgrade(name) >= 10.0).then_some(()));
    }
    let sent = |page: &Page| page.by("etcd_network_peer_sent_bytes_total", "To")[&leader];
    assert!(sent(&Page::of(&node)) > sent(&before));

    cluster.stop(leader);
    cluster.lead(follower);
    assert_eq!(Page::of(&node).value("etcd_server_is_leader"), 1.0);
    assert_eq!(Page::of(&node).value("etcd_server_has_leader"), 1.0);
    assert!(upgrade("etcd_server_leader_changes_seen_total") >= 1.0);

    cluster.stop(cluster.follower());
    wait_for("no leader", || {
        (Page::of(&node).value("etcd_server_has_leader") == 0.0).then_some(())
    });
    node.propose_by("lost", Instant::now()).wait().expect_err("there is no majority");
    wait_for("the failure", || {
        (upgrade("etcd_server_proposals_failed_total") == 1.0).then_some(())
    });
}

/// The timer and the inbox can both find that a proposal has expired, and the node makes proposals of its own.
#[test]
fn a_failed_proposal_counts_once() {
    const PROPOSALS: u64 = 2_000;
    let cluster = TestCluster::new(1, config());
    let node = cluster.handle(cluster.leader());
    let late: Vec<_> = (0..PROPOSALS).map(|_| node.propose_by("late", Instant::now())).collect();
    node.propose("the last").wait().expect("applied");
    assert!(late.into_iter().all(|proposal| proposal.wait().is_err()));
    assert_eq!(node.stats().proposals_failed, PROPOSALS);
}

#[test]
fn a_member_whose_state_differs_gets_a_series() {
    let cluster = TestCluster::new(3, config().comparison_interval(Duration::from_secs(1)));
    let (node, damaged) = (cluster.handle(cluster.leader()), cluster.follower());
    node.propose("a line").wait().expect("applied");
    cluster.settle(1);
    let differing = || Page::of(node).by("oarlock_state_differs", "Member");
    wait_for("a comparison", || {
        (Page::of(node).value("oarlock_states_compared_index") > 0.0).then_some(())
    });
    assert_eq!(differing(), BTreeMap::new());
    cluster.nodes[&damaged].journal.lines.lock()[0].push('?');
    wait_for("the damage", || (differing() == BTreeMap::from([(damaged, 1.0)])).then_some(()));
}

#[test]
fn one_registry_holds_several_nodes_and_keeps_none_running() {
    let (mut cluster, registry) = (TestCluster::new(3, config()), Registry::new());
    for id in cluster.ids() {
        registry.register(Box::new(cluster.handle(id).metrics())).expect("its labels differ");
    }
    let members = || {
        let text = TextEncoder::new().encode_to_string(&registry.gather()).expect("valid");
        Page::parse(&text).by("etcd_server_has_leader", "member_id").into_keys().collect::<Vec<_>>()
    };
    let ids = cluster.ids();
    assert_eq!(members(), ids);

    let node = cluster.nodes.get_mut(&ids[0]).and_then(|it| it.handle.take()).expect("it runs");
    let (old, end) = (node.metrics(), node.until_end());
    drop(node);
    assert!(end.wait_timeout(Duration::ZERO).is_ok(), "the last handle stops the node");
    assert_eq!((members(), old.to_string()), (ids[1..].to_vec(), String::new()));

    cluster.restart(ids[0]);
    registry.unregister(Box::new(old)).expect("it was registered");
    registry.register(Box::new(cluster.handle(ids[0]).metrics())).expect("its labels are free");
    assert_eq!(members(), ids);
}

/// A sole member writes on its node thread, so that thread hangs too.
#[test]
fn a_node_with_its_own_observer_and_a_hanging_disk_has_metrics() {
    let mut cluster = TestCluster::new(1, config());
    let id = cluster.leader();
    let (trace, _spy) = cluster.spy_on(id, false);
    let node = cluster.handle(id);
    node.propose("first").wait().expect("applied");
    let syncs = Page::of(node).value(SYNCS);
    trace.shut(true);
    let proposal = node.propose("second");
    wait_for("the stall", || {
        (Page::of(node).value("oarlock_disk_stalls_total") > 0.0).then_some(())
    });
    assert_eq!(Page::of(node).value("etcd_server_proposals_pending"), 1.0);
    trace.shut(false);
    proposal.wait().expect("applied");
    assert!(Page::of(node).value(SYNCS) > syncs);
    assert!(trace.events.lock().contains(&"role Leader".to_owned()), "the observer is called");
}

#[test]
fn round_trips_to_the_peers_are_measured() {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let urls = listeners.each_ref().map(|it| format!("http://{}", it.local_addr().expect("bound")));
    let cluster = Cluster::from_initial("test", &[("a", [&urls[0]]), ("b", [&urls[1]])]);
    let cluster = cluster.expect("a valid list");
    let start = |(listener, url): (_, &String)| {
        let (mut log, snapshots) = (MemStore::new(), MemSnapshots::new());
        let id = cluster.member_by_peer_url(url).expect("listed").id;
        let how = Boot::New { id, cluster: cluster.clone() };
        let recovered = boot(&mut log, &snapshots, &how).expect("it boots");
        let (identity, listeners) = (recovered.identity(), vec![(listener, Accepts::PlainText)]);
        let transport = TcpTransport::with_listeners(identity, listeners, TcpOptions::new());
        let builder = NodeBuilder::new(config(), recovered, Box::new(log), Arc::new(snapshots));
        let node = builder.start(Journal::default(), |handler| {
            let transport = transport?;
            transport.start(handler)?;
            Ok(Arc::new(transport))
        });
        node.expect("it starts")
    };

    let nodes: Vec<_> = listeners.into_iter().zip(&urls).map(start).collect();
    wait_for("a round trip", || {
        let trips = Page::of(&nodes[0]).by("etcd_network_peer_round_trip_time_seconds_count", "To");
        trips.get(&nodes[1].id()).copied().filter(|count| *count > 0.0)
    });
}

#[test]
fn the_shipped_alerts_read_only_a_nodes_metrics_and_the_servers_own() {
    const SERVERS_OWN: [&str; 13] = [
        "etcd_debugging_server_alarms",
        "etcd_mvcc_db_total_size_in_bytes",
        "etcd_server_quota_backend_bytes",
        "grpc_server_handled_total",
        "grpc_server_handling_seconds",
        "oarlock_certificate_not_after_seconds",
        "oarlock_certificate_not_before_seconds",
        "oarlock_disk_full",
        "oarlock_disk_stalled",
        "oarlock_quarantined",
        "oarlock_set_aside_exists",
        "process_max_fds",
        "process_open_fds",
    ];

    let rules = include_str!("../../../../docs/deploy/prometheus-rules.yml");
    let words = rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let prefixes = ["etcd_", "oarlock_", "grpc_server_", "process_", "os_"];
    let read = words.filter(|word| prefixes.iter().any(|prefix| word.starts_with(prefix)));
    let mut lacking: BTreeSet<_> = read.map(|name| name.trim_end_matches("_bucket")).collect();
    let cluster = TestCluster::new(1, config());
    for about in cluster.handle(cluster.leader()).metrics().desc() {
        lacking.remove(&*about.fq_name);
    }
    assert_eq!(lacking, SERVERS_OWN.into());
}
