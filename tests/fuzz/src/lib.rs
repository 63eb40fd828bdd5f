//! Fuzz targets of our own parsers. Each takes any bytes, and panics if the code under test panics or breaks a promise.
//!
//! `cargo xtask fuzz` feeds them from libFuzzer; `tests/tests/fuzz.rs` includes this file and replays the corpus.

mod input;
mod member;
mod protobuf;

mod certificates;
pub use certificates::certificates;
mod grpc;
pub use grpc::grpc;
mod hosts;
pub use hosts::hosts;
mod json;
pub use json::json;
mod peer;
pub use peer::peer;
mod records;
pub use records::records;
mod service;
pub use service::service;
mod settings;
pub use settings::settings;
mod stored;
pub use stored::stored;
mod frame;
pub use frame::frame;
mod kv;
pub use kv::{kv_backup, kv_entries, kv_image};
mod open;
pub use open::open;
mod operations;
pub use operations::operations;
mod snapshot;
pub use snapshot::snapshot;
