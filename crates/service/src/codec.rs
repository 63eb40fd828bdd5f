//! The bytes of commands, snapshots and answers, and the checks that values come back from them unchanged.
//!
//! ```text
//! header:             format: 1 byte | version needed: u32 LE | writer's version: u32 LE
//! command, snapshot:  header of format 1 | MessagePack
//! migration:          header of format 2, whose needed version is that of the migration
//! migrated snapshot:  header of format 2 | version of the last migration: u32 LE | MessagePack
//! answer:             MessagePack
//! ```

use std::io::{self, BufReader, BufWriter, Read, Seek, Write};

use oarlock_raftnode::Bytes;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use crate::Service;

mod digest;
use digest::{Detail, digest};

mod dropped;
pub(crate) use dropped::Findings;

mod outline;
use outline::Outline;

const PLAIN: u8 = 1;
/// Written from the library level `SERVICE_MIGRATIONS` on.
const MIGRATED: u8 = 2;

/// The most arrays and maps within each other. Decoding recurses, and this depth fits the 2 MiB of a thread's stack,
/// also in a debug build.
const MAX_DEPTH: usize = 127;
/// The limit for new commands, so that a state has 31 levels around the deepest one.
const MAX_COMMAND_DEPTH: usize = 96;

/// Why a value cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CodecError {
    #[error("it cannot be encoded: {0}")]
    Encode(#[from] rmp_serde::encode::Error),
    #[error("it is nested more than {limit} levels deep")]
    TooDeep { limit: usize },
    #[error("it is too long")]
    TooLong,
    #[error(
        "{} comes back from serde as another value; look for `Some(None)`, `Some(())`, an untagged enum with an \
         earlier variant that accepts it, or a hash map or set that is written as one text",
        subject(.0)
    )]
    Changed(String),
    #[error("{} loses a part when it is decoded", subject(.0))]
    Shortened(String),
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

fn subject(path: &str) -> String {
    if path.is_empty() { "it".to_owned() } else { format!("the field `{path}`") }
}

/// What an entry of the log asks for.
pub(crate) enum Logged<'a, C> {
    Command(Stored<'a, C>),
    Migration(u32),
}

/// A decoded command or state.
pub(crate) struct Stored<'a, T> {
    pub(crate) value: T,
    pub(crate) needed: u32,
    pub(crate) writer: u32,
    body: &'a [u8],
}

impl<T: Serialize + DeserializeOwned> Stored<'_, T> {
    /// Looks for stored fields that `T` does not read, apart from the `removed` ones.
    pub(crate) fn unread_fields(&self, removed: &[&str]) -> Result<Findings, CodecError> {
        let hash = |value: &T| digest(value, Detail::Types, usize::MAX, None);
        let (expected, again) = (hash(&self.value)?, encode(Vec::new(), &self.value)?);
        let is_same = |bytes: &[u8]| decode(bytes).and_then(|it| hash(&it)).ok() == Some(expected);
        Ok(dropped::find(self.body, &again, removed, &is_same))
    }
}

/// A command as an entry's data, and the version that it needs. Fails unless the same command comes back, since an
/// unreadable entry would end every member, and a changed one is not what the caller has asked for (V3).
pub(crate) fn encode_command<S: Service>(command: &S::Command) -> Result<(Bytes, u32), CodecError> {
    let needed = S::version(command);
    let header = header::<S>(PLAIN, needed);
    check_header::<S>(&header)?;
    Ok((encode_checked(header, command, MAX_COMMAND_DEPTH, usize::MAX)?.into(), needed))
}

pub(crate) fn encode_migration<S: Service>(version: u32) -> Bytes {
    header::<S>(MIGRATED, version).into()
}

pub(crate) fn decode_entry<S: Service>(bytes: &[u8]) -> Result<Logged<'_, S::Command>, CodecError> {
    match check_header::<S>(bytes)? {
        (MIGRATED, Stored { needed, body: [], .. }) => Ok(Logged::Migration(needed)),
        (MIGRATED, _) => Err(CodecError::Format),
        (_, header) => decode_versioned::<S, _>(&header).map(Logged::Command),
    }
}

/// A state, and the version of its last migration.
pub(crate) fn decode_state<S: Service>(bytes: &[u8]) -> Result<(Stored<'_, S>, u32), CodecError> {
    let (format, mut header) = check_header::<S>(bytes)?;
    let migrated = if format == MIGRATED { take_number(&mut header.body)? } else { 0 };
    Ok((decode_versioned::<S, _>(&header)?, migrated))
}

/// Fails for a state that no snapshot can hold. Call it before anything else recurses into the state.
pub(crate) fn check_depth(state: &impl Serialize) -> Result<(), CodecError> {
    digest(state, Detail::None, MAX_DEPTH, None).map(drop)
}

/// The hash by which members compare their states.
pub(crate) fn fingerprint(state: &impl Serialize) -> Result<u64, CodecError> {
    digest(state, Detail::Content, MAX_DEPTH, None)
}

/// Writes a snapshot to `spool`, and decodes it from there (V4), so that the state and its decoded copy are never in
/// memory together. `needed` is the oldest version that may read it.
///
/// The inner error says what is wrong with the state. After [`CodecError::Changed`] alone, the snapshot can be read.
pub(crate) fn write_state<S: Service>(
    state: S,
    (needed, migrated): (u32, u32),
    spool: &mut (impl Read + Write + Seek),
) -> io::Result<Result<(), CodecError>> {
    let mut outline = Outline::new();
    let before = match digest(&state, Detail::Types, MAX_DEPTH, Some(&mut outline)) {
        Ok(before) => before,
        Err(error) => return Ok(Err(error)),
    };
    let mut header = header::<S>(if migrated == 0 { PLAIN } else { MIGRATED }, needed);
    header.extend(migrated.to_le_bytes().into_iter().filter(|_| migrated > 0));
    spool.write_all(&header)?;
    // The digest has met any error of the state itself, so this one is the disk's.
    let failed = |error: CodecError| io::Error::other(format!("in a temporary file, {error}"));
    encode(BufWriter::new(&mut *spool), &state).map_err(failed)?.flush()?;
    drop(state);
    let start = header.len() as u64;
    let len = spool.stream_position()? - start;
    spool.seek(io::SeekFrom::Start(start))?;
    let mut reader =
        rmp_serde::Deserializer::new(BufReader::new(&mut *spool)).with_human_readable();
    Ok(S::deserialize(&mut reader).map_err(CodecError::from).and_then(|again| {
        outline.begin_second();
        if digest(&again, Detail::Types, MAX_DEPTH, Some(&mut outline))? == before {
            return Ok(());
        }
        let is_readable = encode(Length(0), &again)?.0 as u64 >= len; // as `decode_versioned` judges it
        let path = outline.difference();
        Err(if is_readable { CodecError::Changed(path) } else { CodecError::Shortened(path) })
    }))
}

/// Fails unless the same answer comes back from at most `max_len` bytes.
pub(crate) fn encode_answer<T: Serialize + DeserializeOwned>(
    answer: &T,
    max_len: usize,
) -> Result<Vec<u8>, CodecError> {
    encode_checked(Vec::new(), answer, MAX_DEPTH, max_len)
}

pub(crate) fn decode_answer<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    decode(bytes)
}

/// Appends `value` to `bytes`, if what serde sees of it is the same after decoding.
fn encode_checked<T: Serialize + DeserializeOwned>(
    bytes: Vec<u8>,
    value: &T,
    max_depth: usize,
    max_len: usize,
) -> Result<Vec<u8>, CodecError> {
    let (start, before) = (bytes.len(), digest(value, Detail::Types, max_depth, None)?);
    let bytes = encode(bytes, value)?;
    if bytes.len() > max_len {
        return Err(CodecError::TooLong);
    }
    let again: T = decode_shallow(&bytes[start..])?;
    if digest(&again, Detail::Types, max_depth, None)? == before {
        return Ok(bytes);
    }
    let mut outline = Outline::new();
    digest(value, Detail::Types, max_depth, Some(&mut outline))?;
    outline.begin_second();
    digest(&again, Detail::Types, max_depth, Some(&mut outline))?;
    Err(CodecError::Changed(outline.difference()))
}

/// Values of other versions may have fields that this one does not need. One of the same version that has such a field
/// comes from a changed program, whose members would have another state (V2). The field shows in a shorter encoding,
/// whatever the order of hash maps, and also in tagged and flattened types, where serde reports no unknown field.
fn decode_versioned<'a, S: Service, T: Serialize + DeserializeOwned>(
    header: &Stored<'a, ()>,
) -> Result<Stored<'a, T>, CodecError> {
    let Stored { needed, writer, body, .. } = *header;
    let value = decode(body)?;
    if writer == S::VERSION && encode(Length(0), &value)?.0 < body.len() {
        return Err(CodecError::Skipped);
    }
    Ok(Stored { value, needed, writer, body })
}

/// Counts what is written.
struct Length(usize);

impl Write for Length {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn header<S: Service>(format: u8, needed: u32) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(256); // most commands then need one allocation
    bytes.push(format);
    bytes.extend([needed, S::VERSION].map(u32::to_le_bytes).as_flattened());
    bytes
}

/// Returns the format and the header. The check precedes decoding, because serde skips unknown fields (V2).
fn check_header<S: Service>(bytes: &[u8]) -> Result<(u8, Stored<'_, ()>), CodecError> {
    let Some((format @ &(PLAIN | MIGRATED), mut body)) = bytes.split_first() else {
        return Err(CodecError::Format);
    };
    let (needed, writer) = (take_number(&mut body)?, take_number(&mut body)?);
    if needed > S::VERSION {
        return Err(CodecError::Version { needed, own: S::VERSION });
    }
    Ok((*format, Stored { value: (), needed, writer, body }))
}

fn take_number(bytes: &mut &[u8]) -> Result<u32, CodecError> {
    let (number, rest) = bytes.split_first_chunk().ok_or(CodecError::Format)?;
    *bytes = rest;
    Ok(u32::from_le_bytes(*number))
}

/// Uses the human-readable forms of types such as `IpAddr`: serde expects those within `flatten` and tagged enums.
fn encode<W: Write>(mut bytes: W, value: &impl Serialize) -> Result<W, CodecError> {
    let to = rmp_serde::Serializer::new(&mut bytes);
    value.serialize(&mut to.with_struct_map().with_human_readable())?;
    Ok(bytes)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    // rmp-serde counts the depth of enums only when it skips them. Each level takes a byte.
    if bytes.len() > MAX_DEPTH {
        let mut skipping = rmp_serde::Deserializer::from_read_ref(bytes);
        skipping.set_max_depth(MAX_DEPTH + 1);
        IgnoredAny::deserialize(&mut skipping)?;
    }
    decode_shallow(bytes)
}

/// Decodes bytes whose depth is known to be within the limit.
fn decode_shallow<T: DeserializeOwned>(mut bytes: &[u8]) -> Result<T, CodecError> {
    let value =
        T::deserialize(&mut rmp_serde::Deserializer::new(&mut bytes).with_human_readable())?;
    if bytes.is_empty() { Ok(value) } else { Err(CodecError::Trailing(bytes.len())) }
}

#[cfg(test)]
mod data_model;
#[cfg(test)]
mod tests;
