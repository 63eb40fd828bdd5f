//! The trusted certificates, and whether a chain leads to one of them.
//!
//! webpki builds and validates the path. What is added here refuses more (C7, C8), or accepts the exact bytes of a
//! certificate that the operator has listed.
//!
//! A path that webpki cannot check stays refused, even where etcd accepts it.

use std::cell::Cell;
use std::cmp::Reverse;
use std::path::Path;

use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, TrustAnchor, UnixTime};
use rustls::{DistinguishedName, Error};
use webpki::{EndEntityCert, VerifiedPath};
use x509_cert::der::asn1::OctetString;

use super::algorithms::{KEYS, SIGNATURES};
use super::certificate::issuer_key_id;
use super::constraints::{CaConstraints, ConstraintViolation, Purpose};
use super::files::certificates;
use super::revocation::Revocations;
use super::signed::Signed;
use super::{Certificate, HandshakeFault, TlsError, Usage, Validity, fault};

const LOG_TARGET: &str = "oarlock_transport::tls::trust";

/// How many CAs above a trusted certificate are looked up: as many as webpki allows in a path.
const MAX_CAS_ABOVE: usize = 6;

/// Up to this many trusted certificates are simply tried in their order. Among more, as many may be tried first.
const FEW_CAS: usize = 4;

/// The most bytes of issuers' names that a client is told. TLS allows 64 KiB, and Java's clients accept 32 KiB for the
/// whole message.
const MAX_HINT_BYTES: usize = 31 << 10;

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
        let mut anchors = Vec::new();
        let mut entries = Vec::new();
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
            let key_ids = store.entries.iter().map(Entry::key_id);
            store.revocations = Revocations::load(path, bytes, store.anchors.iter().zip(key_ids))?;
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
        // Finding the issuers costs a signature for each certificate.
        if !self.entries.iter().any(|entry| self.revocations.may_name(entry.certificate.as_der())) {
            return;
        }

        let issuers: Vec<_> = (0..self.entries.len()).map(|at| self.issuers_of(at)).collect();
        for (at, issuers) in issuers.iter().enumerate() {
            let key = issuers.first().map(|issuer| &self.entries[*issuer].key);
            let is_listed = self.revocations.names(self.entries[at].certificate.as_der(), key);
            self.entries[at].is_listed = is_listed;
            // Scripts often give a root the same serial number as the first certificate that it issues.
            let is_root = issuers.contains(&at) && !self.entries[at].is_pin();
            self.entries[at].is_revoked = is_listed && !is_root;
        }

        while let Some(at) =
            (0..issuers.len()).find(|&at| self.inherits_revocation(at, &issuers[at]))
        {
            self.entries[at].is_revoked = true;
        }
    }

    /// Whether the certificate at `at` is not marked as revoked yet, although all of its `issuers` are.
    fn inherits_revocation(&self, at: usize, issuers: &[usize]) -> bool {
        !self.entries[at].is_revoked
            && !issuers.is_empty()
            && issuers.iter().all(|&issuer| self.entries[issuer].is_revoked)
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

        let has_name = |at: &usize| *self.anchors[*at].subject == *issuer.value();
        let mut issuers = Vec::from_iter((0..self.anchors.len()).filter(has_name));
        if signed.is_supported() {
            let likely = self.named_by(&entry.certificate).into_iter().filter(has_name);
            let mut keys = likely.chain(issuers.clone()).map(|at| &self.entries[at].key);
            let signer = keys.find(|key| signed.is_signed_by(key));
            issuers.retain(|at| Some(&self.entries[*at].key) == signer);
        }
        issuers
    }

    /// The positions of the trusted certificates whose key id a certificate gives as its issuer's. They are tried
    /// first, because each of the CAs that share a name costs a signature.
    fn named_by(&self, certificate: &Certificate) -> Vec<usize> {
        if self.entries.len() <= FEW_CAS {
            return Vec::new();
        }

        let id =
            certificate.parse().and_then(|it| issuer_key_id(it.tbs_certificate().extensions()?));
        let Some(id) = id else { return Vec::new() };
        let has_id = |at: &usize| self.entries[*at].key_id() == Some(&id);
        (0..self.entries.len()).filter(has_id).take(FEW_CAS).collect()
    }

    /// The lives of the trusted certificates, which are in the file `path`. `own` are this side's certificates.
    pub(super) fn validities(&self, path: &Path, own: &[&CertificateDer<'_>]) -> Vec<Validity> {
        // Each life, and which of the own certificates its CA has issued.
        let mut trusted = Vec::new();
        for (entry, anchor) in self.entries.iter().zip(&self.anchors) {
            let has_issued = |der: &&CertificateDer<'_>| {
                issuer_name(der) == Some(&anchor.subject)
                    && Signed::parse(der).is_ok_and(|own| own.is_signed_by(&entry.key))
            };
            let issued: Vec<_> = own.iter().map(has_issued).collect();
            trusted.extend(Validity::of(path, &entry.certificate, Usage::Ca).zip(Some(issued)));
        }

        // Only a life that ends later can replace another, so those come first.
        let mut by_end = Vec::from_iter(&trusted);
        by_end.sort_by_key(|(validity, _)| Reverse(validity.not_after));
        let mut validities = Vec::new();
        for (validity, issued) in &trusted {
            // A CA that was renewed with its name and key has issued the same certificates.
            let mut later =
                by_end.iter().take_while(|(other, _)| other.not_after > validity.not_after);
            // A certificate counts as replaced by a later one of its subject that begins no earlier, and has signed all
            // of this side's own certificates that it has signed. Its end then causes no warning (C13).
            let is_replaced = later.any(|(other, covers)| {
                other.subject == validity.subject
                    && other.not_before >= validity.not_before
                    && issued.iter().zip(covers).all(|(a, b)| a <= b)
            });
            let mut validity = validity.clone();
            if is_replaced {
                validity.usage = Usage::ReplacedCa;
            }
            validities.push(validity);
        }
        validities
    }

    /// Whether a list names one of the CAs above `trusted` that the peer has sent. They are found by their names.
    fn is_below_revoked(&self, trusted: &Entry, sent: &[CertificateDer<'_>]) -> bool {
        let chain = std::iter::successors(Some(trusted.certificate.as_der()), |below| {
            sent_issuer(below, sent)
        });
        chain.skip(1).take(MAX_CAS_ABOVE).any(|der| self.revocations.names(der, None))
    }

    /// The issuers to name to a client. Go's clients show only a certificate whose issuer is named, so that of a pinned
    /// certificate is, too. If the names do not fit, none is named, which invites a certificate of any issuer.
    pub(super) fn issuer_hints(&self) -> Vec<DistinguishedName> {
        let pinned = self.entries.iter().filter(|entry| entry.is_pin());
        let issuers = pinned.filter_map(|entry| issuer_name(entry.certificate.as_der()));
        let subjects = self.anchors.iter().map(|anchor| &*anchor.subject);

        let mut names: Vec<&[u8]> = subjects.chain(issuers).collect();
        names.sort_unstable();
        names.dedup();

        let hints = Vec::from_iter(names.into_iter().map(DistinguishedName::in_sequence));
        let bytes: usize = hints.iter().map(|hint| size_of::<u16>() + hint.as_ref().len()).sum();
        if bytes > MAX_HINT_BYTES { Vec::new() } else { hints }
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

        if let Some(pinned) = self.entries.iter().find(|entry| entry.certificate.as_der() == &**der)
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
        let verify_with = |anchors| {
            leaf.verify_for_usage(
                &SIGNATURES,
                anchors,
                intermediates,
                now,
                purpose,
                None,
                Some(&check),
            )
        };

        // webpki tries the CAs of one name in their order, and gives up after 100 signatures.
        let chain = std::iter::once(der).chain(intermediates).take(1 + MAX_CAS_ABOVE);
        let mut named = chain.map(|der| self.named_by(&Certificate::new(der)));
        let likely = named.find(|positions| !positions.is_empty());
        if likely.into_iter().flatten().any(|at| verify_with(&self.anchors[at..=at]).is_ok()) {
            return Ok(());
        }

        let verified = verify_with(&self.anchors);
        match (verified, refusal.take()) {
            (Ok(_), _) => Ok(()),
            (Err(_), Some(fault)) => Err(fault.into_error()),
            (Err(error), None) => Err(fault::of_path(error)),
        }
    }

    /// Whether a certificate that was accepted at the time `at` is revoked now. Other faults do not count.
    pub(super) fn revokes(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        at: UnixTime,
    ) -> bool {
        // A listed certificate also counts if its CA has left the trusted file, so that no path is found.
        if self.revocations.names(der, None) {
            return true;
        }

        [Purpose::Client, Purpose::Server].into_iter().any(|purpose| {
            let verified = self.verify(der, intermediates, purpose, at);
            verified.is_err_and(|error| HandshakeFault::from(&error) == HandshakeFault::Revoked)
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

        // The only limit of an intermediate certificate that webpki does not check.
        for der in path.intermediate_certificates().map(webpki::Cert::der) {
            if CaConstraints::parse(&der).is_ok_and(|limits| !limits.signs_certificates) {
                return Err(unfit_issuer(&Certificate::new(&der), ConstraintViolation::KeyUsage));
            }
        }

        let below = path.intermediate_certificates().count();
        trusted
            .may_issue(below, purpose, now)
            .map_err(|reason| unfit_issuer(&trusted.certificate, reason))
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

    fn key_id(&self) -> Option<&OctetString> {
        self.limits.as_ref()?.key_id.as_ref()
    }

    /// Whether it is no CA, and so is trusted only as itself.
    fn is_pin(&self) -> bool {
        self.limits
            .as_ref()
            .is_some_and(|limits| limits.check_issuer(0) == Err(ConstraintViolation::NoAuthority))
    }

    fn warn_if_unfit(&self, path: &Path, ignores_limits: bool) {
        if let Some(advice) = self.advice(ignores_limits) {
            log::warn!(target: LOG_TARGET, "{}: {:?} {advice}", path.display(), self.certificate.subject());
        }
    }

    /// Why the certificate is unfit, and what to do about it. `None` if it is fit.
    fn advice(&self, ignores_limits: bool) -> Option<String> {
        if self.is_revoked {
            return Some("is revoked, and is skipped: remove it".to_owned());
        }
        if !self.certificate.has_supported_key() {
            return Some(format!(
                "has a key that is not supported, and is skipped: keys must be {KEYS}"
            ));
        }
        if self.is_listed {
            let advice =
                "is in its own revocation list, and still issues others: if it is meant, remove it";
            return Some(advice.to_owned());
        }

        let for_clients = self.may_issue(0, Purpose::Client, UnixTime::now());
        let for_servers = self.may_issue(0, Purpose::Server, UnixTime::now());
        let unfit = for_clients.and(for_servers).err()?;
        let advice = if ignores_limits {
            format!(
                "{unfit}, and issues others only while the limits of CAs are ignored: renew or replace it"
            )
        } else if self.is_pin() {
            format!("{unfit}: it is accepted as itself, and skipped as the issuer of others")
        } else if for_clients.is_ok() || for_servers.is_ok() {
            format!("{unfit}, and is skipped as an issuer for that side of a connection")
        } else {
            format!("{unfit}, and is skipped as an issuer: renew or remove it")
        };
        Some(advice)
    }
}

fn issuer_name(der: &[u8]) -> Option<&[u8]> {
    let (_, issuer) = Signed::parse(der).ok()?.serial_and_issuer().ok()?;
    Some(issuer.value())
}

/// The certificate in `sent` that has the name of `below`'s issuer. A root is left out, as in `mark_revoked`.
fn sent_issuer<'a>(below: &[u8], sent: &'a [CertificateDer<'_>]) -> Option<&'a [u8]> {
    let name = issuer_name(below)?;
    let issuer = sent.iter().find(|der| {
        let has_name =
            webpki::anchor_from_trusted_cert(der).is_ok_and(|anchor| *anchor.subject == *name);
        has_name && issuer_name(der) != Some(name)
    })?;
    Some(issuer)
}

fn unfit_issuer(issuer: &Certificate, reason: ConstraintViolation) -> HandshakeFault {
    HandshakeFault::UnfitIssuer { issuer: issuer.subject(), reason: reason.to_string() }
}
