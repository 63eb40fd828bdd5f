//! Credentials: the hashing of passwords, the tokens, and the record of refusals. Rights are in `oarlock-auth`.

mod changes;
pub use changes::changes_users;
pub(crate) use changes::log_change;

mod jwt;
#[cfg(test)]
pub(crate) use jwt::tests::load as load_jwt;
pub use jwt::{Jwt, JwtError};

mod login_slots;
pub(crate) use login_slots::LoginSlots;

mod passwords;
pub(crate) use passwords::{Passwords, Secret};

mod pool;

mod refusals;
pub(crate) use refusals::Refusals;

mod sessions;

mod tokens;
pub use tokens::{TokenKind, Tokens};

use std::sync::Arc;

use tokio::sync::SetOnce;

/// The settings for users. The defaults are etcd's.
#[derive(Clone, Debug)]
pub struct UsersConfig {
    /// The kind of token that a login gets. All members need the same.
    pub tokens: TokenKind,
    /// The cost of new hashes of passwords, from 4 to 31. Each step doubles the time.
    pub bcrypt_cost: u32,
    /// Whether the common name of a client's certificate names a user.
    pub names_from_certificates: bool,
    /// Whether a member that has started serves its own state only once a leader has confirmed it.
    pub strict_check: bool,
}

impl Default for UsersConfig {
    fn default() -> Self {
        Self {
            tokens: TokenKind::default(),
            bcrypt_cost: 10,
            names_from_certificates: false,
            strict_check: true,
        }
    }
}

/// The parts with which the services check credentials.
#[derive(Clone, Debug)]
pub(crate) struct UserAccess {
    pub(crate) passwords: Passwords,
    /// The same as in the state machine, which adds the tokens of other members' logins.
    pub(crate) tokens: Tokens,
    pub(crate) refusals: Refusals,
    pub(crate) config: Arc<UsersConfig>,
    /// Set once the users that this member has applied are new enough to judge by (U10).
    pub(crate) caught_up: Arc<SetOnce<()>>,
}

impl UserAccess {
    pub(crate) fn new(config: UsersConfig, tokens: Tokens, refusals: Refusals) -> Self {
        let passwords = Passwords::new(config.bcrypt_cost);
        Self { passwords, tokens, refusals, config: Arc::new(config), caught_up: Arc::default() }
    }
}

#[cfg(test)]
impl Default for UserAccess {
    fn default() -> Self {
        let config = UsersConfig { bcrypt_cost: 4, ..UsersConfig::default() };
        let access = Self::new(config, Tokens::default(), Refusals::default());
        Self { caught_up: Arc::new(SetOnce::new_with(Some(()))), ..access }
    }
}
