//! Records whose ends stay in a caller's memory until their page is copied (K8). They keep their ids then.

use bytes::Bytes;

use super::{MAX_SPARE, PAGE_BYTES, Page, Pages, SLOTS, Slot};
use crate::{
    borrowed::{Borrowed, ValueChanged, verify},
    slab::Id,
};

/// A page with borrowed ends, and after [`PageCopy::make`] its records in one piece.
pub(crate) struct PageCopy {
    number: usize,
    /// The page when the copy began.
    original: Page,
    whole: Whole,
}

/// The records of a page with their ends, and their slots.
type Whole = (Vec<u8>, Vec<Slot>);

impl PageCopy {
    pub(crate) fn make(&mut self) -> Result<(), ValueChanged> {
        self.whole = self.original.join(&self.original.bytes)?;
        Ok(())
    }
}

impl Pages {
    /// As [`Pages::insert`], but does not copy `end`.
    pub(crate) fn insert_borrowing(&mut self, head: &[u8], end: Borrowed) -> Id {
        while !self.has_room(head.len() + end.bytes.len()) {
            self.open_next(0); // it may never hold more than heads
        }
        let (page, slot) = (&mut self.pages[self.open.page], self.open.slot);
        if page.borrowed.is_empty() {
            self.borrowing.insert(self.open.page);
        }
        page.reserved += end.bytes.len();
        if let Some(unused) = page.borrowed.get_mut(slot) {
            *unused = end;
        } else {
            page.borrowed.resize_with(slot, Borrowed::default);
            page.borrowed.push(end);
        }
        self.fill_slot([head, &[]])
    }

    /// The end of the record `id`, while it is borrowed.
    pub(crate) fn borrowed_end(&self, id: Id) -> Option<&Borrowed> {
        self.pages[id as usize / SLOTS].end(id as usize % SLOTS)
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

    /// Ends the borrowing of a page with `copy`, which is made. If the page is open or has changed, copies it again:
    /// `copy` has then only brought the ends into memory.
    pub(crate) fn use_copy(&mut self, copy: &mut PageCopy) -> Result<(), ValueChanged> {
        let PageCopy { number, ref original, ref mut whole } = *copy;
        if !self.borrowing.contains(&number) {
            return Ok(());
        }
        let page = &mut self.pages[number];
        if number == self.open.page {
            (self.open.bytes, page.slots) = page.join(&self.open.bytes)?;
        } else {
            // `original` keeps its bytes, so no others have their address. Only removals change a page that keeps them.
            let is_unchanged =
                std::ptr::eq(&page.bytes[..], &original.bytes[..]) && page.slots == original.slots;
            let (bytes, slots) =
                if is_unchanged { std::mem::take(whole) } else { page.join(&page.bytes)? };
            (page.bytes, page.slots) = (bytes.into(), slots);
        }
        (page.borrowed, page.reserved, page.waste) = (Vec::new(), 0, 0);
        if number != self.open.page {
            self.check_room(number);
        }
        self.borrowing.remove(&number);
        Ok(())
    }
}

impl Page {
    fn end(&self, slot: usize) -> Option<&Borrowed> {
        self.borrowed.get(slot).filter(|end| !end.bytes.is_empty())
    }

    /// Copies the page's `records`, each with its borrowed end, and verifies the copies of the ends.
    fn join(&self, records: &[u8]) -> Result<Whole, ValueChanged> {
        let len = records.len() - self.waste + self.reserved;
        // An allocator may serve the size of a whole page faster.
        let mut bytes =
            Vec::with_capacity(if len + MAX_SPARE >= PAGE_BYTES { PAGE_BYTES } else { len });
        let mut slots = self.slots.clone();
        for (at, slot) in slots.iter_mut().enumerate().filter(|(_, slot)| **slot != Slot::FREE) {
            let (head, end) = (&records[slot.range()], self.end(at));
            *slot = Slot::append(&mut bytes, [head, end.map_or(&[], |end| &end.bytes)]);
            if let Some(end) = end {
                verify(&bytes[bytes.len() - end.bytes.len()..], end.hash)?;
            }
        }
        Ok((bytes, slots))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Several pages of records that borrow 1,000 times `byte`, and their ids.
    fn filled(byte: u8) -> (Pages, Vec<Id>) {
        let (mut pages, bytes) = (Pages::default(), Bytes::from(vec![byte; 1000]));
        let end = Borrowed { hash: crate::digest::value(&bytes), bytes };
        let ids = (0..2000).map(|_| pages.insert_borrowing(&[byte], end.clone())).collect();
        (pages, ids)
    }

    fn made_copy(pages: &Pages) -> Option<PageCopy> {
        let mut copy = pages.next_copy()?;
        copy.make().expect("unchanged");
        Some(copy)
    }

    #[test]
    fn a_page_keeps_room_for_borrowed_ends() {
        let (mut pages, ids) = filled(7);
        assert!(pages.pages.iter().all(|page| page.bytes.len() < 1000), "an end is copied");
        while let Some(mut copy) = made_copy(&pages) {
            pages.use_copy(&mut copy).expect("unchanged");
        }
        assert!(
            pages.pages.iter().all(|page| page.bytes.len() <= PAGE_BYTES),
            "a page is too large"
        );
        assert!(ids.iter().all(|id| pages.get(*id).0 == [7; 1001]));
    }

    #[test]
    fn a_copy_is_not_used_for_other_records_at_the_same_offsets() {
        let (mut copy, (mut other, _)) = (made_copy(&filled(1).0).expect("borrowed"), filled(2));
        other.use_copy(&mut copy).expect("unchanged");
        assert!(other.get(0).0 == [2; 1001], "a stale copy is used");
    }

    #[test]
    fn a_record_that_is_removed_during_a_copy_stays_removed() {
        let (mut pages, _) = filled(1);
        let mut copy = made_copy(&pages).expect("borrowed");
        pages.remove(0);
        pages.use_copy(&mut copy).expect("unchanged");
        assert_eq!(pages.pages[0].slots[0], Slot::FREE, "a removed record is back");
    }
}
