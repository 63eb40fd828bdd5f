//! The settings for passwords and tokens. The syntax of `--auth-token` is that of etcd's `server/auth/options.go`.

use std::{collections::BTreeMap, ops::RangeInclusive, path::PathBuf, time::Duration};

use crate::{
    cli::{ServeFlags, go},
    error::{ConfigError, invalid},
};

/// The lifetime of both kinds of token, as in etcd.
const DEFAULT_TTL: Duration = Duration::from_mins(5);

const BCRYPT_COSTS: RangeInclusive<u32> = 4..=31;
const DEFAULT_BCRYPT_COST: u32 = 10;

/// The settings for users.
#[derive(Clone, Debug)]
pub struct UsersConfig {
    /// The kind of token that a login gets.
    pub tokens: TokenKind,
    /// The cost of new hashes of passwords.
    pub bcrypt_cost: u32,
    /// Whether the common name of a client's certificate names a user.
    pub names_from_certificates: bool,
    /// Whether a member that has started serves its own state only once a leader has confirmed it.
    pub strict_check: bool,
    /// About options that have no effect.
    pub(super) warnings: Vec<String>,
}

/// The value of `--auth-token`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// Random texts that the members keep in memory.
    Simple {
        /// The time after the last use at which a token ends.
        ttl: Duration,
    },
    /// JSON Web Tokens. The method and the files are not checked yet.
    Jwt {
        /// The name of the method that signs, such as `RS256`.
        method: String,
        /// The file of the key that signs.
        private_key: Option<PathBuf>,
        /// The file of the key that verifies.
        public_key: Option<PathBuf>,
        /// The time after the login at which a token ends.
        ttl: Duration,
    },
}

impl UsersConfig {
    pub(super) fn new(flags: &ServeFlags) -> Result<Self, ConfigError> {
        let mut warnings = Vec::new();
        let given = flags.users.bcrypt_cost;
        let cost = u32::try_from(given).ok().filter(|cost| BCRYPT_COSTS.contains(cost));
        if cost.is_none() {
            warnings.push(format!(
                "--bcrypt-cost={given} is not between 4 and 31, so the cost is {DEFAULT_BCRYPT_COST}"
            ));
        }

        let mut words = flags.users.auth_token.split(',');
        let kind = words.next().unwrap_or_default().to_ascii_lowercase();
        let mut options = options(words)?;
        let tokens = match (kind.as_str(), flags.users.auth_token_ttl) {
            ("" | "simple", 0) => TokenKind::Simple { ttl: DEFAULT_TTL },
            ("" | "simple", seconds) => TokenKind::Simple { ttl: Duration::from_secs(seconds) },
            ("jwt", _) => jwt(&mut options)?,
            _ => return Err(refused("the kind is neither simple nor jwt")),
        };

        if let TokenKind::Jwt { private_key, .. } = &tokens {
            if ![0, DEFAULT_TTL.as_secs()].contains(&flags.users.auth_token_ttl) {
                warnings.push(
                    "--auth-token-ttl has no effect on JWTs: add ttl=… to --auth-token".into(),
                );
            }
            if private_key.is_none() {
                warnings.push(
                    "--auth-token has no priv-key, so this member refuses every login".into(),
                );
            }
        }

        let unknown = options.keys();
        warnings
            .extend(unknown.map(|name| format!("--auth-token: the option {name:?} has no effect")));

        Ok(Self {
            tokens,
            bcrypt_cost: cost.unwrap_or(DEFAULT_BCRYPT_COST),
            names_from_certificates: flags.tls.client_cert_auth,
            strict_check: flags.users.strict_auth_check,
            warnings,
        })
    }
}

fn options<'a>(
    words: impl Iterator<Item = &'a str>,
) -> Result<BTreeMap<&'a str, &'a str>, ConfigError> {
    let mut options = BTreeMap::new();
    for word in words {
        // The word is not quoted: it may be a secret that was given in place of a file.
        let option = word.split_once('=').filter(|(_, value)| !value.contains('='));
        let (name, value) = option.ok_or_else(|| refused("an option is not name=value"))?;
        if options.insert(name, value).is_some() {
            return Err(refused(&format!("{name:?} is given twice")));
        }
    }
    Ok(options)
}

/// Takes the options that it knows out of `options`. An empty value counts as none.
fn jwt(options: &mut BTreeMap<&str, &str>) -> Result<TokenKind, ConfigError> {
    let mut take = |name| options.remove(name).filter(|value| !value.is_empty());
    let ttl = take("ttl").map_or(Ok(DEFAULT_TTL), go::duration);
    let ttl = ttl.map_err(|error| refused(&format!("ttl: {error}")))?;
    if ttl < Duration::from_secs(1) {
        return Err(refused("ttl must be at least 1s"));
    }
    Ok(TokenKind::Jwt {
        method: take("sign-method").ok_or_else(|| refused("sign-method is missing"))?.to_owned(),
        private_key: take("priv-key").map(PathBuf::from),
        public_key: take("pub-key").map(PathBuf::from),
        ttl,
    })
}

fn refused(reason: &str) -> ConfigError {
    invalid(format!("invalid auth options in --auth-token or ETCD_AUTH_TOKEN: {reason}"))
        .help("give \"simple\", or for example \"jwt,sign-method=RS256,priv-key=FILE,ttl=10m\"")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli;

    fn config(line: &str) -> Result<UsersConfig, ConfigError> {
        let args = std::iter::once("oarlock").chain(line.split_whitespace()).map(String::from);
        UsersConfig::new(&cli::parse(args, []).expect(line).cli.serve)
    }

    #[test]
    fn tokens_are_simple_unless_the_flag_asks_for_jwts() {
        let simple = |seconds| TokenKind::Simple { ttl: Duration::from_secs(seconds) };
        let jwt = |public_key: Option<&str>, seconds| TokenKind::Jwt {
            method: "RS256".into(),
            private_key: Some("k".into()),
            public_key: public_key.map(PathBuf::from),
            ttl: Duration::from_secs(seconds),
        };

        for (line, expected) in [
            ("", simple(300)),
            ("--auth-token= --auth-token-ttl=0", simple(300)),
            ("--auth-token=Simple --auth-token-ttl=7", simple(7)),
            ("--auth-token=jwt,priv-key=k,sign-method=RS256", jwt(None, 300)),
            (
                "--auth-token=jwt,pub-key=p,priv-key=k,sign-method=RS256,ttl=10m",
                jwt(Some("p"), 600),
            ),
        ] {
            let config = config(line).expect(line);
            assert_eq!((config.tokens, config.warnings), (expected, vec![]), "{line}");
        }
    }

    #[test]
    fn malformed_options_are_refused_without_their_values() {
        for (value, reason) in [
            ("oauth", "neither simple nor jwt"),
            ("jwt,pub-key=k", "sign-method is missing"),
            ("jwt,sesame", "not name=value"),
            ("jwt,priv-key=sesame==", "not name=value"),
            ("jwt,priv-key=k,priv-key=sesame", "\"priv-key\" is given twice"),
            ("jwt,sign-method=RS256,ttl=5", "ttl: a time is expected"),
            ("jwt,sign-method=RS256,ttl=0s", "at least 1s"),
        ] {
            let message = config(&format!("--auth-token={value}")).expect_err(value).message;
            assert!(message.contains(reason) && !message.contains("sesame"), "{message}");
        }
    }

    #[test]
    fn an_unknown_option_and_a_cost_out_of_range_cause_warnings() {
        for (cost, expected, warnings) in [(3, 10, 1), (4, 4, 0), (31, 31, 0), (32, 10, 1)] {
            let config = config(&format!("--bcrypt-cost={cost}")).expect("allowed");
            assert_eq!((config.bcrypt_cost, config.warnings.len()), (expected, warnings));
        }
        for (options, warning) in [
            ("priv-key=k,aud=x", "--auth-token: the option \"aud\" has no effect"),
            ("priv-key=k --auth-token-ttl=7", "--auth-token-ttl has no effect"),
            ("pub-key=k", "--auth-token has no priv-key"),
        ] {
            let line = format!("--auth-token=jwt,sign-method=RS256,{options}");
            let warnings = config(&line).expect("allowed").warnings;
            assert!(matches!(&warnings[..], [it] if it.starts_with(warning)), "{warnings:?}");
        }
    }

    #[test]
    fn a_certificate_names_a_user_only_with_client_cert_auth() {
        let has_names = |line| config(line).expect(line).names_from_certificates;
        assert!(!has_names("--trusted-ca-file ca"), "a certificate names a user unasked");
        assert!(has_names("--trusted-ca-file ca --client-cert-auth"));
    }
}
