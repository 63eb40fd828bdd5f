//! Writing a database from front to back.

use std::io::{self, Read, Seek, SeekFrom, Write};

use super::{
    FREELIST_PAGE, HEADER, META, Meta, kind,
    node::{Child, Node},
};

/// Bytes of a page.
const PAGE: u32 = 4096;
/// The number of pages at the start of the file: two metas and the freelist. They are written last.
const RESERVED_PAGES: u64 = 3;
/// Bytes up to which bbolt keeps a bucket of one page beside its name.
const INLINE: usize = PAGE as usize / 4;
/// Bytes that are written at once.
const PIECE: usize = 128 << 10;

/// A file that is written and, for its checksum, read again.
pub(in crate::backup) trait File: Read + Write + Seek {}
impl<F: Read + Write + Seek + ?Sized> File for F {}

/// Writes a database to an empty file. It keeps one page of each level of the bucket's tree in memory, two of a branch.
pub(in crate::backup) struct Writer<'a> {
    pages: Pages<'a>,
    /// The buckets that are complete.
    root: Tree,
    /// The bucket that is being written.
    bucket: Tree,
}

impl<'a> Writer<'a> {
    pub(in crate::backup) fn new(to: &'a mut dyn File) -> io::Result<Self> {
        let piece = vec![0; RESERVED_PAGES as usize * PAGE as usize];
        let pages = Pages { to, piece, next: RESERVED_PAGES };
        Ok(Self { pages, root: Tree::default(), bucket: Tree::default() })
    }

    /// Adds an entry to the bucket that [`end_bucket`](Self::end_bucket) completes. Keys have to ascend.
    pub(in crate::backup) fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.bucket.add_entry(key, value, false, &mut self.pages)
    }

    /// Completes the present bucket under `name`. Names have to ascend.
    pub(in crate::backup) fn end_bucket(&mut self, name: &str) -> io::Result<()> {
        let bucket = std::mem::take(&mut self.bucket);
        let value = match bucket.inline() {
            Some(page) => [&[0; 16], &page[..]].concat(),
            None => [bucket.finish(&mut self.pages)?.to_le_bytes(), [0; 8]].concat(),
        };
        self.root.add_entry(name.as_bytes(), &value, true, &mut self.pages)
    }

    /// Writes the remaining pages, then the metas and the freelist. Returns the database's length in bytes.
    pub(in crate::backup) fn finish(mut self) -> io::Result<u64> {
        let root = self.root.finish(&mut self.pages)?;
        self.pages.flush()?;

        let pages = self.pages.next;
        let mut first = vec![0; RESERVED_PAGES as usize * PAGE as usize];
        for (id, page) in (0_u64..).zip(first.as_chunks_mut::<{ PAGE as usize }>().0) {
            page[..8].copy_from_slice(&id.to_le_bytes());
            if id == FREELIST_PAGE {
                page[8..10].copy_from_slice(&kind::FREE.to_le_bytes());
                continue;
            }
            page[8..10].copy_from_slice(&kind::META.to_le_bytes());
            let meta = Meta { page_size: PAGE, root, free: FREELIST_PAGE, pages, transaction: id };
            page[HEADER..HEADER + META].copy_from_slice(&meta.encode());
        }

        self.pages.to.seek(SeekFrom::Start(0))?;
        self.pages.to.write_all(&first)?;
        Ok(pages * u64::from(PAGE))
    }
}

/// The pages after the metas and the freelist.
struct Pages<'a> {
    to: &'a mut dyn File,
    /// Bytes that are not written yet.
    piece: Vec<u8>,
    /// The id of the next page.
    next: u64,
}

impl Pages<'_> {
    /// Adds `node` as the next page, and returns the page's id.
    fn add(&mut self, node: &Node) -> io::Result<u64> {
        let id = self.next;
        let pages = node.len().div_ceil(PAGE as usize);
        let overflow = u32::try_from(pages - 1).map_err(|_| io::ErrorKind::InvalidInput)?;
        let end = self.piece.len() + pages * PAGE as usize;
        node.encode(id, overflow, &mut self.piece);
        self.piece.resize(end, 0);
        self.next += pages as u64;
        if self.piece.len() >= PIECE {
            self.flush()?;
        }
        Ok(id)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.write_all(&self.piece)?;
        self.piece.clear();
        Ok(())
    }
}

/// The right edge of a bucket's tree: everything to the left of it is written.
#[derive(Default)]
struct Tree {
    leaf: Node,
    /// From the lowest level up.
    branches: Vec<Branch>,
}

/// The last nodes of a level. The full one waits until the one after it has two children: bbolt panics when it deletes
/// below a branch with a single child.
struct Branch {
    full: Option<Node>,
    last: Node,
}

impl Default for Branch {
    fn default() -> Self {
        Self { full: None, last: Node::branch() }
    }
}

impl Tree {
    fn add_entry(
        &mut self,
        key: &[u8],
        value: &[u8],
        is_bucket: bool,
        pages: &mut Pages<'_>,
    ) -> io::Result<()> {
        if self.leaf.count() > 0 && self.leaf.len_with(key, value) > PAGE as usize {
            let full = std::mem::take(&mut self.leaf);
            self.add_page(0, full, pages)?;
        }
        self.leaf.add_entry(key, value, is_bucket)
    }

    /// Writes `node`, and adds it to the branches of `level` and above.
    fn add_page(
        &mut self,
        mut level: usize,
        mut node: Node,
        pages: &mut Pages<'_>,
    ) -> io::Result<()> {
        loop {
            let child = Child { first: node.first().to_vec(), page: pages.add(&node)? };
            if self.branches.len() == level {
                self.branches.push(Branch::default());
            }
            let branch = &mut self.branches[level];
            if branch.last.len_with(&child.first, &[]) <= PAGE as usize || branch.last.count() < 2 {
                return branch.last.add_child(&child);
            }

            let mut last = Node::branch();
            last.add_child(&child)?;
            let full = std::mem::replace(&mut branch.last, last);
            let Some(before) = branch.full.replace(full) else { return Ok(()) };
            node = before;
            level += 1;
        }
    }

    /// The page of a bucket that is small enough to be kept beside its name.
    fn inline(&self) -> Option<Vec<u8>> {
        if !self.branches.is_empty() || self.leaf.len() > INLINE {
            return None;
        }
        let mut page = Vec::new();
        self.leaf.encode(0, 0, &mut page);
        Some(page)
    }

    /// Writes the remaining nodes, and returns the id of the root page.
    fn finish(mut self, pages: &mut Pages<'_>) -> io::Result<u64> {
        if self.branches.is_empty() {
            return pages.add(&self.leaf);
        }
        let leaf = std::mem::take(&mut self.leaf);
        self.add_page(0, leaf, pages)?;

        let mut level = 0;
        loop {
            let Branch { full, mut last } = std::mem::take(&mut self.branches[level]);
            let Some(mut full) = full else { return pages.add(&last) };
            if last.count() < 2 {
                let mut both = Node::branch();
                for child in full.pop_child().iter().chain(&last.pop_child()) {
                    both.add_child(child)?;
                }
                last = both;
            }
            level += 1;
            self.add_page(level, full, pages)?;
            self.add_page(level, last, pages)?;
        }
    }
}
