//! Keys and their versions, in two orders: by key for ranges, and by revision for readers of changes. The table knows
//! nothing of requests, levels or locks.
//!
//! A read names a revision, so it needs no copy of the state. A persistent map would copy nodes for each write, and has
//! only one order.

use self::{
    events::Events,
    name::Name,
    older::OlderVersions,
    order::{KeyIndex, KeyPosition},
    version::{ShortValues, Value, Version},
    versions::Versions,
};
use crate::{
    id::{Id, Slab},
    span::{End, Span},
};

mod abbreviations;
pub(crate) mod digest;
mod events;
pub(crate) mod name;
mod older;
pub(crate) mod order;
mod pages;
pub(crate) mod version;
mod versions;

/// Bytes that a live key costs beside its own and its value's. The quota counts them at every level.
const KEY_OVERHEAD: u64 = 128;
/// Bytes that an old version costs beside its value's.
const VERSION_OVERHEAD: u64 = 160;

/// The bytes that repacking pages may move for each event that may be purged. Both take about the same time.
const REPACKED_PER_EVENT: usize = 256;

/// An answer shares pages once the store is at most this many times as large (K6).
const STORE_PER_SHARING_ANSWER: u64 = 64;

/// A key that has a version.
#[derive(Debug)]
pub(crate) struct Key {
    pub(crate) name: Name,
    pub(crate) newest: Id,
    /// Whether its newest version has a value.
    pub(crate) live: bool,
    /// The hash of its newest version.
    pub(crate) hash: u64,
    older: OlderVersions,
}

/// How much a store holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Size {
    /// The number of keys that exist at the latest revision.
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
    pub(crate) order: KeyIndex,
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
    position: KeyPosition,
    pub(crate) key: Option<Id>,
}

/// A state of the table: that at `revision`, with the first `changes` changes of the next one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadPoint {
    pub(crate) revision: i64,
    pub(crate) changes: u32,
}

impl ReadPoint {
    pub(crate) const fn at(revision: i64) -> Self {
        Self { revision, changes: 0 }
    }

    /// Whether the state shows the change with this revision and sub-revision.
    pub(crate) fn shows(self, made: (i64, u32)) -> bool {
        made < (self.revision.saturating_add(1), self.changes)
    }
}

/// A change of a key.
pub(crate) enum Change<'a> {
    /// A new value, and the lease that the key is attached to.
    Put(Value<'a>, i64),
    /// A deletion.
    Delete,
}

impl Table {
    /// How short values are added to an answer that has `bytes` so far. Copying would slow a long list down, and
    /// sharing would let a small answer keep much memory after a compaction.
    pub(crate) fn short_values(&self, bytes: u64) -> ShortValues {
        let store = self.size.live_bytes + self.size.history_bytes;
        if bytes > store / STORE_PER_SHARING_ANSWER {
            ShortValues::Shared
        } else {
            ShortValues::Copied
        }
    }

    /// Where `name` is.
    pub(crate) fn find(&self, name: &[u8]) -> KeyLookup {
        let position = self.order.seek(name, &self.keys);
        KeyLookup {
            position,
            key: self.order.get(position).filter(|id| *self.keys[*id].name == *name),
        }
    }

    /// The latest version of the key at `lookup`, if that is live.
    pub(crate) fn live(&self, lookup: KeyLookup) -> Option<Version<'_>> {
        let key = lookup.key.map(|id| &self.keys[id]).filter(|key| key.live)?;
        Some(self.versions.get(key.newest))
    }

    /// The version of the key `id` that was live at `revision`.
    pub(crate) fn at(&self, id: Id, revision: i64) -> Option<Version<'_>> {
        self.at_moment(id, ReadPoint::at(revision))
    }

    /// The version of the key `id` that was live at `moment`.
    pub(crate) fn at_moment(&self, id: Id, moment: ReadPoint) -> Option<Version<'_>> {
        let key = &self.keys[id];
        let mut found = self.versions.get(key.newest);
        if !moment.shows((found.modified, found.sub_revision)) {
            let after = key.older.partition_point(|id| moment.shows(self.versions.made(*id)));
            found = self.versions.get(key.older[after.checked_sub(1)?]);
        }
        Some(found).filter(Version::is_live)
    }

    /// The version of the same key just before `version`, if the key was live then.
    pub(crate) fn replaced_by(&self, version: &Version<'_>) -> Option<Version<'_>> {
        let older = &self.keys[version.key].older;
        let made = (version.modified, version.sub_revision);
        let after = older.partition_point(|id| self.versions.made(*id) < made);
        let before = after.checked_sub(1)?;
        Some(self.versions.get(older[before])).filter(|version| version.is_live())
    }

    /// The versions of the key `id` from `revision` on, the oldest first, preceded by the version that was live before,
    /// if any. Skips the versions up to the revision and sub-revision `after`.
    pub(crate) fn history(
        &self,
        id: Id,
        revision: i64,
        after: Option<(i64, u32)>,
    ) -> impl Iterator<Item = Version<'_>> {
        let key = &self.keys[id];
        let before =
            self.count_until(key, (revision.saturating_sub(1), u32::MAX)).saturating_sub(1);
        let seen = after.map_or(0, |after| self.count_until(key, after));
        let from = before.max(seen);

        let older = key.older.get(from..).unwrap_or_default();
        let newest = (from <= key.older.len()).then_some(&key.newest);
        let versions = older.iter().chain(newest).map(|id| self.versions.get(*id));
        versions.filter(move |version| version.modified >= revision || version.is_live())
    }

    /// The number of the key's versions that were made up to the revision and sub-revision `until`.
    fn count_until(&self, key: &Key, until: (i64, u32)) -> usize {
        if self.versions.made(key.newest) <= until {
            return key.older.len() + 1;
        }
        key.older.partition_point(|id| self.versions.made(*id) <= until)
    }

    /// The versions of all keys from `revision` on, the oldest first, without the first `skipped`.
    pub(crate) fn changes_since(
        &self,
        revision: i64,
        skipped: usize,
    ) -> impl Iterator<Item = Version<'_>> {
        let first = self.events.seek(revision, &self.versions) + skipped as u64;
        let events = first..self.events.next();
        events.filter_map(|event| self.events.get(event)).map(|id| self.versions.get(id))
    }

    /// The number of changes from `revision` on.
    pub(crate) fn count_since(&self, revision: i64) -> usize {
        (self.events.next() - self.events.seek(revision, &self.versions)) as usize
    }

    /// An upper bound for the number of keys in `span`, including deleted ones.
    pub(crate) fn width(&self, span: &Span) -> usize {
        let (from, to) = self.positions(span);
        self.order.width(from, to)
    }

    /// The positions between which the keys of `span` are.
    pub(crate) fn positions(&self, span: &Span) -> (KeyPosition, KeyPosition) {
        let from = self.order.seek(&span.from, &self.keys);
        let to = match &span.end {
            End::Here => match self.order.get(from) {
                Some(id) if *self.keys[id].name == span.from => self.order.after(from),
                _ => from,
            },
            End::Before(end) => self.order.seek(end, &self.keys),
            End::Never => self.order.end(),
        };
        (from, to)
    }

    /// Changes the key `name`, which is at `lookup`, as change number `sub_revision` of `revision`. Returns the key's
    /// id, or `None` for the deletion of a key that does not exist.
    pub(crate) fn change(
        &mut self,
        lookup: KeyLookup,
        name: &[u8],
        revision: i64,
        sub_revision: u32,
        change: Change<'_>,
    ) -> Option<Id> {
        let held = self.live(lookup);
        if held.is_none() && matches!(change, Change::Delete) {
            return None;
        }

        let (created, count) = held.map_or((revision, 0), |held| (held.created, held.version));
        let id = self.enter(lookup, name, |key| match change {
            Change::Put(value, lease) => Version {
                value,
                created,
                modified: revision,
                version: count + 1,
                lease,
                key,
                sub_revision,
            },
            Change::Delete => Version::deletion(key, revision, sub_revision),
        });

        let Key { newest, hash, .. } = self.keys[id];
        self.events.push(newest, revision, digest::change_of(name, hash, revision, sub_revision));
        Some(id)
    }

    /// Adds a version to the key `name`, which is at `lookup`, and returns the key's id. The caller records the event.
    pub(crate) fn enter<'v>(
        &mut self,
        lookup: KeyLookup,
        name: &[u8],
        version: impl FnOnce(Id) -> Version<'v>,
    ) -> Id {
        match lookup.key {
            Some(id) => {
                self.replace(lookup.position, id, version(id));
                id
            }
            None => self.add(lookup.position, Name::new(name), version),
        }
    }

    /// Detaches the key `id` from its lease as if it had never been attached. Returns the former and the new id
    /// of its newest version, which no event may name yet.
    pub(crate) fn detach(&mut self, id: Id) -> (Id, Id) {
        let former = self.keys[id].newest;
        let Version { value, created, modified, version, key, sub_revision, .. } =
            self.versions.get(former);
        let value = value.share();
        self.subtract_newest(id);
        self.versions.remove(former);

        let value = Value::whole(&value);
        self.set_newest(
            id,
            &Version { value, created, modified, version, lease: 0, key, sub_revision },
        );
        (former, self.keys[id].newest)
    }

    /// Adds a key that was not there, with its first version, at the `position` where it belongs.
    pub(crate) fn add<'v>(
        &mut self,
        position: KeyPosition,
        name: Name,
        version: impl FnOnce(Id) -> Version<'v>,
    ) -> Id {
        let id = self.keys.insert(Key {
            name,
            newest: 0,
            live: true,
            hash: 0,
            older: OlderVersions::NONE,
        });
        let version = version(id);
        self.set_newest(id, &version);
        self.order.insert(position, id, version.modified, &self.keys);
        id
    }

    /// Gives the key `id`, which is at `position`, a new version.
    pub(crate) fn replace(&mut self, position: KeyPosition, id: Id, version: Version<'_>) {
        let was_live = self.keys[id].live;
        let live = version.is_live();

        self.size.history_bytes += VERSION_OVERHEAD + self.subtract_newest(id);
        let key = &mut self.keys[id];
        key.older.push(key.newest);
        let deleted = KEY_OVERHEAD + key.name.len() as u64;
        self.set_newest(id, &version);
        match (was_live, live) {
            (true, false) => self.size.history_bytes += deleted,
            (false, true) => self.size.history_bytes -= deleted,
            _ => {}
        }

        self.order.touch(position, version.modified);
        if live != was_live {
            self.order.set_live(position, live, version.modified);
        }
    }

    /// Stores the newest version of the key `id`, and adds it to the size and the digest of the live keys.
    fn set_newest(&mut self, id: Id, version: &Version<'_>) {
        let key = &mut self.keys[id];
        key.newest = self.versions.insert(version);
        key.live = version.is_live();
        key.hash = digest::version(&key.name, version);
        if key.live {
            self.size.keys += 1;
            self.size.live_bytes += KEY_OVERHEAD + (key.name.len() + version.value.len()) as u64;
            self.digest = self.digest.wrapping_add(key.hash);
        }
    }

    /// Takes the newest version of the key `id` out of that size and digest. Returns the length of its value.
    fn subtract_newest(&mut self, id: Id) -> u64 {
        let key = &self.keys[id];
        let value = self.versions.get(key.newest).value.len() as u64;
        if key.live {
            self.size.keys -= 1;
            self.size.live_bytes -= KEY_OVERHEAD + key.name.len() as u64 + value;
            self.digest = self.digest.wrapping_sub(key.hash);
        }
        value
    }

    /// Frees the versions that only events before `revision`, and states before `revision - 1`, need (K1). Handles at
    /// most `most` events. Returns whether none is left.
    pub(crate) fn purge(&mut self, revision: i64, most: usize) -> bool {
        for _ in 0..most {
            let Some(event) = self.first_before(self.events.first(), revision) else { break };
            if self.events.first() < self.first_unpinned {
                self.size.pinned_bytes -= self.kept_bytes(event);
            }
            self.events.pop();
            self.forget_before(event);
        }
        // Earlier repacking would move versions that are about to be removed.
        self.is_purged(revision) && self.repack(most)
    }

    /// Frees the memory of removed versions, for about as long as purging `events` takes. Returns whether that is done.
    pub(crate) fn repack(&mut self, events: usize) -> bool {
        self.versions.repack(events.saturating_mul(REPACKED_PER_EVENT))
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
            self.size.pinned_bytes += self.kept_bytes(event);
            self.first_unpinned += 1;
        }
        self.first_before(self.first_unpinned, revision).is_none()
    }

    /// The event `number`, if it was made before `revision`.
    fn first_before(&self, number: u64, revision: i64) -> Option<Id> {
        self.events.get(number).filter(|event| self.versions.modified(*event) < revision)
    }

    /// The bytes that a pin keeps for `event`. A deletion keeps its key's name, too.
    fn kept_bytes(&self, event: Id) -> u64 {
        let version = self.versions.get(event);
        let name = if version.is_live() { 0 } else { self.keys[version.key].name.len() };
        self.replaced_bytes(event) + name as u64
    }

    /// The bytes of the version that `event` replaced, and its own if it is a deletion. They decide
    /// [`Store::first_change`](crate::Store::first_change), so every version must count them alike.
    fn replaced_bytes(&self, event: Id) -> u64 {
        let event = self.versions.get(event);
        let replaced = self.replaced_by(&event).map(|replaced| replaced.value.len() as u64);
        let deletion = if event.is_live() { 0 } else { VERSION_OVERHEAD };
        deletion + replaced.map_or(0, |value| VERSION_OVERHEAD + value)
    }

    /// Whether purging the changes at `revision` would free more than `bytes`. These changes must not be purged yet.
    pub(crate) fn replaces_more(&self, revision: i64, mut bytes: u64) -> bool {
        let first = self.events.seek(revision, &self.versions);
        let events = (first..self.events.next()).filter_map(|event| self.events.get(event));
        for event in events.take_while(|event| self.versions.modified(*event) == revision) {
            let Some(rest) = bytes.checked_sub(self.replaced_bytes(event)) else { return true };
            bytes = rest;
        }
        false
    }

    /// Frees the versions that `event` replaced, and the event's own version if it is a deletion.
    pub(crate) fn forget_before(&mut self, event: Id) {
        let made = self.versions.get(event);
        let id = made.key;
        let deleted = !made.is_live();

        let key = &mut self.keys[id];
        while let Some(&oldest) = key.older.first() {
            let reached = oldest == event;
            if reached && !deleted {
                return;
            }
            key.older.pop();
            self.size.history_bytes -= VERSION_OVERHEAD + self.versions.remove(oldest) as u64;
            if reached {
                return;
            }
        }

        if deleted && key.newest == event {
            let position = self.order.seek(&self.keys[id].name, &self.keys);
            self.order.remove(position);
            self.versions.remove(event);
            let gone = self.keys.remove(id);
            self.size.history_bytes -= KEY_OVERHEAD + gone.name.len() as u64;
        }
    }
}
