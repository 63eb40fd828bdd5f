//! Reads the files with certificates and keys, and describes a file that holds something else.

use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Read;
use std::path::Path;

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use super::TlsError;
use super::options::{TlsOptions, Trust};

/// The largest file that is read. The revocation lists of large public CAs have about 10 MiB.
const MAX_FILE: u64 = 32 << 20;

/// The contents of the files in [`TlsOptions`].
#[derive(Hash)]
pub(super) struct Contents {
    pub(super) cert: Vec<u8>,
    pub(super) key: Vec<u8>,
    pub(super) dialler: Option<(Vec<u8>, Vec<u8>)>,
    pub(super) trusted: Option<Vec<u8>>,
    pub(super) revoked: Option<Vec<u8>>,
}

impl Contents {
    pub(super) fn read(options: &TlsOptions) -> Result<Self, TlsError> {
        let dialler = match &options.dialler {
            Some((cert, key)) => Some((read(cert)?, read(key)?)),
            None => None,
        };
        let trusted = match &options.trust {
            Trust::Authorities(file) => Some(read(file)?),
            Trust::AcceptOnly | Trust::Anybody => None,
        };
        let revoked = options.revoked.as_deref().map(read).transpose()?;
        Ok(Self { cert: read(&options.cert)?, key: read(&options.key)?, dialler, trusted, revoked })
    }

    /// A hash that differs after a change. No part of a key is kept for the comparison.
    pub(super) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let failed = |source| TlsError::Read { path: path.into(), source };

    // A pipe could block for ever, and could not be read again.
    if !std::fs::metadata(path).map_err(failed)?.is_file() {
        return Err(unusable(path, "this is not a regular file"));
    }

    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_FILE + 1).read_to_end(&mut bytes))
        .map_err(failed)?;
    if bytes.len() as u64 > MAX_FILE {
        return Err(unusable(path, "this file is larger than 32 MiB"));
    }

    // Some editors begin a file with a UTF-8 byte order mark.
    Ok(bytes.strip_prefix(b"\xef\xbb\xbf").map(<[u8]>::to_vec).unwrap_or(bytes))
}

/// All certificates in a file, in its order. At least one.
pub(super) fn certificates(
    path: &Path,
    bytes: &[u8],
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(bytes).collect();
    match all {
        Ok(all) if all.is_empty() => Err(lacks(path, "certificate", bytes)),
        Ok(all) => Ok(all),
        Err(error) => Err(damaged(path, "certificate", &error)),
    }
}

pub(super) fn private_key(path: &Path, bytes: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    if contains(bytes, b"ENCRYPTED") {
        let reason = "the key is protected by a password, which nobody can enter here: remove it (openssl pkey \
                      -in FILE -out NEW), and let only this user read the new file";
        return Err(unusable(path, reason));
    }
    PrivateKeyDer::from_pem_slice(bytes).map_err(|error| match error {
        pem::Error::NoItemsFound => lacks(path, "private key", bytes),
        error => damaged(path, "private key", &error),
    })
}

/// The revocation lists in a file: PEM, as etcd 3.4 and 3.5 read them, or DER, as 3.6 does.
pub(super) fn revocation_lists(
    path: &Path,
    bytes: &[u8],
) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
    if is_der(bytes) {
        return Ok(vec![bytes.to_vec().into()]);
    }
    let all: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(bytes).collect();
    match all {
        Ok(all) if all.is_empty() => Err(lacks(path, "revocation list", bytes)),
        Ok(all) => Ok(all),
        Err(error) => Err(damaged(path, "revocation list", &error)),
    }
}

fn unusable(path: &Path, reason: impl Into<String>) -> TlsError {
    TlsError::Unusable { path: path.into(), reason: reason.into() }
}

fn lacks(path: &Path, wanted: &'static str, bytes: &[u8]) -> TlsError {
    TlsError::Lacks { path: path.into(), wanted, found: content(bytes) }
}

/// Describes a PEM error without the parser's own message, which may quote a key.
fn damaged(path: &Path, what: &str, error: &pem::Error) -> TlsError {
    let reason = match error {
        pem::Error::MissingSectionEnd { .. } => "ends before its END line",
        pem::Error::Base64Decode(_) => "has characters that are not base64",
        _ => "is damaged",
    };
    unusable(path, format!("the {what} {reason}"))
}

/// Describes the content of a file for an error message.
fn content(bytes: &[u8]) -> &'static str {
    const SECTIONS: [(&[u8], &str); 7] = [
        (b"PRIVATE KEY-----", "a private key"),
        (b"-----BEGIN CERTIFICATE REQUEST", "a request for a certificate, which a CA has to sign"),
        (
            b"-----BEGIN NEW CERTIFICATE REQUEST",
            "a request for a certificate, which a CA has to sign",
        ),
        (b"-----BEGIN CERTIFICATE", "a certificate"),
        (b"-----BEGIN X509 CRL", "a revocation list"),
        (b"-----BEGIN PUBLIC KEY", "a public key"),
        (b"-----BEGIN OPENSSH", "a key for SSH"),
    ];

    if bytes.iter().all(u8::is_ascii_whitespace) {
        return "nothing";
    }
    if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") {
        return "text in UTF-16: save it as UTF-8";
    }
    if is_der(bytes) {
        return "binary data (DER or PKCS #12): convert it to PEM with openssl";
    }

    match SECTIONS.iter().find(|(mark, _)| contains(bytes, mark)) {
        Some((_, name)) => name,
        None => "other text: PEM is expected, with a line that begins with -----BEGIN",
    }
}

/// DER begins with a sequence that has a length of several bytes.
fn is_der(bytes: &[u8]) -> bool {
    matches!(bytes, [0x30, 0x81..=0x84, ..])
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}
