//! The checks of items and paths that a release has documented, and that the generator finds hidden in a later one.

#[cfg(feature = "host")]
#[rustfmt::skip]
mod host;
#[cfg(feature = "raftnode")]
#[rustfmt::skip]
mod raftnode;
#[cfg(feature = "service")]
#[rustfmt::skip]
mod service;
