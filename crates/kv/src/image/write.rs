//! Writing an image.

use std::io::{self, Write};

use bytes::Bytes;
use oarlock_auth::Users;
use rpds::RedBlackTreeMapSync;

use super::{CHANGED_RANGES, CHECKPOINTS, HISTORY, MAGIC, MAX_LEN, NO_HISTORY, USERS, tag};
use crate::{
    LeaseClock, Level, Store,
    store::{alarm::Alarms, changed_ranges::ChangedRanges, lease::StoredLease},
    table::{Table, version::Version},
};

/// Bytes after which a piece ends, unless one value alone is longer.
const PIECE: usize = 48 << 10;
/// The limit of keys and versions that a piece visits. It includes those that are newer than the image, and are
/// skipped.
const VISITS_PER_PIECE: usize = 256;

/// An image that is being written. It shows the store as it was when it was made; the table may change between pieces,
/// as long as the changes from [`Image::needs`] on are kept.
#[derive(Debug)]
pub(crate) struct Image {
    level: Level,
    revision: i64,
    compacted: i64,
    first_change: i64,
    changed_ranges: ChangedRanges,
    digest: u64,
    keys: u64,
    /// A number that the caller stores with the image.
    note: u64,
    leases: RedBlackTreeMapSync<i64, StoredLease>,
    lease_clock: LeaseClock,
    alarms: Alarms,
    users: Users,
    position: Position,
    crc: crc32fast::Hasher,
}

/// The next part to write.
#[derive(Debug)]
enum Position {
    Header,
    Keys(ResumePoint),
    End,
}

/// Where writing continues: at `key`, which may have been freed since, behind its version with the revision and
/// sub-revision `after`.
#[derive(Debug, Default)]
struct ResumePoint {
    key: Bytes,
    after: Option<(i64, u32)>,
}

impl Image {
    pub(crate) fn new(store: &Store, note: u64) -> Self {
        Self {
            level: store.level,
            revision: store.revision,
            compacted: store.compacted,
            first_change: store.first_change,
            changed_ranges: store.changed_ranges.clone(),
            digest: store.digest(),
            keys: store.table.size.keys,
            note,
            leases: store.leases.by_id(),
            lease_clock: store.leases.clock,
            alarms: store.alarms.clone(),
            users: store.users.clone(),
            position: Position::Header,
            crc: crc32fast::Hasher::new(),
        }
    }

    /// The first revision whose changes have to be kept, with what they replaced, until the image is written.
    pub(crate) fn needs(&self) -> i64 {
        self.first_change
    }

    /// Begins anew.
    pub(crate) fn rewind(&mut self) {
        self.position = Position::Header;
        self.crc = crc32fast::Hasher::new();
    }

    /// Adds the next piece to `out`. Returns whether more follows.
    pub(crate) fn step(&mut self, table: &Table, out: &mut Vec<u8>) -> io::Result<bool> {
        match std::mem::replace(&mut self.position, Position::End) {
            Position::Header => {
                self.header(out);
                self.position = Position::Keys(ResumePoint::default());
            }
            Position::Keys(rest) => {
                if let Some(rest) = self.keys(table, rest, out)? {
                    self.position = Position::Keys(rest);
                }
            }
            Position::End => return Ok(false),
        }
        Ok(true)
    }

    /// Adds `piece` to the checksum. Appends the users and the footer if it is the last piece. It needs no lock, so
    /// many users delay no write.
    pub(crate) fn seal(&mut self, piece: &mut Vec<u8>) -> io::Result<()> {
        let is_last = matches!(self.position, Position::End);
        if is_last && self.level >= Level::Users {
            let users = self.users.encode();
            piece.push(tag::USERS);
            piece.extend(length(&users)?.to_le_bytes());
            piece.extend(users);
        }
        if is_last && self.level > Level::NoHistory {
            piece.push(tag::END);
            piece.extend(self.digest.to_le_bytes());
        }

        self.crc.update(piece);
        if is_last {
            piece.extend(self.crc.clone().finalize().to_le_bytes());
        }
        Ok(())
    }

    fn header(&self, out: &mut Vec<u8>) {
        let format = match self.level {
            Level::NoHistory => NO_HISTORY,
            Level::History => HISTORY,
            Level::ChangedRanges => CHANGED_RANGES,
            Level::Users => USERS,
            Level::LeaseCheckpoints => CHECKPOINTS,
        };
        out.extend(MAGIC);
        out.extend(format.to_le_bytes());
        out.extend(self.revision.to_le_bytes());
        out.extend(self.note.to_le_bytes());
        if self.level == Level::NoHistory {
            out.extend(self.keys.to_le_bytes());
            return;
        }

        out.extend(self.compacted.to_le_bytes());
        out.extend(self.first_change.to_le_bytes());
        if format >= CHECKPOINTS {
            out.extend(self.lease_clock.millis.to_le_bytes());
            out.extend(self.lease_clock.grants.to_le_bytes());
        }

        if format >= CHANGED_RANGES {
            for (first, last) in self.changed_ranges.0.iter() {
                out.push(tag::CHANGED_RANGE);
                for key in [first, last] {
                    out.extend((key.len() as u32).to_le_bytes());
                    out.extend(&key[..]);
                }
            }
        }

        for (id, lease) in self.leases.iter() {
            out.push(tag::LEASE);
            out.extend(id.to_le_bytes());
            out.extend(lease.ttl.to_le_bytes());
            if format >= CHECKPOINTS {
                out.extend(lease.grant.to_le_bytes());
                out.extend(lease.end.to_le_bytes());
            }
        }

        for alarm in self.alarms.iter() {
            out.push(tag::ALARM);
            out.extend(alarm.member_id.to_le_bytes());
            out.extend(alarm.alarm.to_le_bytes());
        }
    }

    /// Appends the next keys to `out`. Returns where to continue, or `None` after the last key.
    fn keys(
        &self,
        table: &Table,
        rest: ResumePoint,
        out: &mut Vec<u8>,
    ) -> io::Result<Option<ResumePoint>> {
        let ResumePoint { key, mut after } = rest;
        let from =
            if self.level == Level::NoHistory { self.revision + 1 } else { self.first_change };
        let mut at = table.order.seek(&key, &table.keys);
        let mut looks = 0;
        while let Some(id) = table.order.get(at) {
            let name = &table.keys[id].name;
            if after.is_some() && **name != key {
                after = None; // the key was deleted after the image, and nothing of it is left
            }
            if looks >= VISITS_PER_PIECE {
                return Ok(Some(ResumePoint { key: name.to_bytes(), after }));
            }

            for version in table.history(id, from, after) {
                if out.len() >= PIECE || looks > VISITS_PER_PIECE {
                    return Ok(Some(ResumePoint { key: name.to_bytes(), after }));
                }
                looks += 1;
                if version.modified > self.revision {
                    break;
                }

                if self.level == Level::NoHistory {
                    latest(name, &version, out)?;
                } else {
                    if after.is_none() {
                        out.push(tag::KEY);
                        out.extend(length(name)?.to_le_bytes());
                        out.extend(&name[..]);
                    }
                    self.version(&version, out)?;
                }
                after = Some((version.modified, version.sub_revision));
            }

            at = table.order.after(at);
            after = None;
            looks += 1;
        }
        Ok(None)
    }

    fn version(&self, version: &Version<'_>, out: &mut Vec<u8>) -> io::Result<()> {
        // The order within a compacted revision cannot be observed, so it is not written.
        let sub_revision =
            if version.modified < self.first_change { 0 } else { version.sub_revision };
        if !version.is_live() {
            out.push(tag::DELETION);
            out.extend(version.modified.to_le_bytes());
            out.extend(sub_revision.to_le_bytes());
            return Ok(());
        }

        out.push(tag::PUT);
        out.extend(length(&version.value)?.to_le_bytes());
        out.extend(version.created.to_le_bytes());
        out.extend(version.modified.to_le_bytes());
        out.extend(sub_revision.to_le_bytes());
        out.extend(version.version.to_le_bytes());
        out.extend(version.lease.to_le_bytes());
        out.extend(&version.value[..]);
        Ok(())
    }
}

/// Adds a key in the first format.
fn latest(name: &[u8], version: &Version<'_>, out: &mut Vec<u8>) -> io::Result<()> {
    out.extend(length(name)?.to_le_bytes());
    out.extend(length(&version.value)?.to_le_bytes());
    out.extend(version.created.to_le_bytes());
    out.extend(version.modified.to_le_bytes());
    out.extend(version.version.to_le_bytes());
    out.extend(name);
    out.extend(&version.value[..]);
    Ok(())
}

fn length(bytes: &[u8]) -> io::Result<u32> {
    let len = u32::try_from(bytes.len()).ok().filter(|len| *len <= MAX_LEN);
    len.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "a key or value is too long"))
}

impl Store {
    /// Writes the store to `to`, with `note`, a number of your choice, such as the index of the log that the store has
    /// reached. [`Store::read_image`] returns both.
    ///
    /// # Errors
    /// The errors of `to`. A key or a value of more than 1 GiB is an error too.
    pub fn write_image(&self, note: u64, to: &mut dyn Write) -> io::Result<()> {
        let mut image = Image::new(self, note);
        let mut piece = Vec::with_capacity(2 * PIECE);
        while image.step(&self.table, &mut piece)? {
            image.seal(&mut piece)?;
            to.write_all(&piece)?;
            piece.clear();
        }
        Ok(())
    }
}
