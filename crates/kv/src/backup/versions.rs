//! The versions of all keys in the order of their revisions, read in pieces while the store changes.

use super::schema::{RevisionKey, encode_key_value};
use crate::{
    ReadError, Store,
    id::Id,
    table::{Table, version::Version},
};

/// Bytes after which a piece ends, unless one value alone is longer.
const PIECE: usize = 128 << 10;
/// Keys or changes that a piece looks at: a fraction of a millisecond.
const VISITS_PER_PIECE: usize = 1000;
/// Versions that are put into order at once: 16 bytes for each, and as much again while they are gathered.
const SORTED_PER_PASS: usize = 1 << 20;
/// A store with more keys sorts more at once, because each pass scans all of them.
const MAX_PASSES: usize = 4;

/// Versions that were read, as etcd stores them.
#[derive(Debug, Default)]
pub(super) struct Piece {
    bytes: Vec<u8>,
    /// Each version, with the offset in `bytes` at which it ends.
    versions: Vec<(RevisionKey, usize)>,
}

impl Piece {
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.versions.clear();
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (RevisionKey, &[u8])> {
        let starts = std::iter::once(0).chain(self.versions.iter().map(|(_, end)| *end));
        starts.zip(&self.versions).map(|(start, (made, end))| (*made, &self.bytes[start..*end]))
    }

    fn push(&mut self, table: &Table, version: &Version<'_>, (revision, sub_revision): (i64, i64)) {
        let is_deletion = !version.is_live();
        encode_key_value(&table.keys[version.key].name, version, &mut self.bytes);
        self.versions.push((RevisionKey { revision, sub_revision, is_deletion }, self.bytes.len()));
    }
}

/// The versions in a backup: every change after the compacted revision, and before that the last version of each key.
///
/// The store orders changes by revision, but older versions only by key. So the older versions are sorted here, in
/// passes. Each pass scans all keys, and sorts a part of the versions.
#[derive(Debug)]
pub(super) struct Versions {
    revision: i64,
    compacted: i64,
    first_change: i64,
    /// Keys with this id or a higher one were created after the backup began.
    end: Id,
    /// The first event that is not compacted.
    first_event: u64,
    /// How many old versions are sorted at once.
    sorted: usize,
    /// The last old version that was sorted.
    last_sorted: Option<OldVersion>,
    /// The revision and sub-revision under which the last old version was written.
    last: (i64, i64),
    position: Position,
}

/// The next phase of the scan.
#[derive(Debug)]
enum Position {
    /// Gathers old versions from the key `next` on. `dropped` says that some were left for another pass.
    Gather { next: Id, found: Vec<OldVersion>, dropped: bool },
    /// Writes the sorted versions of this pass.
    Write { rest: std::vec::IntoIter<OldVersion>, dropped: bool },
    /// The changes from this event on are written.
    Changes(u64),
}

/// A version that was made at the compacted revision or before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct OldVersion {
    revision: i64,
    /// The position among the changes of the revision; 0 if these changes can no longer be read.
    sub_revision: u32,
    key: Id,
}

impl Versions {
    pub(super) fn new(store: &Store) -> Self {
        let first_event = store.table.events.seek(store.compacted + 1, &store.table.versions);
        Self {
            revision: store.revision,
            compacted: store.compacted,
            first_change: store.first_change,
            end: store.table.keys.end(),
            first_event,
            sorted: SORTED_PER_PASS.max((store.table.keys.end() as usize).div_ceil(MAX_PASSES)),
            last_sorted: None,
            last: (0, 0),
            position: if store.compacted < 0 {
                Position::Changes(first_event)
            } else {
                Position::Gather { next: 0, found: Vec::new(), dropped: false }
            },
        }
    }

    /// Sorts the gathered versions. Call it before each [`step`](Self::step), without the store's lock, because it
    /// takes long.
    pub(super) fn sort(&mut self) {
        let Position::Gather { next, found, dropped } = &mut self.position else { return };
        let is_complete = *next == self.end;
        let limit = if is_complete { self.sorted } else { 2 * self.sorted };
        if found.len() > limit {
            found.select_nth_unstable(self.sorted);
            found.truncate(self.sorted);
            *dropped = true;
        }

        if is_complete {
            found.sort_unstable();
            self.last_sorted = found.last().copied().or(self.last_sorted);
            let rest = std::mem::take(found).into_iter();
            self.position = Position::Write { rest, dropped: *dropped };
        }
    }

    /// Adds the next versions to `piece`. Returns whether more follow.
    ///
    /// # Errors
    /// [`ReadError::TooSlow`] if the store has freed pinned versions.
    pub(super) fn step(&mut self, table: &Table, piece: &mut Piece) -> Result<bool, ReadError> {
        match std::mem::replace(&mut self.position, Position::Changes(self.first_event)) {
            Position::Gather { next, mut found, dropped } => {
                let end = self.end.min(next.saturating_add(VISITS_PER_PIECE as Id));
                found.extend((next..end).filter_map(|key| self.unsorted(table, key)));
                self.position = Position::Gather { next: end, found, dropped };
                Ok(true)
            }
            Position::Write { mut rest, dropped } => {
                self.write_old(table, &mut rest, piece)?;
                if rest.len() > 0 {
                    self.position = Position::Write { rest, dropped };
                } else if dropped {
                    self.position = Position::Gather { next: 0, found: Vec::new(), dropped: false };
                }
                Ok(true)
            }
            Position::Changes(next) => self.write_changes(table, next, piece),
        }
    }

    /// The key's old version, unless it has none or an earlier pass has sorted it.
    fn unsorted(&self, table: &Table, key: Id) -> Option<OldVersion> {
        let version = self.old(table, key)?;
        let is_ordered = version.modified >= self.first_change;
        let sub_revision = if is_ordered { version.sub_revision } else { 0 };
        let old = OldVersion { revision: version.modified, sub_revision, key };
        (Some(old) > self.last_sorted).then_some(old)
    }

    /// Moves the next versions from `sorted` to `piece`.
    fn write_old(
        &mut self,
        table: &Table,
        sorted: &mut impl Iterator<Item = OldVersion>,
        piece: &mut Piece,
    ) -> Result<(), ReadError> {
        for old in sorted.take(VISITS_PER_PIECE) {
            let version = self.old(table, old.key).ok_or(ReadError::TooSlow)?;
            let (revision, sub_revision) = self.last;
            self.last = if old.revision >= self.first_change {
                (old.revision, old.sub_revision.into())
            } else if old.revision == revision {
                (revision, sub_revision + 1)
            } else {
                (old.revision, 0)
            };

            piece.push(table, &version, self.last);
            if piece.bytes.len() >= PIECE {
                break;
            }
        }
        Ok(())
    }

    /// Adds the changes from the event `next` on to `piece`. Returns whether more follow.
    fn write_changes(
        &mut self,
        table: &Table,
        mut next: u64,
        piece: &mut Piece,
    ) -> Result<bool, ReadError> {
        if next < table.events.first() {
            return Err(ReadError::TooSlow);
        }

        for _ in 0..VISITS_PER_PIECE {
            let version = table.events.get(next).map(|version| table.versions.get(version));
            let Some(version) = version.filter(|made| made.modified <= self.revision) else {
                return Ok(false);
            };
            piece.push(table, &version, (version.modified, version.sub_revision.into()));
            next += 1;
            if piece.bytes.len() >= PIECE {
                break;
            }
        }
        self.position = Position::Changes(next);
        Ok(true)
    }

    /// The key's last version up to the compacted revision, if the key existed at that revision or was deleted by it.
    fn old<'t>(&self, table: &'t Table, key: Id) -> Option<Version<'t>> {
        table.keys.get(key)?;
        let versions = table.history(key, self.compacted, None);
        let last = versions.take_while(|version| version.modified <= self.compacted).last()?;
        (last.is_live() || self.first_change <= self.compacted).then_some(last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Answer,
        pb::{Compaction, DeleteRangeRequest, PutRequest, command::Op},
    };

    fn all(store: &Store, sorted: usize) -> Vec<(RevisionKey, Vec<u8>)> {
        let mut versions = Versions { sorted, ..Versions::new(store) };
        let (mut all, mut more) = (Vec::new(), true);
        while more {
            let mut piece = Piece::default();
            versions.sort();
            more = versions.step(&store.table, &mut piece).expect("nothing is freed");
            all.extend(piece.iter().map(|(made, value)| (made, value.to_vec())));
        }
        all
    }

    #[test]
    fn versions_are_in_order_however_few_are_sorted_at_once() {
        let mut store = Store::default();
        for number in 0..3000 {
            let key = format!("key {}", number * 7 % 1100).into();
            let put = PutRequest { key, ..Default::default() };
            store.apply(&Op::Put(put), Answer::Unwanted).expect("a put");
        }
        let delete = DeleteRangeRequest { key: "key 3".into(), ..Default::default() };
        store.apply(&Op::DeleteRange(delete), Answer::Unwanted).expect("a deletion");
        let revision = store.revision();
        store.apply(&Op::Compaction(Compaction { revision }), Answer::Unwanted).expect("a new one");

        let expected = all(&store, SORTED_PER_PASS);
        let order: Vec<_> =
            expected.iter().map(|(made, _)| (made.revision, made.sub_revision)).collect();
        assert!(order.is_sorted_by(|a, b| a < b), "{order:?}");
        assert_eq!(expected.len(), 1100, "1099 keys, and the deletion that made the revision");
        assert_eq!(expected.last().map(|(made, _)| made.is_deletion), Some(true));
        for sorted in [100, 549, 1099, 1100] {
            assert!(all(&store, sorted) == expected, "{sorted} at once");
        }
    }
}
