//! Mark slots: an idle log records in them how far it is durable.

use super::{ChecksumKey, is_zero, u32_at, u64_at};
use crate::{EntryId, Lsn, SegmentId};

/// The offsets of the two slots: each in a block of its own, and in another sector than the header copy there.
pub(crate) const SLOT_OFFSETS: [u32; 2] = [4096 + 512, 8192 + 512];

/// The end of a frame, and the state of the log there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Position {
    /// The end of the last frame.
    pub(crate) lsn: Lsn,
    /// That frame's checksum.
    pub(crate) chain: u32,
    /// The last entry of the log at that position.
    pub(crate) last: EntryId,
}

/// A mark: everything before `durable.lsn` had been synced when it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Slot {
    /// Goes up by one with each slot written to a segment. Its parity selects the slot.
    pub(crate) counter: u64,
    pub(crate) durable: Position,
    /// The log was closed at `durable`: nothing was written behind it, here or in later segments. The next writer
    /// clears this flag before it writes anything else.
    pub(crate) clean: bool,
}

const CLEAN: u64 = 1;

/// No writer counts this far. The limit keeps the next counters from overflowing.
const MAX_COUNTER: u64 = u64::MAX / 2;

/// The contents of one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SlotState {
    Empty,
    Valid(Slot),
    Damaged,
}

impl SlotState {
    pub(crate) fn valid(&self) -> Option<Slot> {
        match self {
            Self::Valid(slot) => Some(*slot),
            _ => None,
        }
    }
}

impl Slot {
    pub(crate) const LEN: usize = 48;

    /// The offset of the slot with this counter; consecutive counters alternate.
    pub(crate) fn offset(&self) -> u32 {
        SLOT_OFFSETS[(self.counter % 2) as usize]
    }

    pub(crate) fn encode(&self, key: ChecksumKey, segment: SegmentId) -> [u8; Self::LEN] {
        let mut out = [0; Self::LEN];
        out[4..8].copy_from_slice(&self.durable.chain.to_le_bytes());
        out[8..16].copy_from_slice(&self.counter.to_le_bytes());
        out[16..24].copy_from_slice(&self.durable.lsn.bits().to_le_bytes());
        out[24..32].copy_from_slice(&self.durable.last.index.to_le_bytes());
        out[32..40].copy_from_slice(&self.durable.last.term.to_le_bytes());
        out[40..48].copy_from_slice(&(if self.clean { CLEAN } else { 0 }).to_le_bytes());
        let crc = key.crc(Lsn::new(segment, self.offset()), &out[4..]);
        out[..4].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes the slot at `at`, whose offset is one of [`SLOT_OFFSETS`].
    pub(crate) fn decode(bytes: &[u8], key: ChecksumKey, at: Lsn) -> SlotState {
        let Some(bytes) = bytes.first_chunk::<{ Self::LEN }>() else { return SlotState::Damaged };
        if is_zero(bytes) {
            return SlotState::Empty;
        }

        let slot = Self {
            counter: u64_at(bytes, 8),
            durable: Position {
                lsn: Lsn::from_bits(u64_at(bytes, 16)),
                chain: u32_at(bytes, 4),
                last: EntryId { index: u64_at(bytes, 24), term: u64_at(bytes, 32) },
            },
            clean: u64_at(bytes, 40) & CLEAN != 0,
        };

        let known = u64_at(bytes, 40) & !CLEAN == 0 && slot.offset() == at.offset();
        if known && slot.counter <= MAX_COUNTER && key.crc(at, &bytes[4..]) == u32_at(bytes, 0) {
            SlotState::Valid(slot)
        } else {
            SlotState::Damaged
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_counts_only_where_it_was_written() {
        let (key, segment) = (ChecksumKey(1), SegmentId(4));
        let durable = Position {
            lsn: Lsn::new(segment, 12_400),
            chain: 9,
            last: EntryId { term: 2, index: 30 },
        };
        let slot = Slot { counter: 5, durable, clean: true };
        let bytes = slot.encode(key, segment);
        let at = Lsn::new(segment, slot.offset());
        assert_eq!(Slot::decode(&bytes, key, at), SlotState::Valid(slot));
        assert_eq!(Slot::decode(&[0; Slot::LEN], key, at), SlotState::Empty);

        let elsewhere = [Lsn::new(segment, SLOT_OFFSETS[0]), Lsn::new(SegmentId(5), slot.offset())];
        for moved in elsewhere {
            assert_eq!(Slot::decode(&bytes, key, moved), SlotState::Damaged);
        }
        assert_eq!(Slot::decode(&bytes, ChecksumKey(2), at), SlotState::Damaged);

        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Slot::decode(&bad, key, at), SlotState::Damaged, "bit {bit}");
        }
    }

    #[test]
    fn a_counter_that_no_writer_can_reach_is_damage() {
        let (key, segment) = (ChecksumKey(1), SegmentId(4));
        let slot = Slot { counter: u64::MAX, durable: Position::default(), clean: false };
        let at = Lsn::new(segment, slot.offset());
        assert_eq!(Slot::decode(&slot.encode(key, segment), key, at), SlotState::Damaged);
    }
}
