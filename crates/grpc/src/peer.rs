//! The client at the other end of a connection.

use std::{net::SocketAddr, sync::Arc};

use crate::budget::ConnectionBudget;

/// The sender of a request. All requests of a connection share one, so a clone allocates nothing.
#[derive(Clone, Debug)]
pub struct Peer(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    address: SocketAddr,
    certificate_name: Option<String>,
    budget: ConnectionBudget,
}

impl Peer {
    pub(crate) fn new(
        address: SocketAddr,
        certificate_name: Option<String>,
        budget: ConnectionBudget,
    ) -> Self {
        Self(Arc::new(Inner { address, certificate_name, budget }))
    }

    /// The same client, for a request whose responses take `factor` times the memory that their handler reserves.
    #[must_use]
    pub fn with_response_factor(&self, factor: usize) -> Self {
        let Inner { address, certificate_name, budget } = &*self.0;
        Self::new(*address, certificate_name.clone(), budget.with_factor(factor))
    }

    /// The remote address of the connection.
    #[inline]
    pub fn address(&self) -> SocketAddr {
        self.0.address
    }

    /// The common name in the client's certificate, if the handshake has verified one.
    #[inline]
    pub fn certificate_name(&self) -> Option<&str> {
        self.0.certificate_name.as_deref()
    }

    /// The memory for responses on this connection.
    #[inline]
    pub fn budget(&self) -> &ConnectionBudget {
        &self.0.budget
    }
}
