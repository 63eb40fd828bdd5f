//! The length of a key in protobuf's encoding, computed without building its message.

use prost::encoding::{encoded_len_varint, int64, key_len};

use crate::table::version::Version;

/// The field numbers of `RangeResponse.kvs`, and of `KeyValue`.
pub(crate) mod field {
    pub(crate) const KVS: u32 = 2;
    pub(crate) const KEY: u32 = 1;
    pub(crate) const CREATED: u32 = 2;
    pub(crate) const MODIFIED: u32 = 3;
    pub(crate) const VERSION: u32 = 4;
    pub(crate) const VALUE: u32 = 5;
    pub(crate) const LEASE: u32 = 6;
}

/// The length of a key as an element of `RangeResponse.kvs`.
pub(crate) fn encoded_len(name: &[u8], version: &Version<'_>) -> usize {
    delimited_len(field::KVS, fields_len(name, version))
}

/// The length of a `KeyValue`. Fields that are zero or empty are left out.
pub(crate) fn fields_len(name: &[u8], version: &Version<'_>) -> usize {
    bytes_len(field::KEY, name.len())
        + number_len(field::CREATED, version.created)
        + number_len(field::MODIFIED, version.modified)
        + number_len(field::VERSION, version.version)
        + bytes_len(field::VALUE, version.value.len())
        + number_len(field::LEASE, version.lease)
}

fn bytes_len(field: u32, len: usize) -> usize {
    if len == 0 { 0 } else { delimited_len(field, len) }
}

fn number_len(field: u32, number: i64) -> usize {
    if number == 0 { 0 } else { int64::encoded_len(field, &number) }
}

fn delimited_len(field: u32, len: usize) -> usize {
    key_len(field) + encoded_len_varint(len as u64) + len
}
