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
    der::{
        Decode,
        asn1::{AnyRef, UintRef},
    },
    spki::SubjectPublicKeyInfoOwned,
};

use super::method::{Method, SigningKey, VerifyingKey};

/// The sizes of a modulus with which ring verifies.
const RSA_MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;

/// The public exponents with which ring signs.
const RSA_EXPONENTS: std::ops::Range<u64> = 65537..1 << 33;

const NOT_PEM: &str = "PEM: the file is damaged, or has another format";

/// The requirement that a file without a fitting private key misses, for messages.
pub(super) fn private_needs(method: Method, file: &[u8]) -> &'static str {
    let blocks = pem::parse_many(file).unwrap_or_default();
    match method {
        Method::Hmac(_) => "a secret that is not empty",
        _ if blocks.is_empty() => NOT_PEM,
        _ if blocks.iter().any(is_encrypted) => {
            "a key without a passphrase: decrypt it with `openssl pkey`"
        }
        _ if blocks.iter().all(is_public) => "the private half: give this file as pub-key",
        _ if blocks.iter().any(|block| block.tag().starts_with("OPENSSH")) => {
            "PKCS#8, PKCS#1 or SEC1, and not OpenSSH's format"
        }
        Method::Rsa(..) => {
            let needs = blocks.iter().find_map(|block| rsa_needs(block.contents()));
            needs.unwrap_or("RSA with 2048, 3072 or 4096 bits")
        }
        Method::P256 => "ECDSA with P-256 as a named curve",
        Method::P384 => "ECDSA with P-384 as a named curve",
        Method::Ed25519 => "Ed25519",
    }
}

/// The requirement other than its size that a private RSA key misses (RFC 8017, appendix A.1.2).
fn rsa_needs(key: &[u8]) -> Option<&'static str> {
    let info = PrivateKeyInfoRef::try_from(key);
    let fields =
        Vec::<AnyRef<'_>>::from_der(info.map_or(key, |info| info.private_key.as_bytes())).ok()?;

    // A key with two primes has nine fields. A tenth lists further primes.
    match fields.len() {
        9 => {
            let exponent = fields[2].decode_as::<u64>();
            if exponent.is_ok_and(|exponent| RSA_EXPONENTS.contains(&exponent)) {
                return None;
            }
            Some("a public exponent from 65537 to 2^33: make a new key with `openssl genrsa 2048`")
        }
        10 => Some("RSA with only two primes: make a new key with `openssl genrsa 2048`"),
        _ => None,
    }
}

/// The requirement that a file without a fitting public key misses, for messages.
pub(super) fn public_needs(method: Method, file: &[u8]) -> &'static str {
    let blocks = pem::parse_many(file).unwrap_or_default();
    match method {
        Method::Hmac(_) => "a secret as priv-key",
        _ if blocks.is_empty() => NOT_PEM,
        _ if private(method, file).is_some() => "the public half: give this file as priv-key",
        Method::Rsa(..) => "RSA with 2048 to 8192 bits",
        Method::P256 => "ECDSA with P-256, as an uncompressed point",
        Method::P384 => "ECDSA with P-384, as an uncompressed point",
        Method::Ed25519 => "Ed25519",
    }
}

fn is_encrypted(block: &pem::Pem) -> bool {
    block.tag().contains("ENCRYPTED") || block.headers().get("DEK-Info").is_some()
}

fn is_public(block: &pem::Pem) -> bool {
    block.tag().contains("PUBLIC KEY") || block.tag() == "CERTIFICATE"
}

/// Why others could forge the tokens that are signed with this file as their HMAC secret.
pub(super) fn weakness(method: Method, file: &[u8]) -> Option<String> {
    let Method::Hmac(hash) = method else { return None };
    let blocks = pem::parse_many(file).unwrap_or_default();
    let needed = hash.digest_algorithm().output_len(); // RFC 7518, section 3.2
    let is_public_pem = !blocks.is_empty() && blocks.iter().all(is_public);
    let is_blank = !file.is_empty() && file.trim_ascii().is_empty();

    let fault = if is_public_pem || file.starts_with(b"ssh-") {
        "is a public key"
    } else if (1..needed).contains(&file.len()) || is_blank {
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
        _ => pem::parse_many(file)
            .ok()?
            .iter()
            .find_map(|block| bare_private(method, block.contents())),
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
            .map(|certificate| certificate.tbs_certificate().subject_public_key_info().clone())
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
            let numbers = Vec::<UintRef<'_>>::from_der(public).unwrap_or_default();
            let [modulus, _exponent] = numbers[..] else { return false };
            RSA_MODULUS_BYTES.contains(&modulus.as_bytes().len())
        }
        Method::P256 => is_uncompressed && p256::PublicKey::from_sec1_bytes(public).is_ok(),
        Method::P384 => is_uncompressed && p384::PublicKey::from_sec1_bytes(public).is_ok(),
        Method::Ed25519 => public.len() == 32,
    }
}
