//! From the contents of the files to rustls's configurations.

use std::path::Path;
use std::sync::Arc;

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
use super::{HandshakeFault, TlsError, suites};

/// The configurations for new connections.
#[derive(Clone, Debug)]
pub(super) struct TlsConfigs {
    pub(super) acceptor: Arc<ServerConfig>,
    pub(super) dialler: Option<Arc<ClientConfig>>,
    pub(super) own: OwnCertificates,
}

type Chain = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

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
    let own = chain(&provider, &options.cert, &contents.cert, &options.key, &contents.key)?;
    let verifier = verifier(options, contents, &provider)?;

    let dialler = match (&options.dialler, &contents.dialler) {
        (Some(paths), Some((cert, key))) => {
            (chain(&provider, &paths.0, cert, &paths.1, key)?, (&*paths.0, &*paths.1))
        }
        _ => ((own.0.clone(), own.1.clone_key()), (&*options.cert, &*options.key)),
    };
    let dialling: Option<Arc<dyn ServerCertVerifier>> = match (&verifier, &options.trust) {
        (Some(verifier), _) => Some(Arc::clone(verifier) as _),
        (None, Trust::Anybody) => {
            Some(Arc::new(AcceptAnyServer(provider.signature_verification_algorithms)))
        }
        (None, _) => None,
    };
    let ((dialler_chain, _), (dialler_path, _)) = &dialler;
    let shown = OwnCertificates {
        accepting: (options.cert.clone(), own.0.clone()),
        dialling: (dialler_path.into(), dialler_chain.clone()),
        verifier: verifier.clone(),
    };
    Ok(TlsConfigs {
        acceptor: acceptor(options, &provider, own, verifier)?,
        dialler: match dialling {
            Some(verifier) => Some(self::dialler(options, &provider, dialler, verifier)?),
            None => None,
        },
        own: shown,
    })
}

fn chain(
    provider: &CryptoProvider,
    cert: &Path,
    certs: &[u8],
    key: &Path,
    secret: &[u8],
) -> Result<Chain, TlsError> {
    let (certs, key) = (certificates(cert, certs)?, private_key(key, secret)?);
    let is_usable = provider.key_provider.load_private_key(key.clone_key()).is_ok();
    Ok((certs, if is_usable { key } else { with_public_half(key) }))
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
    (certs, key): Chain,
    verifier: Option<Arc<Verifier>>,
) -> Result<Arc<ServerConfig>, TlsError> {
    let builder = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&versions(options))
        .map_err(|error| TlsError::options(error.to_string()))?;
    let builder = match verifier {
        Some(verifier) => builder.with_client_cert_verifier(verifier),
        None => builder.with_no_client_auth(),
    };
    let failed = |error| unusable(&options.cert, &options.key, &error);
    let mut config = builder.with_single_cert(certs, key).map_err(failed)?;

    config.alpn_protocols.clone_from(&options.protocols);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

fn dialler(
    options: &TlsOptions,
    provider: &Arc<CryptoProvider>,
    ((certs, key), (cert_path, key_path)): (Chain, (&Path, &Path)),
    verifier: Arc<dyn ServerCertVerifier>,
) -> Result<Arc<ClientConfig>, TlsError> {
    let mut config = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&versions(options))
        .map_err(|error| TlsError::options(error.to_string()))?
        .dangerous() // rustls's name for any verifier but its own
        .with_custom_certificate_verifier(verifier)
        .with_client_auth_cert(certs, key)
        .map_err(|error| unusable(cert_path, key_path, &error))?;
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
