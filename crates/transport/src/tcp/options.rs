//! Limits and deadlines of a [`TcpTransport`](super::TcpTransport).

use std::num::NonZeroU64;
use std::time::Duration;

use crate::LONGEST;
use crate::codec::FrameLimits;

/// Limits and deadlines. The defaults suit a cluster in one region.
#[derive(Clone, Debug)]
pub struct TcpOptions {
    pub(super) dial_timeout: Duration,
    pub(super) handshake_timeout: Duration,
    pub(super) idle_timeout: Duration,
    pub(super) write_timeout: Duration,
    pub(super) snapshot_timeout: Duration,
    pub(super) snapshot_grace: Duration,
    pub(super) concurrent_snapshots: bool,
    pub(super) snapshot_bandwidth: Option<NonZeroU64>,
    pub(super) backoff: (Duration, Duration),
    pub(super) max_frame: usize,
    max_member_frame: usize,
    pub(super) max_payloads: usize,
    pub(super) queue_envelopes: usize,
    pub(super) queue_bytes: usize,
    pub(super) max_half_open: usize,
    pub(super) max_admitted: usize,
    pub(super) max_queries: usize,
    #[cfg(feature = "tls")]
    pub(super) tls: Option<crate::tls::Tls>,
}

impl Default for TcpOptions {
    fn default() -> Self {
        Self {
            dial_timeout: Duration::from_secs(1),
            handshake_timeout: Duration::from_secs(5),
            idle_timeout: Duration::from_secs(5),
            write_timeout: Duration::from_secs(5),
            snapshot_timeout: Duration::from_mins(2),
            snapshot_grace: Duration::from_secs(10),
            concurrent_snapshots: false,
            snapshot_bandwidth: None,
            backoff: (Duration::from_millis(100), Duration::from_secs(1)),
            max_frame: 16 << 20,
            max_member_frame: 0,
            max_payloads: 1 << 16,
            queue_envelopes: 4096,
            queue_bytes: 64 << 20,
            max_half_open: 64,
            max_admitted: 1024,
            max_queries: 16,
            #[cfg(feature = "tls")]
            tls: None,
        }
    }
}

impl TcpOptions {
    /// The defaults, which each setter names.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// How long connecting to one address may take. Defaults to 1 s, which is also the maximum, because `stop` waits
    /// for it.
    #[must_use]
    pub fn dial_timeout(mut self, timeout: Duration) -> Self {
        self.dial_timeout = timeout.clamp(Duration::from_millis(1), Duration::from_secs(1));
        self
    }

    /// How long a handshake may take, on either side. Defaults to 5 s: enough for a slow link, and short enough to
    /// limit half-open connections.
    #[must_use]
    pub fn handshake_timeout(mut self, timeout: Duration) -> Self {
        self.handshake_timeout = timeout.clamp(Duration::from_millis(1), LONGEST);
        self
    }

    /// The time without a keepalive after which either side closes a connection. Defaults to 5 s, as etcd's
    /// `ConnReadTimeout`. Keepalives are sent three times as often.
    #[must_use]
    pub fn idle_timeout(mut self, timeout: Duration) -> Self {
        self.idle_timeout = timeout.clamp(Duration::from_millis(10), LONGEST);
        self
    }

    /// The time without any progress after which a write fails and its connection is closed. Defaults to 5 s, as etcd's
    /// `ConnWriteTimeout`.
    #[must_use]
    pub fn write_timeout(mut self, timeout: Duration) -> Self {
        self.write_timeout = timeout.clamp(Duration::from_millis(1), LONGEST);
        self
    }

    /// How long the receiver of a snapshot may take to store and accept it after its last byte, and how long the
    /// content may pause because the disk of either side is slow. Defaults to 120 s, for large files on slow disks. A
    /// dead peer is noticed earlier, because its keepalives stop: after [`idle_timeout`] and
    /// [`snapshot_grace`](Self::snapshot_grace).
    ///
    /// [`idle_timeout`]: Self::idle_timeout
    #[must_use]
    pub fn snapshot_timeout(mut self, timeout: Duration) -> Self {
        self.snapshot_timeout = timeout.clamp(Duration::from_millis(10), LONGEST);
        self
    }

    /// How long the sender of a snapshot dials again after its connection broke, to continue where it stopped. The
    /// receiver waits one [`idle_timeout`](Self::idle_timeout) longer, because the sender may notice the break later.
    ///
    /// Defaults to 10 s, and is at most an hour. A longer time bridges longer outages, but delays the report of a
    /// receiver whose machine has died. A closed port or a restarted receiver is reported at the first attempt. With
    /// zero, a snapshot fails when its connection breaks. An outage counts as time without progress, so keep
    /// [`snapshot_timeout`](Self::snapshot_timeout) well above this.
    #[must_use]
    pub fn snapshot_grace(mut self, time: Duration) -> Self {
        self.snapshot_grace = time.min(Duration::from_hours(1));
        self
    }

    /// Whether the handler receives the snapshots of different peers side by side, as that of many groups does. Each of
    /// them can then be resumed. Defaults to `false`: a new snapshot ends the [wait](Self::snapshot_grace) for any
    /// other.
    #[must_use]
    pub const fn concurrent_snapshots(mut self, on: bool) -> Self {
        self.concurrent_snapshots = on;
        self
    }

    /// The bandwidth of all snapshots that this member sends, together. Defaults to `None`, which is no limit.
    /// [`Transport::set_snapshot_bandwidth`](crate::Transport::set_snapshot_bandwidth) changes it later.
    #[must_use]
    pub const fn snapshot_bandwidth(mut self, bytes_per_second: Option<NonZeroU64>) -> Self {
        self.snapshot_bandwidth = bytes_per_second;
        self
    }

    /// The first and the longest pause between attempts to connect. Pauses double in between. Defaults to 100 ms, as
    /// etcd's dial limiter, and 1 s, so that a returning peer is found within about an election timeout.
    #[must_use]
    pub fn backoff(mut self, first: Duration, longest: Duration) -> Self {
        let first = first.clamp(Duration::from_millis(1), LONGEST);
        self.backoff = (first, longest.clamp(first, LONGEST));
        self
    }

    /// The largest frame that is sent or received, in bytes. A peer may set a lower limit for itself. Defaults to 16
    /// MiB, because Raft's messages have at most 1 MiB plus one entry. At least 64 KiB, at most 1 GiB.
    #[must_use]
    pub fn max_frame(mut self, bytes: usize) -> Self {
        self.max_frame = bytes.clamp(64 << 10, 1 << 30);
        self
    }

    /// A higher limit than [`max_frame`](Self::max_frame), for the frames that are sent, and for those of peers that
    /// the handler [knows as members](crate::Handler::is_member). By default there is none. At most 1 GiB.
    ///
    /// It raises no bound on memory. While such a frame arrives, it counts as one
    /// [admitted connection](Self::max_admitted) for each `max_frame` bytes. It is sent only if it fits the
    /// [queue](Self::queue).
    #[must_use]
    pub fn max_member_frame(mut self, bytes: usize) -> Self {
        self.max_member_frame = bytes.min(1 << 30);
        self
    }

    /// The largest number of payloads in a frame. Defaults to 65,536. The limit is needed because even empty payloads
    /// take memory in the receiver.
    #[must_use]
    pub fn max_payloads(mut self, count: usize) -> Self {
        self.max_payloads = count.clamp(1, 1 << 20);
        self
    }

    /// How many envelopes and bytes may be queued for one lane of one peer. Defaults to 4096 envelopes, as etcd's
    /// stream buffer, and 64 MiB. The limit for bytes is never lower than [`max_frame`](Self::max_frame).
    #[must_use]
    pub fn queue(mut self, envelopes: usize, bytes: usize) -> Self {
        self.queue_envelopes = envelopes.max(1);
        self.queue_bytes = bytes;
        self
    }

    /// How many accepted connections may be in their handshake. Defaults to 64. One address has at most half of them.
    /// When all are taken, a new connection replaces an idle one of the address that has the most; if none is idle, the
    /// new one is refused as [`Busy`](crate::Refusal::Busy).
    #[must_use]
    pub fn max_half_open(mut self, count: usize) -> Self {
        self.max_half_open = count.max(1);
        self
    }

    /// How many connections from admitted peers may be open. Each member that sends to this one needs two, and one more
    /// for a snapshot. Defaults to 1024. The limit is needed because ids are not proven without TLS. More are refused
    /// as [`Busy`](crate::Refusal::Busy). The same limit holds for the handlers of snapshots that run at once.
    #[must_use]
    pub fn max_admitted(mut self, count: usize) -> Self {
        self.max_admitted = count.max(1);
        self
    }

    /// How many queries may be answered at once. Defaults to 16. More are refused as [`Busy`](crate::Refusal::Busy).
    #[must_use]
    pub fn max_queries(mut self, count: usize) -> Self {
        self.max_queries = count.max(1);
        self
    }

    /// The certificates for peers with `https` URLs, and for accepting connections from them. They must say whom to
    /// trust, by [`trusted_ca`](crate::tls::TlsOptions::trusted_ca) or
    /// [`trust_anybody`](crate::tls::TlsOptions::trust_anybody).
    ///
    /// A peer that connects must have a certificate for a host in the URLs with which it was added. One that was not
    /// added yet must have one for the URLs that it names itself.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn tls(mut self, tls: crate::tls::Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// The certificates that [`tls`](Self::tls) has set.
    #[cfg(feature = "tls")]
    #[must_use]
    pub const fn certificates(&self) -> Option<&crate::tls::Tls> {
        self.tls.as_ref()
    }

    /// The limits of the frames between members.
    pub(super) fn limits(&self) -> FrameLimits {
        FrameLimits { body: self.max_frame.max(self.max_member_frame), payloads: self.max_payloads }
    }

    /// How often a keepalive is sent.
    pub(super) fn keepalive(&self) -> Duration {
        self.idle_timeout / 3
    }
}
