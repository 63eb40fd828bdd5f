//! The changes that can still be read, in the order in which they were made.

use std::{collections::VecDeque, ops::Range};

use crate::{id::Id, table::versions::Versions};

/// Events in a chunk.
const CHUNK: u64 = 1024;

/// The versions that changes made, by (revision, sub-revision). An event is known by its number, which never
/// changes.
#[derive(Debug, Default)]
pub(crate) struct Events {
    chunks: VecDeque<Chunk>,
    first: u64,
    next: u64,
    /// The sum of the hashes of all events so far, including freed ones.
    sum: u64,
}

#[derive(Debug)]
struct Chunk {
    /// The revision of the chunk's first event, even if that event was freed.
    revision: i64,
    /// The sum of the hashes of all events before the chunk.
    sum: u64,
    versions: Vec<Id>,
}

impl Events {
    /// Adds the event that made `version` at `revision`, with its hash.
    pub(crate) fn push(&mut self, version: Id, revision: i64, hash: u64) {
        if self.next.is_multiple_of(CHUNK) || self.chunks.is_empty() {
            let versions = Vec::with_capacity(CHUNK as usize);
            self.chunks.push_back(Chunk { revision, sum: self.sum, versions });
        }
        let chunk = self.chunks.back_mut().expect("there is one");
        chunk.versions.push(version);
        self.sum = self.sum.wrapping_add(hash);
        self.next += 1;
    }

    /// Removes the first event, and returns the version that it made.
    pub(crate) fn pop(&mut self) -> Option<Id> {
        let version = self.get(self.first)?;
        self.first += 1;
        if self.first.is_multiple_of(CHUNK) {
            self.chunks.pop_front();
        }
        Some(version)
    }

    /// Returns a sum, and the range of events from `number` to the end of its chunk. The sum covers the hashes of all
    /// events before the range's end. Subtract the hashes of the range to get the sum before `number`.
    pub(crate) fn sum_near(&self, number: u64) -> (u64, Range<u64>) {
        // Uses the end of the chunk, because the events before `number` may be freed.
        let after = number / CHUNK + 1;
        let chunk = self.chunks.get((after - self.first / CHUNK) as usize);
        (chunk.map_or(self.sum, |chunk| chunk.sum), number..self.next.min(after * CHUNK))
    }

    /// The number of the first event that is not freed.
    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    /// The number that the next event gets.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// The version that the event `number` made.
    pub(crate) fn get(&self, number: u64) -> Option<Id> {
        if !(self.first..self.next).contains(&number) {
            return None;
        }
        let chunk = &self.chunks[(number / CHUNK - self.first / CHUNK) as usize];
        Some(chunk.versions[(number % CHUNK) as usize])
    }

    /// The number of the first event at `revision` or later.
    pub(crate) fn seek(&self, revision: i64, versions: &Versions) -> u64 {
        // The last chunk that begins before the revision holds its first event, or ends just before it.
        let chunk =
            self.chunks.partition_point(|chunk| chunk.revision < revision).saturating_sub(1);
        let start = (self.first / CHUNK + chunk as u64) * CHUNK;
        let end = self.next.min(start + CHUNK);

        let mut low = start.max(self.first);
        let mut high = end.max(self.first);
        while low < high {
            let middle = low + (high - low) / 2;
            match self.get(middle) {
                Some(id) if versions.modified(id) < revision => low = middle + 1,
                _ => high = middle,
            }
        }
        low
    }
}
