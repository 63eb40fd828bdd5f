//! The window of applied proposals.

use std::collections::BTreeMap;

use oarlock_membership::ProposalId;

/// Whether a proposal that was committed takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It is the first of its id: apply it.
    First,
    /// It was applied before: the entry is a duplicate and has no effect.
    Duplicate,
    /// The id is older than the remembered ones of its origin, or belongs to an earlier incarnation. Whether it was
    /// applied is unknown, so it has no effect. Its proposer no longer waits.
    Stale,
}

/// The deduplication window: the ids of applied proposals, as far back as necessary. They show which entries are
/// duplicates and must have no effect.
///
/// A follower forwards a proposal once per attempt, but the network may duplicate it, and a leader may append it twice.
/// Every member applies the same entries through the same window, which is part of each snapshot, and so comes to the
/// same verdicts.
///
/// For each origin it remembers one incarnation and the last [`SPAN`](Self::SPAN) sequence numbers, which takes up to
/// 2 KiB; for a removed member, after [`close`](Self::close), only a few bytes.
///
/// ```
/// # use oarlock_wire::{Verdict, Window};
/// # use oarlock_membership::ProposalId;
/// let mut window = Window::new();
/// let id = ProposalId { origin: 1, incarnation: 1, sequence: 7 };
/// assert_eq!(window.accept(id), Verdict::First);
/// assert_eq!(window.accept(id), Verdict::Duplicate);
/// assert_eq!(window.accept(ProposalId { sequence: 6, ..id }), Verdict::First, "order does not matter");
/// ```
#[doc(alias = "deduplication")]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Window {
    origins: BTreeMap<u64, Origin>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Origin {
    incarnation: u64,
    highest: u64,
    /// Bit `sequence % SPAN` tells whether it was seen, for those in `(highest - SPAN, highest]`. Others are zero.
    /// `None` once closed: nothing of this incarnation is accepted any more.
    /// It has the length that `resized` gives it for `highest`, so that equal windows compare equal.
    seen: Option<Box<[u64]>>,
}

const WORDS: usize = 256;
const SPAN: u64 = WORDS as u64 * 64;

/// Why bytes cannot be read as a window. The head of the snapshot that contains them must not be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WindowError {
    /// The bytes are not the protobuf of a window.
    #[error("not a window of proposals: {0}")]
    Malformed(#[from] prost::DecodeError),
    /// The bytes are valid protobuf, but no window is encoded like this.
    #[error("an inconsistent window of proposals: {0}")]
    Inconsistent(&'static str),
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct WindowRecord {
    #[prost(message, repeated, tag = "1")]
    origins: Vec<OriginRecord>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct OriginRecord {
    #[prost(fixed64, tag = "1")]
    origin: u64,
    #[prost(uint64, tag = "2")]
    incarnation: u64,
    #[prost(uint64, tag = "3")]
    highest: u64,
    /// Little-endian words without the zeros at the end.
    #[prost(bytes = "bytes", tag = "4")]
    seen: bytes::Bytes,
    #[prost(bool, tag = "5")]
    closed: bool,
}

impl Window {
    /// How many sequence numbers of an origin are remembered. Within them, a late proposal is told from a duplicate.
    pub const SPAN: u64 = SPAN;

    /// A window without applied proposals.
    #[must_use]
    pub const fn new() -> Self {
        Self { origins: BTreeMap::new() }
    }

    /// Decides whether a committed proposal takes effect, and remembers it. Call it once for each, in the order of the
    /// log.
    #[inline]
    pub fn accept(&mut self, id: ProposalId) -> Verdict {
        match self.origins.get_mut(&id.origin) {
            Some(origin) if id.incarnation == origin.incarnation => origin.accept(id.sequence),
            Some(origin) if id.incarnation < origin.incarnation => Verdict::Stale,
            _ => self.begin_incarnation(id),
        }
    }

    #[cold]
    fn begin_incarnation(&mut self, id: ProposalId) -> Verdict {
        self.origins.insert(id.origin, Origin::new(id));
        self.accept(id)
    }

    /// Forgets the sequence numbers of a member that was removed from the cluster. No proposal of this incarnation
    /// takes effect any more, even if it is still in flight. A later incarnation, after a rescue, starts again.
    pub fn close(&mut self, origin: u64) {
        if let Some(origin) = self.origins.get_mut(&origin) {
            origin.seen = None;
            origin.highest = 0;
        }
    }

    /// The highest id of `origin` that was applied.
    #[doc(hidden)]
    #[must_use]
    pub fn highest(&self, origin: u64) -> Option<ProposalId> {
        let known = self.origins.get(&origin)?;
        Some(ProposalId { origin, incarnation: known.incarnation, sequence: known.highest })
    }

    /// How many origins are remembered.
    #[must_use]
    pub fn origins(&self) -> usize {
        self.origins.len()
    }

    /// Encodes; equal windows give equal bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        prost::Message::encode_to_vec(&self.to_record())
    }

    /// Decodes what [`encode`](Self::encode) wrote.
    ///
    /// # Errors
    /// The bytes are not a window.
    pub fn decode(bytes: &[u8]) -> Result<Self, WindowError> {
        <WindowRecord as prost::Message>::decode(bytes)?.try_into()
    }

    pub(crate) fn to_record(&self) -> WindowRecord {
        let origins = self.origins.iter().map(|(&id, origin)| OriginRecord {
            origin: id,
            incarnation: origin.incarnation,
            highest: origin.highest,
            seen: origin.seen.as_deref().map(trimmed).unwrap_or_default().into(),
            closed: origin.seen.is_none(),
        });
        WindowRecord { origins: origins.collect() }
    }
}

impl Origin {
    /// An origin just before it accepts `id`. All ids before its window count as seen.
    fn new(id: ProposalId) -> Self {
        Self { incarnation: id.incarnation, highest: 0, seen: Some(Box::new([0])) }
    }

    #[inline]
    fn accept(&mut self, sequence: u64) -> Verdict {
        let Some(seen) = &mut self.seen else { return Verdict::Stale };
        let (word, bit) = place(sequence);
        if sequence > self.highest {
            // Nearly always, this is the next number, and its bit exists.
            if sequence - self.highest > 1 || word >= seen.len() {
                move_up(seen, self.highest, sequence);
            }
            self.highest = sequence;
        } else if self.highest - sequence >= SPAN {
            return Verdict::Stale;
        } else if seen[word] & bit != 0 {
            return Verdict::Duplicate;
        }
        seen[word] |= bit;
        Verdict::First
    }
}

/// Makes room for `sequence`, and clears the bits that the numbers between `highest` and it reuse.
#[cold]
fn move_up(seen: &mut Box<[u64]>, highest: u64, sequence: u64) {
    if place(sequence.min(SPAN - 1)).0 >= seen.len() {
        *seen = resized(seen, sequence);
    }
    if sequence - highest >= SPAN {
        return seen.fill(0);
    }
    for skipped in highest + 1..sequence {
        let (word, bit) = place(skipped);
        seen[word] &= !bit;
    }
}

const fn place(sequence: u64) -> (usize, u64) {
    let slot = sequence % SPAN;
    ((slot / 64) as usize, 1 << (slot % 64))
}

const fn is_seen(seen: &[u64], sequence: u64) -> bool {
    let (word, bit) = place(sequence);
    seen[word] & bit != 0
}

/// A copy with room for the bits up to `highest`. The length doubles, so an origin with few proposals takes little.
#[cold]
fn resized(seen: &[u64], highest: u64) -> Box<[u64]> {
    let words = (place(highest.min(SPAN - 1)).0 + 1).next_power_of_two();
    (0..words).map(|word| seen.get(word).copied().unwrap_or(0)).collect()
}

fn trimmed(seen: &[u64]) -> Vec<u8> {
    let used = seen.iter().rposition(|word| *word != 0).map_or(0, |last| last + 1);
    seen[..used].iter().flat_map(|word| word.to_le_bytes()).collect()
}

impl TryFrom<WindowRecord> for Window {
    type Error = WindowError;

    fn try_from(record: WindowRecord) -> Result<Self, WindowError> {
        let mut origins = BTreeMap::new();
        let mut previous = None;
        for record in record.origins {
            if previous >= Some(record.origin) {
                return Err(WindowError::Inconsistent("origins are not in order"));
            }
            previous = Some(record.origin);
            origins.insert(record.origin, record.try_into()?);
        }
        Ok(Self { origins })
    }
}

impl TryFrom<OriginRecord> for Origin {
    type Error = WindowError;

    fn try_from(record: OriginRecord) -> Result<Self, WindowError> {
        let OriginRecord { incarnation, highest, seen: bytes, closed, .. } = record;
        if closed {
            if highest != 0 || !bytes.is_empty() {
                return Err(WindowError::Inconsistent("a closed origin remembers proposals"));
            }
            return Ok(Self { incarnation, highest: 0, seen: None });
        }

        let (words, rest) = bytes.as_chunks::<8>();
        if !rest.is_empty() || words.len() > WORDS || words.last() == Some(&[0; 8]) {
            return Err(WindowError::Inconsistent("an origin's bits are cut off or padded"));
        }
        let mut seen = [0; WORDS];
        for (into, word) in seen.iter_mut().zip(words) {
            *into = u64::from_le_bytes(*word);
        }

        if !is_seen(&seen, highest) {
            return Err(WindowError::Inconsistent("an origin's newest proposal was not seen"));
        }
        if highest < SPAN
            && (highest + 1..words.len() as u64 * 64).any(|later| is_seen(&seen, later))
        {
            return Err(WindowError::Inconsistent("an origin saw proposals after its newest"));
        }
        Ok(Self { incarnation, highest, seen: Some(resized(&seen, highest)) })
    }
}

#[cfg(test)]
mod tests;
