//! Issues tokens, and finds the user of a token.
//!
//! A simple token is a random text. Its hash travels in an entry of the log, from which each member takes it into a
//! table in memory. A JWT is signed, and needs no entry.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, SystemTime},
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use oarlock_kv::auth::{AuthError, Change, Identity, TokenHash, Users};
use oarlock_kv::command::{Action, Entry};
use parking_lot::Mutex;
use ring::{
    digest::{SHA256, digest},
    rand::{SecureRandom, SystemRandom},
};
use tokio::time::Instant;

use super::{
    Jwt,
    sessions::{Session, Sessions},
};
use crate::error::{Error, TokenFault};

/// The limit for simple tokens, which take about 15 MB then. Beyond it, those that were idle longest end early.
const MAX_SIMPLE_TOKENS: usize = 100_000;

/// The limit for the cache of verified JWTs. Others are verified again.
const MAX_CACHED_JWTS: usize = 14_000;

/// Longer JWTs are not cached, so the cache takes at most 30 MB. One of RSA with 4096 bits has about 800 bytes.
const MAX_CACHED_JWT_BYTES: usize = 2048;

/// The kind of token that a login gets.
#[derive(Clone, Debug)]
pub enum TokenKind {
    /// A random text that the members keep in memory.
    Simple {
        /// The time after its last use on a member at which the token ends there.
        ttl: Duration,
    },
    /// A JSON Web Token.
    Jwt(Jwt),
}

impl Default for TokenKind {
    fn default() -> Self {
        Self::Simple { ttl: Duration::from_mins(5) }
    }
}

/// The tokens that this member accepts. Clones share them.
#[derive(Clone)]
pub struct Tokens(Arc<Provider>);

enum Provider {
    Simple(SimpleTokens),
    Signed(SignedTokens),
}

struct SimpleTokens {
    ttl: Duration,
    replayed_through: u64,
    /// Whether the member has caught up since its start. Until then, a login may be of any age.
    has_caught_up: AtomicBool,
    /// The zero of the sessions' clock, which setting the system's time does not move.
    started: Instant,
    sessions: Mutex<Sessions<TokenHash>>,
}

struct SignedTokens {
    jwt: Jwt,
    /// By the whole token, since its SHA-256 would take a tenth of the time of a put. The clock is the system's.
    verified: Mutex<Sessions<Box<[u8]>>>,
}

impl Tokens {
    /// No tokens yet. `replayed_through` is the last index of the log at this start: logins up to it are only replayed.
    pub fn new(kind: TokenKind, replayed_through: u64) -> Self {
        Self(Arc::new(match kind {
            TokenKind::Simple { ttl } => {
                let sessions = Mutex::new(Sessions::new(MAX_SIMPLE_TOKENS));
                let started = Instant::now();
                let has_caught_up = AtomicBool::new(false);
                Provider::Simple(SimpleTokens {
                    ttl,
                    replayed_through,
                    has_caught_up,
                    started,
                    sessions,
                })
            }
            TokenKind::Jwt(jwt) => {
                let verified = Mutex::new(Sessions::new(MAX_CACHED_JWTS));
                Provider::Signed(SignedTokens { jwt, verified })
            }
        }))
    }

    /// Admits the token of an applied login. A member that catches up gives it only the rest of its first lifetime.
    pub(crate) fn logged_in(&self, index: u64, caller: &Identity, token: TokenHash, issued: u64) {
        let Provider::Simple(simple) = &*self.0 else { return };
        let is_replayed = index <= simple.replayed_through;
        let rounded_up = Duration::from_secs(issued.saturating_add(1));
        let age = unix_time().saturating_sub(rounded_up);

        // This member's clock is behind, so it cannot tell whether the token has expired (U7).
        let is_in_future = issued > unix_time().as_secs();
        let has_unknown_age = is_in_future && !simple.has_caught_up.load(Ordering::Acquire);
        if !is_replayed && !has_unknown_age && age < simple.ttl {
            simple.admit(token, caller, simple.ttl - age);
        }
    }

    /// Notes that the member has applied all logins from before its start.
    pub(crate) fn end_catch_up(&self) {
        if let Provider::Simple(simple) = &*self.0 {
            simple.has_caught_up.store(true, Ordering::Release);
        }
    }

    /// A new token for a user whose password was verified. `propose` replicates an entry, and waits for its outcome.
    ///
    /// # Errors
    /// [`Error::Auth`] if the credentials have ended before the login's entry.
    pub(crate) async fn issue<F: Future<Output = Result<(), Error>>>(
        &self,
        propose: impl FnOnce(Bytes) -> F,
        caller: &Identity,
    ) -> Result<String, Error> {
        match &*self.0 {
            Provider::Simple(simple) => simple.issue(propose, caller).await,
            Provider::Signed(signed) => {
                // RSA takes milliseconds. The pool for passwords bounds the rate of these tasks.
                let jwt = signed.jwt.clone();
                let caller = caller.clone();
                oarlock_grpc::run_job(move || jwt.sign(&caller, unix_time())).await?
            }
        }
    }

    /// Whether [`identify`](Self::identify) would check a signature.
    pub(crate) fn must_verify(&self, token: &[u8]) -> bool {
        let Provider::Signed(signed) = &*self.0 else { return false };
        signed.verified.lock().get(token, unix_time()).is_none()
    }

    /// The user of a token. A simple token lives longer by this use.
    ///
    /// # Errors
    /// [`Error::InvalidToken`], or [`AuthError::OldRevision`] for a JWT of another revision than that of `users`.
    pub(crate) fn identify(&self, token: &[u8], users: &Users) -> Result<Identity, Error> {
        match &*self.0 {
            Provider::Simple(simple) => {
                let Some(identity) = simple.renew(hash(token)) else {
                    let is_jwt = token.iter().filter(|byte| **byte == b'.').count() == 2;
                    let fault =
                        if is_jwt { TokenFault::UnexpectedJwt } else { TokenFault::Unknown };
                    return Err(Error::InvalidToken(fault));
                };
                users.rights(&identity).map_err(|_| Error::InvalidToken(TokenFault::Revoked))?;
                Ok(identity)
            }
            Provider::Signed(signed) => {
                let identity = signed.verify(token, unix_time()).map_err(Error::InvalidToken)?;
                let (_, revision) = identity.parts();
                // A later revision is that of a cluster from before a restore, or this member is behind.
                if revision != users.revision() {
                    return Err(AuthError::OldRevision.into());
                }
                Ok(identity)
            }
        }
    }
}

impl Default for Tokens {
    fn default() -> Self {
        Self::new(TokenKind::default(), 0)
    }
}

impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tokens").finish_non_exhaustive()
    }
}

impl SimpleTokens {
    async fn issue<F: Future<Output = Result<(), Error>>>(
        &self,
        propose: impl FnOnce(Bytes) -> F,
        caller: &Identity,
    ) -> Result<String, Error> {
        let mut random = [0; 18];
        SystemRandom::new().fill(&mut random).map_err(|_| Error::Crypto("draw a token"))?;
        let token = URL_SAFE_NO_PAD.encode(random);
        let hashed = hash(token.as_bytes());

        let login = Change::Login { token: hashed, issued: unix_time().as_secs() };
        let entry = Entry { caller: caller.clone(), action: Action::Users(login) };
        propose(entry.encode()?).await?;
        // The entry looks replayed if it has replaced an uncommitted one from before the start.
        self.admit(hashed, caller, self.ttl);
        Ok(token)
    }

    fn admit(&self, token: TokenHash, caller: &Identity, lifetime: Duration) {
        let now = self.started.elapsed();
        let session = Session { identity: caller.clone(), expires: now.saturating_add(lifetime) };
        self.sessions.lock().insert(token, session, now);
    }

    fn renew(&self, token: TokenHash) -> Option<Identity> {
        let now = self.started.elapsed();
        let mut sessions = self.sessions.lock();
        let session = sessions.get(&token, now)?;
        session.expires = now.saturating_add(self.ttl);
        Some(session.identity.clone())
    }
}

impl SignedTokens {
    fn verify(&self, token: &[u8], now: Duration) -> Result<Identity, TokenFault> {
        if let Some(session) = self.verified.lock().get(token, now) {
            return Ok(session.identity.clone());
        }

        let session = self.jwt.verify(token, now)?;
        let identity = session.identity.clone();
        if token.len() <= MAX_CACHED_JWT_BYTES {
            self.verified.lock().insert(token.into(), session, now);
        }
        Ok(identity)
    }
}

fn hash(token: &[u8]) -> TokenHash {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, token).as_ref());
    TokenHash(hash)
}

pub(super) fn unix_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

#[cfg(test)]
mod tests;
