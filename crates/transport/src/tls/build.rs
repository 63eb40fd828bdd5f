//! From the contents of the files to rustls's configurations.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, VerifierBuilderError, WebPkiClientVerifier};
use rustls::{
    ClientConfig, Error, InconsistentKeys, RootCertStore, ServerConfig, SupportedProtocolVersion,
};

use super::files::{Contents, certificates, private_key, revocation_lists};
use super::options::{TlsOptions, TlsVersion, Trust};
use super::rules::{AcceptAnyServer, AllowList, ClientVerifier, ServerVerifier};
use super::{Certificate, TlsError, suites};

/// The configurations for new connections.
#[derive(Clone, Debug)]
pub(super) struct Loaded {
    pub(super) acceptor: Arc<ServerConfig>,
    pub(super) dialler: Option<Arc<ClientConfig>>,
    /// This side's certificate.
    pub(super) own: Certificate,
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

pub(super) fn load(options: &TlsOptions, contents: &Contents) -> Result<Loaded, TlsError> {
    let provider = Arc::new(suites::provider(options)?);
    let own = chain(&options.cert, &contents.cert, &options.key, &contents.key)?;
    let certificate = Certificate::new(&own.0[0]);
    let trusted = Trusted::load(options, contents, &provider)?;
    let dialler = match (&options.dialler, &contents.dialler) {
        (Some(paths), Some((cert, key))) => {
            (chain(&paths.0, cert, &paths.1, key)?, (&*paths.0, &*paths.1))
        }
        _ => ((own.0.clone(), own.1.clone_key()), (&*options.cert, &*options.key)),
    };
    Ok(Loaded {
        acceptor: acceptor(options, &provider, own, trusted.accepting)?,
        dialler: match trusted.dialling {
            Some(verifier) => Some(self::dialler(options, &provider, dialler, verifier)?),
            None => None,
        },
        own: certificate,
    })
}

fn chain(cert: &Path, certs: &[u8], key: &Path, secret: &[u8]) -> Result<Chain, TlsError> {
    Ok((certificates(cert, certs)?, private_key(key, secret)?))
}

/// How the other side is checked; `None` for not at all.
struct Trusted {
    accepting: Option<Arc<dyn ClientCertVerifier>>,
    dialling: Option<Arc<dyn ServerCertVerifier>>,
}

impl Trusted {
    fn load(
        options: &TlsOptions,
        contents: &Contents,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, TlsError> {
        let (path, bytes) = match (&options.trust, &contents.trusted) {
            (Trust::Authorities(path), Some(bytes)) => (path, bytes),
            (Trust::Anybody, _) => {
                let anybody = AcceptAnyServer(provider.signature_verification_algorithms);
                return Ok(Self { accepting: None, dialling: Some(Arc::new(anybody)) });
            }
            _ => return Ok(Self { accepting: None, dialling: None }),
        };
        let mut roots = RootCertStore::empty();
        let (_, ignored) = roots.add_parsable_certificates(certificates(path, bytes)?);
        if ignored > 0 {
            log::warn!("{ignored} certificates in {} cannot be read", path.display());
        }
        let roots = Arc::new(roots);
        let lists = match (&options.revoked, &contents.revoked) {
            (Some(path), Some(bytes)) => revocation_lists(path, bytes)?,
            _ => Vec::new(),
        };
        let failed = |error| unverifiable(options, path, &error);
        let (accepting, dialling) = verifiers(&roots, lists, provider).map_err(failed)?;
        let allowed = AllowList {
            hosts: options.allowed_hosts.clone(),
            names: options.allowed_names.clone(),
        };
        Ok(Self {
            accepting: Some(ClientVerifier::restrict(accepting, allowed.clone())),
            dialling: Some(ServerVerifier::restrict(dialling, allowed)),
        })
    }
}

type Verifiers = (Arc<dyn ClientCertVerifier>, Arc<dyn ServerCertVerifier>);

/// As in etcd, a certificate is only refused if a list names it, and not because no list covers its CA, or because a
/// list has expired.
fn verifiers(
    roots: &Arc<RootCertStore>,
    lists: Vec<CertificateRevocationListDer<'static>>,
    provider: &Arc<CryptoProvider>,
) -> Result<Verifiers, VerifierBuilderError> {
    let accepting =
        WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), Arc::clone(provider))
            .with_crls(lists.iter().cloned())
            .allow_unknown_revocation_status()
            .build()?;
    let dialling =
        WebPkiServerVerifier::builder_with_provider(Arc::clone(roots), Arc::clone(provider))
            .with_crls(lists)
            .allow_unknown_revocation_status()
            .build()?;
    Ok((accepting, dialling))
}

fn unverifiable(options: &TlsOptions, trusted: &Path, error: &VerifierBuilderError) -> TlsError {
    let revoked = options.revoked.as_deref().unwrap_or(trusted);
    let (path, reason) = match error {
        VerifierBuilderError::NoRootAnchors => {
            (trusted, "no CA's certificate can be read".to_owned())
        }
        VerifierBuilderError::InvalidCrl(error) => {
            (revoked, format!("the revocation list cannot be used: {error:?}"))
        }
        error => (trusted, error.to_string()),
    };
    TlsError::Unusable { path: path.into(), reason }
}

/// Sessions are never resumed: the certificate of a resuming peer is not checked again, and may have been revoked
/// meanwhile.
fn acceptor(
    options: &TlsOptions,
    provider: &Arc<CryptoProvider>,
    (certs, key): Chain,
    verifier: Option<Arc<dyn ClientCertVerifier>>,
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
        .dangerous() // the verifier is rustls's own, unless `trust_anybody` was asked for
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
        Error::InvalidCertificate(error) => TlsError::Unusable {
            path: cert.into(),
            reason: format!("the certificate cannot be used: {error}"),
        },
        // rustls's errors about keys do not quote them.
        _ => TlsError::Unusable {
            path: key.into(),
            reason:
                "keys must be RSA with 2048 bits or more, ECDSA with P-256 or P-384, or Ed25519"
                    .to_owned(),
        },
    }
}
