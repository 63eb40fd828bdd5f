//! Counts the clients that were refused, and logs the reasons.

use std::{
    collections::BTreeMap,
    fmt,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// How often one kind of reason is logged.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// The clients that were refused before their first request, by reason. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub struct RefusalCounters(Arc<Mutex<BTreeMap<&'static str, Counter>>>);

#[derive(Debug, Default)]
struct Counter {
    count: u64,
    /// When the reason was logged, and the count at that time.
    logged: Option<(Instant, u64)>,
}

impl RefusalCounters {
    /// Counts a refusal. `kind` is a short name of the reason, for metrics.
    pub(super) fn add(&self, kind: &'static str, client: SocketAddr, reason: &dyn fmt::Display) {
        let Some(others) = self.count(kind) else { return };
        let others = match others {
            0 => String::new(),
            others => format!(" ({others} more since the last such message)"),
        };
        log::warn!(
            target: "oarlock_server::tls::refusals",
            "refused the client at {client}: {reason}{others}"
        );
    }

    /// Counts a refusal. If it is time to log the reason again, returns the number of refusals that were not logged.
    fn count(&self, kind: &'static str) -> Option<u64> {
        let mut kinds = self.0.lock();
        let counter = kinds.entry(kind).or_default();
        counter.count += 1;

        let before = match counter.logged {
            Some((at, _)) if at.elapsed() < LOG_INTERVAL => return None,
            Some((_, count)) => count,
            None => 0,
        };
        counter.logged = Some((Instant::now(), counter.count));
        Some(counter.count - before - 1)
    }

    /// The short name of each reason, and its count.
    pub fn counts(&self) -> Vec<(&'static str, u64)> {
        self.0.lock().iter().map(|(name, kind)| (*name, kind.count)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_is_logged_once_and_always_counted() {
        let refusals = RefusalCounters::default();
        assert_eq!(refusals.count("expired"), Some(0));
        assert_eq!((refusals.count("expired"), refusals.count("revoked")), (None, Some(0)));
        assert_eq!(refusals.counts(), [("expired", 2), ("revoked", 1)]);
    }
}
