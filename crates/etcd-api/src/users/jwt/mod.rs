//! JSON Web Tokens with etcd's claims (`server/auth/jwt.go`).

mod keys;
mod provider;

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use oarlock_kv::auth::Identity;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::sessions::Session;
use crate::error::Error;

/// The method, the keys and the lifetime of JSON Web Tokens. `Debug` shows no key.
#[derive(Clone)]
pub struct Jwt(Arc<Inner>);

struct Inner {
    method: Algorithm,
    ttl: Duration,
    /// `None` if this member only verifies tokens.
    signing: Option<EncodingKey>,
    verifying: DecodingKey,
    validation: Validation,
}

/// Why the options for JSON Web Tokens cannot be used. No text quotes the content of a file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JwtError {
    /// The method is unknown, or is `ES512` or `none`.
    #[error(
        "the sign-method {0:?} is not served: take RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, EdDSA, \
         HS256, HS384 or HS512"
    )]
    Method(String),
    /// The method's key is not given.
    #[error(
        "priv-key is missing; pub-key alone only verifies tokens, and not those of the HS methods"
    )]
    NoKey,
    /// A key's file cannot be read.
    #[error("cannot read {}: {cause}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The system's error.
        cause: io::Error,
    },
    /// A file has no key for the method.
    #[error("{} has no {half} key for this sign-method, which needs {needs}", path.display())]
    UnfitKey {
        /// The file.
        path: PathBuf,
        /// `private` or `public`.
        half: &'static str,
        /// The keys that the method takes.
        needs: &'static str,
    },
    /// The two keys are no pair.
    #[error("pub-key is not the public half of priv-key")]
    Mismatch,
}

#[derive(Deserialize, Serialize)]
struct Claims {
    /// Seconds since 1970.
    exp: u64,
    revision: u64,
    username: String,
}

impl Jwt {
    /// Reads the keys for `method`, such as `RS256`. A private key is enough; with only a public one, tokens are
    /// verified and not issued. The `HS` methods take all bytes of the private key's file as their secret.
    ///
    /// # Errors
    /// The method is not served, or the keys do not fit it or each other.
    pub fn load(
        method: &str,
        private_key: Option<&Path>,
        public_key: Option<&Path>,
        ttl: Duration,
    ) -> Result<Self, JwtError> {
        let method: Algorithm = method.parse().map_err(|_| JwtError::Method(method.to_owned()))?;
        let unfit = |path: &Path, half| {
            let (path, needs) = (path.to_owned(), keys::needs(method));
            JwtError::UnfitKey { path, half, needs }
        };
        let pair = private_key
            .map(|path| keys::private(method, &read(path)?).ok_or_else(|| unfit(path, "private")));
        let public = public_key
            .filter(|_| !keys::is_symmetric(method))
            .map(|path| keys::public(method, &read(path)?).ok_or_else(|| unfit(path, "public")));
        let (signing, verifying) = match (pair.transpose()?, public.transpose()?) {
            (None, None) => return Err(JwtError::NoKey),
            (None, Some(public)) => (None, public),
            (Some((_, own)), Some(public)) if !keys::are_equal(&own, &public) => {
                return Err(JwtError::Mismatch);
            }
            (Some((private, own)), _) => (Some(private), own),
        };
        provider::install();
        let mut validation = Validation::new(method);
        (validation.leeway, validation.validate_nbf, validation.validate_aud) = (0, true, false);
        Ok(Self(Arc::new(Inner { method, ttl, signing, verifying, validation })))
    }

    /// A token for `caller`. `now` is the time since 1970.
    pub(super) fn sign(&self, caller: &Identity, now: Duration) -> Result<String, Error> {
        let Inner { method, ttl, signing, .. } = &*self.0;
        let key = signing.as_ref().ok_or(Error::VerifyOnly)?;
        let (username, revision) = caller.parts();
        let exp = now.saturating_add(*ttl).as_secs();
        let claims = Claims { exp, revision, username: username.to_owned() };
        let token = jsonwebtoken::encode(&Header::new(*method), &claims, key);
        token.map_err(|_| Error::Crypto("sign the token"))
    }

    /// The session of a valid token. The reason for a refusal is dropped, because it may quote the token.
    pub(super) fn verify(&self, token: &[u8], now: Duration) -> Option<Session> {
        let decoded = jsonwebtoken::decode(token, &self.0.verifying, &self.0.validation);
        let Claims { exp, revision, username } = decoded.ok()?.claims;
        let expires = Duration::from_secs(exp);
        // An empty name could stand for the server itself.
        let is_valid = !username.is_empty() && now < expires;
        is_valid.then(|| Session { identity: Identity::from_parts(&username, revision), expires })
    }
}

impl fmt::Debug for Jwt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inner { method, ttl, .. } = &*self.0;
        f.debug_struct("Jwt").field("method", method).field("ttl", ttl).finish_non_exhaustive()
    }
}

fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>, JwtError> {
    let unreadable = |cause| JwtError::Unreadable { path: path.to_owned(), cause };
    fs::read(path).map(Zeroizing::new).map_err(unreadable)
}

#[cfg(test)]
pub(super) mod tests;
