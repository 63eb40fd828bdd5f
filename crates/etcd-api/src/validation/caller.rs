//! The sender of a request.

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use axum::http::{Extensions, HeaderMap, HeaderName, HeaderValue, header::AUTHORIZATION};
use oarlock_grpc::{ConnectionBudget, Peer};
use oarlock_kv::auth::Identity;

use super::ConnectionWatches;
use crate::metrics::CallNotes;

// A name that is given as text would be parsed for each request.
static HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");
static TOKEN: HeaderName = HeaderName::from_static("token");

/// A token as a client sent it. `Debug` does not show it.
#[derive(Clone)]
pub(crate) struct Token(HeaderValue);

impl Token {
    /// The token in a request's metadata, under either of etcd's names.
    pub(crate) fn of(headers: &HeaderMap) -> Option<Self> {
        headers.get(&TOKEN).or_else(|| headers.get(AUTHORIZATION)).cloned().map(Self)
    }

    pub(super) fn bytes(&self) -> &[u8] {
        self.0.as_bytes().strip_prefix(b"Bearer ").unwrap_or(self.0.as_bytes())
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

/// The client on whose behalf a request is carried out. The default is a test that calls the API directly.
#[derive(Clone, Debug, Default)]
pub(crate) struct Caller {
    /// Whether the client wants no answer from a member without a leader.
    pub(crate) requires_leader: bool,
    pub(super) token: Option<Token>,
    /// Set by the first validation that finds it, while users are enabled.
    pub(super) identity: OnceLock<Identity>,
    peer: Option<Peer>,
    /// `None` over HTTP/1, which has one stream at a time, and for calls in batches, which make no watches.
    watches: Option<ConnectionWatches>,
    /// Whether the work may outlive the connection.
    is_detached: bool,
    /// For the log of calls. `None` in a batch.
    pub(super) notes: Option<Arc<CallNotes>>,
}

impl Caller {
    /// The caller of a request on the gRPC routes. The batch loop passes a call on with the caller that it had there.
    pub(crate) fn of_request(headers: &HeaderMap, mut extensions: Extensions) -> Self {
        let caller = extensions.remove().unwrap_or_else(|| Self {
            requires_leader: requires_leader(headers),
            token: Token::of(headers),
            peer: extensions.remove(),
            watches: extensions.remove(),
            ..Self::default()
        });
        Self { notes: extensions.remove(), ..caller }
    }

    /// The caller of a call in a batch.
    pub(crate) fn of_peer(peer: Peer, requires_leader: bool, token: Option<Token>) -> Self {
        Self { requires_leader, token, peer: Some(peer), ..Self::default() }
    }

    /// Returns a caller with the server's rights, for the cleanup after this client. The cleanup goes on when the
    /// client's connection is closed or its rights have ended, and so uses neither.
    pub(crate) fn cleanup(&self) -> Self {
        Self { identity: Identity::Server.into(), watches: None, is_detached: true, ..self.clone() }
    }

    /// Who the client is, as a validation has found. Anonymous while users are not enabled.
    pub(crate) fn identity(&self) -> Identity {
        self.identity.get().cloned().unwrap_or_default()
    }

    /// The user that a validation has found.
    pub(crate) fn known_identity(&self) -> Option<&Identity> {
        self.identity.get()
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
