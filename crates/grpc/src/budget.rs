//! Limits the memory for answers that are being sent to clients.
//!
//! An answer stays in memory until its client has read all of it, and a client may request many and read none. So each
//! answer reserves memory before it is built: first from its connection's own part, then from the common part. If there
//! is none, the answer waits. While an answer waits for the common part, all connections that hold some of it and have
//! not read for a while are closed.
//!
//! A connection may hold only a share of the common part. While it reads nothing, the answers that block this share
//! stop counting for it, because a proxy may carry other clients' calls on the same connection (S7).
//!
//! This module does not depend on the kind of answer, or on how it is sent.

use std::{
    future::Future,
    pin::pin,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

use crate::{LimitWarning, accept::Outflow};

/// The limits. An answer that is larger than a limit waits until it is the only one, and may then exceed it.
#[derive(Clone, Copy, Debug)]
pub struct BudgetLimits {
    /// The memory that each connection has for itself, in KiB. So small answers never wait for clients that do not
    /// read.
    pub(crate) own_kib: u32,
    /// The part of the common memory that one connection may hold, in KiB, without its stalled answers.
    pub connection_kib: u32,
    /// The common memory in KiB.
    pub(crate) common_kib: u32,
    /// How long a connection may read nothing while others wait.
    pub(crate) stall_timeout: Duration,
}

impl Default for BudgetLimits {
    fn default() -> Self {
        Self {
            own_kib: 64,
            connection_kib: 32 << 10,
            common_kib: 128 << 10,
            // Longer than a typical burst of packet loss on a slow network.
            stall_timeout: Duration::from_secs(3),
        }
    }
}

/// The memory for responses that all connections share.
#[derive(Clone, Debug)]
pub(crate) struct ResponseBudget(Arc<CommonPool>);

#[derive(Debug)]
struct CommonPool {
    limits: BudgetLimits,
    free: Arc<Semaphore>,
    connections: Mutex<Vec<Weak<ConnectionPool>>>,
    share_warning: LimitWarning,
    common_warning: LimitWarning,
}

/// One connection's share of the memory for responses.
#[derive(Clone, Debug)]
pub struct ConnectionBudget {
    pool: Arc<ConnectionPool>,
    /// Each reservation takes this multiple of its bytes.
    factor: usize,
}

#[derive(Debug)]
struct ConnectionPool {
    common: Arc<CommonPool>,
    own: Arc<Semaphore>,
    free: Arc<Semaphore>,
    taken: Mutex<TakenShare>,
    /// The part of the common memory that the connection holds, in KiB.
    reserved_kib: AtomicUsize,
    /// When the connection last read something, or began to hold common memory.
    last_read: Mutex<Instant>,
    /// Empty if the connection has no socket.
    outflow: OnceLock<Arc<Outflow>>,
    is_evicted: AtomicBool,
    eviction: Notify,
}

/// The permits that reservations have taken from a connection's share.
#[derive(Debug)]
struct TakenShare {
    kib: usize,
    /// When the last reservation was made.
    at: Instant,
    /// How often the share was renewed. Reservations of earlier generations have no permits to give back.
    generation: u64,
}

/// Memory that is reserved for an answer until this is dropped.
#[derive(Debug)]
pub struct Reservation {
    share: Arc<ConnectionPool>,
    /// The part that belongs to the common memory, in KiB.
    common_kib: u32,
    /// The KiB that it took from the connection's share, and the generation of that share.
    taken: Option<(usize, u64)>,
    /// From the connection's own part, or from the common one.
    _permit: Option<OwnedSemaphorePermit>,
}

/// Why a connection was closed: it held memory for which others waited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Eviction {
    /// The memory that it held, in KiB.
    pub(crate) reserved_kib: usize,
    /// How long it had read nothing.
    pub(crate) stalled_for: Duration,
}

impl ResponseBudget {
    pub(crate) fn new(limits: BudgetLimits) -> Self {
        let free = Arc::new(Semaphore::new(limits.common_kib as usize));
        Self(Arc::new(CommonPool {
            limits,
            free,
            connections: Mutex::default(),
            share_warning: LimitWarning::new(),
            common_warning: LimitWarning::new(),
        }))
    }

    /// The share for a new connection.
    pub(crate) fn connection(&self) -> ConnectionBudget {
        let BudgetLimits { own_kib, connection_kib, .. } = self.0.limits;
        let share = Arc::new(ConnectionPool {
            common: Arc::clone(&self.0),
            own: Arc::new(Semaphore::new(own_kib as usize)),
            free: Arc::new(Semaphore::new(connection_kib as usize)),
            taken: Mutex::new(TakenShare { kib: 0, at: Instant::now(), generation: 0 }),
            reserved_kib: AtomicUsize::new(0),
            last_read: Mutex::new(Instant::now()),
            outflow: OnceLock::new(),
            is_evicted: AtomicBool::new(false),
            eviction: Notify::new(),
        });

        let mut connections = self.0.connections.lock();
        if connections.len() == connections.capacity() {
            // Removes closed connections before the list grows.
            connections.retain(|connection| connection.strong_count() > 0);
        }
        connections.push(Arc::downgrade(&share));
        drop(connections);

        ConnectionBudget { pool: share, factor: 1 }
    }
}

impl CommonPool {
    /// Closes all connections that hold common memory, and have read nothing for the stall timeout. If the `waiter`
    /// fills most of that memory with its own unread answers, only that connection is closed.
    fn evict_stalled(&self, waiter: &ConnectionPool) {
        self.common_warning.log(format_args!(
            "answers wait, because others fill the {} MiB of memory for all answers",
            self.limits.common_kib >> 10
        ));

        if waiter.is_stalled()
            && waiter.reserved_kib.load(Ordering::Relaxed) > self.limits.common_kib as usize / 2
        {
            return waiter.evict();
        }

        for share in self.connections.lock().iter().filter_map(Weak::upgrade) {
            if share.reserved_kib.load(Ordering::Relaxed) > 0 && share.is_stalled() {
                share.evict();
            }
        }
    }

    /// Waits for `kib` permits, and calls `make_room` at intervals meanwhile. The semaphores are never closed, so each
    /// wait ends with a permit.
    async fn acquire(
        &self,
        from: &Arc<Semaphore>,
        kib: u32,
        make_room: impl Fn(),
    ) -> Option<OwnedSemaphorePermit> {
        let mut permit = pin!(Arc::clone(from).acquire_many_owned(kib));
        loop {
            match tokio::time::timeout(self.limits.stall_timeout / 4, &mut permit).await {
                Ok(permit) => return permit.ok(),
                Err(_) => make_room(),
            }
        }
    }
}

impl ConnectionPool {
    fn evict(&self) {
        if !self.is_evicted.swap(true, Ordering::Relaxed) {
            self.eviction.notify_one();
        }
    }

    fn is_stalled(&self) -> bool {
        let limit = self.common.limits.stall_timeout;
        let is_quiet = self.last_read.lock().elapsed() >= limit;
        is_quiet
            && !self.outflow.get().is_some_and(|outflow| outflow.has_sent_answers_within(limit))
    }

    fn note_read(&self) {
        *self.last_read.lock() = Instant::now();
        if let Some(outflow) = self.outflow.get() {
            outflow.mark_answers();
        }
    }

    /// Frees the share of a stalled connection, if no answer has got any of it for the stall timeout. Its holders keep
    /// their common memory.
    fn renew_blocked_share(&self) {
        let BudgetLimits { connection_kib, stall_timeout, .. } = self.common.limits;
        let mut taken = self.taken.lock();
        if taken.kib == 0 || taken.at.elapsed() < stall_timeout {
            return;
        }

        // A connection that reads is never closed, so it must leave common memory to the others.
        if self.is_stalled() {
            taken.generation += 1;
            self.free.add_permits(std::mem::take(&mut taken.kib));
        }
        drop(taken);

        self.common.share_warning.log(format_args!(
            "answers are delayed, because unread ones fill the {} MiB of memory for the answers of their connection",
            connection_kib >> 10
        ));
    }
}

impl ConnectionBudget {
    /// Lets the progress of the connection's socket count as reading.
    pub(crate) fn watching(self, outflow: Arc<Outflow>) -> Self {
        self.pool.outflow.get_or_init(|| outflow);
        self
    }

    pub(crate) fn with_factor(&self, factor: usize) -> Self {
        Self { pool: Arc::clone(&self.pool), factor }
    }

    /// Records that the client has read a part of an answer.
    pub(crate) fn note_read(&self) {
        self.pool.note_read();
    }

    /// Reserves memory for an answer of about `bytes`, if it is available at once.
    #[inline]
    pub fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        let ConnectionPool { common, own, free, .. } = &*self.pool;
        let kib = kib(bytes.saturating_mul(self.factor));
        if let Ok(permit) = Arc::clone(own).try_acquire_many_owned(kib) {
            return Some(self.reservation(0, None, Some(permit)));
        }

        let share =
            Arc::clone(free).try_acquire_many_owned(kib.min(common.limits.connection_kib)).ok()?;
        let common_kib = kib.min(common.limits.common_kib);
        let permit = Arc::clone(&common.free).try_acquire_many_owned(common_kib).ok()?;
        Some(self.reservation(common_kib, Some(share), Some(permit)))
    }

    /// Waits for memory for an answer of about `bytes`, after the earlier answers of this connection, and then after
    /// those of others.
    ///
    /// This takes as long as those answers are being read. Drop the future if the client no longer wants the answer.
    pub async fn reserve(&self, bytes: usize) -> Reservation {
        if let Some(reservation) = self.try_reserve(bytes) {
            return reservation;
        }

        let ConnectionPool { common, free, .. } = &*self.pool;
        let kib = kib(bytes.saturating_mul(self.factor));
        let share_kib = kib.min(common.limits.connection_kib);
        let share = common.acquire(free, share_kib, || self.pool.renew_blocked_share()).await;

        let common_kib = kib.min(common.limits.common_kib);
        let permit =
            common.acquire(&common.free, common_kib, || common.evict_stalled(&self.pool)).await;
        self.reservation(common_kib, share, permit)
    }

    fn reservation(
        &self,
        common_kib: u32,
        share: Option<OwnedSemaphorePermit>,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Reservation {
        let taken = share.map(|share| {
            let kib = share.num_permits();
            let mut taken = self.pool.taken.lock();
            share.forget();
            taken.kib += kib;
            taken.at = Instant::now();
            (kib, taken.generation)
        });

        if common_kib > 0 {
            let before = self.pool.reserved_kib.fetch_add(common_kib as usize, Ordering::Relaxed);
            if before == 0 {
                self.note_read();
            }
        }
        Reservation { share: Arc::clone(&self.pool), common_kib, taken, _permit: permit }
    }

    /// Resolves when the connection has to be closed, because others wait for the memory that it holds.
    pub(crate) fn evicted(&self) -> impl Future<Output = Eviction> + use<> {
        let share = Arc::clone(&self.pool);
        async move {
            share.eviction.notified().await;
            let stalled_for = share.last_read.lock().elapsed();
            Eviction { reserved_kib: share.reserved_kib.load(Ordering::Relaxed), stalled_for }
        }
    }
}

impl Reservation {
    /// Records that the client has read a part of the answer.
    pub(crate) fn note_read(&self) {
        if self.common_kib > 0 {
            self.share.note_read();
        }
    }
}

/// The memory of the message that the body of an answer is sending, if it needs any. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct ResponseMemory(Arc<Mutex<Option<Arc<Reservation>>>>);

impl From<Reservation> for ResponseMemory {
    fn from(reservation: Reservation) -> Self {
        Self(Arc::new(Mutex::new(Some(Arc::new(reservation)))))
    }
}

impl ResponseMemory {
    /// Begins the next message of a stream. Pieces of the former one keep its memory until they are sent.
    pub fn set(&self, reservation: Option<Reservation>) {
        *self.0.lock() = reservation.map(Arc::new);
    }

    /// The reservation of the present message.
    pub fn get(&self) -> Option<Arc<Reservation>> {
        self.0.lock().clone()
    }

    /// Records that the server is still making the message, so the client is not the one that is late.
    pub fn note_progress(&self) {
        if let Some(reservation) = self.get() {
            reservation.note_read();
        }
    }
}

/// A piece of an answer. It is dropped when it was sent.
pub(crate) struct ReservedChunk {
    bytes: Bytes,
    reservation: Arc<Reservation>,
}

impl ReservedChunk {
    pub(crate) const fn new(bytes: Bytes, reservation: Arc<Reservation>) -> Self {
        Self { bytes, reservation }
    }
}

impl AsRef<[u8]> for ReservedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for ReservedChunk {
    fn drop(&mut self) {
        self.reservation.note_read();
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.share.reserved_kib.fetch_sub(self.common_kib as usize, Ordering::Relaxed);
        if let Some((kib, generation)) = self.taken {
            let mut taken = self.share.taken.lock();
            if taken.generation == generation {
                taken.kib -= kib;
                self.share.free.add_permits(kib);
            }
        }
    }
}

#[inline]
fn kib(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(1 << 10)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: BudgetLimits = BudgetLimits {
        own_kib: 1,
        connection_kib: 10,
        common_kib: 20,
        stall_timeout: Duration::from_millis(100),
    };
    const KIB: usize = 1 << 10;

    /// Whether the future is still waiting after all tasks have run.
    async fn waits(reservation: impl Future<Output = Reservation>) -> bool {
        tokio::time::timeout(Duration::from_millis(20), reservation).await.is_err()
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_has_its_share_and_waits_for_more() {
        let budget = ResponseBudget::new(LIMITS);
        let (one, other) = (budget.connection(), budget.connection());
        let first = one.reserve(8 * KIB).await;
        assert!(waits(one.reserve(3 * KIB)).await);
        let _small = one.reserve(KIB).await; // from its own part
        let _others = other.reserve(10 * KIB).await;
        drop(first);
        let all = one.reserve(100 * KIB);
        assert!(waits(all).await, "the other holds some");
        drop(_others);
        let _alone = one.reserve(100 * KIB).await;
        assert!(waits(other.reserve(2 * KIB)).await);
    }

    #[tokio::test]
    async fn a_factor_multiplies_reservations_from_the_same_share() {
        let connection = ResponseBudget::new(LIMITS).connection();
        let _doubled = connection.with_factor(2).reserve(4 * KIB).await;
        assert!(connection.try_reserve(2 * KIB).is_some());
        assert!(connection.try_reserve(3 * KIB).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn who_does_not_read_is_closed_when_others_wait() {
        let budget = ResponseBudget::new(LIMITS);
        let [silent, reader, third] = [(); 3].map(|()| budget.connection());
        let unread = silent.reserve(10 * KIB).await;
        let read = Arc::new(reader.reserve(10 * KIB).await);
        let reading = {
            let read = Arc::clone(&read);
            tokio::spawn(async move {
                loop {
                    read.note_read();
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            })
        };

        tokio::time::sleep(2 * LIMITS.stall_timeout).await;
        let evicted = |connection: &ConnectionBudget| {
            let evicted = connection.evicted();
            async move { tokio::time::timeout(Duration::from_millis(1), evicted).await.ok() }
        };
        assert_eq!(evicted(&silent).await, None, "nobody waits");

        let waiting = tokio::spawn({
            let third = third.clone();
            async move { third.reserve(5 * KIB).await }
        });
        let eviction = silent.evicted().await;
        assert_eq!(eviction.reserved_kib, 10);
        assert!(eviction.stalled_for >= LIMITS.stall_timeout);

        drop(unread);
        let _reservation = waiting.await.expect("no panic");
        assert_eq!(evicted(&reader).await, None);
        reading.abort();
    }

    #[tokio::test]
    async fn connections_that_are_gone_are_forgotten() {
        let budget = ResponseBudget::new(LIMITS);
        for _ in 0..1000 {
            drop(budget.connection().reserve(5 * KIB).await);
        }
        assert!(budget.0.connections.lock().len() < 10);
        assert_eq!(budget.0.free.available_permits(), 20);
    }

    fn is_evicted(connection: &ConnectionBudget) -> bool {
        connection.pool.is_evicted.load(Ordering::Relaxed)
    }

    async fn reserve_soon(connection: &ConnectionBudget, kib: usize) -> Option<Reservation> {
        tokio::time::timeout(2 * LIMITS.stall_timeout, connection.reserve(kib * KIB)).await.ok()
    }

    #[tokio::test(start_paused = true)]
    async fn an_unread_answer_delays_the_others_of_its_connection_only_once() {
        let budget = ResponseBudget::new(LIMITS);
        let proxy = budget.connection();
        let unread = proxy.reserve(12 * KIB).await;
        reserve_soon(&proxy, 5).await.expect("S7: an unread answer blocks its connection");
        assert!(proxy.try_reserve(8 * KIB).is_some(), "each answer waits again");
        assert!(proxy.try_reserve(9 * KIB).is_none(), "the common memory is exceeded");
        assert!(!is_evicted(&proxy));
        assert_eq!(budget.0.share_warning.count(), 1);
        drop(unread);
        assert_eq!(proxy.pool.free.available_permits(), 10);
        assert_eq!(budget.0.free.available_permits(), 20);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_whose_unread_answers_leave_no_memory_for_its_next_is_closed() {
        let proxy = ResponseBudget::new(LIMITS).connection();
        let _unread = proxy.reserve(100 * KIB).await;
        assert!(reserve_soon(&proxy, 5).await.is_none());
        assert!(is_evicted(&proxy));
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_that_waits_for_its_own_unread_answers_costs_no_other_paused_client() {
        let budget = ResponseBudget::new(LIMITS);
        let (careless, paused) = (budget.connection(), budget.connection());
        let _unread = (careless.reserve(16 * KIB).await, paused.reserve(2 * KIB).await);
        assert!(reserve_soon(&careless, 5).await.is_none());
        assert!(is_evicted(&careless));
        assert!(!is_evicted(&paused));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_readers_get_no_second_share_and_leave_memory_to_other_connections() {
        let budget = ResponseBudget::new(BudgetLimits { common_kib: 40, ..LIMITS });
        for slow in [(); 3].map(|()| budget.connection()) {
            let first = slow.reserve(10 * KIB).await;
            tokio::spawn(async move {
                loop {
                    first.note_read();
                    tokio::time::sleep(LIMITS.stall_timeout / 2).await;
                }
            });
            assert!(reserve_soon(&slow, 10).await.is_none(), "S7: a reader has a second share");
            assert!(!is_evicted(&slow));
        }
        assert!(budget.connection().try_reserve(10 * KIB).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn frozen_connections_are_closed_together() {
        let budget = ResponseBudget::new(LIMITS);
        let frozen = [(); 10].map(|()| budget.connection());
        let _unread = frozen.each_ref().map(|it| it.try_reserve(2 * KIB).expect("it fits"));
        let (harmless, healthy) = (budget.connection(), budget.connection());
        let _own = harmless.reserve(KIB).await;
        tokio::time::sleep(LIMITS.stall_timeout).await;
        drop(tokio::time::timeout(LIMITS.stall_timeout / 3, healthy.reserve(10 * KIB)).await);
        assert!(frozen.iter().all(is_evicted), "S7: a frozen connection is left");
        assert!(!is_evicted(&harmless));
        assert!(!is_evicted(&healthy));
        assert_eq!(budget.0.common_warning.count(), 1);
    }
}
