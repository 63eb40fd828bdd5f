//! The API's settings, from the flags.

use oarlock_etcd_api::{
    AllowList, ApiConfig, BrowserAccess, Jwt, RequestLimits, Retention, TokenKind, UsersConfig,
};
use oarlock_etcd_config::{self as flags, Config};

use crate::exit::{Failure, Kind};

/// The part of the configuration that the API needs. Neither crate knows the other's types.
pub(super) fn of(config: &Config, users: UsersConfig) -> ApiConfig {
    ApiConfig {
        limits: RequestLimits {
            max_request_bytes: config.max_request_bytes,
            max_txn_ops: config.max_txn_ops,
            quota_bytes: config.quota_bytes,
            strict_reconfig_check: config.strict_reconfig_check,
            members_use_tls: config.peer_certificates.is_some(),
            watch_progress_interval: config.watch_progress_interval,
            min_lease_ttl_secs: config.min_lease_ttl_secs,
            request_timeout: config.request_timeout,
        },
        retention: match config.retention {
            flags::Retention::WithinQuota(bytes) => Retention::WithinQuota(bytes),
            flags::Retention::All => Retention::All,
            flags::Retention::Time(time) => Retention::Time(time),
            flags::Retention::Revisions(count) => Retention::Revisions(count),
        },
        browser_access: browser_access(config),
        json_gateway: config.json_gateway,
        election_timeout: config.election_timeout(),
        backup_dir: config.data_dir.clone(),
        lease_checkpoints: config.lease_checkpoints,
        extensive_metrics: config.extensive_metrics,
        slow_request: config.slow_request,
        users,
    }
}

pub(super) fn browser_access(config: &Config) -> BrowserAccess {
    BrowserAccess {
        origins: AllowList::new(&config.cors_origins),
        hosts: AllowList::new(&config.host_whitelist),
    }
}

/// The settings for users, with the keys that `--auth-token` names.
pub(super) fn users(config: &flags::UsersConfig) -> Result<UsersConfig, Failure> {
    let tokens = match &config.tokens {
        flags::TokenKind::Simple { ttl } => TokenKind::Simple { ttl: *ttl },
        flags::TokenKind::Jwt { method, private_key, public_key, ttl } => {
            let jwt = Jwt::load(method, private_key.as_deref(), public_key.as_deref(), *ttl);
            TokenKind::Jwt(jwt.map_err(|error| {
                Failure::from_error(Kind::Usage, &error).context("--auth-token")
            })?)
        }
    };
    Ok(UsersConfig {
        tokens,
        bcrypt_cost: config.bcrypt_cost,
        names_from_certificates: config.names_from_certificates,
        strict_check: config.strict_check,
    })
}
