//! Random values of every kind in serde's data model, under each of its representations: a value comes back equal, or
//! is refused (V3).

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap, HashSet};

use fastrand::Rng;
use oarlock_raftnode::Bytes;
use serde::{Deserialize, Serialize};

use super::{Marking, decode_answer, encode_answer, fingerprint};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Value {
    Nothing,
    Unit(()),
    Marker(Marker),
    Bool(bool),
    Unsigned(u8, u16, u32, u64),
    Signed(i8, i16, i32, i64),
    Wide { unsigned: u128, signed: i128 },
    Floats(f32, f64),
    Char(char),
    Text(String),
    Bytes(Blob),
    Optional(Option<Box<Self>>),
    Patch(Option<Option<Box<Self>>>),
    Flag(Option<()>),
    Newtype(Newtype),
    Pair(Box<Pair>),
    Tuple(Box<(Self, Self)>),
    List(Vec<Self>),
    Set(HashSet<i16>),
    Map(HashMap<String, Self>),
    Keyed(BTreeMap<(u8, Option<Option<bool>>), Self>),
    Record(Box<Record>),
    Internal(Internal),
    Adjacent(Adjacent),
    Untagged(Untagged),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Marker;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Newtype(Box<Value>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Pair(Value, Option<Marker>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Record {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    note: Option<Option<u8>>,
    #[serde(flatten)]
    rest: BTreeMap<String, Value>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Internal {
    Empty,
    Full { value: Box<Value> },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "content")]
enum Adjacent {
    Empty,
    Full(Box<Value>),
}

/// Earlier variants accept some values of later ones.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Narrow(u8),
    Signed(i32),
    Single(f32),
    Double(f64),
    Whole(u64),
    Char(char),
    Text(String),
    Short { first: u8 },
    Long { first: u8, second: u8 },
    List(Vec<u8>),
    Tuple(u8, u8),
}

#[derive(Clone, Debug, PartialEq)]
struct Blob(Bytes);

impl Serialize for Blob {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        std::ffi::CString::deserialize(from).map(|text| Self(text.into_bytes().into()))
    }
}

/// Small numbers often, since they are encoded differently, and fit more types.
fn number(rng: &mut Rng) -> u128 {
    rng.u128(..) >> [0, 64, 96, 112, 120, 126][rng.usize(..6)]
}

fn text(rng: &mut Rng) -> String {
    ["", "a", "é", "note", "kind", "two words"][rng.usize(..6)].into()
}

#[expect(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_precision_loss)]
fn value(rng: &mut Rng, depth: u8) -> Value {
    let inner = |rng: &mut Rng| value(rng, depth.saturating_sub(1));
    let boxed = |rng: &mut Rng| Box::new(inner(rng));
    let (n, len) = (number(rng), rng.usize(..4));
    match rng.u8(..if depth == 0 { 14 } else { 25 }) {
        0 => Value::Nothing,
        1 => Value::Unit(()),
        2 => Value::Marker(Marker),
        3 => Value::Bool(rng.bool()),
        4 => Value::Unsigned(n as u8, n as u16, n as u32, n as u64),
        5 => Value::Signed(n as i8, n as i16, n as i32, n as i64),
        6 => Value::Wide { unsigned: n, signed: n as i128 },
        7 => Value::Floats(n as f32 / 3.0, [f64::INFINITY, f64::MIN_POSITIVE, n as f64, 0.1][len]),
        8 => Value::Char(rng.char(..)),
        9 => Value::Text(text(rng)),
        10 => Value::Bytes(Blob((0..len).map(|_| rng.u8(1..)).collect())),
        11 => Value::Flag((len == 0).then_some(())),
        12 => Value::Set((0..4 * len).map(|_| rng.i16(..)).collect()),
        13 => Value::Untagged(match rng.u8(..11) {
            0 => Untagged::Narrow(n as u8),
            1 => Untagged::Signed(n as i32),
            2 => Untagged::Single(n as f32),
            3 => Untagged::Double(n as f64),
            4 => Untagged::Whole(n as u64),
            5 => Untagged::Char(rng.char(..)),
            6 => Untagged::Text(text(rng)),
            7 => Untagged::Short { first: 1 },
            8 => Untagged::Long { first: 1, second: 2 },
            9 => Untagged::List(vec![1; len]),
            _ => Untagged::Tuple(1, 2),
        }),
        14 => Value::Optional((len > 0).then(|| boxed(rng))),
        15 => Value::Patch((len > 0).then(|| (len > 1).then(|| boxed(rng)))),
        16 => Value::Newtype(Newtype(boxed(rng))),
        17 => Value::Pair(Box::new(Pair(inner(rng), (len > 1).then_some(Marker)))),
        18 => Value::Tuple(Box::new((inner(rng), inner(rng)))),
        19 => Value::List((0..len).map(|_| inner(rng)).collect()),
        20 => Value::Map((0..len).map(|_| (text(rng), inner(rng))).collect()),
        21 => {
            let key =
                |rng: &mut Rng| (rng.u8(..2), [None, Some(Some(true)), Some(None)][rng.usize(..3)]);
            Value::Keyed((0..len).map(|_| (key(rng), inner(rng))).collect())
        }
        22 => Value::Record(Box::new(Record {
            note: [None, None, Some(Some(1)), Some(None)][len],
            rest: (0..rng.usize(..3)).map(|_| (text(rng), inner(rng))).collect(),
        })),
        23 if len == 0 => Value::Internal(Internal::Empty),
        23 => Value::Internal(Internal::Full { value: boxed(rng) }),
        _ if len == 0 => Value::Adjacent(Adjacent::Empty),
        _ => Value::Adjacent(Adjacent::Full(boxed(rng))),
    }
}

#[test]
fn each_value_comes_back_equal_or_is_refused() {
    let (mut accepted, mut changed) = (0, 0);
    for seed in 0..5000 {
        let value = value(&mut Rng::with_seed(seed), 3);
        let unchecked =
            super::encode(Vec::new(), &value).and_then(|bytes| decode_answer::<Value>(&bytes));

        match (encode_answer(&value, usize::MAX), unchecked) {
            (Ok(bytes), _) => {
                let again: Value = decode_answer(&bytes).expect("it was decoded before");
                assert_eq!(again, value, "V3: seed {seed}");
                assert_eq!(
                    fingerprint(&again).ok(),
                    fingerprint(&value).ok(),
                    "seed {seed}: {value:?}"
                );
                accepted += 1;
            }
            (Err(error), Ok(again)) => {
                assert_ne!(
                    again, value,
                    "seed {seed}: it is refused without need, because {error}"
                );
                changed += 1;
            }
            (Err(_), Err(_)) => {}
        }
    }
    assert!(accepted > 3000 && changed > 300, "{accepted} accepted, {changed} changed");
}

/// V4. Only an untagged enum, or a flattened key that is also a field, still changes a state.
#[test]
fn a_snapshot_keeps_nested_options_under_each_representation() {
    let mut nested = 0;
    for seed in 0..5000 {
        let (value, is_used) = (value(&mut Rng::with_seed(seed), 3), Cell::new(false));
        let text = format!("{value:?}");
        // serde buffers tagged and flattened values, and has no buffer for 128 bits or for a unit struct.
        if ["Untagged", "Wide", "Marker", "\"note\""].iter().any(|it| text.contains(it)) {
            continue;
        }
        let bytes = super::encode(Vec::new(), &Marking::new(&value, &is_used)).expect("it encodes");
        let again = super::decode_body::<Value>(&bytes, true);
        assert_eq!(again.as_ref().ok(), Some(&value), "V4: seed {seed}: {again:?}");
        if !is_used.get() {
            assert_eq!(super::encode(Vec::new(), &value).ok(), Some(bytes), "seed {seed}");
        }
        nested += u32::from(is_used.get());
    }
    assert!(nested > 200, "{nested}");
}
