//! The limits for requests.

use std::time::Duration;

/// The limits that the API enforces.
#[derive(Clone, Copy, Debug)]
pub struct RequestLimits {
    /// The largest request, in bytes.
    pub max_request_bytes: usize,
    /// The longest list of operations in a transaction.
    pub max_txn_ops: usize,
    /// The size in bytes from which puts are refused, as [`used_bytes`](crate::used_bytes) counts it; `None` for no
    /// limit.
    pub quota_bytes: Option<u64>,
    /// Whether to refuse changes of the membership that would endanger the quorum.
    pub strict_reconfig_check: bool,
    /// Whether members may have `https` URLs, because this one has a certificate for them.
    pub members_use_tls: bool,
    /// The interval of progress notifications for idle watches that ask for them.
    pub watch_progress_interval: Duration,
    /// The shortest lease, in seconds. Requests for a shorter one get this one.
    pub min_lease_ttl_secs: i64,
    /// How long a request may wait for a leader.
    pub request_timeout: Duration,
}

impl RequestLimits {
    /// The largest gRPC message that carries a request, in bytes.
    pub(crate) const fn max_message_bytes(&self) -> usize {
        self.max_request_bytes.saturating_add(MESSAGE_OVERHEAD_BYTES)
    }

    /// The memory for the bodies of all requests, in bytes. It holds several of the largest, also as JSON.
    pub(crate) fn request_budget_bytes(&self) -> usize {
        REQUEST_BUDGET_BYTES.max(self.max_message_bytes().saturating_mul(8))
    }
}

/// Additional bytes for gRPC frames and small fields around the largest request, as in etcd.
const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;

/// The usual memory for the bodies of all requests: twice what the node accepts of unanswered proposals.
const REQUEST_BUDGET_BYTES: usize = 128 << 20;
