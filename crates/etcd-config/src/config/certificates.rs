//! Checks the TLS flags of a port, and loads its certificates.

use std::path::{Path, PathBuf};

use oarlock_transport::tls::{
    HandshakeFault, Role, Tls, TlsError, TlsOptions, TlsVersion, Validity,
};

use super::self_signed::SelfSigned;
use crate::{
    cli::TlsFlags,
    error::{ConfigError, invalid},
};

/// The certificates of one port, and what is demanded of the other side.
#[derive(Clone, Debug)]
pub struct Certificates {
    options: TlsOptions,
    role: Role,
    /// Each file, and the flag that names it.
    files: Vec<(PathBuf, &'static str)>,
    self_signed: Option<SelfSigned>,
}

/// A flag with its value. An empty value is none, as in etcd.
#[derive(Clone, Copy)]
struct Flag<'a> {
    name: &'static str,
    value: Option<&'a str>,
}

impl<'a> Flag<'a> {
    fn new(name: &'static str, value: &'a Option<String>) -> Self {
        Self { name, value: value.as_deref().filter(|value| !value.is_empty()) }
    }

    fn switch(name: &'static str, is_on: bool) -> Self {
        Self { name, value: is_on.then_some("true") }
    }

    const fn is_given(&self) -> bool {
        self.value.is_some()
    }

    /// The values between the commas.
    fn list(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let values = self.value.unwrap_or_default().split(',').map(str::trim);
        values.filter(|value| !value.is_empty())
    }

    /// The version of TLS that the flag names, or else `default`.
    fn version(&self, default: TlsVersion) -> Result<TlsVersion, ConfigError> {
        let Some(text) = self.value else { return Ok(default) };
        text.parse().map_err(|error| invalid(format!("{}: {error}", self.name)))
    }
}

/// The flags for one port.
struct Port<'a> {
    cert: Flag<'a>,
    key: Flag<'a>,
    client_cert: Flag<'a>,
    client_key: Flag<'a>,
    auto: Flag<'a>,
    trusted_ca: Flag<'a>,
    demands_certificate: Flag<'a>,
    revoked: Flag<'a>,
    allowed_hosts: Flag<'a>,
    allowed_names: Flag<'a>,
}

impl Certificates {
    /// The certificates for clients; `None` if the flags name none. With `--auto-tls`, the server makes one for
    /// `hosts`.
    ///
    /// # Errors
    /// The flags contradict each other, or one needs another.
    pub(super) fn for_clients(
        flags: &TlsFlags,
        data_dir: &Path,
        hosts: Vec<String>,
    ) -> Result<Option<Self>, ConfigError> {
        let port = Port {
            cert: Flag::new("--cert-file", &flags.cert_file),
            key: Flag::new("--key-file", &flags.key_file),
            client_cert: Flag::new("--client-cert-file", &flags.client_cert_file),
            client_key: Flag::new("--client-key-file", &flags.client_key_file),
            auto: Flag::switch("--auto-tls", flags.auto_tls),
            trusted_ca: Flag::new("--trusted-ca-file", &flags.trusted_ca_file),
            demands_certificate: Flag::switch("--client-cert-auth", flags.client_cert_auth),
            revoked: Flag::new("--client-crl-file", &flags.client_crl_file),
            allowed_hosts: Flag::new(
                "--client-cert-allowed-hostname",
                &flags.client_cert_allowed_hostname,
            ),
            allowed_names: Flag::new("--client-cert-allowed-cn", &flags.client_cert_allowed_cn),
        };

        let own = SelfSigned::new(data_dir.join("fixtures/client"), hosts);
        let Some(mut certificates) = port.certificates(flags, own)? else { return Ok(None) };
        certificates.options = certificates.options.protocols(["h2", "http/1.1"]);
        Ok(Some(certificates))
    }

    /// The certificates for members; `None` if the flags name none. With `--peer-auto-tls`, the server makes one for
    /// `hosts`. The other members dial this one with TLS at the hosts in `dialled_at`.
    ///
    /// # Errors
    /// As for [`for_clients`](Self::for_clients).
    pub(super) fn for_members(
        flags: &TlsFlags,
        data_dir: &Path,
        hosts: Vec<String>,
        dialled_at: Vec<String>,
    ) -> Result<Option<Self>, ConfigError> {
        let port = Port {
            cert: Flag::new("--peer-cert-file", &flags.peer_cert_file),
            key: Flag::new("--peer-key-file", &flags.peer_key_file),
            client_cert: Flag::new("--peer-client-cert-file", &flags.peer_client_cert_file),
            client_key: Flag::new("--peer-client-key-file", &flags.peer_client_key_file),
            auto: Flag::switch("--peer-auto-tls", flags.peer_auto_tls),
            trusted_ca: Flag::new("--peer-trusted-ca-file", &flags.peer_trusted_ca_file),
            demands_certificate: Flag::switch(
                "--peer-client-cert-auth",
                flags.peer_client_cert_auth,
            ),
            revoked: Flag::new("--peer-crl-file", &flags.peer_crl_file),
            allowed_hosts: Flag::new(
                "--peer-cert-allowed-hostname",
                &flags.peer_cert_allowed_hostname,
            ),
            allowed_names: Flag::new("--peer-cert-allowed-cn", &flags.peer_cert_allowed_cn),
        };

        let own = SelfSigned::new(data_dir.join("fixtures/peer"), hosts);
        let Some(mut certificates) = port.certificates(flags, own)? else { return Ok(None) };
        certificates.set_dialled_at(dialled_at);

        if certificates.self_signed.is_some() {
            if port.trusted_ca.is_given() {
                return Err(invalid(
                    "--peer-auto-tls excludes --peer-trusted-ca-file: no CA has signed the certificates that members \
                     make for themselves",
                ));
            }
            certificates.options = certificates.options.trust_anybody();
        } else if !port.trusted_ca.is_given() {
            return Err(invalid(
                "--peer-cert-file needs --peer-trusted-ca-file: members check one another, and do not trust the \
                 system's CAs",
            ));
        }

        if let (Some(cert), Some(key)) = (port.client_cert.value, port.client_key.value) {
            certificates.options = certificates.options.dialler(cert, key);
        }
        Ok(Some(certificates))
    }

    /// Reads the files. With `--auto-tls`, makes them first, if this is the first start.
    ///
    /// # Errors
    /// A file cannot be used, or this member's own certificate would be refused. The message names the file
    /// and its flag.
    pub fn load(&self) -> Result<Tls, ConfigError> {
        if let Some(own) = &self.self_signed {
            own.make_once()?;
        }
        let tls = Tls::load(self.options.clone());
        tls.and_then(|tls| tls.check_own(self.role.clone()).map(|()| tls))
            .map_err(|error| self.failure(&error).caused_by(&error))
    }

    /// Names the hosts at which the other members dial this one with TLS.
    pub(super) fn set_dialled_at(&mut self, hosts: Vec<String>) {
        self.role = Role::Member { hosts };
    }

    pub(super) const fn is_self_signed(&self) -> bool {
        self.self_signed.is_some()
    }

    /// As [`load`](Self::load), but writes nothing: files that a start would make may be missing.
    pub(crate) fn check(&self) -> Result<Vec<Validity>, ConfigError> {
        match &self.self_signed {
            Some(own) if !own.exists() => Ok(Vec::new()),
            _ => Ok(self.load()?.validities()),
        }
    }

    fn failure(&self, error: &TlsError) -> ConfigError {
        let (TlsError::Read { path, .. }
        | TlsError::Lacks { path, .. }
        | TlsError::Unusable { path, .. }
        | TlsError::Refused { path, .. }
        | TlsError::Mismatch { key: path, .. }) = error
        else {
            return invalid(format!("--cipher-suites: {error}")); // all else was checked before
        };

        // The error has the absolute path, and the flag may have a relative one.
        let named = self.files.iter().filter(|(file, _)| leads_to(file, path));
        let (files, flags): (Vec<_>, Vec<_>) = named.cloned().unzip();
        if let Some(file) = files.first() {
            let failure = invalid(format!("{}: {error}", flags.join(", "))).at(file);
            return match error {
                TlsError::Refused { fault: HandshakeFault::UnfitIssuer { .. }, .. } => failure.help(
                    "start the members with --ignore-ca-limits, renew or replace the CA, and start them without the \
                     flag again",
                ),
                _ => failure,
            };
        }

        let dir = path.parent().unwrap_or(path).display();
        invalid(error).at(path).help(format!(
            "if an etcd has made the files in {dir}, they cannot be used here: move them away, and the next start \
             makes others"
        ))
    }
}

impl Port<'_> {
    fn certificates(
        &self,
        flags: &TlsFlags,
        own: SelfSigned,
    ) -> Result<Option<Certificates>, ConfigError> {
        self.check()?;
        let (oldest, newest) = versions(flags)?;
        let suites = Flag::new("--cipher-suites", &flags.cipher_suites);
        if oldest == TlsVersion::Tls13 && suites.is_given() {
            return Err(invalid("cipher suites cannot be configured when only TLS1.3 is enabled"));
        }

        let (mut options, self_signed) = match (self.cert.value, self.key.value) {
            (Some(cert), Some(key)) => {
                if self.auto.is_given() {
                    let auto = self.auto.name;
                    let cert = self.cert.name;
                    log::warn!(
                        target: "oarlock_server::tls::certificates",
                        "{auto} has no effect, because {cert} is given"
                    );
                }
                (TlsOptions::new(cert, key), None)
            }
            _ if self.auto.is_given() => {
                let own = own.valid_for(flags.self_signed_cert_validity)?;
                (TlsOptions::new(own.cert(), own.key()), Some(own))
            }
            _ => return Ok(None),
        };

        options = options
            .versions(oldest, newest)
            .ignore_ca_limits(flags.ignore_ca_limits)
            .cipher_suites(suites.list())
            .allowed_hosts(self.allowed_hosts.list())
            .allowed_names(self.allowed_names.list());
        if let Some(file) = self.trusted_ca.value {
            options = options.trusted_ca(file);
        }
        if let Some(file) = self.revoked.value {
            options = options.revoked(file);
        }

        let files =
            [self.cert, self.key, self.client_cert, self.client_key, self.trusted_ca, self.revoked];
        let files = files.iter().filter_map(|flag| Some((flag.value?.into(), flag.name))).collect();
        Ok(Some(Certificates { options, role: Role::Server, files, self_signed }))
    }

    /// Checks the dependencies between the flags.
    fn check(&self) -> Result<(), ConfigError> {
        for (cert, key) in [(self.cert, self.key), (self.client_cert, self.client_key)] {
            if cert.is_given() != key.is_given() {
                return Err(invalid(format!(
                    "{} and {} must both be present or both absent",
                    cert.name, key.name
                )));
            }
        }

        let hosts = self.allowed_hosts;
        let names = self.allowed_names;
        if hosts.is_given() && names.is_given() {
            return Err(invalid(format!(
                "{} and {} are mutually exclusive",
                names.name, hosts.name
            )));
        }

        let ca = self.trusted_ca;
        let restrictions = [self.demands_certificate, self.revoked, hosts, names];
        if let Some(flag) = restrictions.iter().find(|flag| flag.is_given() && !ca.is_given()) {
            return Err(invalid(format!(
                "{} needs {}: the system's CAs are not trusted for this",
                flag.name, ca.name
            )));
        }
        if ca.is_given() && !self.cert.is_given() && !self.auto.is_given() {
            return Err(invalid(format!(
                "{} needs {} and {}: without TLS nobody is checked",
                ca.name, self.cert.name, self.key.name
            )));
        }
        Ok(())
    }
}

fn leads_to(file: &Path, path: &Path) -> bool {
    file == path || std::path::absolute(file).is_ok_and(|file| file == path)
}

fn versions(flags: &TlsFlags) -> Result<(TlsVersion, TlsVersion), ConfigError> {
    let oldest =
        Flag::new("--tls-min-version", &flags.tls_min_version).version(TlsVersion::Tls12)?;
    let newest =
        Flag::new("--tls-max-version", &flags.tls_max_version).version(TlsVersion::Tls13)?;

    if oldest > newest {
        return Err(invalid("min version (TLS1.3) is greater than max version (TLS1.2)")
            .help("change --tls-min-version or --tls-max-version"));
    }
    Ok((oldest, newest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, ErrorKind, cli};

    fn config(line: &str) -> Result<Config, ConfigError> {
        let args = std::iter::once("oarlock").chain(line.split_whitespace()).map(String::from);
        Config::new(&cli::parse(args, []).expect(line).cli.serve)
    }

    #[test]
    fn flags_that_need_others_say_so() {
        for (line, text) in [
            ("--cert-file c", "--cert-file and --key-file must both be present"),
            ("--key-file k", "--cert-file and --key-file must both be present"),
            ("--client-key-file k", "--client-cert-file and --client-key-file must both"),
            ("--cert-file c --key-file k --client-cert-auth", "needs --trusted-ca-file"),
            ("--auto-tls --client-crl-file l", "--client-crl-file needs --trusted-ca-file"),
            ("--client-cert-allowed-hostname a", "needs --trusted-ca-file"),
            ("--trusted-ca-file ca", "needs --cert-file and --key-file"),
            ("--auto-tls --self-signed-cert-validity 0", "must be between 1 and 100"),
            ("--tls-min-version TLS1.1", "--tls-min-version: unexpected TLS version \"TLS1.1\""),
            ("--tls-min-version TLS1.3 --tls-max-version TLS1.2", "is greater than max version"),
            ("--tls-min-version TLS1.3 --cipher-suites X", "cipher suites cannot be configured"),
            ("--peer-cert-file c --peer-key-file k", "needs --peer-trusted-ca-file"),
            ("--peer-client-cert-auth", "--peer-client-cert-auth needs --peer-trusted-ca-file"),
            ("--peer-auto-tls --peer-trusted-ca-file ca", "excludes --peer-trusted-ca-file"),
            (
                "--peer-trusted-ca-file ca --peer-cert-allowed-cn a --peer-cert-allowed-hostname b",
                "--peer-cert-allowed-cn and --peer-cert-allowed-hostname are mutually exclusive",
            ),
        ] {
            let failure = config(line).expect_err(line);

            assert_eq!(failure.kind, ErrorKind::Invalid, "{line}");
            assert!(failure.message.contains(text), "{line}: {}", failure.message);
        }
    }

    #[test]
    fn empty_values_are_none() {
        let line = "--cert-file= --key-file= --trusted-ca-file= --peer-cert-file= --cipher-suites=";
        let config = config(line).expect("as if they were left out");
        assert!(config.client_certificates.is_none(), "{:?}", config.client_certificates);
        assert!(config.peer_certificates.is_none(), "{:?}", config.peer_certificates);
    }

    #[test]
    fn an_unusable_file_is_named_with_its_flag() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name: &str| dir.path().join(name).display().to_string();
        let (cert, key) = (path("cert.pem"), path("key.pem"));
        let load = |line: &str| {
            let line = format!(
                "--listen-client-urls https://127.0.0.1:1 --advertise-client-urls https://127.0.0.1:1 \
                 --cert-file {cert} --key-file {key} {line}"
            );
            let certificates = config(&line).expect("valid flags").client_certificates;
            certificates.expect("given").load().map(drop)
        };
        let error = load("").expect_err("no files").message;
        assert!(error.starts_with("--cert-file: cannot read ") && error.contains(&cert), "{error}");

        let request = oarlock_transport::tls::Request::new(["localhost"]);
        request.self_signed().expect("made").write(&cert, &key).expect("written");
        load("").expect("both are there");

        for (line, text) in [
            (format!("--trusted-ca-file {key}"), "--key-file, --trusted-ca-file: "),
            (format!("--trusted-ca-file {cert} --client-crl-file {key}"), "--client-crl-file: "),
            ("--cipher-suites TLS_X".to_owned(), "unexpected TLS cipher suite \"TLS_X\""),
        ] {
            let failure = load(&line).expect_err(&line);
            assert!(failure.message.contains(text), "{line}: {}", failure.message);
            assert!(!failure.message.contains("PRIVATE"), "{}", failure.message);
        }
    }
}
