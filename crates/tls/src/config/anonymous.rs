//! The dialling side without a certificate.

use std::path::Path;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;

use super::files::read;
use super::rules::{AcceptAnyServer, AllowList, Verifier};
use super::trust::TrustStore;
use super::{TlsError, TlsOptions, suites};

/// rustls's configuration for a client that has no certificate. The server needs one from a CA in the file
/// `trusted_ca`; with `None` it is not checked at all, and may be anybody.
///
/// # Errors
/// The file cannot be used.
pub fn anonymous_dialler(trusted_ca: Option<&Path>) -> Result<Arc<ClientConfig>, TlsError> {
    let provider = Arc::new(suites::provider(&TlsOptions::new("", ""))?);
    let algorithms = provider.signature_verification_algorithms;
    let verifier: Arc<dyn ServerCertVerifier> = match trusted_ca {
        None => Arc::new(AcceptAnyServer(algorithms)),
        Some(path) => {
            let trusted = TrustStore::load((path, &read(path)?), None, false)?;
            Arc::new(Verifier::new(trusted, AllowList::default(), algorithms))
        }
    };

    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::options(error.to_string()))?
        .dangerous() // rustls's name for any verifier but its own
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}
