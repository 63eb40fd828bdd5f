//! Fuzz targets of the log and of the data model. Each takes any bytes, and panics if the code under test panics or
//! breaks a promise.
//!
//! `cargo xtask fuzz` feeds them from libFuzzer; `tests/tests/fuzz.rs` includes this file and replays the corpus.

mod bytes;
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
