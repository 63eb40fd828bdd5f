//! Logs that clients have reached a limit, without letting them flood the log.

use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// The least time between two warnings about one limit.
const INTERVAL: Duration = Duration::from_secs(10);

/// The warning about one limit.
#[derive(Debug, Default)]
pub struct LimitWarning {
    count: AtomicU64,
    warned: Mutex<Option<Instant>>,
}

impl LimitWarning {
    /// A warning that has not been logged yet.
    pub const fn new() -> Self {
        Self { count: AtomicU64::new(0), warned: Mutex::new(None) }
    }

    /// Logs `message`, which names the limit: as a warning once in 10 s, and otherwise for debugging.
    pub fn log(&self, message: impl fmt::Display) {
        let level = self.level();
        match self.count.fetch_add(1, Ordering::Relaxed) + 1 {
            1 => log::log!(target: "oarlock_server::connections", level, "{message}"),
            count => log::log!(
                target: "oarlock_server::connections",
                level,
                "{message} ({count} times since the start)"
            ),
        }
    }

    /// How often the limit was reached.
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    fn level(&self) -> log::Level {
        let mut warned = self.warned.lock();
        if warned.is_some_and(|at| at.elapsed() < INTERVAL) {
            return log::Level::Debug;
        }
        *warned = Some(Instant::now());
        log::Level::Warn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_is_repeated_only_after_its_interval() {
        let warning = LimitWarning::new();
        assert_eq!([warning.level(), warning.level()], [log::Level::Warn, log::Level::Debug]);
        *warning.warned.lock() = Some(Instant::now() - INTERVAL);
        assert_eq!(warning.level(), log::Level::Warn);
    }
}
