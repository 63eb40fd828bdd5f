//! The metrics, as Prometheus reads them.

use std::{collections::BTreeSet, time::Duration};

use oarlock_tests::{Cluster, Member, Outcome, eventually, http_get, require, scenario};
use serde_json::json;

use crate::users::{
    await_level,
    client::{Client, Via},
    start_etcd,
};

const BOUND: Duration = Duration::from_secs(20);
const EXTENSIVE: &[&str] = &["--metrics=extensive"];

/// One answer of `/metrics`.
struct Page(String);

impl Page {
    fn of(member: &Member) -> Outcome<Self> {
        Ok(Self(http_get(member.flags.client_port, "/metrics")?.body))
    }

    /// The series of the metric `name`, each with its labels and its value.
    fn series(&self, name: &str) -> impl Iterator<Item = (&str, f64)> {
        let rests = self.0.lines().filter_map(move |line| line.strip_prefix(name));
        let series =
            rests.filter(|it| it.starts_with(['{', ' '])).filter_map(|it| it.rsplit_once(' '));
        series.map(|(labels, value)| (labels, value.parse().expect("a number")))
    }

    /// The sum of the series that have all of `values` among their labels.
    fn sum(&self, name: &str, values: &[&str]) -> f64 {
        let has_all = |labels: &str| values.iter().all(|it| labels.contains(&format!("\"{it}\"")));
        let found: Vec<_> = self.series(name).filter(|it| has_all(it.0)).map(|it| it.1).collect();
        assert!(!found.is_empty(), "no series of {name} has {values:?}");
        found.iter().sum()
    }

    fn handled(&self, values: &[&str]) -> f64 {
        self.sum("grpc_server_handled_total", values)
    }

    fn open_calls(&self, values: &[&str]) -> f64 {
        self.sum("grpc_server_started_total", values) - self.handled(values)
    }

    /// Each metric's name and type.
    fn types(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '))
    }
}

/// The first page on which no call is open.
fn settled(member: &Member) -> Outcome<Page> {
    let page = || Page::of(member).ok().filter(|page| page.open_calls(&[]) == 0.0);
    eventually("the end of all calls", BOUND, page)
}

#[test]
fn each_call_is_counted_once_on_every_path() {
    scenario("counted calls", |scratch| {
        let cluster = Cluster::start_with(scratch, 1, EXTENSIVE)?;
        let member = &cluster.members[0];
        await_level(member)?;
        let (client, before) = (Client::of(member)?, settled(member)?);
        let read = json!({"request_range": {"key": "k"}});
        for client in Via::ALL.map(|via| client.via(via)) {
            // Up to the status: a call that is dropped after its message may count as cancelled.
            let must = |method, request| {
                let mut call = client.open(method, &request);
                call.next().expect("an answer");
                call.next().expect_err("its end");
            };
            must("Put", json!({"key": "k", "value": "v"}));
            client.call("Put", json!({"value": "v"})).expect_err("no key");
            client.call("Put", json!({"key": "k", "lease": 7})).expect_err("no such lease");
            must("Range", json!({"key": "k"}));
            // The batch loop leaves the first to a worker, and passes the second on to tonic.
            must(
                "Range",
                json!({"key": "a", "range_end": "z", "sort_order": "DESCEND", "limit": 1}),
            );
            must("Txn", json!({"success": [read]}));
        }
        let page = settled(member)?;
        assert_eq!(page.handled(&["unary", "etcdserverpb.KV", "Put", "OK"]), 3.0);
        assert_eq!(page.handled(&["Put", "InvalidArgument"]), 3.0);
        assert_eq!(page.handled(&["Put", "NotFound"]), 3.0);
        assert_eq!(page.handled(&["Range", "OK"]), 6.0);
        assert_eq!(page.handled(&["Txn", "OK"]), 3.0, "a call that is passed on counts once");
        let rise = |name| page.sum(name, &[]) - before.sum(name, &[]);
        assert_eq!(rise("grpc_server_started_total"), 18.0);
        assert_eq!(
            page.sum("etcd_server_client_requests_total", &["unary", "unknown"]),
            page.sum("grpc_server_started_total", &["unary"])
        );
        assert_eq!(rise("grpc_server_handling_seconds_count"), 18.0);
        assert!(page.sum("grpc_server_handling_seconds_sum", &["Put"]) > 0.0);
        assert_eq!(rise("etcd_mvcc_range_total"), 9.0);
        assert_eq!(rise("etcd_mvcc_txn_total"), 3.0);
        assert_eq!(rise("etcd_mvcc_put_total"), 3.0);

        // Both paths count the same bytes: 3 for the key, and 1,003 for the value.
        let sent = [Via::Grpc, Via::Json].map(|via| {
            let before = settled(member)?;
            client.via(via).must("Put", json!({"key": "k", "value": "v".repeat(1000)}))?;
            client.via(via).must("Range", json!({"key": "k"}))?;
            let page = settled(member)?;
            let rise = |name| page.sum(name, &[]) - before.sum(name, &[]);
            assert_eq!(rise("etcd_network_client_grpc_received_bytes_total"), 1009.0, "{via:?}");
            Outcome::Ok(rise("etcd_network_client_grpc_sent_bytes_total"))
        });
        let [grpc, json] = sent.map(|sent| sent.expect("answers"));
        assert!(grpc == json && (1000.0..1100.0).contains(&grpc), "{grpc} and {json} bytes");
        Ok(())
    });
}

#[test]
fn streams_that_clients_close_are_cancelled_and_no_failures() {
    scenario("counted streams", |scratch| {
        let cluster = Cluster::start(scratch, 1)?;
        let member = &cluster.members[0];
        await_level(member)?;
        let client = Client::of(member)?;
        client.must("LeaseGrant", json!({"ID": 1, "TTL": 600}))?;
        let create = json!({"create_request": {"key": "k"}});
        let mut watches = Via::ALL.map(|via| client.via(via).open("Watch", &create));
        let mut renewals = client.open("LeaseKeepAlive", &json!({"ID": 1}));
        for stream in watches.iter_mut().chain([&mut renewals]) {
            _ = stream.next().expect("an answer");
        }
        watches[0].send(&create);
        watches[0].next().expect("a second watch");
        let page = Page::of(member)?;
        assert_eq!(page.open_calls(&["bidi_stream", "etcdserverpb.Watch"]), 3.0);
        assert_eq!(page.open_calls(&["bidi_stream", "etcdserverpb.Lease"]), 1.0);
        assert_eq!(page.sum("etcd_debugging_mvcc_watch_stream_total", &[]), 3.0);
        assert_eq!(page.sum("etcd_debugging_mvcc_watcher_total", &[]), 4.0);

        // One stream is reset, which the next call sends. The others lose their connections.
        let [reset, compressed, json] = watches;
        drop(reset);
        client.must("Range", json!({"key": "k"}))?;
        let has_two = || Page::of(member).ok().filter(|it| it.open_calls(&["Watch"]) == 2.0);
        eventually("the reset", BOUND, has_two)?;
        drop((compressed, json, renewals, client));
        let page = settled(member)?;
        assert_eq!(page.handled(&["Watch", "Canceled"]), 3.0, "watches end as cancelled");
        assert_eq!(page.handled(&["LeaseKeepAlive", "Canceled"]), 1.0);
        for gauge in ["etcd_debugging_mvcc_watcher_total", "etcd_debugging_mvcc_watch_stream_total"]
        {
            eventually(gauge, BOUND, || member.metric(gauge).ok().filter(|left| *left == 0.0))?;
        }
        Ok(())
    });
}

#[test]
fn every_member_counts_applied_operations_and_times_its_peers() {
    scenario("metrics of three", |scratch| {
        let cluster = Cluster::start_with(scratch, 3, EXTENSIVE)?;
        cluster.members.iter().try_for_each(await_level)?;
        let client = Client::of(&cluster.members[0])?;

        let put = |key| json!({"request_put": {"key": key}});
        let delete = json!({"request_delete_range": {"key": "a"}});
        client.must("Put", json!({"key": "a"}))?;
        let nested = json!({"request_txn": {"success": [put("c"), delete]}});
        client.must("Txn", json!({"success": [put("b"), nested], "failure": [put("d")]}))?;
        client.must("DeleteRange", json!({"key": "b"}))?;
        client.must("Compact", json!({"revision": 3}))?;

        let docs = include_str!("../../../../docs/operate/metrics.md");
        for member in &cluster.members {
            let page = eventually("the compaction, and two round trips", BOUND, || {
                let page = Page::of(member).ok()?;
                let trips = page.series("etcd_network_peer_round_trip_time_seconds_sum");
                let is_complete = trips.filter(|(_, seconds)| *seconds > 0.0).count() == 2
                    && page.sum("etcd_debugging_mvcc_compact_revision", &[]) == 3.0;
                is_complete.then_some(page)
            })?;

            for (name, expected) in [
                ("etcd_mvcc_put_total", 3.0),
                ("etcd_mvcc_delete_total", 2.0),
                ("etcd_mvcc_txn_total", 2.0),
                ("etcd_network_snapshot_send_inflights_total", 0.0),
                ("etcd_network_snapshot_receive_inflights_total", 0.0),
                ("etcd_debugging_mvcc_keys_total", 1.0),
                ("etcd_debugging_mvcc_current_revision", 4.0),
            ] {
                assert_eq!(page.sum(name, &[]), expected, "{name}");
            }

            for (name, kind) in page.types() {
                assert!(docs.contains(&format!("| `{name}` | {kind} |")), "the docs lack {name}");
            }

            assert_eq!(http_get(member.flags.client_port, "/health")?.status, 200);
            http_get(member.flags.client_port, "/livez")?;
            let successes = page.sum("etcd_server_health_success", &[]);
            assert_eq!(member.metric("etcd_server_health_success")?, successes + 1.0);
        }

        let rules = include_str!("../../../../docs/deploy/prometheus-rules.yml");
        let words = rules.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
        let prefixes = ["etcd_", "grpc_server_", "oarlock_", "process_"];
        for name in words.filter(|word| prefixes.iter().any(|it| word.starts_with(it))) {
            let name = name.trim_end_matches("_bucket");
            assert!(docs.contains(&format!("\n| `{name}` |")), "a rule reads the unknown {name}");
        }
        Ok(())
    });
}

#[test]
fn the_series_of_calls_and_the_types_are_those_of_etcd() {
    let Some(program) = require("etcd") else { return };
    scenario("metrics of etcd", |scratch| {
        let (etcd, cluster) = (start_etcd(scratch, program)?, Cluster::start(scratch, 1)?);
        let (theirs, ours) = (Page::of(&etcd)?, Page::of(&cluster.members[0])?);

        for name in ["grpc_server_started_total", "grpc_server_handled_total"] {
            let known: BTreeSet<_> = ours.series(name).map(|it| it.0).collect();
            // Later versions of grpc-go have a third method of health, which is not served here.
            let mut series =
                theirs.series(name).map(|it| it.0).filter(|it| !it.contains("\"List\""));
            assert!(theirs.series(name).count() > 30, "etcd has {name}");
            assert_eq!(series.find(|labels| !known.contains(labels)), None, "{name}");
        }

        for (name, kind) in ours.types() {
            // etcd declares this sum as a gauge.
            let theirs =
                theirs.types().find(|it| it.0 == name && name != "etcd_disk_wal_write_bytes_total");
            assert!(theirs.is_none_or(|it| it.1 == kind), "{name} is a {kind}, in etcd {theirs:?}");
        }
        Ok(())
    });
}
