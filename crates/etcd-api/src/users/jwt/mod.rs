//! JSON Web Tokens (RFC 7519) in the compact form (RFC 7515, section 7.1), with etcd's claims (`server/auth/jwt.go`).

mod keys;
mod method;

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use oarlock_kv::auth::Identity;
use serde::{
    Deserialize,
    de::{DeserializeOwned, IgnoredAny},
};
use serde_json::{Value, json};
use zeroize::Zeroizing;

use self::method::{Method, SigningKey, VerifyingKey};
use super::sessions::Session;
use crate::error::{Error, TokenFault};

/// The method, the keys and the lifetime of JSON Web Tokens. `Debug` shows no key.
#[derive(Clone)]
pub struct Jwt(Arc<Inner>);

struct Inner {
    /// The name of the method, which a token must have as its `alg`.
    method: String,
    ttl: Duration,
    /// `None` if this member only verifies tokens.
    signing: Option<SigningKey>,
    verifying: VerifyingKey,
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
        #[source]
        cause: io::Error,
    },
    /// A file has no key for the method.
    #[error("{} has no {half} key for this sign-method, which needs {needs}", path.display())]
    UnfitKey {
        /// The file.
        path: PathBuf,
        /// `private` or `public`.
        half: &'static str,
        /// The method's requirement that the file misses.
        needs: &'static str,
    },
    /// The two keys are no pair.
    #[error("pub-key is not the public half of priv-key")]
    Mismatch,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    /// Extensions that a reader must know (RFC 7515, section 4.1.11). None is known here.
    crit: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct Claims {
    /// The end, in seconds since 1970, which may have a fraction (RFC 7519, section 2).
    exp: f64,
    /// The beginning, which other issuers may set.
    nbf: Option<f64>,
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
        let name = method.to_owned();
        let method = Method::named(method).ok_or_else(|| JwtError::Method(name.clone()))?;

        let pair = private_key.map(|path| load_private(method, path));
        let public_key = public_key.filter(|_| !matches!(method, Method::Hmac(_)));
        let public = public_key.map(|path| load_public(method, path));

        let (signing, verifying) = match (pair.transpose()?, public.transpose()?) {
            (None, None) => return Err(JwtError::NoKey),
            (None, Some(public)) => (None, public),
            (Some((_, own)), Some(public)) if !own.is_same(&public) => {
                return Err(JwtError::Mismatch);
            }
            (Some((private, own)), _) => (Some(private), own),
        };
        Ok(Self(Arc::new(Inner { method: name, ttl, signing, verifying })))
    }

    /// A token for `caller`. `now` is the time since 1970.
    pub(super) fn sign(&self, caller: &Identity, now: Duration) -> Result<String, Error> {
        let Inner { method, ttl, signing, .. } = &*self.0;
        let key = signing.as_ref().ok_or(Error::VerifyOnly)?;

        let (username, revision) = caller.parts();
        let exp = now.saturating_add(*ttl).as_secs();
        let claims = json!({ "exp": exp, "revision": revision, "username": username });
        encode(&json!({ "alg": method, "typ": "JWT" }), &claims, key)
            .ok_or(Error::Crypto("sign the token"))
    }

    /// The session of a valid token. The configured key decides how it is verified, never the token.
    pub(super) fn verify(&self, token: &[u8], now: Duration) -> Result<Session, TokenFault> {
        let parts = str::from_utf8(token).ok().and_then(|token| token.rsplit_once('.'));
        let (message, signature) = parts.ok_or(TokenFault::NoJwt)?;
        let (header, claims) = message.split_once('.').ok_or(TokenFault::NoJwt)?;
        let Header { alg, crit } = decode(header).ok_or(TokenFault::NoJwt)?;
        if alg != self.0.method || crit.is_some() {
            return Err(TokenFault::OtherMethod);
        }

        let signature = URL_SAFE_NO_PAD.decode(signature).map_err(|_| TokenFault::NoJwt)?;
        if !self.0.verifying.is_signed(message.as_bytes(), &signature) {
            return Err(TokenFault::Signature);
        }

        // An empty name could stand for the server itself.
        let claims = decode(claims).filter(|Claims { username, .. }| !username.is_empty());
        let Claims { exp, nbf, revision, username } = claims.ok_or(TokenFault::Claims)?;
        let expires = Duration::try_from_secs_f64(exp.max(0.0)).unwrap_or(Duration::MAX);
        if expires <= now {
            return Err(TokenFault::Expired);
        }
        if nbf.is_some_and(|begins| now.as_secs_f64() < begins) {
            return Err(TokenFault::NotYetValid);
        }
        Ok(Session { identity: Identity::from_parts(&username, revision), expires })
    }
}

fn encode(header: &Value, claims: &Value, key: &SigningKey) -> Option<String> {
    let message = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let signature = URL_SAFE_NO_PAD.encode(key.sign(message.as_bytes())?);
    Some(format!("{message}.{signature}"))
}

fn decode<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

impl fmt::Debug for Jwt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inner { method, ttl, .. } = &*self.0;
        f.debug_struct("Jwt").field("method", method).field("ttl", ttl).finish_non_exhaustive()
    }
}

/// The private key in the file at `path`, and its public half. Warns of a weak secret.
fn load_private(method: Method, path: &Path) -> Result<(SigningKey, VerifyingKey), JwtError> {
    let file = read(path)?;
    if let Some(weakness) = keys::weakness(method, &file) {
        let path = path.display();
        log::warn!(target: "oarlock_server::api::users", "--auth-token: the secret in {path} {weakness}");
    }

    keys::private(method, &file).ok_or_else(|| JwtError::UnfitKey {
        path: path.to_owned(),
        half: "private",
        needs: keys::private_needs(method, &file),
    })
}

fn load_public(method: Method, path: &Path) -> Result<VerifyingKey, JwtError> {
    let file = read(path)?;
    keys::public(method, &file).ok_or_else(|| JwtError::UnfitKey {
        path: path.to_owned(),
        half: "public",
        needs: keys::public_needs(method, &file),
    })
}

fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>, JwtError> {
    fs::read(path)
        .map(Zeroizing::new)
        .map_err(|cause| JwtError::Unreadable { path: path.to_owned(), cause })
}

#[cfg(test)]
pub(super) mod tests;
