//! Reading a database, whose bytes are not trusted.

use super::{
    BUCKET, HEADER, META, Meta, MetaError, array,
    page::{Content, Element, Page, Position},
    u32_at, u64_at,
};
use crate::backup::{BackupError, Source};

/// The sizes of pages that bbolt looks for, from 1 KiB to 32 MiB, as powers of two.
const PAGE_BITS: std::ops::RangeInclusive<u32> = 10..=25;

/// A database file. Each of its pages is read at most once, so that cycles and shared pages end in an error.
pub(in crate::backup) struct Database<'a> {
    source: &'a dyn Source,
    meta: Meta,
    /// One bit for each page, set once the page was read.
    seen: Vec<u64>,
}

/// A bucket of the database.
#[derive(Debug)]
pub(in crate::backup) enum Bucket {
    /// The id of the bucket's root page.
    Page(u64),
    /// The only page of a small bucket.
    Inline(Vec<u8>),
}

/// Takes the keys of a bucket with their values, ascending.
type VisitValue<'v> = dyn FnMut(&[u8], &[u8]) -> Result<(), BackupError> + 'v;

/// Takes the entries of a bucket, ascending by key.
type Visit<'v> = dyn FnMut(Element<'_>) -> Result<(), BackupError> + 'v;

impl<'a> Database<'a> {
    /// Opens the database that is the first `len` bytes of `source`.
    pub(in crate::backup) fn open(source: &'a dyn Source, len: u64) -> Result<Self, BackupError> {
        let meta = latest_meta(source, len)?;
        let expected = meta.pages.saturating_mul(meta.page_size.into());
        if expected > len {
            return Err(BackupError::CutOff { expected, found: len });
        }
        let seen = vec![0; meta.pages.div_ceil(64) as usize];
        Ok(Self { source, meta, seen })
    }

    /// Bytes of all pages.
    pub(in crate::backup) fn size(&self) -> u64 {
        self.meta.pages * u64::from(self.meta.page_size)
    }

    /// The buckets, ascending by name.
    pub(in crate::backup) fn buckets(&mut self) -> Result<Vec<(Vec<u8>, Bucket)>, BackupError> {
        let root = self.meta.root;
        let mut buckets = Vec::new();
        self.walk(root, &mut |entry| {
            let Content::Bucket(bucket) = entry.content else {
                return Err(damaged(root, "a value stands beside the buckets"));
            };
            if bucket.len() < BUCKET {
                return Err(damaged(root, "a bucket is too short"));
            }

            let bucket = match u64_at(bucket, 0) {
                0 => Bucket::Inline(bucket[BUCKET..].to_vec()),
                page => Bucket::Page(page),
            };
            buckets.push((entry.key.to_vec(), bucket));
            Ok(())
        })?;
        Ok(buckets)
    }

    /// Calls `visit` with every key of `bucket` and its value, ascending by key.
    pub(in crate::backup) fn each(
        &mut self,
        bucket: &Bucket,
        visit: &mut VisitValue<'_>,
    ) -> Result<(), BackupError> {
        let page = if let Bucket::Page(page) = bucket { *page } else { 0 };
        let mut visit = |entry: Element<'_>| match entry.content {
            Content::Value(value) => visit(entry.key, value),
            _ => Err(damaged(page, "a bucket lies within another one")),
        };
        match bucket {
            Bucket::Page(page) => self.walk(*page, &mut visit),
            Bucket::Inline(bytes) => leaf(0, bytes, &mut Vec::new(), &mut visit),
        }
    }

    fn walk(&mut self, root: u64, visit: &mut Visit<'_>) -> Result<(), BackupError> {
        /// A branch on the way from the root to the present leaf.
        struct Branch {
            id: u64,
            bytes: Vec<u8>,
            position: Position,
        }

        let mut last = Vec::new();
        let mut path: Vec<Branch> = Vec::new();
        let mut id = root;
        let mut first = Vec::new();
        loop {
            let bytes = self.read(id)?;
            let page = Page::new(&bytes).map_err(|what| damaged(id, what))?;
            let begins = page.next(&mut Position::default()).map_err(|what| damaged(id, what))?;
            if begins.is_some_and(|element| element.key < &first[..]) {
                return Err(damaged(id, "a page begins before its place"));
            }
            if page.is_leaf {
                leaf(id, &bytes, &mut last, visit)?;
            } else {
                path.push(Branch { id, bytes, position: Position::default() });
            }

            // Finds the next child of the lowest branch that has one left.
            loop {
                let Some(branch) = path.last_mut() else { return Ok(()) };
                let page = Page::new(&branch.bytes).map_err(|what| damaged(branch.id, what))?;
                let next = page.next(&mut branch.position);
                let next = next.map_err(|what| damaged(branch.id, what))?;
                if let Some(Element { key, content: Content::Child(child) }) = next {
                    id = child;
                    first = key.to_vec();
                    break;
                }
                path.pop();
            }
        }
    }

    /// Reads the page `id` with its overflow pages.
    fn read(&mut self, id: u64) -> Result<Vec<u8>, BackupError> {
        if !(2..self.meta.pages).contains(&id) {
            return Err(damaged(id, "there is no such page"));
        }

        let page_size = u64::from(self.meta.page_size);
        let mut header = [0; HEADER];
        self.source.read_at(id * page_size, &mut header)?;
        if u64_at(&header, 0) != id {
            return Err(damaged(id, "another page is in its place"));
        }
        let pages = 1 + u64::from(u32_at(&header, 12));
        if pages > self.meta.pages - id {
            return Err(damaged(id, "it continues after the end"));
        }

        for page in id..id + pages {
            let word = &mut self.seen[(page / 64) as usize];
            let bit = 1 << (page % 64);
            if *word & bit != 0 {
                return Err(damaged(page, "it is in two places"));
            }
            *word |= bit;
        }

        let mut bytes = vec![0; (pages * page_size) as usize];
        self.source.read_at(id * page_size, &mut bytes)?;
        Ok(bytes)
    }
}

/// Calls `visit` with each entry of a leaf. `last` is the key before the leaf, and is set to the leaf's last key.
fn leaf(
    id: u64,
    bytes: &[u8],
    last: &mut Vec<u8>,
    visit: &mut Visit<'_>,
) -> Result<(), BackupError> {
    let page = Page::new(bytes).map_err(|what| damaged(id, what))?;
    if !page.is_leaf {
        return Err(damaged(id, "a branch has no place here"));
    }

    let mut position = Position::default();
    while let Some(entry) = page.next(&mut position).map_err(|what| damaged(id, what))? {
        if entry.key <= &last[..] {
            return Err(damaged(id, "its keys are out of order"));
        }
        last.clear();
        last.extend_from_slice(entry.key);
        visit(entry)?;
    }
    Ok(())
}

/// The valid meta with the later transaction.
fn latest_meta(source: &dyn Source, len: u64) -> Result<Meta, BackupError> {
    let mut latest: Option<Meta> = None;
    let mut format = None;

    // The second meta is at the start of the second page. Only the first meta has the page size, so all sizes are
    // tried.
    let sizes = PAGE_BITS.map(|bits| 1_u64 << bits);
    for offset in std::iter::once(0).chain(sizes) {
        let mut bytes = [0; HEADER + META];
        if offset + bytes.len() as u64 > len {
            break;
        }
        source.read_at(offset, &mut bytes)?;

        match Meta::decode(&array(&bytes, HEADER)) {
            Ok(meta) => {
                let is_possible = meta.page_size.is_power_of_two()
                    && PAGE_BITS.contains(&meta.page_size.ilog2())
                    && (offset == 0 || offset == meta.page_size.into());
                let is_later = latest.is_none_or(|latest| latest.transaction < meta.transaction);
                if is_possible && is_later {
                    latest = Some(meta);
                }
            }
            Err(MetaError::Format(found)) if offset == 0 => format = Some(found),
            Err(_) => {}
        }
    }

    latest.ok_or_else(|| format.map_or(BackupError::NotADatabase, BackupError::UnknownFormat))
}

fn damaged(page: u64, what: &'static str) -> BackupError {
    BackupError::Damaged { page, what }
}
