//! A branch or a leaf that is being filled.

use std::io;

use super::{HEADER, kind, page::ELEMENT};

/// A page below a branch.
#[derive(Debug)]
pub(super) struct Child {
    /// The child's first key.
    pub(super) first: Vec<u8>,
    pub(super) page: u64,
}

/// The elements of a page, ascending by key.
#[derive(Debug)]
pub(super) struct Node {
    is_leaf: bool,
    elements: Vec<Element>,
    /// The keys and values of the elements.
    bytes: Vec<u8>,
}

#[derive(Debug)]
struct Element {
    key_len: u32,
    value_len: u32,
    /// In a branch, the child's page id. In a leaf, 1 for a bucket and 0 for a value.
    number: u64,
}

impl Default for Node {
    fn default() -> Self {
        Self { is_leaf: true, elements: Vec::new(), bytes: Vec::new() }
    }
}

impl Node {
    pub(super) fn branch() -> Self {
        Self { is_leaf: false, ..Self::default() }
    }

    pub(super) fn count(&self) -> usize {
        self.elements.len()
    }

    /// Bytes of the page.
    pub(super) fn len(&self) -> usize {
        HEADER + self.elements.len() * ELEMENT + self.bytes.len()
    }

    /// Bytes of the page with one more element.
    pub(super) fn len_with(&self, key: &[u8], value: &[u8]) -> usize {
        self.len() + ELEMENT + key.len() + value.len()
    }

    /// The key of the first element. There has to be one.
    pub(super) fn first(&self) -> &[u8] {
        &self.bytes[..self.elements[0].key_len as usize]
    }

    pub(super) fn add_entry(
        &mut self,
        key: &[u8],
        value: &[u8],
        is_bucket: bool,
    ) -> io::Result<()> {
        self.add(key, value, is_bucket.into())
    }

    pub(super) fn add_child(&mut self, child: &Child) -> io::Result<()> {
        self.add(&child.first, &[], child.page)
    }

    fn add(&mut self, key: &[u8], value: &[u8], number: u64) -> io::Result<()> {
        let key_len = u32::try_from(key.len()).map_err(|_| io::ErrorKind::InvalidData)?;
        let value_len = u32::try_from(value.len()).map_err(|_| io::ErrorKind::InvalidData)?;
        self.elements.push(Element { key_len, value_len, number });
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        Ok(())
    }

    /// Removes the last child of a branch.
    pub(super) fn pop_child(&mut self) -> Option<Child> {
        let last = self.elements.pop()?;
        let first = self.bytes.split_off(self.bytes.len() - last.key_len as usize);
        Some(Child { first, page: last.number })
    }

    /// Adds the page to `out`, with the id `id`. It continues in `overflow` more pages.
    pub(super) fn encode(&self, id: u64, overflow: u32, out: &mut Vec<u8>) {
        out.extend(id.to_le_bytes());
        out.extend(if self.is_leaf { kind::LEAF } else { kind::BRANCH }.to_le_bytes());
        out.extend((self.elements.len() as u16).to_le_bytes());
        out.extend(overflow.to_le_bytes());

        // An offset counts from the beginning of its own element.
        let mut offset = (self.elements.len() * ELEMENT) as u32;
        for Element { key_len, value_len, number } in &self.elements {
            if self.is_leaf {
                out.extend((*number as u32).to_le_bytes());
                out.extend(offset.to_le_bytes());
                out.extend(key_len.to_le_bytes());
                out.extend(value_len.to_le_bytes());
            } else {
                out.extend(offset.to_le_bytes());
                out.extend(key_len.to_le_bytes());
                out.extend(number.to_le_bytes());
            }
            offset += key_len + value_len;
            offset -= ELEMENT as u32;
        }

        out.extend(&self.bytes);
    }
}
