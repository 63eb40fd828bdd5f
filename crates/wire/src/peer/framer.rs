//! Adds headers to many proposals at once.

use bytes::Bytes;
use oarlock_membership::ProposalId;

use crate::proposal::header::{APPLICATION, framed_len, put_framed};
use crate::{Forward, ForwardKind};

/// Adds headers to small proposals that arrive together, in a shared buffer.
#[derive(Debug, Default)]
pub struct Framer {
    /// The proposals that the buffer will hold.
    run: Vec<(ProposalId, Bytes)>,
    /// The size of the buffer in bytes.
    bytes: usize,
}

impl Framer {
    /// The size of a buffer in bytes. A state machine that keeps one small proposal keeps this much memory.
    const BUFFER: usize = 16 << 10;

    /// Whether there is room for this proposal; if not, [`take`](Self::take) the others first.
    #[must_use]
    pub fn fits(&self, id: ProposalId, data: &[u8]) -> bool {
        self.run.is_empty() || self.bytes + framed_len(id, data) <= Self::BUFFER
    }

    /// Adds a proposal of the application.
    pub fn add(&mut self, id: ProposalId, data: Bytes) {
        self.bytes += framed_len(id, &data);
        self.run.push((id, data));
    }

    /// Returns the added proposals, in order.
    pub fn take(&mut self) -> impl Iterator<Item = Forward> {
        let mut buffer = Vec::with_capacity(std::mem::take(&mut self.bytes));
        for (id, data) in &self.run {
            put_framed(&mut buffer, APPLICATION, *id, data);
        }

        let mut buffer = Bytes::from(buffer);
        self.run.drain(..).map(move |(id, data)| {
            let data = buffer.split_to(framed_len(id, &data));
            Forward { id, kind: ForwardKind::Normal, data, term: 0 }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Payload;

    fn id(sequence: u64) -> ProposalId {
        ProposalId { origin: 7, incarnation: 300, sequence }
    }

    /// Proposals of these lengths, framed together.
    fn framed(lens: &[usize]) -> Vec<Forward> {
        let mut framer = Framer::default();
        let mut framed = Vec::new();
        for (sequence, &len) in (126..).zip(lens) {
            let data = Bytes::from(vec![sequence as u8; len]);
            if !framer.fits(id(sequence), &data) {
                framed.extend(framer.take());
            }
            framer.add(id(sequence), data);
        }
        framed.extend(framer.take());
        framed
    }

    #[test]
    fn each_is_framed_as_if_it_were_alone_and_in_order() {
        let lens = [0, 1, 512, 2 * Framer::BUFFER, 128, 5000, 127];
        let framed = framed(&lens);
        assert_eq!(framed.len(), lens.len());
        for (forward, (sequence, len)) in framed.iter().zip((126..).zip(lens)) {
            let data = Bytes::from(vec![sequence as u8; len]);
            let alone = Payload::Application { id: id(sequence), data }.encode();
            assert_eq!((forward.id, &forward.data), (id(sequence), &alone));
        }
    }

    #[test]
    fn whoever_keeps_a_small_one_keeps_one_buffer_at_most() {
        let framed = framed(&[300; 200]);
        let ends = framed.chunk_by(|a, b| a.data.as_ptr_range().end == b.data.as_ptr());
        let sizes: Vec<usize> =
            ends.map(|run| run.iter().map(|forward| forward.data.len()).sum()).collect();
        assert!(sizes.len() < 10, "{} buffers for 200 proposals of 300 bytes", sizes.len());
        let largest = sizes.into_iter().max().unwrap_or_default();
        assert!(largest <= Framer::BUFFER, "a buffer of {largest} bytes");
    }
}
