//! What a host and its groups hold, and what they have done.

use oarlock_raftnode::hosted::Memory;
use oarlock_raftnode::{NodeEnd, Stats, Vitals, transport};

use crate::Group;

/// The state of a host, and its counters since its start.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct HostStatus {
    /// The groups with a member here.
    pub groups: usize,
    /// Those of them that this host leads.
    pub leading: usize,
    /// Those that run and know no leader.
    pub leaderless: usize,
    /// Those that sleep: they get no ticks, and send no heartbeats.
    pub asleep: usize,
    /// The ids of those whose node has stopped or failed, or did not start.
    pub down: Vec<u64>,
    /// The ids of those that are down here or [miss a voter](GroupStatus::missing), ascending, whether they sleep or
    /// not. While this is empty on all hosts, every voter of every group serves.
    pub short_of_copies: Vec<u64>,
    /// The other hosts that have answered this one's beats within an election timeout.
    pub linked: Vec<u32>,
    /// Removed groups whose data is not destroyed yet.
    pub removals: usize,
    /// The memory that the [budgets](crate::HostBuilder::memory) count.
    pub memory: Memory,
    /// The threads that a state machine or a job has held for so long that a spare one was started.
    pub stuck_threads: usize,
    /// How often a new member was put off: for its parent, or by [`Machines::accept`](crate::Machines::accept).
    pub deferrals: u64,
    /// Passes of all nodes.
    pub passes: u64,
    /// Syncs of the log, each for a round of groups.
    pub syncs: u64,
    /// Messages to other hosts.
    pub rows_sent: u64,
    /// The envelopes that carried them.
    pub bundles_sent: u64,
    /// The log of all groups. It counts one group more, which holds the host's own record.
    pub log: oarlock_grouplog::Stats,
    /// The connections, by host.
    pub transport: transport::Stats,
}

/// The state of a group on this host. [`NodeHandle::status`](crate::NodeHandle::status) has more, and waits for the
/// node.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The group, and its member here.
    pub group: Group,
    /// Term, role, leader, commit index and applied index.
    pub vitals: Vitals,
    /// Whether it gets no ticks, because it has no work.
    pub is_asleep: bool,
    /// The hosts of its voters that are out of service, ascending. Each member knows of hosts that do not answer, and
    /// of voters that it has not met since their host started. The leader also knows of those that have ended, do not
    /// follow it, or are [stuck](crate::NodeHandle::followers_stuck); a new one needs a heartbeat interval or two to
    /// hear of its followers. A voter that the group has removed is not missing.
    pub missing: Vec<u32>,
    /// The node's counters since its start.
    pub stats: Stats,
    /// Its part of the host's [budgets](crate::HostBuilder::memory).
    pub memory: Memory,
    /// The bytes of its entries in the log.
    pub log_bytes: u64,
    /// How the node ended; `None` while it runs.
    pub end: Option<NodeEnd>,
}
