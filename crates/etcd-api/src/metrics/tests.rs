//! Tests the page, and its table in the docs.

use std::sync::Arc;

use oarlock_kv::pb::{AlarmMember, AlarmType};
use oarlock_membership::Cluster;
use oarlock_raftnode::apply::ApplyQueue;
use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::storage::{MemSnapshots, MemStore};
use oarlock_raftnode::{Config, NodeBuilder, NodeHandle};
use oarlock_transport::MemNetwork;

use super::*;

/// A member whose only peer never runs.
fn node() -> (NodeHandle<()>, ApplyQueue<()>) {
    let members = [("a", ["http://127.0.0.1:1"]), ("b", ["http://127.0.0.1:2"])];
    let cluster = Cluster::from_initial("test", &members).expect("a valid list");
    let id = cluster.member_by_name("a").expect("listed").id;
    let (mut log, snapshots) = (MemStore::new(), MemSnapshots::new());
    let recovered = boot(&mut log, &snapshots, &Boot::New { id, cluster }).expect("it boots");
    let transport = Arc::new(MemNetwork::new(1).endpoint(recovered.identity()));
    let builder = NodeBuilder::new(
        Config::new().founding_delay(std::time::Duration::ZERO),
        recovered,
        Box::new(log),
        Arc::new(snapshots),
    );
    let started = builder.start_handoff(0, |handler| {
        transport.start(handler);
        Ok(transport)
    });
    started.expect("it starts")
}

fn reading<'a>(
    node: &'a oarlock_raftnode::status::Metrics,
    applied: &'a OperationCounts,
    clients: &'a ClientCounts,
) -> Reading<'a> {
    Reading {
        id: 0x8e9e,
        node,
        log_bytes: 5,
        log_written: 9,
        state_bytes: 7,
        keys: 1,
        revision: 12,
        compacted: -1,
        applied,
        clients,
        lease_count: 3,
        leases: LeaseStats { granted: 4, expired: 1, ..Default::default() },
        auth_revision: 2,
        conditions: Conditions {
            alarms: vec![AlarmMember { member_id: 0xab, alarm: AlarmType::Nospace.into() }],
            is_disk_full: true,
            peers: vec![(0xab, true)],
            ..Default::default()
        },
    }
}

#[test]
fn the_page_has_etcds_names_and_buckets() {
    let metrics = Metrics::new(Some(100)).expect("valid names");
    metrics.fsync(Duration::from_millis(3));
    metrics.refusals().note("ada", None, &crate::error::Error::AuthFailed);

    let (handle, _queue) = node();
    let (node, applied, clients) = (handle.metrics(), Default::default(), ClientCounts::new(false));
    let reading = reading(&node, &applied, &clients);
    let text = metrics.text(&reading).expect("valid names");

    for line in [
        "etcd_server_has_leader 0",
        "etcd_server_version{server_version=\"3.5.30\"} 1",
        concat!("oarlock_build_info{version=\"", env!("CARGO_PKG_VERSION"), "\"} 1"),
        "etcd_server_proposals_pending 0",
        "oarlock_library_level 0",
        "etcd_server_id{server_id=\"8e9e\"} 1",
        "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.002\"} 0",
        "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.004\"} 1",
        "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"8.192\"} 1",
        "etcd_disk_wal_write_bytes_total 9",
        "etcd_mvcc_db_total_size_in_bytes 7",
        "etcd_mvcc_db_total_size_in_use_in_bytes 7",
        "etcd_server_quota_backend_bytes 100",
        "oarlock_log_bytes 5",
        "etcd_cluster_version{cluster_version=\"3.5\"} 1",
        "etcd_debugging_mvcc_keys_total 1",
        "etcd_debugging_mvcc_current_revision 12",
        "etcd_debugging_mvcc_compact_revision -1",
        "oarlock_leases 3",
        r#"etcd_debugging_server_alarms{alarm_type="NOSPACE",server_id="ab"} 1"#,
        r#"etcd_debugging_server_alarms{alarm_type="CORRUPT",server_id="8e9e"} 0"#,
        r#"etcd_network_active_peers{Local="8e9e",Remote="ab"} 1"#,
        "oarlock_disk_full 1",
        "oarlock_quarantined 0",
        "oarlock_auth_refused_total{reason=\"login_failed\"} 1",
        "oarlock_auth_refused_total{reason=\"permission_denied\"} 0",
        "etcd_debugging_lease_granted_total 4",
        "etcd_debugging_server_lease_expired_total 1",
        "# TYPE etcd_server_leader_changes_seen_total counter",
    ] {
        assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
    }
    assert!(!text.contains("member_id") && !text.contains("cluster_id"), "{text}");
    assert!(!text.contains("grpc_server_handling_seconds"), "only on request");

    let unlimited = Metrics::new(None).expect("valid names").text(&reading);
    assert!(!unlimited.expect("valid names").contains("quota_backend_bytes"));
}

/// The table has the metrics without a series too. Without `/proc`, four rows are only checked for their names.
#[test]
fn the_table_in_the_docs_lists_every_metric() {
    const HEAD: &str = "| metric | type | labels | meaning | any node |\n|---|---|---|---|---|\n";
    let (handle, _queue) = node();
    let (node, applied, clients) = (handle.metrics(), Default::default(), ClientCounts::new(true));
    let metrics = Metrics::new(Some(100)).expect("valid names");
    let page = metrics.page(&reading(&node, &applied, &clients)).expect("valid names");

    let row = |metric: Box<dyn Collector>| {
        let (about, kind) = (metric.desc()[0], metric.collect()[0].get_field_type());
        let labels: Vec<_> = about.variable_labels.iter().map(|it| format!("`{it}`")).collect();
        let (kind, labels) = (format!("{kind:?}").to_lowercase(), labels.join(", "));
        let is_shared = node.desc().iter().any(|shared| shared.fq_name == about.fq_name);
        let shared = if is_shared { "yes" } else { "" };
        format!("| `{}` | {kind} | {labels} | {} | {shared} |\n", about.fq_name, about.help)
    };
    let mut rows: Vec<_> = page.0.take().into_iter().map(row).collect();

    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/operate/metrics.md");
    let docs = std::fs::read_to_string(path).expect("the page");
    let (text, table) = docs.split_once(HEAD).expect("the table's head");
    if !std::path::Path::new("/proc/self").exists() {
        for name in [
            "os_fd_used",
            "process_open_fds",
            "process_resident_memory_bytes",
            "process_virtual_memory_bytes",
        ] {
            let row =
                table.split_inclusive('\n').find(|row| row.starts_with(&format!("| `{name}`")));
            rows.push(row.expect(name).to_owned());
        }
    }
    rows.sort();

    if std::env::var_os("OARLOCK_BLESS").is_some() {
        return std::fs::write(path, [text, HEAD, &rows.concat()].concat()).expect("writable");
    }

    let missing: Vec<_> = rows.iter().filter(|row| !table.contains(*row)).collect();
    assert!(
        table == rows.concat(),
        "docs/operate/metrics.md is outdated: run this test with OARLOCK_BLESS=1. It lacks {missing:#?}"
    );
}

#[test]
fn clients_are_counted_under_a_fixed_set_of_versions() {
    let (handle, _queue) = node();
    let (node, applied, clients) = (handle.metrics(), Default::default(), ClientCounts::new(false));
    clients.streams.add(Some(5), 1);
    for minor in [None, Some(10), Some(u32::MAX)] {
        clients.unary_calls.add(minor, 2);
    }
    let metrics = Metrics::new(None).expect("valid names");
    let page = metrics.text(&reading(&node, &applied, &clients)).expect("valid names");
    let name = "etcd_server_client_requests_total";
    let series: Vec<_> = page.lines().filter_map(|line| line.strip_prefix(name)).collect();
    assert_eq!(
        series,
        [
            r#"{client_api_version="3.5",type="stream"} 1"#,
            r#"{client_api_version="unknown",type="unary"} 6"#
        ]
    );
}
