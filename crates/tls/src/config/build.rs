//! From the contents of the files to rustls's configurations.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::NoServerSessionStorage;
use rustls::{ClientConfig, Error, InconsistentKeys, ServerConfig, SupportedProtocolVersion};

use super::algorithms::{KEYS, with_public_half};
use super::files::{Contents, certificates, private_key};
use super::options::{TlsOptions, TlsVersion, Trust};
use super::own::OwnCertificates;
use super::rules::{AcceptAnyServer, AllowList, Verifier};
use super::trust::TrustStore;
use super::{HandshakeFault, TlsError, Validity, suites};

/// The configurations for new connections.
#[derive(Clone, Debug)]
pub(super) struct TlsConfigs {
    pub(super) acceptor: Arc<ServerConfig>,
    pub(super) dialler: Option<Arc<ClientConfig>>,
    pub(super) own: OwnCertificates,
    /// Computed when they are first asked for.
    pub(super) validities: OnceLock<Vec<Validity>>,
}

/// A certificate with its intermediate ones, its key, and the files that they come from.
struct Identity<'a> {
    certs: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    cert_path: &'a Path,
    key_path: &'a Path,
}

impl Clone for Identity<'_> {
    fn clone(&self) -> Self {
        Self { certs: self.certs.clone(), key: self.key.clone_key(), ..*self }
    }
}

/// Checks the options that do not depend on any file.
pub(super) fn check(options: &TlsOptions) -> Result<(), TlsError> {
    let (oldest, newest) = options.versions;
    if oldest > newest {
        return Err(TlsError::options("the oldest TLS version is newer than the newest one"));
    }
    if !options.allowed_hosts.is_empty() && !options.allowed_names.is_empty() {
        return Err(TlsError::options("allowed hosts and allowed common names exclude each other"));
    }

    let restricts = !options.allowed_hosts.is_empty()
        || !options.allowed_names.is_empty()
        || options.revoked.is_some();
    if restricts && !matches!(options.trust, Trust::Authorities(_)) {
        return Err(TlsError::options(
            "a revocation list, allowed hosts and allowed common names need a file with trusted CAs",
        ));
    }

    suites::provider(options).map(drop)
}

pub(super) fn load(options: &TlsOptions, contents: &Contents) -> Result<TlsConfigs, TlsError> {
    let provider = Arc::new(suites::provider(options)?);
    let accepting =
        identity(&provider, &options.cert, &contents.cert, &options.key, &contents.key)?;
    let verifier = verifier(options, contents, &provider)?;

    let dialling = match (&options.dialler, &contents.dialler) {
        (Some((cert_path, key_path)), Some((cert, key))) => {
            identity(&provider, cert_path, cert, key_path, key)?
        }
        _ => accepting.clone(),
    };
    let server_verifier: Option<Arc<dyn ServerCertVerifier>> = match (&verifier, &options.trust) {
        (Some(verifier), _) => Some(Arc::clone(verifier) as _),
        (None, Trust::Anybody) => {
            Some(Arc::new(AcceptAnyServer(provider.signature_verification_algorithms)))
        }
        (None, _) => None,
    };

    let own = OwnCertificates {
        accepting: (accepting.cert_path.into(), accepting.certs.clone()),
        dialling: (dialling.cert_path.into(), dialling.certs.clone()),
        verifier: verifier.clone(),
    };
    let acceptor = acceptor(options, &provider, accepting, verifier)?;
    let dialler = match server_verifier {
        Some(verifier) => Some(dialler(options, &provider, dialling, verifier)?),
        None => None,
    };
    Ok(TlsConfigs { acceptor, dialler, own, validities: OnceLock::new() })
}

fn identity<'a>(
    provider: &CryptoProvider,
    cert_path: &'a Path,
    cert_pem: &[u8],
    key_path: &'a Path,
    key_pem: &[u8],
) -> Result<Identity<'a>, TlsError> {
    let certs = certificates(cert_path, cert_pem)?;

    let mut key = private_key(key_path, key_pem)?;
    if provider.key_provider.load_private_key(key.clone_key()).is_err() {
        key = with_public_half(key);
    }
    Ok(Identity { certs, key, cert_path, key_path })
}

/// How the other side is checked; `None` for not at all.
fn verifier(
    options: &TlsOptions,
    contents: &Contents,
    provider: &CryptoProvider,
) -> Result<Option<Arc<Verifier>>, TlsError> {
    let (Trust::Authorities(path), Some(bytes)) = (&options.trust, &contents.trusted) else {
        return Ok(None);
    };
    let revoked = options.revoked.as_deref().zip(contents.revoked.as_deref());
    let trusted = TrustStore::load((path, bytes), revoked, options.ignores_ca_limits)?;
    let allowed =
        AllowList { hosts: options.allowed_hosts.clone(), names: options.allowed_names.clone() };
    Ok(Some(Arc::new(Verifier::new(trusted, allowed, provider.signature_verification_algorithms))))
}

/// Sessions are never resumed: the certificate of a resuming peer is not checked again, and may have been revoked
/// meanwhile.
fn acceptor(
    options: &TlsOptions,
    provider: &Arc<CryptoProvider>,
    identity: Identity<'_>,
    verifier: Option<Arc<Verifier>>,
) -> Result<Arc<ServerConfig>, TlsError> {
    let builder = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&versions(options))
        .map_err(|error| TlsError::options(error.to_string()))?;
    let builder = match verifier {
        Some(verifier) => builder.with_client_cert_verifier(verifier),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder
        .with_single_cert(identity.certs, identity.key)
        .map_err(|error| unusable(identity.cert_path, identity.key_path, &error))?;

    config.alpn_protocols.clone_from(&options.protocols);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

fn dialler(
    options: &TlsOptions,
    provider: &Arc<CryptoProvider>,
    identity: Identity<'_>,
    verifier: Arc<dyn ServerCertVerifier>,
) -> Result<Arc<ClientConfig>, TlsError> {
    let mut config = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&versions(options))
        .map_err(|error| TlsError::options(error.to_string()))?
        .dangerous() // rustls's name for any verifier but its own
        .with_custom_certificate_verifier(verifier)
        .with_client_auth_cert(identity.certs, identity.key)
        .map_err(|error| unusable(identity.cert_path, identity.key_path, &error))?;
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

fn versions(options: &TlsOptions) -> Vec<&'static SupportedProtocolVersion> {
    let (oldest, newest) = options.versions;
    [(TlsVersion::Tls13, &rustls::version::TLS13), (TlsVersion::Tls12, &rustls::version::TLS12)]
        .into_iter()
        .filter(|(version, _)| (oldest..=newest).contains(version))
        .map(|(_, version)| version)
        .collect()
}

/// Why a certificate and its key cannot be used together.
fn unusable(cert: &Path, key: &Path, error: &Error) -> TlsError {
    match error {
        Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
            TlsError::Mismatch { cert: cert.into(), key: key.into() }
        }
        Error::InvalidCertificate(_) => TlsError::Unusable {
            path: cert.into(),
            reason: format!("this side cannot use it, because {}", HandshakeFault::from(error)),
        },
        // rustls's errors about keys do not quote them.
        _ => TlsError::Unusable {
            path: key.into(),
            reason: format!(
                "keys must be {KEYS}, and name their curve: make such a key, and a certificate for it"
            ),
        },
    }
}
