//! A store for one writer and many readers. This module has the locks, but starts no thread and knows no async runtime.

use std::{
    fmt,
    hash::Hasher,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use oarlock_auth::{Access, AuthError, Identity, Users};
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use twox_hash::XxHash3_64 as Xxh3;

use self::{
    hub::Hub,
    pins::{Pin, PinState, Pins},
};
use crate::{
    Answer, Fingerprint, Level, Refusal, Rejection, Reply, Store,
    command::Entry,
    id::Id,
    image::Image,
    pb::{RangeRequest, RangeResponse, command::Op},
    store::{
        hash::{PartialFingerprint, PartialHash},
        read::{PIECE, Read},
    },
    table::Table,
};

mod cost;
pub(crate) mod hub;
pub(crate) mod listing;
pub(crate) mod pins;
pub(crate) mod read_txn;
pub(crate) mod reply;

/// A store that one thread changes while others read it. Even a long read blocks changes only briefly, because it takes
/// the lock for one piece at a time, and each piece shows the same revision.
///
/// Clones share the store.
#[derive(Clone)]
#[doc(alias = "SharedStore")]
pub struct Shared(pub(crate) Arc<SharedStore>);

pub(crate) struct SharedStore {
    pub(crate) store: RwLock<Store>,
    /// Lock order: `store` first, if both are needed.
    pub(crate) pins: Mutex<Pins>,
    /// Bytes that may be kept for a slow reader.
    pub(crate) allowance: u64,
    pub(crate) hub: Hub,
    /// Rises only while `store` is locked for writing.
    users_generation: AtomicU64,
}

/// Why a read that takes several pieces was not completed.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The request cannot be answered.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The reader was so slow that the history pinned for it exceeded its allowance: read again, at the latest
    /// revision.
    #[error("oarlock: the read took too long, and what it still needed has been freed: read again")]
    TooSlow,
    /// A snapshot has replaced the store: read again.
    #[error("oarlock: a snapshot has replaced the state that was being read: read again")]
    Replaced,
}

crate::chain::debug_as_message!(ReadError);

impl Shared {
    /// Shares `store`. `allowance` is how many bytes of compacted history may be kept for a reader that has not
    /// finished.
    #[must_use]
    pub fn new(store: Store, allowance: u64) -> Self {
        Self(Arc::new(SharedStore {
            store: RwLock::new(store),
            pins: Mutex::default(),
            allowance,
            hub: Hub::default(),
            users_generation: AtomicU64::new(0),
        }))
    }

    /// Carries out a command, as [`Store::apply`] does.
    ///
    /// # Errors
    /// The refusal of a command that has no effect.
    pub fn apply(&self, op: &Op, answer: Answer) -> Result<Reply, Refusal> {
        self.change(|store| store.apply(op, answer))
    }

    /// Authorizes and carries out an entry, as [`Store::apply_entry`] does.
    ///
    /// # Errors
    /// After an error, the entry has had no effect.
    pub fn apply_entry(&self, entry: &Entry, answer: Answer) -> Result<Reply, Rejection> {
        self.change(|store| store.apply_entry(entry, answer))
    }

    fn change<R>(&self, apply: impl FnOnce(&mut Store) -> R) -> R {
        let mut store = self.writable();
        let revision = store.revision();
        let compacted = store.compacted();
        let generation = store.users.generation();
        let reply = apply(&mut store);

        // The unlocks are fair, or the next command would overtake the readers that wait.
        if generation != store.users.generation() {
            self.0.users_generation.fetch_add(1, Ordering::SeqCst);
            RwLockWriteGuard::unlock_fair(store);
            self.0.hub.wake_all();
        } else if revision != store.revision() || compacted != store.compacted() {
            self.notify(store);
        } else {
            RwLockWriteGuard::unlock_fair(store);
        }
        reply
    }

    /// The users and roles as they are now. This takes constant time.
    #[must_use]
    pub fn users(&self) -> Users {
        self.with(|store| store.users.clone())
    }

    /// A number that changes whenever rights may have changed, before any reader sees the change. This takes no lock.
    /// Read the number before you call [`users`](Self::users). The returned users are then current for as long as the
    /// number is unchanged.
    ///
    /// A change of the users wakes all [watch streams](Self::watch).
    #[must_use]
    pub fn users_generation(&self) -> u64 {
        self.0.users_generation.load(Ordering::SeqCst)
    }

    /// Checks that `caller` has `access` to every key that is attached to `lease`, in pieces. An unknown lease has no
    /// keys. A key that is attached meanwhile may be missed.
    ///
    /// # Errors
    /// Those of [`Users::rights`], and [`AuthError::PermissionDenied`].
    pub fn check_lease(
        &self,
        caller: &Identity,
        lease: i64,
        access: Access,
    ) -> Result<(), AuthError> {
        let mut next = Some(Id::MIN);
        while let Some(from) = next {
            next = self.with(|store| store.check_lease_keys(caller, lease, access, from, PIECE))?;
        }
        Ok(())
    }

    /// Raises the level, as [`Store::raise`] does.
    pub fn raise(&self, level: Level) {
        let mut store = self.writable();
        let before = store.first_change();
        store.raise(level);
        if before != store.first_change() {
            self.notify(store); // E5: it compacts, like a command
        }
    }

    /// Raises the revision, as [`Store::skip_revisions`] does.
    ///
    /// # Errors
    /// As that method.
    pub fn skip_revisions(&self, count: u64) -> Result<(), crate::TooManyRevisions> {
        let mut store = self.writable();
        store.skip_revisions(count)?;
        self.notify(store);
        Ok(())
    }

    /// Frees what was compacted away, as [`Store::purge`] does.
    pub fn purge(&self, events: usize) -> bool {
        let mut store = self.writable();
        let is_done = store.purge(events) && !self.enforce_allowance(&mut store);
        RwLockWriteGuard::unlock_fair(store); // or the next call would overtake a command that waits
        is_done
    }

    /// Replaces the present store by `store`. Reads in progress end with [`ReadError::Replaced`].
    pub fn replace(&self, store: Store) {
        let mut present = self.0.store.write();
        self.0.pins.lock().replace();
        let former = std::mem::replace(&mut *present, store);
        self.0.users_generation.fetch_add(1, Ordering::SeqCst);
        let has_other_users = present.users.digest() != former.users.digest();
        self.notify(present);
        if has_other_users {
            self.0.hub.wake_all();
        }
        drop(former); // takes long, and needs no lock
    }

    /// Calls `look` with the store. Keep it short, because changes wait for it.
    pub fn with<R>(&self, look: impl FnOnce(&Store) -> R) -> R {
        look(&self.0.store.read())
    }

    /// Answers `request` in pieces, so that changes can be applied between the pieces.
    ///
    /// # Errors
    /// [`ReadError`]
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, ReadError> {
        let mut reading = self.read(request)?;
        while !reading.step()? {}
        Ok(reading.finish())
    }

    /// Begins to answer `request` with the first piece, for callers that have to do something else between pieces.
    ///
    /// # Errors
    /// A revision that cannot be read.
    pub fn read(&self, request: &RangeRequest) -> Result<Reading, Refusal> {
        let store = self.0.store.read();
        let mut read = store.begin_read(request)?;
        let is_complete = read.step(&store.table, PIECE);
        let pinned = (!is_complete).then(|| self.pin(read.revision() + 1));
        Ok(Reading { read, pinned })
    }

    /// The keys that are attached to the lease `id`, in pieces and in no order. Each piece takes the store's lock.
    ///
    /// A key that is attached or detached meanwhile may be missing, or appear twice.
    pub fn lease_keys(&self, id: i64) -> impl Iterator<Item = Vec<bytes::Bytes>> {
        let mut next = Some(Id::MIN);
        std::iter::from_fn(move || {
            let from = next?;
            self.with(|store| {
                let mut ids = store.leases.keys(id, from);
                let names =
                    ids.by_ref().take(PIECE).map(|key| store.table.keys[key].name.to_bytes());
                let names = names.collect();
                next = ids.next();
                Some(names)
            })
        })
    }

    /// The digest of the keys at `revision`, as [`Store::hash`] gives it, computed in pieces.
    ///
    /// # Errors
    /// [`ReadError`]
    pub fn hash(&self, revision: i64) -> Result<u64, ReadError> {
        let store = self.0.store.read();
        let mut hash: PartialHash = store.begin_hash(revision)?;
        let pinned = self.pin(hash.revision() + 1);
        drop(store);
        while !pinned.with_table(|table| hash.step(table, PIECE))? {}
        Ok(hash.sum())
    }

    /// The fingerprint of the keys up to `revision`, as [`Store::fingerprint`] gives it, computed in pieces. All pieces
    /// show the state at the time of the call.
    ///
    /// # Errors
    /// [`ReadError`]
    pub fn fingerprint(&self, revision: i64) -> Result<Fingerprint, ReadError> {
        let (mut partial, pinned) = self.begin_fingerprint(revision)?;
        while !pinned.with_table(|table| partial.step(table, PIECE))? {}
        Ok(partial.finish())
    }

    fn begin_fingerprint(&self, revision: i64) -> Result<(PartialFingerprint, Pinned), Refusal> {
        let store = self.0.store.read();
        let partial = store.begin_fingerprint(revision)?;
        let pinned = self.pin(partial.needs());
        Ok((partial, pinned))
    }

    /// A view of the store as it is now, which can be written out while the store changes. For `note` see
    /// [`Store::write_image`].
    ///
    /// The image may pin as many bytes of compacted history as the store holds now, or a reader's allowance if that is
    /// more. Beyond that, writing the image fails.
    #[must_use]
    pub fn image(&self, note: u64) -> SharedImage {
        let (image, pinned) = self.pin_store(|store| {
            let image = Image::new(store, note);
            let needs = image.needs();
            (image, needs)
        });
        SharedImage { image, pinned }
    }

    /// Calls `look` with the store, and pins the changes from the revision on that `look` returns. The pin's allowance
    /// is at least the store's present size.
    pub(crate) fn pin_store<R>(&self, look: impl FnOnce(&Store) -> (R, i64)) -> (R, Pinned) {
        let store = self.0.store.read();
        let (result, needs) = look(&store);
        let size = store.size();
        let allowance = self.0.allowance.max(size.live_bytes + size.history_bytes);
        let pin = self.0.pins.lock().set(needs, allowance);
        (result, Pinned { shared: self.clone(), pin })
    }

    /// Locks the store for writing, and passes it the oldest pin.
    fn writable(&self) -> RwLockWriteGuard<'_, Store> {
        let mut store = self.0.store.write();
        self.enforce_allowance(&mut store);
        store
    }

    /// Passes the oldest pin to `store`. Returns whether that pin exceeded its allowance, and was removed.
    fn enforce_allowance(&self, store: &mut Store) -> bool {
        let mut pins = self.0.pins.lock();
        let kept = store.pin(pins.first());
        let is_over = pins.evict_oldest_if_over(kept);
        if is_over {
            store.pin(pins.first());
        }
        is_over
    }

    fn notify(&self, store: RwLockWriteGuard<'_, Store>) {
        let streams = self.0.hub.changed(&store, &self.0.pins, self.0.allowance);
        let _store = RwLockWriteGuard::downgrade(store);
        for stream in streams.iter() {
            (stream.wake)();
        }
    }

    /// Keeps the changes from `revision` on. The caller has locked the store, so that nothing is freed before.
    pub(crate) fn pin(&self, revision: i64) -> Pinned {
        let pin = self.0.pins.lock().set(revision, self.0.allowance);
        Pinned { shared: self.clone(), pin }
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared")
            .field("revision", &self.with(Store::revision))
            .finish_non_exhaustive()
    }
}

/// A pin that ends with its reader.
#[derive(Debug)]
pub(crate) struct Pinned {
    shared: Shared,
    pin: Pin,
}

impl Pinned {
    /// Calls `look` with the table, if the pin still holds.
    pub(crate) fn with_table<R>(&self, look: impl FnOnce(&Table) -> R) -> Result<R, ReadError> {
        let store = self.shared.0.store.read();
        match self.shared.0.pins.lock().state(self.pin) {
            PinState::Held => {}
            PinState::Lost => return Err(ReadError::TooSlow),
            PinState::Replaced => return Err(ReadError::Replaced),
        }
        Ok(look(&store.table))
    }

    /// If the pin is lost, but the store has the changes from `revision` up to `last`, pins these.
    pub(crate) fn renew_if_lost(&mut self, revision: i64, last: i64) {
        if self.shared.0.pins.lock().state(self.pin) == PinState::Held {
            return;
        }
        let (has_changes, pinned) = self.shared.pin_store(|store| {
            let has_changes = store.first_change() <= revision && last <= store.revision();
            (has_changes, revision)
        });
        if has_changes {
            *self = pinned;
        }
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        self.shared.0.pins.lock().remove(self.pin);
    }
}

/// A read in progress, from [`Shared::read`]. Call [`step`](Self::step) until it returns true, and then
/// [`finish`](Self::finish). The read pins its history until it is complete or dropped.
#[derive(Debug)]
pub struct Reading {
    read: Read,
    /// None once the answer is complete.
    pinned: Option<Pinned>,
}

impl Reading {
    /// Reads the next piece. Returns whether the answer is complete.
    ///
    /// # Errors
    /// [`ReadError::TooSlow`] and [`ReadError::Replaced`]
    pub fn step(&mut self) -> Result<bool, ReadError> {
        let Some(pinned) = &self.pinned else { return Ok(true) };
        let is_complete = pinned.with_table(|table| self.read.step(table, PIECE))?;
        if is_complete {
            self.pinned = None;
        }
        Ok(is_complete)
    }

    /// Whether the answer is complete.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.pinned.is_none()
    }

    /// The approximate size of the keys and values found so far, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.read.bytes()
    }

    /// The answer, once [`step`](Self::step) has said that it is complete; before that, a part of it.
    #[must_use]
    pub fn finish(self) -> RangeResponse {
        self.read.finish()
    }
}

/// A point-in-time view of a store, which can be written out while the store changes.
#[derive(Debug)]
pub struct SharedImage {
    image: Image,
    pinned: Pinned,
}

impl SharedImage {
    /// Writes the image to `to`, as [`Store::write_image`] does, a piece at a time.
    ///
    /// # Errors
    /// The errors of `to`, or an error that wraps a [`ReadError`] if writing took too long or the store was replaced.
    pub fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        self.image.rewind();
        let mut piece = Vec::new();
        loop {
            let step = self.pinned.with_table(|table| self.image.step(table, &mut piece));
            let has_piece = step.map_err(io::Error::other)??;
            if !has_piece {
                return Ok(());
            }

            self.image.seal(&mut piece)?;
            to.write_all(&piece)?;
            piece.clear();
        }
    }

    /// A hash of what [`write_to`](Self::write_to) writes. Equal stores with equal notes have equal hashes, however
    /// they reached their state.
    ///
    /// # Errors
    /// An error that wraps a [`ReadError`], if hashing took too long or the store was replaced.
    pub fn hash(&mut self) -> io::Result<u64> {
        struct Hashed(Xxh3);
        impl io::Write for Hashed {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                self.0.write(bytes);
                Ok(bytes.len())
            }

            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }

        let mut hashed = Hashed(Xxh3::new());
        self.write_to(&mut hashed)?;
        Ok(hashed.0.finish())
    }
}

#[cfg(test)]
mod tests {
    use std::{thread, time::Duration};

    use super::*;
    use crate::pb::{Compaction, PutRequest};

    fn put(shared: &Shared, number: usize) {
        let key = format!("key {:03}", number % 500).into();
        let put = PutRequest { key, value: number.to_string().into(), ..Default::default() };
        shared.apply(&Op::Put(put), Answer::Unwanted).expect("a put");
    }

    /// Such a command is a transaction whose comparisons of large ranges fail, for example.
    #[test]
    fn a_run_of_slow_commands_that_change_nothing_lets_readers_in() {
        let shared = Shared::new(Store::default(), 0);
        let commands = AtomicU64::new(0);
        let commands_until_read = |_| {
            thread::sleep(Duration::from_millis(3)); // the run takes the lock again
            let before = commands.load(Ordering::SeqCst);
            shared.with(|_| commands.load(Ordering::SeqCst) - before)
        };

        let mut waits: [u64; 9] = thread::scope(|scope| {
            let reader = scope.spawn(|| std::array::from_fn(commands_until_read));
            while !reader.is_finished() {
                shared.change(|_| {
                    thread::sleep(Duration::from_millis(1));
                    commands.fetch_add(1, Ordering::SeqCst);
                });
            }
            reader.join().expect("no panic")
        });

        // The median, because a thread may lose its processor before it asks for the lock.
        waits.sort_unstable();
        assert!(waits[4] <= 20, "a read has waited for {waits:?} commands");
    }

    /// Members compare it, so it must not depend on the pieces of the image.
    #[test]
    fn the_hash_of_an_image_is_that_of_its_bytes() {
        let shared = Shared::new(Store::default(), 0);
        for number in 0..3000 {
            put(&shared, number);
        }
        let (mut image, mut bytes) = (shared.image(0), Vec::new());
        image.write_to(&mut bytes).expect("memory");
        assert_eq!(image.hash().expect("nothing changes"), Xxh3::oneshot(&bytes));
    }

    /// Everything is overwritten and compacted after the first piece.
    #[test]
    fn a_fingerprint_shows_one_moment_whatever_changes_meanwhile() {
        let shared = Shared::new(Store::default(), u64::MAX);
        for number in 0..3000 {
            put(&shared, number);
        }

        for revision in [1, 900, 2500, 0] {
            let expected =
                shared.with(|store| store.fingerprint(revision)).expect("it can be read");
            let (mut partial, pinned) = shared.begin_fingerprint(revision).expect("it can be read");
            let mut pieces = 1;
            while !pinned
                .with_table(|table| partial.step(table, 100))
                .expect("its allowance has no end")
            {
                for number in 0..20 {
                    put(&shared, number);
                }

                if revision == 0 {
                    let revision = shared.with(Store::revision);
                    let compaction = Op::Compaction(Compaction { revision });
                    shared.apply(&compaction, Answer::Unwanted).expect("a later revision");
                    shared.purge(usize::MAX);
                }
                pieces += 1;
            }
            assert_eq!(partial.finish(), expected, "revision {revision}: not of one moment");
            assert!(pieces > 3, "revision {revision}: nothing changed meanwhile");
        }
    }
}
