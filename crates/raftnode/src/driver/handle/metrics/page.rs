//! The names and help texts of the metrics, from plain values. They are part of the table in `docs/operate/metrics.md`.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::time::Duration;

use oarlock_core::{Comparison, LevelStatus, Role, Stats, Vitals};
use oarlock_transport::PeerStats;
use prometheus::core::Collector;
use prometheus::{IntCounterVec, IntGaugeVec, Opts, Registry, TextEncoder};

use crate::driver::state::histograms::Histograms;

const VALID: &str = "the names of metrics and labels are constants";

/// A counter with a series for each peer.
struct PeerCounter {
    name: &'static str,
    help: &'static str,
    /// The label that holds the peer's id.
    label: &'static str,
    count: fn(&PeerStats) -> u64,
}

const PEER_COUNTERS: [PeerCounter; 9] = [
    PeerCounter {
        name: "etcd_network_peer_sent_bytes_total",
        help: "Bytes sent to peers.",
        label: "To",
        count: |peer| peer.sent_bytes,
    },
    PeerCounter {
        name: "etcd_network_peer_received_bytes_total",
        help: "Bytes received from peers.",
        label: "From",
        count: |peer| peer.received_bytes,
    },
    PeerCounter {
        name: "etcd_network_peer_sent_failures_total",
        help: "Messages dropped.",
        label: "To",
        count: |peer| peer.dropped,
    },
    PeerCounter {
        name: "oarlock_network_peer_refused_total",
        help: "Times that a peer refused this member; the node's status says why.",
        label: "By",
        count: |peer| peer.refused_us.values().sum(),
    },
    PeerCounter {
        name: "oarlock_network_peer_too_large_total",
        help: "Messages that a peer's frames, or ours, cannot hold: give all members the same limits.",
        label: "To",
        count: |peer| peer.too_large,
    },
    PeerCounter {
        name: "etcd_network_snapshot_send_success",
        help: "Snapshots that peers accepted.",
        label: "To",
        count: |peer| peer.snapshots_sent,
    },
    PeerCounter {
        name: "etcd_network_snapshot_send_failures",
        help: "Snapshots that did not arrive.",
        label: "To",
        count: |peer| peer.snapshots_failed,
    },
    PeerCounter {
        name: "etcd_network_snapshot_receive_success",
        help: "Snapshots accepted.",
        label: "From",
        count: |peer| peer.snapshots_received,
    },
    PeerCounter {
        name: "etcd_network_snapshot_receive_failures",
        help: "Snapshots refused, or not completed.",
        label: "From",
        count: |peer| peer.snapshots_refused,
    },
];

/// The values of a node at one time.
#[derive(Default)]
pub(super) struct Reading {
    pub(super) vitals: Vitals,
    pub(super) is_learner: bool,
    pub(super) stats: Stats,
    pub(super) pending: u64,
    pub(super) log_bytes: u64,
    /// Followers that accept no entries, and for how long.
    pub(super) stuck: BTreeMap<u64, Duration>,
    pub(super) levels: LevelStatus,
    pub(super) comparison: Comparison,
    pub(super) has_snapshot_fault: bool,
    pub(super) transport: oarlock_transport::Stats,
}

/// The metrics for one request, of a node or of a host.
#[expect(missing_debug_implementations, reason = "a collector has none")]
pub struct Page<'a> {
    /// The labels of every series.
    pub labels: &'a HashMap<String, String>,
    /// The metrics so far.
    pub metrics: Vec<Box<dyn Collector>>,
}

impl<'a> Page<'a> {
    /// Writes the present values of `collector` in Prometheus's text format.
    ///
    /// # Errors
    /// Writing has failed, or a metric is invalid.
    pub fn write(collector: Box<dyn Collector>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A registry sorts the series, and leaves out the metrics that have none, which the encoder refuses.
        let registry = Registry::new();
        registry.register(collector).map_err(|_| fmt::Error)?;

        let text = TextEncoder::new().encode_to_string(&registry.gather());
        f.write_str(&text.map_err(|_| fmt::Error)?)
    }

    /// Every metric, also one that has no series now.
    pub(super) fn of(
        reading: &Reading,
        histograms: &Histograms,
        labels: &'a HashMap<String, String>,
    ) -> Vec<Box<dyn Collector>> {
        let Histograms { syncs, round_trips, .. } = histograms.clone();
        let mut page = Self { labels, metrics: vec![Box::new(syncs), Box::new(round_trips)] };
        page.progress(reading);
        page.events(&reading.stats);
        page.members(reading);
        page.network(&reading.transport);
        page.metrics
    }

    fn progress(&mut self, reading: &Reading) {
        let Reading { vitals, levels, .. } = reading;
        for (name, help, value) in [
            ("has_leader", "Whether or not a leader exists.", (vitals.leader != 0).into()),
            (
                "is_leader",
                "Whether or not this member is a leader.",
                (vitals.role == Role::Leader).into(),
            ),
            ("is_learner", "Whether or not this member is a learner.", reading.is_learner.into()),
            ("proposals_committed_total", "The commit index.", vitals.commit),
            ("proposals_applied_total", "The applied index.", vitals.applied),
            ("proposals_pending", "Proposals that wait for their result.", reading.pending),
        ] {
            self.gauges(&format!("etcd_server_{name}"), help, [], [([], value)]);
        }

        for (name, help, value) in [
            ("oarlock_log_bytes", "Bytes of the log on disk.", reading.log_bytes),
            (
                "oarlock_library_level",
                "The level of the library's entries and snapshots that the cluster has risen to.",
                levels.now.library.into(),
            ),
            (
                "oarlock_machine_level",
                "The level of the state machine's commands and snapshots that the cluster has risen to.",
                levels.now.machine.into(),
            ),
            (
                "oarlock_states_compared_index",
                "The entry at which the members' states were last compared.",
                reading.comparison.index,
            ),
        ] {
            self.gauges(name, help, [], [([], value)]);
        }

        self.build_info();
    }

    /// Adds the version of this crate.
    pub fn build_info(&mut self) {
        let help = "The version of oarlock that runs, as a label.";
        let version = [env!("CARGO_PKG_VERSION").to_owned()];
        self.gauges("oarlock_build_info", help, ["version"], [(version, 1)]);
    }

    /// Adds the counters of a node, or their sums over a host's nodes.
    pub fn events(&mut self, stats: &Stats) {
        for (name, help, value) in stats.metrics() {
            self.counters(name, help, [], [([], value)]);
        }
    }

    /// The metrics that have a series only for members that need attention.
    fn members(&mut self, reading: &Reading) {
        self.gauges(
            "oarlock_follower_stuck_seconds",
            "For how long a follower has answered this leader and taken no entries.",
            ["To"],
            reading.stuck.iter().map(|(id, since)| (hex(*id), since.as_secs())),
        );

        self.gauges(
            "oarlock_levels_held_back",
            "1 for each member that keeps the levels from rising: upgrade or start it, or lift its limit.",
            ["By"],
            reading.levels.held_back_by.iter().map(|member| (hex(member.id), 1)),
        );

        let differing = reading.comparison.difference.iter().flat_map(|difference| {
            if difference.members.is_empty() { &[0][..] } else { &difference.members }
        });
        self.gauges(
            "oarlock_state_differs",
            "1 for each member whose state is not that of the majority; member 0 if there is no majority.",
            ["Member"],
            differing.map(|member| (hex(*member), 1)),
        );

        self.gauges(
            "oarlock_snapshot_fault",
            "1 while the last snapshot has found a fault in the state; the node's status says which.",
            [],
            reading.has_snapshot_fault.then_some(([], 1)),
        );
    }

    /// Adds the metrics of a transport.
    pub fn network(&mut self, stats: &oarlock_transport::Stats) {
        for PeerCounter { name, help, label, count } in PEER_COUNTERS {
            let counts = stats.peers.iter().map(|(id, peer)| (hex(*id), count(peer)));
            self.counters(name, help, [label], counts);
        }

        self.gauges(
            "etcd_network_snapshot_send_inflights_total",
            "Snapshots that are being sent.",
            ["To"],
            stats.peers.iter().map(|(id, peer)| (hex(*id), peer.snapshots_sending)),
        );
        self.gauges(
            "etcd_network_snapshot_receive_inflights_total",
            "Snapshots that are being received.",
            ["From"],
            stats.peers.iter().map(|(id, peer)| (hex(*id), peer.snapshots_receiving)),
        );

        for (name, help, label, counts) in [
            ("refused", "Handshakes, snapshots and queries refused.", "reason", &stats.refused),
            ("faults", "Connections ended for what they sent.", "fault", &stats.faults),
        ] {
            let counts = counts.iter().map(|(kind, count)| ([(*kind).to_owned()], *count));
            self.counters(&format!("oarlock_network_{name}_total"), help, [label], counts);
        }
    }

    /// Adds a gauge with these `labels`, and a value for each of its `series`.
    pub fn gauges<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        labels: [&str; N],
        series: impl IntoIterator<Item = ([String; N], u64)>,
    ) {
        let gauges = IntGaugeVec::new(self.options(name, help), &labels).expect(VALID);
        for (labels, value) in series {
            gauges.with_label_values(&labels).set(value.try_into().unwrap_or(i64::MAX));
        }
        self.metrics.push(Box::new(gauges));
    }

    /// The same for a counter.
    pub fn counters<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        labels: [&str; N],
        series: impl IntoIterator<Item = ([String; N], u64)>,
    ) {
        let counters = IntCounterVec::new(self.options(name, help), &labels).expect(VALID);
        for (labels, value) in series {
            counters.with_label_values(&labels).inc_by(value);
        }
        self.metrics.push(Box::new(counters));
    }

    fn options(&self, name: &str, help: &str) -> Opts {
        Opts::new(name, help).const_labels(self.labels.clone())
    }
}

/// A member's id as the value of a label.
fn hex(id: u64) -> [String; 1] {
    [format!("{id:x}")]
}

#[cfg(test)]
mod tests {
    use oarlock_core::HeldBack;
    use prometheus::TextEncoder;

    use super::*;

    #[test]
    fn members_that_need_attention_are_named_in_hexadecimal() {
        let stuck = BTreeMap::from([(0xab, Duration::from_millis(7100))]);
        let mut reading = Reading { stuck, has_snapshot_fault: true, ..Reading::default() };
        reading.levels.held_back_by.push(HeldBack::new(0xcd, None));
        let mut page = Page { labels: &HashMap::new(), metrics: Vec::new() };
        page.members(&reading);
        let families = page.metrics.iter().flat_map(|it| it.collect());
        let families: Vec<_> = families.filter(|it| !it.get_metric().is_empty()).collect();
        let text = TextEncoder::new().encode_to_string(&families).expect("valid");
        assert!(text.contains("oarlock_snapshot_fault 1\n"), "{text}");
        assert!(text.contains("oarlock_follower_stuck_seconds{To=\"ab\"} 7\n"), "{text}");
        assert!(text.contains("oarlock_levels_held_back{By=\"cd\"} 1\n"), "{text}");
    }
}
