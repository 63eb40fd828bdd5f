//! A hash of what serde sees of a value, to tell whether it has come back from an encoding unchanged.
//!
//! It is a sum over the value's parts, because a decoded hash map or set has them in another order.

use std::hash::{DefaultHasher, Hasher};

use serde::de::value::Error;
use serde::ser::{self, Error as _, Serialize, Serializer};

/// The most values within each other. It leaves room around any document that `serde_json` parses. Decoding recurses,
/// and such a document of this depth fits the 2 MiB of a thread's stack, also in a debug build.
const MAX_DEPTH: u64 = 192;

/// Fails if the value is too deep, or cannot be serialized.
pub(crate) fn fingerprint(value: &impl Serialize) -> Result<u64, Error> {
    let mut sum = Sum { total: 0, depth: 0 };
    value.serialize(&mut sum)?;
    Ok(sum.total)
}

enum Part {
    Bool,
    Integer,
    Float,
    Text,
    Bytes,
    Nothing,
    Some,
    Compound,
}

struct Sum {
    total: u64,
    depth: u64,
}

type Done = Result<(), Error>;
type Name = &'static str;

impl Sum {
    #[inline]
    fn add(&mut self, part: Part, value: u64) -> Done {
        const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15; // 2^64 divided by the golden ratio
        let place = (self.depth << 8 | (part as u64 + 1)).wrapping_mul(SPREAD);
        let mixed = (value ^ place).wrapping_mul(SPREAD);
        self.total = self.total.wrapping_add(mixed ^ mixed >> 32);
        Ok(())
    }

    fn add_bytes(&mut self, part: Part, bytes: &[u8]) -> Done {
        let mut hasher = DefaultHasher::new();
        hasher.write(bytes);
        self.add(part, hasher.finish())
    }

    #[inline]
    fn descend<T: Serialize + ?Sized>(&mut self, value: &T) -> Done {
        if self.depth == MAX_DEPTH {
            return Err(Error::custom(format_args!(
                "it is nested more than {MAX_DEPTH} levels deep"
            )));
        }
        self.depth += 1;
        value.serialize(&mut *self)?;
        self.depth -= 1;
        Ok(())
    }
}

macro_rules! integers {
    ($($method:ident($type:ty);)*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Done {
            let wide = value as i128;
            self.add(Part::Integer, wide as u64 ^ ((wide >> 64) as u64) << 1)
        }
    )*};
}

macro_rules! compounds {
    ($($compound:ident $method:ident($($type:ty),*);)*) => {$(
        type $compound = Self;

        fn $method(self, $(_: $type),*) -> Result<Self, Error> {
            Ok(self)
        }
    )*};
}

impl Serializer for &mut Sum {
    type Ok = ();
    type Error = Error;
    type SerializeTupleVariant = Self;
    type SerializeStructVariant = Self;

    integers! {
        serialize_u8(u8); serialize_u16(u16); serialize_u32(u32); serialize_u64(u64); serialize_u128(u128);
        serialize_i8(i8); serialize_i16(i16); serialize_i32(i32); serialize_i64(i64); serialize_i128(i128);
    }

    compounds! {
        SerializeSeq serialize_seq(Option<usize>);
        SerializeTuple serialize_tuple(usize);
        SerializeTupleStruct serialize_tuple_struct(Name, usize);
        SerializeMap serialize_map(Option<usize>);
        SerializeStruct serialize_struct(Name, usize);
    }

    fn serialize_bool(self, value: bool) -> Done {
        self.add(Part::Bool, value.into())
    }

    fn serialize_f32(self, value: f32) -> Done {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Done {
        self.add(Part::Float, value.to_bits())
    }

    fn serialize_char(self, value: char) -> Done {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Done {
        self.add_bytes(Part::Text, value.as_bytes())
    }

    fn serialize_bytes(self, value: &[u8]) -> Done {
        self.add_bytes(Part::Bytes, value)
    }

    fn serialize_none(self) -> Done {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Done {
        self.add(Part::Some, 0)?;
        value.serialize(self) // no level of its own, or the limit would refuse entries that JSON holds
    }

    fn serialize_unit(self) -> Done {
        self.add(Part::Nothing, 0)
    }

    fn serialize_unit_struct(self, _: Name) -> Done {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: Name, _: u32, variant: Name) -> Done {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> Done {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Done {
        self.serialize_str(variant)?;
        self.descend(value)
    }

    fn serialize_tuple_variant(
        self,
        _: Name,
        _: u32,
        variant: Name,
        _: usize,
    ) -> Result<Self, Error> {
        self.serialize_str(variant)?;
        Ok(self)
    }

    fn serialize_struct_variant(
        self,
        _: Name,
        _: u32,
        variant: Name,
        _: usize,
    ) -> Result<Self, Error> {
        self.serialize_str(variant)?;
        Ok(self)
    }
}

macro_rules! parts {
    ($($compound:ident $($method:ident($($name:ident)?))+;)*) => {$(
        impl ser::$compound for &mut Sum {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($name: Name,)? value: &T) -> Done {
                $(self.descend($name)?;)?
                self.descend(value)
            })+

            fn end(self) -> Done {
                self.add(Part::Compound, 0)
            }
        }
    )*};
}

parts! {
    SerializeSeq serialize_element();
    SerializeTuple serialize_element();
    SerializeTupleStruct serialize_field();
    SerializeTupleVariant serialize_field();
    SerializeMap serialize_key() serialize_value();
    SerializeStruct serialize_field(name);
    SerializeStructVariant serialize_field(name);
}
