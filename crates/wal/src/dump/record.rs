//! One record of a log, typed, as a line, and as JSON.

use std::fmt;

use bytes::Bytes;
use serde::{Serialize, Serializer};

use crate::format::{Frame, Kind, SlotState, Trailer};
use crate::segment::{Segment, Surveyed};
use crate::{Entry, EntryId, HardState, Lsn, SnapshotMark};

/// One record, and its position.
///
/// It serializes flat: the position, then `record` with the name of the kind, then the fields of that kind. Payloads of
/// entries are left out (their length is given); other bytes are in hexadecimal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Record {
    /// Where the record begins.
    pub lsn: Lsn,
    /// Bytes on disk, header and padding included.
    pub len: u64,
    /// The position that was known to be durable when the record was written.
    pub mark: Lsn,
    /// Whether the batch goes on with the next record.
    pub more: bool,
    /// What the record holds.
    #[serde(flatten)]
    pub content: Content,
}

/// The contents of a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "record", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Content {
    /// The header of a segment, and its mark slots.
    Segment {
        /// The log's identity, the same in all its segments.
        #[serde(serialize_with = "hex_number")]
        log_id: u64,
        /// The length of the file in bytes.
        size: u64,
        /// The mark slots that are valid, older first.
        slots: Vec<MarkSlot>,
        /// How many of the two mark slots are invalid. A crash can tear one of them.
        damaged_slots: usize,
        /// Offsets of header copies that are invalid, while another copy is valid.
        damaged_headers: Vec<u32>,
    },
    /// The first record of a segment. It restates everything that the earlier segments hold, except their entries.
    Checkpoint {
        /// The owner's metadata.
        #[serde(serialize_with = "hex")]
        metadata: Bytes,
        /// The hard state.
        hard_state: HardState,
        /// The last entry.
        last: EntryId,
        /// The newest snapshot mark.
        snapshot: Option<SnapshotMark>,
    },
    /// The owner's metadata.
    Metadata {
        /// The metadata as the owner gave it.
        #[serde(serialize_with = "hex")]
        metadata: Bytes,
    },
    /// Consecutive entries.
    Entries {
        /// The entries, with their payloads.
        #[serde(serialize_with = "without_payloads")]
        entries: Vec<Entry>,
    },
    /// A hard state.
    HardState(HardState),
    /// The mark of a snapshot that this member took.
    Compact(SnapshotMark),
    /// The mark of a snapshot that replaced the log.
    Install(SnapshotMark),
    /// The footer of a sealed segment. It records how the segment's frames changed the index, so that the log can be
    /// opened without reading them.
    Footer {
        /// Entries in the segment when it was sealed.
        entries: u32,
        /// The index of the first of them, or of the next one if there is none.
        first: u64,
        /// The last snapshot that was installed in the segment.
        installed: Option<EntryId>,
        /// Where the frames end.
        end: u32,
    },
    /// A record whose kind, or one of whose flags, this version does not know.
    Unknown {
        /// The number of the kind in the frame's header.
        kind: u8,
    },
    /// The removal of the entries at the end of the log.
    Truncate {
        /// The last entry that stays.
        last: EntryId,
    },
}

/// A mark slot: everything before `durable` had been synced when it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MarkSlot {
    /// Goes up by one with each slot written to a segment.
    pub counter: u64,
    /// How far the log was durable.
    pub durable: Lsn,
    /// The last entry before that position.
    pub last: EntryId,
}

impl Record {
    /// The header of a segment.
    pub(super) fn of_segment(surveyed: &Surveyed) -> Self {
        let Surveyed { segment, slots, damaged_headers, .. } = surveyed;
        let damaged_slots = slots.iter().filter(|slot| **slot == SlotState::Damaged).count();

        let mut slots: Vec<_> = slots.iter().filter_map(SlotState::valid).collect();
        slots.sort_unstable_by_key(|slot| slot.counter);
        let slots = slots.iter().map(|slot| MarkSlot {
            counter: slot.counter,
            durable: slot.durable.lsn,
            last: slot.durable.last,
        });

        Self {
            lsn: Lsn::new(segment.id, 0),
            len: u64::from(crate::format::FRAMES_START),
            mark: segment.slot_mark(),
            more: false,
            content: Content::Segment {
                log_id: segment.key.0,
                size: segment.size.into(),
                slots: slots.collect(),
                damaged_slots,
                damaged_headers: damaged_headers.clone(),
            },
        }
    }

    /// The footer of a segment.
    pub(super) fn of_footer(segment: &Segment, trailer: &Trailer) -> Self {
        let Trailer { n, first, reset, end, .. } = *trailer;
        Self {
            lsn: Lsn::new(segment.id, trailer.table()),
            len: u64::from(segment.size - trailer.table()),
            mark: Lsn::default(),
            more: false,
            content: Content::Footer { entries: n, first, installed: reset, end },
        }
    }

    /// A frame that was read from `bytes`. Payloads are slices of them.
    pub(super) fn of_frame(frame: &Frame<'_>, bytes: &Bytes) -> Self {
        let unknown = Content::Unknown { kind: frame.kind };
        let content = match frame.known() {
            Some(Kind::Checkpoint) => {
                frame.checkpoint().map_or(unknown, |checkpoint| Content::Checkpoint {
                    metadata: checkpoint.metadata.clone(),
                    hard_state: checkpoint.hard_state(),
                    last: checkpoint.last(),
                    snapshot: checkpoint.mark(),
                })
            }
            Some(Kind::Metadata) => Content::Metadata { metadata: frame.metadata() },
            Some(Kind::Entries) => {
                let entries = frame.entries().zip(frame.first_index..=u64::MAX);
                let entries = entries.map(|((head, body), index)| {
                    let data = bytes.slice_ref(head.payload(body));
                    Entry { index, term: head.term, kind: head.kind, data }
                });
                Content::Entries { entries: entries.collect() }
            }
            Some(Kind::HardState) => frame.hard_state().map_or(unknown, Content::HardState),
            Some(Kind::Compact) => frame.snapshot().map_or(unknown, Content::Compact),
            Some(Kind::Install) => frame.snapshot().map_or(unknown, Content::Install),
            Some(Kind::Truncate) => {
                frame.last_kept().map_or(unknown, |last| Content::Truncate { last })
            }
            None => unknown,
        };

        Self {
            lsn: frame.lsn,
            len: frame.len() as u64,
            mark: frame.mark,
            more: frame.more(),
            content,
        }
    }
}

/// One line; entries are counted, not listed.
impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { lsn, len, mark, more, content } = self;
        let more = if *more { " +" } else { "  " };
        write!(f, "{lsn} {len:>6} B  durable {mark}{more}  {content}")
    }
}

impl fmt::Display for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Segment { log_id, size, slots, damaged_slots, damaged_headers } => {
                write!(f, "segment of {size} B, log {log_id:016x}")?;
                for MarkSlot { counter, durable, last } in slots {
                    write!(f, ", mark {counter}: durable {durable}, {last}")?;
                }
                if *damaged_slots > 0 {
                    write!(f, ", marks that do not read back: {damaged_slots}")?;
                }
                for offset in damaged_headers {
                    write!(f, ", header copy at {offset} does not read back")?;
                }
                Ok(())
            }
            Self::Checkpoint { metadata, hard_state, last, snapshot } => {
                let len = metadata.len();
                write!(f, "checkpoint: {hard_state}, last {last}, {len} B of metadata")?;
                if let Some(mark) = snapshot {
                    write!(f, ", snapshot at {}", mark.id())?;
                }
                Ok(())
            }
            Self::Metadata { metadata } => write!(f, "metadata: {} B", metadata.len()),
            Self::Entries { entries } => describe_entries(f, entries),
            Self::HardState(hard_state) => write!(f, "hard state: {hard_state}"),
            Self::Compact(mark) => {
                write!(f, "compact: {}, {} B of conf", mark.id(), mark.conf.len())
            }
            Self::Install(mark) => {
                write!(f, "install: {}, {} B of conf", mark.id(), mark.conf.len())
            }
            Self::Footer { entries, first, installed, end } => {
                write!(f, "footer: {entries} entries from {first}, frames up to {end}")?;
                if let Some(id) = installed {
                    write!(f, ", installed {id}")?;
                }
                Ok(())
            }
            Self::Truncate { last } => write!(f, "truncate: after {last}"),
            Self::Unknown { kind } => write!(f, "unknown record of kind {kind}"),
        }
    }
}

fn describe_entries(f: &mut fmt::Formatter<'_>, entries: &[Entry]) -> fmt::Result {
    let Some((first, last)) = entries.first().zip(entries.last()) else {
        return f.write_str("no entries");
    };

    let bytes: usize = entries.iter().map(|entry| entry.data.len()).sum();
    write!(
        f,
        "entries {}..={}, terms {}..={}, {bytes} B",
        first.index, last.index, first.term, last.term
    )
}

fn hex_number<S: Serializer>(number: &u64, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(&format_args!("{number:016x}"))
}

pub(crate) fn hex<S: Serializer>(bytes: &Bytes, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(&format_args!("{bytes:x}"))
}

fn without_payloads<S: Serializer>(entries: &[Entry], to: S) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    struct Head {
        index: u64,
        term: u64,
        kind: u8,
        len: usize,
    }
    to.collect_seq(entries.iter().map(|Entry { index, term, kind, data }| Head {
        index: *index,
        term: *term,
        kind: *kind,
        len: data.len(),
    }))
}
