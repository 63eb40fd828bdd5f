//! Builds rustls's configurations from files, and verifies the certificates of the other side.

mod options;
pub use options::{TlsOptions, TlsVersion};

mod error;
pub use error::TlsError;

mod fault;
pub use fault::HandshakeFault;

mod certificate;
pub use certificate::Certificate;

mod reload;
pub use reload::Tls;

mod recheck;
pub use recheck::RevocationCheck;

mod anonymous;
pub use anonymous::anonymous_dialler;

mod own;
pub use own::Role;

mod validity;
pub use validity::{Usage, Validity};

mod algorithms;
mod build;
mod constraints;
mod files;
mod revocation;
mod rules;
mod signed;
mod suites;
mod trust;

#[cfg(feature = "certificates")]
mod authority;
#[cfg(feature = "certificates")]
pub use authority::{Authority, IssueError, Issued, Request};
