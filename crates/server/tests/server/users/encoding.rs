//! Messages as JSON values, and their translation by the services' descriptors, so that one request goes every way.
//!
//! A value has the field names of the `.proto` files, bytes as text, plain numbers, and enums by name.

use base64::{Engine, prelude::BASE64_STANDARD};
use oarlock_etcd_proto::schema::{Field, Kind, Message};
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};
use serde_json::{Map, Value, json};

/// The elements of a list, or else the value itself.
fn elements(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn fields<'a>(
    message: &'static Message,
    value: &'a Value,
) -> impl Iterator<Item = (Option<&'static Field>, &'a String, &'a Value)> {
    let object = value.as_object().unwrap_or_else(|| panic!("{value} is no {}", message.name));
    object.iter().map(|(name, value)| (message.named(name), name, value))
}

pub(super) fn to_protobuf(message: &'static Message, value: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    for (field, name, value) in fields(message, value) {
        let field = field.unwrap_or_else(|| panic!("{} has no {name}", message.name));
        // etcd takes a `range_end` that is present but empty for an open one.
        for value in elements(value).iter().filter(|value| *value != "") {
            let (number, bytes) = match (field.kind, value) {
                (Kind::Message(inner), _) => (0, Some(to_protobuf(inner, value))),
                (Kind::Enum(names), _) => {
                    (names.iter().find(|it| value == it.0).expect("a name").1 as u64, None)
                }
                (_, Value::String(text)) => (0, Some(text.clone().into_bytes())),
                (_, Value::Bool(is)) => (u64::from(*is), None),
                _ => (value.as_u64().unwrap_or_else(|| value.as_i64().expect(name) as u64), None),
            };
            let wire = if bytes.is_some() { WireType::LengthDelimited } else { WireType::Varint };
            encode_key(field.number, wire, &mut out);
            encode_varint(bytes.as_ref().map_or(number, |bytes| bytes.len() as u64), &mut out);
            out.extend(bytes.unwrap_or_default());
        }
    }
    out
}

/// Unknown fields are left out. No answer has packed numbers.
pub(super) fn from_protobuf(message: &'static Message, mut input: &[u8]) -> Value {
    let mut object = Map::new();
    while !input.is_empty() {
        let (tag, wire) = decode_key(&mut input).expect("a tag");
        let number = decode_varint(&mut input).expect("a number or a length");
        let length = if wire == WireType::LengthDelimited { number as usize } else { 0 };
        let bytes = input.split_off(..length).expect("a whole field");
        let Some(field) = message.numbered(tag) else { continue };
        let value = match field.kind {
            Kind::Message(inner) => from_protobuf(inner, bytes),
            Kind::String | Kind::Bytes => String::from_utf8_lossy(bytes).into(),
            Kind::Enum(names) => {
                names.iter().find(|it| it.1 as u64 == number).expect("known").0.into()
            }
            Kind::Bool => (number != 0).into(),
            Kind::Int64 => (number as i64).into(),
            Kind::Uint64 | Kind::Uint32 => number.into(),
        };
        if field.is_list {
            let list = object.entry(field.name).or_insert(json!([]));
            list.as_array_mut().expect("a list").push(value);
        } else {
            object.insert(field.name.to_owned(), value);
        }
    }
    object.into()
}

pub(super) fn to_json(message: &'static Message, value: &Value) -> Value {
    convert(message, value, &|kind, value| match (kind, value) {
        (Kind::Bytes, Value::String(text)) => BASE64_STANDARD.encode(text).into(),
        (Kind::Int64 | Kind::Uint64, _) => value.to_string().into(),
        _ => value.clone(),
    })
}

pub(super) fn from_json(message: &'static Message, value: &Value) -> Value {
    convert(message, value, &|kind, value| match (kind, value) {
        (Kind::Bytes, Value::String(text)) => {
            String::from_utf8_lossy(&BASE64_STANDARD.decode(text).expect("base64")).into()
        }
        (Kind::Int64 | Kind::Uint64, Value::String(text)) => text.parse().expect("a number"),
        _ => value.clone(),
    })
}

/// Replaces every value that is no message and no list. Unknown fields are left out.
fn convert(
    message: &'static Message,
    value: &Value,
    leaf: &impl Fn(Kind, &Value) -> Value,
) -> Value {
    let converted = fields(message, value).filter_map(|(field, _, value)| {
        let field = field?;
        let one = |value| match field.kind {
            Kind::Message(inner) => convert(inner, value, leaf),
            kind => leaf(kind, value),
        };
        let all = || elements(value).iter().map(one).collect();
        Some((field.name, if field.is_list { all() } else { one(value) }))
    });
    converted.collect()
}
