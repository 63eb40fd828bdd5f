//! Why a process refuses another one. Refusals are sent over the network and typed on both sides.

/// Why a connection, a snapshot or a query was refused.
///
/// `ours` always belongs to the side that refuses, and `theirs` to the side that is refused, on both sides.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The two belong to different clusters. Check the URLs or the data directory, unless `ours` is 0: that side has
    /// not joined a cluster yet.
    #[error("{}", wrong_cluster(*.ours, *.theirs))]
    WrongCluster {
        /// The cluster of the side that refuses.
        ours: u64,
        /// The cluster of the side that is refused.
        theirs: u64,
    },
    /// Another member answers at this address. Check the peer's URLs.
    #[error("expected member {expected:x} at this address, found {actual:x}")]
    WrongMember {
        /// The member that the dialling side expected.
        expected: u64,
        /// The member that answered.
        actual: u64,
    },
    /// The refusing side does not know this member. Try again, because it may learn of it later.
    #[error("not a known member")]
    UnknownMember,
    /// This member was removed from the cluster for good, and should stop.
    #[error("removed from the cluster")]
    Removed,
    /// The two have no common protocol version. Upgrade the older one.
    #[error("protocol version {theirs} is not spoken here, {ours} is")]
    Incompatible {
        /// The version of the side that refuses.
        ours: u16,
        /// The version of the side that is refused.
        theirs: u16,
    },
    /// The owner of the other transport refused, for this reason.
    #[error("{reason}")]
    Rejected {
        /// The reason. At most 512 bytes are sent.
        reason: String,
    },
    /// The request breaks the protocol or its limits.
    #[error("protocol violation: {reason}")]
    Protocol {
        /// The rule that it breaks.
        reason: String,
    },
    /// The process has too many connections or requests. Try again later.
    #[error("busy, try again later")]
    Busy,
    /// The refusing side is stopping.
    #[error("stopping")]
    Stopping,
    /// The process does not answer this query, or cannot answer it at the moment.
    #[error("no answer to this question")]
    NoAnswer,
    /// The certificate of the side that is refused belongs to another member. Give it one that is valid for a host in
    /// its own peer URLs.
    #[error("wrong certificate: {reason}")]
    WrongCertificate {
        /// The hosts in the certificate, and those that are needed. At most 512 bytes are sent.
        reason: String,
    },
    /// The side that is refused has neither a verified certificate nor the cluster's secret. A new member learns the
    /// secret when a member dials it, so try again.
    #[error(
        "the refused side lacks the cluster's secret, which it learns when a member dials it: make it reachable at its \
         peer URL, or use TLS with a CA"
    )]
    NoSecret,
}

fn wrong_cluster(ours: u64, theirs: u64) -> String {
    match ours {
        0 => "the dialled member is still starting, and has not joined a cluster yet".to_owned(),
        _ => format!("cluster {ours:x} does not speak with a member of cluster {theirs:x}"),
    }
}

impl Refusal {
    /// Whether the side that refuses has not joined a cluster yet. It logs itself what it waits for.
    pub(crate) const fn is_before_joining(&self) -> bool {
        matches!(self, Self::WrongCluster { ours: 0, .. })
    }

    /// A refusal with the owner's own reason.
    #[must_use]
    pub fn rejected(reason: impl Into<String>) -> Self {
        Self::Rejected { reason: reason.into() }
    }

    /// A short name for metrics.
    #[must_use]
    pub const fn label(&self) -> &'static str {
        match self {
            Self::WrongCluster { .. } => "wrong_cluster",
            Self::WrongMember { .. } => "wrong_member",
            Self::UnknownMember => "unknown_member",
            Self::Removed => "removed",
            Self::Incompatible { .. } => "incompatible",
            Self::WrongCertificate { .. } => "wrong_certificate",
            Self::Rejected { .. } => "rejected",
            Self::Protocol { .. } => "protocol",
            Self::Busy => "busy",
            Self::Stopping => "stopping",
            Self::NoAnswer => "no_answer",
            Self::NoSecret => "no_secret",
        }
    }
}
