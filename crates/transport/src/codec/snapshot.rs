//! The numbers in the frames of a snapshot.

use super::FrameError;

/// The payload of `SnapshotStart`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotStart {
    /// The declared length of the content, in bytes.
    pub(crate) len: u64,
    /// The id by which the sender resumes the transfer.
    pub(crate) transfer_id: u64,
}

impl SnapshotStart {
    pub(crate) fn encode(self) -> Vec<u8> {
        [self.len.to_be_bytes(), self.transfer_id.to_be_bytes()].concat()
    }

    pub(crate) fn decode(payload: &[u8]) -> Result<Self, FrameError> {
        let (len, id) = payload.split_at(payload.len().min(size_of::<u64>()));
        Ok(Self { len: decode_u64(len)?, transfer_id: decode_u64(id)? })
    }
}

/// The length and the CRC-32 of a snapshot's content so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct ContentDigest {
    len: u64,
    crc: crc32fast::Hasher,
}

impl ContentDigest {
    pub(crate) fn update(&mut self, chunk: &[u8]) {
        self.len += chunk.len() as u64;
        self.crc.update(chunk);
    }

    pub(crate) const fn len(&self) -> u64 {
        self.len
    }

    /// The head of `SnapshotEnd`.
    pub(crate) fn encode(&self) -> Vec<u8> {
        [&self.len.to_be_bytes()[..], &self.crc.clone().finalize().to_be_bytes()].concat()
    }
}

/// Decodes a length, an offset or a transfer's id.
pub(crate) fn decode_u64(bytes: &[u8]) -> Result<u64, FrameError> {
    let bytes = bytes.try_into().map_err(|_| FrameError::Malformed("expected a number of 8 bytes"));
    bytes.map(u64::from_be_bytes)
}
