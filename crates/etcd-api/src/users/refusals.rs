//! Counts the requests that are refused for their credentials or rights, and logs some of them.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use oarlock_kv::auth::AuthError;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::error::Error;

/// The labels of the metric. Each has its own share of the log, so that a flood of one hides no other.
const REASONS: [&str; 5] =
    ["login_failed", "no_credentials", "invalid_token", "old_revision", "permission_denied"];

/// The limit for the lines of one reason in a [`PERIOD`].
const MAX_LINES: u32 = 10;
const PERIOD: Duration = Duration::from_mins(1);

/// A name may be long, so the log has only its beginning.
const MAX_NAME_CHARS: usize = 64;

/// The refusals since the start. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Refusals(Arc<Mutex<[Tally; REASONS.len()]>>);

#[derive(Debug, Default)]
struct Tally {
    count: u64,
    /// The time of the period's first line.
    period_began: Option<Instant>,
    lines: u32,
}

impl Refusals {
    /// Records a refusal. Errors that are not about credentials or rights are ignored. `user` is empty if unknown.
    pub(crate) fn note(&self, user: &str, address: Option<SocketAddr>, error: &Error) {
        if let Some(line) = self.count(user, address, error) {
            // Clients get these two in normal operation, and log in again.
            let is_routine =
                matches!(error, Error::InvalidToken(_) | Error::Auth(AuthError::OldRevision));
            let level = if is_routine { log::Level::Info } else { log::Level::Warn };
            log::log!(target: "oarlock_server::api::users", level, "{line}");
        }
    }

    /// The number of refusals for each reason.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        REASONS.into_iter().zip(self.0.lock().each_ref().map(|tally| tally.count))
    }

    /// Returns the line for the log, if one is due.
    fn count(&self, user: &str, address: Option<SocketAddr>, error: &Error) -> Option<String> {
        let reason = match error {
            Error::AuthFailed | Error::NoPasswordUser => 0,
            Error::Auth(AuthError::UserEmpty) => 1,
            Error::InvalidToken(_) => 2,
            Error::Auth(AuthError::OldRevision) => 3,
            Error::Auth(AuthError::PermissionDenied) => 4,
            _ => return None,
        };
        let count = self.0.lock()[reason].add()?;

        let user: String = user.chars().take(MAX_NAME_CHARS).collect();
        let caller = if user.is_empty() { "a client".to_owned() } else { format!("user {user:?}") };
        let address =
            address.map_or_else(|| "an unknown address".to_owned(), |address| address.to_string());
        let cause = match error {
            Error::InvalidToken(fault) => format!(": {fault}"),
            Error::Auth(AuthError::OldRevision) => {
                ": users or roles have changed since the login, or it was in another cluster"
                    .to_owned()
            }
            _ => String::new(),
        };
        Some(format!("refused {caller} from {address}: {error}{cause} ({count} since the start)"))
    }
}

impl Tally {
    /// Returns the new count, if this refusal is to be logged.
    fn add(&mut self) -> Option<u64> {
        self.count += 1;
        if self.period_began.is_none_or(|began| began.elapsed() >= PERIOD) {
            self.period_began = Some(Instant::now());
            self.lines = 0;
        }
        self.lines = self.lines.saturating_add(1);
        (self.lines <= MAX_LINES).then_some(self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn all_refusals_are_counted_and_few_are_logged() {
        let refusals = Refusals::default();
        let lines = |error| (0..1000).filter_map(|_| refusals.count("ada", None, &error)).count();
        assert_eq!(lines(Error::AuthFailed), 10);
        assert_eq!(lines(AuthError::PermissionDenied.into()), 10);
        assert_eq!(lines(Error::NoLeader) + lines(AuthError::RoleExists.into()), 0);
        tokio::time::advance(PERIOD).await;
        assert_eq!(lines(Error::AuthFailed), 10);
        let counted: Vec<_> = refusals.counts().filter(|(_, count)| *count > 0).collect();
        assert_eq!(counted, [("login_failed", 2000), ("permission_denied", 1000)]);
    }

    #[test]
    fn a_name_stays_text_of_a_bounded_length() {
        let name = format!("a\"\n\x1b[2J\u{202e}{}", "é".repeat(10_000));
        let line = Refusals::default().count(&name, "127.0.0.1:9".parse().ok(), &Error::AuthFailed);
        let line = line.expect("the first");
        assert!(line.starts_with(r#"refused user "a\"\n\u{1b}[2J\u{202e}é"#), "{line}");
        assert!(line.contains("from 127.0.0.1:9: ") && line.len() < 300, "{line}");
        let expired = Error::InvalidToken(crate::error::TokenFault::Expired);
        let line = Refusals::default().count("", None, &expired).expect("the first");
        assert!(
            line.starts_with("refused a client from") && line.contains("has expired"),
            "{line}"
        );
    }
}
