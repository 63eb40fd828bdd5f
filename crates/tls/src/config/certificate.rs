//! The certificate of the other side.

use std::fmt;
use std::net::IpAddr;

use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_cert::der::asn1::{
    AnyRef, BmpString, Ia5StringRef, OctetString, PrintableStringRef, TeletexStringRef, UintRef,
    Utf8StringRef,
};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::oid::db::rfc5912::RSA_ENCRYPTION;
use x509_cert::der::{Any, Decode, Encode};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{AuthorityKeyIdentifier, SubjectAltName};

use super::algorithms::SIGNATURES;
use super::signed::elements;

/// The certificate with which the other side of a connection has proven its identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate(CertificateDer<'static>);

impl Certificate {
    /// The peer's own certificate: the first of those that rustls's `peer_certificates` returns.
    #[must_use]
    pub fn of_peer(chain: Option<&[CertificateDer<'_>]>) -> Option<Self> {
        chain?.first().map(|leaf| Self(leaf.clone().into_owned()))
    }

    pub(super) fn new(der: &CertificateDer<'_>) -> Self {
        Self(der.clone().into_owned())
    }

    /// The certificate as DER.
    pub(super) fn as_der(&self) -> &[u8] {
        &self.0
    }

    /// Whether the certificate is valid for a host: a name, or an address without brackets. As everywhere in TLS, only
    /// the subject's alternative names count.
    #[must_use]
    pub fn is_for_host(&self, host: &str) -> bool {
        let Ok(name) = ServerName::try_from(host) else { return false };
        ParsedCertificate::try_from(&self.0)
            .is_ok_and(|certificate| verify_server_name(&certificate, &name).is_ok())
    }

    /// The hosts for which the certificate is valid, with wildcards as they are written.
    #[must_use]
    pub fn hosts(&self) -> Vec<String> {
        let Some(certificate) = self.parse() else { return Vec::new() };
        let Ok(Some((_, SubjectAltName(names)))) = certificate.tbs_certificate().get_extension()
        else {
            return Vec::new();
        };
        names.iter().filter_map(host).collect()
    }

    /// The subject's common name, if there is one.
    #[must_use]
    pub fn common_name(&self) -> Option<String> {
        let certificate = self.parse()?;
        let mut parts = certificate.tbs_certificate().subject().iter();
        parts.find(|part| part.oid == COMMON_NAME).and_then(|part| text(&part.value))
    }

    /// The subject's whole name, for messages.
    pub(super) fn subject(&self) -> String {
        let subject =
            self.parse().map(|certificate| certificate.tbs_certificate().subject().to_string());
        subject.unwrap_or_else(|| "an unreadable name".to_owned())
    }

    /// Its hosts, for messages.
    pub(super) fn hosts_in_words(&self) -> String {
        let hosts: Vec<_> = self.hosts().into_iter().map(host_in_words).collect();
        if hosts.is_empty() { "no host".to_owned() } else { hosts.join(", ") }
    }

    /// False if its key is known to verify no signature here. Only explains a failure: ring reports a short RSA key as
    /// a wrong signature.
    pub(super) fn has_supported_key(&self) -> bool {
        self.inspect_key().unwrap_or(true)
    }

    /// Whether its key is supported; `None` if the key cannot be read.
    fn inspect_key(&self) -> Option<bool> {
        let certificate = self.parse()?;
        let key = certificate.tbs_certificate().subject_public_key_info();
        if key.algorithm.oid == RSA_ENCRYPTION {
            let numbers = AnyRef::from_der(key.subject_public_key.raw_bytes()).ok()?;
            let modulus: UintRef<'_> = elements(numbers).ok()?.first()?.decode_as().ok()?;
            return Some(modulus.as_bytes().len() >= 2048 / 8);
        }

        let algorithm = key.algorithm.to_der().ok()?;
        let algorithm = AnyRef::from_der(&algorithm).ok()?.value();
        Some(SIGNATURES.iter().any(|known| *known.public_key_alg_id() == *algorithm))
    }

    /// The end of its validity.
    pub(super) fn expiry(&self) -> Option<String> {
        Some(self.parse()?.tbs_certificate().validity().not_after.to_string())
    }

    pub(super) fn parse(&self) -> Option<x509_cert::Certificate> {
        x509_cert::Certificate::from_der(&self.0).ok()
    }
}

/// Its name and hosts, for messages.
impl fmt::Display for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hosts = self.hosts_in_words();
        match self.common_name() {
            Some(name) => write!(f, "{name:?}, valid for {hosts}"),
            None => write!(f, "a certificate valid for {hosts}"),
        }
    }
}

fn host(name: &GeneralName) -> Option<String> {
    match name {
        GeneralName::DnsName(name) => Some(name.to_string()),
        GeneralName::IpAddress(address) => {
            let bytes = address.as_bytes();
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let v6 = <[u8; 16]>::try_from(bytes).map(IpAddr::from);
            Some(v4.or(v6).ok()?.to_string())
        }
        _ => None,
    }
}

/// A host for messages, with an explanation if it is a wildcard that matches nothing.
fn host_in_words(host: String) -> String {
    match host.strip_prefix("*.") {
        Some(rest) if !rest.contains('.') => {
            format!(
                "{host} (which fits no host: a wildcard needs two labels after it, as in *.{rest}.local)"
            )
        }
        _ => host,
    }
}

/// The id by which a certificate or a revocation list names its issuer's key.
pub(super) fn issuer_key_id(extensions: &[Extension]) -> Option<OctetString> {
    let id = extensions.iter().find(|it| it.extn_id == AuthorityKeyIdentifier::OID)?;
    AuthorityKeyIdentifier::from_der(id.extn_value.as_bytes()).ok()?.key_identifier
}

/// The text of an attribute, whose encoding its issuer has chosen.
pub(super) fn text(value: &Any) -> Option<String> {
    if let Ok(text) = value.decode_as::<Utf8StringRef<'_>>() {
        return Some(text.as_str().to_owned());
    }
    if let Ok(text) = value.decode_as::<PrintableStringRef<'_>>() {
        return Some(text.as_str().to_owned());
    }
    if let Ok(text) = value.decode_as::<Ia5StringRef<'_>>() {
        return Some(text.as_str().to_owned());
    }
    if let Ok(text) = value.decode_as::<TeletexStringRef<'_>>() {
        return Some(text.as_str().to_owned());
    }
    value.decode_as::<BmpString>().ok().map(|text| text.to_string())
}
