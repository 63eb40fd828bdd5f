//! Reads keys from PEM files, into the forms that [`provider`](super::provider) takes.
//!
//! The label of a block is ignored, as in etcd. The first block that holds a fitting key counts.

use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey};
use p256::pkcs8::{DecodePrivateKey, EncodePrivateKey, PrivateKeyInfoRef};
use ring::signature::{Ed25519KeyPair, KeyPair, RsaKeyPair};
use x509_cert::{
    Certificate,
    der::{Decode, asn1::UintRef},
    spki::SubjectPublicKeyInfoOwned,
};

use super::provider;

/// The sizes of a modulus with which ring verifies.
const RSA_MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;

/// The keys that a method takes, for messages.
pub(super) fn needs(method: Algorithm) -> &'static str {
    match (method.family(), method) {
        (AlgorithmFamily::Hmac, _) => "a secret that is not empty",
        (AlgorithmFamily::Rsa, _) => "RSA with 2048, 3072 or 4096 bits, as unencrypted PEM",
        (AlgorithmFamily::Ec, Algorithm::ES256) => "ECDSA with P-256, as unencrypted PEM",
        (AlgorithmFamily::Ec, _) => "ECDSA with P-384, as unencrypted PEM",
        (AlgorithmFamily::Ed, _) => "Ed25519, as unencrypted PEM",
    }
}

pub(super) fn is_symmetric(method: Algorithm) -> bool {
    method.family() == AlgorithmFamily::Hmac
}

pub(super) fn are_equal(one: &DecodingKey, other: &DecodingKey) -> bool {
    one.try_get_as_bytes().ok() == other.try_get_as_bytes().ok()
}

/// The private key in a file, as PKCS#8, PKCS#1 or SEC1, and its public half.
pub(super) fn private(method: Algorithm, file: &[u8]) -> Option<(EncodingKey, DecodingKey)> {
    let parse = match method.family() {
        AlgorithmFamily::Hmac => {
            return EncodingKey::from_secret(file).ok().zip(DecodingKey::from_secret(file).ok());
        }
        AlgorithmFamily::Rsa => rsa_pair,
        AlgorithmFamily::Ec => ecdsa_pair,
        AlgorithmFamily::Ed => ed25519_pair,
    };
    pem::parse_many(file).ok()?.iter().find_map(|block| parse(method, block.contents()))
}

fn rsa_pair(_: Algorithm, der: &[u8]) -> Option<(EncodingKey, DecodingKey)> {
    let pkcs1 = PrivateKeyInfoRef::try_from(der).map_or(der, |info| info.private_key.as_bytes());
    let pair = RsaKeyPair::from_der(pkcs1).ok()?;
    Some((EncodingKey::from_rsa_der(pkcs1), DecodingKey::from_rsa_der(pair.public_key().as_ref())))
}

/// ring takes only PKCS#8 that includes the public half, so the key is written anew.
fn ecdsa_pair(method: Algorithm, der: &[u8]) -> Option<(EncodingKey, DecodingKey)> {
    let pkcs8 = if method == Algorithm::ES256 {
        let key = p256::SecretKey::from_pkcs8_der(der).ok();
        key.or_else(|| p256::SecretKey::from_sec1_der(der).ok())?.to_pkcs8_der().ok()?
    } else {
        let key = p384::SecretKey::from_pkcs8_der(der).ok();
        key.or_else(|| p384::SecretKey::from_sec1_der(der).ok())?.to_pkcs8_der().ok()?
    };
    let pair = provider::ecdsa_pair(method, pkcs8.as_bytes())?;
    let public = DecodingKey::from_ec_der(pair.public_key().as_ref());
    Some((EncodingKey::from_ec_der(pkcs8.as_bytes()), public))
}

fn ed25519_pair(_: Algorithm, der: &[u8]) -> Option<(EncodingKey, DecodingKey)> {
    let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok()?;
    Some((EncodingKey::from_ed_der(der), DecodingKey::from_ed_der(pair.public_key().as_ref())))
}

/// The public key in a file: alone, in a certificate, or as PKCS#1.
pub(super) fn public(method: Algorithm, file: &[u8]) -> Option<DecodingKey> {
    pem::parse_many(file).ok()?.iter().find_map(|block| {
        let der = block.contents();
        let info = Certificate::from_der(der)
            .map(|certificate| certificate.tbs_certificate.subject_public_key_info)
            .or_else(|_| SubjectPublicKeyInfoOwned::from_der(der));
        bare_public(method, info.as_ref().map_or(der, |info| info.subject_public_key.raw_bytes()))
    })
}

fn bare_public(method: Algorithm, key: &[u8]) -> Option<DecodingKey> {
    match method.family() {
        AlgorithmFamily::Hmac => None,
        AlgorithmFamily::Rsa => {
            let [modulus, _exponent] = <[UintRef<'_>; 2]>::from_der(key).ok()?;
            let fits = RSA_MODULUS_BYTES.contains(&modulus.as_bytes().len());
            fits.then(|| DecodingKey::from_rsa_der(key))
        }
        AlgorithmFamily::Ec => {
            let is_on_curve = match method {
                Algorithm::ES256 => p256::PublicKey::from_sec1_bytes(key).is_ok(),
                _ => p384::PublicKey::from_sec1_bytes(key).is_ok(),
            };
            let is_uncompressed = key.first() == Some(&4); // SEC 1, 2.3.3; ring reads no other form
            (is_on_curve && is_uncompressed).then(|| DecodingKey::from_ec_der(key))
        }
        AlgorithmFamily::Ed => (key.len() == 32).then(|| DecodingKey::from_ed_der(key)),
    }
}
