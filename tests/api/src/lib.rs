//! Compiles only while the public API of the latest release holds. Nothing in it runs.
//!
//! `cargo xtask api COMMIT` writes the modules, one for each crate with the inner crates that it re-exports. An error
//! in one of them means that a change breaks programs that were written against the release: mend the change, not the
//! module. See `docs/releasing.md`.
#![forbid(unsafe_code)]
#![allow(
    unused,
    deprecated,
    irrefutable_let_patterns,
    clippy::all,
    reason = "generated, and never run"
)]

/// Gives each check a scope of its own, so that all can have the same name.
macro_rules! hold {
    ($($check:item)*) => {
        $(const _: () = { $check };)*
    };
}

trait Same<T> {}

impl<T> Same<T> for T {}

/// Compiles if the argument has exactly the type `T`. An argument of type `T` could be coerced to it.
fn is<T>(_: impl Same<T>) {}

/// A value of any type.
const fn any<T>() -> T {
    panic!("no check is ever called")
}

#[cfg(feature = "auth")]
#[rustfmt::skip]
mod auth;
#[cfg(feature = "raftnode")]
#[rustfmt::skip]
mod by_hand;
#[cfg(feature = "grouplog")]
#[rustfmt::skip]
mod grouplog;
mod hidden;
#[cfg(feature = "host")]
#[rustfmt::skip]
mod host;
#[cfg(feature = "kv")]
#[rustfmt::skip]
mod kv;
#[cfg(feature = "membership")]
#[rustfmt::skip]
mod membership;
#[cfg(any(feature = "openraft-v0_10", feature = "openraft-v0_9"))]
#[rustfmt::skip]
mod openraft;
#[cfg(feature = "raft-storage")]
#[rustfmt::skip]
mod raft_storage;
#[cfg(feature = "raftnode")]
#[rustfmt::skip]
mod raftnode;
#[cfg(feature = "server")]
#[rustfmt::skip]
mod server;
#[cfg(feature = "service")]
#[rustfmt::skip]
mod service;
#[cfg(feature = "transport")]
#[rustfmt::skip]
mod transport;
#[cfg(feature = "wal")]
#[rustfmt::skip]
mod wal;
