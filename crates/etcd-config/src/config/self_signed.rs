//! The certificate that a member makes for itself.

use std::{
    fs::DirBuilder,
    os::unix::fs::DirBuilderExt,
    path::PathBuf,
    time::{Duration, SystemTime},
};

use oarlock_transport::tls::Request;

use crate::error::{ConfigError, ErrorKind};

const YEAR: Duration = Duration::from_hours(365 * 24);
/// The longest validity, in years.
const MAX_YEARS: u32 = 100;

/// A certificate without a CA, and its key, in a directory of their own.
#[derive(Clone, Debug)]
pub(super) struct SelfSigned {
    dir: PathBuf,
    hosts: Vec<String>,
    years: u32,
}

impl SelfSigned {
    pub(super) const fn new(dir: PathBuf, hosts: Vec<String>) -> Self {
        Self { dir, hosts, years: 1 }
    }

    /// # Errors
    /// `years` is out of range.
    pub(super) fn valid_for(mut self, years: u32) -> Result<Self, ConfigError> {
        if !(1..=MAX_YEARS).contains(&years) {
            let error =
                format_args!("--self-signed-cert-validity must be between 1 and {MAX_YEARS} years");
            return Err(ConfigError::new(ErrorKind::Invalid, error));
        }
        self.years = years;
        Ok(self)
    }

    pub(super) fn cert(&self) -> PathBuf {
        self.dir.join("cert.pem")
    }

    pub(super) fn key(&self) -> PathBuf {
        self.dir.join("key.pem")
    }

    pub(super) fn exists(&self) -> bool {
        self.cert().exists() && self.key().exists()
    }

    /// Makes both files, unless they exist. They are used for ever, as in etcd.
    ///
    /// # Errors
    /// The files cannot be written.
    pub(super) fn make_once(&self) -> Result<(), ConfigError> {
        if self.exists() {
            return Ok(());
        }

        let now = SystemTime::now();
        let made = Request::new(&self.hosts)
            .common_name("oarlock")
            .valid(now - Duration::from_hours(1), now + YEAR * self.years)
            .self_signed()
            .map_err(|error| self.failure(&error))?;

        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.dir)
            .and_then(|()| made.write(self.cert(), self.key()))
            .map_err(|error| self.failure(&error))?;

        log::info!(
            target: "oarlock_server::tls::self_signed",
            "made a certificate in {}, for {}: it is valid for {} years, and nothing renews it",
            self.dir.display(),
            self.hosts.join(", "),
            self.years
        );
        Ok(())
    }

    fn failure(&self, error: &(dyn std::error::Error + 'static)) -> ConfigError {
        let dir = self.dir.display();
        ConfigError::new(ErrorKind::Io, format_args!("cannot make a certificate in {dir}: {error}"))
            .caused_by(error)
    }
}
