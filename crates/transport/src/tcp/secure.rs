//! Chooses and checks the TLS configuration of connections, if this crate is built with TLS.

use std::net::TcpListener;

use super::Accepts;
use super::url::PeerUrl;
use super::wire::{Side, TlsFailure};
use super::{TcpError, TcpOptions};

/// The TLS configuration for dialling this URL; `None` for plain text.
pub(super) fn dialling<'a>(
    options: &TcpOptions,
    url: &'a PeerUrl,
) -> Result<Option<Side<'a>>, TlsFailure> {
    if !url.is_secure() {
        return Ok(None);
    }
    #[cfg(feature = "tls")]
    if let Some(tls) = &options.tls {
        tls.refresh();
        let check = tls.revocation_check();
        if let Some(config) = tls.dialler() {
            return Ok(Some(Side::Dials(check, config, url.host())));
        }
    }
    let _ = options;
    let reason = "this side has no certificates, which a URL with https needs".to_owned();
    Err(TlsFailure::Refused { label: "no_certificates_here", reason })
}

/// The TLS configuration for accepting a connection.
pub(super) fn accepting(options: &TcpOptions) -> Option<Side<'static>> {
    #[cfg(feature = "tls")]
    if let Some(tls) = &options.tls {
        tls.refresh();
        return Some(Side::Accepts(tls.revocation_check(), tls.acceptor()));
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

/// Whether a CA has vouched for each process that completes a handshake for TLS with this one.
pub(super) fn verifies_peers(options: &TcpOptions) -> bool {
    #[cfg(feature = "tls")]
    if let Some(tls) = &options.tls {
        return tls.options().verifies_peers();
    }
    let _ = options;
    false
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
