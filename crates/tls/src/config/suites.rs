//! The algorithms, and their names in Go.
//!
//! rustls uses ring. The other provider, a large C library, would dominate every build. ring lacks P-521 and
//! post-quantum key exchange. RustCrypto's `p256` and `p384` add ECDSA with SHA-512, and keys without their public
//! half; they never sign.

use rustls::SupportedCipherSuite;
use rustls::crypto::CryptoProvider;

use super::{TlsError, TlsOptions, TlsVersion};

const LOG_TARGET: &str = "oarlock_transport::tls::suites";

/// The suites that Go knows and rustls does not have (`CipherSuites` and `InsecureCipherSuites` in Go's `crypto/tls`):
/// all with CBC or RC4, or without forward secrecy.
const UNSUPPORTED_SUITES: &[&str] = &[
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

/// The algorithms of ring, with the cipher suites that were asked for.
pub(super) fn provider(options: &TlsOptions) -> Result<CryptoProvider, TlsError> {
    // Deprecated since it has no key exchange that resists quantum computers. The other provider is a large C library.
    #[allow(deprecated)]
    let mut provider = rustls::crypto::ring::default_provider();
    if options.suites.is_empty() {
        return Ok(provider);
    }
    let (oldest, newest) = options.versions;
    if oldest == TlsVersion::Tls13 {
        return Err(TlsError::options("the cipher suites of TLS 1.3 cannot be chosen"));
    }

    for name in &options.suites {
        if provider.cipher_suites.iter().any(|suite| has_name(suite, name)) {
            continue;
        }
        if !UNSUPPORTED_SUITES.contains(&name.as_str()) {
            return Err(TlsError::options(format!("unexpected TLS cipher suite {name:?}")));
        }
        log::warn!(
            target: LOG_TARGET,
            "the cipher suite {name} is left out, because it is outdated and not supported"
        );
    }

    provider.cipher_suites.retain(|suite| {
        !is_tls12(suite) || options.suites.iter().any(|name| has_name(suite, name))
    });
    if newest == TlsVersion::Tls12 && !provider.cipher_suites.iter().any(is_tls12) {
        return Err(TlsError::options("none of the cipher suites is supported for TLS 1.2"));
    }
    Ok(provider)
}

fn is_tls12(suite: &SupportedCipherSuite) -> bool {
    suite.tls13().is_none()
}

fn has_name(suite: &SupportedCipherSuite, name: &str) -> bool {
    go_name(suite) == full_name(name)
}

/// The name of a suite in Go, which is IANA's.
fn go_name(suite: &SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().replacen("TLS13_", "TLS_", 1)
}

/// Go also knows two suites by a shorter name.
fn full_name(name: &str) -> String {
    let suffix = if name.ends_with("_CHACHA20_POLY1305") { "_SHA256" } else { "" };
    format!("{name}{suffix}")
}
