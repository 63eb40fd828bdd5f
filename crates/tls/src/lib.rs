#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]
#![cfg_attr(docsrs, feature(doc_cfg))] // docs.rs builds with nightly, and then says which items need a feature

mod accepts;
pub use accepts::Accepts;

#[cfg(feature = "rustls")]
mod config;
#[cfg(feature = "certificates")]
pub use config::{Authority, IssueError, Issued, Request};
#[cfg(feature = "rustls")]
pub use config::{
    Certificate, HandshakeFault, RevocationCheck, Role, Tls, TlsError, TlsOptions, TlsVersion,
    Usage, Validity, anonymous_dialler,
};

#[doc(hidden)]
pub mod chain;

#[doc(hidden)]
pub mod half_open;
