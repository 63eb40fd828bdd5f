//! Limits the memory for answers that are being sent to clients.
//!
//! An answer stays in memory until its client has read all of it, and a client may request many and read none. So each
//! answer reserves memory before it is built: first from its connection's own part, then from the common part. If there
//! is none, the answer waits. While an answer waits for the common part, connections that hold some of it and have not
//! read for a while are closed, the longest silent one first.
//!
//! This module does not depend on the kind of answer, or on how it is sent.

use std::{
    future::Future,
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// The limits. An answer that is larger than a limit waits until it is the only one, and may then exceed it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    /// The memory that each connection has for itself, in KiB. So small answers never wait for clients that do not
    /// read.
    pub(crate) own: u32,
    /// The part of the common memory that one connection may hold, in KiB.
    pub(crate) connection: u32,
    /// The common memory in KiB.
    pub(crate) common: u32,
    /// How long a connection may read nothing while others wait.
    pub(crate) patience: Duration,
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            own: 64,
            connection: 32 << 10,
            common: 128 << 10,
            // Longer than a typical burst of packet loss on a slow network.
            patience: Duration::from_secs(3),
        }
    }
}

/// The common memory.
#[derive(Clone, Debug)]
pub(crate) struct Room(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    bounds: Bounds,
    free: Arc<Semaphore>,
    clients: Mutex<Vec<Weak<Share>>>,
}

/// The share of one connection.
#[derive(Clone, Debug)]
pub(crate) struct Client(Arc<Share>);

#[derive(Debug)]
struct Share {
    room: Arc<Shared>,
    own: Arc<Semaphore>,
    free: Arc<Semaphore>,
    /// The part of the common memory that the connection holds, in KiB.
    held: AtomicUsize,
    /// When the connection last read something, or began to hold common memory.
    read: Mutex<Instant>,
    closing: AtomicBool,
    close: Notify,
}

/// Memory that is reserved for an answer until this is dropped.
#[derive(Debug)]
pub(crate) struct Held {
    share: Arc<Share>,
    /// The part that belongs to the common memory, in KiB.
    common: u32,
    _permits: [Option<OwnedSemaphorePermit>; 2],
}

/// Why a connection was closed: it held memory for which others waited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Closed {
    /// The memory that it held, in KiB.
    pub(crate) held: usize,
    /// How long it had read nothing.
    pub(crate) silent: Duration,
}

impl Room {
    pub(crate) fn new(bounds: Bounds) -> Self {
        let free = Arc::new(Semaphore::new(bounds.common as usize));
        Self(Arc::new(Shared { bounds, free, clients: Mutex::default() }))
    }

    /// The share for a new connection.
    pub(crate) fn client(&self) -> Client {
        let Bounds { own, connection, .. } = self.0.bounds;
        let share = Arc::new(Share {
            room: Arc::clone(&self.0),
            own: Arc::new(Semaphore::new(own as usize)),
            free: Arc::new(Semaphore::new(connection as usize)),
            held: AtomicUsize::new(0),
            read: Mutex::new(Instant::now()),
            closing: AtomicBool::new(false),
            close: Notify::new(),
        });
        let mut clients = self.0.clients.lock();
        if clients.len() == clients.capacity() {
            clients.retain(|client| client.strong_count() > 0); // removes closed connections before the list grows
        }
        clients.push(Arc::downgrade(&share));
        drop(clients);
        Client(share)
    }
}

impl Shared {
    /// Closes the connection that has read nothing for the longest time, if that exceeds the patience.
    fn close_one(&self) {
        let clients = self.clients.lock();
        let holding = clients.iter().filter_map(Weak::upgrade).filter(|share| {
            share.held.load(Ordering::Relaxed) > 0 && !share.closing.load(Ordering::Relaxed)
        });
        let silent = holding.map(|share| {
            let silent = share.read.lock().elapsed();
            (silent, share)
        });
        let longest = silent.max_by_key(|(silent, _)| *silent);
        if let Some((_, share)) = longest.filter(|(silent, _)| *silent >= self.bounds.patience) {
            share.closing.store(true, Ordering::Relaxed);
            share.close.notify_one();
        }
    }
}

impl Client {
    /// Reserves memory for an answer of about `bytes`, if it is available at once.
    pub(crate) fn try_hold(&self, bytes: usize) -> Option<Held> {
        let Share { room, own, free, .. } = &*self.0;
        let kib = kib(bytes);
        if let Ok(permit) = Arc::clone(own).try_acquire_many_owned(kib) {
            return Some(self.held(0, [Some(permit), None]));
        }
        let share =
            Arc::clone(free).try_acquire_many_owned(kib.min(room.bounds.connection)).ok()?;
        let common = kib.min(room.bounds.common);
        let permit = Arc::clone(&room.free).try_acquire_many_owned(common).ok()?;
        Some(self.held(common, [Some(share), Some(permit)]))
    }

    /// Waits for memory for an answer of about `bytes`, after the earlier answers of this connection, and then after
    /// those of others.
    ///
    /// This takes as long as clients do not read. Drop the future if the client no longer wants the answer.
    pub(crate) async fn hold(&self, bytes: usize) -> Held {
        if let Some(held) = self.try_hold(bytes) {
            return held;
        }
        let Share { room, free, .. } = &*self.0;
        let kib = kib(bytes);
        // The semaphores are never closed, so each wait ends with a permit.
        let share = Arc::clone(free).acquire_many_owned(kib.min(room.bounds.connection)).await.ok();
        let common = kib.min(room.bounds.common);
        let mut permit = pin!(Arc::clone(&room.free).acquire_many_owned(common));
        let permit = loop {
            match tokio::time::timeout(room.bounds.patience / 4, &mut permit).await {
                Ok(permit) => break permit.ok(),
                Err(_) => room.close_one(),
            }
        };
        self.held(common, [share, permit])
    }

    fn held(&self, common: u32, permits: [Option<OwnedSemaphorePermit>; 2]) -> Held {
        if common > 0 && self.0.held.fetch_add(common as usize, Ordering::Relaxed) == 0 {
            *self.0.read.lock() = Instant::now();
        }
        Held { share: Arc::clone(&self.0), common, _permits: permits }
    }

    /// Resolves when the connection has to be closed, because others wait for the memory that it holds.
    pub(crate) fn closed(&self) -> impl Future<Output = Closed> + use<> {
        let share = Arc::clone(&self.0);
        async move {
            share.close.notified().await;
            let silent = share.read.lock().elapsed();
            Closed { held: share.held.load(Ordering::Relaxed), silent }
        }
    }
}

impl Held {
    /// Records that the client has read a part of the answer.
    pub(crate) fn read(&self) {
        if self.common > 0 {
            *self.share.read.lock() = Instant::now();
        }
    }
}

/// The memory of the message that the body of an answer is sending, if it needs any. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sending(Arc<Mutex<Option<Arc<Held>>>>);

impl From<Held> for Sending {
    fn from(held: Held) -> Self {
        Self(Arc::new(Mutex::new(Some(Arc::new(held)))))
    }
}

impl Sending {
    /// Begins the next message of a stream. Pieces of the former one keep its memory until they are sent.
    pub(crate) fn set(&self, held: Option<Held>) {
        *self.0.lock() = held.map(Arc::new);
    }

    pub(crate) fn get(&self) -> Option<Arc<Held>> {
        self.0.lock().clone()
    }

    /// Records that the server is still making the message, so the client is not the one that is late.
    pub(crate) fn note_progress(&self) {
        self.get().inspect(|held| held.read());
    }
}

/// A piece of an answer. It is dropped when it was sent.
pub(crate) struct Piece {
    bytes: Bytes,
    held: Arc<Held>,
}

impl Piece {
    pub(crate) const fn new(bytes: Bytes, held: Arc<Held>) -> Self {
        Self { bytes, held }
    }
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        self.held.read();
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.share.held.fetch_sub(self.common as usize, Ordering::Relaxed);
    }
}

fn kib(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(1 << 10)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: Bounds =
        Bounds { own: 1, connection: 10, common: 20, patience: Duration::from_millis(100) };
    const KIB: usize = 1 << 10;

    /// Whether the future is still waiting after all tasks have run.
    async fn waits(held: impl Future<Output = Held>) -> bool {
        tokio::time::timeout(Duration::from_millis(20), held).await.is_err()
    }

    #[tokio::test]
    async fn a_connection_has_its_share_and_waits_for_more() {
        let room = Room::new(BOUNDS);
        let (one, other) = (room.client(), room.client());
        let first = one.hold(8 * KIB).await;
        assert!(waits(one.hold(3 * KIB)).await);
        let _small = one.hold(KIB).await; // from its own part
        let _others = other.hold(10 * KIB).await;
        drop(first);
        let all = one.hold(100 * KIB);
        assert!(waits(all).await, "the other holds some");
        drop(_others);
        let _alone = one.hold(100 * KIB).await;
        assert!(waits(other.hold(2 * KIB)).await);
    }

    #[tokio::test]
    async fn who_does_not_read_is_closed_when_others_wait() {
        let room = Room::new(BOUNDS);
        let [silent, reader, third] = [(); 3].map(|()| room.client());
        let unread = silent.hold(10 * KIB).await;
        let read = Arc::new(reader.hold(10 * KIB).await);
        let reading = {
            let read = Arc::clone(&read);
            tokio::spawn(async move {
                loop {
                    read.read();
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            })
        };
        tokio::time::sleep(2 * BOUNDS.patience).await;
        let closed = |client: &Client| {
            let closed = client.closed();
            async move { tokio::time::timeout(Duration::from_millis(1), closed).await.ok() }
        };
        assert_eq!(closed(&silent).await, None, "nobody waits");
        let waiting = tokio::spawn({
            let third = third.clone();
            async move { third.hold(5 * KIB).await }
        });
        let closed_silent = silent.closed().await;
        assert_eq!(closed_silent.held, 10);
        assert!(closed_silent.silent >= BOUNDS.patience);
        drop(unread);
        let _held = waiting.await.expect("no panic");
        assert_eq!(closed(&reader).await, None);
        reading.abort();
    }

    #[tokio::test]
    async fn connections_that_are_gone_are_forgotten() {
        let room = Room::new(BOUNDS);
        for _ in 0..1000 {
            drop(room.client().hold(5 * KIB).await);
        }
        assert!(room.0.clients.lock().len() < 10);
        assert_eq!(room.0.free.available_permits(), 20);
    }
}
