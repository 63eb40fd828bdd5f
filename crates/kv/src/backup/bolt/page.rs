//! The pages of a tree: branches and leaves.

use super::{HEADER, kind, u16_at, u32_at, u64_at};

/// Bytes of an element without its key and value, in branches and leaves.
pub(super) const ELEMENT: usize = 16;

/// A branch or a leaf, with its overflow pages.
#[derive(Clone, Copy, Debug)]
pub(super) struct Page<'a> {
    bytes: &'a [u8],
    pub(super) is_leaf: bool,
    count: usize,
}

/// One element of a page.
#[derive(Clone, Copy, Debug)]
pub(super) struct Element<'a> {
    pub(super) key: &'a [u8],
    pub(super) content: Content<'a>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Content<'a> {
    /// In a branch: the id of the page with the keys from this element's key up to the next element's.
    Child(u64),
    Value(&'a [u8]),
    Bucket(&'a [u8]),
}

/// How far a page has been read.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Position {
    index: usize,
    /// Where the last element's bytes end.
    end: usize,
}

impl<'a> Page<'a> {
    /// Checks a page's header. The page's elements must lie within `bytes`.
    pub(super) fn new(bytes: &'a [u8]) -> Result<Self, &'static str> {
        if bytes.len() < HEADER {
            return Err("a page has no header");
        }
        let is_leaf = match u16_at(bytes, 8) {
            kind::LEAF => true,
            kind::BRANCH => false,
            _ => return Err("a page of a bucket is neither a branch nor a leaf"),
        };

        let page = Self { bytes, is_leaf, count: u16_at(bytes, 10).into() };
        if page.elements_end() > bytes.len() {
            return Err("a page has more elements than room");
        }
        if !is_leaf && page.count == 0 {
            return Err("a branch has no children");
        }
        Ok(page)
    }

    fn elements_end(self) -> usize {
        HEADER + self.count * ELEMENT
    }

    /// Returns the element at `position`, and advances `position`.
    ///
    /// Elements may not share bytes: a small file could otherwise hold any amount of data.
    pub(super) fn next(self, position: &mut Position) -> Result<Option<Element<'a>>, &'static str> {
        if position.index == self.count {
            return Ok(None);
        }

        let at = HEADER + position.index * ELEMENT;
        let offset_at = if self.is_leaf { at + 4 } else { at }; // a leaf's element begins with its flags
        let offset = u32_at(self.bytes, offset_at);
        let key_len = u32_at(self.bytes, offset_at + 4);
        let value_len = if self.is_leaf { u32_at(self.bytes, at + 12) } else { 0 };

        let start = at as u64 + u64::from(offset);
        let end = start + u64::from(key_len) + u64::from(value_len);
        if start < position.end.max(self.elements_end()) as u64 || end > self.bytes.len() as u64 {
            return Err("an element lies outside of its page, or in another one");
        }
        if key_len == 0 {
            return Err("a key is empty");
        }
        *position = Position { index: position.index + 1, end: end as usize };

        let (key, value) = self.bytes[start as usize..end as usize].split_at(key_len as usize);
        let content = if self.is_leaf {
            match u32_at(self.bytes, at) {
                0 => Content::Value(value),
                1 => Content::Bucket(value),
                _ => return Err("an entry is neither a value nor a bucket"),
            }
        } else {
            Content::Child(u64_at(self.bytes, at + 8))
        };
        Ok(Some(Element { key, content }))
    }
}
