//! The clock and the sockets of a member that asks its peers, as traits.
//!
//! The queries are `async fn`s, so that a simulator can interleave those of many members in one thread, and kill a
//! member at any of them. No runtime is involved: over TCP, each call blocks and returns a future that is ready.
//!
//! A join takes several queries that depend on each other. As states of the pure plan, they would hide the order of the
//! steps that matters for safety.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use oarlock_transport::{Identity, PeerInfo, QueryError, TcpError};
use oarlock_wire::{Hello, LogSummary};

/// How many peers a member without a node keeps track of.
pub(crate) const MAX_PEERS: usize = 256;

/// How long one member may take to answer a query that needs no majority.
///
/// A query over TLS takes three round trips, and an election timeout that fits the network takes at least five. The
/// upper bound is for programs that switch elections off with a very long timeout.
#[must_use]
pub fn answer_timeout(election_timeout: Duration) -> Duration {
    election_timeout.clamp(Duration::from_secs(2), Duration::from_secs(30))
}

/// The result of a call that takes time.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// A query to one member.
#[derive(Clone, Debug)]
pub struct Query {
    /// The member's URLs, which are tried in turn.
    pub urls: Vec<String>,
    /// The kind of the query.
    pub kind: &'static str,
    /// The query.
    pub payload: Bytes,
    /// How long the attempt at each URL may take.
    pub timeout: Duration,
}

/// Sends queries, and tells the time.
pub trait Network {
    /// The time on a monotonic clock.
    fn now(&self) -> Duration;
    /// The time since 1970, from which the ids of new members are derived.
    fn unix_time(&self) -> Duration;
    /// Lets time pass.
    fn sleep(&self, time: Duration) -> BoxFuture<'_, ()>;
    /// Sends all queries at the same time, and returns their results in the same order.
    fn ask(&self, queries: Vec<Query>) -> BoxFuture<'_, Vec<Result<Bytes, QueryError>>>;

    /// The value of [`now`](Self::now) after `time`.
    fn after(&self, time: Duration) -> Duration {
        self.now().saturating_add(time)
    }
}

/// Answers a query by its kind and its payload; `None` if it has no answer.
pub type Responder = Arc<dyn Fn(&str, &[u8]) -> Option<Bytes> + Send + Sync>;

/// The peer port of a member that has no node yet.
pub trait PeerPort {
    /// Answers queries and refuses all peers, until the listener is dropped.
    ///
    /// # Errors
    /// The port or the certificates cannot be used.
    fn listen(
        &self,
        identity: Identity,
        responder: Responder,
    ) -> Result<Box<dyn Listener>, TcpError>;
}

/// A [`PeerPort`] that is in use.
#[must_use = "dropping it closes the port"]
pub trait Listener {
    /// The members that have dialled so far. Queries do not count.
    fn diallers(&self) -> Diallers;
}

/// The members that have dialled a [`Listener`].
#[derive(Clone, Debug, Default)]
pub struct Diallers {
    /// The URLs of the members that expect the listener's identity, by their ids.
    pub fellows: BTreeMap<u64, Vec<String>>,
    /// The summaries of their logs, from their last hellos.
    pub summaries: BTreeMap<u64, LogSummary>,
    /// The cluster id and the member id that the last dialler of any other identity has expected at this address.
    pub misdirected: Option<(u64, u64)>,
    /// The URLs of that dialler.
    pub misdirected_urls: Vec<String>,
}

impl Diallers {
    /// Takes note of a member that expects the listener's identity.
    pub fn add_fellow(&mut self, peer: &PeerInfo) {
        if self.fellows.len() < MAX_PEERS {
            self.fellows.insert(peer.id, peer.urls.clone());
            self.summaries.extend(
                Hello::decode(peer.hello.clone())
                    .ok()
                    .and_then(|hello| hello.summary)
                    .map(|summary| (peer.id, summary)),
            );
        }
    }

    /// Takes note of a member that expects another `member` at this address.
    pub fn add_misdirected(&mut self, peer: &PeerInfo, member: u64) {
        self.misdirected = Some((peer.cluster, member));
        self.misdirected_urls.clone_from(&peer.urls);
    }

    /// Whether no member of any cluster has dialled.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.fellows.is_empty() && self.misdirected.is_none()
    }
}
