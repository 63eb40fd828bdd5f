//! The names and help texts of the metrics. Where a node has the name too, the help and the labels are the node's.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use oarlock_raftnode::prometheus::core::Collector;
use oarlock_raftnode::prometheus::{
    Histogram, HistogramOpts, IntCounterVec, IntGaugeVec, Opts, exponential_buckets,
};
use oarlock_raftnode::transport::{self, PeerStats};

use crate::HostStatus;
use crate::meters::{Counts, NODE_COUNTERS};

const VALID: &str = "the names of metrics and labels, and the buckets, are constants";

/// The labels of every series.
pub(super) type Labels = HashMap<String, String>;

/// The values of a host at one time.
pub(super) struct Reading {
    pub(super) status: HostStatus,
    pub(super) nodes: Nodes,
    pub(super) log_bytes: u64,
    pub(super) has_failed: bool,
    pub(super) syncs: Histogram,
}

/// The values of all nodes together.
#[derive(Default)]
pub(super) struct Nodes {
    pub(super) counts: Counts,
    pub(super) pending: u64,
    /// By host, the most seconds for which a follower there has taken no entries.
    pub(super) stuck: BTreeMap<u32, u64>,
    /// The hosts with a state that is not that of its group's majority; 0 for a group without one.
    pub(super) differing: BTreeSet<u32>,
}

/// With etcd's buckets.
pub(super) fn sync_histogram(labels: &Labels) -> Histogram {
    let help = "The time of each write to the log, with its sync.";
    let options = HistogramOpts::new("etcd_disk_wal_fsync_duration_seconds", help)
        .const_labels(labels.clone())
        .buckets(exponential_buckets(0.001, 2.0, 14).expect(VALID));
    Histogram::with_opts(options).expect(VALID)
}

/// Every metric, also one that has no series now.
pub(super) fn page(reading: &Reading, labels: &Labels) -> Vec<Box<dyn Collector>> {
    let mut page = Page { labels, metrics: vec![Box::new(reading.syncs.clone())] };
    page.host(reading);
    page.nodes(reading);
    page.network(&reading.status.transport);
    page.metrics
}

struct Page<'a> {
    labels: &'a Labels,
    metrics: Vec<Box<dyn Collector>>,
}

impl Page<'_> {
    /// The metrics that only a host has.
    fn host(&mut self, Reading { status, has_failed, .. }: &Reading) {
        for (name, help, value) in [
            ("groups", "Groups with a member here.", status.groups),
            ("groups_leading", "Groups that this host leads.", status.leading),
            ("groups_leaderless", "Groups that run and know no leader.", status.leaderless),
            ("groups_asleep", "Groups that get no ticks.", status.asleep),
            (
                "groups_down",
                "Groups whose member here has ended or did not start.",
                status.down.len(),
            ),
            (
                "groups_short_of_copies",
                "Groups with a voter that is out of service.",
                status.short_of_copies.len(),
            ),
            ("removals", "Removed members whose data is not destroyed yet.", status.removals),
            ("linked_hosts", "Other hosts that answer.", status.linked.len()),
            ("stuck_threads", "Threads that a state machine or a job holds.", status.stuck_threads),
            ("failed", "1 once the host has stopped its groups for a fault.", (*has_failed).into()),
        ] {
            self.gauges(&format!("oarlock_host_{name}"), help, [], [([], value as u64)]);
        }
        for (name, help, value) in [
            ("cache_bytes", "Memory of the caches of entries.", status.memory.cache),
            ("backlog_bytes", "Memory of proposals and entries that wait.", status.memory.backlog),
            (
                "log_live_bytes",
                "Bytes of the entries that are not compacted.",
                status.log.live_bytes,
            ),
        ] {
            self.gauges(&format!("oarlock_host_{name}"), help, [], [([], value)]);
        }
        for (name, help, value) in [
            ("deferrals", "Times that a new member was not accepted.", status.deferrals),
            ("passes", "Passes of all nodes.", status.passes),
            ("rows_sent", "Messages to other hosts.", status.rows_sent),
            ("bundles_sent", "The envelopes that carried them.", status.bundles_sent),
        ] {
            self.counters(&format!("oarlock_host_{name}_total"), help, [], [([], value)]);
        }
    }

    fn nodes(&mut self, Reading { status, nodes, log_bytes, has_failed, .. }: &Reading) {
        for ((name, help, _), value) in NODE_COUNTERS.into_iter().zip(nodes.counts) {
            self.counters(name, help, [], [([], value)]);
        }
        let help = "Syncs of the log: fewer than writes means that writers share them.";
        self.counters("oarlock_log_syncs_total", help, [], [([], status.syncs)]);
        let are_led = status.leaderless == 0 && !has_failed;
        for (name, help, value) in [
            ("etcd_server_has_leader", "Whether or not a leader exists.", are_led.into()),
            (
                "etcd_server_proposals_pending",
                "Proposals that wait for their result.",
                nodes.pending,
            ),
            ("oarlock_log_bytes", "Bytes of the log on disk.", *log_bytes),
        ] {
            self.gauges(name, help, [], [([], value)]);
        }
        let help = "The version of oarlock that runs, as a label.";
        let version = [env!("CARGO_PKG_VERSION").to_owned()];
        self.gauges("oarlock_build_info", help, ["version"], [(version, 1)]);
        self.gauges(
            "oarlock_follower_stuck_seconds",
            "For how long a follower has answered this leader and taken no entries.",
            ["To"],
            nodes.stuck.iter().map(|(host, seconds)| (hex((*host).into()), *seconds)),
        );
        self.gauges(
            "oarlock_state_differs",
            "1 for each member whose state is not that of the majority; member 0 if there is no majority.",
            ["Member"],
            nodes.differing.iter().map(|host| (hex((*host).into()), 1)),
        );
    }

    fn network(&mut self, stats: &transport::Stats) {
        let mut by_peer = |name: &str, help: &str, label: &str, count: fn(&PeerStats) -> u64| {
            let counts = stats.peers.iter().map(|(id, peer)| (hex(*id), count(peer)));
            self.counters(name, help, [label], counts);
        };
        let help = "Bytes sent to peers.";
        by_peer("etcd_network_peer_sent_bytes_total", help, "To", |it| it.sent_bytes);
        let help = "Bytes received from peers.";
        by_peer("etcd_network_peer_received_bytes_total", help, "From", |it| it.received_bytes);
        by_peer("etcd_network_peer_sent_failures_total", "Messages dropped.", "To", |it| {
            it.dropped
        });
        let help = "Times that a peer refused this member; the node's status says why.";
        by_peer("oarlock_network_peer_refused_total", help, "By", |it| {
            it.refused_us.values().sum()
        });
        let help = "Messages that a peer's frames, or ours, cannot hold: give all members the same limits.";
        by_peer("oarlock_network_peer_too_large_total", help, "To", |it| it.too_large);
        let help = "Snapshots that peers accepted.";
        by_peer("etcd_network_snapshot_send_success", help, "To", |it| it.snapshots_sent);
        let help = "Snapshots that did not arrive.";
        by_peer("etcd_network_snapshot_send_failures", help, "To", |it| it.snapshots_failed);
        let help = "Snapshots accepted.";
        by_peer("etcd_network_snapshot_receive_success", help, "From", |it| it.snapshots_received);
        let help = "Snapshots refused, or not completed.";
        by_peer("etcd_network_snapshot_receive_failures", help, "From", |it| it.snapshots_refused);

        for (name, help, label, counts) in [
            ("refused", "Handshakes, snapshots and queries refused.", "reason", &stats.refused),
            ("faults", "Connections ended for what they sent.", "fault", &stats.faults),
        ] {
            let counts = counts.iter().map(|(kind, count)| ([(*kind).to_owned()], *count));
            self.counters(&format!("oarlock_network_{name}_total"), help, [label], counts);
        }
    }

    fn gauges<const N: usize>(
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

    fn counters<const N: usize>(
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

/// A host's id as the value of a label.
fn hex(id: u64) -> [String; 1] {
    [format!("{id:x}")]
}
