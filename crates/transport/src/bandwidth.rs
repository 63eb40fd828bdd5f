//! Divides one bandwidth among the snapshots that a transport sends (C6). Never sleeps: the time is an argument.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A reservation holds at most this fraction of a second's bytes, so that snapshots take turns often.
const RESERVATIONS_PER_SECOND: u64 = 50;
/// How long unused bandwidth is kept. It makes up for a thread that wakes late.
const MAX_CREDIT: Duration = Duration::from_millis(20);

/// The bandwidth of all snapshots together. Reservations are due in the order in which they were made.
#[derive(Debug, Default)]
pub(crate) struct Bandwidth(Mutex<Schedule>);

#[derive(Debug, Default)]
struct Schedule {
    bytes_per_second: Option<NonZeroU64>,
    /// When the last reservation is due.
    reserved_until: Option<Instant>,
}

/// The permission to send `bytes` at the time `due`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reservation {
    pub(crate) bytes: usize,
    pub(crate) due: Instant,
    bytes_per_second: Option<NonZeroU64>,
}

impl Bandwidth {
    pub(crate) const fn new(bytes_per_second: Option<NonZeroU64>) -> Self {
        Self(Mutex::new(Schedule { bytes_per_second, reserved_until: None }))
    }

    /// Changes the limit. Reservations under another limit are no longer [valid](Self::is_valid).
    pub(crate) fn set(&self, bytes_per_second: Option<NonZeroU64>) {
        let mut schedule = self.0.lock();
        if schedule.bytes_per_second != bytes_per_second {
            *schedule = Schedule { bytes_per_second, reserved_until: None };
        }
    }

    /// Reserves at least one of the `wanted` bytes. Without a limit, all of them are due `now`.
    pub(crate) fn reserve(&self, wanted: usize, now: Instant) -> Reservation {
        let mut schedule = self.0.lock();
        let bytes_per_second = schedule.bytes_per_second;
        let Some(rate) = bytes_per_second.map(NonZeroU64::get) else {
            return Reservation { bytes: wanted, due: now, bytes_per_second };
        };

        let most = usize::try_from(rate / RESERVATIONS_PER_SECOND).unwrap_or(usize::MAX);
        let bytes = wanted.min(most.max(1));
        let earliest = now.checked_sub(MAX_CREDIT).unwrap_or(now);
        let start = schedule.reserved_until.map_or(now, |until| until.max(earliest));
        let due = start + Duration::from_secs_f64(bytes as f64 / rate as f64);
        schedule.reserved_until = Some(due);
        Reservation { bytes, due, bytes_per_second }
    }

    /// Whether the reservation was made under the present limit.
    pub(crate) fn is_valid(&self, reservation: &Reservation) -> bool {
        self.0.lock().bytes_per_second == reservation.bytes_per_second
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: u64 = 1000;
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_second_holds_the_bandwidth_and_idle_time_is_not_saved_up() {
        let (bandwidth, start) = (Bandwidth::new(NonZeroU64::new(RATE)), Instant::now());
        let bytes_in_a_second = |now: Instant| -> u64 {
            std::iter::repeat_with(|| bandwidth.reserve(usize::MAX, now))
                .take_while(|reservation| reservation.due <= now + SECOND)
                .map(|reservation| reservation.bytes as u64)
                .sum()
        };
        assert_eq!(bytes_in_a_second(start), RATE);
        let credit = (RATE as f64 * MAX_CREDIT.as_secs_f64()) as u64;
        assert_eq!(bytes_in_a_second(start + 60 * SECOND), RATE + credit);
    }

    #[test]
    fn only_another_limit_cancels_reservations() {
        let (bandwidth, now) = (Bandwidth::new(Some(NonZeroU64::MIN)), Instant::now());
        let slow = bandwidth.reserve(usize::MAX, now);
        assert_eq!((slow.bytes, slow.due), (1, now + SECOND));
        bandwidth.set(Some(NonZeroU64::MIN));
        assert!(bandwidth.is_valid(&slow));
        bandwidth.set(None);
        assert!(!bandwidth.is_valid(&slow));
        assert_eq!(bandwidth.reserve(usize::MAX, now).due, now);
    }
}
