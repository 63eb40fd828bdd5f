//! Stable hashes of a key's version, a lease and an alarm. The digest of a store is their sum.
//!
//! Members of different versions compare such sums, so what is hashed, and how, stays as it is:
//!
//! ```text
//! version  XXH3-64 over XXH3-64 of the key | XXH3-64 of the value | created i64 | modified i64
//!          | version i64 | lease i64
//! lease    XXH3-64 over "lease" | id i64 | ttl i64
//! end      XXH3-64 over "end" | id i64 | milliseconds u64, or 0 if these are 0; the lease clock has id 0
//! alarm    XXH3-64 over "alarm" | member u64 | kind i32
//! change   XXH3-64 over XXH3-64 of the key | hash of the version, 0 for a deletion | modified i64 | sub-revision u64
//! ```
//!
//! All numbers are little-endian.

use twox_hash::XxHash3_64 as Xxh3;

use crate::table::version::Version;

/// The hash of `version` of `key`; 0 for a deletion.
pub(crate) fn version(key: &[u8], version: &Version<'_>) -> u64 {
    if !version.is_live() {
        return 0;
    }
    let numbers = [version.created, version.modified, version.version, version.lease];
    let [created, modified, count, lease] = numbers.map(i64::cast_unsigned);
    let parts =
        [Xxh3::oneshot(key), Xxh3::oneshot(&version.value), created, modified, count, lease];
    Xxh3::oneshot(parts.map(u64::to_le_bytes).as_flattened())
}

/// The hash of the change that made `version` of `key`, also of a deletion.
pub(crate) fn change(key: &[u8], version: &Version<'_>) -> u64 {
    change_of(key, self::version(key, version), version.modified, version.sub_revision)
}

/// As [`change`], for a version whose `hash` is known.
pub(crate) fn change_of(key: &[u8], hash: u64, modified: i64, sub_revision: u32) -> u64 {
    let parts = [Xxh3::oneshot(key), hash, modified.cast_unsigned(), sub_revision.into()];
    Xxh3::oneshot(parts.map(u64::to_le_bytes).as_flattened())
}

/// The hash of a lease.
pub(crate) fn lease(id: i64, ttl: i64) -> u64 {
    Xxh3::oneshot(&[&b"lease"[..], &id.to_le_bytes(), &ttl.to_le_bytes()].concat())
}

/// The hash of a lease's recorded end, or of the lease clock. So a store without checkpoints keeps its digest.
pub(crate) fn checkpoint(id: i64, millis: u64) -> u64 {
    if millis == 0 {
        return 0;
    }
    Xxh3::oneshot(&[&b"end"[..], &id.to_le_bytes(), &millis.to_le_bytes()].concat())
}

/// The hash of an alarm.
pub(crate) fn alarm(member: u64, kind: i32) -> u64 {
    Xxh3::oneshot(&[&b"alarm"[..], &member.to_le_bytes(), &kind.to_le_bytes()].concat())
}

#[cfg(test)]
mod tests {

    use super::*;

    /// Computed with another implementation of XXH3 (`xxhash` for Python, over the bytes described above).
    #[test]
    fn the_hash_of_a_version_never_changes() {
        let of = |value: &'static str| Version {
            value: value.as_bytes().into(),
            created: 2,
            modified: 5,
            version: 3,
            lease: 0,
            key: 0,
            sub_revision: 0,
        };
        assert_eq!(version(b"greeting", &of("hello")), 0xa473_25e3_40dd_c620);
        assert_eq!(version(b"greeting", &of("")), 0xf9a0_9e67_a6bb_c695);
        // XXH3 has other algorithms above 128 and 240 bytes, and blocks of 1 KiB.
        let long: Vec<u8> = (0..5000).map(|at| (at % 251) as u8).collect();
        let hashes = [200, 1024, 5000]
            .map(|len| version(b"greeting", &Version { value: long[..len].into(), ..of("") }));
        assert_eq!(hashes, [0x7934_3321_7f4f_a332, 0x9e38_ebcf_2a3b_6ce5, 0xd2e8_0f68_90e7_e8a3]);
    }
}
