//! The range of keys in a request.

use bytes::Bytes;

/// The `range_end` for all keys that begin with `prefix`, which is the `key` of the request.
///
/// ```
/// use oarlock_kv::{pb::RangeRequest, prefix_end};
///
/// let users = RangeRequest { key: "users/".into(), range_end: prefix_end("users/"), ..Default::default() };
/// assert_eq!(users.range_end, "users0"); // the first key after them
/// let all = RangeRequest { key: "\0".into(), range_end: prefix_end(""), ..Default::default() };
/// assert_eq!(all.range_end, "\0"); // no end
/// ```
#[must_use]
pub fn prefix_end(prefix: impl AsRef<[u8]>) -> Bytes {
    let prefix = prefix.as_ref();
    match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat().into(),
        None => Bytes::from_static(&[0]), // nothing is after them
    }
}

/// The keys from one to another.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Span {
    /// The first key.
    pub(crate) from: Bytes,
    /// Where the span ends.
    pub(crate) end: End,
}

/// Where a span ends.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End {
    /// The span has only its first key.
    Here,
    /// Before this key.
    Before(Bytes),
    /// The span has no upper bound.
    Never,
}

impl Span {
    /// Interprets `key` and `range_end` as etcd does. An empty end means only `key`. An end of one zero byte means all
    /// keys from `key` on. Any other end that is not after `key` means no keys.
    pub(crate) fn new(key: &Bytes, range_end: &Bytes) -> Self {
        let end = match range_end.as_ref() {
            [] => End::Here,
            [0] => End::Never,
            _ => End::Before(range_end.clone()),
        };
        Self { from: key.clone(), end }
    }

    /// The `range_end` that [`new`](Self::new) was given.
    pub(crate) fn range_end(&self) -> &[u8] {
        match &self.end {
            End::Here => &[],
            End::Before(end) => end,
            End::Never => &[0],
        }
    }

    /// Whether `key` is in the span.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            End::Here => *key == *self.from,
            End::Before(end) => *self.from <= *key && *key < **end,
            End::Never => *self.from <= *key,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_after_the_last_key_that_begins_with_it() {
        let keys: [&[u8]; 8] =
            [b"a", b"a\xfe", b"a\xff", b"a\xff\xff", b"a\xff\xff0", b"b", b"\xff", b"\xff\xff1"];
        for prefix in keys.map(|key| &key[..key.len().min(2)]) {
            let span = Span::new(&Bytes::copy_from_slice(prefix), &prefix_end(prefix));
            for key in keys {
                assert_eq!(span.contains(key), key.starts_with(prefix), "{key:?} in {prefix:?}");
            }
        }
    }
}
