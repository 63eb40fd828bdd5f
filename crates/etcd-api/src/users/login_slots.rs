//! Shares the pool for passwords among the clients' addresses, so that one address cannot keep the others from logging
//! in.

use std::{
    hash::{BuildHasher, RandomState},
    net::IpAddr,
};

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::error::Error;

/// Addresses share a lane by a keyed hash, so the memory does not depend on their number.
const LANES: usize = 256;

/// The logins of one lane that may be in the pool, and that may be in progress at all.
const IN_POOL: usize = 8;
const IN_PROGRESS: usize = 256;

/// The slots for logins of all addresses.
#[derive(Debug)]
pub(crate) struct LoginSlots {
    hasher: RandomState,
    /// The slots of the logins in progress, and of those in the pool.
    lanes: Vec<(Semaphore, Semaphore)>,
}

impl Default for LoginSlots {
    fn default() -> Self {
        let lanes = (0..LANES).map(|_| (Semaphore::new(IN_PROGRESS), Semaphore::new(IN_POOL)));
        Self { hasher: RandomState::new(), lanes: lanes.collect() }
    }
}

impl LoginSlots {
    /// Waits behind the earlier logins from `address`. The slot is in use until the result is dropped.
    pub(crate) async fn acquire(
        &self,
        address: Option<IpAddr>,
    ) -> Result<[SemaphorePermit<'_>; 2], Error> {
        let (in_progress, in_pool) = &self.lanes[self.lane_of(address)];
        let waiting = in_progress.try_acquire().map_err(|_| Error::TooManyRequests)?;
        Ok([waiting, in_pool.acquire().await.map_err(|_| Error::Stopped)?])
    }

    fn lane_of(&self, address: Option<IpAddr>) -> usize {
        self.hasher.hash_one(address) as usize % LANES
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Poll, Waker},
    };

    use std::assert_matches;

    use super::*;

    #[test]
    fn a_flood_from_one_address_is_bounded_and_keeps_no_other_waiting() {
        let (slots, mut context) = (LoginSlots::default(), Context::from_waker(Waker::noop()));
        let address = |last| Some(IpAddr::from([127, 0, 0, last]));
        let mut flood: Vec<_> =
            (0..IN_PROGRESS).map(|_| Box::pin(slots.acquire(address(1)))).collect();
        let polled: Vec<_> =
            flood.iter_mut().map(|login| login.as_mut().poll(&mut context)).collect();
        assert_eq!(polled.iter().filter(|login| login.is_ready()).count(), IN_POOL);
        let excess = pin!(slots.acquire(address(1))).poll(&mut context);
        assert_matches!(excess, Poll::Ready(Err(Error::TooManyRequests)));
        let other =
            (2..255).map(address).find(|it| slots.lane_of(*it) != slots.lane_of(address(1)));
        let other = pin!(slots.acquire(other.expect("another lane"))).poll(&mut context);
        assert_matches!(other, Poll::Ready(Ok(_)));
    }
}
