//! Certificates in use, which are read again when their files change.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use rustls::{ClientConfig, ServerConfig};

use super::build::{self, TlsConfigs};
use super::files::Contents;
use super::rules::Verifier;
use super::{Role, TlsError, TlsOptions, Validity, own};

const LOG_TARGET: &str = "oarlock_transport::tls::reload";

/// How often the files are read while there are new connections.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// How long a connection waits for another one that reads the files. A disk that hangs must not hold up all of them.
const RELOAD_WAIT: Duration = Duration::from_millis(500);
/// How often a warning about unusable files is logged.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// Certificates in use. Clones share them.
///
/// New connections use the files as they are now: [`refresh`](Self::refresh) reads them again. If they cannot be
/// used, for instance because only one of two has been replaced so far, the last good ones stay in use, and the log
/// says so. Connections that exist are affected only by a [revocation](Self::revocation_check).
#[derive(Clone)]
pub struct Tls(Arc<Inner>);

// A reload replaces the certificates as a whole, so a panic leaves the old ones. Without these, the feature `tls` would
// take both traits from `TcpOptions`.
impl std::panic::UnwindSafe for Tls {}
impl std::panic::RefUnwindSafe for Tls {}

struct Inner {
    options: TlsOptions,
    loaded: RwLock<TlsConfigs>,
    last_read: Mutex<LastRead>,
    /// The role of the last successful `check_own`.
    role: Mutex<Option<Role>>,
}

/// The last time that the files were read.
struct LastRead {
    at: Instant,
    /// The fingerprint of the contents in use.
    fingerprint: u64,
    warned_at: Option<Instant>,
}

impl Tls {
    /// Reads the files.
    ///
    /// # Errors
    /// The options exclude each other, or a file cannot be used.
    pub fn load(options: TlsOptions) -> Result<Self, TlsError> {
        build::check(&options)?;
        let contents = Contents::read(&options)?;
        let loaded = RwLock::new(build::load(&options, &contents)?);

        let last_read = Mutex::new(LastRead {
            at: Instant::now(),
            fingerprint: contents.fingerprint(),
            warned_at: None,
        });
        Ok(Self(Arc::new(Inner { options, loaded, last_read, role: Mutex::new(None) })))
    }

    /// Checks this side's certificates as it checks those of others. Call it at a start, before anything is
    /// written; `TcpTransport` calls it when it is created.
    ///
    /// A member's other faults are logged as warnings, once: its peers may trust other CAs. So are all faults of files
    /// that change later, which are used all the same.
    ///
    /// # Errors
    /// [`TlsError::Refused`], if a certificate comes from an unfit issuer, or that of a member is revoked.
    pub fn check_own(&self, role: Role) -> Result<(), TlsError> {
        let loaded = self.0.loaded.read();
        let mut faults = loaded.own.faults(&role);
        let all = self.0.options.refuses_own_faults;
        let refusal = faults.iter().find_map(|(path, fault)| own::refusal(path, fault, all));
        if let Some(error) = refusal {
            return Err(error);
        }

        let earlier_role = self.0.role.lock().replace(role);
        let known = earlier_role.map(|role| loaded.own.faults(&role)).unwrap_or_default();
        faults.retain(|fault| !known.contains(fault));
        own::warn(&faults);
        Ok(())
    }

    /// Reads the files again, if the last time was more than a second ago. Call it before each handshake, on a thread
    /// that may wait for a disk. Only one caller reads at a time; the others wait for it, but not longer than half a
    /// second.
    pub fn refresh(&self) {
        let Some(mut last_read) = self.0.last_read.try_lock_for(RELOAD_WAIT) else { return };
        if last_read.at.elapsed() < RELOAD_INTERVAL {
            return;
        }
        last_read.at = Instant::now();

        match self.reload_if_changed(last_read.fingerprint) {
            Ok(fingerprint) => {
                last_read.fingerprint = fingerprint;
                last_read.warned_at = None;
            }
            Err(error) if last_read.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) => {
                log::warn!(target: LOG_TARGET, "new connections still use the earlier certificates: {error}");
                last_read.warned_at = Some(Instant::now());
            }
            Err(_) => {}
        }
    }

    /// Whether [`refresh`](Self::refresh) would do nothing now. Never waits.
    #[must_use]
    pub fn is_fresh(&self) -> bool {
        self.0.last_read.try_lock().is_some_and(|read| read.at.elapsed() < RELOAD_INTERVAL)
    }

    /// Puts the files into use, unless their fingerprint is `in_use`. Returns their fingerprint.
    fn reload_if_changed(&self, in_use: u64) -> Result<u64, TlsError> {
        let Inner { options, loaded, role, .. } = &*self.0;
        let contents = Contents::read(options)?;
        let fingerprint = contents.fingerprint();
        if fingerprint == in_use {
            return Ok(fingerprint);
        }

        let new = build::load(options, &contents)?;
        let certificate = new.own.certificate();
        let until = certificate.expiry().unwrap_or_else(|| "an unknown time".to_owned());
        log::info!(
            target: LOG_TARGET,
            "new connections use the changed certificates; that in {} is for {certificate}, until {until}",
            options.cert.display()
        );
        let role = role.lock().clone();
        if let Some(role) = &role {
            own::warn(&new.own.faults(role));
        }

        *loaded.write() = new;
        Ok(fingerprint)
    }

    /// rustls's configuration for connections that this side accepts.
    #[must_use]
    pub fn acceptor(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.0.loaded.read().acceptor)
    }

    /// rustls's configuration for connections that this side dials. `None` if the options say nothing about whom to
    /// trust.
    #[must_use]
    pub fn dialler(&self) -> Option<Arc<ClientConfig>> {
        self.0.loaded.read().dialler.clone()
    }

    /// The lives of the certificates in use: first this side's own, then the trusted ones.
    #[must_use]
    pub fn validities(&self) -> Vec<Validity> {
        let loaded = self.0.loaded.read();
        loaded.validities.get_or_init(|| loaded.own.validities(&self.0.options.trust)).clone()
    }

    pub(super) fn verifier(&self) -> Option<Arc<Verifier>> {
        self.0.loaded.read().own.verifier.clone()
    }

    /// The options from which the certificates were loaded.
    #[must_use]
    pub fn options(&self) -> &TlsOptions {
        &self.0.options
    }
}

/// Shows the options, and no key.
impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tls").field(&self.0.options).finish()
    }
}

#[cfg(all(test, feature = "certificates"))]
mod tests {
    use super::*;
    use crate::{Authority, Request};

    /// C3. A connection that did not wait would use the certificates that are being replaced.
    #[test]
    fn a_connection_waits_for_the_one_that_reads_the_files_but_not_for_ever() {
        let dir = tempfile::tempdir().expect("a directory");
        let (cert, key) = (dir.path().join("one.pem"), dir.path().join("one.key"));
        let issued = Authority::new("CA").and_then(|ca| ca.issue(&Request::new(["localhost"])));
        issued.expect("issued").write(&cert, &key).expect("written");
        let tls = Tls::load(TlsOptions::new(cert, key)).expect("the files are good");
        let (_reading, begun) = (tls.0.last_read.lock(), Instant::now());
        tls.refresh();
        assert!(begun.elapsed() >= RELOAD_WAIT, "it went on with the earlier certificates");
    }
}
