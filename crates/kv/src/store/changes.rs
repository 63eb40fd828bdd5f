//! The changes of keys in the order in which they were made, for watches, backups and mirrors.

use std::fmt;

use crate::{
    Refusal, Store,
    pb::{Event, KeyValue, event::EventType},
    table::{
        Table,
        name::Name,
        version::{ShortValues, Version},
    },
};

/// One key put or deleted, at one revision.
#[derive(Clone, Copy)]
pub struct Change<'a> {
    table: &'a Table,
    version: Version<'a>,
}

impl<'a> Change<'a> {
    pub(crate) fn new(table: &'a Table, version: Version<'a>) -> Self {
        Self { table, version }
    }

    /// The revision that the change belongs to. Changes of one revision follow one another.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.version.modified
    }

    /// The key that was put or deleted.
    #[must_use]
    pub fn key(&self) -> &'a [u8] {
        self.name()
    }

    fn name(&self) -> &'a Name {
        &self.table.keys[self.version.key].name
    }

    /// Whether the key was put; otherwise it was deleted.
    #[must_use]
    pub fn is_put(&self) -> bool {
        self.version.is_live()
    }

    /// The key as it was before the revision of the change, if it existed.
    ///
    /// A transaction can put and delete one key; as in etcd, both changes have the same predecessor.
    #[must_use]
    pub fn previous(&self) -> Option<KeyValue> {
        let version = self.table.at(self.version.key, self.version.modified - 1)?;
        Some(version.to_key_value(self.name().to_bytes()))
    }

    /// The change as the API shows it, without its predecessor.
    #[must_use]
    pub fn to_event(&self) -> Event {
        self.event_with(ShortValues::Copied)
    }

    pub(crate) fn event_with(&self, short: ShortValues) -> Event {
        let kind = if self.is_put() { EventType::Put } else { EventType::Delete };
        Event {
            r#type: kind.into(),
            kv: Some(self.version.to_key_value_with(self.name().to_bytes(), short)),
            prev_kv: None,
        }
    }
}

impl fmt::Debug for Change<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_event().fmt(f)
    }
}

impl Store {
    /// The first revision whose changes can all be read, with the versions that they replaced. -1 if all changes since
    /// the store began can be read.
    ///
    /// This is [`compacted`](Self::compacted), or the revision after it in two cases: no history was kept up to the
    /// compacted revision, or its changes replaced more than 64 KiB.
    #[must_use]
    pub fn first_change(&self) -> i64 {
        self.first_change
    }

    /// The changes made at `revision` and later, the oldest first; within a revision in the order of its operations.
    /// The iterator is empty if the revision does not exist yet.
    ///
    /// # Errors
    /// [`Refusal::Compacted`] if `revision` is before [`first_change`](Self::first_change).
    pub fn changes(&self, revision: i64) -> Result<impl Iterator<Item = Change<'_>>, Refusal> {
        if revision < self.first_change {
            return Err(Refusal::Compacted);
        }
        let versions = self.table.changes_since(revision, 0);
        Ok(versions.map(|version| Change::new(&self.table, version)))
    }
}
