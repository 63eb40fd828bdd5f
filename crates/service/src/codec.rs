//! The bytes of commands, snapshots and answers, and the checks that values come back from them unchanged.
//!
//! ```text
//! header:             format: 1 byte | version needed: u32 LE | writer's version: u32 LE
//! command, snapshot:  header of format 1 | MessagePack
//! migration:          header of format 2, whose needed version is that of the migration
//! migrated snapshot:  header of format 2 | version of the last migration: u32 LE | MessagePack
//! answer:             MessagePack
//! ```
//!
//! A snapshot with a [nested option](nested) has format 3 in place of 1, and 4 in place of 2.
//!
//! MessagePack is written with field names. JSON has only strings as keys, and loses infinite floats. bincode and
//! postcard cannot read old data after a field is added.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::ops::Deref;

use oarlock_raftnode::Bytes;
use oarlock_raftnode::service::Hashes;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use crate::Service;

mod digest;
use digest::{Detail, both_digests, digest};

mod dropped;
pub(crate) use dropped::Findings;
use dropped::Scope;

mod kinds;

mod nested;
use nested::Marking;

mod outline;
pub(crate) use outline::Outline;

mod spelling;

pub(crate) mod steady;

const PLAIN: u8 = 1;
/// A state in which a migration has run.
const MIGRATED: u8 = 2;
/// Added to either for a state with a value such as `Some(None)`.
const NESTED: u8 = 2;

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
        "{} comes back from serde as another value; look for an untagged enum with an earlier variant that accepts \
         it, a hash map or set that is written as one text, or in a command for `Some(None)` and `Some(())`",
        subject(.0)
    )]
    Changed(String),
    #[error(
        "{} may come back from serde as another value; look for a hash map or set that is written as one text",
        subject(.0)
    )]
    MayChange(String),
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
    #[error("decoding skips {}", .0.as_ref().map_or("a part of it, such as a field".into(), |path| subject(path)))]
    Skipped(Option<String>),
    #[error("its clone has changed, or is incomplete")]
    Unfaithful,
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
    /// Whether the body tells `Some(None)` from `None`.
    pub(crate) is_nested: bool,
    body: &'a [u8],
}

/// What a new version makes of a stored command or state (V8).
#[derive(Default)]
pub(crate) struct Upgrade {
    pub(crate) findings: Findings,
    /// Whether the stored bytes have decoded to two different values.
    pub(crate) is_unsteady: bool,
    /// For each value that is now written as another kind of value, the outermost fields and variants around it.
    pub(crate) changed_kinds: BTreeSet<Vec<String>>,
}

impl<T: Serialize + DeserializeOwned> Stored<'_, T> {
    /// Looks for stored values that `T` does not keep, apart from those of the `removed` fields, and for those that it
    /// writes in another form.
    pub(crate) fn upgrade(&self, removed: &[&str]) -> Result<Upgrade, CodecError> {
        let again = self.encode(&self.value)?;
        if again == self.body {
            return Ok(Upgrade::default());
        }
        let mut findings = self.compare(&again, removed, Scope::Upgrade)?;

        // This comes after the trials, since a clock that counts seconds may advance during them.
        let is_unsteady = self.hash_of(self.body) != Some(typed_hash(&self.value)?);
        // Trials show nothing if the same bytes decode to two values, but a lost name still does (V8).
        if is_unsteady && findings.dropped.is_none() {
            findings.dropped = self.compare(&again, removed, Scope::Names)?.dropped;
        }
        Ok(Upgrade { findings, is_unsteady, changed_kinds: self.changed_kinds(&again)? })
    }

    /// Leaves out the keys of maps and the texts that are no tags, which another value of the type need not have.
    fn changed_kinds(&self, again: &[u8]) -> Result<BTreeSet<Vec<String>>, CodecError> {
        let changed = kinds::changed(self.body, again).unwrap_or_default();
        if changed.is_empty() {
            return Ok(BTreeSet::new());
        }

        let outline = outline_of(&self.value)?;
        let names = |keys: kinds::Keys<'_>| {
            let texts =
                keys.into_iter().filter_map(|key| str::from_utf8(dropped::name_of(key)).ok());
            texts.filter(|text| outline.has_name(text)).map(str::to_owned).collect()
        };
        Ok(changed.into_iter().map(names).collect())
    }

    /// Whether it is `other`, and nothing else is stored.
    pub(crate) fn holds_only(&self, other: &T) -> bool {
        let findings = || self.compare(&self.encode(&self.value)?, &[], Scope::Fields);
        typed_hash(&self.value).ok() == typed_hash(other).ok()
            && findings().is_ok_and(|findings| findings.dropped.is_none())
    }

    fn encode(&self, value: &T) -> Result<Vec<u8>, CodecError> {
        self.write(Vec::with_capacity(self.body.len()), value)
    }

    fn write<W: Write>(&self, bytes: W, value: &T) -> Result<W, CodecError> {
        if self.is_nested {
            encode(bytes, &Marking::new(value, &Cell::default()))
        } else {
            encode(bytes, value)
        }
    }

    fn compare(
        &self,
        again: &[u8],
        removed: &[&str],
        scope: Scope,
    ) -> Result<Findings, CodecError> {
        let expected = typed_hash(&self.value)?;
        Ok(dropped::find(self.body, again, removed, scope, expected, &|bytes| self.hash_of(bytes)))
    }

    /// The hash of the value that other `bytes` decode to.
    fn hash_of(&self, bytes: &[u8]) -> Option<u64> {
        let value: T = decode_body(bytes, self.is_nested).ok()?;
        typed_hash(&value).ok()
    }

    /// Data of this program's own version that it does not read whole comes from a changed program, whose members
    /// would have another state (V2).
    fn check_whole(&self) -> Result<(), CodecError> {
        if self.write(Expected(self.body), &self.value).is_ok_and(|rest| rest.0.is_empty()) {
            return Ok(());
        }

        let again = self.encode(&self.value)?;
        if dropped::has_same_content(self.body, &again) {
            return Ok(());
        }

        // Values are counted, and not bytes, since a shorter text may spell the same value.
        let has_all_values = dropped::count_values(&again) >= dropped::count_values(self.body);
        match self.compare(&again, &[], Scope::Fields)?.dropped {
            None if has_all_values => Ok(()),
            field => Err(CodecError::Skipped(field)),
        }
    }
}

fn typed_hash(value: &impl Serialize) -> Result<u64, CodecError> {
    digest(value, Detail::Types, usize::MAX, None)
}

/// The names of the fields and variants in `value`.
pub(crate) fn outline_of(value: &impl Serialize) -> Result<Outline, CodecError> {
    let mut outline = Outline::new();
    digest(value, Detail::Types, MAX_DEPTH, Some(&mut outline))?;
    Ok(outline)
}

/// A writer that accepts only these bytes.
struct Expected<'a>(&'a [u8]);

impl Write for Expected<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 = self.0.strip_prefix(bytes).ok_or(io::ErrorKind::InvalidData)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A command as an entry's data, and the version that it needs. Fails unless the same command comes back, since an
/// unreadable entry would end every member, and a changed one is not what the caller has asked for (V3).
#[cfg(any(test, feature = "testing"))]
pub(crate) fn encode_command<S: Service>(command: &S::Command) -> Result<(Bytes, u32), CodecError> {
    encode_command_from::<S>(command, 0)
}

/// The same for a command that needs at least the version `lowest`.
pub(crate) fn encode_command_from<S: Service>(
    command: &S::Command,
    lowest: u32,
) -> Result<(Bytes, u32), CodecError> {
    let needed = S::version(command).max(lowest).max(S::REMOVED_MIGRATION); // no state skips a migration (V12)
    let header = header::<S>(PLAIN, needed);
    check_header::<S>(&header)?;
    Ok((encode_checked(header, command, MAX_COMMAND_DEPTH, usize::MAX)?.into(), needed))
}

pub(crate) fn encode_migration<S: Service>(version: u32) -> Bytes {
    header::<S>(MIGRATED, version).into()
}

pub(crate) fn decode_entry<S: Service>(bytes: &[u8]) -> Result<Logged<'_, S::Command>, CodecError> {
    match check_header::<S>(bytes)? {
        (_, Stored { is_nested: true, .. }) => Err(CodecError::Format),
        (MIGRATED, Stored { needed, body: [], .. }) => Ok(Logged::Migration(needed)),
        (MIGRATED, _) => Err(CodecError::Format),
        (_, header) => decode_versioned::<S, _>(&header).map(Logged::Command),
    }
}

/// A state, and the version of its last migration.
pub(crate) fn decode_state<S: Service>(bytes: &[u8]) -> Result<(Stored<'_, S>, u32), CodecError> {
    let (header, migrated) = state_header::<S>(bytes)?;
    Ok((decode_versioned::<S, _>(&header)?, migrated))
}

/// The same without decoding the state.
pub(crate) fn state_header<S: Service>(bytes: &[u8]) -> Result<(Stored<'_, ()>, u32), CodecError> {
    let (format, mut header) = check_header::<S>(bytes)?;
    let migrated = if format == MIGRATED { take_number(&mut header.body)? } else { 0 };
    Ok((header, migrated))
}

/// What the header of a snapshot says.
#[derive(Clone, Copy, Default)]
pub(crate) struct Form {
    /// The oldest version that may read it.
    pub(crate) needed: u32,
    pub(crate) migrated: u32,
}

/// The state from which a copy was cloned.
#[derive(Clone, Copy)]
pub(crate) struct Original<'a> {
    /// Its [`sample`] at that time.
    pub(crate) sample: u64,
    /// Whether a command has been applied to it since.
    pub(crate) has_changed: &'a dyn Fn() -> bool,
}

/// A cheap hash of a state. Fails for a state that no snapshot can hold, so call it before anything else recurses into
/// the state.
pub(crate) fn sample(state: &impl Serialize) -> Result<u64, CodecError> {
    digest(state, Detail::Sample, MAX_DEPTH, None)
}

/// The hashes by which members compare their states.
pub(crate) fn hashes(state: &impl Serialize) -> Result<Hashes, CodecError> {
    both_digests(state, MAX_DEPTH)
}

/// The one that covers the order of lists.
#[cfg(any(test, feature = "testing"))]
pub(crate) fn fingerprint(state: &impl Serialize) -> Result<u64, CodecError> {
    Ok(hashes(state)?.ordered)
}

/// Writes a snapshot to `spool`, and decodes it from there (V4), so that the state and its decoded copy are never in
/// memory together. `state` is dropped as soon as it is encoded. If it is a clone, the snapshot is compared with its
/// `original`.
///
/// The inner error says what is wrong with the state. The snapshot can be read only after [`CodecError::Changed`] and
/// [`CodecError::MayChange`].
pub(crate) fn write_state<S: Service>(
    state: impl Deref<Target = S>,
    original: Option<Original<'_>>,
    Form { needed, migrated }: Form,
    spool: &mut (impl Read + Write + Seek),
) -> io::Result<Result<(), CodecError>> {
    let mut outline = Outline::new();
    let before = match digest(&*state, Detail::Types, MAX_DEPTH, Some(&mut outline)) {
        Ok(before) => before,
        Err(error) => return Ok(Err(error)),
    };

    let mut header = header::<S>(if migrated == 0 { PLAIN } else { MIGRATED }, needed);
    if migrated > 0 {
        header.extend(migrated.to_le_bytes());
    }
    spool.write_all(&header)?;

    let is_nested = Cell::new(false);
    // The digest has met any error of the state itself, so this one is the disk's.
    encode(BufWriter::new(&mut *spool), &Marking::new(&*state, &is_nested))
        .map_err(|error| io::Error::other(format!("in a temporary file, {error}")))?
        .flush()?;

    // A sample misses some changes, which this hash shows unless they came before its first pass.
    let is_overtaken = original.is_some_and(|original| (original.has_changed)());
    if is_overtaken && digest(&*state, Detail::Types, MAX_DEPTH, None).ok() != Some(before) {
        return Ok(Err(CodecError::Unfaithful));
    }
    drop(state);

    header[0] += if is_nested.get() { NESTED } else { 0 };
    spool.rewind()?;
    spool.write_all(&header)?;
    let again = read::<S>(&mut BufReader::new(&mut *spool), is_nested.get());

    // The decoded state is compared, since a shared value may have changed and changed back during the encoding.
    let is_unlike_original = match (&again, original) {
        (Ok(again), Some(original)) => sample(again).ok() != Some(original.sample),
        _ => false,
    };
    outline.begin_second();
    match again.and_then(|again| digest(&again, Detail::Types, MAX_DEPTH, Some(&mut outline))) {
        Ok(after) if after != before => {}
        Ok(_) if is_unlike_original => return Ok(Err(CodecError::Unfaithful)),
        same => return Ok(same.map(drop)),
    }

    // Only a load shows whether a start would accept it (V2).
    let mut bytes = Vec::new();
    let path = outline.difference();
    spool.rewind()?;
    spool.read_to_end(&mut bytes)?;
    if decode_state::<S>(&bytes).is_err() {
        return Ok(Err(CodecError::Shortened(path)));
    }

    // Unless a command has come in between, only serde can have made the difference.
    if is_unlike_original && is_overtaken {
        return Ok(Err(CodecError::Unfaithful));
    }

    let loaded = || {
        steady::load::<S>(&bytes[header.len()..], is_nested.get())
            .and_then(|again| typed_hash(&again))
            .ok()
    };
    let after = loaded();
    if after == Some(before) {
        return Ok(Ok(())); // `after_load` rebuilds the value
    }
    let is_steady = steady::holds(bytes.len(), || loaded() == after);
    Ok(Err(if is_steady { CodecError::Changed(path) } else { CodecError::MayChange(path) }))
}

/// Fails unless the same answer comes back from at most `max_len` bytes.
pub(crate) fn encode_answer<T: Serialize + DeserializeOwned>(
    answer: &T,
    max_len: usize,
) -> Result<Vec<u8>, CodecError> {
    encode_checked(Vec::new(), answer, MAX_DEPTH, max_len)
}

pub(crate) fn decode_answer<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    decode_body(bytes, false)
}

/// Appends `value` to `bytes`, if what serde sees of it is the same after decoding.
fn encode_checked<T: Serialize + DeserializeOwned>(
    bytes: Vec<u8>,
    value: &T,
    max_depth: usize,
    max_len: usize,
) -> Result<Vec<u8>, CodecError> {
    let start = bytes.len();
    let before = digest(value, Detail::Types, max_depth, None)?;
    let bytes = encode(bytes, value)?;
    if bytes.len() > max_len {
        return Err(CodecError::TooLong);
    }

    let again: T = decode_shallow(&bytes[start..], false)?;
    if digest(&again, Detail::Types, max_depth, None)? == before {
        // Members of 114788d4 end at a text that comes back shorter, so that spelling is stored.
        if encode(Expected(&bytes[start..]), &again).is_err() {
            let respelled = encode(bytes[..start].to_vec(), &again)?;
            return Ok(std::cmp::min_by_key(bytes, respelled, Vec::len));
        }
        return Ok(bytes);
    }

    let mut outline = outline_of(value)?;
    outline.begin_second();
    digest(&again, Detail::Types, max_depth, Some(&mut outline))?;
    Err(CodecError::Changed(outline.difference()))
}

/// Values of other versions may have fields that this one does not need.
fn decode_versioned<'a, S: Service, T: Serialize + DeserializeOwned>(
    header: &Stored<'a, ()>,
) -> Result<Stored<'a, T>, CodecError> {
    let Stored { needed, writer, is_nested, body, .. } = *header;
    let stored = Stored { value: decode_body(body, is_nested)?, needed, writer, is_nested, body };
    if writer == S::VERSION {
        stored.check_whole()?;
    }
    Ok(stored)
}

fn header<S: Service>(format: u8, needed: u32) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(256); // most commands then need one allocation
    bytes.push(format);
    bytes.extend([needed, S::VERSION].map(u32::to_le_bytes).as_flattened());
    bytes
}

/// Returns the format and the header. The check precedes decoding, because serde skips unknown fields (V2).
fn check_header<S: Service>(bytes: &[u8]) -> Result<(u8, Stored<'_, ()>), CodecError> {
    let (&format, mut body) = bytes.split_first().ok_or(CodecError::Format)?;
    let is_nested = format > MIGRATED;
    let format @ (PLAIN | MIGRATED) = (if is_nested { format - NESTED } else { format }) else {
        return Err(CodecError::Format);
    };

    let needed = take_number(&mut body)?;
    let writer = take_number(&mut body)?;
    if needed > S::VERSION {
        return Err(CodecError::Version { needed, own: S::VERSION });
    }
    Ok((format, Stored { value: (), needed, writer, is_nested, body }))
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

fn decode_body<T: DeserializeOwned>(bytes: &[u8], is_nested: bool) -> Result<T, CodecError> {
    // rmp-serde counts the depth of enums only when it skips them, and takes an extension for a level. Each level
    // takes a byte.
    if bytes.len() > MAX_DEPTH {
        let mut skipping = rmp_serde::Deserializer::from_read_ref(bytes);
        skipping.set_max_depth(MAX_DEPTH + 1 + usize::from(is_nested));
        IgnoredAny::deserialize(&mut skipping)?;
    }

    if !is_nested {
        let mut from = rmp_serde::Deserializer::from_read_ref(bytes).with_human_readable();
        let value = T::deserialize(&mut from)?;
        // This reader saves a buffer, but shows its end only by lacking a marker. The one below counts what is left.
        if let Err(rmp_serde::decode::Error::InvalidMarkerRead(_)) = u8::deserialize(&mut from) {
            return Ok(value);
        }
    }
    decode_shallow(bytes, is_nested)
}

/// Decodes bytes whose depth is known to be within the limit.
///
/// This reader lends no strings, like that of snapshots and of earlier releases. So every member can decode a value
/// that has passed a check with it.
fn decode_shallow<T: DeserializeOwned>(mut bytes: &[u8], is_nested: bool) -> Result<T, CodecError> {
    let value = read(&mut bytes, is_nested)?;
    if bytes.is_empty() { Ok(value) } else { Err(CodecError::Trailing(bytes.len())) }
}

fn read<T: DeserializeOwned>(bytes: &mut impl Read, is_nested: bool) -> Result<T, CodecError> {
    if is_nested {
        return Ok(nested::decode(bytes)?);
    }
    Ok(T::deserialize(&mut rmp_serde::Deserializer::new(bytes).with_human_readable())?)
}

#[cfg(test)]
mod attribute_tests;
#[cfg(test)]
mod data_model;
#[cfg(test)]
mod spelling_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod upgrade_tests;
