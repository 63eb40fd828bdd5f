//! The signatures of `jsonwebtoken`, made by ring, which TLS uses too.
//!
//! The crate's own providers bring a second library of C, or an RSA that leaks its timing (RUSTSEC-2023-0071).

use jsonwebtoken::{
    Algorithm, DecodingKey, EncodingKey,
    crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils},
    signature::{Error, Signer, Verifier},
};
use ring::{
    hmac,
    rand::SystemRandom,
    signature::{
        self, EcdsaKeyPair, Ed25519KeyPair, RsaEncoding, RsaKeyPair, UnparsedPublicKey,
        VerificationAlgorithm,
    },
};

static RING: CryptoProvider = CryptoProvider {
    signer_factory: |method, key| Ok(Box::new(Keyed::<EncodingKey>(*method, key.clone()))),
    verifier_factory: |method, key| Ok(Box::new(Keyed::<DecodingKey>(*method, key.clone()))),
    key_utils: KeyUtils::new_unimplemented(), // only for JWKs, which nothing here converts
};

/// Makes ring the provider of the process. An earlier provider stays; all take keys in the same forms.
pub(super) fn install() {
    let _ = RING.install_default();
}

/// A method with its key.
struct Keyed<K>(Algorithm, K);

/// ring's algorithms for a method.
enum Scheme {
    Hmac(hmac::Algorithm),
    Rsa(&'static dyn RsaEncoding, &'static dyn VerificationAlgorithm),
    Ecdsa(&'static signature::EcdsaSigningAlgorithm, &'static dyn VerificationAlgorithm),
    Ed25519,
}

fn scheme(method: Algorithm) -> Option<Scheme> {
    use signature::{
        ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED,
        ECDSA_P384_SHA384_FIXED_SIGNING, RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384,
        RSA_PKCS1_2048_8192_SHA512, RSA_PKCS1_SHA256, RSA_PKCS1_SHA384, RSA_PKCS1_SHA512,
        RSA_PSS_2048_8192_SHA256, RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512,
        RSA_PSS_SHA256, RSA_PSS_SHA384, RSA_PSS_SHA512,
    };
    Some(match method {
        Algorithm::HS256 => Scheme::Hmac(hmac::HMAC_SHA256),
        Algorithm::HS384 => Scheme::Hmac(hmac::HMAC_SHA384),
        Algorithm::HS512 => Scheme::Hmac(hmac::HMAC_SHA512),
        Algorithm::RS256 => Scheme::Rsa(&RSA_PKCS1_SHA256, &RSA_PKCS1_2048_8192_SHA256),
        Algorithm::RS384 => Scheme::Rsa(&RSA_PKCS1_SHA384, &RSA_PKCS1_2048_8192_SHA384),
        Algorithm::RS512 => Scheme::Rsa(&RSA_PKCS1_SHA512, &RSA_PKCS1_2048_8192_SHA512),
        Algorithm::PS256 => Scheme::Rsa(&RSA_PSS_SHA256, &RSA_PSS_2048_8192_SHA256),
        Algorithm::PS384 => Scheme::Rsa(&RSA_PSS_SHA384, &RSA_PSS_2048_8192_SHA384),
        Algorithm::PS512 => Scheme::Rsa(&RSA_PSS_SHA512, &RSA_PSS_2048_8192_SHA512),
        Algorithm::ES256 => {
            Scheme::Ecdsa(&ECDSA_P256_SHA256_FIXED_SIGNING, &ECDSA_P256_SHA256_FIXED)
        }
        Algorithm::ES384 => {
            Scheme::Ecdsa(&ECDSA_P384_SHA384_FIXED_SIGNING, &ECDSA_P384_SHA384_FIXED)
        }
        Algorithm::EdDSA => Scheme::Ed25519,
        _ => return None,
    })
}

pub(super) fn ecdsa_pair(method: Algorithm, pkcs8: &[u8]) -> Option<EcdsaKeyPair> {
    let Scheme::Ecdsa(algorithm, _) = scheme(method)? else { return None };
    EcdsaKeyPair::from_pkcs8(algorithm, pkcs8, &SystemRandom::new()).ok()
}

fn sign(method: Algorithm, key: &[u8], message: &[u8]) -> Option<Vec<u8>> {
    let random = SystemRandom::new();
    Some(match scheme(method)? {
        Scheme::Hmac(hash) => hmac::sign(&hmac::Key::new(hash, key), message).as_ref().to_vec(),
        Scheme::Rsa(padding, _) => {
            let pair = RsaKeyPair::from_der(key).ok()?;
            let mut signature = vec![0; pair.public().modulus_len()];
            pair.sign(padding, &random, message, &mut signature).ok()?;
            signature
        }
        Scheme::Ecdsa(..) => {
            ecdsa_pair(method, key)?.sign(&random, message).ok()?.as_ref().to_vec()
        }
        Scheme::Ed25519 => {
            Ed25519KeyPair::from_pkcs8_maybe_unchecked(key).ok()?.sign(message).as_ref().to_vec()
        }
    })
}

fn is_signed(method: Algorithm, key: &[u8], message: &[u8], signed: &[u8]) -> bool {
    let algorithm = match scheme(method) {
        None => return false,
        Some(Scheme::Hmac(hash)) => {
            return hmac::verify(&hmac::Key::new(hash, key), message, signed).is_ok();
        }
        Some(Scheme::Rsa(_, algorithm) | Scheme::Ecdsa(_, algorithm)) => algorithm,
        Some(Scheme::Ed25519) => &signature::ED25519,
    };
    UnparsedPublicKey::new(algorithm, key).verify(message, signed).is_ok()
}

impl Signer<Vec<u8>> for Keyed<EncodingKey> {
    fn try_sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        sign(self.0, self.1.as_bytes(), message).ok_or_else(Error::new)
    }
}

impl JwtSigner for Keyed<EncodingKey> {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}

impl Verifier<Vec<u8>> for Keyed<DecodingKey> {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), Error> {
        let Self(method, key) = self;
        // A public key must never serve as the secret of an HS method.
        let key = key.try_get_as_bytes().ok().filter(|_| key.family() == method.family());
        let is_valid = key.is_some_and(|key| is_signed(*method, key, message, signature));
        if is_valid { Ok(()) } else { Err(Error::new()) }
    }
}

impl JwtVerifier for Keyed<DecodingKey> {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}
