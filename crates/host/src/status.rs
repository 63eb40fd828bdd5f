//! The status and the counters of a host and of its groups.

use oarlock_raftnode::hosted::Memory;
use oarlock_raftnode::status::{Stats, Vitals};
use oarlock_raftnode::{NodeEnd, transport};

use crate::Group;

/// The state of a host, and its counters since its start.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct HostStatus {
    /// The number of groups with a member on this host.
    pub groups: usize,
    /// The number of those groups that this host leads.
    pub leading: usize,
    /// The number of groups that run and know no leader.
    pub leaderless: usize,
    /// The number of groups that are quiesced (asleep): they get no ticks, and send no heartbeats.
    pub asleep: usize,
    /// The ids of the groups whose node has stopped or failed, or did not start, in ascending order. This includes
    /// [removed members](crate::Host::removed_members), which can keep their descendants off this host.
    pub down: Vec<u64>,
    /// The ids of the groups that are down here or [miss a voter](GroupStatus::missing), in ascending order, whether or
    /// not they are quiesced. While this list is empty on all hosts, every voter of every group serves.
    pub short_of_copies: Vec<u64>,
    /// The other hosts that have answered this host's heartbeats within an election timeout.
    pub linked: Vec<u32>,
    /// The number of removed groups whose data is not destroyed yet.
    /// [`Host::removed_members`](crate::Host::removed_members) says what they wait for.
    pub removals: usize,
    /// The memory that the [budgets](crate::HostBuilder::memory) count.
    pub memory: Memory,
    /// The number of threads that a state machine or a job has blocked for so long that a spare thread was started.
    pub stuck_threads: usize,
    /// How often a new member was deferred, either to wait for its parent or by
    /// [`Machines::accept`](crate::Machines::accept).
    pub deferrals: u64,
    /// Iterations of the ready loop, summed over all nodes.
    pub passes: u64,
    /// Syncs of the log. Each is a group commit for the batches of many groups.
    pub syncs: u64,
    /// Messages sent to other hosts.
    pub rows_sent: u64,
    /// The bundles, or batches, in which those messages were sent.
    pub bundles_sent: u64,
    /// The statistics of the shared log. They count one extra group, which holds the host's own record.
    pub log: oarlock_grouplog::Stats,
    /// The statistics of the connections, by host.
    pub transport: transport::Stats,
}

/// The state of a group on this host. [`NodeHandle::status`](crate::NodeHandle::status) reports more, but waits for the
/// node.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The group, and its member here.
    pub group: Group,
    /// Term, role, leader, commit index and applied index.
    pub vitals: Vitals,
    /// Whether the member is quiesced: it has no work, and gets no ticks.
    pub is_asleep: bool,
    /// The hosts of the group's voters that are out of service, in ascending order. Each member knows of hosts that do
    /// not answer, and of voters that it has not met since their host started. The leader also knows of voters that
    /// have ended, do not follow it, or are [stuck](crate::raftnode::status::PeerStatus::stuck_ms). A new leader needs
    /// a heartbeat interval or two to hear from its followers. A voter that the group has removed is not missing. A
    /// member that has neither a state nor a leader knows no voters, and reports its own host.
    pub missing: Vec<u32>,
    /// The node's counters since its start.
    pub stats: Stats,
    /// The group's part of the host's [budgets](crate::HostBuilder::memory).
    pub memory: Memory,
    /// The size of the group's entries in the log, in bytes.
    pub log_bytes: u64,
    /// How the node ended; `None` while it runs.
    pub end: Option<NodeEnd>,
}
