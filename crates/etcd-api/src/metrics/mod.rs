//! Metrics in Prometheus' text format, with etcd's names.
//!
//! The node brings the metrics of Raft and its peers. The other libraries count their events, and the counters are read
//! for each request. The calls of clients are recorded here. The help texts are the table of `docs/operate/metrics.md`.

mod call;
pub(crate) use call::{CallNotes, OpenCall};

mod certificates;
use certificates::Certificates;

mod clients;
pub(crate) use clients::{ClientCounts, MethodCounts, WatchGauge};

mod conditions;
pub(crate) use conditions::Conditions;

mod leases;
mod node;
mod process;

mod busiest;
mod request_log;
pub(crate) use request_log::{EndedCall, Keys, RequestLog};

use std::{
    cell::RefCell,
    time::{Duration, SystemTime},
};

use oarlock_grpc::RefusalCounters;
use oarlock_transport::tls::Tls;
use oarlock_wal::Observer;
use prometheus::{
    Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
    TextEncoder, core::Collector, exponential_buckets,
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
    started: SystemTime,
    quota_bytes: Option<u64>,
    refused_clients: RefusalCounters,
    refusals: Refusals,
    repairs: IntCounter,
    set_aside: IntGauge,
    certificates: Certificates,
}

/// The values of the other metrics at the time of the request.
pub(crate) struct Reading<'a> {
    pub(crate) id: u64,
    pub(crate) node: &'a oarlock_raftnode::status::Metrics,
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
    pub(crate) auth_revision: u64,
    pub(crate) conditions: Conditions,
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

        let help = "Times that this process has replaced its member by a new one (--self-repair).";
        let repairs = IntCounter::new("oarlock_self_repairs_total", help)?;
        let help = "1 while the directory set-aside holds the data of an earlier repair, which blocks the next one.";
        let set_aside = IntGauge::new("oarlock_set_aside_exists", help)?;

        Ok(Self {
            fsync,
            started: SystemTime::now(),
            quota_bytes,
            refused_clients: RefusalCounters::default(),
            refusals: Refusals::default(),
            repairs,
            set_aside,
            certificates: Certificates::default(),
        })
    }

    /// Counts that the member has repaired itself.
    pub fn count_repair(&self) {
        self.repairs.inc();
    }

    /// Records whether the data of an earlier repair is on the member's disks.
    pub fn report_set_aside(&self, exists: bool) {
        self.set_aside.set(exists.into());
    }

    /// Reports the dates of the certificates of a `port`, which is `client` or `peer`.
    pub fn report_certificates(&self, port: &'static str, tls: Option<&Tls>) {
        if let Some(tls) = tls {
            self.certificates.set(port, tls.clone());
        }
    }

    pub(crate) const fn certificates(&self) -> &Certificates {
        &self.certificates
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
        for metric in self.page(reading)?.0.take() {
            registry.register(metric)?;
        }

        TextEncoder::new().encode_to_string(&registry.gather())
    }

    fn page(&self, reading: &Reading<'_>) -> prometheus::Result<Page> {
        let page = Page(RefCell::default());
        page.add(self.fsync.clone());
        page.add(self.repairs.clone());
        page.add(self.set_aside.clone());

        page.calls(reading.clients)?;
        page.clients(reading.clients, reading.applied)?;
        page.server(reading)?;
        page.conditions(reading.id, &reading.conditions)?;
        page.sizes(reading, self.quota_bytes)?;
        page.leases(reading.lease_count, &reading.leases)?;
        page.certificates(&self.certificates)?;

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
        page.node(reading.node)?; // last: the log's own size and sync times replace those that the node sees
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

    /// A gauge that is always 1, and whose `label` has the information.
    fn info(&self, name: &str, help: &str, label: &str, value: &str) -> prometheus::Result<()> {
        let gauges = IntGaugeVec::new(Opts::new(name, help), &[label])?;
        gauges.with_label_values(&[value]).set(1);
        self.add(gauges);
        Ok(())
    }

    fn server(&self, reading: &Reading<'_>) -> prometheus::Result<()> {
        let id = format!("{:x}", reading.id);
        self.info("etcd_server_id", "The member's id, as a label.", "server_id", &id)?;
        let help = "The version of etcd whose API is served, as a label.";
        self.info("etcd_server_version", help, "server_version", API_VERSION)?;
        let (minor, _) = CLUSTER_VERSION.rsplit_once('.').unwrap_or_default();
        let help = "The etcd version that the cluster reports, as a label.";
        self.info("etcd_cluster_version", help, "cluster_version", minor)?;

        let help = "The revision of the users and roles.";
        self.gauge("etcd_debugging_auth_revision", help, reading.auth_revision)?;
        let help = "Bytes written to the log.";
        self.counter("etcd_disk_wal_write_bytes_total", help, reading.log_written)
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
            "Bytes of keys, values, history and users, which count towards the quota.",
            reading.state_bytes,
        )?;
        self.gauge(
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "The same as the total size: compacted history is not counted.",
            reading.state_bytes,
        )?;

        // Without a quota there is no value that alerts could compare with.
        if let Some(bytes) = quota_bytes {
            let help = "The quota in bytes, if there is one.";
            self.gauge("etcd_server_quota_backend_bytes", help, bytes)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
