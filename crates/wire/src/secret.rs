//! The secret by which members recognise each other without certificates (M27).

use std::fmt;

use bytes::Bytes;
use prost::Message;
use raft::eraftpb::Entry;

use crate::levels::{LevelUpgrades, SECRET};

/// 16 random bytes that only the members of one cluster know. `Debug` does not show them, and `==` takes the same time
/// wherever they differ.
#[derive(Clone, Copy, Eq, Message)]
#[prost(skip_debug)]
pub struct Secret {
    #[prost(fixed64, tag = "1")]
    low: u64,
    #[prost(fixed64, tag = "2")]
    high: u64,
}

/// The field that follows the levels, and any history id, in their entry.
#[derive(Clone, Copy, PartialEq, Message)]
struct EntryField {
    #[prost(message, optional, tag = "4")]
    secret: Option<Secret>,
}

impl Secret {
    /// The secret with these two halves, which have to come from the system's randomness.
    #[must_use]
    pub const fn new(low: u64, high: u64) -> Self {
        Self { low, high }
    }

    /// Both halves, little-endian.
    #[must_use]
    pub const fn to_bytes(self) -> [u8; 16] {
        ((self.high as u128) << 64 | self.low as u128).to_le_bytes()
    }

    /// Adds the secret to the `data` of a level upgrade.
    #[must_use]
    pub fn appended_to(self, data: &[u8]) -> Bytes {
        [data, &EntryField { secret: Some(self) }.encode_to_vec()].concat().into()
    }

    /// The secret that an entry holds, if it does.
    #[must_use]
    pub fn in_entry(entry: &Entry) -> Option<Self> {
        if LevelUpgrades::of(entry)?.library < SECRET {
            return None;
        }
        EntryField::decode(entry.data.get(1..)?).ok()?.secret
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        // `black_box` keeps the compiler from comparing the halves one after the other.
        std::hint::black_box((self.low ^ other.low) | (self.high ^ other.high)) == 0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

#[cfg(test)]
mod tests {
    use oarlock_logstore::convert;
    use oarlock_membership::{History, Levels};
    use raft::eraftpb::EntryType;

    use super::*;
    use crate::{Hello, history};

    const KNOWN: Secret = Secret::new(0x0a0b, 0x0c0d);
    const ENCODED: &[u8] = b"\x12\x09\x0b\x0a\0\0\0\0\0\0\x11\x0d\x0c\0\0\0\0\0\0";

    #[test]
    fn the_secret_keeps_its_bytes_in_an_entry_and_in_a_hello() {
        let without = history::entry_data(Levels::new(8, 4), 5);
        let data = KNOWN.appended_to(&without);
        assert_eq!(data, [&without, &b"\x22"[..], ENCODED].concat());

        let entry = convert::entry(7, 2, EntryType::EntryNormal, data);
        assert_eq!(Secret::in_entry(&entry), Some(KNOWN));
        assert_eq!(history::begun_by(&entry), Some(History::new(5, 7)));

        let hello = Hello { secret: Some(KNOWN), ..Hello::default() };
        assert_eq!(hello.encode(), [&b"\xca\x01"[..], ENCODED].concat());
    }

    #[test]
    fn secrets_differ_by_either_half_and_are_not_shown() {
        assert_ne!(KNOWN, Secret::new(0x0a0b, 1));
        assert_ne!(KNOWN, Secret::new(1, 0x0c0d));

        let shown = format!("{:?}", Hello { secret: Some(KNOWN), ..Hello::default() });
        assert!(shown.contains("secret: Some(Secret(..))"), "M27: {shown}");
    }
}
