//! Faults of links in the in-memory network.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::Deliveries;
use crate::LONGEST;

/// The faults of a link. The default is none.
#[derive(Clone, Debug, PartialEq)]
pub struct Faults {
    /// How long an envelope takes to arrive.
    pub delay: RangeInclusive<Duration>,
    /// The probability that an envelope is lost without a report, as when a connection breaks.
    pub loss: f64,
    /// The probability that an envelope arrives twice.
    pub duplicate: f64,
    /// The probability that later envelopes may overtake an envelope. It then takes longer, by up to three times the
    /// longest delay (at least 10 ms).
    pub reorder: f64,
}

impl Default for Faults {
    fn default() -> Self {
        Self { delay: Duration::ZERO..=Duration::ZERO, loss: 0.0, duplicate: 0.0, reorder: 0.0 }
    }
}

impl Faults {
    pub(super) fn draw(&self, rng: &mut fastrand::Rng) -> Deliveries {
        if rng.f64() < self.loss {
            return Vec::new();
        }
        let copies = if rng.f64() < self.duplicate { 2 } else { 1 };
        (0..copies)
            .map(|_| {
                let delay = self.draw_delay(rng);
                if rng.f64() < self.reorder {
                    (delay + self.draw_reorder_delay(rng), true)
                } else {
                    (delay, false)
                }
            })
            .collect()
    }

    pub(super) fn draw_delay(&self, rng: &mut fastrand::Rng) -> Duration {
        let shortest = LONGEST.min(*self.delay.start());
        let span = self.longest_delay().saturating_sub(shortest);
        shortest + span.mul_f64(rng.f64())
    }

    fn draw_reorder_delay(&self, rng: &mut fastrand::Rng) -> Duration {
        (self.longest_delay() * 3).max(Duration::from_millis(10)).mul_f64(rng.f64())
    }

    fn longest_delay(&self) -> Duration {
        LONGEST.min(*self.delay.end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_seed_draws_the_same_faults() {
        let faults = Faults {
            delay: Duration::ZERO..=Duration::from_millis(5),
            loss: 0.3,
            duplicate: 0.3,
            reorder: 0.3,
        };
        let draw = |seed| {
            let mut rng = fastrand::Rng::with_seed(seed);
            (0..200).map(|_| faults.draw(&mut rng)).collect::<Vec<_>>()
        };
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
        let lost = draw(1).iter().filter(|deliveries| deliveries.is_empty()).count();
        assert!((20..120).contains(&lost), "{lost} of 200 lost with probability 0.3");
    }

    #[test]
    fn no_faults_means_one_copy_at_once_in_order() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..100 {
            assert_eq!(Faults::default().draw(&mut rng), [(Duration::ZERO, false)]);
        }
    }

    #[test]
    fn the_longest_delay_fits_into_an_instant() {
        let faults =
            Faults { delay: Duration::MAX..=Duration::MAX, reorder: 0.5, ..Faults::default() };
        let mut rng = fastrand::Rng::with_seed(1);
        for (delay, _) in (0..20).flat_map(|_| faults.draw(&mut rng)) {
            assert!(std::time::Instant::now().checked_add(delay).is_some(), "{delay:?}");
        }
    }
}
