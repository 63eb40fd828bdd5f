//! Makes certificates: for tests, and for servers that encrypt without a CA of the operator's.

use std::fs::{self, OpenOptions};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams, SerialNumber,
};

/// A day, by which clocks may differ.
const DAY: Duration = Duration::from_hours(24);

/// Why a certificate could not be made: a host is neither a name nor an address, or the system has no random numbers.
#[derive(Debug, thiserror::Error)]
#[error("cannot make a certificate: {0}")]
pub struct IssueError(#[from] rcgen::Error);

/// The hosts, name, validity and purposes of a certificate to be issued.
#[derive(Clone, Debug)]
pub struct Request {
    hosts: Vec<String>,
    name: Option<String>,
    /// The start and the end of the certificate's validity.
    valid: (SystemTime, SystemTime),
    purposes: Vec<ExtendedKeyUsagePurpose>,
}

impl Request {
    /// A certificate for these names and addresses, for both directions, for a year.
    #[must_use]
    pub fn new(hosts: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let now = SystemTime::now();
        Self {
            hosts: hosts.into_iter().map(Into::into).collect(),
            name: None,
            valid: (now - DAY, now + 365 * DAY),
            purposes: vec![
                ExtendedKeyUsagePurpose::ServerAuth,
                ExtendedKeyUsagePurpose::ClientAuth,
            ],
        }
    }

    /// Sets the common name of its owner.
    #[must_use]
    pub fn common_name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Sets the time in which the certificate is valid.
    #[must_use]
    pub const fn valid(mut self, from: SystemTime, until: SystemTime) -> Self {
        self.valid = (from, until);
        self
    }

    /// Restricts the certificate to accepting connections (`serverAuth`).
    #[must_use]
    pub fn only_accepts(mut self) -> Self {
        self.purposes = vec![ExtendedKeyUsagePurpose::ServerAuth];
        self
    }

    /// Issues the certificate without a CA.
    ///
    /// # Errors
    /// See [`IssueError`].
    pub fn self_signed(&self) -> Result<Issued, IssueError> {
        let key = KeyPair::generate()?;
        let (params, serial) = self.params()?;
        let cert = params.self_signed(&key)?.pem();
        Ok(Issued { cert, key: key.serialize_pem(), serial })
    }

    fn params(&self) -> Result<(CertificateParams, u64), IssueError> {
        let mut params = CertificateParams::new(self.hosts.clone())?;
        params.distinguished_name = DistinguishedName::new();
        if let Some(name) = &self.name {
            params.distinguished_name.push(DnType::CommonName, name.clone());
        }

        params.not_before = self.valid.0.into();
        params.not_after = self.valid.1.into();
        params.key_usages =
            vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        params.extended_key_usages.clone_from(&self.purposes);

        let serial = (RandomState::new().hash_one(()) >> 1).max(1);
        params.serial_number = Some(SerialNumber::from(serial));
        Ok((params, serial))
    }
}

/// A certificate and its key, as PEM.
#[derive(Clone)]
pub struct Issued {
    cert: String,
    key: String,
    serial: u64,
}

impl Issued {
    /// The certificate.
    #[must_use]
    pub fn cert(&self) -> &str {
        &self.cert
    }

    /// Writes both files. Only their owner may read the key. Each file is replaced as a whole.
    ///
    /// # Errors
    /// The operating system's error.
    pub fn write(&self, cert: impl AsRef<Path>, key: impl AsRef<Path>) -> io::Result<()> {
        replace(key.as_ref(), &self.key)?;
        replace(cert.as_ref(), &self.cert)
    }
}

impl std::fmt::Debug for Issued {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Issued").field("serial", &self.serial).finish_non_exhaustive()
    }
}

/// A CA of one's own. It exists only as long as the process.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Authority {
    /// A CA with this name.
    ///
    /// # Errors
    /// See [`IssueError`].
    pub fn new(name: &str) -> Result<Self, IssueError> {
        let mut params = CertificateParams::new(Vec::new())?;
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

        let key = KeyPair::generate()?;
        let pem = params.self_signed(&key)?.pem();
        Ok(Self { issuer: Issuer::new(params, key), pem })
    }

    /// The certificate of the CA, as PEM.
    #[must_use]
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Writes the certificate of the CA, which others need to trust it.
    ///
    /// # Errors
    /// The operating system's error.
    pub fn write_ca(&self, path: impl AsRef<Path>) -> io::Result<()> {
        replace(path.as_ref(), &self.pem)
    }

    /// Issues a certificate.
    ///
    /// # Errors
    /// See [`IssueError`].
    pub fn issue(&self, request: &Request) -> Result<Issued, IssueError> {
        let key = KeyPair::generate()?;
        let (mut params, serial) = request.params()?;
        params.use_authority_key_identifier_extension = true;
        let cert = params.signed_by(&key, &self.issuer)?.pem();
        Ok(Issued { cert, key: key.serialize_pem(), serial })
    }

    /// The list of the certificates that this CA has revoked, as PEM.
    ///
    /// # Errors
    /// See [`IssueError`].
    pub fn revoke(&self, certificates: &[&Issued]) -> Result<String, IssueError> {
        let now = SystemTime::now();
        let revoked = certificates.iter().map(|certificate| RevokedCertParams {
            serial_number: SerialNumber::from(certificate.serial),
            revocation_time: (now - DAY).into(),
            reason_code: None,
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: (now - DAY).into(),
            next_update: (now + 30 * DAY).into(),
            crl_number: SerialNumber::from(1_u64),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Ok(list.signed_by(&self.issuer)?.pem()?)
    }
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authority").finish_non_exhaustive()
    }
}

/// Replaces a file by a new one that only its owner may read.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");

    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);

    let mut file = options.open(&name)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&name, path)
}
