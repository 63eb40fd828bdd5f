//! The encodings of entries, votes and log ids.

use std::io;

use rmp_serde::config::BytesMode;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A serde format for entries, votes and log ids. Choose one with [`Options::encoding`](crate::Options::encoding).
///
/// `check_request` and the import refuse a request that comes back changed. They compare only what serde sees, so they
/// miss a field with `#[serde(skip)]`, and untagged variants that are serialized alike.
pub trait Encoding: 'static {
    /// Stored in the log, which then opens only with an encoding of this name. It must not contain a zero byte.
    const NAME: &'static str;

    /// Why a value cannot be encoded or decoded.
    type Error: std::error::Error + Send + Sync + 'static;

    /// The bytes of `value`.
    ///
    /// # Errors
    /// If the format cannot hold the value.
    fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, Self::Error>;

    /// A shorter form that suits only some values, if the format has one. The log prefers it whenever
    /// [`decode`](Self::decode) returns the same value from it.
    fn encode_compact<T: Serialize>(value: &T) -> Option<Vec<u8>> {
        let _ = value;
        None
    }

    /// The value of `bytes`.
    ///
    /// # Errors
    /// If they are no `T`.
    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Self::Error>;
}

/// JSON, which people can read. It makes bytes up to four times as long, and holds no NaN, no map with byte
/// strings or structs as keys, and no entry of more than 127 levels.
#[derive(Clone, Copy, Debug, Default)]
pub struct Json;

impl Encoding for Json {
    const NAME: &'static str = "JSON";
    type Error = serde_json::Error;

    fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, Self::Error> {
        serde_json::to_vec(value)
    }

    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Self::Error> {
        serde_json::from_slice(bytes)
    }
}

/// MessagePack with the names of fields and variants, so that types can gain both. It holds any keys and all floats.
///
/// A `Vec<u8>` takes one byte for each, except inside `flatten` and untagged or internally tagged enums. So unlike with
/// [`Json`], stored entries become unreadable if an upgrade moves a `Vec<u8>` into one of those.
#[derive(Clone, Copy, Debug, Default)]
pub struct MessagePack;

/// Uses the human-readable forms of types such as `IpAddr`: serde expects those within `flatten` and tagged enums.
fn pack(value: &impl Serialize, mode: BytesMode) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(256); // most entries then need one allocation
    let to = rmp_serde::Serializer::new(&mut bytes).with_struct_map().with_human_readable();
    value.serialize(&mut to.with_bytes(mode)).map_err(io::Error::other)?;
    Ok(bytes)
}

impl Encoding for MessagePack {
    const NAME: &'static str = "MessagePack";
    type Error = io::Error;

    fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
        pack(value, BytesMode::Normal)
    }

    /// Writes a sequence of `u8` as a byte string.
    fn encode_compact<T: Serialize>(value: &T) -> Option<Vec<u8>> {
        pack(value, BytesMode::ForceIterables).ok()
    }

    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
        let mut from = rmp_serde::Deserializer::from_read_ref(bytes).with_human_readable();
        T::deserialize(&mut from).map_err(io::Error::other)
    }
}
