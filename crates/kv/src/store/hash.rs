//! The digest of the keys at an earlier revision, and fingerprints, for comparing copies of a store.

use std::ops::Range;

use crate::{
    Level, Refusal, Store,
    table::{Table, digest, version::Version},
};

/// Bytes of values that take about as long to hash as it takes to look at an event.
const BYTES_PER_EVENT: usize = 1 << 10;

/// Computes the digest at an earlier revision, by undoing events from the latest revision backwards.
#[derive(Debug)]
pub(crate) struct PartialHash {
    revision: i64,
    /// The events from this number on are undone in `sum`.
    undone: u64,
    sum: u64,
}

impl PartialHash {
    /// Does about as much work as for `looks` small events. Returns whether the hash is complete.
    pub(crate) fn step(&mut self, table: &Table, looks: usize) -> bool {
        let mut looked = 0;
        while looked < looks {
            let event = self.undone.checked_sub(1).and_then(|event| table.events.get(event));
            let made = event.map(|id| table.versions.get(id));
            let Some(made) = made.filter(|made| made.modified > self.revision) else { return true };

            let name = &table.keys[made.key].name;
            let replaced = table.replaced_by(&made);
            let old = replaced.map_or(0, |replaced| digest::version(name, &replaced));
            self.sum = self.sum.wrapping_sub(digest::version(name, &made)).wrapping_add(old);
            self.undone -= 1;
            looked += cost(made) + replaced.map_or(0, cost);
        }
        false
    }

    pub(crate) fn revision(&self) -> i64 {
        self.revision
    }

    pub(crate) fn sum(&self) -> u64 {
        self.sum
    }
}

fn cost(version: Version<'_>) -> usize {
    1 + version.value.len() / BYTES_PER_EVENT
}

/// A fingerprint that is being computed.
#[derive(Debug)]
pub(crate) struct PartialFingerprint {
    level: Level,
    compacted: i64,
    state: PartialHash,
    /// The hash of the changes. The events in `missing` still have to be added, and those in `surplus` subtracted.
    changes: u64,
    missing: Range<u64>,
    surplus: Range<u64>,
}

impl PartialFingerprint {
    /// The first revision whose changes have to be kept until the fingerprint is complete.
    pub(crate) fn needs(&self) -> i64 {
        self.compacted + 1
    }

    /// Does about as much work as for `looks` small events. Returns whether the fingerprint is complete.
    pub(crate) fn step(&mut self, table: &Table, looks: usize) -> bool {
        let mut looked = 0;
        while looked < looks {
            let (event, is_missing) = if let Some(event) = self.missing.next() {
                (event, true)
            } else if let Some(event) = self.surplus.next() {
                (event, false)
            } else {
                return self.state.step(table, looks - looked);
            };
            let Some(made) = table.events.get(event).map(|id| table.versions.get(id)) else {
                continue;
            };

            let hash = digest::change(&table.keys[made.key].name, &made);
            self.changes = if is_missing {
                self.changes.wrapping_add(hash)
            } else {
                self.changes.wrapping_sub(hash)
            };
            looked += cost(made);
        }
        false
    }

    pub(crate) fn finish(self) -> Fingerprint {
        let Self { level, compacted, state, changes, .. } = self;
        let hash = state.sum().wrapping_add(changes);
        Fingerprint { level, revision: state.revision(), compacted, hash }
    }
}

/// A hash of all readable versions of the keys up to a revision, by which copies of a store are compared.
///
/// If two fingerprints have equal `level`, `revision` and `compacted`, but different hashes, one of the copies is
/// damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fingerprint {
    /// The store's level, which decides the meaning of commands.
    pub level: Level,
    /// The last revision that is hashed.
    pub revision: i64,
    /// The first revision that can be read; -1 if nothing was ever compacted.
    pub compacted: i64,
    /// The hash of the keys as they were at `revision`, and of every change after `compacted` up to it.
    pub hash: u64,
}

impl Store {
    /// The fingerprint of the keys up to `revision`; 0 or less means the latest.
    ///
    /// # Errors
    /// [`Refusal::Compacted`] or [`Refusal::FutureRevision`] if the revision cannot be read.
    pub fn fingerprint(&self, revision: i64) -> Result<Fingerprint, Refusal> {
        let mut partial = self.begin_fingerprint(revision)?;
        while !partial.step(&self.table, usize::MAX) {}
        Ok(partial.finish())
    }

    pub(crate) fn begin_fingerprint(&self, revision: i64) -> Result<PartialFingerprint, Refusal> {
        let state = self.begin_hash(revision)?;

        let Table { events, versions, .. } = &self.table;
        let (until, surplus) = events.sum_near(events.seek(state.revision() + 1, versions));
        let (before, missing) = events.sum_near(events.seek(self.compacted + 1, versions));
        Ok(PartialFingerprint {
            level: self.level,
            compacted: self.compacted,
            state,
            changes: until.wrapping_sub(before),
            missing,
            surplus,
        })
    }

    /// The digest of the keys that were live at `revision`; 0 or less means the latest. Copies of a store agree on it
    /// wherever both can read the revision, however much either has compacted.
    ///
    /// # Errors
    /// [`Refusal::Compacted`] or [`Refusal::FutureRevision`] if the revision cannot be read.
    pub fn hash(&self, revision: i64) -> Result<u64, Refusal> {
        let mut hash = self.begin_hash(revision)?;
        while !hash.step(&self.table, usize::MAX) {}
        Ok(hash.sum())
    }

    pub(crate) fn begin_hash(&self, revision: i64) -> Result<PartialHash, Refusal> {
        let revision = if revision > 0 { revision } else { self.revision };
        self.check_revision(revision)?;
        Ok(PartialHash { revision, undone: self.table.events.next(), sum: self.table.digest })
    }
}
