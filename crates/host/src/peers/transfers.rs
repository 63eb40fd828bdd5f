//! Requests for a leadership transfer, which a voter sends to its leader (H23).

use super::endpoint::Endpoint;
use super::message::{Body, Transfer};
use super::router::Router;

impl Endpoint {
    /// Asks the `leader` of `term` to hand over to the member `to`. The request may be lost, and has no answer.
    pub(crate) fn request_transfer(&self, leader: u64, term: u64, to: u64) {
        if let Some(session) = self.session_to(leader) {
            self.send_message(leader, session, Body::Transfer(Transfer { term, to }));
        }
    }
}

impl Router {
    /// Keeps the newest request of each group for the next tick.
    pub(super) fn receive_transfer(
        &self,
        endpoint: &Endpoint,
        from: u64,
        session: u64,
        Transfer { term, to }: Transfer,
    ) {
        if endpoint.is_admitted(from, session) {
            self.transfers.lock().insert(endpoint.group, (term, to));
        }
    }
}
