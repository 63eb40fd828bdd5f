//! Reading an image, whose bytes are not trusted.

use std::io::{self, Read};

use bytes::Bytes;
use oarlock_auth::Users;

use super::{
    CHANGED_RANGES, CHECKPOINTS, HISTORY, MAGIC, MAX_REVISION, NO_HISTORY, USERS, input::Input, tag,
};
use crate::{
    LeaseClock, Level, Store,
    id::Id,
    pb::{AlarmChange, AlarmMember},
    store::{
        changed_ranges::{ChangedRanges, MAX_BOUND, MAX_RANGES},
        lease::StoredLease,
    },
    table::{
        digest,
        name::Name,
        version::{Value, Version},
    },
};

/// Why the bytes could not be read as the image of a store. No data was taken from them.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ImageError {
    /// The bytes could not be read: remove the cause, and read them again.
    #[error("the key-value image cannot be read")]
    Io(#[source] io::Error),
    /// The image is truncated: use another image.
    #[error("the key-value image is incomplete")]
    Incomplete,
    /// The magic number is wrong: the bytes are not an image.
    #[error("this is not a key-value image")]
    NotAnImage,
    /// A newer version wrote the image: read it with that version.
    #[error("the key-value image has format {0}; this version reads up to format {CHECKPOINTS}")]
    UnknownFormat(u16),
    /// The content contradicts itself: use another image.
    #[error("the key-value image is damaged after {keys} keys: {what}")]
    Damaged {
        /// How many keys were read before the damage.
        keys: u64,
        /// The rule that the content breaks.
        what: &'static str,
    },
}

crate::chain::debug_as_message!(ImageError);

impl From<io::Error> for ImageError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Incomplete,
            _ => Self::Io(error),
        }
    }
}

impl Store {
    /// Reads an image of [`Store::write_image`] up to the end of `from`. Returns the store and the image's `note`.
    ///
    /// # Errors
    /// [`ImageError`]. Memory grows with the bytes read, never with a length field.
    pub fn read_image(from: &mut dyn Read) -> Result<(Self, u64), ImageError> {
        let mut input = Input::new(from);
        if input.array::<6>()? != *MAGIC {
            return Err(ImageError::NotAnImage);
        }
        let format = u16::from_le_bytes(input.array()?);
        let level = match format {
            NO_HISTORY => Level::NoHistory,
            HISTORY => Level::History,
            CHANGED_RANGES => Level::ChangedRanges,
            USERS => Level::Users,
            CHECKPOINTS => Level::LeaseCheckpoints,
            _ => return Err(ImageError::UnknownFormat(format)),
        };
        let revision = input.i64()?;
        let note = input.u64()?;

        let mut store = Self::new(level);
        store.revision = revision;
        let mut loader = Loader {
            store,
            last: LastRecord::None,
            keys: 0,
            names_leases: false,
            events: Vec::new(),
        };
        loader.check((1..=MAX_REVISION).contains(&revision), "its revision is beyond the limit")?;
        if level == Level::NoHistory {
            loader.latest(&mut input)?;
        } else {
            loader.history(&mut input)?;
        }

        let Loader { store, keys, .. } = loader;
        let expected = input.checksum();
        if u32::from_le_bytes(input.array()?) != expected {
            return Err(ImageError::Damaged { keys, what: "the checksum does not match" });
        }
        let has_more = input.look_ahead()?;
        if has_more {
            return Err(ImageError::Damaged { keys, what: "bytes follow the end" });
        }
        Ok((store, note))
    }
}

/// A store that is being read.
struct Loader {
    store: Store,
    last: LastRecord,
    keys: u64,
    /// Whether any version is attached to a lease.
    names_leases: bool,
    /// The revision, sub-revision, id and hash of each version from the store's first change on.
    events: Vec<(i64, u32, Id, u64)>,
}

/// The last record, which decides the records that may follow.
enum LastRecord {
    None,
    Lease(i64),
    Alarm(AlarmMember),
    Key(Name),
    /// A version of this key.
    Version(Id),
}

/// The fields of a put, without its value.
struct PutFields {
    created: i64,
    modified: i64,
    sub_revision: u32,
    version: i64,
    lease: i64,
}

impl PutFields {
    fn read(input: &mut Input<'_>) -> io::Result<Self> {
        Ok(Self {
            created: input.i64()?,
            modified: input.i64()?,
            sub_revision: input.u32()?,
            version: input.i64()?,
            lease: input.i64()?,
        })
    }
}

/// Reads the first or the last key of a changed range.
fn read_bound(input: &mut Input<'_>) -> io::Result<Bytes> {
    let len = input.u32()?;
    input.bytes(len).map(Bytes::copy_from_slice)
}

impl Loader {
    fn check(&self, holds: bool, what: &'static str) -> Result<(), ImageError> {
        if holds { Ok(()) } else { Err(ImageError::Damaged { keys: self.keys, what }) }
    }

    fn latest(&mut self, input: &mut Input<'_>) -> Result<(), ImageError> {
        self.store.forget_history();
        for _ in 0..input.u64()? {
            let key_len = input.u32()?;
            let value_len = input.u32()?;
            let fields = PutFields {
                created: input.i64()?,
                modified: input.i64()?,
                sub_revision: 0,
                version: input.i64()?,
                lease: 0,
            };
            self.key(input.bytes(key_len)?)?;
            self.put(fields, input.bytes(value_len)?)?;
        }
        Ok(())
    }

    fn history(&mut self, input: &mut Input<'_>) -> Result<(), ImageError> {
        self.history_header(input)?;

        let mut ranges = Vec::new();
        loop {
            match input.array::<1>()?[0] {
                tag::CHANGED_RANGE if self.store.level >= Level::ChangedRanges => {
                    self.changed_range(input, &mut ranges)?;
                }
                tag::LEASE => self.lease(input)?,
                tag::ALARM => self.alarm(input)?,
                tag::KEY => {
                    let len = input.u32()?;
                    self.key(input.bytes(len)?)?;
                }
                tag::PUT => {
                    let len = input.u32()?;
                    let fields = PutFields::read(input)?;
                    self.put(fields, input.bytes(len)?)?;
                }
                tag::DELETION => {
                    let modified = input.i64()?;
                    let sub_revision = input.u32()?;
                    self.delete(modified, sub_revision)?;
                }
                tag::USERS if self.store.level >= Level::Users => {
                    self.users(input)?;
                    break;
                }
                tag::END => {
                    self.check(self.store.level < Level::Users, "the users are missing")?;
                    break;
                }
                _ => return self.check(false, "a record is of an unknown kind"),
            }
        }

        self.store.changed_ranges = ChangedRanges(ranges.into());
        self.finish(input.u64()?)
    }

    /// Reads the fields that follow the note, from format 2 on.
    fn history_header(&mut self, input: &mut Input<'_>) -> Result<(), ImageError> {
        let compacted = input.i64()?;
        let first_change = input.i64()?;
        let is_possible = match compacted {
            -1 => first_change == -1,
            0.. if compacted <= self.store.revision => {
                (compacted..=compacted + 1).contains(&first_change)
            }
            _ => false,
        };
        self.check(is_possible, "its revisions contradict each other")?;
        self.store.compacted = compacted;
        self.store.first_change = first_change;

        if self.store.level >= Level::LeaseCheckpoints {
            self.store.leases.clock = LeaseClock { millis: input.u64()?, grants: input.u64()? };
        }
        Ok(())
    }

    /// Reads a range of keys that the compacted revision changed, and adds it to `ranges`.
    fn changed_range(
        &self,
        input: &mut Input<'_>,
        ranges: &mut Vec<(Bytes, Bytes)>,
    ) -> Result<(), ImageError> {
        let from = read_bound(input)?;
        let to = read_bound(input)?;

        let is_next = matches!(self.last, LastRecord::None)
            && ranges.last().is_none_or(|(_, before)| *before < from);
        let fits = ranges.len() < MAX_RANGES && from.len().max(to.len()) <= MAX_BOUND;
        let are_changes_dropped = self.store.first_change > self.store.compacted;
        let is_possible = is_next && fits && from <= to && are_changes_dropped;
        self.check(is_possible, "the ranges of the compacted revision are impossible")?;

        ranges.push((from, to));
        Ok(())
    }

    fn alarm(&mut self, input: &mut Input<'_>) -> Result<(), ImageError> {
        let alarm = AlarmMember { member_id: input.u64()?, alarm: input.u32()?.cast_signed() };
        let is_next = match self.last {
            LastRecord::None | LastRecord::Lease(_) => true,
            LastRecord::Alarm(last) => {
                (last.member_id, last.alarm) < (alarm.member_id, alarm.alarm)
            }
            _ => false,
        };

        let change = AlarmChange { alarm: Some(alarm), raised: true };
        let is_known = is_next && self.store.alarms.change(&change).is_some();
        self.check(is_known, "alarms are out of order or unknown")?;
        self.last = LastRecord::Alarm(alarm);
        Ok(())
    }

    fn lease(&mut self, input: &mut Input<'_>) -> Result<(), ImageError> {
        let id = input.i64()?;
        let mut lease = StoredLease { ttl: input.i64()?, ..StoredLease::default() };
        if self.store.level >= Level::LeaseCheckpoints {
            lease.grant = input.u64()?;
            lease.end = input.u64()?;
        }
        self.check(lease.grant <= self.store.leases.clock.grants, "a grant was not counted")?;

        let is_next = match self.last {
            LastRecord::None => true,
            LastRecord::Lease(last) => last < id,
            _ => false,
        };
        let is_new = is_next && self.store.leases.insert(id, lease).is_ok();
        self.last = LastRecord::Lease(id);
        self.check(is_new, "leases are out of order")
    }

    /// Reads the users, and the tag of the footer that follows them.
    fn users(&mut self, input: &mut Input<'_>) -> Result<(), ImageError> {
        let len = input.u32()?;
        let damaged = ImageError::Damaged { keys: self.keys, what: "the users cannot be read" };
        self.store.users = Users::decode(input.bytes(len)?).or(Err(damaged))?;
        self.check(input.array()? == [tag::END], "a record follows the users")
    }

    /// Begins `key`, whose first version follows.
    fn key(&mut self, key: &[u8]) -> Result<(), ImageError> {
        let is_next = match &self.last {
            LastRecord::Key(_) => return self.check(false, "a key has no version"),
            LastRecord::Version(id) => *self.store.table.keys[*id].name < *key,
            _ => true,
        };
        self.check(is_next, "keys are out of order")?;
        self.keys += 1;
        self.last = LastRecord::Key(Name::new(key));
        Ok(())
    }

    fn put(&mut self, fields: PutFields, value: &[u8]) -> Result<(), ImageError> {
        let PutFields { created, modified, sub_revision, version, lease } = fields;
        let before = self.before(modified, sub_revision)?;
        let (first, count) =
            before.map_or((modified, 0), |before| (before.created, before.version));
        let follows = if modified < self.store.first_change {
            (2..=modified).contains(&created) && (1..=MAX_REVISION).contains(&version)
        } else {
            created == first && version == count + 1
        };
        self.check(follows, "the versions of a key contradict each other")?;

        self.names_leases |= lease != 0;
        let value = Value::from(value);
        self.add(|key| Version { value, created, modified, version, lease, key, sub_revision });
        Ok(())
    }

    fn delete(&mut self, modified: i64, sub_revision: u32) -> Result<(), ImageError> {
        let before = self.before(modified, sub_revision)?;
        self.check(before.is_some(), "a key that is not there is deleted")?;
        self.add(|key| Version::deletion(key, modified, sub_revision));
        Ok(())
    }

    /// Checks the order of a new version at `modified` and `sub_revision`. Returns the version that it replaces, if the
    /// key existed.
    fn before(&self, modified: i64, sub_revision: u32) -> Result<Option<Version<'_>>, ImageError> {
        let is_change = modified >= self.store.first_change;
        let table = &self.store.table;
        let (before, is_next) = match &self.last {
            LastRecord::Key(_) => (None, is_change || sub_revision == 0),
            LastRecord::Version(id) => {
                let newest = table.versions.get(table.keys[*id].newest);
                let is_later = (newest.modified, newest.sub_revision) < (modified, sub_revision);
                (Some(newest), is_change && is_later)
            }
            _ => (None, false),
        };

        self.check(is_next && modified <= self.store.revision, "versions are out of order")?;
        Ok(before.filter(Version::is_live))
    }

    /// Adds a version, which belongs to the last key.
    fn add<'v>(&mut self, version: impl FnOnce(Id) -> Version<'v>) {
        let table = &mut self.store.table;
        let id = match std::mem::replace(&mut self.last, LastRecord::None) {
            LastRecord::Key(name) => table.add(table.order.end(), name, version),
            LastRecord::Version(id) => {
                table.replace(table.order.last(), id, version(id));
                id
            }
            _ => return, // `before` has refused it
        };
        self.last = LastRecord::Version(id);

        let key = &table.keys[id];
        let (modified, sub_revision) = table.versions.made(key.newest);
        if modified >= self.store.first_change {
            let hash = digest::change_of(&key.name, key.hash, modified, sub_revision);
            self.events.push((modified, sub_revision, key.newest, hash));
        }
    }

    /// Sorts the changes, and makes the checks that need the whole store.
    fn finish(&mut self, digest: u64) -> Result<(), ImageError> {
        self.check(!matches!(self.last, LastRecord::Key(_)), "a key has no version")?;

        self.events.sort_unstable_by_key(|(modified, sub_revision, ..)| (*modified, *sub_revision));
        let mut revision = self.store.first_change.max(2) - 1;
        let mut next = 0;
        for (modified, sub_revision, version, hash) in &self.events {
            if *modified != revision {
                revision += 1;
                next = 0;
            }
            self.check((*modified, *sub_revision) == (revision, next), "a change is missing")?;
            next += 1;
            self.store.table.events.push(*version, revision, *hash);
        }
        self.check(revision == self.store.revision, "the last changes are missing")?;

        let attached = !self.names_leases || self.store.attach_all();
        self.check(attached, "a key has a lease that is not there")?;
        self.check(self.store.digest() == digest, "the digest does not match")
    }
}
