//! The attributes that the owner of a node wants to publish.

use std::time::{Duration, Instant};

use oarlock_core::driver::publish::Attributes;
use parking_lot::Mutex;

/// How long the node waits for its owner to publish, after a start without attributes and after each call of `publish`.
const GRACE: Duration = Duration::from_secs(1);

/// The attributes that the owner wants to publish, and when the node begins to compare them.
#[derive(Debug)]
pub(crate) struct DesiredAttributes(Mutex<(Option<Attributes>, Instant)>);

impl DesiredAttributes {
    pub(crate) fn new(attributes: Option<Attributes>, now: Instant) -> Self {
        let grace = if attributes.is_some() { Duration::ZERO } else { GRACE };
        Self(Mutex::new((attributes, now + grace)))
    }

    pub(crate) fn get(&self) -> (Option<Attributes>, Instant) {
        self.0.lock().clone()
    }

    pub(crate) fn want(&self, attributes: Attributes, now: Instant) {
        *self.0.lock() = (Some(attributes), now + GRACE);
    }
}
