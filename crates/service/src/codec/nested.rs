//! Keeps the `Some` around a nil, as in `Some(None)` or `Some(Value::Null)`, which MessagePack writes like `None`.
//!
//! Such a nil is written as an extension whose one byte counts the `Some`s around it. All other values keep their
//! bytes, so a field can still become an `Option` in a later version. The adapters below pass everything else on to
//! rmp-serde, and wrap what it hands back so that they also see the values inside.
//!
//! Below library level 7, a state with such a nil gets no snapshot: the log then grows for a while, whereas a snapshot
//! would lose a value for good.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::fmt;
use std::io::{self, Read};
use std::marker::PhantomData;

use serde::de::{self, DeserializeSeed, Deserializer, Visitor};
use serde::ser::{self, Serialize, Serializer};

/// The marker of an extension of one byte, and the type of this one.
const FIXEXT_1: u8 = 0xd4;
const EXTENSION: u8 = b'S';
const NIL: u8 = 0xc0;

/// A value, a serializer or a compound, which notes in `is_used` that it has written the extension.
pub(super) struct Marking<'a, T> {
    inner: T,
    /// The `Some`s directly around the value.
    somes: u8,
    is_used: &'a Cell<bool>,
}

impl<'a, T> Marking<'a, T> {
    pub(super) const fn new(inner: T, is_used: &'a Cell<bool>) -> Self {
        Self { inner, somes: 0, is_used }
    }
}

impl<T: Serialize + ?Sized> Serialize for Marking<'_, &T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.inner.serialize(Marking { inner: to, somes: self.somes, is_used: self.is_used })
    }
}

struct Byte(u8);

impl Serialize for Byte {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(&[self.0])
    }
}

macro_rules! serialize_leaves {
    ($($method:ident($($name:ident: $type:ty),*);)*) => {$(
        fn $method(self, $($name: $type),*) -> Result<S::Ok, S::Error> {
            self.inner.$method($($name),*)
        }
    )*};
}

macro_rules! serialize_compounds {
    ($($compound:ident $method:ident($($name:ident: $type:ty),*);)*) => {$(
        type $compound = Marking<'a, S::$compound>;

        fn $method(self, $($name: $type),*) -> Result<Self::$compound, S::Error> {
            Ok(Marking::new(self.inner.$method($($name),*)?, self.is_used))
        }
    )*};
}

type Name = &'static str;

impl<'a, S: Serializer> Serializer for Marking<'a, S> {
    type Ok = S::Ok;
    type Error = S::Error;

    serialize_leaves! {
        serialize_bool(it: bool); serialize_char(it: char); serialize_str(it: &str); serialize_bytes(it: &[u8]);
        serialize_u8(it: u8); serialize_u16(it: u16); serialize_u32(it: u32); serialize_u64(it: u64);
        serialize_i8(it: i8); serialize_i16(it: i16); serialize_i32(it: i32); serialize_i64(it: i64);
        serialize_u128(it: u128); serialize_i128(it: i128); serialize_f32(it: f32); serialize_f64(it: f64);
        serialize_unit_struct(name: Name); serialize_unit_variant(name: Name, index: u32, variant: Name);
    }

    serialize_compounds! {
        SerializeSeq serialize_seq(len: Option<usize>);
        SerializeTuple serialize_tuple(len: usize);
        SerializeTupleStruct serialize_tuple_struct(name: Name, len: usize);
        SerializeTupleVariant serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize);
        SerializeMap serialize_map(len: Option<usize>);
        SerializeStruct serialize_struct(name: Name, len: usize);
        SerializeStructVariant serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize);
    }

    fn serialize_none(self) -> Result<S::Ok, S::Error> {
        self.serialize_unit()
    }

    fn serialize_unit(self) -> Result<S::Ok, S::Error> {
        if self.somes == 0 {
            return self.inner.serialize_unit();
        }
        self.is_used.set(true);
        let extension = (EXTENSION.cast_signed(), Byte(self.somes));
        self.inner.serialize_newtype_struct(rmp_serde::MSGPACK_EXT_STRUCT_NAME, &extension)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        value.serialize(Self { somes: self.somes.saturating_add(1), ..self })
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let value = Marking { inner: value, somes: self.somes, is_used: self.is_used };
        self.inner.serialize_newtype_struct(name, &value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        index: u32,
        variant: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        self.inner.serialize_newtype_variant(
            name,
            index,
            variant,
            &Marking::new(value, self.is_used),
        )
    }
}

macro_rules! serialize_parts {
    ($($compound:ident $($method:ident($($name:ident)?))+;)*) => {$(
        impl<C: ser::$compound> ser::$compound for Marking<'_, C> {
            type Ok = C::Ok;
            type Error = C::Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($name: Name,)? value: &T) -> Result<(), C::Error> {
                self.inner.$method($($name,)? &Marking::new(value, self.is_used))
            })+

            fn end(self) -> Result<C::Ok, C::Error> {
                self.inner.end()
            }
        }
    )*};
}

serialize_parts! {
    SerializeSeq serialize_element();
    SerializeTuple serialize_element();
    SerializeTupleStruct serialize_field();
    SerializeTupleVariant serialize_field();
    SerializeMap serialize_key() serialize_value();
    SerializeStruct serialize_field(name);
    SerializeStructVariant serialize_field(name);
}

/// Decodes a value that may have the extension. Reads nothing beyond its end.
pub(super) fn decode<T: de::DeserializeOwned>(
    bytes: &mut dyn Read,
) -> Result<T, rmp_serde::decode::Error> {
    let input = Input { bytes: RefCell::new(bytes), ahead: RefCell::default() };
    let mut from = rmp_serde::Deserializer::new(&input).with_human_readable();
    T::deserialize(Reading { inner: &mut from, input: &input })
}

/// The bytes that rmp-serde reads, and those of them that were looked at before.
struct Input<'r> {
    bytes: RefCell<&'r mut dyn Read>,
    ahead: RefCell<VecDeque<u8>>,
}

impl Read for &Input<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let mut ahead = self.ahead.borrow_mut();
        if ahead.is_empty() { self.bytes.borrow_mut().read(to) } else { ahead.read(to) }
    }
}

impl Input<'_> {
    fn peek<E: de::Error>(&self, at: usize) -> Result<u8, E> {
        let mut ahead = self.ahead.borrow_mut();
        while ahead.len() <= at {
            let mut byte = [0];
            self.bytes.borrow_mut().read_exact(&mut byte).map_err(E::custom)?;
            ahead.extend(byte);
        }
        Ok(ahead[at])
    }

    /// Takes the next value if it is the extension.
    fn take_somes<E: de::Error>(&self) -> Result<Option<Somes<E>>, E> {
        if self.peek(0)? != FIXEXT_1 || self.peek(1)? != EXTENSION {
            return Ok(None);
        }
        let somes = self.peek(2)?;
        self.ahead.borrow_mut().clear();
        Ok(Some(Somes(somes, PhantomData)))
    }
}

/// A nil within so many `Some`s.
struct Somes<E>(u8, PhantomData<E>);

impl<'de, E: de::Error> Deserializer<'de> for Somes<E> {
    type Error = E;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, E> {
        match self.0.checked_sub(1) {
            Some(inside) => visitor.visit_some(Self(inside, PhantomData)),
            None => visitor.visit_unit(),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, E> {
        if self.0 == 0 { visitor.visit_none() } else { self.deserialize_any(visitor) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: Name,
        visitor: V,
    ) -> Result<V::Value, E> {
        visitor.visit_newtype_struct(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map struct enum identifier ignored_any
    }
}

/// A deserializer, a visitor, a seed, or the access to the parts of a value.
struct Reading<'a, 'r, T> {
    inner: T,
    input: &'a Input<'r>,
}

impl<'r> Input<'r> {
    const fn wrap<T>(&self, inner: T) -> Reading<'_, 'r, T> {
        Reading { inner, input: self }
    }
}

macro_rules! deserialize_others {
    ($($method:ident($($name:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($name: $type,)* visitor: V) -> Result<V::Value, D::Error> {
            self.inner.$method($($name,)* self.input.wrap(visitor))
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Reading<'_, '_, D> {
    type Error = D::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        match self.input.take_somes()? {
            Some(somes) => somes.deserialize_any(visitor),
            None => self.inner.deserialize_any(self.input.wrap(visitor)),
        }
    }

    /// rmp-serde gets only a nil. It would take the marker of any other value, and the next peek would miss that.
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        match self.input.take_somes()? {
            Some(somes) => somes.deserialize_option(visitor),
            None if self.input.peek::<D::Error>(0)? == NIL => {
                self.inner.deserialize_option(visitor)
            }
            None => visitor.visit_some(self),
        }
    }

    deserialize_others! {
        deserialize_bool() deserialize_char() deserialize_str() deserialize_string() deserialize_f32() deserialize_f64()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128() deserialize_bytes()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128() deserialize_byte_buf()
        deserialize_unit() deserialize_seq() deserialize_map() deserialize_identifier() deserialize_ignored_any()
        deserialize_unit_struct(name: Name) deserialize_newtype_struct(name: Name)
        deserialize_tuple(len: usize) deserialize_tuple_struct(name: Name, len: usize)
        deserialize_struct(name: Name, fields: &'static [Name]) deserialize_enum(name: Name, variants: &'static [Name])
    }
}

macro_rules! visit_leaves {
    ($($method:ident($($name:ident: $type:ty)?))*) => {$(
        fn $method<E: de::Error>(self, $($name: $type)?) -> Result<V::Value, E> {
            self.inner.$method($($name)?)
        }
    )*};
}

macro_rules! visit_parts {
    ($($method:ident $access:ident)*) => {$(
        fn $method<A: de::$access<'de>>(self, parts: A) -> Result<V::Value, A::Error> {
            self.inner.$method(self.input.wrap(parts))
        }
    )*};
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Reading<'_, '_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    visit_leaves! {
        visit_bool(it: bool) visit_char(it: char) visit_str(it: &str) visit_bytes(it: &[u8]) visit_unit() visit_none()
        visit_u8(it: u8) visit_u16(it: u16) visit_u32(it: u32) visit_u64(it: u64) visit_u128(it: u128)
        visit_i8(it: i8) visit_i16(it: i16) visit_i32(it: i32) visit_i64(it: i64) visit_i128(it: i128)
        visit_f32(it: f32) visit_f64(it: f64)
    }

    visit_parts! { visit_seq SeqAccess visit_map MapAccess visit_enum EnumAccess visit_newtype_struct Deserializer }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Reading<'_, '_, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(self.input.wrap(from))
    }
}

impl<'de, A: de::SeqAccess<'de>> de::SeqAccess<'de> for Reading<'_, '_, A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_element_seed(self.input.wrap(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, A: de::MapAccess<'de>> de::MapAccess<'de> for Reading<'_, '_, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_key_seed(self.input.wrap(seed))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.next_value_seed(self.input.wrap(seed))
    }
}

impl<'a, 'r, 'de, A: de::EnumAccess<'de>> de::EnumAccess<'de> for Reading<'a, 'r, A> {
    type Error = A::Error;
    type Variant = Reading<'a, 'r, A::Variant>;

    /// The name of a variant has no `Option`.
    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), A::Error> {
        self.inner.variant_seed(seed).map(|(name, content)| (name, self.input.wrap(content)))
    }
}

impl<'de, A: de::VariantAccess<'de>> de::VariantAccess<'de> for Reading<'_, '_, A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.newtype_variant_seed(self.input.wrap(seed))
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, A::Error> {
        self.inner.tuple_variant(len, self.input.wrap(visitor))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [Name],
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        self.inner.struct_variant(fields, self.input.wrap(visitor))
    }
}
