//! Makes an answer that stays ready give its thread to other tasks (S14).

use std::{
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use tokio::task::coop::{has_budget_remaining, poll_proceed};

/// The work that costs one unit of tokio's budget. A task has 128 for each turn, which so lasts about a millisecond.
const UNIT: Duration = Duration::from_micros(8);

/// Calls `poll`, and charges its time to the task's budget. Once that is spent, it is pending until the next turn.
///
/// Being pending once would not end the turn, because hyper then polls a body again at once.
pub(super) fn poll_in_turn<T>(
    cx: &mut Context<'_>,
    poll: impl FnOnce(&mut Context<'_>) -> Poll<T>,
) -> Poll<T> {
    ready!(poll_proceed(cx)).made_progress();
    let began = Instant::now();
    let polled = poll(cx);

    let mut unpaid = began.elapsed();
    while unpaid >= UNIT
        && has_budget_remaining()
        && let Poll::Ready(unit) = poll_proceed(cx)
    {
        unit.made_progress();
        unpaid -= UNIT;
    }
    polled
}
