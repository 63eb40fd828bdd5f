//! The methods that sign tokens (RFC 7518, section 3; RFC 8037), as algorithms of ring, which TLS uses too.
//!
//! The crates for JWTs choose their cryptography once for the whole process, which an embedded member must leave alone.

use ring::{
    hmac::{self, HMAC_SHA256, HMAC_SHA384, HMAC_SHA512},
    rand::SystemRandom,
    signature::{
        self as ring_signature, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, RsaEncoding,
        RsaKeyPair, RsaParameters, UnparsedPublicKey, VerificationAlgorithm,
    },
};

/// A method that is served.
#[derive(Clone, Copy)]
pub(super) enum Method {
    Hmac(hmac::Algorithm),
    Rsa(&'static dyn RsaEncoding, &'static RsaParameters),
    P256,
    P384,
    Ed25519,
}

/// A private key, with what it needs to sign by one method.
pub(super) enum SigningKey {
    Hmac(hmac::Key),
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

/// The key that verifies the signatures of one method.
pub(super) enum VerifyingKey {
    Hmac(hmac::Key),
    Public(UnparsedPublicKey<Vec<u8>>),
}

impl Method {
    /// The method with this name in a token's `alg`.
    pub(super) fn named(name: &str) -> Option<Self> {
        use ring_signature::{
            RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384, RSA_PKCS1_2048_8192_SHA512,
            RSA_PKCS1_SHA256, RSA_PKCS1_SHA384, RSA_PKCS1_SHA512, RSA_PSS_2048_8192_SHA256,
            RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512, RSA_PSS_SHA256, RSA_PSS_SHA384,
            RSA_PSS_SHA512,
        };
        Some(match name {
            "HS256" => Self::Hmac(HMAC_SHA256),
            "HS384" => Self::Hmac(HMAC_SHA384),
            "HS512" => Self::Hmac(HMAC_SHA512),
            "RS256" => Self::Rsa(&RSA_PKCS1_SHA256, &RSA_PKCS1_2048_8192_SHA256),
            "RS384" => Self::Rsa(&RSA_PKCS1_SHA384, &RSA_PKCS1_2048_8192_SHA384),
            "RS512" => Self::Rsa(&RSA_PKCS1_SHA512, &RSA_PKCS1_2048_8192_SHA512),
            "PS256" => Self::Rsa(&RSA_PSS_SHA256, &RSA_PSS_2048_8192_SHA256),
            "PS384" => Self::Rsa(&RSA_PSS_SHA384, &RSA_PSS_2048_8192_SHA384),
            "PS512" => Self::Rsa(&RSA_PSS_SHA512, &RSA_PSS_2048_8192_SHA512),
            "ES256" => Self::P256,
            "ES384" => Self::P384,
            "EdDSA" => Self::Ed25519,
            _ => return None,
        })
    }

    /// The verifying key for the bare bytes of a public key. `None` for HMAC, whose secret must never be a public key.
    pub(super) fn verifying_key(self, public: &[u8]) -> Option<VerifyingKey> {
        let algorithm: &'static dyn VerificationAlgorithm = match self {
            Self::Hmac(_) => return None,
            Self::Rsa(_, parameters) => parameters,
            Self::P256 => &ring_signature::ECDSA_P256_SHA256_FIXED,
            Self::P384 => &ring_signature::ECDSA_P384_SHA384_FIXED,
            Self::Ed25519 => &ring_signature::ED25519,
        };
        Some(VerifyingKey::Public(UnparsedPublicKey::new(algorithm, public.to_vec())))
    }
}

impl SigningKey {
    pub(super) fn ecdsa(algorithm: &'static EcdsaSigningAlgorithm, pkcs8: &[u8]) -> Option<Self> {
        EcdsaKeyPair::from_pkcs8(algorithm, pkcs8, &SystemRandom::new()).ok().map(Self::Ecdsa)
    }

    /// The key that verifies this one's signatures.
    pub(super) fn verifying_key(&self, method: Method) -> Option<VerifyingKey> {
        use ring_signature::KeyPair;
        match self {
            Self::Hmac(secret) => Some(VerifyingKey::Hmac(secret.clone())),
            Self::Rsa(pair, _) => method.verifying_key(pair.public_key().as_ref()),
            Self::Ecdsa(pair) => method.verifying_key(pair.public_key().as_ref()),
            Self::Ed25519(pair) => method.verifying_key(pair.public_key().as_ref()),
        }
    }

    /// `None` if the system gives no random numbers.
    pub(super) fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let random = SystemRandom::new();
        Some(match self {
            Self::Hmac(secret) => hmac::sign(secret, message).as_ref().to_vec(),
            Self::Rsa(pair, padding) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(*padding, &random, message, &mut signature).ok()?;
                signature
            }
            Self::Ecdsa(pair) => pair.sign(&random, message).ok()?.as_ref().to_vec(),
            Self::Ed25519(pair) => pair.sign(message).as_ref().to_vec(),
        })
    }
}

impl VerifyingKey {
    pub(super) fn is_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Self::Hmac(secret) => hmac::verify(secret, message, signature).is_ok(),
            Self::Public(key) => key.verify(message, signature).is_ok(),
        }
    }

    /// Whether both are the same public key.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        matches!((self, other), (Self::Public(one), Self::Public(other)) if one.as_ref() == other.as_ref())
    }
}
