//! Counters, and callbacks for events.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use oarlock_membership::{Cluster, Member};
use serde::Serialize;

use crate::{Difference, NodeEnd, Vitals, log};

const LOG_TARGET: &str = "oarlock_raftnode::observer";

/// Callbacks for events of a node, for metrics and alerts. Every method defaults to doing nothing, unless it says
/// otherwise.
///
/// The node calls them on its own threads (each method says on which), so they should return quickly and must not wait
/// for the node. A panic in one ends the node.
///
/// ```
/// use std::sync::Arc;
/// use std::sync::atomic::{AtomicU64, Ordering};
/// use std::time::Duration;
///
/// use oarlock_raftnode::status::{Observer, Stalled};
///
/// /// Given to [`NodeBuilder::observer`](oarlock_raftnode::NodeBuilder::observer) as an `Arc`.
/// #[derive(Default)]
/// struct Metrics {
///     slowest_sync_us: AtomicU64,
///     stalls: AtomicU64,
/// }
///
/// impl Observer for Metrics {
///     fn log_synced(&self, took: Duration) {
///         self.slowest_sync_us.fetch_max(took.as_micros() as u64, Ordering::Relaxed);
///     }
///     fn stalled(&self, _: Stalled) {
///         self.stalls.fetch_add(1, Ordering::Relaxed);
///     }
/// }
/// ```
///
/// **Threads.** A method that says "in the event loop" is called on the thread that runs the node's loop at that
/// moment, and never on two at once. That is `oarlock-node`, the log's writer, or a reader of the TCP transport. With
/// [`Config::shared_passes`](crate::Config::shared_passes) it may also be a thread of yours.
pub trait Observer: Send + Sync + 'static {
    /// Term, role or leader changed; called before anything else of that Ready is done. In the event loop.
    fn role_changed(&self, vitals: &Vitals) {
        let _ = vitals;
    }

    /// A write and its sync took this long. On whichever thread writes.
    fn log_synced(&self, took: Duration) {
        let _ = took;
    }

    /// The members changed. In the event loop.
    fn members_changed(&self, cluster: &Cluster) {
        let _ = cluster;
    }

    /// A heartbeat to `peer` left later than twice its interval after the last one, by `late`. In the event loop.
    fn heartbeat_late(&self, peer: u64, late: Duration) {
        let _ = (peer, late);
    }

    /// The disk or the apply loop has made no progress for an election timeout. Called once, until there is progress
    /// again. In the event loop, or, if that is blocked in a write, on a separate thread.
    fn stalled(&self, what: Stalled) {
        let _ = what;
    }

    /// Members have different states after the same entries ([`Config::comparison_interval`]). Called on every member
    /// that sees the comparison, and again if another member turns out to differ. On the thread that applies entries.
    ///
    /// [`Config::comparison_interval`]: crate::Config::comparison_interval
    fn states_differ(&self, difference: &Difference) {
        let _ = difference;
    }

    /// The node was started with other peer URLs than the cluster has `listed` for it. The listed ones stay in force.
    /// Called at most once, on the node thread.
    ///
    /// Defaults to a warning that names the calls of `oarlock-raftnode`. Replace it to name the commands of your
    /// service.
    fn peer_urls_differ(&self, listed: &Member, configured: &[String]) {
        let id = listed.id;
        let old = listed.peer_urls.join(",");
        let new = configured.join(",");
        log::warn!(
            target: LOG_TARGET,
            "member {id:x} was started with the peer URL {new}, but the one in force is {old}: change it with \
             NodeHandle::update_member; if most members have moved, first start each with NodeBuilder::moved_members"
        );
    }

    /// The node has ended, its log is closed. On a thread of the node.
    fn ended(&self, end: &NodeEnd) {
        let _ = end;
    }
}

/// The part of a node that has stalled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Stalled {
    /// The oldest write, or the read of entries to apply, is older than an election timeout. A leader transfers
    /// leadership; an only voter refuses proposals.
    Disk,
    /// The state machine has entries to apply, and has taken no step for an election timeout. A leader transfers
    /// leadership if another voter has applied these entries.
    Apply,
}

/// An [`Observer`] that does nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoObserver;

impl Observer for NoObserver {}

/// Declares each counter once. One that is followed by a name and a help text is a metric of nodes and hosts.
macro_rules! stats {
    ($($(#[doc = $doc:expr])+ $name:ident $(=> ($metric:literal, $help:literal))?,)+) => {
        /// The counters of a node since its start.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
        #[non_exhaustive]
        pub struct Stats { $($(#[doc = $doc])+ pub $name: u64,)+ }

        impl Stats {
            /// The name, the help text and the value of each counter that is a metric.
            #[doc(hidden)]
            pub fn metrics(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
                [$($(($metric, $help, self.$name),)?)+].into_iter()
            }

            /// Replaces each counter by what `combine` makes of it and the same counter of `other`.
            #[doc(hidden)]
            pub fn merge(&mut self, other: &Self, combine: impl Fn(u64, u64) -> u64) {
                $(self.$name = combine(self.$name, other.$name);)+
            }
        }

        /// The counters, for use by any thread.
        #[derive(Debug, Default)]
        pub struct Counters { $($(#[doc = $doc])+ pub $name: Count,)+ }

        impl Counters {
            /// Their present values.
            pub fn stats(&self) -> Stats {
                Stats { $($name: self.$name.0.load(Ordering::Relaxed),)+ }
            }
        }
    };
}

stats! {
    /// How often a leader was seen after another one or none (etcd's `leader_changes_seen_total`).
    leader_changes => ("etcd_server_leader_changes_seen_total", "Leader changes seen."),
    /// Proposals of local callers.
    proposals,
    /// Proposals that ended without a result.
    proposals_failed => ("etcd_server_proposals_failed_total", "Proposals that ended without a result."),
    /// Proposals forwarded to the leader.
    forwards => ("oarlock_proposals_forwarded_total", "Proposals sent on to the leader."),
    /// Proposals forwarded by others and appended here.
    forwards_accepted,
    /// Linearizable reads answered.
    reads,
    /// The part of `reads` that a leader answered by its lease.
    reads_by_lease,
    /// Linearizable reads that ended without an answer.
    reads_failed => ("etcd_server_read_indexes_failed_total", "Linearizable reads that failed."),
    /// Retries of read index requests (etcd's `slow_read_indexes_total`).
    read_retries => ("etcd_server_slow_read_indexes_total", "Linearizable reads that had to ask again."),
    /// Entries applied.
    applied => ("oarlock_entries_applied_total", "Entries applied."),
    /// Writes to the log.
    writes => ("oarlock_log_writes_total", "Writes to the log."),
    /// Syncs of the log; far fewer than writes means that group commit works.
    syncs => ("oarlock_log_syncs_total", "Syncs of the log: fewer than writes means that writers share them."),
    /// Heartbeats that left later than twice their interval (etcd's `heartbeat_send_failures_total`).
    heartbeats_late => ("etcd_server_heartbeat_send_failures_total", "Heartbeats that left late."),
    /// Ticks skipped, because a snapshot was being installed or the node thread was late.
    ticks_skipped,
    /// How often sending to a follower was paused, because the limit of data in flight to it was reached:
    /// [`Config::max_inflight_bytes`](crate::Config::max_inflight_bytes) or
    /// [`max_inflight_msgs`](crate::Config::max_inflight_msgs).
    inflight_pauses,
    /// Messages from peers that the validator refused.
    messages_refused => ("oarlock_messages_refused_total", "Raft messages that the validator refused."),
    /// Messages of peers that were dropped because of a limit, and which the peers repeat.
    messages_shed,
    /// Snapshots of this node's own state that were written.
    snapshots_taken => ("oarlock_snapshots_taken_total", "Snapshots of the own state."),
    /// Snapshots of this node's own state that could not be written.
    snapshots_failed => ("oarlock_snapshots_failed_total", "Snapshots of the own state given up."),
    /// Snapshots sent and accepted.
    snapshots_sent,
    /// Snapshots that could not be sent, or were not accepted.
    snapshots_send_failed,
    /// Snapshots received from a leader and installed.
    snapshots_installed => ("oarlock_snapshots_installed_total", "Snapshots received and installed."),
    /// How often the disk was stalled for longer than an election timeout.
    disk_stalls => ("oarlock_disk_stalls_total", "Times that the disk stalled for an election timeout."),
    /// How often the apply loop was stalled for longer than an election timeout.
    apply_stalls,
    /// The part of `snapshots_taken` that were heads without content.
    bare_heads,
    /// Reads of entries that were no longer in memory, for a follower or for the state machine.
    log_reads,
}

/// One counter.
#[derive(Debug, Default)]
pub struct Count(AtomicU64);

impl Count {
    /// Adds `n`.
    #[inline]
    pub fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }
}
