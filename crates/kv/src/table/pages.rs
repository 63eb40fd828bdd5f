//! Short records of bytes, packed into pages and addressed by small ids (K6). This module does not know their meaning.
//!
//! An allocation for each record would cost more than a small value, and freeing a million of them stalls `malloc`.

use std::{collections::VecDeque, ops::Range};

use bytes::Bytes;

use crate::id::Id;

/// The size of the blocks in which a store allocates memory for its values.
const PAGE_BYTES: usize = 256 << 10;

/// The limit of records in a page.
const SLOTS: usize = 2048;

/// A page is repacked when removed records take one in this many of its bytes. Under random overwrites, all pages
/// that were filled together reach that point together.
const WASTE_DIVISOR: usize = 5;

/// The unused bytes that a full page keeps. Giving back less is not worth a call of the allocator.
const MAX_SPARE: usize = 4 << 10;

/// The position and the length of a record in its page, in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Slot(u32);

impl Slot {
    /// A slot without a record.
    const FREE: Self = Self(u32::MAX);
    const LENGTH_BITS: u32 = 13;

    /// Appends the record that consists of `parts` to `page`.
    fn append(page: &mut Vec<u8>, parts: [&[u8]; 2]) -> Self {
        const { assert!(PAGE_BYTES < 1 << (u32::BITS - Self::LENGTH_BITS)) };
        let offset = page.len();
        let len = parts[0].len() + parts[1].len();
        assert!((1..1 << Self::LENGTH_BITS).contains(&len), "records are short");
        for part in &parts {
            page.extend_from_slice(part);
        }
        Self((offset << Self::LENGTH_BITS | len) as u32)
    }

    fn range(self) -> Range<usize> {
        let offset = self.0 >> Self::LENGTH_BITS;
        let len = self.0 % (1 << Self::LENGTH_BITS);
        offset as usize..(offset + len) as usize
    }
}

/// Records that keep their ids until they are removed. An id names a page and a slot in that page.
#[derive(Debug, Default)]
pub(crate) struct Pages {
    pages: Vec<Page>,
    open: OpenPage,
    /// The pages that wait to be repacked.
    wasteful: VecDeque<usize>,
    /// The pages that are at least half empty. They are filled before a page is added.
    reusable: Vec<usize>,
    /// The bytes that [`Pages::repack`] may still move.
    credit: usize,
}

#[derive(Clone, Debug, Default)]
struct Page {
    /// The records; empty while the page is open. Readers may share these bytes.
    bytes: Bytes,
    slots: Vec<Slot>,
    /// The bytes of removed records.
    waste: usize,
    is_wasteful: bool,
    is_reusable: bool,
}

/// The page that takes new records.
#[derive(Debug, Default)]
struct OpenPage {
    page: usize,
    bytes: Vec<u8>,
    /// The slots before this one are not filled again until the page is opened anew.
    slot: usize,
}

impl Pages {
    /// Adds the record that consists of `parts`, which have at least one byte and less than 8 KiB together.
    pub(crate) fn insert(&mut self, parts: [&[u8]; 2]) -> Id {
        while !self.seek_space(parts[0].len() + parts[1].len()) {
            self.open_next();
        }
        let OpenPage { page, ref mut bytes, slot } = self.open;
        self.pages[page].slots[slot] = Slot::append(bytes, parts);
        Id::try_from(page * SLOTS + slot).expect("so many pages take hundreds of GB by the quota")
    }

    /// The record `id`, and the bytes of its page if they can be shared.
    pub(crate) fn get(&self, id: Id) -> (&[u8], Option<&Bytes>) {
        let number = id as usize / SLOTS;
        let slot = id as usize % SLOTS;
        let page = &self.pages[number];
        let shared = (number != self.open.page).then_some(&page.bytes);
        let bytes = shared.map_or(&self.open.bytes[..], |bytes| bytes);
        (&bytes[page.slots[slot].range()], shared)
    }

    /// The first byte of the record `id` in its page, without reading it; `None` in the open page.
    pub(crate) fn start(&self, id: Id) -> Option<&u8> {
        let page = &self.pages[id as usize / SLOTS];
        page.bytes.get(page.slots[id as usize % SLOTS].range().start)
    }

    /// Removes the record `id`. Its memory is freed with the page's last record, or by [`Pages::repack`].
    pub(crate) fn remove(&mut self, id: Id) {
        let number = id as usize / SLOTS;
        let len = self.get(id).0.len();
        let page = &mut self.pages[number];
        page.slots[id as usize % SLOTS] = Slot::FREE;
        page.waste += len;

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
                let cost = kept + size_of_val(&page.slots[..]);
                let Some(credit) = self.credit.checked_sub(cost) else { return false };
                self.credit = credit;
                page.bytes = page.take_records(kept).into();
                self.check_reusable(number);
            }
            self.pages[number].is_wasteful = false;
            self.wasteful.pop_front();
        }
        self.credit = 0;
        true
    }

    /// Moves to a free slot of the open page. Returns whether there is one, and space for a record of `len` bytes.
    fn seek_space(&mut self, len: usize) -> bool {
        if self.pages.is_empty() {
            self.pages.push(Page::default()); // grows with its records, so that a small store stays small
        }

        let slots = &mut self.pages[self.open.page].slots;
        let slot = &mut self.open.slot;
        *slot += slots[*slot..].iter().take_while(|slot| **slot != Slot::FREE).count();
        if *slot == slots.len() && *slot < SLOTS {
            slots.push(Slot::FREE);
        }
        *slot < SLOTS && self.open.bytes.len() + len <= PAGE_BYTES
    }

    fn open_next(&mut self) {
        let page = self.reusable.pop().unwrap_or_else(|| {
            self.pages.push(Page::default());
            self.pages.len() - 1
        });
        self.pages[page].is_reusable = false;
        let bytes = self.pages[page].take_records(PAGE_BYTES);

        let mut full = std::mem::replace(&mut self.open, OpenPage { page, bytes, slot: 0 });
        if full.bytes.capacity() - full.bytes.len() > MAX_SPARE {
            full.bytes.shrink_to_fit();
        }
        self.pages[full.page].bytes = full.bytes.into();
        self.check_waste(full.page);
    }

    fn check_reusable(&mut self, number: usize) {
        let page = &mut self.pages[number];
        if !page.is_reusable && page.is_half_empty() {
            page.is_reusable = true;
            self.reusable.push(number);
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
    /// Moves the records to a new buffer, to which the slots then refer.
    fn take_records(&mut self, capacity: usize) -> Vec<u8> {
        let old = std::mem::take(&mut self.bytes);
        let mut new = Vec::with_capacity(capacity);
        for slot in self.slots.iter_mut().filter(|slot| **slot != Slot::FREE) {
            *slot = Slot::append(&mut new, [&old[slot.range()], &[]]);
        }

        if new.is_empty() {
            self.slots = Vec::new();
        }
        self.waste = 0;
        new
    }

    fn is_half_empty(&self) -> bool {
        let records = self.slots.iter().filter(|slot| **slot != Slot::FREE).count();
        self.bytes.len() <= PAGE_BYTES / 2 && records <= SLOTS / 2
    }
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
                    let needed: usize = model.iter().map(|(_, record)| record.len()).sum();
                    assert!(
                        held(&pages) <= needed * 5 / 4,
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
        for id in ids.iter().step_by(2) {
            pages.remove(*id);
        }
        let before = held(&pages);
        assert!(!pages.repack(PAGE_BYTES));
        assert!((1..=PAGE_BYTES).contains(&(before - held(&pages))));
    }
}
