//! Changes one field of a protobuf message at any depth, and keeps the lengths around it right.

use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};

use super::input::Bytes;

#[derive(Clone)]
pub(crate) enum Value {
    Varint(u64),
    Fixed(u64),
    Nested(Vec<u8>),
}

/// The fields of a message, each with its number. `None` if it is no message, or has other types than ours have.
pub(crate) fn fields(mut message: &[u8]) -> Option<Vec<(u32, Value)>> {
    let mut fields = Vec::new();
    while !message.is_empty() {
        let (number, kind) = decode_key(&mut message).ok()?;
        let value = match kind {
            WireType::Varint => Value::Varint(decode_varint(&mut message).ok()?),
            WireType::SixtyFourBit => {
                Value::Fixed(u64::from_le_bytes(message.split_off(..8)?.try_into().ok()?))
            }
            WireType::LengthDelimited => Value::Nested(split_prefixed(&mut message)?.to_vec()),
            _ => return None,
        };
        fields.push((number, value));
    }
    Some(fields)
}

/// Takes a length, and as many bytes.
pub(crate) fn split_prefixed<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(decode_varint(bytes).ok()?).ok()?;
    bytes.split_off(..len)
}

pub(crate) fn put_prefixed(bytes: &[u8], to: &mut Vec<u8>) {
    encode_varint(bytes.len() as u64, to);
    to.extend(bytes);
}

pub(crate) fn encode(fields: &[(u32, Value)]) -> Vec<u8> {
    let mut message = Vec::new();
    for (number, value) in fields {
        match value {
            Value::Varint(value) => {
                encode_key(*number, WireType::Varint, &mut message);
                encode_varint(*value, &mut message);
            }
            Value::Fixed(value) => {
                encode_key(*number, WireType::SixtyFourBit, &mut message);
                message.extend(value.to_le_bytes());
            }
            Value::Nested(bytes) => {
                encode_key(*number, WireType::LengthDelimited, &mut message);
                put_prefixed(bytes, &mut message);
            }
        }
    }
    message
}

/// `message` with one field changed, added or removed, as `how` says.
pub(crate) fn changed(message: &[u8], how: &mut Bytes<'_>) -> Vec<u8> {
    let Some(mut fields) = fields(message) else { return how.field() };
    let at = usize::from(how.byte()) % (fields.len() + 1);
    let action = how.byte() % 8;
    match fields.get_mut(at) {
        None => {
            let value = match action % 3 {
                0 => Value::Varint(how.edge()),
                1 => Value::Fixed(how.edge()),
                _ => Value::Nested(how.field()),
            };
            fields.push((1 + u32::from(how.byte() % 32), value));
        }
        Some(_) if action == 7 => drop(fields.remove(at)),
        Some((_, Value::Varint(number) | Value::Fixed(number))) => *number = how.edge(),
        Some((_, Value::Nested(bytes))) if action == 6 => *bytes = how.field(),
        Some((_, Value::Nested(bytes))) => *bytes = changed(bytes, how),
    }
    encode(&fields)
}
