//! The names and help texts of the metrics. A metric that a standalone node also exports has the same help text and
//! labels here.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use oarlock_raftnode::MetricsPage;
use oarlock_raftnode::prometheus::core::Collector;
use oarlock_raftnode::prometheus::{Histogram, HistogramOpts, exponential_buckets};
use oarlock_raftnode::status::Stats;

use crate::HostStatus;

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
    pub(super) counts: Stats,
    pub(super) pending: u64,
    /// The longest time, in seconds, for which a follower has accepted no entries, by the follower's host.
    pub(super) stuck: BTreeMap<u32, u64>,
    /// The hosts whose state differs from their group's majority; 0 stands for a group without a majority.
    pub(super) differing: BTreeSet<u32>,
}

/// The histogram of the log's syncs, with etcd's buckets.
pub(super) fn sync_histogram(labels: &Labels) -> Histogram {
    let help = "The time of each write to the log, with its sync.";
    let options = HistogramOpts::new("etcd_disk_wal_fsync_duration_seconds", help)
        .const_labels(labels.clone())
        .buckets(exponential_buckets(0.001, 2.0, 14).expect(VALID));
    Histogram::with_opts(options).expect(VALID)
}

/// Collects all metrics, including those that have no series now.
pub(super) fn page(reading: &Reading, labels: &Labels) -> Vec<Box<dyn Collector>> {
    let mut page = MetricsPage { labels, metrics: vec![Box::new(reading.syncs.clone())] };
    host(&mut page, reading);
    nodes(&mut page, reading);
    page.network(&reading.status.transport);
    page.metrics
}

/// The metrics that only a host has.
fn host(page: &mut MetricsPage<'_>, Reading { status, has_failed, .. }: &Reading) {
    for (name, help, value) in [
        ("groups", "Groups with a member here.", status.groups),
        ("groups_leading", "Groups that this host leads.", status.leading),
        ("groups_leaderless", "Groups that run and know no leader.", status.leaderless),
        ("groups_asleep", "Groups that get no ticks.", status.asleep),
        ("groups_down", "Groups whose member here has ended or did not start.", status.down.len()),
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
        page.gauges(&format!("oarlock_host_{name}"), help, [], [([], value as u64)]);
    }

    for (name, help, value) in [
        ("cache_bytes", "Memory of the caches of entries.", status.memory.cache),
        ("backlog_bytes", "Memory of proposals and entries that wait.", status.memory.backlog),
        ("log_live_bytes", "Bytes of the entries that are not compacted.", status.log.live_bytes),
    ] {
        page.gauges(&format!("oarlock_host_{name}"), help, [], [([], value)]);
    }

    for (name, help, value) in [
        ("deferrals", "Times that a new member was not accepted.", status.deferrals),
        ("passes", "Passes of all nodes.", status.passes),
        ("rows_sent", "Messages to other hosts.", status.rows_sent),
        ("bundles_sent", "The envelopes that carried them.", status.bundles_sent),
    ] {
        page.counters(&format!("oarlock_host_{name}_total"), help, [], [([], value)]);
    }
}

fn nodes(
    page: &mut MetricsPage<'_>,
    Reading { status, nodes, log_bytes, has_failed, .. }: &Reading,
) {
    let mut counts = nodes.counts;
    counts.syncs = status.syncs; // the groups share them
    page.events(&counts);

    let are_led = status.leaderless == 0 && !has_failed;
    for (name, help, value) in [
        ("etcd_server_has_leader", "Whether or not a leader exists.", are_led.into()),
        ("etcd_server_proposals_pending", "Proposals that wait for their result.", nodes.pending),
        ("oarlock_log_bytes", "Bytes of the log on disk.", *log_bytes),
    ] {
        page.gauges(name, help, [], [([], value)]);
    }

    page.build_info();
    page.gauges(
        "oarlock_follower_stuck_seconds",
        "For how long a follower has answered this leader and taken no entries.",
        ["To"],
        nodes.stuck.iter().map(|(host, seconds)| (hex((*host).into()), *seconds)),
    );
    page.gauges(
            "oarlock_state_differs",
            "1 for each member whose state is not that of the majority; member 0 if there is no majority.",
            ["Member"],
            nodes.differing.iter().map(|host| (hex((*host).into()), 1)),
        );
}

/// A host's id as the value of a label.
fn hex(id: u64) -> [String; 1] {
    [format!("{id:x}")]
}
