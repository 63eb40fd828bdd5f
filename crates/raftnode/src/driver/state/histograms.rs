//! The durations among the metrics: syncs of the log, and round trips to the peers.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use oarlock_transport::Transport;
use prometheus::{Histogram, HistogramOpts, HistogramVec};

use super::NodeState;

/// The pause between two rounds of probes. etcd probes every 4 s, and records an average every 30 s.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The pause before the first round, in which the members connect.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// A later answer is not recorded. The last bucket ends at 3.3 s.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Clone)]
pub(crate) struct Histograms {
    pub(crate) syncs: Histogram,
    pub(crate) round_trips: HistogramVec,
    is_probing: Arc<AtomicBool>,
}

impl Histograms {
    fn new(labels: &HashMap<String, String>) -> prometheus::Result<Self> {
        let help = "The time of each write to the log, with its sync.";
        let syncs = options(labels, "etcd_disk_wal_fsync_duration_seconds", help, 0.001, 14)?;

        let help = "The time until a connected peer answers a probe, which is sent every 5 s.";
        let round_trips =
            options(labels, "etcd_network_peer_round_trip_time_seconds", help, 0.0001, 16)?;

        Ok(Self {
            syncs: Histogram::with_opts(syncs)?,
            round_trips: HistogramVec::new(round_trips, &["To"])?,
            is_probing: Arc::default(),
        })
    }
}

/// The options of a histogram with `count` of etcd's buckets: each is twice the one before.
fn options(
    labels: &HashMap<String, String>,
    name: &str,
    help: &str,
    first: f64,
    count: usize,
) -> prometheus::Result<HistogramOpts> {
    let buckets = prometheus::exponential_buckets(first, 2.0, count)?;
    Ok(HistogramOpts::new(name, help).const_labels(labels.clone()).buckets(buckets))
}

impl NodeState {
    /// Returns the histograms, which the first call creates. So a host's thousands of nodes have none unless they are
    /// asked.
    pub(crate) fn record_durations(
        self: &Arc<Self>,
        labels: &HashMap<String, String>,
    ) -> Histograms {
        let create = || Histograms::new(labels).expect("the names and buckets are constants");
        let histograms = self.histograms.get_or_init(create).clone();
        self.start_probing();
        histograms
    }

    /// Starts to measure the round trips, if that is wanted and has not begun. Each tick repeats a failed call (O59).
    pub(crate) fn start_probing(self: &Arc<Self>) {
        let Some(Histograms { round_trips, is_probing, .. }) = self.histograms.get() else {
            return;
        };
        if self.is_hosted() || is_probing.swap(true, Ordering::Relaxed) {
            return;
        }

        let node = Arc::clone(self);
        let seconds = round_trips.clone();
        let thread = thread::Builder::new().name("oarlock-probe".into());
        if thread.spawn(move || node.probe_until_end(&seconds)).is_err() {
            is_probing.store(false, Ordering::Relaxed);
        }
    }

    fn probe_until_end(&self, seconds: &HistogramVec) {
        let Some(transport) = self.transport.share() else { return };
        let mut known = BTreeSet::new();
        self.pause_unless_ended(FIRST_PAUSE);
        while self.read(|published| published.end.is_none()) {
            let peers: BTreeSet<u64> = transport.stats().peers.into_keys().collect();
            for removed in known.difference(&peers) {
                let _ = seconds.remove_label_values(&[format!("{removed:x}")]); // it may have no series
            }

            known = peers;
            probe(&*transport, &known, seconds);
            self.pause_unless_ended(PROBE_INTERVAL);
        }
    }
}

/// Probes the connected peers side by side, so that a silent one delays no other.
fn probe(transport: &dyn Transport, peers: &BTreeSet<u64>, seconds: &HistogramVec) {
    thread::scope(|scope| {
        for &id in peers.iter().filter(|id| transport.active_since(**id).is_some()) {
            let series = seconds.with_label_values(&[format!("{id:x}")]);
            let thread = thread::Builder::new().name("oarlock-probe".into());
            // Without a thread, the peer waits for the next round.
            let _ = thread.spawn_scoped(scope, move || {
                if let Some(took) = transport.round_trip(id, PROBE_TIMEOUT) {
                    series.observe(took.as_secs_f64());
                }
            });
        }
    });
}
