//! Tests the page, and its table in the docs.

use super::*;

fn reading<'a>(
    cluster: &'a Cluster,
    applied: &'a OperationCounts,
    clients: &'a ClientCounts,
) -> Reading<'a> {
    Reading {
        id: 0x8e9e,
        vitals: Vitals::default(),
        stats: Stats::default(),
        pending: 2,
        cluster,
        levels: LevelStatus::default(),
        comparison: Comparison::default(),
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
        transport: oarlock_transport::Stats::default(),
        stuck: BTreeMap::from([(0xab, Duration::from_millis(7100))]),
    }
}

#[test]
fn the_page_has_etcds_names_and_buckets() {
    let metrics = Metrics::new(Some(100)).expect("valid names");
    metrics.fsync(Duration::from_millis(3));
    metrics.refusals().note("ada", None, &crate::error::Error::AuthFailed);
    let (cluster, applied, clients) =
        (Cluster::new(1), Default::default(), ClientCounts::new(false));
    let reading = reading(&cluster, &applied, &clients);
    let text = metrics.text(&reading).expect("valid names");
    for line in [
        "etcd_server_has_leader 0",
        "etcd_server_version{server_version=\"3.5.30\"} 1",
        concat!("oarlock_build_info{version=\"", env!("CARGO_PKG_VERSION"), "\"} 1"),
        "etcd_server_proposals_pending 2",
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
        "oarlock_auth_refused_total{reason=\"login_failed\"} 1",
        "oarlock_auth_refused_total{reason=\"permission_denied\"} 0",
        "etcd_debugging_lease_granted_total 4",
        "etcd_debugging_server_lease_expired_total 1",
        "oarlock_follower_stuck_seconds{To=\"ab\"} 7",
        "# TYPE etcd_server_leader_changes_seen_total counter",
    ] {
        assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
    }
    assert!(!text.contains("grpc_server_handling_seconds"), "only on request");
    let unlimited = Metrics::new(None).expect("valid names").text(&reading);
    assert!(!unlimited.expect("valid names").contains("quota_backend_bytes"));
}

/// The table has the metrics without a series too. Some of the process need `/proc`.
#[cfg(target_os = "linux")]
#[test]
fn the_table_in_the_docs_lists_every_metric() {
    const HEAD: &str = "| metric | type | labels | meaning |\n|---|---|---|---|\n";
    let (cluster, applied, clients) =
        (Cluster::new(1), Default::default(), ClientCounts::new(true));
    let metrics = Metrics::new(Some(100)).expect("valid names");
    let page = metrics.page(&reading(&cluster, &applied, &clients)).expect("valid names");
    let row = |metric: Box<dyn Collector>| {
        let (about, kind) = (metric.desc()[0], metric.collect()[0].get_field_type());
        let labels: Vec<_> = about.variable_labels.iter().map(|it| format!("`{it}`")).collect();
        let (kind, labels) = (format!("{kind:?}").to_lowercase(), labels.join(", "));
        format!("| `{}` | {kind} | {labels} | {} |\n", about.fq_name, about.help)
    };
    let mut rows: Vec<_> = page.0.take().into_iter().map(row).collect();
    rows.sort();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/metrics.md");
    let docs = std::fs::read_to_string(path).expect("the page");
    let (text, table) = docs.split_once(HEAD).expect("the table's head");
    if std::env::var_os("OARLOCK_BLESS").is_some() {
        return std::fs::write(path, [text, HEAD, &rows.concat()].concat()).expect("writable");
    }
    let missing: Vec<_> = rows.iter().filter(|row| !table.contains(*row)).collect();
    assert!(
        table == rows.concat(),
        "docs/metrics.md is outdated: run this test with OARLOCK_BLESS=1. It lacks {missing:#?}"
    );
}
