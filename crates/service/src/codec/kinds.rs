//! Finds stored values that a new version writes as another kind of value, such as a number as a text (V8).
//!
//! Sets and maps may come back in any order, so values are not paired up. Their kinds are counted instead, for each
//! place. A new field only raises counts, and a removed one only lowers them. A changed type does both in one place.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;

use rmp::Marker;

use super::dropped::{Token, name_of, split_value, token};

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

/// The outermost keys and tags around a value, the rest being empty. Six reach a field of a variant in a nested enum.
pub(super) type Keys<'a> = [&'a [u8]; 6];

/// The keys around each value whose kind differs. Both encodings must be nested within the limit.
pub(super) fn changed<'a>(stored: &'a [u8], again: &'a [u8]) -> Option<Vec<Keys<'a>>> {
    let by_place = counted(stored, again, |place, _| Some(place))?;
    let raised: HashSet<_> =
        by_place.iter().filter(|(_, count)| **count > 0).map(|((place, _), _)| place).collect();
    let changed: HashSet<_> = lowered(&by_place).filter(|place| raised.contains(place)).collect();
    if changed.is_empty() {
        return Some(Vec::new());
    }

    // Keys may be data, and then are many. So they are counted only for the places that have changed.
    let by_keys = counted(stored, again, |place, keys| changed.contains(&place).then_some(keys))?;
    Some(lowered(&by_keys).copied().collect())
}

fn lowered<G>(counts: &HashMap<(G, Kind), i64>) -> impl Iterator<Item = &G> {
    counts.iter().filter(|(_, count)| **count < 0).map(|((group, _), _)| group)
}

/// How many more values of each kind `again` has than `stored`, in each group that `group_of` gives.
fn counted<'a, G: Eq + Hash>(
    stored: &'a [u8],
    again: &'a [u8],
    group_of: impl Fn(Place<'a>, Keys<'a>) -> Option<G>,
) -> Option<HashMap<(G, Kind), i64>> {
    let mut counts = HashMap::new();
    for (mut bytes, step) in [(stored, -1), (again, 1)] {
        visit(&mut bytes, Place::default(), Keys::default(), &mut |place, keys, kind| {
            if let Some(group) = group_of(place, keys) {
                *counts.entry((group, kind)).or_default() += step;
            }
        })?;
    }
    Some(counts)
}

fn with<'a>(mut keys: Keys<'a>, key: &'a [u8]) -> Keys<'a> {
    if let Some(free) = keys.iter_mut().find(|key| key.is_empty()) {
        *free = key;
    }
    keys
}

/// Takes one value, and passes it and all that it contains to `count`.
fn visit<'a>(
    rest: &mut &'a [u8],
    place: Place<'a>,
    mut outer: Keys<'a>,
    count: &mut impl FnMut(Place<'a>, Keys<'a>, Kind),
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
    count(place, outer, kind);

    match token {
        Token::Array(len) => {
            let element = Place { depth: place.depth + 1, ..place };
            (0..len).try_for_each(|_| visit(rest, element, outer, count))
        }
        Token::Map(len) => (0..len).try_for_each(|at| {
            let key = split_value(rest)?;
            visit(&mut &*key, Place { is_key: true, ..place }, outer, count)?;

            let value = *rest;
            visit(rest, Place { key, ..Place::default() }, with(outer, key), count)?;
            // A tagged enum writes the name of its variant as its first value.
            if at == 0 && !name_of(value).is_empty() {
                outer = with(outer, &value[..value.len() - rest.len()]);
            }
            Some(())
        }),
        _ => Some(()),
    }
}
