//! The dialling side without a certificate.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::{ClientConfig, RootCertStore};

use super::files::{certificates, read};
use super::rules::AcceptAnyServer;
use super::{TlsError, TlsOptions, suites};

/// rustls's configuration for a client that has no certificate. The server needs one from a CA in the file
/// `trusted_ca`; with `None` it is not checked at all, and may be anybody.
///
/// # Errors
/// The file cannot be used.
pub fn anonymous_dialler(trusted_ca: Option<&Path>) -> Result<Arc<ClientConfig>, TlsError> {
    let provider = Arc::new(suites::provider(&TlsOptions::new("", ""))?);
    let verifier: Arc<dyn ServerCertVerifier> = match trusted_ca {
        None => Arc::new(AcceptAnyServer(provider.signature_verification_algorithms)),
        Some(path) => {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(certificates(path, &read(path)?)?);
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
                .build()
                .map_err(|error| TlsError::Unusable {
                    path: path.into(),
                    reason: error.to_string(),
                })?
        }
    };
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::options(error.to_string()))?
        .dangerous() // the verifier is rustls's own, unless there is no CA
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}
