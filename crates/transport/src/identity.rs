//! The identities of this member and of its peers.

use std::fmt;

use bytes::Bytes;

use crate::Refusal;

/// The identity of this process, sent in every handshake. It does not change while a transport lives.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Identity {
    /// The member id, never 0.
    pub id: u64,
    /// The id of the cluster. Peers of another cluster are refused with
    /// [`Refusal::WrongCluster`].
    pub cluster: u64,
    /// The number of this run of the member. Opaque to the transport; [`Handler::admit`](crate::Handler::admit) can
    /// check it.
    pub incarnation: u64,
    /// The URLs for peers, so that a member that does not know this one yet can answer. See
    /// [`PeerInfo::MAX_URLS`].
    pub urls: Vec<String>,
    is_tentative: bool,
}

impl Identity {
    /// Member `id` of `cluster`, with incarnation 0 and no URLs.
    #[must_use]
    pub const fn new(id: u64, cluster: u64) -> Self {
        Self { id, cluster, incarnation: 0, urls: Vec::new(), is_tentative: false }
    }

    /// Marks the cluster as one that this process only plans, while it may still join another. The members of other
    /// clusters are then told that it has not joined one yet.
    #[must_use]
    pub const fn tentative(mut self) -> Self {
        self.is_tentative = true;
        self
    }

    /// Sets the number of this run of the member.
    #[must_use]
    pub const fn incarnation(mut self, incarnation: u64) -> Self {
        self.incarnation = incarnation;
        self
    }

    /// Sets the URLs for peers.
    #[must_use]
    pub fn urls(mut self, urls: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.urls = urls.into_iter().map(Into::into).collect();
        self
    }

    /// Checks a process that has dialled this one: `from` of `cluster`, which expects to reach member `to`. Every
    /// transport calls this first, then [`Handler::admit`](crate::Handler::admit).
    ///
    /// # Errors
    /// The dialler belongs to another cluster, expects another member, or has no valid id.
    pub fn check_dialler(&self, cluster: u64, from: u64, to: u64) -> Result<(), Refusal> {
        if cluster != self.cluster {
            let ours = if self.is_tentative { 0 } else { self.cluster };
            return Err(Refusal::WrongCluster { ours, theirs: cluster });
        }
        if to != self.id {
            return Err(Refusal::WrongMember { expected: to, actual: self.id });
        }
        if from == 0 || from == self.id {
            let reason = "the sender's member id is 0, or the receiver's own";
            return Err(Refusal::rejected(reason));
        }
        Ok(())
    }

    /// Checks the process that answered when this one dialled member `to`: `from` of `cluster`. Every transport calls
    /// this first, then [`Handler::admit`](crate::Handler::admit).
    ///
    /// # Errors
    /// The process belongs to another cluster, or is another member.
    pub const fn check_acceptor(&self, cluster: u64, from: u64, to: u64) -> Result<(), Refusal> {
        if cluster != self.cluster {
            return Err(Refusal::WrongCluster { ours: self.cluster, theirs: cluster });
        }
        if from != to {
            return Err(Refusal::WrongMember { expected: to, actual: from });
        }
        Ok(())
    }
}

/// The identity that a peer sent in a handshake. Without TLS it is not proven.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerInfo {
    /// The peer's member id.
    pub id: u64,
    /// The peer's cluster. It equals this member's, unless the peer is [misdirected](crate::Handler::misdirected).
    pub cluster: u64,
    /// The number of this run of the peer.
    pub incarnation: u64,
    /// The URLs of the peer. A handler that does not know the peer yet may pass them to
    /// [`Transport::add_peer`](crate::Transport::add_peer), as etcd does with `AddRemote`: a member that has not yet
    /// applied the change that added its leader must be able to answer it.
    pub urls: Vec<String>,
    /// The peer's [`Handler::hello`](crate::Handler::hello) for this member: at most 4 KiB, opaque to the transport.
    /// It may hold a secret, so do not log it.
    pub hello: Bytes,
    /// The largest envelope that the peer reads, in bytes. Larger ones are dropped.
    /// [`Transport::max_frame`](crate::Transport::max_frame) is the limit of this side.
    pub max_frame: usize,
    /// Whether anybody could have sent this: the peer has dialled, and no CA vouches for it. A node then demands its
    /// cluster's secret. A transport of your own may set this if it sends its hello only to peers that it has dialled,
    /// or that [`Handler::admit`](crate::Handler::admit) has accepted.
    pub is_anonymous: bool,
}

/// Without the hello.
impl fmt::Debug for PeerInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerInfo")
            .field("id", &self.id)
            .field("cluster", &self.cluster)
            .field("incarnation", &self.incarnation)
            .field("urls", &self.urls)
            .field("max_frame", &self.max_frame)
            .field("is_anonymous", &self.is_anonymous)
            .finish_non_exhaustive()
    }
}

impl PeerInfo {
    /// The most [`urls`](Self::urls) that a peer tells over TCP. One with more tells its first ones.
    pub const MAX_URLS: usize = 16;

    /// The peer that has sent this identity and this hello, with no limit for frames. A transport passes it to
    /// [`Handler::admit`](crate::Handler::admit).
    #[must_use]
    pub fn from_identity(identity: &Identity, hello: Bytes) -> Self {
        let Identity { id, cluster, incarnation, urls, .. } = identity.clone();
        Self { incarnation, urls, hello, ..Self::new(id, cluster) }
    }

    /// A peer with incarnation 0, no URLs, an empty hello and no limit for frames. For tests of handlers.
    #[must_use]
    pub const fn new(id: u64, cluster: u64) -> Self {
        Self {
            id,
            cluster,
            incarnation: 0,
            urls: Vec::new(),
            hello: Bytes::new(),
            max_frame: usize::MAX,
            is_anonymous: false,
        }
    }
}

/// A number from the system, which a forked process does not repeat.
pub(crate) fn random_id() -> u64 {
    getrandom::u64().expect("the system has random numbers")
}
