//! Metrics in Prometheus' text format, with etcd's names.
//!
//! The libraries count events, and the counters are read for each request. Only durations are recorded here.

mod leases;
mod process;

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use oarlock_grpc::RefusalCounters;
use oarlock_membership::{Cluster, Levels};
use oarlock_raftnode::{Comparison, LevelStatus, Role, Stats, Vitals};
use oarlock_wal::Observer;
use prometheus::{
    Encoder, Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    Registry, TextEncoder, core::Collector, exponential_buckets,
};

use crate::{replica::LeaseStats, users::Refusals, version::API_VERSION};

/// Records durations, and holds the values that are constant while the process runs.
#[derive(Clone, Debug)]
pub struct Metrics {
    fsync: Histogram,
    started: SystemTime,
    quota_bytes: Option<u64>,
    refused_clients: RefusalCounters,
    refusals: Refusals,
}

/// The values of the other metrics at the time of the request.
pub(crate) struct Reading<'a> {
    pub(crate) id: u64,
    pub(crate) vitals: Vitals,
    pub(crate) stats: Stats,
    pub(crate) pending: usize,
    pub(crate) cluster: &'a Cluster,
    pub(crate) levels: LevelStatus,
    pub(crate) comparison: Comparison,
    pub(crate) log_bytes: u64,
    pub(crate) log_written: u64,
    /// The bytes that count towards the quota.
    pub(crate) state_bytes: u64,
    pub(crate) keys: u64,
    pub(crate) lease_count: u64,
    pub(crate) leases: LeaseStats,
    pub(crate) transport: oarlock_transport::Stats,
    /// Followers that accept no entries, and for how long.
    pub(crate) stuck: BTreeMap<u64, Duration>,
}

impl Observer for Metrics {
    fn fsync(&self, took: Duration) {
        self.fsync.observe(took.as_secs_f64());
    }
}

impl Metrics {
    /// Called at the start of the process. `quota_bytes` is `None` if there is no quota.
    ///
    /// # Errors
    /// An error of Prometheus, for an invalid name or bucket. That would be a bug.
    pub fn new(quota_bytes: Option<u64>) -> prometheus::Result<Self> {
        // etcd's buckets: from 1 ms to about 8 s, each twice the one before.
        let options = HistogramOpts::new(
            "etcd_disk_wal_fsync_duration_seconds",
            "The latency distributions of fsync called by WAL.",
        )
        .buckets(exponential_buckets(0.001, 2.0, 14)?);
        let fsync = Histogram::with_opts(options)?;
        let (started, refused_clients) = (SystemTime::now(), RefusalCounters::default());
        Ok(Self { fsync, started, quota_bytes, refused_clients, refusals: Refusals::default() })
    }

    /// Counts the clients that are refused.
    pub(crate) const fn refused_clients(&self) -> &RefusalCounters {
        &self.refused_clients
    }

    /// Counts the requests that are refused for their credentials or rights.
    pub(crate) const fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    /// All metrics, with the values of `reading`.
    ///
    /// # Errors
    /// As for [`new`](Self::new).
    pub(crate) fn text(&self, reading: &Reading<'_>) -> prometheus::Result<String> {
        let page = Page(Registry::new());
        page.add(self.fsync.clone())?;
        page.server(reading)?;
        page.sizes(reading, self.quota_bytes)?;
        page.leases(reading.lease_count, &reading.leases)?;
        page.network(&reading.transport)?;
        page.counters(
            "oarlock_clients_refused_total",
            "Connections of clients that were refused before their first request.",
            "reason",
            self.refused_clients.counts(),
        )?;
        page.counters(
            "oarlock_auth_refused_total",
            "Requests that were refused for their credentials or rights.",
            "reason",
            self.refusals.counts(),
        )?;
        page.process(self.started)?;
        let mut text = Vec::new();
        TextEncoder::new().encode(&page.0.gather(), &mut text)?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }
}

/// The metrics for one request.
struct Page(Registry);

impl Page {
    fn add(&self, metric: impl Collector + 'static) -> prometheus::Result<()> {
        self.0.register(Box::new(metric))
    }

    fn gauge(&self, name: &str, help: &str, value: u64) -> prometheus::Result<()> {
        let gauge = IntGauge::new(name, help)?;
        gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        self.add(gauge)
    }

    fn counter(&self, name: &str, help: &str, value: u64) -> prometheus::Result<()> {
        let counter = IntCounter::new(name, help)?;
        counter.inc_by(value);
        self.add(counter)
    }

    fn counters<'a>(
        &self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (&'a str, u64)>,
    ) -> prometheus::Result<()> {
        let counters = IntCounterVec::new(Opts::new(name, help), &[label])?;
        for (value, count) in values {
            counters.with_label_values(&[value]).inc_by(count);
        }
        self.add(counters)
    }

    fn server(&self, reading: &Reading<'_>) -> prometheus::Result<()> {
        let Reading { vitals, stats, .. } = reading;
        let is_learner = reading.cluster.member(reading.id).is_some_and(|member| member.is_learner);
        self.gauge(
            "etcd_server_has_leader",
            "Whether or not a leader exists.",
            u64::from(vitals.leader != 0),
        )?;
        self.gauge(
            "etcd_server_is_leader",
            "Whether or not this member is a leader.",
            u64::from(vitals.role == Role::Leader),
        )?;
        self.gauge(
            "etcd_server_is_learner",
            "Whether or not this member is a learner.",
            u64::from(is_learner),
        )?;
        let id = IntGaugeVec::new(
            Opts::new("etcd_server_id", "The member's id, as a label."),
            &["server_id"],
        )?;
        id.with_label_values(&[&format!("{:x}", reading.id)]).set(1);
        self.add(id)?;
        let version = IntGaugeVec::new(
            Opts::new(
                "etcd_server_version",
                "The version of etcd whose API is served, as a label.",
            ),
            &["server_version"],
        )?;
        version.with_label_values(&[API_VERSION]).set(1);
        self.add(version)?;
        let build = IntGaugeVec::new(
            Opts::new("oarlock_build_info", "The version of oarlock that runs, as a label."),
            &["version"],
        )?;
        build.with_label_values(&[env!("CARGO_PKG_VERSION")]).set(1);
        self.add(build)?;
        self.gauge("etcd_server_proposals_committed_total", "The commit index.", vitals.commit)?;
        self.gauge("etcd_server_proposals_applied_total", "The applied index.", vitals.applied)?;
        self.gauge(
            "etcd_server_proposals_pending",
            "Proposals that wait for their result.",
            reading.pending as u64,
        )?;
        let counters = [
            ("leader_changes_seen_total", "Leader changes seen.", stats.leader_changes),
            (
                "proposals_failed_total",
                "Proposals that ended without a result.",
                stats.proposals_failed,
            ),
            ("heartbeat_send_failures_total", "Heartbeats that left late.", stats.heartbeats_late),
            (
                "slow_read_indexes_total",
                "Linearizable reads that had to ask again.",
                stats.read_retries,
            ),
            ("read_indexes_failed_total", "Linearizable reads that failed.", stats.reads_failed),
        ];
        for (name, help, value) in counters {
            self.counter(&format!("etcd_server_{name}"), help, value)?;
        }
        let own = [
            ("proposals_forwarded_total", "Proposals sent on to the leader.", stats.forwards),
            ("entries_applied_total", "Entries applied.", stats.applied),
            ("log_writes_total", "Writes to the log.", stats.writes),
            (
                "log_syncs_total",
                "Syncs of the log: fewer than writes means that writers share them.",
                stats.syncs,
            ),
            (
                "disk_stalls_total",
                "Times that the disk stalled for an election timeout.",
                stats.disk_stalls,
            ),
            ("snapshots_taken_total", "Snapshots of the own state.", stats.snapshots_taken),
            (
                "snapshots_failed_total",
                "Snapshots of the own state given up.",
                stats.snapshots_failed,
            ),
            (
                "snapshots_installed_total",
                "Snapshots received and installed.",
                stats.snapshots_installed,
            ),
            (
                "messages_refused_total",
                "Raft messages that the validator refused.",
                stats.messages_refused,
            ),
        ];
        for (name, help, value) in own {
            self.counter(&format!("oarlock_{name}"), help, value)?;
        }
        self.counter(
            "etcd_disk_wal_write_bytes_total",
            "Bytes written to the log.",
            reading.log_written,
        )?;
        let stuck = IntGaugeVec::new(
            Opts::new(
                "oarlock_follower_stuck_seconds",
                "For how long a follower has answered this leader and taken no entries.",
            ),
            &["To"],
        )?;
        for (id, since) in &reading.stuck {
            stuck.with_label_values(&[&format!("{id:x}")]).set(since.as_secs() as i64);
        }
        self.add(stuck)?;
        self.levels(&reading.levels)?;
        self.comparison(&reading.comparison)
    }

    /// Alerts compare etcd's two database sizes with the quota, so both report the bytes that count towards the quota.
    /// The log's size is a separate metric.
    fn sizes(&self, reading: &Reading<'_>, quota_bytes: Option<u64>) -> prometheus::Result<()> {
        self.gauge("oarlock_log_bytes", "Bytes of the log on disk.", reading.log_bytes)?;
        self.gauge("oarlock_keys", "Keys held.", reading.keys)?;
        self.gauge(
            "etcd_mvcc_db_total_size_in_bytes",
            "Bytes of keys, values and history, which count towards the quota.",
            reading.state_bytes,
        )?;
        self.gauge(
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "The same: compacted history is not counted.",
            reading.state_bytes,
        )?;
        // Without a quota there is no value that alerts could compare with.
        quota_bytes.map_or(Ok(()), |bytes| {
            self.gauge("etcd_server_quota_backend_bytes", "The quota in bytes.", bytes)
        })
    }

    fn comparison(&self, comparison: &Comparison) -> prometheus::Result<()> {
        self.gauge(
            "oarlock_states_compared_index",
            "The entry at which the members' states were last compared (--corrupt-check-time).",
            comparison.index,
        )?;
        let differing = IntGaugeVec::new(
            Opts::new(
                "oarlock_state_differs",
                "1 for each member whose state is not that of the majority; member 0 if there is no majority.",
            ),
            &["Member"],
        )?;
        if let Some(difference) = &comparison.difference {
            let members =
                if difference.members.is_empty() { &[0][..] } else { &difference.members };
            for member in members {
                differing.with_label_values(&[&format!("{member:x}")]).set(1);
            }
        }
        self.add(differing)
    }

    fn levels(&self, levels: &LevelStatus) -> prometheus::Result<()> {
        let Levels { library, machine } = levels.now;
        self.gauge(
            "oarlock_library_level",
            "The level of the library's entries and snapshots that the cluster has risen to.",
            library.into(),
        )?;
        self.gauge(
            "oarlock_machine_level",
            "The level of the state machine's commands and snapshots that the cluster has risen to.",
            machine.into(),
        )?;
        let held_back = IntGaugeVec::new(
            Opts::new(
                "oarlock_levels_held_back",
                "1 for each member that keeps the levels from rising: upgrade or start it, or lift its --max-levels.",
            ),
            &["By"],
        )?;
        for member in &levels.held_back_by {
            held_back.with_label_values(&[&format!("{:x}", member.id)]).set(1);
        }
        self.add(held_back)
    }

    fn network(&self, stats: &oarlock_transport::Stats) -> prometheus::Result<()> {
        let names: Vec<String> = stats.peers.keys().map(|id| format!("{id:x}")).collect();
        let peers = || names.iter().map(String::as_str).zip(stats.peers.values());
        let sent = peers().map(|(id, peer)| (id, peer.sent_bytes));
        self.counters("etcd_network_peer_sent_bytes_total", "Bytes sent to peers.", "To", sent)?;
        let received = peers().map(|(id, peer)| (id, peer.received_bytes));
        self.counters(
            "etcd_network_peer_received_bytes_total",
            "Bytes received from peers.",
            "From",
            received,
        )?;
        let dropped = peers().map(|(id, peer)| (id, peer.dropped));
        self.counters("etcd_network_peer_sent_failures_total", "Messages dropped.", "To", dropped)?;
        let refused = peers().map(|(id, peer)| (id, peer.refused_us.values().sum()));
        self.counters(
            "oarlock_network_peer_refused_total",
            "Times that a peer refused this member; /debug/raft/status says why.",
            "By",
            refused,
        )?;
        let large = peers().map(|(id, peer)| (id, peer.too_large));
        self.counters(
            "oarlock_network_peer_too_large_total",
            "Messages that a peer's frames, or ours, cannot hold: give all members the same limits.",
            "To",
            large,
        )?;
        let sent = peers().map(|(id, peer)| (id, peer.snapshots_sent));
        self.counters(
            "etcd_network_snapshot_send_success_total",
            "Snapshots that peers accepted.",
            "To",
            sent,
        )?;
        let failed = peers().map(|(id, peer)| (id, peer.snapshots_failed));
        self.counters(
            "etcd_network_snapshot_send_failures_total",
            "Snapshots that did not arrive.",
            "To",
            failed,
        )?;
        let received = peers().map(|(id, peer)| (id, peer.snapshots_received));
        self.counters(
            "etcd_network_snapshot_receive_success_total",
            "Snapshots accepted.",
            "From",
            received,
        )?;
        let refused = stats.refused.iter().map(|(reason, count)| (*reason, *count));
        self.counters(
            "oarlock_network_refused_total",
            "Handshakes, snapshots and queries refused.",
            "reason",
            refused,
        )?;
        let faults = stats.faults.iter().map(|(fault, count)| (*fault, *count));
        self.counters(
            "oarlock_network_faults_total",
            "Connections ended for what they sent.",
            "fault",
            faults,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_has_etcds_names_and_buckets() {
        let metrics = Metrics::new(Some(100)).expect("valid names");
        metrics.fsync(Duration::from_millis(3));
        metrics.refusals().note("ada", None, &crate::error::Error::AuthFailed);
        let reading = Reading {
            id: 0x8e9e,
            vitals: Vitals::default(),
            stats: Stats::default(),
            pending: 2,
            cluster: &Cluster::new(1),
            levels: LevelStatus::default(),
            comparison: Comparison::default(),
            log_bytes: 5,
            log_written: 9,
            state_bytes: 7,
            keys: 1,
            lease_count: 3,
            leases: LeaseStats { granted: 4, expired: 1, ..Default::default() },
            transport: oarlock_transport::Stats::default(),
            stuck: BTreeMap::from([(0xab, Duration::from_millis(7100))]),
        };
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
        let unlimited = Metrics::new(None).expect("valid names").text(&reading);
        assert!(!unlimited.expect("valid names").contains("quota_backend_bytes"));
    }
}
