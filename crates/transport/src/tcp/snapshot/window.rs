//! The bytes of a snapshot that the sender keeps until the receiver acknowledges them (C5).

use std::collections::VecDeque;

use bytes::{Buf, Bytes};

use crate::codec::FrameError;

/// No chunk is added while so many bytes are unacknowledged. A transfer moves at most one window in each round trip.
const WINDOW_BYTES: u64 = 8 << 20;

/// The unacknowledged part of the content. Offsets count from the content's first byte.
#[derive(Debug, Default)]
pub(in crate::tcp) struct Window {
    /// The bytes from `acknowledged_offset` to `sent_offset`.
    sent: VecDeque<Bytes>,
    /// The bytes after `sent_offset`.
    unsent: VecDeque<Bytes>,
    acknowledged_offset: u64,
    sent_offset: u64,
}

impl Window {
    pub(in crate::tcp) const fn has_capacity(&self) -> bool {
        self.sent_offset - self.acknowledged_offset < WINDOW_BYTES
    }

    pub(in crate::tcp) fn push(&mut self, chunk: Bytes) {
        self.unsent.push_back(chunk);
    }

    /// The length of the next chunk to send, if there is one.
    pub(in crate::tcp) fn next_len(&self) -> Option<usize> {
        self.unsent.front().map(Bytes::len)
    }

    pub(in crate::tcp) const fn sent_offset(&self) -> u64 {
        self.sent_offset
    }

    /// Returns up to `limit` bytes of the next chunk, and counts them as sent.
    pub(in crate::tcp) fn take(&mut self, limit: usize) -> Bytes {
        let mut chunk = self.unsent.pop_front().unwrap_or_default();
        if chunk.len() > limit {
            self.unsent.push_front(chunk.split_off(limit));
        }
        self.sent_offset += chunk.len() as u64;
        self.sent.push_back(chunk.clone());
        chunk
    }

    /// Frees the bytes before `offset`. Returns whether there were any.
    pub(in crate::tcp) fn acknowledge(&mut self, offset: u64) -> Result<bool, FrameError> {
        if !(self.acknowledged_offset..=self.sent_offset).contains(&offset) {
            return Err(FrameError::Malformed("an acknowledgement outside the snapshot's window"));
        }

        let freed = offset - self.acknowledged_offset;
        self.acknowledged_offset = offset;
        let mut left = freed as usize;
        while let Some(chunk) = self.sent.front_mut() {
            if chunk.len() > left {
                chunk.advance(left);
                break;
            }
            left -= chunk.len();
            self.sent.pop_front();
        }
        Ok(freed > 0)
    }

    /// Counts all unacknowledged bytes as unsent, because their connection is lost.
    pub(in crate::tcp) fn rewind(&mut self) {
        self.sent.append(&mut self.unsent);
        self.unsent = std::mem::take(&mut self.sent);
        self.sent_offset = self.acknowledged_offset;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rewind_continues_at_any_acknowledged_byte() {
        let (content, sent) = (b"0123456789", 8);
        for acknowledged in 0..=sent {
            let mut window = Window::default();
            window.push(Bytes::from_static(content));
            window.take(sent / 2);
            window.take(sent / 2);
            assert!(window.acknowledge(sent as u64 + 1).is_err(), "that byte was never sent");
            assert_eq!(window.acknowledge(acknowledged as u64).ok(), Some(acknowledged > 0));
            assert_eq!(window.acknowledge(0).is_err(), acknowledged > 0, "freed bytes are gone");
            window.rewind();
            let rest = std::iter::from_fn(|| window.next_len().map(|len| window.take(len)));
            assert_eq!(rest.flatten().collect::<Vec<u8>>(), content[acknowledged..]);
        }
    }
}
