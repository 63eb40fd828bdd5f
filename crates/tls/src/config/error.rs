//! Why certificates cannot be used.

use std::io;
use std::path::PathBuf;

use super::HandshakeFault;

/// Why certificates cannot be used. No variant contains any part of a key.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// The operating system refuses to read a file.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The file that cannot be read.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A file lacks the expected certificate, key or list. Perhaps two files were exchanged.
    #[error("{} holds no {wanted}, but {found}", path.display())]
    Lacks {
        /// The file with other content than expected.
        path: PathBuf,
        /// What was expected.
        wanted: &'static str,
        /// What the file holds.
        found: &'static str,
    },
    /// The content of a file is damaged, or of a kind that is not supported.
    #[error("{}: {reason}", path.display())]
    Unusable {
        /// The file that cannot be used.
        path: PathBuf,
        /// What is damaged or not supported.
        reason: String,
    },
    /// The key does not belong to the certificate.
    #[error("the key in {} does not belong to the certificate in {}", key.display(), cert.display())]
    Mismatch {
        /// The file with the certificate.
        cert: PathBuf,
        /// The file with the key.
        key: PathBuf,
    },
    /// The options exclude each other, or name something unknown.
    #[error("{reason}")]
    Options {
        /// Which options are wrong, and why.
        reason: String,
    },
    /// This side's own certificate fails the checks that it makes of others. For an
    /// [unfit issuer](HandshakeFault::UnfitIssuer), see
    /// [`TlsOptions::ignore_ca_limits`](super::TlsOptions::ignore_ca_limits).
    #[error("{}: this side would be refused, because {fault}", path.display())]
    Refused {
        /// The file with the certificate.
        path: PathBuf,
        /// The cause and the remedy.
        fault: HandshakeFault,
    },
}

crate::debug_as_message!(TlsError);

impl TlsError {
    pub(super) fn options(reason: impl Into<String>) -> Self {
        Self::Options { reason: reason.into() }
    }
}
