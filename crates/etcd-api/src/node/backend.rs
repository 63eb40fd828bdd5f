//! The interface between the API and the node.
//!
//! [`Node`](super::Node) implements it in the server. The API's tests use an implementation without a cluster.

use std::{future::Future, sync::Arc, time::Instant};

use bytes::Bytes;
use oarlock_kv::{Reply, Shared, pb::ResponseHeader};
use oarlock_membership::{Change, Cluster};

use super::ReplyQueue;
use crate::{
    error::Error,
    replica::{LeaseDeadlines, Purger},
};

/// A few values of the node, available without asking its thread.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Vitals {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    pub(crate) term: u64,
    /// The leader's id; 0 if there is none.
    pub(crate) leader: u64,
    pub(crate) committed: u64,
    pub(crate) applied: u64,
    /// Whether the member has lost entries or has diverged, and so serves nothing.
    pub(crate) is_quarantined: bool,
}

impl Vitals {
    /// The header of an answer made at `revision`.
    pub(crate) fn header(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision,
            raft_term: self.term,
        }
    }

    /// Whether this member is the leader.
    pub(crate) fn is_leader(&self) -> bool {
        self.leader != 0 && self.leader == self.member_id
    }
}

/// What the API needs from the node.
pub(crate) trait Backend: Clone + Send + Sync + 'static {
    /// Replicates a command. Resolves when this member has applied it.
    fn propose(&self, command: Bytes) -> impl Future<Output = Result<Reply, Error>> + Send;

    /// Replicates numbered commands. When this member has applied a command, `replies` gets the reply with that number.
    fn propose_many(&self, commands: Vec<(u64, Bytes)>, replies: &Arc<ReplyQueue>);

    /// Replicates a command that has an effect only in `term`: see
    /// [`Lessor::revocation`](oarlock_kv::Lessor::revocation). It is proposed at the call. Waits for the outcome as
    /// long as it takes, so after an error the command has no effect, unless the term is over.
    fn propose_in_term(
        &self,
        term: u64,
        command: Bytes,
    ) -> impl Future<Output = Result<Reply, Error>> + Send;

    /// Makes sure that this member leads, by a round of messages that begins after the call. A sole member needs none
    /// (T3). Resolves with the term, when [`kv`](Self::kv) contains everything that was acknowledged before the call.
    fn confirm_leadership(&self) -> impl Future<Output = Result<u64, Error>> + Send;

    /// Asks the leader, which is another member: see [`leases`](crate::leases).
    fn ask_leader(&self, question: Bytes) -> impl Future<Output = Result<Bytes, Error>> + Send;

    /// Resolves when [`kv`](Self::kv) contains everything that was acknowledged before the call (O24).
    fn read_index(&self) -> impl Future<Output = Result<(), Error>> + Send;

    /// Whether a linearizable read can do without [`read_index`](Self::read_index) now, as on a sole member.
    fn is_state_current(&self) -> bool;

    /// Waits until the state machine has reached `level`. Fails at once if a member does not support that level.
    fn need_machine_level(&self, level: u32) -> impl Future<Output = Result<(), Error>> + Send;

    /// Changes the membership. Resolves with the members after the change (O8).
    fn change_members(
        &self,
        change: Change,
    ) -> impl Future<Output = Result<Arc<Cluster>, Error>> + Send;

    /// Replaces a member's peer URLs.
    fn update_member(
        &self,
        id: u64,
        peer_urls: Vec<String>,
    ) -> impl Future<Output = Result<Arc<Cluster>, Error>> + Send;

    /// Transfers leadership. Resolves when the other member is the leader.
    fn transfer_leader(&self, to: u64) -> impl Future<Output = Result<(), Error>> + Send;

    /// Since when this member has been connected to another one without interruption.
    fn active_since(&self, id: u64) -> Option<Instant>;

    /// The present values.
    fn vitals(&self) -> Vitals;

    /// Whether this member knows a leader. A learner never forgets its leader, so it has to be connected to it.
    fn has_leader(&self) -> impl Future<Output = bool> + Send {
        async { self.vitals().leader != 0 }
    }

    /// Whether this member is the only voter, and its files were deleted. Its state is then final (S11).
    fn is_last_copy(&self) -> bool {
        false
    }

    /// Whether this member cannot follow, and sends its clients to the others.
    fn sheds_clients(&self) -> bool {
        false
    }

    /// Whether this member's disk is nearly full, so that it refuses commands.
    fn is_disk_full(&self) -> impl Future<Output = bool> + Send {
        async { false }
    }

    /// Texts about problems of the node, except a missing leader.
    fn problems(&self) -> impl Future<Output = Vec<String>> + Send;

    /// The applied membership.
    fn cluster(&self) -> Arc<Cluster>;

    /// The applied keys.
    fn kv(&self) -> &Shared;

    /// Frees the memory of compacted keys.
    fn purger(&self) -> &Purger;

    /// The deadlines of leases, while this member leads.
    fn leases(&self) -> &LeaseDeadlines;
}

/// What the endpoints need beyond [`Backend`].
pub(crate) trait Observed: Backend {
    /// All metrics in Prometheus' text format.
    fn metrics(&self) -> impl Future<Output = String> + Send;

    /// Counts an answer of `/health`.
    fn count_health_check(&self, is_healthy: bool);

    /// The complete status of the node as JSON. It has the digests only if `may_see_digests`, which is called after
    /// they were read.
    fn debug_status(
        &self,
        may_see_digests: impl FnOnce() -> bool + Send,
    ) -> impl Future<Output = String> + Send;
}
