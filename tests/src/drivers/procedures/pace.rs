//! Adapts the sequences to a busy machine. Servers without processor time elect no leader, and so prove nothing.
//!
//! The measure of the load is how late a thread wakes up.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

const NAP: Duration = Duration::from_millis(50);

/// The delay of one wake-up at which the servers run at about half their speed.
const BUSY: Duration = Duration::from_millis(6);

/// Sleeps for `time`, and returns the factor by which the load slows a server down, from 1 to 10.
pub(super) fn pause(time: Duration) -> f32 {
    let begin = Instant::now();
    let mut naps = 0;
    while NAP * naps < time {
        std::thread::sleep(NAP);
        naps += 1;
    }
    let delay = (begin.elapsed() / naps.max(1)).saturating_sub(NAP);
    (1.0 + delay.div_duration_f32(BUSY)).min(10.0)
}

/// Waits until the machine has time for another run, or for at most 30 seconds. The callers take turns, so
/// that each sees the load of the one before.
pub(super) fn await_spare_time() {
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock();
    let deadline = Instant::now() + Duration::from_secs(30);
    while pause(Duration::from_millis(1200)) > 1.35 && Instant::now() < deadline {}
}
