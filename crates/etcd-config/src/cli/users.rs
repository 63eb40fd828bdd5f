//! The flags for passwords and tokens.

use clap::{ArgAction::Set, Args};

use super::{AUTH, go};

/// The flags for users. [`Config::new`](crate::Config::new) checks them.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = AUTH)]
pub(crate) struct UsersFlags {
    /// The kind of token, which must be the same on all members: "simple", or JSON Web Tokens with
    /// "jwt,sign-method=RS256,priv-key=FILE", and optionally ",pub-key=FILE" and ",ttl=5m".
    #[arg(long, value_name = "KIND", default_value = "simple")]
    pub(crate) auth_token: String,
    /// Seconds without use after which a simple token expires on this member; 0 means 300.
    #[arg(long, value_parser = go::number::<u64>, value_name = "SECONDS", default_value_t = 300)]
    pub(crate) auth_token_ttl: u64,
    /// The cost of the hashes of new passwords, from 4 to 31. Each step doubles the time of a login.
    #[arg(long, value_parser = go::number::<u64>, value_name = "N", default_value_t = 10)]
    pub(crate) bcrypt_cost: u64,
    /// After each start, serve no read, watch or backup until a leader has confirmed this member's state, as etcd does.
    /// With =false, a member that was down while users were enabled, and returns alone, serves its old keys to anybody.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "true")]
    pub(crate) strict_auth_check: bool,
}
