//! Why a configuration is refused.

use oarlock_membership::Levels;

/// Why a configuration cannot work. Change the setting.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// With fewer ticks, a single late heartbeat would start an election. etcd also requires at least five.
    #[error("election_ticks is {ticks}, it must be at least 5")]
    ElectionTicks {
        /// The value of `election_ticks`.
        ticks: u32,
    },
    /// The election timeout is more than a day. Most likely the unit is wrong.
    #[error("election_ticks heartbeat intervals come to more than a day")]
    ElectionTimeout,
    /// Members run only from the floor on, to which a leader raises older data.
    #[error(
        "max_levels is {cap}, and no member runs below level {floor}: raise the cap to at least {floor}, which commit \
         114788d4 reads too"
    )]
    BelowFloor {
        /// The value of `max_levels`.
        cap: Levels,
        /// The lowest cap.
        floor: Levels,
    },
    /// The node could not accept any request, not even for its status.
    #[error("max_waiting_proposals must be greater than 0")]
    NoRequests,
    /// raft-rs would send only single entries, or nothing.
    #[error("max_size_per_msg and max_inflight_msgs must be greater than 0")]
    NoMessages,
    /// A message of `max_size_per_msg` must fit into the limit for uncommitted entries.
    #[error("max_uncommitted_bytes is {uncommitted}, below max_size_per_msg, {message}")]
    Uncommitted {
        /// The value of `max_uncommitted_bytes`.
        uncommitted: u64,
        /// The size of one message.
        message: u64,
    },
    /// One message would fill the window, so each message would have to be answered before the next one is sent.
    #[error("max_inflight_bytes is {inflight}, below max_size_per_msg, {message}")]
    Inflight {
        /// The value of `max_inflight_bytes`.
        inflight: u64,
        /// The size of one message.
        message: u64,
    },
    /// Without check-quorum, raft-rs votes for another candidate even while it hears from its leader, so leases would
    /// not be safe. Turn check-quorum on, or leases off.
    #[error("lease_reads needs check_quorum")]
    LeaseWithoutCheckQuorum,
    /// The election timeout is too short for a lease. Raise `election_ticks`.
    #[error("lease_reads needs more than {slack} election_ticks, there are {ticks}")]
    LeaseWithoutTime {
        /// The value of `election_ticks`.
        ticks: u32,
        /// The number of ticks by which a lease is shorter than an election timeout.
        slack: u32,
    },
    /// A snapshot would be taken after every entry.
    #[error("snapshot_count and snapshot_bytes must be greater than 0")]
    SnapshotCount,
    /// raft could create a message that the transport cannot send. It would be repeated for ever, and no later entry
    /// would be committed. On every member, lower `max_request_bytes` or `max_size_per_msg`, or raise the transport's
    /// frame limit.
    #[error(
        "a message of {message} bytes can be made, the transport sends at most {frame} at once"
    )]
    MessageBeyondFrame {
        /// The size of the largest message.
        message: u64,
        /// The limit of the transport; see [`Transport::max_frame`](oarlock_transport::Transport::max_frame).
        frame: u64,
    },
    /// A request of the allowed size would be too large for the log, and end every member that has to write it. Lower
    /// `max_request_bytes`, or use larger segments.
    #[error(
        "max_request_bytes is {request}, the log takes at most {log} at once: lower it, or use larger segments"
    )]
    RequestBeyondLog {
        /// The value of `max_request_bytes`.
        request: usize,
        /// The limit of the log; see [`LogStore::max_batch`](oarlock_logstore::LogStore::max_batch).
        log: u64,
    },
    /// The setting cannot change while the node runs. Restart the node with the new value.
    #[error(
        "{setting} cannot change while the node runs: derive the new configuration from NodeHandle::config"
    )]
    Fixed {
        /// The name of the setting.
        setting: &'static str,
    },
    /// The log and the transport were checked for the limit with which the node started. Restart the node to raise it.
    #[error("{setting} cannot rise above {start}, its value at the start, while the node runs")]
    AboveStart {
        /// The name of the setting.
        setting: &'static str,
        /// The value at the start.
        start: u64,
    },
}

oarlock_logstore::debug_as_message!(ConfigError);
