//! Limits the memory of request bodies, on all connections together (S6).
//!
//! Bytes count as they arrive, and never wait: a request that waited would fill its connection's buffers instead, and
//! keep the connection's other requests out. When the budget is used up, the oldest incomplete bodies are dropped. If
//! that frees too little, the request that needs the memory is refused.
//!
//! This module does not depend on the encoding of a request, or on how it arrives.

use std::{
    collections::{BTreeMap, VecDeque},
    io::Read,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use tonic::Status;

use crate::LimitWarning;

/// A body of up to this many bytes is not counted, and so is never refused. The request around it takes as much.
pub const UNCOUNTED_REQUEST_BYTES: usize = 4 << 10;

/// A body of up to this many bytes is small. It may use the budget's last eighth, and displace any incomplete body.
const SMALL_BYTES: usize = 64 << 10;

/// A larger body displaces only those that have been incomplete for this long. Otherwise a burst of healthy uploads
/// could keep displacing each other.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The memory for request bodies. Clones share it.
#[derive(Clone, Debug)]
pub struct RequestBudget(Arc<Mutex<Pool>>);

#[derive(Debug)]
struct Pool {
    limit: usize,
    used: usize,
    /// The counted bodies that are still arriving, the oldest first.
    incomplete: BTreeMap<u64, Incomplete>,
    last_id: u64,
    warning: LimitWarning,
}

#[derive(Debug)]
struct Incomplete {
    since: Instant,
    bytes: usize,
    buffer: Buffer,
}

/// The bytes of an [`Upload`]; `None` once the budget has dropped them. It is locked after the [`Pool`].
type Buffer = Arc<Mutex<Option<VecDeque<u8>>>>;

/// The budget has no memory for a request, or has given its memory to another one. The request has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("oarlock: too many requests: request memory is exhausted; send this one again")]
pub struct OverBudget;

impl From<OverBudget> for Status {
    fn from(error: OverBudget) -> Self {
        Self::resource_exhausted(error.to_string())
    }
}

impl RequestBudget {
    /// A budget of `limit` bytes, of which large bodies may use seven eighths.
    pub fn new(limit: usize) -> Self {
        let incomplete = BTreeMap::new();
        let pool = Pool { limit, used: 0, incomplete, last_id: 0, warning: LimitWarning::new() };
        Self(Arc::new(Mutex::new(pool)))
    }

    /// An empty buffer for a body that arrives in pieces.
    pub fn upload(&self) -> Upload {
        let buffer = Arc::new(Mutex::new(Some(VecDeque::new())));
        Upload { budget: self.clone(), buffer, len: 0, capacity: 0, id: None }
    }

    /// The bytes that are counted now.
    pub fn used(&self) -> usize {
        self.0.lock().used
    }
}

impl Pool {
    /// Drops incomplete bodies other than `own`, until `bytes` more fit.
    fn make_room(&mut self, bytes: usize, is_small: bool, own: u64) -> Result<(), OverBudget> {
        let limit = if is_small { self.limit } else { self.limit - self.limit / 8 };
        while self.used.saturating_add(bytes) > limit {
            self.warn();
            let oldest = self.incomplete.iter().find(|(id, _)| **id != own);
            let (&id, oldest) = oldest.ok_or(OverBudget)?;
            if !is_small && oldest.since.elapsed() < STALL_TIMEOUT {
                return Err(OverBudget);
            }
            if let Some(dropped) = self.release(id) {
                *dropped.buffer.lock() = None;
            }
        }
        Ok(())
    }

    /// Enters a body of which no bytes are counted yet, and returns its key.
    fn register(&mut self, buffer: &Buffer) -> u64 {
        self.last_id += 1;
        let body = Incomplete { since: Instant::now(), bytes: 0, buffer: Arc::clone(buffer) };
        self.incomplete.insert(self.last_id, body);
        self.last_id
    }

    fn release(&mut self, id: u64) -> Option<Incomplete> {
        let body = self.incomplete.remove(&id)?;
        self.used -= body.bytes;
        Some(body)
    }

    fn warn(&self) {
        self.warning.log(format_args!(
            "request bodies fill their {} MiB of memory, and {} of them are incomplete: the slowest uploads are \
             dropped, and large requests may be refused",
            self.limit >> 20,
            self.incomplete.len()
        ));
    }
}

/// The part of a body that has arrived and was not taken yet. The budget may drop it at any time.
#[derive(Debug)]
pub struct Upload {
    budget: RequestBudget,
    buffer: Buffer,
    /// These two stay as they were when the budget drops the bytes.
    len: usize,
    capacity: usize,
    /// Its key among the incomplete bodies, if it is counted.
    id: Option<u64>,
}

impl Upload {
    /// The number of bytes that were pushed and not taken.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether all bytes that were pushed have been taken.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Appends `data`. `announced` is the length of the whole body, or 0 if that is unknown.
    ///
    /// # Errors
    /// There is no memory for `data`, or the earlier bytes were dropped. The upload is of no further use.
    pub fn push(&mut self, data: &[u8], announced: usize) -> Result<(), OverBudget> {
        let len = self.len + data.len();
        if len > self.capacity {
            let most = if len <= announced { announced } else { usize::MAX };
            let is_small = len.max(announced) <= SMALL_BYTES;
            self.grow((2 * self.capacity).clamp(len, most), is_small)?;
        }

        let mut buffer = self.buffer.lock();
        let buffer = buffer.as_mut().ok_or(OverBudget)?;
        buffer.reserve_exact(self.capacity - self.len);
        buffer.extend(data);
        self.len = len;
        Ok(())
    }

    fn grow(&mut self, capacity: usize, is_small: bool) -> Result<(), OverBudget> {
        if capacity > UNCOUNTED_REQUEST_BYTES {
            let mut pool = self.budget.0.lock();
            let id = *self.id.get_or_insert_with(|| pool.register(&self.buffer));

            let more = capacity - pool.incomplete.get(&id).ok_or(OverBudget)?.bytes;
            if let Err(error) = pool.make_room(more, is_small, id) {
                pool.release(id);
                *self.buffer.lock() = None;
                return Err(error);
            }

            pool.used += more;
            pool.incomplete.entry(id).and_modify(|own| own.bytes = capacity);
        }
        self.capacity = capacity;
        Ok(())
    }

    /// Takes a copy of the first bytes, at most `most` of them. The memory is freed with the last one.
    ///
    /// # Errors
    /// The bytes were dropped.
    pub(crate) fn pop(&mut self, most: usize) -> Result<Bytes, OverBudget> {
        if self.len <= most {
            return self.take().map(|(bytes, _)| Bytes::copy_from_slice(&bytes));
        }

        let mut bytes = vec![0; most];
        let read = self.buffer.lock().as_mut().map(|buffer| buffer.read_exact(&mut bytes));
        read.and_then(Result::ok).ok_or(OverBudget)?;
        self.len -= most;
        Ok(bytes.into())
    }

    /// Takes all bytes, which leaves the upload empty. They stay counted until the reservation is dropped.
    ///
    /// # Errors
    /// The bytes were dropped.
    pub fn take(&mut self) -> Result<(Bytes, RequestMemory), OverBudget> {
        let counted = self.id.take().and_then(|id| self.budget.0.lock().incomplete.remove(&id));
        let memory = RequestMemory(counted.map(|body| (self.budget.clone(), body.bytes)));
        let bytes = self.buffer.lock().as_mut().map(std::mem::take).ok_or(OverBudget)?;
        self.len = 0;
        self.capacity = 0;
        Ok((Vec::from(bytes).into(), memory))
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.budget.0.lock().release(id);
        }
    }
}

/// Counts a complete body until this is dropped. The budget cannot take this memory back.
#[derive(Debug)]
pub struct RequestMemory(Option<(RequestBudget, usize)>);

impl Drop for RequestMemory {
    fn drop(&mut self) {
        if let Some((budget, bytes)) = &self.0 {
            budget.0.lock().used -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn upload(budget: &RequestBudget, bytes: usize) -> Result<Upload, OverBudget> {
        let mut upload = budget.upload();
        vec![7; bytes].chunks(16 << 10).try_for_each(|piece| upload.push(piece, bytes))?;
        Ok(upload)
    }

    /// Makes the incomplete bodies look stalled, or as if they had just begun.
    fn set_stalled(budget: &RequestBudget, is_stalled: bool) {
        let now = Instant::now();
        let since = if is_stalled { now - STALL_TIMEOUT } else { now + Duration::from_hours(1) };
        for request in budget.0.lock().incomplete.values_mut() {
            request.since = since;
        }
    }

    #[test]
    fn a_large_body_displaces_only_stalled_ones_and_the_oldest_first() {
        let budget = RequestBudget::new(8 * MIB);
        let mut held: Vec<_> = (0..7).map(|_| upload(&budget, MIB).expect("it fits")).collect();
        set_stalled(&budget, false);
        assert_eq!(upload(&budget, MIB).err(), Some(OverBudget), "the budget is exceeded");
        assert_eq!(budget.used(), 7 * MIB);
        assert_eq!(budget.0.lock().warning.count(), 1);
        set_stalled(&budget, true);
        let mut newcomer = upload(&budget, MIB).expect("it displaces one");
        assert_eq!(held[0].push(b"x", MIB), Err(OverBudget));
        assert_eq!(held[0].take().err(), Some(OverBudget));
        assert_eq!(held[1].take().expect("it was kept").0, vec![7; MIB]);
        assert_eq!(newcomer.take().expect("it was kept").0.len(), MIB);
        drop(held);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn small_bodies_get_in_beside_complete_and_incomplete_ones() {
        let budget = RequestBudget::new(8 * MIB);
        let complete = |bytes| upload(&budget, bytes).and_then(|mut it| it.take());
        let large = complete(7 * MIB).expect("it fits");
        let stalled: Vec<_> = (0..100).map(|_| upload(&budget, SMALL_BYTES)).collect();
        assert_eq!(stalled.iter().position(Result::is_err), None);
        assert_eq!(budget.used(), 8 * MIB);
        let small: Vec<_> = (0..16).map(|_| complete(SMALL_BYTES).expect("room is made")).collect();
        assert_eq!(complete(SMALL_BYTES).err(), Some(OverBudget), "a complete body was dropped");
        complete(UNCOUNTED_REQUEST_BYTES).expect("it is not counted");
        drop((large, small));
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn bytes_leave_in_their_order_while_others_arrive() {
        let (budget, sent) = (RequestBudget::new(MIB), (0..100_000).map(|n| (n % 251) as u8));
        let (mut upload, sent, mut taken) = (budget.upload(), sent.collect::<Vec<_>>(), Vec::new());
        for piece in sent.chunks(1000) {
            upload.push(piece, 0).expect("it fits");
            taken.extend(upload.pop(700).expect("it was kept"));
        }
        taken.extend(upload.pop(upload.len() - 1).expect("it was kept"));
        let last = Vec::from(upload.pop(700).expect("it was kept"));
        assert_eq!(last.capacity(), 1, "S6: the last piece keeps the whole buffer");
        taken.extend(last);
        assert!(taken == sent, "the {} bytes taken are not the {} sent", taken.len(), sent.len());
        assert!(upload.is_empty(), "{} bytes are left", upload.len());
        assert_eq!(budget.used(), 0);
    }
}
