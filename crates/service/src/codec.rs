//! The bytes of commands, snapshots and answers.
//!
//! ```text
//! command, snapshot:  format (1): 1 byte | version needed: u32 LE | writer's version: u32 LE | MessagePack
//! answer:             MessagePack
//! ```

use std::io;

use oarlock_raftnode::Bytes;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use crate::Service;

const FORMAT: u8 = 1;

/// Decoding recurses. This depth, which is serde_json's, fits the 2 MiB of a thread's stack, also in a debug build.
const MAX_DEPTH: usize = 128;

/// Why a value cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CodecError {
    #[error("it cannot be encoded: {0}")]
    Encode(#[from] rmp_serde::encode::Error),
    #[error("it was not written by oarlock-service, or by a newer release of it")]
    Format,
    #[error("it needs version {needed} of the service, and this program is version {own}")]
    Version { needed: u32, own: u32 },
    #[error("it does not decode: {0}")]
    Decode(#[from] rmp_serde::decode::Error),
    #[error("{0} bytes are left after decoding it")]
    Trailing(usize),
    #[error("decoding skips a part of it, such as a field")]
    Skipped,
}

/// A command as an entry's data, and the version that it needs. Fails unless this program can read it again, since an
/// unreadable entry would end every member (V3).
pub(crate) fn encode_command<S: Service>(command: &S::Command) -> Result<(Bytes, u32), CodecError> {
    let needed = S::version(command);
    let bytes = encode(header::<S>(needed), command)?;
    decode_command::<S>(&bytes)?;
    Ok((bytes.into(), needed))
}

pub(crate) fn decode_command<S: Service>(bytes: &[u8]) -> Result<S::Command, CodecError> {
    decode_versioned::<S, _>(bytes)
}

/// `needed` is the version that all members have.
pub(crate) fn encode_state<S: Service>(state: &S, needed: u32) -> Result<Vec<u8>, CodecError> {
    encode(header::<S>(needed), state)
}

pub(crate) fn decode_state<S: Service>(bytes: &[u8]) -> Result<S, CodecError> {
    decode_versioned::<S, _>(bytes)
}

pub(crate) fn encode_answer(answer: &impl Serialize) -> Result<Vec<u8>, CodecError> {
    encode(Vec::new(), answer)
}

pub(crate) fn decode_answer<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    decode(bytes)
}

/// Values of other versions may have fields that this one does not need. One of the same version that has such a field
/// comes from a changed program, whose members would have another state (V2). The field shows in a shorter encoding,
/// whatever the order of hash maps, and also in tagged and flattened types, where serde reports no unknown field.
fn decode_versioned<S: Service, T: Serialize + DeserializeOwned>(
    bytes: &[u8],
) -> Result<T, CodecError> {
    let (writer, body) = check_header::<S>(bytes)?;
    let value = decode(body)?;
    if writer == S::VERSION && encode(Length(0), &value)?.0 < body.len() {
        return Err(CodecError::Skipped);
    }
    Ok(value)
}

/// Counts what is written.
struct Length(usize);

impl io::Write for Length {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn header<S: Service>(needed: u32) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(256); // most commands then need one allocation
    bytes.push(FORMAT);
    bytes.extend([needed, S::VERSION].map(u32::to_le_bytes).as_flattened());
    bytes
}

/// Returns the writer's version, and the rest. The check precedes decoding, because serde skips unknown fields (V2).
fn check_header<S: Service>(bytes: &[u8]) -> Result<(u32, &[u8]), CodecError> {
    let rest = bytes.strip_prefix(&[FORMAT]).ok_or(CodecError::Format)?;
    let (needed, rest) = rest.split_first_chunk().ok_or(CodecError::Format)?;
    let (writer, rest) = rest.split_first_chunk().ok_or(CodecError::Format)?;
    let needed = u32::from_le_bytes(*needed);
    if needed > S::VERSION {
        return Err(CodecError::Version { needed, own: S::VERSION });
    }
    Ok((u32::from_le_bytes(*writer), rest))
}

/// Uses the human-readable forms of types such as `IpAddr`: serde expects those within `flatten` and tagged enums.
fn encode<W: io::Write>(mut bytes: W, value: &impl Serialize) -> Result<W, CodecError> {
    let to = rmp_serde::Serializer::new(&mut bytes);
    value.serialize(&mut to.with_struct_map().with_human_readable())?;
    Ok(bytes)
}

fn decode<T: DeserializeOwned>(mut bytes: &[u8]) -> Result<T, CodecError> {
    // rmp-serde counts the depth of enums only when it skips them. Each level takes a byte.
    if bytes.len() >= MAX_DEPTH {
        let mut skipping = rmp_serde::Deserializer::from_read_ref(bytes);
        skipping.set_max_depth(MAX_DEPTH);
        IgnoredAny::deserialize(&mut skipping)?;
    }
    let value =
        T::deserialize(&mut rmp_serde::Deserializer::new(&mut bytes).with_human_readable())?;
    if bytes.is_empty() { Ok(value) } else { Err(CodecError::Trailing(bytes.len())) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::marker::PhantomData;
    use std::net::IpAddr;

    use super::*;

    /// A service of version `V` with the commands `C`, which all need version `NEEDED`.
    #[derive(Serialize, Deserialize)]
    struct Program<C, const V: u32, const NEEDED: u32>(PhantomData<fn() -> C>);

    impl<C, const V: u32, const NEEDED: u32> Clone for Program<C, V, NEEDED> {
        fn clone(&self) -> Self {
            Self::default()
        }
    }

    impl<C, const V: u32, const NEEDED: u32> Default for Program<C, V, NEEDED> {
        fn default() -> Self {
            Self(PhantomData)
        }
    }

    impl<C, const V: u32, const NEEDED: u32> Service for Program<C, V, NEEDED>
    where
        C: Serialize + DeserializeOwned + 'static,
    {
        type Command = C;
        type Output = ();
        const VERSION: u32 = V;
        fn apply(&mut self, _: C) {}
        fn version(_: &C) -> u32 {
            NEEDED
        }
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Old {
        Set { key: u8 },
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum New {
        Clear,
        Set {
            #[serde(default)]
            ttl: u8,
            key: u8,
        },
    }

    fn entry<S: Service>(command: &S::Command) -> Bytes {
        encode_command::<S>(command).expect("it decodes again").0
    }

    #[test]
    fn a_command_keeps_its_bytes() {
        let bytes = entry::<Program<Old, 3, 2>>(&Old::Set { key: 7 });
        assert_eq!(&bytes[..], b"\x01\x02\0\0\0\x03\0\0\0\x81\xa3Set\x81\xa3key\x07");
    }

    #[test]
    fn versions_read_each_others_commands_with_added_fields_and_variants() {
        let old = entry::<Program<Old, 0, 0>>(&Old::Set { key: 7 });
        let read = decode_command::<Program<New, 1, 1>>(&old).expect("an older command");
        assert_eq!(read, New::Set { ttl: 0, key: 7 });
        let new = entry::<Program<New, 1, 0>>(&read);
        let read = decode_command::<Program<Old, 0, 0>>(&new).expect("it needs only version 0");
        assert_eq!(read, Old::Set { key: 7 });
    }

    /// V2.
    #[test]
    fn a_newer_command_is_refused_although_serde_could_decode_it() {
        let new = entry::<Program<New, 1, 1>>(&New::Set { ttl: 5, key: 7 });
        let read = decode_command::<Program<Old, 0, 0>>(&new);
        assert!(matches!(read, Err(CodecError::Version { needed: 1, own: 0 })), "V2: {read:?}");
    }

    /// V2.
    #[test]
    fn a_field_that_was_added_without_a_new_version_is_not_skipped() {
        let new = entry::<Program<New, 0, 0>>(&New::Set { ttl: 5, key: 7 });
        let read = decode_command::<Program<Old, 0, 0>>(&new);
        assert!(matches!(read, Err(CodecError::Skipped)), "V2: {read:?}");

        #[derive(Debug, Serialize, Deserialize)]
        #[serde(tag = "kind")]
        enum Tagged {
            Set { key: u8 },
        }
        #[derive(Serialize, Deserialize)]
        #[serde(tag = "kind")]
        enum NewTagged {
            Set { key: u8, ttl: u8 },
        }
        let new = entry::<Program<NewTagged, 0, 0>>(&NewTagged::Set { key: 7, ttl: 5 });
        let read = decode_command::<Program<Tagged, 0, 0>>(&new);
        assert!(matches!(read, Err(CodecError::Skipped)), "V2: {read:?}");
    }

    #[test]
    fn what_json_cannot_hold_comes_back() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        #[serde(tag = "kind")]
        enum Tagged {
            Host { address: IpAddr },
        }
        let host = Tagged::Host { address: [10, 0, 0, 1].into() };
        let value = (BTreeMap::from([((1_u8, -1_i64), f64::INFINITY)]), u128::MAX, host);
        let bytes = encode_answer(&value).expect("it encodes");
        assert_eq!(decode_answer(&bytes).ok(), Some(value));
    }

    #[test]
    fn bytes_that_are_cut_extended_or_nested_too_deeply_are_refused() {
        type S = Program<Old, 0, 0>;
        let bytes = entry::<S>(&Old::Set { key: 7 });
        for len in 0..bytes.len() {
            decode_command::<S>(&bytes[..len]).expect_err("it is cut off");
        }
        let longer = decode_command::<S>(&[&bytes[..], b"\0"].concat());
        assert!(matches!(longer, Err(CodecError::Trailing(1))), "{longer:?}");

        #[derive(Debug, Deserialize)]
        struct Tree(#[expect(dead_code)] Vec<Self>);
        let nested = |depth| decode_answer::<Tree>(&[vec![0x91; depth], vec![0x90]].concat());
        nested(MAX_DEPTH - 2).expect("it is within the limit");
        nested(100_000).expect_err("it would overflow the stack");

        #[derive(Debug, Deserialize)]
        enum Expression {
            N(#[expect(dead_code)] Box<Self>),
            L,
        }
        let nested = |depth| {
            decode_answer::<Expression>(&[&b"\x81\xa1N".repeat(depth)[..], b"\xa1L"].concat())
        };
        nested(MAX_DEPTH - 2).expect("it is within the limit");
        nested(100_000).expect_err("V3: it would overflow the stack");
    }
}
