//! Metrics in Prometheus' text format, with etcd's names.
//!
//! The libraries count their events, and the counters are read for each request. Durations and the calls of clients are
//! recorded here. The help texts are the table of `docs/metrics.md`.

mod call;
pub(crate) use call::OpenCall;

mod clients;
pub(crate) use clients::{ClientCounts, MethodCounts, WatchGauge};

mod leases;
mod process;
mod round_trips;

use std::{
    cell::RefCell,
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, SystemTime},
};

use oarlock_grpc::RefusalCounters;
use oarlock_membership::{Cluster, Levels};
use oarlock_raftnode::{Comparison, LevelStatus, Role, Stats, Vitals};
use oarlock_transport::{PeerStats, Transport};
use oarlock_wal::Observer;
use prometheus::{
    Encoder, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge,
    IntGaugeVec, Opts, Registry, TextEncoder, core::Collector, exponential_buckets,
};

use crate::{
    replica::{LeaseStats, OperationCounts},
    users::Refusals,
    version::{API_VERSION, CLUSTER_VERSION},
};

/// Records durations, and holds the values that are constant while the process runs.
#[derive(Clone, Debug)]
pub struct Metrics {
    fsync: Histogram,
    round_trips: HistogramVec,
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
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
    pub(crate) applied: &'a OperationCounts,
    pub(crate) clients: &'a ClientCounts,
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
            "The time of each sync of the log.",
        )
        .buckets(exponential_buckets(0.001, 2.0, 14)?);
        let fsync = Histogram::with_opts(options)?;
        let options = HistogramOpts::new(
            "etcd_network_peer_round_trip_time_seconds",
            "The time until a connected peer answers a probe, which is sent every 5 s.",
        )
        .buckets(exponential_buckets(0.0001, 2.0, 16)?);
        let round_trips = HistogramVec::new(options, &["To"])?;
        let (started, refused_clients) = (SystemTime::now(), RefusalCounters::default());
        let refusals = Refusals::default();
        Ok(Self { fsync, round_trips, started, quota_bytes, refused_clients, refusals })
    }

    /// The task that probes the peers of `transport`.
    pub(crate) fn measure_round_trips(
        &self,
        transport: Arc<dyn Transport>,
    ) -> impl Future<Output = ()> + use<> {
        round_trips::measure(transport, self.round_trips.clone())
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
        let registry = Registry::new();
        self.page(reading)?.0.take().into_iter().try_for_each(|it| registry.register(it))?;
        let mut text = Vec::new();
        TextEncoder::new().encode(&registry.gather(), &mut text)?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    fn page(&self, reading: &Reading<'_>) -> prometheus::Result<Page> {
        let page = Page(RefCell::default());
        page.add(self.fsync.clone());
        page.add(self.round_trips.clone());
        page.calls(reading.clients)?;
        page.clients(reading.clients, reading.applied)?;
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
        Ok(page)
    }
}

/// The metrics for one request.
struct Page(RefCell<Vec<Box<dyn Collector>>>);

impl Page {
    fn add(&self, metric: impl Collector + 'static) {
        self.0.borrow_mut().push(Box::new(metric));
    }

    fn gauge(&self, name: &str, help: &str, value: impl TryInto<i64>) -> prometheus::Result<()> {
        let gauge = IntGauge::new(name, help)?;
        gauge.set(value.try_into().unwrap_or(i64::MAX));
        self.add(gauge);
        Ok(())
    }

    fn counter(&self, name: &str, help: &str, value: u64) -> prometheus::Result<()> {
        let counter = IntCounter::new(name, help)?;
        counter.inc_by(value);
        self.add(counter);
        Ok(())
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
        self.add(counters);
        Ok(())
    }

    /// A gauge with a series for each of `values`, which are those of `label`.
    fn gauges(
        &self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (String, i64)>,
    ) -> prometheus::Result<()> {
        let gauges = IntGaugeVec::new(Opts::new(name, help), &[label])?;
        for (value, level) in values {
            gauges.with_label_values(&[value]).set(level);
        }
        self.add(gauges);
        Ok(())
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
        let info = |name, help, label, value: &str| {
            self.gauges(name, help, label, [(value.to_owned(), 1)])
        };
        let id = format!("{:x}", reading.id);
        info("etcd_server_id", "The member's id, as a label.", "server_id", &id)?;
        let help = "The version of etcd whose API is served, as a label.";
        info("etcd_server_version", help, "server_version", API_VERSION)?;
        let (minor, _) = CLUSTER_VERSION.rsplit_once('.').unwrap_or_default();
        let help = "The etcd version that the cluster reports, as a label.";
        info("etcd_cluster_version", help, "cluster_version", minor)?;
        let help = "The version of oarlock that runs, as a label.";
        info("oarlock_build_info", help, "version", env!("CARGO_PKG_VERSION"))?;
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
        self.gauges(
            "oarlock_follower_stuck_seconds",
            "For how long a follower has answered this leader and taken no entries.",
            "To",
            reading.stuck.iter().map(|(id, since)| (format!("{id:x}"), since.as_secs() as i64)),
        )?;
        self.levels(&reading.levels)?;
        self.comparison(&reading.comparison)
    }

    /// Alerts compare etcd's two database sizes with the quota, so both report the bytes that count towards the quota.
    /// The log's size is a separate metric.
    fn sizes(&self, reading: &Reading<'_>, quota_bytes: Option<u64>) -> prometheus::Result<()> {
        self.gauge("oarlock_log_bytes", "Bytes of the log on disk.", reading.log_bytes)?;
        self.gauge("oarlock_keys", "Keys held.", reading.keys)?;
        self.gauge("etcd_debugging_mvcc_keys_total", "The same as oarlock_keys.", reading.keys)?;
        self.gauge(
            "etcd_debugging_mvcc_current_revision",
            "The latest revision.",
            reading.revision,
        )?;
        self.gauge(
            "etcd_debugging_mvcc_compact_revision",
            "The revision of the last compaction; -1 before the first.",
            reading.compacted,
        )?;
        self.gauge(
            "etcd_mvcc_db_total_size_in_bytes",
            "Bytes of keys, values and history, which count towards the quota.",
            reading.state_bytes,
        )?;
        self.gauge(
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "The same as the total size: compacted history is not counted.",
            reading.state_bytes,
        )?;
        // Without a quota there is no value that alerts could compare with.
        quota_bytes.map_or(Ok(()), |bytes| {
            self.gauge(
                "etcd_server_quota_backend_bytes",
                "The quota in bytes, if there is one.",
                bytes,
            )
        })
    }

    fn comparison(&self, comparison: &Comparison) -> prometheus::Result<()> {
        self.gauge(
            "oarlock_states_compared_index",
            "The entry at which the members' states were last compared (--corrupt-check-time).",
            comparison.index,
        )?;
        let differing = comparison.difference.iter().flat_map(|difference| {
            if difference.members.is_empty() { &[0][..] } else { &difference.members }
        });
        self.gauges(
            "oarlock_state_differs",
            "1 for each member whose state is not that of the majority; member 0 if there is no majority.",
            "Member",
            differing.map(|member| (format!("{member:x}"), 1)),
        )
    }

    fn levels(&self, levels: &LevelStatus) -> prometheus::Result<()> {
        let Levels { library, machine } = levels.now;
        self.gauge(
            "oarlock_library_level",
            "The level of the library's entries and snapshots that the cluster has risen to.",
            library,
        )?;
        self.gauge(
            "oarlock_machine_level",
            "The level of the state machine's commands and snapshots that the cluster has risen to.",
            machine,
        )?;
        self.gauges(
            "oarlock_levels_held_back",
            "1 for each member that keeps the levels from rising: upgrade or start it, or lift its --max-levels.",
            "By",
            levels.held_back_by.iter().map(|member| (format!("{:x}", member.id), 1)),
        )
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
        let snapshots = |name, help, label, count: fn(&PeerStats) -> u64| {
            let name = format!("etcd_network_snapshot_{name}");
            let counts = || peers().map(|(id, peer)| (id, count(peer)));
            self.counters(&name, help, label, counts())?;
            // etcd's names lack the suffix, which earlier releases had.
            self.counters(&format!("{name}_total"), help, label, counts())
        };
        snapshots("send_success", "Snapshots that peers accepted.", "To", |it| it.snapshots_sent)?;
        snapshots("send_failures", "Snapshots that did not arrive.", "To", |it| {
            it.snapshots_failed
        })?;
        snapshots("receive_success", "Snapshots accepted.", "From", |it| it.snapshots_received)?;
        let help = "Snapshots refused, or not completed.";
        snapshots("receive_failures", help, "From", |it| it.snapshots_refused)?;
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
mod tests;
