//! What clients ask of this member: calls by method and code, bytes, reads, watches and health checks.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use oarlock_etcd_proto::schema::{METHODS, Method};
use prometheus::{Histogram, HistogramOpts, HistogramVec, IntCounterVec, Opts};
use tonic::Code;

use super::{Page, RequestLog, busiest::BusiestClient};
use crate::replica::OperationCounts;

/// The codes by their numbers, as grpc-go spells them.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The paths and types of the methods that etcd counts, and that [`METHODS`] lacks.
const OTHER_METHODS: [(&str, &str); 3] = [
    ("/etcdserverpb.Maintenance/Downgrade", "unary"),
    ("/grpc.health.v1.Health/Check", "unary"),
    ("/grpc.health.v1.Health/Watch", "server_stream"),
];

const LABELS: [&str; 3] = ["grpc_type", "grpc_service", "grpc_method"];

/// The values of the label `client_api_version`. A version's place is its minor number.
const API_VERSIONS: [&str; 11] =
    ["3.0", "3.1", "3.2", "3.3", "3.4", "3.5", "3.6", "3.7", "3.8", "3.9", "unknown"];
const UNKNOWN_VERSION: usize = API_VERSIONS.len() - 1;

/// Calls by the API version of their client.
#[derive(Debug, Default)]
pub(crate) struct VersionCounts([AtomicU64; API_VERSIONS.len()]);

impl VersionCounts {
    /// Counts `calls` of a client with the version 3.`minor`.
    pub(crate) fn add(&self, minor: Option<u32>, calls: u64) {
        let place = minor.map_or(UNKNOWN_VERSION, |minor| UNKNOWN_VERSION.min(minor as usize));
        self.0[place].fetch_add(calls, Relaxed);
    }
}

/// The counts since the start. The sets of methods and versions are fixed, so the number of series is bounded.
#[derive(Debug)]
pub(crate) struct ClientCounts {
    methods: Vec<Arc<MethodCounts>>,
    seconds: Option<HistogramVec>,
    pub(crate) unary_calls: VersionCounts,
    pub(crate) streams: VersionCounts,
    /// Bytes of gRPC messages, without their headers.
    pub(crate) received: AtomicU64,
    pub(crate) sent: AtomicU64,
    /// The reads that need no entry in the log.
    pub(crate) reads: OperationCounts,
    watch_streams: AtomicU64,
    watchers: AtomicU64,
    /// The answers of `/health`: the failures, then the successes.
    health: [AtomicU64; 2],
    pub(crate) log: RequestLog,
    pub(crate) busiest: BusiestClient,
}

/// The counts of one method.
#[derive(Debug)]
pub(crate) struct MethodCounts {
    pub(super) path: &'static str,
    /// The values of [`LABELS`].
    labels: [&'static str; 3],
    pub(crate) started: AtomicU64,
    handled: [AtomicU64; CODES.len()],
    /// The latency, if it is recorded.
    pub(crate) seconds: Option<Histogram>,
}

impl MethodCounts {
    fn new(path: &'static str, kind: &'static str, seconds: Option<&HistogramVec>) -> Self {
        let (service, method) = path[1..].split_once('/').unwrap_or_default();
        let labels = [kind, service, method];
        let seconds = seconds.map(|seconds| seconds.with_label_values(&labels));
        Self { path, labels, started: AtomicU64::new(0), handled: Default::default(), seconds }
    }

    pub(crate) fn is_unary(&self) -> bool {
        self.labels[0] == "unary"
    }

    pub(crate) const fn handled(&self, code: Code) -> &AtomicU64 {
        &self.handled[code as usize]
    }
}

impl ClientCounts {
    pub(crate) fn new(records_latency: bool) -> Self {
        // etcd has Prometheus' default buckets too. Only an invalid name could fail, which the tests would show.
        let help = "The time from a call's arrival to its end. Only with --metrics=extensive.";
        let options = HistogramOpts::new("grpc_server_handling_seconds", help);
        let seconds = HistogramVec::new(options, &LABELS).ok().filter(|_| records_latency);

        let listed = METHODS.iter().map(|method| (method.path, grpc_type(method)));
        let methods = listed
            .chain(OTHER_METHODS)
            .map(|(path, kind)| Arc::new(MethodCounts::new(path, kind, seconds.as_ref())))
            .collect();

        Self {
            methods,
            seconds,
            unary_calls: VersionCounts::default(),
            streams: VersionCounts::default(),
            received: AtomicU64::new(0),
            sent: AtomicU64::new(0),
            reads: OperationCounts::default(),
            watch_streams: AtomicU64::new(0),
            watchers: AtomicU64::new(0),
            health: Default::default(),
            log: RequestLog::new(Duration::MAX),
            busiest: BusiestClient::default(),
        }
    }

    /// Warns of unary calls that take longer than `slow`.
    pub(crate) fn warning_after(self, slow: Duration) -> Self {
        Self { log: RequestLog::new(slow), ..self }
    }

    pub(crate) fn method(&self, path: &str) -> Option<&Arc<MethodCounts>> {
        self.methods.iter().find(|method| method.path == path)
    }

    pub(crate) fn add_health_check(&self, is_healthy: bool) {
        self.health[usize::from(is_healthy)].fetch_add(1, Relaxed);
    }
}

/// The value of the label `grpc_type`.
const fn grpc_type(method: &Method) -> &'static str {
    match (method.streams_requests, method.streams_answers) {
        (false, false) => "unary",
        (false, true) => "server_stream",
        (true, _) => "bidi_stream",
    }
}

/// Counts a watch stream and its watches, until it is dropped.
pub(crate) struct WatchGauge {
    counts: Arc<ClientCounts>,
    watches: u64,
}

impl WatchGauge {
    pub(crate) fn new(counts: &Arc<ClientCounts>) -> Self {
        counts.watch_streams.fetch_add(1, Relaxed);
        Self { counts: Arc::clone(counts), watches: 0 }
    }

    pub(crate) fn set(&mut self, watches: usize) {
        let before = std::mem::replace(&mut self.watches, watches as u64);
        self.counts.watchers.fetch_add(self.watches.wrapping_sub(before), Relaxed);
    }
}

impl Drop for WatchGauge {
    fn drop(&mut self) {
        self.set(0);
        self.counts.watch_streams.fetch_sub(1, Relaxed);
    }
}

impl Page {
    /// Every series exists from the start, as in etcd: `rate` would miss the first failure of a new one.
    pub(super) fn calls(&self, counts: &ClientCounts) -> prometheus::Result<()> {
        let options = Opts::new("grpc_server_started_total", "Calls begun, in gRPC or JSON.");
        let started = IntCounterVec::new(options, &LABELS)?;
        let options = Opts::new("grpc_server_handled_total", "Calls ended or cancelled.");
        let handled = IntCounterVec::new(options, &[&LABELS[..], &["grpc_code"]].concat())?;

        for method in &counts.methods {
            let [kind, service, name] = method.labels;
            for (code, count) in CODES.into_iter().zip(&method.handled) {
                let series = handled.with_label_values(&[kind, service, name, code]);
                series.inc_by(count.load(Relaxed));
            }
            // Read last, so that the open calls are never fewer than none.
            started.with_label_values(&method.labels).inc_by(method.started.load(Relaxed));
        }

        self.add(started);
        self.add(handled);
        if let Some(seconds) = &counts.seconds {
            self.add(seconds.clone());
        }
        self.calls_by_version(counts)
    }

    /// A series begins with its first call, as in etcd.
    fn calls_by_version(&self, counts: &ClientCounts) -> prometheus::Result<()> {
        let help = "Calls begun, unary or stream, by the API version that the client states.";
        let options = Opts::new("etcd_server_client_requests_total", help);
        let requests = IntCounterVec::new(options, &["type", "client_api_version"])?;
        for (kind, by_version) in [("unary", &counts.unary_calls), ("stream", &counts.streams)] {
            for (version, calls) in API_VERSIONS.into_iter().zip(&by_version.0) {
                let calls = calls.load(Relaxed);
                if calls > 0 {
                    requests.with_label_values(&[kind, version]).inc_by(calls);
                }
            }
        }
        self.add(requests);
        Ok(())
    }

    pub(super) fn clients(
        &self,
        counts: &ClientCounts,
        applied: &OperationCounts,
    ) -> prometheus::Result<()> {
        let ClientCounts { received, sent, reads, health: [unhealthy, healthy], .. } = counts;

        let help = "Bytes of the clients' messages, compressed if they were.";
        self.sum("etcd_network_client_grpc_received_bytes_total", help, &[received])?;
        let help = "Bytes of the messages to clients.";
        self.sum("etcd_network_client_grpc_sent_bytes_total", help, &[sent])?;

        self.sum("etcd_server_health_success", "Healthy answers of /health.", &[healthy])?;
        self.sum("etcd_server_health_failures", "Unhealthy answers of /health.", &[unhealthy])?;

        let help = "Puts applied, also within transactions.";
        self.sum("etcd_mvcc_put_total", help, &[&applied.puts])?;
        let help = "Deletes of a key or range applied, also within transactions.";
        self.sum("etcd_mvcc_delete_total", help, &[&applied.deletes])?;
        let help = "Reads of a key or range, also within transactions.";
        self.sum("etcd_mvcc_range_total", help, &[&applied.ranges, &reads.ranges])?;
        let help = "The same as etcd_mvcc_range_total.";
        self.sum("etcd_debugging_mvcc_range_total", help, &[&applied.ranges, &reads.ranges])?;
        let help = "Transactions applied or read, also nested ones.";
        self.sum("etcd_mvcc_txn_total", help, &[&applied.txns, &reads.txns])?;
        let help = "Entries that took over 100 ms to apply. Single puts are not timed.";
        self.sum("etcd_server_slow_apply_total", help, &[&applied.slow_applies])?;

        let help = "Open watch streams, with those of locks and elections.";
        self.gauge(
            "etcd_debugging_mvcc_watch_stream_total",
            help,
            counts.watch_streams.load(Relaxed),
        )?;
        let help = "The watches on these streams.";
        self.gauge("etcd_debugging_mvcc_watcher_total", help, counts.watchers.load(Relaxed))
    }

    /// Adds a counter with the sum of `parts`.
    fn sum(&self, name: &str, help: &str, parts: &[&AtomicU64]) -> prometheus::Result<()> {
        self.counter(name, help, parts.iter().map(|part| part.load(Relaxed)).sum())
    }
}
