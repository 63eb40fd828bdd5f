//! The status of a node.

use std::fmt;

use oarlock_membership::Levels;
use serde::Serialize;

use crate::util::hex::{self, Hex, HexList};
use crate::{Comparison, HeldBack};

/// The role of a node in its current term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// A follower, with or without a known leader.
    #[default]
    Follower,
    /// A candidate that asks whether it could win an election.
    PreCandidate,
    /// A candidate that asks for votes.
    Candidate,
    /// The leader.
    Leader,
}

impl From<raft::StateRole> for Role {
    fn from(role: raft::StateRole) -> Self {
        match role {
            raft::StateRole::Follower => Self::Follower,
            raft::StateRole::PreCandidate => Self::PreCandidate,
            raft::StateRole::Candidate => Self::Candidate,
            raft::StateRole::Leader => Self::Leader,
        }
    }
}

/// Term, role, leader, commit and applied index: the part of the status that is available without asking the node
/// thread.
#[doc(alias = "BasicStatus")]
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Vitals {
    /// The current term.
    pub term: u64,
    /// The role of this node.
    pub role: Role,
    /// The leader that this node knows; 0 if it knows none.
    #[serde(serialize_with = "hex::one")]
    pub leader: u64,
    /// The highest index known to be committed.
    pub commit: u64,
    /// The highest index applied.
    pub applied: u64,
    /// Whether the node is in [quarantine](Quarantine). Its state must not be served then.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_quarantined: bool,
    /// Whether the disk is nearly full, so that the node refuses commands.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_disk_full: bool,
}

/// What a leader knows about a member.
#[derive(Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PeerStatus {
    /// The id of the member; the leader lists itself too.
    #[serde(serialize_with = "hex::one")]
    pub id: u64,
    /// The highest index known to be durable on the member.
    pub matched: u64,
    /// The next index to be sent.
    pub next: u64,
    /// How entries are sent to it.
    pub state: PeerState,
    /// Whether the leader heard from it within the last election timeout.
    pub recently_active: bool,
    /// The number of append messages with entries that were sent and not answered. Limited by
    /// [`Config::max_inflight_msgs`](crate::Config::max_inflight_msgs).
    pub inflight: usize,
    /// The size of these entries, with 64 more bytes for each. Limited by
    /// [`Config::max_inflight_bytes`](crate::Config::max_inflight_bytes).
    pub inflight_bytes: u64,
    /// The index of the snapshot that is being sent; 0 for none.
    pub snapshot: u64,
    /// How many milliseconds the member withholds its vote after a message of this leader, according to its last
    /// answer; see [`Status::promise_ms`]. Also 0 if this leader has no [lease reads](crate::Config::lease_reads)
    /// itself.
    pub promise_ms: u64,
    /// How many milliseconds the member has answered heartbeats without accepting any of the missing entries, if that
    /// is more than five election timeouts; otherwise 0. Without a majority that accepts entries, no write completes.
    /// Either large packets to the member are lost, as with a wrong MTU, or its disk hangs.
    pub stuck_ms: u64,
}

/// The connection to a peer.
#[derive(Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LinkStatus {
    /// The member id of the peer.
    #[serde(serialize_with = "hex::one")]
    pub id: u64,
    /// For how many milliseconds the peer has been connected without interruption; `None` if it is not connected.
    pub connected_ms: Option<u64>,
    /// The last refusal of a connection, by either side, if none was made since. It explains why a member is not
    /// connected.
    pub refused: Option<RefusalStatus>,
    /// The largest frame that the peer reads, in bytes, according to its last hello; 0 if it was never connected.
    /// Larger messages never arrive. The log has a warning if this member may send such messages.
    pub max_frame: u64,
}

impl LinkStatus {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(
        id: u64,
        connected_ms: Option<u64>,
        refused: Option<RefusalStatus>,
        max_frame: u64,
    ) -> Self {
        Self { id, connected_ms, refused, max_frame }
    }
}

/// The levels of the cluster that this member knows: see [`levels`](oarlock_wire::levels).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LevelStatus {
    /// The levels at the last applied entry.
    pub now: Levels,
    /// The levels of the log, whose last entries may not be committed. Higher than `now` during a level upgrade.
    pub in_log: Levels,
    /// The levels that this member says it reads: those of the program, or its [limit](crate::Config::max_levels).
    pub reads: Levels,
    /// The members that keep `now` below `reads`, ascending.
    pub held_back_by: Vec<HeldBack>,
}

/// Why two members are not connected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RefusalStatus {
    /// Whether the peer refused this node, and not this node the peer.
    pub by_peer: bool,
    /// The kind of the refusal: [`Refusal::label`](oarlock_transport::Refusal::label).
    pub kind: &'static str,
    /// The reason, as the refusing side wrote it, with advice if there is any.
    pub reason: String,
    /// How many milliseconds ago this refusal first occurred, with no other refusal or connection since.
    pub since_ms: u64,
    /// How many milliseconds ago this refusal last occurred. It is repeated with every attempt to connect.
    pub last_ms: u64,
}

impl RefusalStatus {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(
        by_peer: bool,
        kind: &'static str,
        reason: String,
        since_ms: u64,
        last_ms: u64,
    ) -> Self {
        Self { by_peer, kind, reason, since_ms, last_ms }
    }
}

/// How a leader sends entries to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerState {
    /// One message at a time, until the end of its log is known.
    Probe,
    /// Continuously, within the limits for data in flight.
    Replicate,
    /// No entries, because it needs a snapshot first.
    Snapshot,
}

/// The state of a node whose log lacks entries that it has acknowledged, because the disk was lost, replaced or rolled
/// back; or whose log has diverged from its leader's.
///
/// Such a node must not vote or append again, because it has lost votes or acknowledged entries. Remove it from the
/// cluster, move its data directory aside, and add it as a new member. Delete the old directory only once the cluster
/// is known to have its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Quarantine {
    /// The last entry that this node acknowledged, as far as a leader remembers it; its commit index if it has
    /// diverged.
    pub commit: u64,
    /// The end of this log.
    pub last_index: u64,
    /// The verdict that a node stores, to refuse later starts. There is one if the leader shares this member's
    /// settled history id. A member without such an id gets one if the leader knows its data directory, unless it
    /// leads or follows another leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verdict: Option<crate::error::DirectoryVerdict>,
}

/// The complete status of a node.
#[derive(Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Status {
    /// The cluster's id.
    #[serde(serialize_with = "hex::one")]
    pub cluster_id: u64,
    /// The member's id.
    #[serde(serialize_with = "hex::one")]
    pub id: u64,
    /// The current term.
    pub term: u64,
    /// The member that got its vote in this term; 0 if none did.
    #[serde(serialize_with = "hex::one")]
    pub vote: u64,
    /// The role of this node.
    pub role: Role,
    /// The leader that this node knows; 0 if it knows none.
    #[serde(serialize_with = "hex::one")]
    pub leader: u64,
    /// The member to which leadership is being transferred; 0 for none.
    #[serde(serialize_with = "hex::one")]
    pub transferee: u64,
    /// The highest index known to be committed.
    pub commit: u64,
    /// The highest index applied.
    pub applied: u64,
    /// The highest index that is durable on this member.
    pub durable: u64,
    /// The first index of the log.
    pub first_index: u64,
    /// The last index of the log.
    pub last_index: u64,
    /// The index of the newest own or installed snapshot; 0 for none.
    pub snapshot_index: u64,
    /// The approximate size of the log in bytes.
    pub log_bytes: u64,
    /// The size of the committed entries in memory that wait to be applied, in bytes. Limited by
    /// [`Config::max_apply_backlog`](crate::Config::max_apply_backlog).
    pub apply_backlog: u64,
    /// The voters, ascending.
    #[serde(serialize_with = "hex::many")]
    pub voters: Vec<u64>,
    /// The voters of the outgoing configuration, ascending. Empty unless a joint change is in progress.
    #[serde(serialize_with = "hex::many")]
    pub voters_outgoing: Vec<u64>,
    /// The learners, ascending.
    #[serde(serialize_with = "hex::many")]
    pub learners: Vec<u64>,
    /// What a leader knows about each member, ascending by id.
    pub peers: Vec<PeerStatus>,
    /// The connection to each known peer, ascending by id.
    pub links: Vec<LinkStatus>,
    /// The levels of the cluster, and the members that block a level upgrade.
    pub levels: LevelStatus,
    /// How many milliseconds this member withholds its vote after a message of its leader
    /// ([`Config::promise`](crate::Config::promise)); 0 without lease reads. As a leader, it has leases only while a
    /// majority of the voters, including itself, promises at least as much: see `promise_ms` of each of the
    /// [`peers`](Self::peers).
    pub promise_ms: u64,
    /// Whether this leader has a lease, and answers lease reads alone.
    pub leased: bool,
    /// Set if the log has lost entries or has diverged, so that this node no longer takes part in the cluster.
    pub quarantined: Option<Quarantine>,
    /// Whether the oldest write, or the read of entries to apply, is older than an election timeout.
    pub disk_stalled: bool,
    /// Whether the transport has delivered a message of a peer that `Handler::admit` had not admitted. The node refuses
    /// such messages.
    pub handshake_skipped: bool,
    /// The last comparison of the members' states.
    pub comparison: Comparison,
    /// The node's counters since its start.
    pub stats: crate::Stats,
    /// The [fault](crate::SnapshotView::fault) that the last snapshot found in the state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_fault: Option<String>,
    /// Whether the disk is nearly full, so that this member refuses commands.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disk_full: bool,
}

/// Implements `Debug` with ids in hexadecimal, as in all other output.
macro_rules! debug {
    ($type:ident { ids $($id:ident)*; lists $($list:ident)*; rest $($rest:ident)* }) => {
        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let mut fields = f.debug_struct(stringify!($type));
                $(fields.field(stringify!($id), &Hex(self.$id));)*
                $(fields.field(stringify!($list), &HexList(&self.$list));)*
                $(fields.field(stringify!($rest), &self.$rest);)*
                fields.finish()
            }
        }
    };
}

debug!(Vitals { ids leader; lists; rest term role commit applied is_quarantined is_disk_full });
debug!(PeerStatus {
    ids id;
    lists;
    rest matched next state recently_active inflight inflight_bytes snapshot promise_ms stuck_ms
});
debug!(LinkStatus { ids id; lists; rest connected_ms refused max_frame });
debug!(HeldBack { ids id; lists; rest reads });
debug!(Status {
    ids cluster_id id vote leader transferee;
    lists voters voters_outgoing learners;
    rest term role commit applied durable first_index last_index snapshot_index log_bytes apply_backlog peers
        links levels promise_ms leased quarantined disk_stalled handshake_skipped comparison stats snapshot_fault
        disk_full
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_hexadecimal_for_people_and_for_programs() {
        let peer = PeerStatus {
            id: 0xab,
            matched: 7,
            next: 8,
            state: PeerState::Replicate,
            recently_active: true,
            inflight: 1,
            inflight_bytes: 70,
            snapshot: 0,
            promise_ms: 0,
            stuck_ms: 0,
        };
        let refused = RefusalStatus {
            by_peer: true,
            kind: "removed",
            reason: "removed from the cluster".into(),
            since_ms: 9,
            last_ms: 2,
        };
        let link =
            LinkStatus { id: 0xab, connected_ms: None, refused: Some(refused), max_frame: 7 };
        let status = Status {
            links: vec![link],
            id: 0x8e9e_05c5_2164_694d,
            leader: 0xab,
            voters: vec![0xab, 0x8e9e_05c5_2164_694d],
            peers: vec![peer],
            ..Status::default()
        };

        let text = format!("{status:?}");
        assert!(text.contains("id: 8e9e05c52164694d, vote: 0, leader: ab,"), "{text}");
        assert!(text.contains("voters: [ab, 8e9e05c52164694d]"), "{text}");

        let json = serde_json::to_value(&status).expect("plain data");
        assert_eq!(json["id"], "8e9e05c52164694d");
        assert_eq!(json["voters"][0], "ab");
        let peer = &json["peers"][0];
        let shown = (&peer["id"], &peer["matched"], &peer["next"], &peer["state"]);
        assert_eq!(
            format!("{shown:?}"),
            r#"(String("ab"), Number(7), Number(8), String("replicate"))"#
        );
        assert_eq!(format!("{} {}", peer["recently_active"], peer["inflight"]), "true 1");
        assert_eq!(json["stats"]["disk_stalls"], 0);

        let link = &json["links"][0];
        assert_eq!((&link["id"], &link["connected_ms"]), (&"ab".into(), &serde_json::Value::Null));
        assert_eq!(link["refused"]["reason"], "removed from the cluster");
    }
}
