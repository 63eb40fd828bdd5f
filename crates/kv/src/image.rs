//! A store as bytes, written in pieces while the store changes. Files and syncs are left to the caller.
//!
//! Equal states give equal bytes, whatever led to them and however much of the past has been freed (K2). Integers are
//! little-endian. At `Level::NoHistory` the format is:
//!
//! ```text
//! header    magic "OARLKV" | format u16 = 1 | revision i64 | note u64 | keys u64
//! key       key length u32 | value length u32 | created i64 | modified i64 | version i64 | key | value
//!           ascending by key
//! footer    CRC-32 u32 of everything before
//! ```
//!
//! At `Level::History`:
//!
//! ```text
//! header    magic "OARLKV" | format u16 = 2 | revision i64 | note u64 | compacted i64 | first change i64
//! lease     1 u8 | id i64 | ttl i64
//!           ascending by id
//! alarm     2 u8 | member u64 | kind i32
//!           ascending by member and kind
//! key       3 u8 | length u32 | key
//!           ascending by key, followed by its versions
//! put       4 u8 | value length u32 | created i64 | modified i64 | sub-revision u32 | version i64 | lease i64 | value
//!           oldest first
//! deletion  5 u8 | modified i64 | sub-revision u32
//! footer    0 u8 | digest u64 | CRC-32 u32 of everything before
//! ```
//!
//! A key has the versions made at the first change or later, and the one before them, with sub-revision 0.
//!
//! At `Level::ChangedRanges` the format is 3. It is format 2 with these records before the leases, if the changes of
//! the compacted revision were given up:
//!
//! ```text
//! range     6 u8 | length u32 | first key | length u32 | last key
//!           ascending; at most 1,024, with keys cut to 256 bytes
//! ```
//!
//! A revision that the store has skipped to has one range, whose keys are both empty.
//!
//! At `Level::Users` the format is 4. It is format 3 with one record before the footer:
//!
//! ```text
//! users     7 u8 | length u32 | users and roles, as `oarlock-auth` encodes them
//! ```
//!
//! At `Level::LeaseCheckpoints` the format is 5. It is format 4 with a longer header and longer leases:
//!
//! ```text
//! header    as before | lease clock in milliseconds u64 | grants at this level u64
//! lease     as before | number of its grant u64, or 0 | end on the lease clock u64, or 0
//! ```

mod input;
mod read;
mod write;

pub use read::ImageError;
pub(crate) use write::Image;

const MAGIC: &[u8; 6] = b"OARLKV";
const NO_HISTORY: u16 = 1;
const HISTORY: u16 = 2;
const CHANGED_RANGES: u16 = 3;
const USERS: u16 = 4;
const CHECKPOINTS: u16 = 5;
/// Bytes of the longest key or value: many times what a request can carry.
pub(crate) const MAX_LEN: u32 = 1 << 30;

// After a skip, a store has to read its later backups again, and after a restore its later images. So each of these
// limits leaves room for a million changes a second in 36,000 years before the next.
/// The last revision to which a store can skip.
pub(crate) const MAX_SKIPPED_REVISION: i64 = i64::MAX / 2;
/// The last revision that a backup can have.
pub(crate) const MAX_RESTORED_REVISION: i64 = i64::MAX / 4 * 3;
/// The last revision that an image can have.
const MAX_REVISION: i64 = i64::MAX / 8 * 7;

/// The first byte of each record from format 2 on.
mod tag {
    pub(super) const END: u8 = 0;
    pub(super) const LEASE: u8 = 1;
    pub(super) const ALARM: u8 = 2;
    pub(super) const KEY: u8 = 3;
    pub(super) const PUT: u8 = 4;
    pub(super) const DELETION: u8 = 5;
    pub(super) const CHANGED_RANGE: u8 = 6;
    pub(super) const USERS: u8 = 7;
}
