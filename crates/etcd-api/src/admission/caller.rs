//! The sender of a request.

use axum::http::{Extensions, HeaderMap, HeaderName};
use oarlock_grpc::{ConnectionBudget, Peer};

use super::ConnectionWatches;

// A name that is given as text would be parsed for each request.
static HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");

/// The client on whose behalf a request is carried out. The default is a test that calls the API directly.
#[derive(Clone, Debug, Default)]
pub(crate) struct Caller {
    /// Whether the client wants no answer from a member without a leader.
    pub(crate) requires_leader: bool,
    peer: Option<Peer>,
    /// `None` over HTTP/1, which has one stream at a time, and for calls in batches, which make no watches.
    watches: Option<ConnectionWatches>,
    /// Whether the work may outlive the connection.
    is_detached: bool,
}

impl Caller {
    /// The caller of a request on the gRPC routes. The batch loop passes a call on with the caller that it had there.
    pub(crate) fn of_request(headers: &HeaderMap, mut extensions: Extensions) -> Self {
        extensions.remove().unwrap_or_else(|| Self {
            requires_leader: requires_leader(headers),
            peer: extensions.remove(),
            watches: extensions.remove(),
            is_detached: false,
        })
    }

    /// The caller of a call in a batch.
    pub(crate) fn of_peer(peer: Peer, requires_leader: bool) -> Self {
        Self { requires_leader, peer: Some(peer), watches: None, is_detached: false }
    }

    /// The same client, for work that goes on after its connection is closed, and so uses none of its limits.
    pub(crate) fn detached(&self) -> Self {
        Self { watches: None, is_detached: true, ..self.clone() }
    }

    /// The client's address, and the name in its certificate.
    pub(crate) fn peer(&self) -> Option<&Peer> {
        self.peer.as_ref()
    }

    /// The memory for responses on the client's connection.
    pub(crate) fn budget(&self) -> Option<&ConnectionBudget> {
        self.peer().filter(|_| !self.is_detached).map(Peer::budget)
    }

    /// The watches that count against the same limits as the caller's next one.
    pub(crate) fn watches(&self) -> ConnectionWatches {
        self.watches.clone().unwrap_or_default()
    }
}

/// Whether a request with these headers wants no answer from a member without a leader.
pub(crate) fn requires_leader(headers: &HeaderMap) -> bool {
    headers.get(&HAS_LEADER).is_some_and(|value| value == "true")
}
