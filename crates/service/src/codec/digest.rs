//! A hash of what serde sees of a value, which does not depend on the order of hash maps and hash sets.
//!
//! The same walk limits the depth. It runs before any other recursion over a value, which could overflow the stack.
//!
//! Running members compare hashes, because `Service` does not require `PartialEq`; only `simulate` uses `==`. Missing a
//! difference in order is better than a false alarm.

use std::any::type_name;
use std::collections::{LinkedList, VecDeque};
use std::fmt::Display;

use oarlock_raftnode::service::Hashes;
use serde::ser::{self, Serialize};
use twox_hash::XxHash3_64;

use super::outline::{Field, Outline};
use super::{CodecError, spelling};

/// `Option` and newtypes add no depth to MessagePack, but take stack. This limits all levels together.
const MAX_LEVELS: usize = 512;

/// How many bytes a sample takes from each end of a long string, outside and inside of a shared lock.
const SAMPLED_END: usize = 32;
const SAMPLED_END_IN_LOCK: usize = 4096;

/// What the hash covers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    /// What is cheap enough to hash while commands wait. It leaves out the middle of long strings. Outside of a
    /// [shared lock](is_shared_lock), it also leaves out the order of sequences, and values that `Display` formats.
    Sample,
    /// Also the names of types and the widths of integers, which tell the variants of untagged enums apart. It leaves
    /// out the order of sequences, which decoding keeps for all but hash sets.
    Types,
    /// What is stored, and the order of sequences that are known to have one. Members compare this hash, also across
    /// releases, so it never changes.
    Content,
}

/// Hashes a value whose MessagePack nests at most `max_depth` arrays and maps.
pub(crate) fn digest<T: Serialize>(
    value: &T,
    detail: Detail,
    max_depth: usize,
    outline: Option<&mut Outline>,
) -> Result<u64, CodecError> {
    Walk { detail, max_depth, outline, unordered: None }.hash(value)
}

/// The hash of [`Detail::Content`], and from the same walk one that ignores the order of every sequence, and
/// [spellings](spelling). Members compare that too, so a change needs a new field in their answers.
pub(crate) fn both_digests<T: Serialize>(
    value: &T,
    max_depth: usize,
) -> Result<Hashes, CodecError> {
    let mut walk = Walk { detail: Detail::Content, max_depth, outline: None, unordered: None };
    let ordered = walk.hash(value)?;
    Ok(Hashes { ordered, unordered: Some(walk.take_unordered(ordered)) })
}

/// Separates the kinds of values. The numbers are part of [`Detail::Content`].
#[derive(Clone, Copy)]
enum Kind {
    Nil = 1,
    Bool,
    Integer,
    Float,
    Text,
    Bytes,
    Some,
    Sequence,
    Map,
}

/// Combines two hashes in this order, with the finalizer of `SplitMix64`.
pub(super) const fn mix(first: u64, second: u64) -> u64 {
    let x = first.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29).wrapping_add(second);
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// A hash of the bytes of a text, in any order.
pub(super) fn hash_of_characters(text: &str) -> u64 {
    text.bytes().map(|byte| mix(Kind::Text as u64, byte.into())).fold(0, u64::wrapping_add)
}

const NIL: u64 = mix(Kind::Nil as u64, 0);

/// Whether a sequence of this type has the same order on all members. serde presents a `HashSet` like a `Vec`, and a
/// type may turn its set into a `Vec` while it is serialized. So only the declared type of a value tells.
fn has_order(declared: &str) -> bool {
    let pointers = [type_name::<Box<()>>(), type_name::<std::sync::Arc<()>>()].map(outer_type);
    let mut name = declared.trim_start_matches('&');
    while let Some(inner) = pointers.iter().find_map(|pointer| name.strip_prefix(pointer)) {
        name = inner;
    }

    let lists =
        [type_name::<Vec<()>>(), type_name::<VecDeque<()>>(), type_name::<LinkedList<()>>()];
    name.starts_with('[') || lists.iter().any(|list| name.starts_with(outer_type(list)))
}

/// Whether this type is a string, or a pointer to one.
#[inline]
fn is_text(declared: &str) -> bool {
    ["::String", "str", "str>"].iter().any(|end| declared.ends_with(end))
}

/// A type's name up to and including its first `<`.
fn outer_type(name: &str) -> &str {
    name.split_inclusive('<').next().unwrap_or(name)
}

/// Whether `T` is an `Arc` around a lock of the standard library or of `parking_lot`, whose content clones share. Few
/// correct states have one, so a sample can afford to look closer there.
fn is_shared_lock<T: ?Sized>() -> bool {
    let name = type_name::<T>();
    name.starts_with("alloc::sync::Arc<std::sync::")
        || name.starts_with("alloc::sync::Arc<lock_api::")
}

/// Whether a sequence of this type is a list, which may be in a lock.
fn is_list(declared: &str) -> bool {
    (declared.contains("Vec<") || declared.contains("VecDeque<")) && !declared.contains("Set<")
}

struct Walk<'o> {
    detail: Detail,
    max_depth: usize,
    outline: Option<&'o mut Outline>,
    /// The hash without order of the array or map that has just ended, if the walk is for [`Detail::Content`].
    unordered: Option<u64>,
}

impl Walk<'_> {
    fn hash<T: Serialize>(&mut self, value: &T) -> Hash {
        let field = self.outline.is_some().then_some(Outline::ROOT);
        Walker { walk: self, depth: 0, levels: 0, field, type_name: "", is_in_lock: false }
            .visit(value, field)
    }

    /// The hash without order of the value that has just given `hash`. Both are equal for a value without parts.
    #[inline]
    fn take_unordered(&mut self, hash: u64) -> u64 {
        self.unordered.take().unwrap_or(hash)
    }
}

/// Hashes one value.
struct Walker<'w, 'o> {
    walk: &'w mut Walk<'o>,
    /// The arrays and maps around the value.
    depth: usize,
    levels: usize,
    /// The value's place in the outline.
    field: Option<Field>,
    type_name: &'static str,
    is_in_lock: bool,
}

type Hash = Result<u64, CodecError>;

impl<'w, 'o> Walker<'w, 'o> {
    /// Hashes a value inside this one, and adds the hash to `field`.
    #[inline]
    fn visit<T: Serialize + ?Sized>(&mut self, value: &T, field: Option<Field>) -> Hash {
        let hash = self.inner(value, field)?;
        if let (Some(outline), Some(field)) = (&mut self.walk.outline, field) {
            outline.add(field, hash);
        }
        Ok(hash)
    }

    #[inline]
    fn inner<T: Serialize + ?Sized>(&mut self, value: &T, field: Option<Field>) -> Hash {
        if self.levels == MAX_LEVELS {
            return Err(CodecError::TooDeep { limit: MAX_LEVELS });
        }
        value.serialize(Walker {
            walk: self.walk,
            depth: self.depth,
            levels: self.levels + 1,
            field,
            type_name: type_name::<T>(),
            is_in_lock: self.is_in_lock || is_shared_lock::<T>(),
        })
    }

    #[inline]
    fn child(&mut self, name: &str) -> Option<Field> {
        self.walk.outline.as_mut()?.child(self.field?, name)
    }

    /// Enters an array or a map.
    #[inline]
    fn nest(mut self) -> Result<Self, CodecError> {
        self.depth += 1;
        if self.depth > self.walk.max_depth {
            return Err(CodecError::TooDeep { limit: self.walk.max_depth }); // it could not be decoded (V3)
        }
        Ok(self)
    }

    #[inline]
    fn bytes(&self, kind: Kind, bytes: &[u8]) -> u64 {
        let end = if self.is_in_lock { SAMPLED_END_IN_LOCK } else { SAMPLED_END };
        if self.walk.detail != Detail::Sample || bytes.len() <= 2 * end {
            return mix(kind as u64, XxHash3_64::oneshot(bytes));
        }
        let first = XxHash3_64::oneshot(&bytes[..end]);
        let last = XxHash3_64::oneshot(&bytes[bytes.len() - end..]);
        mix(mix(bytes.len() as u64, first), last)
    }

    #[inline]
    fn text(&self, text: &str) -> u64 {
        self.bytes(Kind::Text, text.as_bytes())
    }

    /// Hashes a value that is written as a text. Unless it is declared as one, it may be a set, so its order counts
    /// only where that of a list does. It may also be one of several spellings of a value.
    #[inline]
    fn written_text(&mut self, text: &str) -> u64 {
        if is_text(self.type_name) {
            return self.text(text);
        }

        let value = spelling::hash_of_value(text);
        let unordered =
            || mix(Kind::Text as u64, value.unwrap_or_else(|| hash_of_characters(text)));
        match self.walk.detail {
            Detail::Sample if value.is_some() => unordered(),
            Detail::Sample if !self.is_in_lock => mix(Kind::Text as u64, text.len() as u64),
            Detail::Sample => self.text(text),
            Detail::Types => unordered(),
            Detail::Content => {
                self.walk.unordered = Some(unordered());
                self.text(text)
            }
        }
    }

    #[inline]
    fn named(&self, type_name: &str, hash: u64) -> u64 {
        if self.walk.detail == Detail::Types { mix(self.text(type_name), hash) } else { hash }
    }

    /// `width` tells the integer types apart.
    #[inline]
    fn integer(&self, width: u64, high: u64, low: u64) -> u64 {
        let width = if self.walk.detail == Detail::Types { width << 8 } else { 0 };
        mix(mix(width + Kind::Integer as u64, high), low)
    }

    #[inline]
    fn compound(self, kind: Kind, name: &str, has_order: bool) -> Compounded<'w, 'o> {
        let head = if name.is_empty() { kind as u64 } else { self.named(name, kind as u64) };
        let parts = Parts { has_order, hash: 0 };
        Ok(Compound { walker: self.nest()?, head, parts, unordered: parts, key: ([0; 2], None) })
    }

    fn variant(self, kind: Kind, name: &str, variant: &str) -> Compounded<'w, 'o> {
        let mut walker = self.nest()?;
        let tag = walker.text(variant);
        walker.field = walker.child(variant);
        let compound = walker.compound(kind, name, matches!(kind, Kind::Sequence))?;
        Ok(Compound { head: mix(tag, compound.head), ..compound })
    }
}

type Compounded<'w, 'o> = Result<Compound<'w, 'o>, CodecError>;

macro_rules! integers {
    ($($method:ident $type:ty, $width:literal;)*) => {$(
        #[allow(clippy::cast_lossless, clippy::cast_sign_loss, trivial_numeric_casts)]
        #[inline]
        fn $method(self, value: $type) -> Hash {
            let value = value as u128; // extends the sign
            Ok(self.integer($width, (value >> 64) as u64, value as u64))
        }
    )*};
}

impl<'w, 'o> ser::Serializer for Walker<'w, 'o> {
    type Ok = u64;
    type Error = CodecError;
    type SerializeSeq = Compound<'w, 'o>;
    type SerializeTuple = Compound<'w, 'o>;
    type SerializeTupleStruct = Compound<'w, 'o>;
    type SerializeTupleVariant = Compound<'w, 'o>;
    type SerializeMap = Compound<'w, 'o>;
    type SerializeStruct = Compound<'w, 'o>;
    type SerializeStructVariant = Compound<'w, 'o>;

    integers! {
        serialize_u8 u8, 1; serialize_u16 u16, 2; serialize_u32 u32, 3; serialize_u64 u64, 4; serialize_u128 u128, 5;
        serialize_i8 i8, 6; serialize_i16 i16, 7; serialize_i32 i32, 8; serialize_i64 i64, 9; serialize_i128 i128, 10;
    }

    #[inline]
    fn serialize_bool(self, value: bool) -> Hash {
        Ok(mix(Kind::Bool as u64, value.into()))
    }

    fn serialize_f32(self, value: f32) -> Hash {
        let wide = Self::float(value.into());
        Ok(self.named("f32", wide))
    }

    fn serialize_f64(self, value: f64) -> Hash {
        Ok(Self::float(value))
    }

    fn serialize_char(self, value: char) -> Hash {
        Ok(self.named("char", self.text(value.encode_utf8(&mut [0; 4]))))
    }

    #[inline]
    fn serialize_str(mut self, value: &str) -> Hash {
        if let Some(outline) = self.walk.outline.as_mut().filter(|_| self.type_name == "str") {
            value.clone_into(&mut outline.last_name);
            self.child(value); // as a value, a `str` is the tag of an enum
        }
        Ok(self.written_text(value))
    }

    fn serialize_bytes(self, value: &[u8]) -> Hash {
        Ok(self.bytes(Kind::Bytes, value))
    }

    fn serialize_none(self) -> Hash {
        Ok(self.named("None", NIL))
    }

    fn serialize_some<T: Serialize + ?Sized>(mut self, value: &T) -> Hash {
        let hash = self.inner(value, self.field)?;
        let is_visible = hash == NIL || self.walk.detail == Detail::Types;
        Ok(if is_visible { mix(Kind::Some as u64, hash) } else { hash })
    }

    fn serialize_unit(self) -> Hash {
        Ok(NIL)
    }

    fn serialize_unit_struct(self, name: &'static str) -> Hash {
        Ok(self.compound(Kind::Sequence, name, true)?.finish())
    }

    fn serialize_unit_variant(mut self, name: &'static str, _: u32, variant: &'static str) -> Hash {
        if self.walk.outline.is_some() && self.type_name.ends_with("AdjacentlyTaggedEnumVariant") {
            self.child(variant);
        }
        Ok(self.named(name, self.text(variant)))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        mut self,
        name: &'static str,
        value: &T,
    ) -> Hash {
        let hash = self.inner(value, self.field)?;
        Ok(self.named(name, hash))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Hash {
        let mut map = self.compound(Kind::Map, name, false)?;
        map.field(variant, value)?;
        Ok(map.finish())
    }

    fn serialize_seq(self, _: Option<usize>) -> Compounded<'w, 'o> {
        let has_order = match self.walk.detail {
            Detail::Sample => self.is_in_lock && is_list(self.type_name),
            Detail::Types => false,
            Detail::Content => has_order(self.type_name),
        };
        let mut sequence = self.compound(Kind::Sequence, "", has_order)?;
        sequence.unordered.has_order = false;
        Ok(sequence)
    }

    fn serialize_tuple(self, _: usize) -> Compounded<'w, 'o> {
        self.compound(Kind::Sequence, "", true)
    }

    fn serialize_tuple_struct(self, name: &'static str, _: usize) -> Compounded<'w, 'o> {
        self.compound(Kind::Sequence, name, true)
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Compounded<'w, 'o> {
        self.variant(Kind::Sequence, name, variant)
    }

    fn serialize_map(self, _: Option<usize>) -> Compounded<'w, 'o> {
        self.compound(Kind::Map, "", false)
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Compounded<'w, 'o> {
        self.compound(Kind::Map, name, false)
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Compounded<'w, 'o> {
        self.variant(Kind::Map, name, variant)
    }

    fn collect_str<T: Display + ?Sized>(mut self, value: &T) -> Hash {
        let is_left_out = self.walk.detail == Detail::Sample && !self.is_in_lock;
        if is_left_out { Ok(0) } else { Ok(self.written_text(&value.to_string())) }
    }
}

impl Walker<'_, '_> {
    /// Processors differ in the sign and the payload of a NaN that they compute.
    const fn float(value: f64) -> u64 {
        mix(Kind::Float as u64, if value.is_nan() { u64::MAX } else { value.to_bits() })
    }
}

/// Hashes the parts of an array or a map.
struct Compound<'w, 'o> {
    walker: Walker<'w, 'o>,
    head: u64,
    parts: Parts,
    /// The same for the hash without order.
    unordered: Parts,
    /// Both hashes of the key whose value comes next, and that value's place in the outline.
    key: ([u64; 2], Option<Field>),
}

#[derive(Clone, Copy)]
struct Parts {
    has_order: bool,
    hash: u64,
}

impl Parts {
    const fn add(&mut self, hash: u64) {
        let part = mix(if self.has_order { self.hash } else { 0 }, hash.wrapping_add(1));
        self.hash = if self.has_order { part } else { self.hash.wrapping_add(part) };
    }
}

impl Compound<'_, '_> {
    /// Adds the value that has just given `hash`, with both hashes of its `key`.
    #[inline]
    fn add(&mut self, key: Option<[u64; 2]>, hash: u64) {
        self.parts.add(key.map_or(hash, |[key, _]| mix(key, hash)));
        if self.walker.walk.detail == Detail::Content {
            let hash = self.walker.walk.take_unordered(hash);
            self.unordered.add(key.map_or(hash, |[_, key]| mix(key, hash)));
        }
    }

    #[inline]
    fn element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), CodecError> {
        let field = self.walker.child(Outline::ANY);
        self.walker.visit(value, field).map(|hash| self.add(None, hash))
    }

    #[inline]
    fn field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<(), CodecError> {
        self.key = ([self.walker.text(name); 2], self.walker.child(name));
        self.value(value)
    }

    #[inline]
    fn value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), CodecError> {
        let (key, field) = self.key;
        self.walker.visit(value, field).map(|hash| self.add(Some(key), hash))
    }

    fn finish(self) -> u64 {
        if self.walker.walk.detail == Detail::Content {
            self.walker.walk.unordered = Some(mix(self.head, self.unordered.hash));
        }
        mix(self.head, self.parts.hash)
    }
}

macro_rules! compounds {
    ($($trait:ident $method:ident($($name:ident)?) => $part:ident;)*) => {$(
        impl ser::$trait for Compound<'_, '_> {
            type Ok = u64;
            type Error = CodecError;

            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &'static str,)? value: &T) -> Result<(), CodecError> {
                self.$part($($name,)? value)
            }

            fn end(self) -> Hash {
                Ok(self.finish())
            }
        }
    )*};
}

compounds! {
    SerializeSeq serialize_element() => element;
    SerializeTuple serialize_element() => element;
    SerializeTupleStruct serialize_field() => element;
    SerializeTupleVariant serialize_field() => element;
    SerializeStruct serialize_field(name) => field;
    SerializeStructVariant serialize_field(name) => field;
}

impl ser::SerializeMap for Compound<'_, '_> {
    type Ok = u64;
    type Error = CodecError;

    /// A struct with `flatten` is a map with keys of the type `str`. Other keys are data, which no message may show.
    #[inline]
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), CodecError> {
        let hash = self.walker.inner(key, None)?;
        let field = match &mut self.walker.walk.outline {
            Some(outline) if type_name::<T>() == "str" => {
                let name = std::mem::take(&mut outline.last_name);
                self.walker.child(&name)
            }
            _ => self.walker.child(Outline::ANY),
        };
        self.key = ([hash, self.walker.walk.take_unordered(hash)], field);
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), CodecError> {
        self.value(value)
    }

    fn end(self) -> Hash {
        Ok(self.finish())
    }
}

impl ser::Error for CodecError {
    fn custom<T: Display>(message: T) -> Self {
        Self::Encode(ser::Error::custom(message))
    }
}
