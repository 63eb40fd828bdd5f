//! The limits that a certificate states for itself (C8). webpki takes only name, key and name constraints from a
//! trusted certificate. These checks can only refuse a path that webpki has found valid.

use rustls::pki_types::UnixTime;
use webpki::{ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter};
use x509_cert::der::asn1::{ObjectIdentifier, OctetString};
use x509_cert::der::oid::db::rfc5280::{
    ANY_EXTENDED_KEY_USAGE, ID_KP_CLIENT_AUTH, ID_KP_SERVER_AUTH,
};
use x509_cert::der::{self, DateTime, Decode};
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage, SubjectKeyIdentifier};
use x509_cert::{Certificate, Version};

/// The side of a connection that shows a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Client,
    Server,
}

impl Purpose {
    /// The extended key usages that allow it. As in Go, `anyExtendedKeyUsage` is one.
    const fn usages(self) -> [ObjectIdentifier; 2] {
        match self {
            Self::Client => [ID_KP_CLIENT_AUTH, ANY_EXTENDED_KEY_USAGE],
            Self::Server => [ID_KP_SERVER_AUTH, ANY_EXTENDED_KEY_USAGE],
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Client => "clientAuth",
            Self::Server => "serverAuth",
        }
    }
}

impl ExtendedKeyUsageValidator for Purpose {
    fn validate(&self, named: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let named = named.collect::<Result<Vec<_>, _>>()?;
        let is_named =
            self.usages().iter().any(|usage| named.contains(&KeyPurposeId::new(usage.as_bytes())));
        if named.is_empty() || is_named {
            return Ok(());
        }
        #[allow(deprecated)] // its successor only adds details that no message shows
        Err(webpki::Error::RequiredEkuNotFound)
    }
}

/// The limit that a certificate breaks. The text continues "it ".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ConstraintViolation {
    #[error("expired on {0}")]
    Expired(DateTime),
    #[error("is valid only from {0}")]
    NotYetValid(DateTime),
    #[error("has an extended key usage without {}", .0.name())]
    Purpose(Purpose),
    #[error("is not a CA (it lacks CA:TRUE)")]
    NoAuthority,
    #[error("has a key usage without keyCertSign")]
    KeyUsage,
    #[error("allows only {0} intermediate CAs below it (pathlen)")]
    PathLength(u8),
    #[error("has limits that cannot be read")]
    Unreadable,
}

#[derive(Debug)]
pub(super) struct CaConstraints {
    valid: (DateTime, DateTime),
    usages: Option<Vec<ObjectIdentifier>>,
    is_authority: bool,
    pub(super) signs_certificates: bool,
    path_length: Option<u8>,
    /// The id by which the certificates that it issues name its key. It is a hint, and proves nothing.
    pub(super) key_id: Option<OctetString>,
}

impl CaConstraints {
    pub(super) fn parse(der: &[u8]) -> der::Result<Self> {
        let certificate = Certificate::from_der(der)?;
        let fields = certificate.tbs_certificate();
        let constraints =
            fields.get_extension::<BasicConstraints>()?.map(|(_, constraints)| constraints);
        let usages = fields.get_extension::<ExtendedKeyUsage>()?.map(|(_, usages)| usages.0);
        let key_usage = fields.get_extension::<KeyUsage>()?.map(|(_, usage)| usage);
        let key_id = fields.get_extension::<SubjectKeyIdentifier>().unwrap_or_default();

        // Version 1 has no extensions, so such a root cannot say that it is a CA.
        let is_old_root = fields.version() == Version::V1 && fields.subject() == fields.issuer();
        let validity = fields.validity();
        Ok(Self {
            valid: (validity.not_before.to_date_time(), validity.not_after.to_date_time()),
            usages,
            is_authority: constraints.as_ref().map_or(is_old_root, |constraints| constraints.ca),
            signs_certificates: key_usage.is_none_or(|usage| usage.key_cert_sign()),
            path_length: constraints.and_then(|constraints| constraints.path_len_constraint),
            key_id: key_id.map(|(_, id)| id.0),
        })
    }

    /// Checks the limits that bind every use: dates and extended key usage.
    pub(super) fn check_use(
        &self,
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), ConstraintViolation> {
        let (from, until) = self.valid;
        if now.as_secs() < from.unix_duration().as_secs() {
            return Err(ConstraintViolation::NotYetValid(from));
        }
        if now.as_secs() > until.unix_duration().as_secs() {
            return Err(ConstraintViolation::Expired(until));
        }

        if let Some(usages) = &self.usages
            && !purpose.usages().iter().any(|usage| usages.contains(usage))
        {
            return Err(ConstraintViolation::Purpose(purpose));
        }
        Ok(())
    }

    /// Checks the further limits of an issuer with this number of intermediate CAs below it.
    pub(super) fn check_issuer(&self, intermediates: usize) -> Result<(), ConstraintViolation> {
        if !self.is_authority {
            return Err(ConstraintViolation::NoAuthority);
        }
        if !self.signs_certificates {
            return Err(ConstraintViolation::KeyUsage);
        }
        if let Some(most) = self.path_length
            && intermediates > usize::from(most)
        {
            return Err(ConstraintViolation::PathLength(most));
        }
        Ok(())
    }
}
