//! Reads keys from PEM files.
//!
//! The label of a block is ignored, as in etcd. The first block that holds a fitting key counts.

use p256::pkcs8::{DecodePrivateKey, EncodePrivateKey, PrivateKeyInfoRef};
use ring::{
    hmac,
    signature::{
        ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, Ed25519KeyPair,
        RsaKeyPair,
    },
};
use x509_cert::{
    Certificate,
    der::{Decode, asn1::UintRef},
    spki::SubjectPublicKeyInfoOwned,
};

use super::method::{Method, SigningKey, VerifyingKey};

/// The sizes of a modulus with which ring verifies.
const RSA_MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;

/// The keys that a method takes, for messages.
pub(super) const fn needs(method: Method) -> &'static str {
    match method {
        Method::Hmac(_) => "a secret that is not empty",
        Method::Rsa(..) => "RSA with 2048, 3072 or 4096 bits, as unencrypted PEM",
        Method::P256 => "ECDSA with P-256, as unencrypted PEM",
        Method::P384 => "ECDSA with P-384, as unencrypted PEM",
        Method::Ed25519 => "Ed25519, as unencrypted PEM",
    }
}

/// Why others could forge the tokens that are signed with this file as their HMAC secret.
pub(super) fn weakness(method: Method, file: &[u8]) -> Option<String> {
    let Method::Hmac(hash) = method else { return None };
    let is_public =
        |block: &pem::Pem| block.tag().contains("PUBLIC KEY") || block.tag() == "CERTIFICATE";
    let blocks = pem::parse_many(file).unwrap_or_default();
    let needed = hash.digest_algorithm().output_len(); // RFC 7518, section 3.2
    let fault = if !blocks.is_empty() && blocks.iter().all(is_public) || file.starts_with(b"ssh-") {
        "is a public key"
    } else if (1..needed).contains(&file.len()) || !file.is_empty() && file.trim_ascii().is_empty()
    {
        "is too short"
    } else {
        return None;
    };
    Some(format!("{fault}, so tokens can be forged: take {needed} random bytes or more"))
}

/// The private key in a file, as PKCS#8, PKCS#1 or SEC1, and its public half.
pub(super) fn private(method: Method, file: &[u8]) -> Option<(SigningKey, VerifyingKey)> {
    let key = match method {
        Method::Hmac(_) => bare_private(method, file),
        _ => pem::parse_many(file).ok()?.iter().find_map(|it| bare_private(method, it.contents())),
    }?;
    key.verifying_key(method).map(|verifying| (key, verifying))
}

/// ring takes ECDSA only as PKCS#8 that includes the public half, so those keys are written anew.
fn bare_private(method: Method, key: &[u8]) -> Option<SigningKey> {
    match method {
        Method::Hmac(hash) => {
            (!key.is_empty()).then(|| SigningKey::Hmac(hmac::Key::new(hash, key)))
        }
        Method::Rsa(padding, _) => {
            let info = PrivateKeyInfoRef::try_from(key);
            let pair = RsaKeyPair::from_der(info.map_or(key, |info| info.private_key.as_bytes()));
            Some(SigningKey::Rsa(pair.ok()?, padding))
        }
        Method::P256 => {
            let secret = p256::SecretKey::from_pkcs8_der(key).ok();
            let secret = secret.or_else(|| p256::SecretKey::from_sec1_der(key).ok())?;
            let pkcs8 = secret.to_pkcs8_der().ok()?;
            SigningKey::ecdsa(&ECDSA_P256_SHA256_FIXED_SIGNING, pkcs8.as_bytes())
        }
        Method::P384 => {
            let secret = p384::SecretKey::from_pkcs8_der(key).ok();
            let secret = secret.or_else(|| p384::SecretKey::from_sec1_der(key).ok())?;
            let pkcs8 = secret.to_pkcs8_der().ok()?;
            SigningKey::ecdsa(&ECDSA_P384_SHA384_FIXED_SIGNING, pkcs8.as_bytes())
        }
        Method::Ed25519 => {
            Ed25519KeyPair::from_pkcs8_maybe_unchecked(key).ok().map(SigningKey::Ed25519)
        }
    }
}

/// The public key in a file: alone, in a certificate, or as PKCS#1.
pub(super) fn public(method: Method, file: &[u8]) -> Option<VerifyingKey> {
    pem::parse_many(file).ok()?.iter().find_map(|block| {
        let der = block.contents();
        let info = Certificate::from_der(der)
            .map(|certificate| certificate.tbs_certificate.subject_public_key_info)
            .or_else(|_| SubjectPublicKeyInfoOwned::from_der(der));
        let key = info.as_ref().map_or(der, |info| info.subject_public_key.raw_bytes());
        method.verifying_key(key).filter(|_| fits(method, key))
    })
}

fn fits(method: Method, public: &[u8]) -> bool {
    let is_uncompressed = public.first() == Some(&4); // SEC 1, 2.3.3; ring reads no other form
    match method {
        Method::Hmac(_) => false,
        Method::Rsa(..) => {
            <[UintRef<'_>; 2]>::from_der(public).is_ok_and(|[modulus, _exponent]| {
                RSA_MODULUS_BYTES.contains(&modulus.as_bytes().len())
            })
        }
        Method::P256 => is_uncompressed && p256::PublicKey::from_sec1_bytes(public).is_ok(),
        Method::P384 => is_uncompressed && p384::PublicKey::from_sec1_bytes(public).is_ok(),
        Method::Ed25519 => public.len() == 32,
    }
}
