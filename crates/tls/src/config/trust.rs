//! The trusted certificates, and whether a chain leads to one of them.
//!
//! webpki builds and validates the path. What is added here refuses more (C7, C8), or accepts the exact bytes of a
//! certificate that the operator has listed.
//!
//! A path that webpki cannot check stays refused, even where etcd accepts it.

use std::cell::Cell;
use std::path::Path;

use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, TrustAnchor, UnixTime};
use rustls::{DistinguishedName, Error};
use webpki::{EndEntityCert, VerifiedPath};

use super::algorithms::{KEYS, SIGNATURES};
use super::constraints::{CaConstraints, ConstraintViolation, Purpose};
use super::files::certificates;
use super::revocation::Revocations;
use super::signed::Signed;
use super::{Certificate, HandshakeFault, TlsError, fault};

const LOG_TARGET: &str = "oarlock_transport::tls::trust";

/// How many CAs above a trusted certificate are looked up: as many as webpki allows in a path.
const MAX_CAS_ABOVE: usize = 6;

/// The contents of the files with trusted and with revoked certificates.
#[derive(Debug)]
pub(super) struct TrustStore {
    anchors: Vec<TrustAnchor<'static>>,
    /// One for each anchor.
    entries: Vec<Entry>,
    revocations: Revocations,
    ignores_limits: bool,
}

#[derive(Debug)]
struct Entry {
    certificate: Certificate,
    key: SubjectPublicKeyInfoDer<'static>,
    limits: Option<CaConstraints>,
    /// Whether a list of its issuer names it.
    is_listed: bool,
    /// Whether it is listed and no root, or is below such a certificate.
    is_revoked: bool,
}

impl TrustStore {
    /// Reads the files, and warns of each certificate that cannot issue others.
    pub(super) fn load(
        (path, bytes): (&Path, &[u8]),
        revoked: Option<(&Path, &[u8])>,
        ignores_limits: bool,
    ) -> Result<Self, TlsError> {
        let (mut anchors, mut entries) = (Vec::new(), Vec::new());
        for (number, der) in (1..).zip(certificates(path, bytes)?) {
            let Ok(anchor) = webpki::anchor_from_trusted_cert(&der) else {
                log::warn!(
                    target: LOG_TARGET,
                    "{}: certificate {number} cannot be read, and is skipped",
                    path.display()
                );
                continue;
            };
            entries.push(Entry {
                certificate: Certificate::new(&der),
                key: webpki::spki_for_anchor(&anchor),
                limits: CaConstraints::parse(&der).ok(),
                is_listed: false,
                is_revoked: false,
            });
            anchors.push(anchor.to_owned());
        }
        if anchors.is_empty() {
            let reason = "no CA's certificate can be read".to_owned();
            return Err(TlsError::Unusable { path: path.into(), reason });
        }

        let mut store =
            Self { anchors, entries, revocations: Revocations::default(), ignores_limits };
        if let Some((path, bytes)) = revoked {
            let keys: Vec<_> = store.entries.iter().map(|entry| entry.key.clone()).collect();
            store.revocations = Revocations::load(path, bytes, &keys)?;
            store.mark_revoked();
        }

        for entry in &store.entries {
            entry.warn_if_unfit(path, ignores_limits);
        }
        Ok(store)
    }

    /// Marks the trusted certificates that a list names, and those below them. A path ends at the first trusted
    /// certificate, so no handshake would look them up.
    fn mark_revoked(&mut self) {
        let issuers: Vec<_> = (0..self.entries.len()).map(|at| self.issuers_of(at)).collect();
        for (at, issuers) in issuers.iter().enumerate() {
            let key = issuers.first().map(|issuer| &self.entries[*issuer].key);
            let is_listed = self.revocations.names(self.entries[at].certificate.as_der(), key);
            self.entries[at].is_listed = is_listed;
            // Scripts often give a root the same serial number as the first certificate that it issues.
            let is_root = issuers.contains(&at) && !self.entries[at].is_pin();
            self.entries[at].is_revoked = is_listed && !is_root;
        }

        while let Some(at) = (0..issuers.len()).find(|at| {
            let is_revoked = |at: &usize| self.entries[*at].is_revoked;
            !is_revoked(at) && !issuers[*at].is_empty() && issuers[*at].iter().all(is_revoked)
        }) {
            self.entries[at].is_revoked = true;
        }
    }

    /// The positions of the trusted certificates whose key has signed the one at `at`; if that cannot be checked, as
    /// with SHA-1, of those that have its issuer's name.
    fn issuers_of(&self, at: usize) -> Vec<usize> {
        let entry = &self.entries[at];
        let Ok(signed) = Signed::parse(entry.certificate.as_der()) else { return Vec::new() };
        let Ok((_, issuer)) = signed.serial_and_issuer() else { return Vec::new() };
        if signed.is_signed_by(&entry.key) {
            return vec![at]; // many pinned certificates may have one name
        }

        let named =
            (0..self.anchors.len()).filter(|at| *self.anchors[*at].subject == *issuer.value());
        named
            .filter(|at| !signed.is_supported() || signed.is_signed_by(&self.entries[*at].key))
            .collect()
    }

    /// Whether a list names one of the CAs above `trusted` that the peer has sent. They are found by their names.
    fn is_below_revoked(&self, trusted: &Entry, sent: &[CertificateDer<'_>]) -> bool {
        fn issuer(der: &[u8]) -> Option<&[u8]> {
            Some(Signed::parse(der).ok()?.serial_and_issuer().ok()?.1.value())
        }
        let above = |below: &&[u8]| {
            let name = issuer(below)?;
            let has_name =
                |der| webpki::anchor_from_trusted_cert(der).is_ok_and(|it| *it.subject == *name);
            // A root is left out, as in `mark_revoked`.
            sent.iter().find(|der| has_name(der) && issuer(der) != Some(name)).map(|der| &der[..])
        };
        let chain = std::iter::successors(Some(trusted.certificate.as_der()), above);
        chain.skip(1).take(MAX_CAS_ABOVE).any(|der| self.revocations.names(der, None))
    }

    /// The issuers to name to a client. Go's clients show only a certificate whose issuer is named, so that of a pinned
    /// certificate is, too.
    pub(super) fn issuer_hints(&self) -> Vec<DistinguishedName> {
        let pinned = self.entries.iter().filter(|entry| entry.is_pin());
        let issuers = pinned.filter_map(|entry| {
            let signed = Signed::parse(entry.certificate.as_der()).ok()?;
            Some(signed.serial_and_issuer().ok()?.1.value())
        });

        let mut names: Vec<&[u8]> =
            self.anchors.iter().map(|it| &*it.subject).chain(issuers).collect();
        names.sort_unstable();
        names.dedup();
        names.into_iter().map(DistinguishedName::in_sequence).collect()
    }

    /// Checks a certificate with the intermediate ones that came with it.
    pub(super) fn verify(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        let leaf = EndEntityCert::try_from(der).map_err(fault::of_path)?;

        if let Some(pinned) = self.entries.iter().find(|it| it.certificate.as_der() == &**der)
            && let Some(limits) = &pinned.limits
        {
            if pinned.is_listed || pinned.is_revoked || self.is_below_revoked(pinned, intermediates)
            {
                return Err(HandshakeFault::Revoked.into_error());
            }
            return limits.check_use(purpose, now).map_err(|unfit| fault::of_pinned(unfit, now));
        }

        // webpki goes on to other paths after a refusal, and then reports the error that it ranks highest.
        let refusal = Cell::new(None);
        let check = |path: &VerifiedPath<'_>| {
            self.check_path(path, intermediates, purpose, now).map_err(|fault| {
                refusal.set(Some(fault));
                webpki::Error::UnknownIssuer
            })
        };
        leaf.verify_for_usage(
            &SIGNATURES,
            &self.anchors,
            intermediates,
            now,
            purpose,
            None,
            Some(&check),
        )
        .map(drop)
        .map_err(|error| {
            refusal.take().map_or_else(|| fault::of_path(error), HandshakeFault::into_error)
        })
    }

    /// Checks a path that webpki has found valid for revocations and for the limits of its issuers.
    fn check_path(
        &self,
        path: &VerifiedPath<'_>,
        sent: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), HandshakeFault> {
        // Two trusted certificates may have the same name and key, and different limits.
        let at = self.anchors.iter().position(|anchor| std::ptr::eq(anchor, path.anchor()));
        let trusted = &self.entries[at.ok_or(HandshakeFault::UnknownIssuer)?];
        if self.is_below_revoked(trusted, sent) {
            return Err(HandshakeFault::Revoked);
        }

        let mut key = trusted.key.clone();
        for certificate in path.intermediate_certificates().rev().chain([&**path.end_entity()]) {
            if trusted.is_revoked || self.revocations.names(&certificate.der(), Some(&key)) {
                return Err(HandshakeFault::Revoked);
            }
            key = certificate.subject_public_key_info();
        }

        // A pinned certificate comes here only if `CaConstraints` cannot read it. webpki has checked its dates and
        // usage.
        let is_itself = trusted.certificate.as_der() == &*path.end_entity().der();
        if self.ignores_limits || is_itself {
            return Ok(());
        }

        let unfit = |issuer: &Certificate, reason: ConstraintViolation| {
            HandshakeFault::UnfitIssuer { issuer: issuer.subject(), reason: reason.to_string() }
        };
        // The only limit of an intermediate certificate that webpki does not check.
        for der in path.intermediate_certificates().map(webpki::Cert::der) {
            if CaConstraints::parse(&der).is_ok_and(|limits| !limits.signs_certificates) {
                return Err(unfit(&Certificate::new(&der), ConstraintViolation::KeyUsage));
            }
        }

        let below = path.intermediate_certificates().count();
        trusted.may_issue(below, purpose, now).map_err(|reason| unfit(&trusted.certificate, reason))
    }
}

impl Entry {
    fn may_issue(
        &self,
        below: usize,
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), ConstraintViolation> {
        let limits = self.limits.as_ref().ok_or(ConstraintViolation::Unreadable)?;
        limits.check_issuer(below).and(limits.check_use(purpose, now))
    }

    /// Whether it is no CA, and so is trusted only as itself.
    fn is_pin(&self) -> bool {
        self.limits
            .as_ref()
            .is_some_and(|it| it.check_issuer(0) == Err(ConstraintViolation::NoAuthority))
    }

    fn warn_if_unfit(&self, path: &Path, ignores_limits: bool) {
        let may_issue = |purpose| self.may_issue(0, purpose, UnixTime::now());
        let (of_clients, of_servers) = (may_issue(Purpose::Client), may_issue(Purpose::Server));
        let advice = match of_clients.and(of_servers) {
            _ if self.is_revoked => "is revoked, and is skipped: remove it".to_owned(),
            _ if !self.certificate.has_supported_key() => {
                format!("has a key that is not supported, and is skipped: keys must be {KEYS}")
            }
            _ if self.is_listed => {
                "is in its own revocation list, and still issues others: if it is meant, remove it"
                    .to_owned()
            }
            Ok(()) => return,
            Err(unfit) if ignores_limits => format!(
                "{unfit}, and issues others only while the limits of CAs are ignored: renew or replace it"
            ),
            Err(unfit) if self.is_pin() => {
                format!("{unfit}: it is accepted as itself, and skipped as the issuer of others")
            }
            Err(unfit) if of_clients.or(of_servers).is_ok() => {
                format!("{unfit}, and is skipped as an issuer for that side of a connection")
            }
            Err(unfit) => format!("{unfit}, and is skipped as an issuer: renew or remove it"),
        };
        log::warn!(target: LOG_TARGET, "{}: {:?} {advice}", path.display(), self.certificate.subject());
    }
}
