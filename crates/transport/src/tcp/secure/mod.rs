//! TLS on a connection, if this crate is built with it.

use std::io;
use std::net::TcpListener;

use super::listen::Accepts;
use super::url::PeerUrl;
use super::{TcpError, TcpOptions};

#[cfg(feature = "tls")]
mod session;
#[cfg(feature = "tls")]
pub(super) use session::{Secure, Side};

#[cfg(not(feature = "tls"))]
mod absent;
#[cfg(not(feature = "tls"))]
pub(super) use absent::{Secure, Side};

/// Why a connection could not be encrypted.
#[derive(Debug, thiserror::Error)]
pub(super) enum Insecure {
    /// The socket failed, or the other side took too long.
    #[cfg_attr(not(feature = "tls"), expect(dead_code, reason = "only TLS fails in this way"))]
    #[error("{0}")]
    Io(io::Error),
    /// The other side was refused, or refuses this one.
    #[error("{reason}")]
    Refused {
        /// A short name for metrics.
        label: &'static str,
        reason: String,
    },
}

impl Insecure {
    /// Explains the error for the dialler: a process that does not speak TLS mostly closes the connection.
    pub(super) fn of_dialler(self) -> Self {
        match self {
            Self::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => Self::Refused {
                label: "not_tls",
                reason: "it closed the connection during the handshake: check whether it speaks TLS, and its log"
                    .to_owned(),
            },
            error => error,
        }
    }

    /// The reason behind an error that came after the handshake: with TLS 1.3, the side that dials hears only then
    /// whether its certificate was accepted.
    #[cfg(feature = "tls")]
    pub(super) fn of_io(error: &io::Error) -> Option<Self> {
        let fault = crate::tls::HandshakeFault::of_io(error)?;
        Some(Self::Refused { label: fault.label(), reason: fault.to_string() })
    }

    #[cfg(not(feature = "tls"))]
    pub(super) const fn of_io(_: &io::Error) -> Option<Self> {
        None
    }
}

/// The TLS configuration for dialling this URL; `None` for plain text.
pub(super) fn dialling<'a>(
    options: &TcpOptions,
    url: &'a PeerUrl,
) -> Result<Option<Side<'a>>, Insecure> {
    if !url.is_secure() {
        return Ok(None);
    }
    #[cfg(feature = "tls")]
    if let Some(tls) = &options.tls {
        tls.refresh();
        if let Some(config) = tls.dialler() {
            return Ok(Some(Side::Dials(config, url.host())));
        }
    }
    let _ = options;
    let reason = "this side has no certificates, which a URL with https needs".to_owned();
    Err(Insecure::Refused { label: "no_certificates_here", reason })
}

/// The TLS configuration for accepting a connection.
pub(super) fn accepting(options: &TcpOptions) -> Option<Side<'static>> {
    #[cfg(feature = "tls")]
    if let Some(tls) = &options.tls {
        tls.refresh();
        return Some(Side::Accepts(tls.acceptor()));
    }
    let _ = options;
    None
}

pub(super) const fn has_certificates(options: &TcpOptions) -> bool {
    #[cfg(feature = "tls")]
    return options.tls.is_some();
    #[cfg(not(feature = "tls"))]
    {
        let _ = options;
        false
    }
}

/// Checks the options before anything is served.
pub(super) fn check(
    options: &TcpOptions,
    listeners: &[(TcpListener, Accepts)],
    own_urls: &[String],
) -> Result<(), TcpError> {
    let needs = listeners.iter().any(|(_, accepts)| *accepts != Accepts::PlainText);
    if needs && !has_certificates(options) {
        let reason = "a listener for TLS needs certificates: set them in the options";
        return Err(TcpError::Certificates { reason });
    }
    #[cfg(feature = "tls")]
    if let Some(tls) = &options.tls {
        if tls.dialler().is_none() {
            let reason = "members check one another: name the file with the CAs to trust";
            return Err(TcpError::Certificates { reason });
        }
        let urls = own_urls.iter().filter_map(|url| PeerUrl::parse(url).ok());
        let hosts = urls.filter(PeerUrl::is_secure).map(|url| url.host().to_owned()).collect();
        tls.check_own(crate::tls::Role::Member { hosts }).map_err(TcpError::OwnCertificate)?;
    }
    let _ = own_urls;
    Ok(())
}
