//! A conformance suite for implementations of [`Transport`].
//!
//! Call [`transport`] from a `#[test]`, with a fixture that starts members on a network without faults:
//!
//! ```
//! use std::sync::Arc;
//!
//! use oarlock_transport::testing::{TransportFixture, transport};
//! use oarlock_transport::{Handler, Identity, MemNetwork, MemTransport};
//!
//! struct InMemory(MemNetwork);
//!
//! impl TransportFixture for InMemory {
//!     type Transport = MemTransport;
//!
//!     fn start(&mut self, identity: Identity, handler: Arc<dyn Handler>) -> (MemTransport, Vec<String>) {
//!         let endpoint = self.0.endpoint(identity);
//!         endpoint.start(handler);
//!         (endpoint, Vec::new()) // this network needs no URLs
//!     }
//! }
//!
//! transport(&mut InMemory(MemNetwork::new(7)));
//! ```
//!
//! The suite cannot break your network or measure your memory. So it does not check damaged bytes, broken connections,
//! the bounds of queues, or the optional methods.
//!
//! The suite itself is tested: for each check there is a transport that fails it (`tests/peers/conformance`).

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use crate::{Handler, Identity, Transport};

mod envelopes;
mod handshake;
mod member;
mod snapshots;

/// How the suite makes transports.
pub trait TransportFixture {
    /// The transport under test.
    type Transport: Transport;

    /// Creates and starts a transport. Returns it with the URLs at which the others add it; the URLs in `identity` are
    /// only compared, never dialled.
    ///
    /// An id is used again only after its transport was stopped. It may get other URLs then.
    fn start(
        &mut self,
        identity: Identity,
        handler: Arc<dyn Handler>,
    ) -> (Self::Transport, Vec<String>);

    /// How long the suite waits for an expected event. Defaults to 20 s. Only a failing check takes that long.
    fn timeout(&self) -> Duration {
        Duration::from_secs(20)
    }
}

/// Runs all [checks](transport_checks) of a [`Transport`].
///
/// # Panics
/// When the transport breaks a promise; the message says which.
pub fn transport<F: TransportFixture>(fixture: &mut F) {
    for check in transport_checks() {
        let passed = catch_unwind(AssertUnwindSafe(|| check.run(fixture))).is_ok();
        assert!(passed, "the transport breaks the promise \"{}\"", check.promise);
    }
}

/// The promises of a [`Transport`], one by one.
#[must_use]
pub fn transport_checks<F: TransportFixture>() -> Vec<Check<F>> {
    [handshake::checks(), envelopes::checks(), snapshots::checks()].into_iter().flatten().collect()
}

/// One promise, and how it is checked.
#[non_exhaustive]
pub struct Check<F> {
    promise: &'static str,
    run: fn(&mut F),
}

impl<F> Check<F> {
    const fn new(promise: &'static str, run: fn(&mut F)) -> Self {
        Self { promise, run }
    }

    /// The promise, in a few words.
    #[must_use]
    pub const fn promise(&self) -> &'static str {
        self.promise
    }

    /// Runs the check.
    ///
    /// # Panics
    /// When the promise is broken.
    pub fn run(&self, fixture: &mut F) {
        (self.run)(fixture);
    }
}

impl<F> fmt::Debug for Check<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Check").field(&self.promise).finish()
    }
}
