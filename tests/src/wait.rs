//! Waiting for something to become true, with a bound.

use crate::{Failure, Outcome};
use std::time::Duration;

/// Asks `question` every few milliseconds until it answers `Some`.
///
/// # Errors
/// After `bound`: that `what` did not happen in time.
pub fn eventually<T>(
    what: &str,
    bound: Duration,
    question: impl FnMut() -> Option<T>,
) -> Outcome<T> {
    oarlock_ports::poll(bound, question)
        .ok_or_else(|| Failure::new(format!("not within {bound:?}: {what}")))
}

/// Repeats `attempt` until it succeeds. It pauses longer than [`eventually`], for attempts that cost another program
/// some work.
///
/// # Errors
/// After `bound`: that `what` did not happen in time, and why the last attempt failed.
pub(crate) fn retry<T>(
    what: &str,
    bound: Duration,
    mut attempt: impl FnMut() -> Outcome<T>,
) -> Outcome<T> {
    let mut last = String::new();
    let answer = eventually(what, bound, || {
        let paused = |failure: Failure| {
            last = failure.to_string();
            std::thread::sleep(Duration::from_millis(200));
        };
        attempt().map_err(paused).ok()
    });
    answer.map_err(|failure| Failure::new(format!("{failure}: {last}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_ends_the_wait() {
        let mut asked = 0;
        let answer = eventually("the third question", Duration::from_secs(5), || {
            asked += 1;
            (asked == 3).then_some(asked)
        });
        assert_eq!(answer.expect("in time"), 3);
    }

    #[test]
    fn the_last_failure_of_a_retry_is_told() {
        let failure = retry::<()>("never", Duration::ZERO, || Err(Failure::new("refused")));
        assert_eq!(failure.expect_err("never").to_string(), "not within 0ns: never: refused");
    }

    #[test]
    fn the_bound_ends_the_wait() {
        let failure =
            eventually::<()>("never", Duration::from_millis(20), || None).expect_err("never");
        assert_eq!(failure.to_string(), "not within 20ms: never");
    }
}
