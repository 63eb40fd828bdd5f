//! The counters that the metrics need in addition to the status. Without the feature `metrics`, nothing is recorded.

#[cfg(feature = "metrics")]
pub(crate) use recording::{Counts, Meters, NODE_COUNTERS, add_counts};

#[cfg(not(feature = "metrics"))]
#[derive(Default)]
pub(crate) struct Meters(());

#[cfg(not(feature = "metrics"))]
impl Meters {
    pub(crate) fn retire<R>(&self, _: &oarlock_raftnode::NodeHandle<R>) {}

    pub(crate) fn time_sync<T>(&self, sync: impl FnOnce() -> T) -> T {
        sync()
    }
}

#[cfg(feature = "metrics")]
mod recording {
    use std::sync::OnceLock;

    use oarlock_raftnode::prometheus::Histogram;
    use oarlock_raftnode::{NodeHandle, Stats};
    use parking_lot::Mutex;

    /// A counter's name, its help text, and the function that reads it from a node.
    type Counter = (&'static str, &'static str, fn(&Stats) -> u64);

    /// The counters of a node that are summed over the groups. A registry accepts only one help text for each name.
    pub(crate) const NODE_COUNTERS: [Counter; 13] = [
        ("etcd_server_leader_changes_seen_total", "Leader changes seen.", |stats| {
            stats.leader_changes
        }),
        ("etcd_server_proposals_failed_total", "Proposals that ended without a result.", |stats| {
            stats.proposals_failed
        }),
        ("etcd_server_heartbeat_send_failures_total", "Heartbeats that left late.", |stats| {
            stats.heartbeats_late
        }),
        (
            "etcd_server_slow_read_indexes_total",
            "Linearizable reads that had to ask again.",
            |stats| stats.read_retries,
        ),
        ("etcd_server_read_indexes_failed_total", "Linearizable reads that failed.", |stats| {
            stats.reads_failed
        }),
        ("oarlock_proposals_forwarded_total", "Proposals sent on to the leader.", |stats| {
            stats.forwards
        }),
        ("oarlock_entries_applied_total", "Entries applied.", |stats| stats.applied),
        ("oarlock_log_writes_total", "Writes to the log.", |stats| stats.writes),
        (
            "oarlock_disk_stalls_total",
            "Times that the disk stalled for an election timeout.",
            |stats| stats.disk_stalls,
        ),
        ("oarlock_snapshots_taken_total", "Snapshots of the own state.", |stats| {
            stats.snapshots_taken
        }),
        ("oarlock_snapshots_failed_total", "Snapshots of the own state given up.", |stats| {
            stats.snapshots_failed
        }),
        ("oarlock_snapshots_installed_total", "Snapshots received and installed.", |stats| {
            stats.snapshots_installed
        }),
        ("oarlock_messages_refused_total", "Raft messages that the validator refused.", |stats| {
            stats.messages_refused
        }),
    ];

    pub(crate) type Counts = [u64; NODE_COUNTERS.len()];

    pub(crate) fn add_counts(sums: &mut Counts, stats: &Stats) {
        for (sum, (.., count)) in sums.iter_mut().zip(NODE_COUNTERS) {
            *sum += count(stats);
        }
    }

    #[derive(Default)]
    pub(crate) struct Meters {
        /// The summed counters of the nodes that were removed or restarted.
        pub(crate) retired: Mutex<Counts>,
        /// The highest sums that were reported.
        pub(crate) reported: Mutex<Counts>,
        /// The durations of the log's syncs. Set when the metrics are first requested.
        pub(crate) syncs: OnceLock<Histogram>,
    }

    impl Meters {
        /// Keeps the counts of a node that has left the table.
        pub(crate) fn retire<R: Send + 'static>(&self, node: &NodeHandle<R>) {
            add_counts(&mut self.retired.lock(), &node.stats());
        }

        pub(crate) fn time_sync<T>(&self, sync: impl FnOnce() -> T) -> T {
            let _timer = self.syncs.get().map(Histogram::start_timer);
            sync()
        }
    }
}
