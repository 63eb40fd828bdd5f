//! Keys and their versions, in two orders: by key for ranges, and by revision for readers of changes. The table knows
//! nothing of requests, levels or locks.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::{
    digest,
    events::Events,
    order::{Order, Place},
    slab::{Id, Slab},
    span::{End, Span},
    version::{Value, Version, Versions},
};

/// Bytes that a live key costs beside its own and its value's, as the first release counts them for its quota.
const KEY_OVERHEAD: u64 = 128;
/// Bytes that an old version costs beside its value's.
const VERSION_OVERHEAD: u64 = 160;

/// A key that has a version.
#[derive(Debug)]
pub(crate) struct Key {
    pub(crate) name: Bytes,
    pub(crate) newest: Id,
    /// Whether its newest version has a value.
    pub(crate) live: bool,
    older: Option<Box<Older>>,
}

/// The versions before the newest, the oldest first. Most keys have none.
#[derive(Debug, Default)]
struct Older(VecDeque<Id>);

/// How much a store holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Size {
    /// Keys that are there at the latest revision.
    pub keys: u64,
    /// The approximate size of these keys and their values, in bytes.
    pub live_bytes: u64,
    /// The approximate size of the old versions and deletions that are still in memory, in bytes.
    pub history_bytes: u64,
    /// The part of `history_bytes` that is compacted, and kept only for readers that began earlier.
    pub pinned_bytes: u64,
}

/// All keys and versions.
#[derive(Debug, Default)]
pub(crate) struct Table {
    pub(crate) keys: Slab<Key>,
    pub(crate) versions: Versions,
    pub(crate) order: Order,
    pub(crate) events: Events,
    pub(crate) size: Size,
    /// The sum of the hashes of all live keys.
    pub(crate) digest: u64,
    /// The first event that `size.pinned_bytes` does not count.
    first_unpinned: u64,
}

/// Where a key is, or would be. Valid until the next change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyLookup {
    place: Place,
    key: Option<Id>,
}

/// A change of a key.
#[derive(Debug)]
pub(crate) enum Change {
    /// A new value, and the lease that the key is attached to.
    Put(Value, i64),
    /// A deletion.
    Delete,
}

impl Table {
    /// Where `name` is.
    pub(crate) fn find(&self, name: &[u8]) -> KeyLookup {
        let place = self.order.seek(name, &self.keys);
        KeyLookup { place, key: self.order.get(place).filter(|id| self.keys[*id].name == name) }
    }

    /// The latest version of the key at `spot`, if that is live.
    pub(crate) fn live(&self, spot: KeyLookup) -> Option<&Version> {
        let key = spot.key.map(|id| &self.keys[id]).filter(|key| key.live)?;
        Some(&self.versions[key.newest])
    }

    /// The version of the key `id` that was live at `revision`.
    pub(crate) fn at(&self, id: Id, revision: i64) -> Option<&Version> {
        let key = &self.keys[id];
        let mut found = Some(&self.versions[key.newest]);
        if self.versions[key.newest].modified > revision {
            let older = &key.older.as_ref()?.0;
            let after = older.partition_point(|id| self.versions[*id].modified <= revision);
            found = older.get(after.checked_sub(1)?).map(|id| &self.versions[*id]);
        }
        found.filter(|version| version.is_live())
    }

    /// The version of the same key just before `version`, if the key was live then.
    pub(crate) fn replaced_by(&self, version: &Version) -> Option<&Version> {
        let older = &self.keys[version.key].older.as_ref()?.0;
        let made = (version.modified, version.place);
        let after = older
            .partition_point(|id| (self.versions[*id].modified, self.versions[*id].place) < made);
        let before = after.checked_sub(1)?;
        Some(&self.versions[older[before]]).filter(|version| version.is_live())
    }

    /// The versions of the key `id` from `revision` on, the oldest first, preceded by the version that was live before,
    /// if any. Skips the versions up to the revision and place `after`.
    pub(crate) fn history(
        &self,
        id: Id,
        revision: i64,
        after: Option<(i64, u32)>,
    ) -> impl Iterator<Item = &Version> {
        let key = &self.keys[id];
        let older = key.older.as_ref().map(|older| &older.0);
        let len = older.map_or(0, VecDeque::len);
        // Counts the key's versions for which `past` holds.
        let count = |past: &dyn Fn(&Version) -> bool| match older {
            _ if past(&self.versions[key.newest]) => len + 1,
            Some(older) => older.partition_point(|id| past(&self.versions[*id])),
            None => 0,
        };
        let before = count(&|version| version.modified < revision).saturating_sub(1);
        let seen =
            after.map_or(0, |after| count(&|version| (version.modified, version.place) <= after));
        let from = before.max(seen);
        let newest = (from <= len).then_some(&key.newest);
        let ids =
            older.into_iter().flat_map(move |older| older.range(from.min(len)..)).chain(newest);
        let versions = ids.map(|id| &self.versions[*id]);
        versions.filter(move |version| version.modified >= revision || version.is_live())
    }

    /// The versions of all keys from `revision` on, the oldest first, without the first `skipped`.
    pub(crate) fn changes_since(
        &self,
        revision: i64,
        skipped: usize,
    ) -> impl Iterator<Item = &Version> {
        let first = self.events.seek(revision, &self.versions) + skipped as u64;
        let events = first..self.events.next();
        events.filter_map(|event| self.events.get(event)).map(|id| &self.versions[id])
    }

    /// The versions of the key `name` from `revision` on, the oldest first.
    pub(crate) fn changes_of<'a>(
        &'a self,
        name: &[u8],
        revision: i64,
    ) -> impl Iterator<Item = &'a Version> + use<'a> {
        let versions = self.find(name).key.map(|id| self.history(id, revision, None));
        versions.into_iter().flatten().filter(move |version| version.modified >= revision)
    }

    /// The places between which the keys of `span` are.
    pub(crate) fn places(&self, span: &Span) -> (Place, Place) {
        let from = self.order.seek(&span.from, &self.keys);
        let to = match &span.end {
            End::Here => match self.order.get(from) {
                Some(id) if self.keys[id].name == span.from => self.order.after(from),
                _ => from,
            },
            End::Before(end) => self.order.seek(end, &self.keys),
            End::Never => self.order.end(),
        };
        (from, to)
    }

    /// Changes the key `name`, which is at `spot`, as change number `place` of `revision`. Returns the key's id, or
    /// `None` for the deletion of a key that does not exist.
    pub(crate) fn change(
        &mut self,
        spot: KeyLookup,
        name: &[u8],
        revision: i64,
        place: u32,
        change: Change,
    ) -> Option<Id> {
        let held = self.live(spot);
        if held.is_none() && matches!(change, Change::Delete) {
            return None;
        }
        let (created, count) = held.map_or((revision, 0), |held| (held.created, held.version));
        let version = |key| match change {
            Change::Put(value, lease) => Version {
                value,
                created,
                modified: revision,
                version: count + 1,
                lease,
                key,
                place,
            },
            Change::Delete => Version::deletion(key, revision, place),
        };
        let id = self.enter(spot, name, version);
        let newest = self.keys[id].newest;
        self.events.push(newest, revision, digest::change(name, &self.versions[newest]));
        Some(id)
    }

    /// Adds a version to the key `name`, which is at `spot`, and returns the key's id. The caller records the event.
    pub(crate) fn enter(
        &mut self,
        spot: KeyLookup,
        name: &[u8],
        version: impl FnOnce(Id) -> Version,
    ) -> Id {
        match spot.key {
            Some(id) => {
                self.replace(spot.place, id, version(id));
                id
            }
            // Copies the name, which may be a slice that would keep a whole message in memory.
            None => self.add(spot.place, Bytes::copy_from_slice(name), version),
        }
    }

    /// Detaches the key `id` from its lease as if it had never been attached.
    pub(crate) fn detach(&mut self, id: Id) {
        let newest = self.keys[id].newest;
        self.count(id, newest, false);
        self.versions[newest].lease = 0;
        self.count(id, newest, true);
    }

    /// Adds a key that was not there, with its first version, at the `place` where it belongs.
    pub(crate) fn add(
        &mut self,
        place: Place,
        name: Bytes,
        version: impl FnOnce(Id) -> Version,
    ) -> Id {
        let id = self.keys.insert(Key { name, newest: 0, live: true, older: None });
        let newest = self.versions.insert(version(id));
        self.keys[id].newest = newest;
        self.order.insert(place, id, &self.keys);
        self.count(id, newest, true);
        id
    }

    /// Gives the key `id`, which is at `place`, a new version.
    pub(crate) fn replace(&mut self, place: Place, id: Id, version: Version) {
        let live = version.is_live();
        let new = self.versions.insert(version);
        let key = &mut self.keys[id];
        let old = std::mem::replace(&mut key.newest, new);
        let was_live = std::mem::replace(&mut key.live, live);
        key.older.get_or_insert_default().0.push_back(old);
        let deleted = KEY_OVERHEAD + key.name.len() as u64;
        self.count(id, old, false);
        self.count(id, new, true);
        self.size.history_bytes += VERSION_OVERHEAD + self.versions[old].value.len() as u64;
        match (was_live, live) {
            (true, false) => self.size.history_bytes += deleted,
            (false, true) => self.size.history_bytes -= deleted,
            _ => {}
        }
        if live != was_live {
            self.order.set_live(place, live);
        }
    }

    /// Adds a version of `key` to the size and the digest of the live keys, or subtracts it if `live` is false.
    fn count(&mut self, key: Id, version: Id, live: bool) {
        let (name, version) = (&self.keys[key].name, &self.versions[version]);
        if !version.is_live() {
            return;
        }
        let bytes = KEY_OVERHEAD + (name.len() + version.value.len()) as u64;
        let hash = digest::version(name, version);
        if live {
            self.size.keys += 1;
            self.size.live_bytes += bytes;
            self.digest = self.digest.wrapping_add(hash);
        } else {
            self.size.keys -= 1;
            self.size.live_bytes -= bytes;
            self.digest = self.digest.wrapping_sub(hash);
        }
    }

    /// Frees the versions that only events before `revision`, and states before `revision - 1`, need (K1). Handles at
    /// most `most` events. Returns whether none is left.
    pub(crate) fn purge(&mut self, revision: i64, most: usize) -> bool {
        for _ in 0..most {
            let Some(event) = self.first_before(self.events.first(), revision) else { return true };
            if self.events.first() < self.first_unpinned {
                self.size.pinned_bytes -= self.replaced_bytes(event);
            }
            self.events.pop();
            self.forget_before(event);
        }
        self.is_purged(revision)
    }

    /// Whether no event before `revision` is left.
    pub(crate) fn is_purged(&self, revision: i64) -> bool {
        self.first_before(self.events.first(), revision).is_none()
    }

    /// Adds at most `most` further events before `revision` to `size.pinned_bytes`. Returns whether all are counted.
    pub(crate) fn count_pinned(&mut self, revision: i64, most: usize) -> bool {
        self.first_unpinned = self.first_unpinned.max(self.events.first());
        for _ in 0..most {
            let Some(event) = self.first_before(self.first_unpinned, revision) else { return true };
            self.size.pinned_bytes += self.replaced_bytes(event);
            self.first_unpinned += 1;
        }
        self.first_before(self.first_unpinned, revision).is_none()
    }

    /// The event `number`, if it was made before `revision`.
    fn first_before(&self, number: u64, revision: i64) -> Option<Id> {
        self.events.get(number).filter(|event| self.versions[*event].modified < revision)
    }

    /// The bytes that purging `event` frees: those of the version that it replaced, and its own if it is a deletion.
    fn replaced_bytes(&self, event: Id) -> u64 {
        let event = &self.versions[event];
        let replaced = self.replaced_by(event).map(|replaced| replaced.value.len() as u64);
        let deletion = if event.is_live() { 0 } else { VERSION_OVERHEAD };
        deletion + replaced.map_or(0, |value| VERSION_OVERHEAD + value)
    }

    /// Whether purging the changes at `revision` would free more than `bytes`. These changes must not be purged yet.
    pub(crate) fn replaces_more(&self, revision: i64, mut bytes: u64) -> bool {
        let first = self.events.seek(revision, &self.versions);
        let events = (first..self.events.next()).filter_map(|event| self.events.get(event));
        let mut made = events.take_while(|event| self.versions[*event].modified == revision);
        made.any(|event| match bytes.checked_sub(self.replaced_bytes(event)) {
            Some(rest) => {
                bytes = rest;
                false
            }
            None => true,
        })
    }

    /// Frees the versions that `event` replaced, and the event's own version if it is a deletion.
    pub(crate) fn forget_before(&mut self, event: Id) {
        let id = self.versions[event].key;
        let deleted = !self.versions[event].is_live();
        let key = &mut self.keys[id];
        while let Some(older) = &mut key.older {
            let reached = older.0.front() == Some(&event);
            if reached && !deleted {
                return;
            }
            let Some(version) = older.0.pop_front() else { break };
            let gone = self.versions.remove(version);
            self.size.history_bytes -= VERSION_OVERHEAD + gone.value.len() as u64;
            if older.0.is_empty() {
                key.older = None;
            }
            if reached {
                return;
            }
        }
        if deleted && key.newest == event {
            let place = self.order.seek(&self.keys[id].name, &self.keys);
            self.order.remove(place);
            self.versions.remove(event);
            let gone = self.keys.remove(id);
            self.size.history_bytes -= KEY_OVERHEAD + gone.name.len() as u64;
        }
    }
}
