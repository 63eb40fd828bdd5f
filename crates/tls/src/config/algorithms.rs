//! The algorithms of signatures and keys: those of ring, and two things that it lacks, from RustCrypto.

use std::sync::LazyLock;

use p256::ecdsa::signature::hazmat::PrehashVerifier;
use p256::pkcs8::{DecodePrivateKey, EncodePrivateKey};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, PrivatePkcs8KeyDer,
    SignatureVerificationAlgorithm, alg_id,
};
use sha2::{Digest, Sha512};

/// The keys that are supported, for messages.
pub(super) const KEYS: &str = "RSA with 2048 bits or more, ECDSA with P-256 or P-384, or Ed25519";

/// The algorithms with which certificates and revocation lists may be signed.
pub(super) static SIGNATURES: LazyLock<Vec<&dyn SignatureVerificationAlgorithm>> =
    LazyLock::new(|| {
        [webpki::ALL_VERIFICATION_ALGS, &[&EcdsaSha512::P256, &EcdsaSha512::P384]].concat()
    });

#[derive(Debug)]
enum EcdsaSha512 {
    P256,
    P384,
}

impl SignatureVerificationAlgorithm for EcdsaSha512 {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let hash = Sha512::digest(message);
        match self {
            Self::P256 => p256::ecdsa::VerifyingKey::from_sec1_bytes(key).and_then(|key| {
                key.verify_prehash(&hash, &p256::ecdsa::Signature::from_der(signature)?)
            }),
            Self::P384 => p384::ecdsa::VerifyingKey::from_sec1_bytes(key).and_then(|key| {
                key.verify_prehash(&hash, &p384::ecdsa::Signature::from_der(signature)?)
            }),
        }
        .map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self {
            Self::P256 => alg_id::ECDSA_P256,
            Self::P384 => alg_id::ECDSA_P384,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_SHA512
    }
}

/// Adds the public half to an ECDSA key. It is optional (RFC 5915, 3) and Java leaves it out, but ring demands it.
pub(super) fn with_public_half(key: PrivateKeyDer<'static>) -> PrivateKeyDer<'static> {
    let whole = match &key {
        PrivateKeyDer::Pkcs8(_) => p256::SecretKey::from_pkcs8_der(key.secret_der())
            .and_then(|key| key.to_pkcs8_der())
            .or_else(|_| p384::SecretKey::from_pkcs8_der(key.secret_der())?.to_pkcs8_der())
            .ok(),
        PrivateKeyDer::Sec1(_) => match p256::SecretKey::from_sec1_der(key.secret_der()) {
            Ok(key) => key.to_pkcs8_der().ok(),
            Err(_) => p384::SecretKey::from_sec1_der(key.secret_der())
                .ok()
                .and_then(|key| key.to_pkcs8_der().ok()),
        },
        _ => None,
    };
    whole.map_or(key, |whole| PrivatePkcs8KeyDer::from(whole.as_bytes().to_vec()).into())
}
