//! The bytes that the log stores, in the chosen [`Encoding`]. `docs/internals/formats/wal.md` describes them.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{DeserializeOwned, Error as _, IgnoredAny};
use serde::{Deserialize, Serialize};

use crate::fingerprint::fingerprint;
use crate::{Encoding, Error, Json};

/// Begins the metadata of a log that is not JSON. The name of the encoding and a zero byte follow.
const MAGIC: &[u8] = b"OAROPEN\x02";
/// The whole metadata while an import is under way. No version of this crate decodes it (R7).
pub(crate) const IMPORTING: &[u8] = b"OAROPEN import";

/// What the log needs to know of one version of openraft and one `RaftTypeConfig`.
pub(crate) trait Types: Send + Sync + 'static {
    type Request: Serialize + DeserializeOwned;
    type Entry: Serialize + DeserializeOwned + Send;
    type LogId: Serialize + DeserializeOwned + Clone + PartialEq + Send + Sync;
    type Vote: Serialize + DeserializeOwned + PartialEq + Send + Sync;

    fn log_id(entry: &Self::Entry) -> Self::LogId;
    fn index(id: &Self::LogId) -> u64;
    /// Whether `vote` is older than the leader that wrote `id`. openraft saves a vote before it takes that leader's
    /// entries or snapshot, so no crash leaves such a vote beside an applied entry.
    fn precedes(vote: &Self::Vote, id: &Self::LogId) -> bool;
    /// The entry that the leader of `vote` would make of `request`; `None` if that cannot be told without a vote.
    fn entry(request: Self::Request, vote: Option<Self::Vote>) -> Option<Self::Entry>;
}

/// The WAL's metadata. Its `HardState` is three numbers, which cannot hold openraft's vote for every type of node id.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct Metadata<T: Types> {
    pub(crate) vote: Option<T::Vote>,
    pub(crate) committed: Option<T::LogId>,
}

type Encode<V> = fn(&V) -> Result<Vec<u8>, Error>;
type Decode<V> = fn(&[u8]) -> Result<V, Error>;
type RoundTrip<V> = fn(&V, u64) -> Result<Encoded<V>, Error>;

/// The bytes of a value, and what they decode to.
pub(crate) struct Encoded<V> {
    pub(crate) bytes: Vec<u8>,
    pub(crate) copy: V,
    /// An error if the copy differs from the value.
    pub(crate) unchanged: Result<(), Error>,
}

/// An [`Encoding`] for the types of one log, so that `LogStore` needs no parameter for it.
pub(crate) struct Codec<T: Types> {
    name: &'static str,
    pub(crate) encode_entry: RoundTrip<T::Entry>,
    pub(crate) decode_entry: Decode<T::Entry>,
    pub(crate) encode_id: Encode<Option<T::LogId>>,
    pub(crate) decode_id: Decode<Option<T::LogId>>,
    pub(crate) encode_metadata: Encode<Metadata<T>>,
    pub(crate) decode_metadata: Decode<Metadata<T>>,
    /// Encodes a request as deep as openraft's own entry holds it.
    pub(crate) copy_request: RoundTrip<T::Request>,
}

impl<T: Types> Codec<T> {
    pub(crate) fn new<E: Encoding>() -> Self {
        Self {
            name: E::NAME,
            encode_entry: |entry, limit| round_trip::<E, _>(entry, limit),
            decode_entry: decode::<E, _>,
            encode_id: encode::<E, _>,
            decode_id: decode::<E, _>,
            encode_metadata: encode_metadata::<E, T>,
            decode_metadata: decode_metadata::<E, T>,
            copy_request: |request, limit| {
                let Encoded { bytes, copy: [[copy]], unchanged } =
                    round_trip::<E, [[T::Request; 1]; 1]>(&[[request]], limit)?;
                Ok(Encoded { bytes, copy, unchanged })
            },
        }
    }
}

/// Lets a type hold a [`Codec`] without a bound on `T`, which `LogStore<C>` would have to repeat.
pub(crate) trait HasCodec<T>: fmt::Debug + Send + Sync {
    fn get(&self) -> &Codec<T>
    where
        T: Types;
}

impl<T: Types> HasCodec<T> for Codec<T> {
    fn get(&self) -> &Self {
        self
    }
}

impl<T: Types> fmt::Debug for Codec<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

fn failed<E: Encoding>(error: impl Into<Box<dyn std::error::Error>>) -> Error {
    match error.into().downcast() {
        Ok(json) => Error::Codec(*json),
        Err(other) => Error::Encoding { name: E::NAME, reason: other.to_string() },
    }
}

fn encode<E: Encoding, V: Serialize + DeserializeOwned>(value: &V) -> Result<Vec<u8>, Error> {
    let encoded = round_trip::<E, V>(value, u64::MAX)?;
    encoded.unchanged.map(|()| encoded.bytes)
}

pub(crate) fn decode<E: Encoding, V: DeserializeOwned>(bytes: &[u8]) -> Result<V, Error> {
    E::decode(bytes).map_err(failed::<E>)
}

/// At most `limit` bytes that decode, if possible to the same value (R8).
pub(crate) fn round_trip<E: Encoding, V: Serialize + DeserializeOwned>(
    value: &impl Serialize,
    limit: u64,
) -> Result<Encoded<V>, Error> {
    let expected = fingerprint(value).map_err(failed::<E>)?;

    let plain = || verify::<E, V>(E::encode(value).map_err(failed::<E>)?, expected, limit);
    match E::encode_compact(value).map(|bytes| verify::<E, V>(bytes, expected, limit)) {
        Some(Ok(compact)) if compact.unchanged.is_ok() => Ok(compact),
        // If the serialization varies, `check_request` may have accepted a value that fits only in the compact form.
        Some(Ok(compact)) => Ok(plain().unwrap_or(compact)),
        _ => plain(),
    }
}

/// Checks that `bytes` are within `limit`, and decode. Notes whether the copy has the `expected` fingerprint.
fn verify<E: Encoding, V: Serialize + DeserializeOwned>(
    bytes: Vec<u8>,
    expected: u64,
    limit: u64,
) -> Result<Encoded<V>, Error> {
    const CHANGED: &str = "it comes back as another value, as Some(None) does, or its serialization is not \
                           deterministic, as with the bytes of a protobuf message that has a hash map";
    if bytes.len() as u64 > limit {
        return Err(oarlock_wal::Error::TooLarge { bytes: bytes.len() as u64, limit }.into());
    }

    let copy = decode::<E, V>(&bytes)?;
    let is_changed = fingerprint(&copy) != Ok(expected);
    let unchanged = if is_changed { Err(failed::<E>(CHANGED)) } else { Ok(()) };
    Ok(Encoded { bytes, copy, unchanged })
}

fn encode_metadata<E: Encoding, T: Types>(metadata: &Metadata<T>) -> Result<Vec<u8>, Error> {
    let body = encode::<E, _>(metadata)?;
    Ok(if E::NAME == Json::NAME { body } else { [MAGIC, E::NAME.as_bytes(), &[0], &body].concat() })
}

fn decode_metadata<E: Encoding, T: Types>(bytes: &[u8]) -> Result<Metadata<T>, Error> {
    let (name, body) = match bytes.strip_prefix(MAGIC) {
        Some(rest) => {
            let mut parts = rest.splitn(2, |byte| *byte == 0);
            (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
        }
        None if is_own_json(bytes) => (Json::NAME.as_bytes(), bytes),
        None => {
            let reason = "another program, or a later version, wrote this log";
            return Err(serde_json::Error::custom(reason).into());
        }
    };
    if name != E::NAME.as_bytes() {
        return Err(Error::WrongEncoding {
            stored: String::from_utf8_lossy(name).into(),
            given: E::NAME,
        });
    }
    decode::<E, _>(body)
}

/// serde alone would take any object for the metadata, since both fields are optional (R5).
fn is_own_json(bytes: &[u8]) -> bool {
    Json::decode::<BTreeMap<String, IgnoredAny>>(bytes)
        .is_ok_and(|fields| fields.keys().eq(["committed", "vote"]))
}
