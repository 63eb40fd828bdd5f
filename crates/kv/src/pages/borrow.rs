//! Records whose ends stay in a caller's memory until their page is copied (K8). They keep their ids then.

use bytes::Bytes;

use super::{FREE, LENGTH, MAX_SPARE, PAGE_BYTES, Page, Pages, SLOTS, append, with_length};
use crate::slab::Id;

/// A page with borrowed ends, and after [`PageCopy::make`] its records in one piece.
pub(crate) struct PageCopy {
    number: usize,
    /// The page when the copy began.
    original: Page,
    whole: Whole,
}

/// The records of a page with their ends, and their offsets.
type Whole = (Vec<u8>, Vec<u32>);

impl PageCopy {
    pub(crate) fn make(&mut self) {
        self.whole = self.original.join(&self.original.bytes);
    }
}

impl Pages {
    /// As [`Pages::insert`], but does not copy `end`.
    pub(crate) fn insert_borrowing(&mut self, head: &[u8], end: Bytes) -> Id {
        while !self.has_room(head.len() + end.len()) {
            self.open_next(0); // it may never hold more than heads
        }
        let (page, slot) = (&mut self.pages[self.open.page], self.open.slot);
        if page.borrowed.is_empty() {
            self.borrowing.insert(self.open.page);
        }
        if page.borrowed.len() <= slot {
            page.borrowed.resize(slot + 1, Bytes::new());
        }
        page.reserved += end.len();
        page.borrowed[slot] = end;
        self.fill_slot([head, &[]])
    }

    /// The end of the record `id`, while it is borrowed.
    pub(crate) fn borrowed_end(&self, id: Id) -> Option<&Bytes> {
        let page = &self.pages[id as usize / SLOTS];
        page.borrowed.get(id as usize % SLOTS).filter(|end| !end.is_empty())
    }

    /// The next page to copy, if there is one.
    pub(crate) fn next_copy(&self) -> Option<PageCopy> {
        let number = *self.borrowing.first()?;
        let mut original = self.pages[number].clone();
        if number == self.open.page {
            original.bytes = Bytes::copy_from_slice(&self.open.bytes);
        }
        Some(PageCopy { number, original, whole: Whole::default() })
    }

    /// Ends the borrowing of a page with `copy`, which is made. If the page has changed meanwhile, copies it again.
    pub(crate) fn use_copy(&mut self, copy: &mut PageCopy) {
        let PageCopy { number, ref original, ref mut whole } = *copy;
        if !self.borrowing.remove(&number) {
            return;
        }
        let page = &mut self.pages[number];
        if number == self.open.page {
            (self.open.bytes, page.offsets) = page.join(&self.open.bytes);
        } else {
            // `original` keeps its bytes, so no others have their address. Only removals change a page that keeps them.
            let is_unchanged = std::ptr::eq(&page.bytes[..], &original.bytes[..])
                && page.offsets == original.offsets;
            let (bytes, offsets) =
                if is_unchanged { std::mem::take(whole) } else { page.join(&page.bytes) };
            (page.bytes, page.offsets) = (bytes.into(), offsets);
        }
        (page.borrowed, page.reserved, page.waste) = (Vec::new(), 0, 0);
        if number != self.open.page {
            self.check_room(number);
        }
    }
}

impl Page {
    /// Copies the page's `records`, each with its borrowed end.
    fn join(&self, records: &[u8]) -> Whole {
        let len = records.len() - self.waste + self.reserved;
        // An allocator may serve the size of a whole page faster.
        let mut bytes =
            Vec::with_capacity(if len + MAX_SPARE >= PAGE_BYTES { PAGE_BYTES } else { len });
        let mut offsets = self.offsets.clone();
        for (slot, offset) in offsets.iter_mut().enumerate().filter(|(_, offset)| **offset != FREE)
        {
            let end = self.borrowed.get(slot).map_or(&[][..], |end| end);
            *offset = append(&mut bytes, [&with_length(records, *offset)[LENGTH..], end]);
        }
        (bytes, offsets)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_keeps_room_for_borrowed_ends() {
        let (mut pages, end) = (Pages::default(), Bytes::from(vec![7; 1000]));
        let ids: Vec<Id> =
            (0..2000).map(|_| pages.insert_borrowing(b"head", end.clone())).collect();
        assert!(pages.pages.iter().all(|page| page.bytes.len() < 2000), "an end is copied");
        while let Some(mut copy) = pages.next_copy() {
            copy.make();
            pages.use_copy(&mut copy);
        }
        assert!(
            pages.pages.iter().all(|page| page.bytes.len() <= PAGE_BYTES),
            "a page is too large"
        );
        assert!(ids.iter().all(|id| pages.get(*id).0 == [b"head", &end[..]].concat()));
    }

    #[test]
    fn a_copy_is_not_used_for_other_records_at_the_same_offsets() {
        let filled = |byte| {
            let (mut pages, end) = (Pages::default(), Bytes::from(vec![byte; 1000]));
            (0..300).for_each(|_| _ = pages.insert_borrowing(&[], end.clone()));
            pages
        };
        let (mut copy, mut other) = (filled(1).next_copy().expect("borrowed"), filled(2));
        copy.make();
        other.use_copy(&mut copy);
        assert!(other.get(0).0 == [2; 1000], "a stale copy is used");
    }
}
