//! Where the certificates are, and what is demanded of the other side.

use std::path::PathBuf;
use std::str::FromStr;

/// A version of TLS. Older ones are not supported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum TlsVersion {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

impl FromStr for TlsVersion {
    type Err = String;

    /// Reads `TLS1.2` or `TLS1.3`, as etcd's flags do.
    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "TLS1.2" => Ok(Self::Tls12),
            "TLS1.3" => Ok(Self::Tls13),
            other => Err(format!("unexpected TLS version {other:?}: TLS1.2 or TLS1.3")),
        }
    }
}

/// How the other side is checked.
#[derive(Clone, Debug)]
pub(super) enum Trust {
    /// Accepted connections need no certificate, and none can be dialled.
    AcceptOnly,
    /// Both sides need a certificate from one of the CAs in this file.
    Authorities(PathBuf),
    /// Neither side is checked.
    Anybody,
}

/// The files with this side's certificate and with the CAs, and what is demanded of the other side.
///
/// All files are PEM; a revocation list may also be DER.
#[derive(Clone, Debug)]
pub struct TlsOptions {
    pub(super) cert: PathBuf,
    pub(super) key: PathBuf,
    pub(super) dialler: Option<(PathBuf, PathBuf)>,
    pub(super) trust: Trust,
    pub(super) ignores_ca_limits: bool,
    pub(super) refuses_own_faults: bool,
    pub(super) revoked: Option<PathBuf>,
    pub(super) allowed_hosts: Vec<String>,
    pub(super) allowed_names: Vec<String>,
    pub(super) versions: (TlsVersion, TlsVersion),
    pub(super) suites: Vec<String>,
    pub(super) protocols: Vec<Vec<u8>>,
}

/// The files are read again when they change, so their paths must not follow the working directory of the process.
fn anchored(path: impl Into<PathBuf>) -> PathBuf {
    let path = path.into();
    std::path::absolute(&path).unwrap_or(path)
}

impl TlsOptions {
    /// The certificate of this side, followed by intermediate ones if there are any, and its key.
    ///
    /// Without [`trusted_ca`](Self::trusted_ca), accepted connections are encrypted and their other side is not
    /// checked, which suits a server whose clients have no certificates.
    #[must_use]
    pub fn new(cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Self {
            cert: anchored(cert),
            key: anchored(key),
            dialler: None,
            trust: Trust::AcceptOnly,
            ignores_ca_limits: false,
            refuses_own_faults: false,
            revoked: None,
            allowed_hosts: Vec::new(),
            allowed_names: Vec::new(),
            versions: (TlsVersion::Tls12, TlsVersion::Tls13),
            suites: Vec::new(),
            protocols: Vec::new(),
        }
    }

    /// Another certificate and key for the connections that this side dials. For CAs that do not issue certificates
    /// for both purposes.
    #[must_use]
    pub fn dialler(mut self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.dialler = Some((anchored(cert), anchored(key)));
        self
    }

    /// Demands a certificate from one of the CAs in this file: on accepted and on dialled connections.
    ///
    /// A certificate in the file is also accepted as itself, whatever its issuer. It issues others only within its
    /// limits: its dates, `CA:TRUE`, its key usages and its path length.
    #[must_use]
    pub fn trusted_ca(mut self, file: impl Into<PathBuf>) -> Self {
        self.trust = Trust::Authorities(anchored(file));
        self
    }

    /// With `true`, every trusted certificate may issue others, also if it has expired, is no CA, or has another limit.
    /// This keeps a cluster connected while such a CA is replaced. Defaults to `false`.
    #[must_use]
    pub const fn ignore_ca_limits(mut self, ignore: bool) -> Self {
        self.ignores_ca_limits = ignore;
        self
    }

    /// With `true`, [`Tls::check_own`](super::Tls::check_own) fails for every fault of this side's certificates, such
    /// as a wrong host or an untrusted issuer. Use it if all members trust the same CAs. Defaults to `false`.
    #[must_use]
    pub const fn refuse_own_faults(mut self, refuse: bool) -> Self {
        self.refuses_own_faults = refuse;
        self
    }

    /// Encrypts without checking the other side, in both directions. This does not protect against an attacker who can
    /// change the bytes that the network carries.
    #[must_use]
    pub fn trust_anybody(mut self) -> Self {
        self.trust = Trust::Anybody;
        self
    }

    /// Whether the other side needs a certificate from a [trusted CA](Self::trusted_ca).
    #[must_use]
    pub const fn verifies_peers(&self) -> bool {
        matches!(self.trust, Trust::Authorities(_))
    }

    /// Refuses the certificates in these revocation lists, and those below them, also if they are in the trusted file.
    /// A list counts for the CA that it names or that has signed it, and continues to count after it has expired. Needs
    /// [`trusted_ca`](Self::trusted_ca).
    #[must_use]
    pub fn revoked(mut self, file: impl Into<PathBuf>) -> Self {
        self.revoked = Some(anchored(file));
        self
    }

    /// Demands that the other side's certificate is valid for one of these host names or addresses. Needs
    /// [`trusted_ca`](Self::trusted_ca).
    #[must_use]
    pub fn allowed_hosts(mut self, hosts: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.allowed_hosts = hosts.into_iter().map(Into::into).collect();
        self
    }

    /// Demands that the common name in the other side's certificate is one of these. Needs
    /// [`trusted_ca`](Self::trusted_ca), and excludes [`allowed_hosts`](Self::allowed_hosts), as in etcd.
    #[must_use]
    pub fn allowed_names(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.allowed_names = names.into_iter().map(Into::into).collect();
        self
    }

    /// The oldest and the newest version to speak. Defaults to TLS 1.2 and 1.3.
    #[must_use]
    pub const fn versions(mut self, oldest: TlsVersion, newest: TlsVersion) -> Self {
        self.versions = (oldest, newest);
        self
    }

    /// The cipher suites for TLS 1.2, by the names of Go's constants, which are IANA's. Defaults to all that are
    /// supported. Those of TLS 1.3 cannot be chosen, as in Go.
    #[must_use]
    pub fn cipher_suites(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.suites = names.into_iter().map(Into::into).collect();
        self
    }

    /// The protocols that accepted connections offer (ALPN), such as `h2`, the preferred one first. Defaults to none.
    #[must_use]
    pub fn protocols(mut self, names: impl IntoIterator<Item = impl Into<Vec<u8>>>) -> Self {
        self.protocols = names.into_iter().map(Into::into).collect();
        self
    }
}
