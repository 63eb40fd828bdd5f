//! Why a handshake failed, in words for the operator.

use std::io;
use std::time::Duration;

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};
use x509_cert::der::DateTime;

use super::rules::NotAllowed;

/// Why a handshake failed. The text is about the other side, and continues a sentence such as "refused 10.0.0.7: ".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HandshakeFault {
    /// The other side does not speak TLS. Check the scheme of its URL.
    #[error("it does not speak TLS: check whether its URL must begin with https")]
    NotTls,
    /// The other side showed no certificate.
    #[error("it showed no certificate, and needs one from a CA that is trusted here")]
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
    /// A revocation list names the certificate.
    #[error("its certificate is revoked: issue a new one")]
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
    /// The certificate is for another purpose: its extended key usage lacks `clientAuth` or `serverAuth`.
    #[error(
        "its certificate may not be used for this direction: its extended key usage needs clientAuth and serverAuth"
    )]
    WrongPurpose,
    /// The certificate is that of a CA, which cannot identify a host.
    #[error(
        "its certificate is a CA's own (CA:TRUE), which cannot identify a host: let the CA issue another one"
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
    #[error("it refused this side: {reason}; see its log")]
    Refused {
        /// The reason.
        reason: String,
    },
    /// The two have no TLS version or cipher suite in common.
    #[error("it has no TLS version or cipher suite in common with this side: {reason}")]
    Incompatible {
        /// The details.
        reason: String,
    },
    /// Anything else.
    #[error("the TLS handshake failed: {reason}")]
    Other {
        /// rustls's message.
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
        }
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
    let unknown = || "an unknown date".to_owned();
    match error {
        CertificateError::Expired => HandshakeFault::Expired { at: unknown() },
        CertificateError::ExpiredContext { not_after, .. } => {
            HandshakeFault::Expired { at: date(not_after.as_secs()) }
        }
        CertificateError::NotValidYet => HandshakeFault::NotYetValid { at: unknown() },
        CertificateError::NotValidYetContext { not_before, .. } => {
            HandshakeFault::NotYetValid { at: date(not_before.as_secs()) }
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            HandshakeFault::UnknownIssuer
        }
        CertificateError::Revoked => HandshakeFault::Revoked,
        CertificateError::NotValidForNameContext { expected, presented } => {
            HandshakeFault::WrongHost {
                expected: expected.to_str().into_owned(),
                hosts: if presented.is_empty() {
                    "no host".to_owned()
                } else {
                    presented.join(", ")
                },
            }
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            HandshakeFault::WrongPurpose
        }
        CertificateError::Other(other) => match other.0.downcast_ref::<NotAllowed>() {
            Some(refused) => {
                HandshakeFault::NotAllowed { certificate: refused.certificate.clone() }
            }
            // webpki's error has no type here.
            None if format!("{other:?}").contains("CaUsedAsEndEntity") => {
                HandshakeFault::IsAuthority
            }
            None if format!("{other:?}").contains("UnsupportedCertVersion") => {
                let reason = "its certificate is not of X.509 version 3: issue one with extensions \
                              (`-extfile` of `openssl x509`)";
                HandshakeFault::Other { reason: reason.to_owned() }
            }
            None => HandshakeFault::Other { reason: error.to_string() },
        },
        error => HandshakeFault::Other { reason: error.to_string() },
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
