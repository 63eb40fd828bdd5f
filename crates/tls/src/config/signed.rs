//! The outer form that certificates and revocation lists share (RFC 5280, 4.1 and 5.1).
//!
//! `x509-cert` reads no list of version 1, and does not keep the bytes that were signed.

use rustls::pki_types::SubjectPublicKeyInfoDer;
use webpki::RawPublicKeyEntity;
use x509_cert::der::asn1::{AnyRef, BitStringRef};
use x509_cert::der::{self, Decode, Reader, SliceReader, Tag, Tagged};

use super::algorithms::SIGNATURES;

/// A certificate or a revocation list, as DER.
pub(super) struct Signed<'a> {
    content: &'a [u8],
    algorithm: AnyRef<'a>,
    signature: BitStringRef<'a>,
}

impl<'a> Signed<'a> {
    pub(super) fn parse(der: &'a [u8]) -> der::Result<Self> {
        AnyRef::from_der(der)?.sequence(|parts| {
            Ok(Self {
                content: parts.tlv_bytes()?,
                algorithm: parts.decode()?,
                signature: parts.decode()?,
            })
        })
    }

    /// The fields of the signed content.
    pub(super) fn fields(&self) -> der::Result<Vec<AnyRef<'a>>> {
        elements(AnyRef::from_der(self.content)?)
    }

    /// The serial number and the issuer of a certificate.
    pub(super) fn serial_and_issuer(&self) -> der::Result<(AnyRef<'a>, AnyRef<'a>)> {
        AnyRef::from_der(self.content)?.sequence(|fields| {
            if Tag::peek(fields)? != Tag::Integer {
                fields.tlv_bytes()?; // the version
            }
            let serial = fields.decode()?;
            fields.tlv_bytes()?; // the algorithm
            let issuer = fields.decode()?;
            fields.read_slice(fields.remaining_len())?;
            Ok((serial, issuer))
        })
    }

    /// Whether webpki knows the algorithm of the signature.
    pub(super) fn is_supported(&self) -> bool {
        SIGNATURES.iter().any(|known| *known.signature_alg_id() == *self.algorithm.value())
    }

    /// Whether webpki finds the signature to be one of this key.
    pub(super) fn is_signed_by(&self, key: &SubjectPublicKeyInfoDer<'_>) -> bool {
        let Ok(key) = RawPublicKeyEntity::try_from(key) else { return false };
        let signature = self.signature.raw_bytes();
        SIGNATURES
            .iter()
            .filter(|known| *known.signature_alg_id() == *self.algorithm.value())
            .any(|known| key.verify_signature(*known, self.content, signature).is_ok())
    }
}

/// The elements of a sequence.
pub(super) fn elements(sequence: AnyRef<'_>) -> der::Result<Vec<AnyRef<'_>>> {
    sequence.tag().assert_eq(Tag::Sequence)?;
    let mut reader = SliceReader::new(sequence.value())?;
    let mut all = Vec::new();
    while !reader.is_finished() {
        all.push(reader.decode()?);
    }
    Ok(all)
}
