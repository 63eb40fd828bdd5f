//! The threads that wait for the log: the writer appends and syncs, the reader fetches old entries.

pub(super) mod ack;
mod descriptors;
pub(super) mod hosted;
pub(super) mod reader;
pub(super) mod writer;
