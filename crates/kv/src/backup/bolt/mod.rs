//! bbolt's database file, as far as a backup needs it: written once, from front to back, and read once, as untrusted
//! input. This module does not know what etcd keeps in the buckets.
//!
//! The format is that of [etcd-io/bbolt](https://github.com/etcd-io/bbolt)
//! (`internal/common/{page,meta,bucket,inode}.go`, `internal/freelist/shared.go`). Integers are little-endian. The file
//! is a row of pages of equal size:
//!
//! ```text
//! page      id u64 | kind u16: 1 branch, 2 leaf, 4 meta, 16 free pages | count u16
//!           | overflow u32: pages that this one continues in
//! meta      magic u32 | format u32 = 2 | page size u32 | flags u32 | root bucket | free pages u64 | pages u64
//!           | transaction u64 | FNV-1a u64 of everything before
//! bucket    page u64 | sequence u64     page 0: the bucket is small, and its only page follows, with the id 0
//! branch    for each child: offset u32 | key length u32 | page u64; then the keys
//! leaf      for each entry: flags u32: 1 bucket | offset u32 | key length u32 | value length u32; then keys and values
//! ```
//!
//! An offset counts from the beginning of its own element. Pages 0 and 1 hold two versions of the meta: the valid one
//! with the later transaction counts. Only they have a checksum; the rest of the file relies on the one that follows a
//! backup.
//!
//! The crate `bbolt-rs` is not used, because it is a whole database: it maps and locks files, buffers transactions in
//! memory, and brings many dependencies.

mod database;
mod node;
mod page;
mod writer;

pub(super) use database::{Bucket, Database};
pub(super) use writer::{File, Writer};

const MAGIC: u32 = 0xED0C_DAED;
const FORMAT: u32 = 2;

/// Bytes of a page's header.
const HEADER: usize = 16;
/// Bytes of a bucket without its page.
const BUCKET: usize = 16;
/// Bytes of a meta, with its checksum.
const META: usize = 64;

/// The kinds of pages.
mod kind {
    pub(super) const BRANCH: u16 = 1;
    pub(super) const LEAF: u16 = 2;
    pub(super) const META: u16 = 4;
    pub(super) const FREE: u16 = 16;
}

/// The id of the freelist page in databases that this module writes. The list is empty.
const FREELIST_PAGE: u64 = 2;

/// The content of a meta page, which describes the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Meta {
    page_size: u32,
    /// The first page of the bucket that holds all others.
    root: u64,
    free: u64,
    /// How many pages the file has.
    pages: u64,
    transaction: u64,
}

/// Why bytes are not a [`Meta`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MetaError {
    /// The magic number or the checksum is wrong.
    Other,
    /// The meta has this unsupported format.
    Format(u32),
}

impl Meta {
    fn decode(bytes: &[u8; META]) -> Result<Self, MetaError> {
        if u32_at(bytes, 0) != MAGIC {
            return Err(MetaError::Other);
        }
        if u32_at(bytes, 4) != FORMAT {
            return Err(MetaError::Format(u32_at(bytes, 4)));
        }
        if fnv(&bytes[..META - 8]) != u64_at(bytes, META - 8) {
            return Err(MetaError::Other);
        }

        Ok(Self {
            page_size: u32_at(bytes, 8),
            root: u64_at(bytes, 16),
            free: u64_at(bytes, 32),
            pages: u64_at(bytes, 40),
            transaction: u64_at(bytes, 48),
        })
    }

    fn encode(&self) -> [u8; META] {
        let Self { page_size, root, free, pages, transaction } = *self;
        let numbers = [MAGIC, FORMAT, page_size, 0].map(u32::to_le_bytes);
        let ids = [root, 0, free, pages, transaction].map(u64::to_le_bytes);
        let content = [numbers.as_flattened(), ids.as_flattened()].concat();
        let sum = fnv(&content).to_le_bytes();
        array(&[&content[..], &sum].concat(), 0)
    }
}

/// FNV-1a of 64 bits.
fn fnv(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

fn array<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    std::array::from_fn(|index| bytes[at + index])
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(array(bytes, at))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(array(bytes, at))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(array(bytes, at))
}
