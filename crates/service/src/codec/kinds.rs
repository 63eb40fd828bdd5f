//! Finds stored values that a new version writes as another kind of value, such as a number as a text (V8).
//!
//! Sets and maps may come back in any order, so values are not paired up. Their kinds are counted instead, for each
//! place. A new field only raises counts, and a removed one only lowers them. A changed type does both in one place.

use std::collections::{HashMap, HashSet};

use rmp::Marker;

use super::dropped::{Token, split_value, token};

/// The kinds of MessagePack. Widths do not count, since serde reads a number of any width that fits.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Kind {
    Bool,
    Integer,
    Float,
    Text,
    Bytes,
    Array,
    Map,
}

/// Where a value is, whatever the order of sets and maps.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Place<'a> {
    /// The innermost key around the value.
    key: &'a [u8],
    /// How many arrays lie between that key and the value.
    depth: usize,
    /// Whether the value is itself a key of the map there.
    is_key: bool,
}

/// The outermost keys around a value, the rest being empty. Four reach a field of a variant in a nested enum.
pub(super) type Keys<'a> = [&'a [u8]; 4];

/// How many more values the new encoding has than the stored one, and the keys around the first of them.
type Counts<'a> = HashMap<(Place<'a>, Kind), (i64, Keys<'a>)>;

/// The keys around each value whose kind differs. Both encodings must be nested within the limit.
pub(super) fn changed<'a>(mut stored: &'a [u8], mut again: &'a [u8]) -> Option<Vec<Keys<'a>>> {
    let mut counts = Counts::new();
    count(&mut stored, Place::default(), Keys::default(), -1, &mut counts)?;
    count(&mut again, Place::default(), Keys::default(), 1, &mut counts)?;

    let raised = counts.iter().filter(|(_, (count, _))| *count > 0);
    let raised: HashSet<_> = raised.map(|((place, _), _)| place).collect();
    let changed =
        counts.iter().filter(|((place, _), (count, _))| *count < 0 && raised.contains(place));
    Some(changed.map(|(_, (_, outer))| *outer).collect())
}

/// Takes one value, and adds `step` to the counts of all that it contains.
fn count<'a>(
    rest: &mut &'a [u8],
    place: Place<'a>,
    outer: Keys<'a>,
    step: i64,
    counts: &mut Counts<'a>,
) -> Option<()> {
    let marker = Marker::from_u8(*rest.first()?);
    let token = token(rest)?;
    let kind = match (token, marker) {
        (Token::Nil, _) | (_, Marker::FixExt1) => return Some(()), // an option without a value
        (Token::Text(_), _) => Kind::Text,
        (Token::Bytes(_), _) => Kind::Bytes,
        (Token::Array(_), _) => Kind::Array,
        (Token::Map(_), _) => Kind::Map,
        (Token::Other, Marker::True | Marker::False) => Kind::Bool,
        (Token::Other, Marker::F32 | Marker::F64) => Kind::Float,
        (Token::Other, _) => Kind::Integer,
    };
    counts.entry((place, kind)).or_insert((0, outer)).0 += step;

    match token {
        Token::Array(len) => {
            let element = Place { depth: place.depth + 1, ..place };
            (0..len).try_for_each(|_| count(rest, element, outer, step, counts))
        }
        Token::Map(len) => (0..len).try_for_each(|_| {
            let key = split_value(rest)?;
            count(&mut &*key, Place { is_key: true, ..place }, outer, step, counts)?;

            let mut around_value = outer;
            if let Some(free) = around_value.iter_mut().find(|key| key.is_empty()) {
                *free = key;
            }
            count(rest, Place { key, ..Place::default() }, around_value, step, counts)
        }),
        _ => Some(()),
    }
}
