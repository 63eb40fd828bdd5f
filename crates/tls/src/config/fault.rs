//! Why a handshake failed, in words for the operator.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::{ServerName, UnixTime};
use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, OtherError};
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::der::oid::db::DB;
use x509_cert::der::{DateTime, Reader, SliceReader};

use super::algorithms::KEYS;
use super::constraints::ConstraintViolation;

/// Why a handshake failed. The text is about the other side, and continues a sentence such as "refused 10.0.0.7: ".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HandshakeFault {
    /// The other side does not speak TLS. Check the scheme of its URL.
    #[error("it does not speak TLS: check whether its URL must begin with https")]
    NotTls,
    /// The other side showed no certificate.
    #[error(
        "it showed no certificate, and needs one from a CA that is trusted here, with a key that is {KEYS}"
    )]
    NoCertificate,
    /// The certificate has expired. Renew it.
    #[error("its certificate expired on {at}: renew it")]
    Expired {
        /// The end of its validity.
        at: String,
    },
    /// The certificate is not valid yet. Check the clocks.
    #[error("its certificate is valid only from {at}: check the clocks of both machines")]
    NotYetValid {
        /// The beginning of its validity.
        at: String,
    },
    /// The certificate comes from a CA that is not trusted here.
    #[error(
        "its certificate comes from a CA that is not trusted here, or lacks an intermediate certificate: trust its CA, \
         or add the intermediate one to its file"
    )]
    UnknownIssuer,
    /// A revocation list names the certificate, or that of a CA above it.
    #[error("its certificate is revoked, or that of a CA above it: issue a new one")]
    Revoked,
    /// The certificate is valid for other hosts than the one that was dialled.
    #[error(
        "its certificate is not valid for {expected}, but for {hosts}: issue one that names this host"
    )]
    WrongHost {
        /// The host that was dialled.
        expected: String,
        /// The hosts in the certificate.
        hosts: String,
    },
    /// The certificate is for another purpose: its extended key usage, or that of an intermediate CA, lacks
    /// `clientAuth` or `serverAuth`.
    #[error(
        "its certificate may not be used for this direction: its extended key usage needs clientAuth and serverAuth, \
         and so does that of every CA in its chain that has one"
    )]
    WrongPurpose,
    /// The certificate is that of a CA, and is not itself in the trusted file.
    #[error(
        "its certificate is a CA's own (CA:TRUE), and is not itself trusted here: add it to the trusted file, or let a \
         CA issue another one"
    )]
    IsAuthority,
    /// The certificate is valid, but its owner is not on the list of those allowed.
    #[error(
        "its certificate is valid, but not allowed here: {certificate}; add one of its names to those allowed"
    )]
    NotAllowed {
        /// The certificate's names.
        certificate: String,
    },
    /// The other side has refused this one, with a TLS alert. Its log says more.
    #[error("the peer rejected our handshake: {reason}; see its log")]
    Refused {
        /// The alert that the other side sent.
        reason: String,
    },
    /// The two have no TLS version or cipher suite in common.
    #[error("it has no TLS version or cipher suite in common with this side: {reason}")]
    Incompatible {
        /// What the two sides do not have in common.
        reason: String,
    },
    /// A failure that no other variant describes.
    #[error("the TLS handshake failed: {reason}")]
    Other {
        /// rustls's message.
        reason: String,
    },
    /// A certificate above this one may not issue it: it has expired, is no CA, or has another limit.
    #[error(
        "its certificate comes from {issuer:?}, which {reason}: trust a renewed certificate of that CA, or issue a \
         certificate from another one"
    )]
    UnfitIssuer {
        /// The subject of the issuer's certificate.
        issuer: String,
        /// The constraint that the issuer breaks.
        reason: String,
    },
    /// The certificate, or one above it, has a form or an algorithm that cannot be checked here.
    #[error("its certificate {reason}")]
    Unsupported {
        /// The cause and the remedy.
        reason: String,
    },
}

impl HandshakeFault {
    /// The reason behind an I/O error, if it is one of TLS.
    #[must_use]
    pub fn of_io(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref::<Error>().map(Self::from)
    }

    /// A short name for metrics.
    #[must_use]
    pub const fn label(&self) -> &'static str {
        match self {
            Self::NotTls => "not_tls",
            Self::NoCertificate => "no_certificate",
            Self::Expired { .. } => "certificate_expired",
            Self::NotYetValid { .. } => "certificate_not_yet_valid",
            Self::UnknownIssuer => "certificate_unknown_ca",
            Self::Revoked => "certificate_revoked",
            Self::WrongHost { .. } => "certificate_wrong_host",
            Self::WrongPurpose => "certificate_wrong_purpose",
            Self::IsAuthority => "certificate_of_ca",
            Self::NotAllowed { .. } => "certificate_not_allowed",
            Self::Refused { .. } => "tls_refused",
            Self::Incompatible { .. } => "tls_incompatible",
            Self::Other { .. } => "tls_failed",
            Self::UnfitIssuer { .. } => "certificate_unfit_ca",
            Self::Unsupported { .. } => "certificate_unsupported",
        }
    }

    /// The error that a verifier returns for it. rustls's own variant, where there is one, decides the alert.
    pub(super) fn into_error(self) -> Error {
        match self {
            Self::Revoked => CertificateError::Revoked,
            Self::UnknownIssuer => CertificateError::UnknownIssuer,
            Self::WrongHost { expected, hosts } => match ServerName::try_from(expected) {
                Ok(expected) => {
                    CertificateError::NotValidForNameContext { expected, presented: vec![hosts] }
                }
                Err(_) => CertificateError::NotValidForName,
            },
            fault => CertificateError::Other(OtherError(Arc::new(fault))),
        }
        .into()
    }
}

impl From<&Error> for HandshakeFault {
    fn from(error: &Error) -> Self {
        match error {
            Error::InvalidMessage(
                InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
            ) => Self::NotTls,
            Error::NoCertificatesPresented => Self::NoCertificate,
            Error::InvalidCertificate(error) => of_certificate(error),
            Error::AlertReceived(alert) => Self::Refused { reason: of_alert(*alert) },
            Error::PeerIncompatible(reason) => Self::Incompatible { reason: format!("{reason:?}") },
            error => Self::Other { reason: error.to_string() },
        }
    }
}

fn of_certificate(error: &CertificateError) -> HandshakeFault {
    const UNKNOWN_DATE: &str = "an unknown date";

    match error {
        CertificateError::Expired => HandshakeFault::Expired { at: UNKNOWN_DATE.to_owned() },
        CertificateError::ExpiredContext { not_after, .. } => {
            HandshakeFault::Expired { at: date(not_after.as_secs()) }
        }
        CertificateError::NotValidYet => {
            HandshakeFault::NotYetValid { at: UNKNOWN_DATE.to_owned() }
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            HandshakeFault::NotYetValid { at: date(not_before.as_secs()) }
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            HandshakeFault::UnknownIssuer
        }
        CertificateError::Revoked => HandshakeFault::Revoked,
        CertificateError::NotValidForNameContext { expected, presented } => {
            let hosts =
                if presented.is_empty() { "no host".to_owned() } else { presented.join(", ") };
            HandshakeFault::WrongHost { expected: expected.to_str().into_owned(), hosts }
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            HandshakeFault::WrongPurpose
        }
        CertificateError::Other(OtherError(other)) => {
            let explained = other.downcast_ref::<webpki::Error>().map(explain);
            let fault = explained.or_else(|| other.downcast_ref().cloned());
            fault.unwrap_or_else(|| HandshakeFault::Other { reason: error.to_string() })
        }
        error => HandshakeFault::Other { reason: error.to_string() },
    }
}

/// The error that a verifier returns if webpki finds no valid path.
pub(super) fn of_path(error: webpki::Error) -> Error {
    match error {
        webpki::Error::CertExpired { time, not_after } => {
            CertificateError::ExpiredContext { time, not_after }
        }
        webpki::Error::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        webpki::Error::InvalidCertValidity => CertificateError::Expired,
        webpki::Error::UnknownIssuer => CertificateError::UnknownIssuer,
        webpki::Error::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        #[allow(deprecated)] // as `Purpose` returns it
        webpki::Error::RequiredEkuNotFound => CertificateError::InvalidPurpose,
        error => CertificateError::Other(OtherError(Arc::new(error))),
    }
    .into()
}

/// The error that a verifier returns if a pinned certificate is used beyond its own limits.
pub(super) fn of_pinned(unfit: ConstraintViolation, time: UnixTime) -> Error {
    match unfit {
        ConstraintViolation::Expired(at) => {
            CertificateError::ExpiredContext { time, not_after: unix_time(at) }
        }
        ConstraintViolation::NotYetValid(at) => {
            CertificateError::NotValidYetContext { time, not_before: unix_time(at) }
        }
        _ => CertificateError::InvalidPurpose,
    }
    .into()
}

fn unix_time(date: DateTime) -> UnixTime {
    UnixTime::since_unix_epoch(date.unix_duration())
}

/// Cause and remedy for the errors of webpki that rustls has no variant for, or shows as bytes.
fn explain(error: &webpki::Error) -> HandshakeFault {
    use webpki::Error as E;
    let reason = match error {
        E::CaUsedAsEndEntity => return HandshakeFault::IsAuthority,
        E::UnsupportedCertVersion => {
            "is not of X.509 version 3: issue one with extensions (`-extfile` of `openssl x509`)".into()
        }
        E::UnsupportedCriticalExtension => {
            "or an intermediate one has a critical extension that cannot be checked here, such as \
             certificatePolicies: issue it without the mark `critical` on that extension"
                .into()
        }
        E::UnsupportedSignatureAlgorithmContext(context) => format!(
            "or an intermediate one is signed with {}, which is not supported: sign it with SHA-256",
            algorithm(&context.signature_algorithm_id)
        ),
        E::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            format!("comes from a CA whose key is not supported: use a CA with {KEYS}")
        }
        E::EndEntityUsedAsCa => {
            "comes from an intermediate certificate that is not a CA (it lacks CA:TRUE): issue one from a CA".into()
        }
        E::PathLenConstraintViolated | E::MaximumPathDepthExceeded => {
            "has more intermediate CAs above it than are allowed (pathlen): issue one from a higher CA".into()
        }
        E::NameConstraintViolation => {
            "has a name that its CA may not issue (nameConstraints): issue one without that name".into()
        }
        error => format!(
            "or an intermediate one cannot be checked ({error}): look at it with `openssl x509 -text`, and issue \
             another one"
        ),
    };
    HandshakeFault::Unsupported { reason }
}

/// The name of an algorithm, from the content of its identifier.
fn algorithm(identifier: &[u8]) -> String {
    match SliceReader::new(identifier).and_then(|mut reader| reader.decode::<ObjectIdentifier>()) {
        Ok(oid) => DB.by_oid(&oid).map_or_else(|| format!("the algorithm {oid}"), str::to_owned),
        Err(_) => "an unknown algorithm".to_owned(),
    }
}

fn date(seconds: u64) -> String {
    DateTime::from_unix_duration(Duration::from_secs(seconds))
        .map_or_else(|_| format!("second {seconds}"), |date| date.to_string())
}

/// The reason in an alert. Go sends `bad_certificate` for most of them.
fn of_alert(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::BadCertificate | AlertDescription::CertificateUnknown => {
            "it does not accept this side's certificate".to_owned()
        }
        AlertDescription::CertificateExpired => "this side's certificate has expired".to_owned(),
        AlertDescription::CertificateRevoked => "this side's certificate is revoked".to_owned(),
        AlertDescription::CertificateRequired => "it demands a certificate".to_owned(),
        AlertDescription::UnknownCA => {
            "it does not trust the CA of this side's certificate".to_owned()
        }
        AlertDescription::UnsupportedCertificate => {
            "this side's certificate may not be used for this direction".to_owned()
        }
        AlertDescription::ProtocolVersion => "it does not speak this version of TLS".to_owned(),
        alert => format!("{alert:?}"),
    }
}
