//! Reads a JSON object as the protobuf message that it stands for.
//!
//! The message's bytes are written while the JSON is read. They take at most four times the room of the JSON, as for
//! a list of `-1`, so the limit on the body bounds them.

use std::fmt;

use base64::{
    DecodeError, Engine,
    alphabet::{STANDARD, URL_SAFE},
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use oarlock_etcd_proto::schema::{Field, Kind, Message};
use prost::encoding::encode_varint;
use serde::de::{
    DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Unexpected, Visitor,
};

/// Appends the protobuf message that `json` stands for to `out`.
///
/// # Errors
/// The JSON is broken, nested deeper than 127 levels, or does not fit the message.
pub(super) fn read(
    json: &[u8],
    message: &'static Message,
    out: &mut Vec<u8>,
) -> Result<(), serde_json::Error> {
    let mut json = serde_json::Deserializer::from_slice(json);
    json.deserialize_any(Object { message, out })?;
    json.end()
}

struct Object<'a> {
    message: &'static Message,
    out: &'a mut Vec<u8>,
}

impl<'de> Visitor<'de> for Object<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an object for {}", self.message.name)
    }

    /// The error does not quote the string: a login that was encoded twice holds a password.
    fn visit_str<E: Error>(self, _: &str) -> Result<(), E> {
        Err(E::invalid_type(Unexpected::Other("string"), &self))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        // One bit for each field, or for all fields of a `oneof`.
        let mut given = 0_u64;
        while let Some(field) = map.next_key_seed(Name(self.message))? {
            let Some(field) = field else {
                map.next_value::<IgnoredAny>()?; // newer clients may know more fields
                continue;
            };

            let is_set = map.next_value_seed(Value { field, out: self.out, in_list: false })?;
            let bit = u64::from(is_set) << field.group;
            if given & bit != 0 {
                return Err(Error::custom(format_args!(
                    "{} of {} is given twice, or beside another one that excludes it",
                    field.name, self.message.name
                )));
            }
            given |= bit;
        }
        Ok(())
    }
}

/// Reads the name of a field. An unknown one gives `None`.
struct Name(&'static Message);

impl<'de> DeserializeSeed<'de> for Name {
    type Value = Option<&'static Field>;

    fn deserialize<D: Deserializer<'de>>(self, name: D) -> Result<Self::Value, D::Error> {
        name.deserialize_str(self)
    }
}

impl Visitor<'_> for Name {
    type Value = Option<&'static Field>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the name of a field")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Self::Value, E> {
        Ok(self.0.named(name))
    }
}

/// Reads the value of a field. `null` gives `false`: the field is not set.
struct Value<'a> {
    field: &'static Field,
    out: &'a mut Vec<u8>,
    /// Whether this is one element of a list.
    in_list: bool,
}

impl<'de> DeserializeSeed<'de> for Value<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<bool, D::Error> {
        value.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Value<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let expected = match self.field.kind {
            _ if self.field.is_list && !self.in_list => "a list",
            Kind::Int64 | Kind::Uint64 | Kind::Uint32 => "an integer",
            Kind::Bool => "true or false",
            Kind::String => "a string",
            Kind::Bytes => "a string in base64",
            Kind::Enum(_) => "a name or its number",
            Kind::Message(_) => "an object",
        };
        write!(f, "{expected} for {}", self.field.name)
    }

    fn visit_unit<E: Error>(self) -> Result<bool, E> {
        if self.in_list { Err(self.unexpected(Unexpected::Unit)) } else { Ok(false) }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<bool, A::Error> {
        if self.in_list || !self.field.is_list {
            return Err(self.unexpected(Unexpected::Seq));
        }
        let Self { field, out, .. } = self;
        while list.next_element_seed(Value { field, out, in_list: true })?.is_some() {}
        Ok(true)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<bool, A::Error> {
        let Kind::Message(message) = self.field.kind else {
            return Err(self.unexpected(Unexpected::Map));
        };
        self.check_list(Unexpected::Map)?;
        self.delimited(|out| Object { message, out }.visit_map(map))
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<bool, E> {
        self.check_list(Unexpected::Bool(value))?;
        match self.field.kind {
            Kind::Bool => Ok(self.number(u64::from(value))),
            _ => Err(self.unexpected(Unexpected::Bool(value))),
        }
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<bool, E> {
        self.integer(value.into(), Unexpected::Signed(value))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<bool, E> {
        self.integer(value.into(), Unexpected::Unsigned(value))
    }

    /// Some clients have only floating-point numbers, and write `1.0` or `1e3`.
    fn visit_f64<E: Error>(self, value: f64) -> Result<bool, E> {
        let unexpected = Unexpected::Float(value);
        if value.fract() == 0.0 {
            self.integer(value as i128, unexpected)
        } else {
            Err(self.unexpected(unexpected))
        }
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<bool, E> {
        let unexpected = Unexpected::Str(value);
        self.check_list(unexpected)?;
        match self.field.kind {
            Kind::String => self.delimited(|out| {
                out.extend_from_slice(value.as_bytes());
                Ok(())
            }),
            Kind::Bytes => {
                let name = self.field.name;
                self.delimited(|out| decode_base64(value, out)).map_err(|error| {
                    let error = error.to_string();
                    let error = error.trim_end_matches('.');
                    E::custom(format_args!(
                        "{name} is not valid base64, in which foo is Zm9v: {error}"
                    ))
                })
            }
            Kind::Enum(names) => match names.iter().find(|(name, _)| *name == value) {
                Some((_, number)) => self.integer((*number).into(), unexpected),
                None => Err(self.unexpected(unexpected)),
            },
            Kind::Int64 | Kind::Uint64 | Kind::Uint32 => match value.parse() {
                Ok(number) => self.integer(number, unexpected),
                Err(_) => Err(self.unexpected(unexpected)),
            },
            Kind::Bool | Kind::Message(_) => Err(self.unexpected(unexpected)),
        }
    }
}

impl Value<'_> {
    fn unexpected<E: Error>(&self, found: Unexpected<'_>) -> E {
        let is_secret = self.field.name == "password"; // such as digits without quotes
        E::invalid_type(if is_secret { Unexpected::Other("a value") } else { found }, self)
    }

    /// Refuses a single value in place of a list.
    fn check_list<E: Error>(&self, found: Unexpected<'_>) -> Result<(), E> {
        if self.field.is_list == self.in_list { Ok(()) } else { Err(self.unexpected(found)) }
    }

    fn integer<E: Error>(self, value: i128, found: Unexpected<'_>) -> Result<bool, E> {
        self.check_list(found)?;
        // A negative number has all of its 64 bits on the wire.
        let bits = match self.field.kind {
            Kind::Int64 => i64::try_from(value).map(|value| value as u64),
            Kind::Uint64 => u64::try_from(value),
            Kind::Enum(_) => i32::try_from(value).map(|value| i64::from(value) as u64),
            Kind::Uint32 => u32::try_from(value).map(u64::from),
            _ => return Err(self.unexpected(found)),
        };
        match bits {
            Ok(bits) => Ok(self.number(bits)),
            Err(_) => Err(E::invalid_value(found, &self)),
        }
    }

    fn number(self, bits: u64) -> bool {
        encode_varint(u64::from(self.field.number) << 3, self.out);
        encode_varint(bits, self.out);
        true
    }

    /// Writes the field with what `content` appends, and its length before it.
    fn delimited<E>(self, content: impl FnOnce(&mut Vec<u8>) -> Result<(), E>) -> Result<bool, E> {
        let out = self.out;
        encode_varint(u64::from(self.field.number) << 3 | 2, out);
        let begin = out.len();
        content(out)?;

        let end = out.len();
        encode_varint((end - begin) as u64, out);
        let length = out.len() - end;
        out[begin..].rotate_right(length);
        Ok(true)
    }
}

/// Either alphabet, with or without padding. Line ends are skipped, as in Go: `base64` writes one after 76 characters.
fn decode_base64(text: &str, out: &mut Vec<u8>) -> Result<(), DecodeError> {
    const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent);
    if text.contains(['\r', '\n']) {
        return decode_base64(&text.replace(['\r', '\n'], ""), out);
    }
    let alphabet = if text.contains(['-', '_']) { &URL_SAFE } else { &STANDARD };
    GeneralPurpose::new(alphabet, LENIENT).decode_vec(text, out)
}
