//! The node's side of the transport: messages in and out, and the admission of peers.

pub(super) mod handler;
mod list;
pub(super) mod outbox;
