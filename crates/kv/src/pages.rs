//! Short records of bytes, packed into pages and addressed by small ids (K6). This module does not know their meaning.
//!
//! An allocation for each record would cost more than a small value, and freeing a million of them stalls `malloc`.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use crate::{borrowed::Borrowed, slab::Id};

mod borrowing;
pub(crate) use borrowing::PageCopy;

/// The size of the blocks in which a store allocates memory for its values. It fills each block soon after, so an
/// allocator may ask the system for all of it at once.
pub const PAGE_BYTES: usize = 256 << 10;

/// The limit of records in a page.
const SLOTS: usize = 2048;

/// A page is repacked when removed records take one in this many of its bytes.
const WASTE_DIVISOR: usize = 3;

/// The unused bytes that a full page keeps. Giving back less is not worth a call of the allocator.
const MAX_SPARE: usize = 4 << 10;

/// The bytes of the length before each record.
const LENGTH: usize = size_of::<u16>();

/// The offset in a slot without a record.
const FREE: u32 = u32::MAX;

/// Records that keep their ids until they are removed. An id names a page and a slot in that page.
#[derive(Debug, Default)]
pub(crate) struct Pages {
    pages: Vec<Page>,
    open: Open,
    /// The pages that wait to be repacked.
    wasteful: VecDeque<usize>,
    /// The pages that are at least half empty. They are filled before a page is added.
    roomy: Vec<usize>,
    /// The pages that have had borrowed ends of records since they were last copied.
    borrowing: BTreeSet<usize>,
    /// The bytes that [`Pages::repack`] may still move.
    credit: usize,
}

#[derive(Clone, Debug, Default)]
struct Page {
    /// The records; empty while the page is open. Readers may share these bytes.
    bytes: Bytes,
    offsets: Vec<u32>,
    /// By slot, the ends of records that are not in `bytes` yet.
    borrowed: Vec<Borrowed>,
    /// The length of these ends, for which the page keeps room.
    reserved: usize,
    /// The bytes of removed records.
    waste: usize,
    is_wasteful: bool,
    is_roomy: bool,
}

/// The page that takes new records.
#[derive(Debug, Default)]
struct Open {
    page: usize,
    bytes: Vec<u8>,
    /// The slots before this one are not filled again until the page is opened anew.
    slot: usize,
}

impl Pages {
    /// Adds the record that consists of `parts`, which have less than 64 KiB together.
    pub(crate) fn insert(&mut self, parts: [&[u8]; 2]) -> Id {
        while !self.has_room(parts[0].len() + parts[1].len()) {
            self.open_next(PAGE_BYTES);
        }
        self.fill_slot(parts)
    }

    /// Adds a record in the slot that [`Pages::has_room`] has found.
    fn fill_slot(&mut self, parts: [&[u8]; 2]) -> Id {
        let Open { page, ref mut bytes, slot } = self.open;
        self.pages[page].offsets[slot] = append(bytes, parts);
        Id::try_from(page * SLOTS + slot).expect("so many pages take hundreds of GB by the quota")
    }

    /// The record `id` without a borrowed end, and the bytes of its page if they can be shared.
    pub(crate) fn get(&self, id: Id) -> (&[u8], Option<&Bytes>) {
        let (number, slot) = (id as usize / SLOTS, id as usize % SLOTS);
        let page = &self.pages[number];
        let shared = (number != self.open.page).then_some(&page.bytes);
        let bytes = shared.map_or(&self.open.bytes[..], |bytes| bytes);
        (&with_length(bytes, page.offsets[slot])[LENGTH..], shared)
    }

    /// The first byte of the record `id` in its page, without reading it; `None` in the open page.
    pub(crate) fn start(&self, id: Id) -> Option<&u8> {
        let page = &self.pages[id as usize / SLOTS];
        page.bytes.get(page.offsets[id as usize % SLOTS] as usize)
    }

    /// Removes the record `id`. Its memory is freed with the page's last record, or by [`Pages::repack`].
    pub(crate) fn remove(&mut self, id: Id) {
        let (number, len) = (id as usize / SLOTS, self.get(id).0.len());
        let page = &mut self.pages[number];
        page.offsets[id as usize % SLOTS] = FREE;
        page.waste += LENGTH + len;
        if let Some(end) = page.borrowed.get_mut(id as usize % SLOTS) {
            page.reserved -= std::mem::take(end).bytes.len();
        }
        if page.waste == page.bytes.len() {
            page.take_records(0);
        }
        self.check_waste(number);
    }

    /// Frees the memory of removed records. A call moves `bytes` on average, and at most a page more. Returns whether
    /// no page waits for this.
    pub(crate) fn repack(&mut self, bytes: usize) -> bool {
        self.credit = self.credit.saturating_add(bytes);
        while let Some(&number) = self.wasteful.front() {
            let page = &mut self.pages[number];
            // A page may have been opened while it waited.
            if number != self.open.page {
                let kept = page.bytes.len() - page.waste;
                let cost = kept + size_of_val(&page.offsets[..]);
                let Some(credit) = self.credit.checked_sub(cost) else { return false };
                self.credit = credit;
                page.bytes = page.take_records(kept).into();
                self.check_room(number);
            }
            self.pages[number].is_wasteful = false;
            self.wasteful.pop_front();
        }
        self.credit = 0;
        true
    }

    /// Moves to a free slot of the open page. Returns whether there is one, and room for a record of `len` bytes.
    fn has_room(&mut self, len: usize) -> bool {
        if self.pages.is_empty() {
            self.pages.push(Page::default()); // grows with its records, so that a small store stays small
        }
        let Page { offsets, reserved, .. } = &mut self.pages[self.open.page];
        let slot = &mut self.open.slot;
        *slot += offsets[*slot..].iter().take_while(|offset| **offset != FREE).count();
        if *slot == offsets.len() && *slot < SLOTS {
            offsets.push(FREE);
        }
        *slot < SLOTS && self.open.bytes.len() + *reserved + LENGTH + len <= PAGE_BYTES
    }

    fn open_next(&mut self, capacity: usize) {
        let page = self.roomy.pop().unwrap_or_else(|| {
            self.pages.push(Page::default());
            self.pages.len() - 1
        });
        self.pages[page].is_roomy = false;
        let bytes = self.pages[page].take_records(capacity);
        let mut full = std::mem::replace(&mut self.open, Open { page, bytes, slot: 0 });
        if full.bytes.capacity() - full.bytes.len() > MAX_SPARE {
            full.bytes.shrink_to_fit();
        }
        self.pages[full.page].bytes = full.bytes.into();
        self.check_waste(full.page);
    }

    fn check_room(&mut self, number: usize) {
        let page = &mut self.pages[number];
        if !page.is_roomy && page.is_half_empty() {
            page.is_roomy = true;
            self.roomy.push(number);
        }
    }

    fn check_waste(&mut self, number: usize) {
        let page = &mut self.pages[number];
        let is_much = page.waste * WASTE_DIVISOR >= page.bytes.len();
        if is_much && !page.is_wasteful && number != self.open.page {
            page.is_wasteful = true;
            self.wasteful.push_back(number);
        }
    }
}

impl Page {
    /// Moves the records to a new buffer, to which the offsets then refer.
    fn take_records(&mut self, capacity: usize) -> Vec<u8> {
        let (old, mut new) = (std::mem::take(&mut self.bytes), Vec::with_capacity(capacity));
        for offset in self.offsets.iter_mut().filter(|offset| **offset != FREE) {
            let from = std::mem::replace(offset, new.len() as u32);
            new.extend_from_slice(with_length(&old, from));
        }
        if new.is_empty() {
            self.offsets = Vec::new();
        }
        self.waste = 0;
        new
    }

    fn is_half_empty(&self) -> bool {
        let records = self.offsets.iter().filter(|offset| **offset != FREE).count();
        self.bytes.len() + self.reserved <= PAGE_BYTES / 2 && records <= SLOTS / 2
    }
}

/// Appends the record that consists of `parts`, and returns its offset.
fn append(page: &mut Vec<u8>, parts: [&[u8]; 2]) -> u32 {
    let offset = page.len() as u32;
    let len = u16::try_from(parts[0].len() + parts[1].len()).expect("records are short");
    page.extend_from_slice(&len.to_le_bytes());
    parts.iter().for_each(|part| page.extend_from_slice(part));
    offset
}

/// The record at `offset`, with the length before it.
fn with_length(page: &[u8], offset: u32) -> &[u8] {
    let rest = &page[offset as usize..];
    &rest[..LENGTH + usize::from(u16::from_le_bytes([rest[0], rest[1]]))]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(pages: &Pages) -> usize {
        pages.pages.iter().map(|page| page.bytes.len()).sum()
    }

    #[test]
    fn records_keep_their_ids_and_removed_ones_give_their_memory_back() {
        for (seed, longest) in [(1, 4), (2, 300), (3, 2100)] {
            let (mut random, mut pages) = (fastrand::Rng::with_seed(seed), Pages::default());
            let (mut model, mut first_pages) = (Vec::new(), None);
            for _ in 0..20 {
                while model.len() < 10_000 {
                    let (head, rest) = (random.u32(..).to_le_bytes(), random.usize(..longest));
                    let rest = vec![head[0]; rest];
                    model.push((pages.insert([&head, &rest]), [&head, &rest[..]].concat()));
                    pages.repack(random.usize(..20));
                }
                for _ in 0..random.usize(..=model.len()) {
                    pages.remove(model.swap_remove(random.usize(..model.len())).0);
                    pages.repack(random.usize(..longest));
                }
                if random.bool() {
                    assert!(pages.repack(usize::MAX));
                    let needed: usize = model.iter().map(|(_, record)| LENGTH + record.len()).sum();
                    assert!(
                        held(&pages) <= needed * 3 / 2,
                        "seed {seed}: removed records are kept"
                    );
                }
                assert!(model.iter().all(|(id, record)| pages.get(*id).0 == record), "seed {seed}");
                let most = 4 * *first_pages.get_or_insert(pages.pages.len());
                assert!(pages.pages.len() <= most, "seed {seed}: pages are not used again");
            }
        }
    }

    #[test]
    fn pages_that_become_wasteful_together_are_repacked_a_few_at_a_time() {
        let mut pages = Pages::default();
        let ids: Vec<Id> = (0..20_000).map(|_| pages.insert([&[7; 500], &[]])).collect();
        assert!(pages.repack(usize::MAX), "an idle call saves no credit");
        ids.iter().step_by(2).for_each(|id| pages.remove(*id));
        let before = held(&pages);
        assert!(!pages.repack(PAGE_BYTES));
        assert!((1..=PAGE_BYTES).contains(&(before - held(&pages))));
    }
}
