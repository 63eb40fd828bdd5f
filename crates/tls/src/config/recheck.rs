//! Checks the certificate of an open connection against revocation lists that have changed since its handshake (C12).

use std::sync::{Arc, Weak};

use rustls::pki_types::{CertificateDer, UnixTime};

use super::Tls;
use super::rules::Verifier;

/// Tells when the other side of one connection is revoked. [`Tls::revocation_check`] makes it.
#[derive(Debug)]
pub struct RevocationCheck {
    tls: Tls,
    /// The files by which the certificate was last judged.
    checked: Weak<Verifier>,
    /// The certificate is judged as at this time, so that its expiry neither ends the connection nor hides a
    /// revocation.
    began: UnixTime,
}

impl Tls {
    /// A check for a connection whose handshake is about to begin. Call it before [`acceptor`](Self::acceptor) or
    /// [`dialler`](Self::dialler). `None` without a revocation list.
    #[must_use]
    pub fn revocation_check(&self) -> Option<RevocationCheck> {
        self.options().revoked.as_ref()?;
        let checked = Arc::downgrade(&self.verifier()?);
        Some(RevocationCheck { tls: self.clone(), checked, began: UnixTime::now() })
    }
}

impl RevocationCheck {
    /// Whether a [`refresh`](Tls::refresh) since the last call has revoked the `chain` that the other side has sent.
    /// It takes almost no time if the files have not changed.
    pub fn is_revoked(&mut self, chain: &[CertificateDer<'_>]) -> bool {
        let Some(verifier) = self.tls.verifier() else { return false };
        let before = std::mem::replace(&mut self.checked, Arc::downgrade(&verifier));
        !before.ptr_eq(&self.checked) && verifier.revokes(chain, self.began)
    }
}
