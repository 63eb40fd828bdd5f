//! Tracks the history that readers still need. This module knows only revisions and sizes, and frees nothing itself.

use std::collections::BTreeMap;

/// The pins of one store. A pin keeps changes, and what they replaced, while its reader works in pieces.
///
/// A reader that is too slow loses its pin: the oldest pin is removed once it keeps more bytes than its allowance.
#[derive(Debug, Default)]
pub(crate) struct Pins {
    /// Allowances in bytes, by the first revision that is kept and the number of the pin.
    pins: BTreeMap<Pin, u64>,
    next: u64,
    /// How often the store was replaced. A pin belongs to the store that was there when it was set.
    generation: u64,
}

/// One pin, known by its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Pin {
    revision: i64,
    number: u64,
    generation: u64,
}

/// Whether a pin still holds, exceeded its allowance, or belongs to a replaced store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PinState {
    Held,
    Lost,
    Replaced,
}

impl Pins {
    /// Keeps the changes from `revision` on, until that takes more than `allowance` bytes.
    pub(crate) fn set(&mut self, revision: i64, allowance: u64) -> Pin {
        self.next += 1;
        let pin = Pin { revision, number: self.next, generation: self.generation };
        self.pins.insert(pin, allowance);
        pin
    }

    /// Gives up `pin`, if it is still there.
    pub(crate) fn remove(&mut self, pin: Pin) {
        self.pins.remove(&pin);
    }

    pub(crate) fn state(&self, pin: Pin) -> PinState {
        if pin.generation != self.generation {
            PinState::Replaced
        } else if self.pins.contains_key(&pin) {
            PinState::Held
        } else {
            PinState::Lost
        }
    }

    /// The first revision whose changes are kept; `i64::MAX` without pins.
    pub(crate) fn first(&self) -> i64 {
        self.pins.first_key_value().map_or(i64::MAX, |(pin, _)| pin.revision)
    }

    /// Removes the oldest pin if the `kept` bytes exceed its allowance. Returns whether the pin was removed.
    pub(crate) fn evict_oldest_if_over(&mut self, kept: u64) -> bool {
        let Some(oldest) = self.pins.first_entry() else { return false };
        let is_over = kept > *oldest.get();
        if is_over {
            oldest.remove();
        }
        is_over
    }

    /// Ends all pins, because their store is being replaced.
    pub(crate) fn replace(&mut self) {
        self.pins.clear();
        self.generation += 1;
    }
}
