//! Finds the stored fields that a new version does not read (V8).
//!
//! serde reports no unknown field of tagged, untagged and flattened types, and a field with an alias is missing from a
//! new encoding just as a dropped one is. So comparing the stored encoding with a new one only yields suspects. Each is
//! then tried: its value is replaced, and if the result decodes to the same as before, nothing has read the field.
//!
//! A number that a narrower float rounds, and an element that a set merges with another, are tried in the same way: the
//! stored value is replaced by the one that has come back. So are the keys that a map merges.

use std::collections::{HashMap, HashSet};

use rmp::Marker;
use twox_hash::XxHash3_64;

use super::digest::mix;
use super::spelling;

/// A text that no stored field is expected to hold, as MessagePack.
const REPLACEMENT: &[u8] = b"\xa8\0oarlock";

/// Each trial decodes the whole value. Suspects with the same name, in structs with the same fields, share one.
const MAX_TRIALS: usize = 256;

/// How many shortened maps are tried within removed fields. Their keys may merge, so these trials only find the
/// structs among them, whose lost fields need a declaration of their own.
const MAX_REMOVED_MAPS: usize = 16;

/// How many new fields of a struct are considered as the new name of a stored one, and how many lost keys of a map are
/// tried.
const MAX_NEW_NAMES: usize = 16;

/// What a search looks for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Fields that are not read, and values that are not kept whole.
    Fields,
    /// Also keys of a map that merge.
    Upgrade,
    /// Fields whose names the new encoding lacks. If the same bytes decode to different values, trials show nothing.
    Names,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Findings {
    /// The name of the first field that has a value, is not read, and is not declared as removed; or of the outermost
    /// one around a value that is not kept whole.
    pub(crate) dropped: Option<String>,
    /// Whether a field is read under a name that is no longer written.
    pub(crate) has_alias: bool,
    /// Whether a field was added to a struct that does not skip unknown ones, as beside a flattened map. The earlier
    /// program would take it for data, or refuse it.
    pub(crate) has_exposed_field: bool,
}

/// Whether two encodings differ at most in the order within their arrays and maps. Both must be nested within the
/// limit.
pub(crate) fn has_same_content(mut one: &[u8], mut other: &[u8]) -> bool {
    if one == other {
        return true;
    }
    one.len() == other.len()
        && unordered_hash(&mut one, |_| None) == unordered_hash(&mut other, |_| None)
}

/// The number of values in an encoding, of which arrays, maps and keys are one each.
pub(super) fn count_values(mut rest: &[u8]) -> usize {
    std::iter::from_fn(|| token(&mut rest)).count()
}

/// Takes one value, and hashes it without regard to the order of elements and pairs. `of_text` may hash a text in place
/// of its bytes.
fn unordered_hash(rest: &mut &[u8], of_text: fn(&[u8]) -> Option<u64>) -> Option<u64> {
    let all = *rest;
    let (parts, width) = match token(rest)? {
        Token::Array(len) => (len, 1),
        Token::Map(len) => (len, 2),
        Token::Text(text) if let Some(hash) = of_text(text) => return Some(hash),
        _ => (0, 0),
    };
    let head = XxHash3_64::oneshot(&all[..all.len() - rest.len()]);

    let mut sum = head;
    for _ in 0..parts {
        let mut part = head;
        for _ in 0..width {
            part = mix(part, unordered_hash(rest, of_text)?);
        }
        sum = sum.wrapping_add(part);
    }
    Some(sum)
}

/// Compares `stored` with `again`, the encoding of what it decodes to. Both must be nested within the limit.
/// `hash_of` hashes the value that other bytes decode to, and `expected` is the hash for `stored`.
pub(crate) fn find(
    stored: &[u8],
    again: &[u8],
    removed: &[&str],
    scope: Scope,
    expected: u64,
    hash_of: &dyn Fn(&[u8]) -> Option<u64>,
) -> Findings {
    let mut search = Search {
        stored,
        again,
        removed,
        scope,
        expected,
        hash_of,
        trials: HashMap::new(),
        value_trials: HashSet::new(),
        grown_shapes: HashSet::new(),
        map_trials: HashMap::new(),
        maps_left: MAX_TRIALS,
        removed_maps_left: MAX_REMOVED_MAPS,
        field: None,
        findings: Findings::default(),
    };
    search.compare(stored, again);

    if search.trials.len() == MAX_TRIALS {
        log::warn!(
            "stored fields differ from this version's in too many ways; only {MAX_TRIALS} were checked"
        );
    }
    search.findings
}

struct Search<'a> {
    stored: &'a [u8],
    again: &'a [u8],
    removed: &'a [&'a str],
    scope: Scope,
    expected: u64,
    hash_of: &'a dyn Fn(&[u8]) -> Option<u64>,
    /// Whether a field is read, by its key and the keys of its struct in both encodings.
    trials: HashMap<(&'a [u8], [u64; 2]), bool>,
    /// The values that were tried, by their outermost field, their new key and their markers.
    value_trials: HashSet<([&'a [u8]; 2], [u8; 2])>,
    /// The structs with added fields that were tried, by their keys in both encodings.
    grown_shapes: HashSet<[u64; 2]>,
    /// Whether the keys of a map merge, by its keys in both encodings.
    map_trials: HashMap<[u64; 2], bool>,
    /// How many more maps may be tried, outside of removed fields and within them.
    maps_left: usize,
    removed_maps_left: usize,
    /// The key of the outermost field around the value that is being compared.
    field: Option<&'a [u8]>,
    findings: Findings,
}

/// A key and its value.
type Pair<'a> = (&'a [u8], &'a [u8]);

impl<'a> Search<'a> {
    /// Walks a stored value beside its counterpart, which is empty if there is none. A wrong counterpart, as in a hash
    /// set, yields more suspects, and their trials clear them.
    fn compare(&mut self, mut stored: &'a [u8], mut again: &'a [u8]) -> Option<()> {
        if self.findings.dropped.is_some() || has_same_content(stored, again) {
            return Some(());
        }
        if self.detect_loss(stored, again, &[]) {
            return Some(());
        }

        let whole = [stored, again];
        match (token(&mut stored)?, token(&mut again)) {
            (Token::Array(len), other) => (0..len).try_for_each(|_| {
                let other = matches!(other, Some(Token::Array(_))).then(|| split_value(&mut again));
                self.compare(split_value(&mut stored)?, other.flatten().unwrap_or_default())
            }),
            (Token::Map(len), Some(Token::Map(other))) => {
                let mut stored = pairs(stored, len)?;
                let mut again = pairs(again, other)?;
                if self.detect_merged_keys(whole, &stored, &again) {
                    self.note_dropped(self.outer_name());
                    stored = split_by_key(&stored, &again).0; // if that is declared, the other pairs may go
                }
                respell_keys(&mut again, &stored);
                self.compare_maps(whole[0], &stored, &again)
            }
            (Token::Map(len), _) => self.compare_maps(whole[0], &pairs(stored, len)?, &[]),
            _ => Some(()),
        }
    }

    /// `map` is the whole stored map.
    fn compare_maps(
        &mut self,
        map: &'a [u8],
        stored: &[Pair<'a>],
        again: &[Pair<'a>],
    ) -> Option<()> {
        let old: HashSet<_> = stored.iter().map(|(key, _)| *key).collect();
        let new: HashMap<_, _> = again.iter().copied().collect();
        let added: Vec<_> =
            again.iter().filter(|pair| !old.contains(pair.0)).take(MAX_NEW_NAMES).collect();
        let shapes = [shape(stored), shape(again)];
        // A struct that gains a field keeps its others, unlike two variants that a hash set has swapped.
        if old.is_empty() || old.iter().any(|key| new.contains_key(key)) {
            self.detect_exposed_field(map, &added, shapes);
        }

        let outer = self.field;
        let compared = stored.iter().try_for_each(|&(key, value)| {
            self.field = outer.or(Some(key));
            if let Some(other) = new.get(key) {
                return self.compare(value, other);
            }

            self.compare_missing(map, (key, value), shapes, &added)
        });
        self.field = outer;
        compared
    }

    /// Finds out by trials whether a struct has gained one of the `added` fields, and does not skip an unknown one.
    fn detect_exposed_field(&mut self, map: &'a [u8], added: &[&Pair<'a>], shapes: [u64; 2]) {
        let (Some(first), Some(last)) = (added.first(), added.last()) else { return };
        let may_try = self.scope == Scope::Upgrade
            && !self.findings.has_exposed_field
            && self.grown_shapes.len() < MAX_NEW_NAMES;
        if !may_try || !self.grown_shapes.insert(shapes) {
            return;
        }

        // A new field has its default, so storing it changes nothing. The pairs of a wrong counterpart do, and those of
        // a flattened map come first or last.
        let is_ignored = |pair: Pair<'a>| {
            self.decodes_the_same_with(map, &map_of(pairs_of(map).into_iter().chain([pair])))
        };
        self.findings.has_exposed_field = [**first, **last]
            .into_iter()
            .any(|pair| !is_ignored((REPLACEMENT, pair.1)) && is_ignored(pair));
    }

    /// Examines a stored pair whose key the new encoding lacks. `added` are the pairs that only the new encoding has.
    fn compare_missing(
        &mut self,
        map: &'a [u8],
        (key, value): Pair<'a>,
        shapes: [u64; 2],
        added: &[&Pair<'a>],
    ) -> Option<()> {
        let kind = token(&mut &*value)?;
        if let Token::Text(name) = token(&mut &*key)?
            && !self.detect_use(map, (key, value), shapes, added)
        {
            if !kind.is_empty() {
                self.note_dropped(name);
            }
            return Some(());
        }

        if added.iter().any(|(new_key, other)| self.detect_loss(value, other, new_key)) {
            return Some(());
        }

        let alike = added.iter().find(|pair| token(&mut &*pair.1) == Some(kind)).or(added.first());
        let (other_key, other) = alike.map_or_else(Pair::default, |pair| **pair);
        self.compare(key, other_key)?;
        self.compare(value, other)
    }

    fn is_removed(&self, name: &[u8]) -> bool {
        self.removed.iter().any(|removed| removed.as_bytes() == name)
    }

    fn note_dropped(&mut self, name: &[u8]) {
        if !self.is_removed(name) {
            self.findings.dropped.get_or_insert_with(|| printable(name));
        }
    }

    fn outer_name(&self) -> &'a [u8] {
        self.field.map_or(b"", name_of)
    }

    /// Finds out by a trial whether a map has come back shorter because several of its keys decode to one. `whole` are
    /// both maps.
    ///
    /// A map that the program filters is shorter too, and so is a struct that loses or combines fields.
    fn detect_merged_keys(
        &mut self,
        whole: [&'a [u8]; 2],
        stored: &[Pair<'a>],
        again: &[Pair<'a>],
    ) -> bool {
        if self.scope != Scope::Upgrade || again.len() >= stored.len() {
            return false;
        }
        let shapes = [shape(stored), shape(again)];
        if let Some(do_merge) = self.map_trials.get(&shapes) {
            return *do_merge;
        }

        let is_removed = self.is_removed(self.outer_name());
        let left = if is_removed { &mut self.removed_maps_left } else { &mut self.maps_left };
        if *left == 0 {
            return is_removed;
        }
        *left -= 1;

        let do_merge = self.decodes_the_same_with(whole[0], whole[1]) // otherwise it is a wrong counterpart
            && self.takes_repeated_key(whole[0], again)
            && self.is_each_an_entry(whole[0], &split_by_key(stored, again).1);
        self.map_trials.insert(shapes, do_merge);
        do_merge
    }

    /// Whether the new encoding of a map decodes to the same with a pair repeated, which a struct refuses. The pairs of
    /// a flattened map come first or last.
    fn takes_repeated_key(&self, stored: &'a [u8], pairs: &[Pair<'a>]) -> bool {
        let mut ends = pairs.first().into_iter().chain(pairs.last());
        ends.any(|pair| {
            self.decodes_the_same_with(stored, &map_of(pairs.iter().chain([pair]).copied()))
        })
    }

    /// Whether each of these pairs, given twice in place of their `map`, decodes to another value than no pair at all.
    /// A struct refuses a repeated field. An unknown field, and a pair that is filtered out, make no difference.
    fn is_each_an_entry(&self, map: &'a [u8], pairs: &[Pair<'a>]) -> bool {
        let [empty, two] = [0, 2].map(|len| [Marker::FixMap(len).to_u8()]);
        let of_empty = self.hash_with(map, &empty);
        pairs.iter().take(MAX_NEW_NAMES).all(|(key, value)| {
            let of_pair = self.hash_with(map, &[&two, *key, *value, *key, *value].concat());
            of_pair.is_some() && of_pair != of_empty
        })
    }

    /// Notes the field as dropped if less has come back of its stored value, and decoding that makes no difference.
    /// Returns whether any field was found dropped. `new_key` tells apart the fields that may be an alias's.
    fn detect_loss(&mut self, stored: &'a [u8], again: &'a [u8], new_key: &'a [u8]) -> bool {
        let is_less = match (token(&mut &*stored), token(&mut &*again)) {
            (Some(Token::Array(len)), Some(Token::Array(other))) => other < len,
            (Some(Token::Other), Some(Token::Other)) => is_rounded(stored, again),
            _ => false,
        };
        let name = self.outer_name();

        let may_try = is_less && !self.is_removed(name) && self.value_trials.len() < MAX_TRIALS / 4;
        if may_try {
            let is_untried = self.value_trials.insert(([name, new_key], [stored[0], again[0]]));
            if is_untried && self.decodes_the_same_with(stored, again) {
                self.note_dropped(name);
            }
        }
        self.findings.dropped.is_some()
    }

    fn decodes_the_same_with(&self, value: &'a [u8], replacement: &[u8]) -> bool {
        self.hash_with(value, replacement) == Some(self.expected)
    }

    fn hash_with(&self, value: &'a [u8], replacement: &[u8]) -> Option<u64> {
        let start = value.as_ptr().addr() - self.stored.as_ptr().addr();
        (self.hash_of)(
            &[&self.stored[..start], replacement, &self.stored[start + value.len()..]].concat(),
        )
    }

    /// serde refuses an alias beside its new name, which is among the `added` pairs. A field that is only left out,
    /// such as a `None`, makes no difference there. In a hash set, those pairs may be another element's.
    fn is_alias(&self, map: &'a [u8], key: &[u8], added: &[&Pair<'a>]) -> bool {
        let all = pairs_of(map).into_iter().chain(added.iter().map(|pair| **pair));
        let with_both = self.hash_with(map, &map_of(all.clone()));
        with_both.is_none()
            || with_both != self.hash_with(map, &map_of(all.filter(|pair| pair.0 != key)))
    }

    /// Finds out by a trial whether decoding reads a stored field, and notes if it does so through an alias.
    fn detect_use(
        &mut self,
        map: &'a [u8],
        (key, value): Pair<'a>,
        shapes: [u64; 2],
        added: &[&Pair<'a>],
    ) -> bool {
        if let Some(is_read) = self.trials.get(&(key, shapes)) {
            return *is_read;
        }
        if self.trials.len() == MAX_TRIALS {
            return true;
        }

        // Names are counted, since another struct may have a field of this name, and a set may have another order.
        let count = |bytes: &[u8]| bytes.windows(key.len()).filter(|window| *window == key).count();
        let is_read = match self.scope {
            Scope::Fields | Scope::Upgrade => !self.decodes_the_same_with(value, REPLACEMENT),
            Scope::Names => count(self.again) >= count(self.stored),
        };
        if is_read && !self.findings.has_alias && count(self.again) < count(self.stored) {
            self.findings.has_alias = !added.is_empty() && self.is_alias(map, key, added);
        }
        self.trials.insert((key, shapes), is_read);
        is_read
    }
}

/// The text of a key; empty if the key is no text.
pub(super) fn name_of(mut key: &[u8]) -> &[u8] {
    if let Some(Token::Text(name)) = token(&mut key) { name } else { b"" }
}

fn printable(name: &[u8]) -> String {
    String::from_utf8_lossy(name).escape_debug().collect()
}

/// The `stored` pairs whose keys `again` has, and the others.
fn split_by_key<'a>(stored: &[Pair<'a>], again: &[Pair<'a>]) -> (Vec<Pair<'a>>, Vec<Pair<'a>>) {
    let kept: HashSet<_> = again.iter().map(|(key, _)| *key).collect();
    stored.iter().partition(|(key, _)| kept.contains(key))
}

/// Gives each key of `again` its `stored` spelling, so that it is not taken for a new or a renamed field.
fn respell_keys<'a>(again: &mut [Pair<'a>], stored: &[Pair<'a>]) {
    let value_of = |mut key: &[u8]| {
        unordered_hash(&mut key, |text| spelling::hash_of_value(str::from_utf8(text).ok()?))
    };
    let missing = split_by_key(stored, again).1;
    if missing.is_empty() {
        return;
    }

    let spellings: HashMap<_, _> = missing.iter().map(|(key, _)| (value_of(key), *key)).collect();
    for (key, _) in again {
        *key = spellings.get(&value_of(key)).unwrap_or(key);
    }
}

fn pairs_of(mut map: &[u8]) -> Vec<Pair<'_>> {
    let Some(Token::Map(len)) = token(&mut map) else { return Vec::new() };
    pairs(map, len).unwrap_or_default()
}

fn map_of<'a>(pairs: impl Iterator<Item = Pair<'a>>) -> Vec<u8> {
    let parts: Vec<_> = pairs.flat_map(<[_; 2]>::from).collect();
    [&[Marker::Map32.to_u8()][..], &(parts.len() as u32 / 2).to_be_bytes(), &parts.concat()]
        .concat()
}

/// A hash of a map's keys, in any order.
fn shape(pairs: &[Pair<'_>]) -> u64 {
    pairs.iter().map(|(key, _)| XxHash3_64::oneshot(key)).fold(0, u64::wrapping_add)
}

/// Whether a stored number has come back as the nearest float, and that has another value.
#[expect(clippy::float_cmp, reason = "any difference is a loss")]
fn is_rounded(stored: &[u8], again: &[u8]) -> bool {
    use rmp::decode::{read_f32, read_f64, read_int};
    let whole = read_int::<i128, _>(&mut &*stored).ok();
    let wide = read_f64(&mut &*stored).ok();
    match (read_f32(&mut &*again), read_f64(&mut &*again)) {
        (Ok(again), _) => {
            whole.is_some_and(|whole| whole as f32 == again && whole != again as i128)
                || wide.is_some_and(|wide| wide as f32 == again && wide != f64::from(again))
        }
        (_, Ok(again)) => {
            whole.is_some_and(|whole| whole as f64 == again && whole != again as i128)
        }
        _ => false,
    }
}

fn pairs(mut rest: &[u8], len: u64) -> Option<Vec<Pair<'_>>> {
    (0..len).map(|_| Some((split_value(&mut rest)?, split_value(&mut rest)?))).collect()
}

/// Takes one value, with all that it contains.
pub(super) fn split_value<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let all = *rest;
    let mut missing = 1_u64;
    while missing > 0 {
        missing -= 1;
        match token(rest)? {
            Token::Array(len) => missing += len,
            Token::Map(len) => missing += 2 * len,
            _ => {}
        }
    }
    Some(&all[..all.len() - rest.len()])
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Token<'a> {
    Nil,
    Text(&'a [u8]),
    Bytes(&'a [u8]),
    /// The number of elements that follow.
    Array(u64),
    /// The number of pairs that follow.
    Map(u64),
    Other,
}

impl Token<'_> {
    const fn is_empty(self) -> bool {
        matches!(self, Self::Nil | Self::Array(0) | Self::Map(0) | Self::Text([]) | Self::Bytes([]))
    }
}

pub(super) fn token<'a>(rest: &mut &'a [u8]) -> Option<Token<'a>> {
    fn take<'a>(rest: &mut &'a [u8], len: u64) -> Option<&'a [u8]> {
        rest.split_off(..usize::try_from(len).ok()?)
    }
    fn length(rest: &mut &[u8], width: u64) -> Option<u64> {
        Some(take(rest, width)?.iter().fold(0, |len, byte| len << 8 | u64::from(*byte)))
    }

    let marker = Marker::from_u8(*rest.split_off_first()?);
    let len = match marker {
        Marker::FixStr(len) | Marker::FixArray(len) | Marker::FixMap(len) => len.into(),
        Marker::Str8 | Marker::Bin8 | Marker::Ext8 => length(rest, 1)?,
        Marker::Str16 | Marker::Bin16 | Marker::Ext16 | Marker::Array16 | Marker::Map16 => {
            length(rest, 2)?
        }
        Marker::Str32 | Marker::Bin32 | Marker::Ext32 | Marker::Array32 | Marker::Map32 => {
            length(rest, 4)?
        }
        Marker::U8 | Marker::I8 => 1,
        Marker::U16 | Marker::I16 | Marker::FixExt1 => 2,
        Marker::FixExt2 => 3,
        Marker::U32 | Marker::I32 | Marker::F32 => 4,
        Marker::FixExt4 => 5,
        Marker::U64 | Marker::I64 | Marker::F64 => 8,
        Marker::FixExt8 => 9,
        Marker::FixExt16 => 17,
        _ => 0,
    };

    Some(match marker {
        Marker::Null => Token::Nil,
        Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => Token::Array(len),
        Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => Token::Map(len),
        Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
            Token::Text(take(rest, len)?)
        }
        Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => Token::Bytes(take(rest, len)?),
        Marker::Ext8 | Marker::Ext16 | Marker::Ext32 => {
            take(rest, len + 1).map(|_| Token::Other)?
        }
        _ => take(rest, len).map(|_| Token::Other)?,
    })
}
