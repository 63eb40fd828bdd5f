//! How deep the messages of a command are nested, counted on its bytes.
//!
//! A recursive decoder has a depth limit, and a member that cannot decode an entry ends. So the state machine has a
//! limit of its own: every member of every version refuses a deeper command. This module measures the depth without
//! decoding (S1).

/// The limit of nested messages in a command, without the command itself. It is the limit of `prost` 0.14,
/// which defines machine level 0. Entries must keep their meaning, so the number never changes.
pub(crate) const MAX_DEPTH: usize = 100;

// Protobuf's wire types.
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const DELIMITED: u64 = 2;
const START_GROUP: u64 = 3;
const END_GROUP: u64 = 4;
const FIXED_32: u64 = 5;

/// The messages of a command at `Level::NoHistory`, each with the fields that it has there (see `proto`). Never
/// extended: a field that was added later counts like any unknown field, as one level of nesting more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Command,
    Range,
    Put,
    DeleteRange,
    Txn,
    Compare,
    RequestOp,
    /// An unknown field with this number that is a group: protobuf's old form of nesting, closed by an end tag.
    Group(u64),
}

/// What a field holds.
enum Field {
    Value,
    Message(Kind),
    Unknown,
}

impl Kind {
    const fn field(self, number: u64) -> Field {
        match (self, number) {
            (Self::Command, 1) | (Self::RequestOp, 2) => Field::Message(Self::Put),
            (Self::Command, 2) | (Self::RequestOp, 3) => Field::Message(Self::DeleteRange),
            (Self::Command, 3) | (Self::RequestOp, 4) => Field::Message(Self::Txn),
            (Self::RequestOp, 1) => Field::Message(Self::Range),
            (Self::Txn, 1) => Field::Message(Self::Compare),
            (Self::Txn, 2 | 3) => Field::Message(Self::RequestOp),
            (Self::Range, 1..=13)
            | (Self::Put, 1..=6)
            | (Self::DeleteRange, 1..=3)
            | (Self::Compare, 1..=8 | 64) => Field::Value,
            _ => Field::Unknown,
        }
    }
}

/// Whether the command in `data` is nested deeper than [`MAX_DEPTH`]. False for malformed bytes, which the decoder
/// reports.
pub(crate) fn is_too_deep(data: &[u8]) -> bool {
    let mut open = Vec::with_capacity(4); // enough for the puts of a transaction
    open.push((Kind::Command, data.len()));
    Walk { data, at: 0, open }.finds_too_deep().unwrap_or(false)
}

/// A walk through a command's fields, in their order.
struct Walk<'a> {
    data: &'a [u8],
    at: usize,
    /// The messages around `at`, the outermost first, each with its end. At most [`MAX_DEPTH`] + 1.
    open: Vec<(Kind, usize)>,
}

impl Walk<'_> {
    /// Returns `None` for malformed bytes.
    fn finds_too_deep(&mut self) -> Option<bool> {
        while let Some(&(kind, end)) = self.open.last() {
            if self.at == end {
                if matches!(kind, Kind::Group(_)) {
                    return None; // without its end tag
                }
                self.open.pop();
                continue;
            }

            let key = self.varint(end)?;
            let number = key >> 3;
            let wire_type = key & 7;
            if wire_type == END_GROUP {
                if kind != Kind::Group(number) {
                    return None;
                }
                self.open.pop();
                continue;
            }

            let field = kind.field(number);
            if !matches!(field, Field::Value) && self.open.len() > MAX_DEPTH {
                return Some(true);
            }

            let len = match wire_type {
                VARINT => self.varint(end).map(|_| 0)?,
                FIXED_64 => 8,
                DELIMITED => usize::try_from(self.varint(end)?).ok()?,
                START_GROUP => 0,
                FIXED_32 => 4,
                _ => return None,
            };
            let past = self.at.checked_add(len).filter(|past| *past <= end)?;
            match (field, wire_type) {
                (Field::Message(inner), DELIMITED) => self.open.push((inner, past)),
                (Field::Unknown, START_GROUP) => self.open.push((Kind::Group(number), end)),
                (_, START_GROUP) => return None,
                _ => self.at = past,
            }
        }
        Some(false)
    }

    /// Not prost's function, which refuses some tenth bytes: the verdict on an entry must never change.
    fn varint(&mut self, end: usize) -> Option<u64> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = *self.data.get(self.at..end)?.first()?;
            self.at += 1;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;
    use prost::Message;

    use super::*;
    use crate::pb::Command;

    fn field(number: u8, content: &[u8]) -> Vec<u8> {
        let mut field = vec![number << 3 | 2];
        prost::encode_length_delimiter(content.len(), &mut field).expect("memory");
        field.extend_from_slice(content);
        field
    }

    /// A transaction that holds another, and so on, with `inner` in the innermost operation.
    fn nested(levels: usize, inner: &[u8]) -> Vec<u8> {
        let innermost = field(2, inner);
        let txn = (0..levels).fold(innermost, |txn, _| field(2, &field(4, &txn)));
        field(3, &txn)
    }

    #[test]
    fn the_limit_is_what_the_first_version_could_decode() {
        let put = field(2, &field(1, b"k"));
        let (most, more) = (nested(48, &put), nested(49, &put));
        assert!(!is_too_deep(&most));
        assert_matches!(Command::decode(&most[..]), Ok(_));
        assert!(is_too_deep(&more));
        assert_matches!(Command::decode(&more[..]), Err(_));
        // An empty operation is two levels less.
        assert!(!is_too_deep(&nested(49, &[])));
        assert!(is_too_deep(&nested(50, &[])));
        // The walk is not recursive, so no depth overflows the stack.
        assert!(is_too_deep(&nested(20_000, &put)));
    }

    #[test]
    fn bytes_without_sense_are_left_to_the_decoder() {
        let whole = nested(3, &field(2, &field(1, b"key")));
        for len in 1..whole.len() {
            assert!(!is_too_deep(&whole[..len]), "cut at {len}");
        }
        for bytes in [&[0x1a, 0xff][..], &[0x1c], &[0x0e], &[0x23, 0x2c], &[0x80; 11]] {
            assert!(!is_too_deep(bytes) && Command::decode(bytes).is_err(), "{bytes:x?}");
        }
    }

    /// The content of the innermost message: nothing, a known or an unknown field, or groups.
    fn end() -> impl Strategy<Value = Vec<u8>> {
        let group = (0..4_usize).prop_map(|levels| {
            let opened = vec![15 << 3 | 3; levels];
            [opened, vec![15 << 3 | 4; levels]].concat()
        });
        let unknown = (14..16_u8).prop_map(|number| vec![number << 3, 1]);
        prop_oneof![Just(Vec::new()), Just(vec![3 << 3 | 2, 1, b'k']), unknown, group]
    }

    proptest! {
        /// A command is too deep exactly if the decoder of level 0 refuses it for its depth. If this fails after
        /// an update of `prost`, the decoder has changed: keep the rule as it is.
        #[test]
        fn the_count_agrees_with_the_decoder(
            levels in 44..52_usize,
            numbers in proptest::collection::vec(1..5_u8, 3),
            end in end(),
        ) {
            // The field numbers choose further nested messages in the innermost operation.
            let inner = numbers.iter().fold(end, |inner, number| field(*number, &inner));
            let command = nested(levels, &inner);
            match Command::decode(&command[..]) {
                Ok(_) => prop_assert!(!is_too_deep(&command)),
                Err(error) => {
                    let limit = error.to_string().contains("recursion limit");
                    prop_assert_eq!(is_too_deep(&command), limit, "{}", error);
                }
            }
        }
    }
}
