//! Reads the fields of an image from a buffer, and computes their checksum a buffer at a time.

use std::io::{self, ErrorKind, Read};

use super::MAX_LEN;

/// The first size of the buffer. It doubles whenever the bytes of one key or value have filled it.
const CHUNK: usize = 64 << 10;

pub(super) struct Input<'a> {
    from: &'a mut dyn Read,
    buffer: Vec<u8>,
    /// How many bytes of `buffer` were given out, and how many were read.
    taken: usize,
    filled: usize,
    /// The checksum of the bytes before those in `buffer`.
    crc: crc32fast::Hasher,
}

impl<'a> Input<'a> {
    pub(super) fn new(from: &'a mut dyn Read) -> Self {
        Self { from, buffer: vec![0; CHUNK], taken: 0, filled: 0, crc: crc32fast::Hasher::new() }
    }

    pub(super) fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut array = [0; N];
        array.copy_from_slice(self.bytes(N as u32)?);
        Ok(array)
    }

    pub(super) fn u32(&mut self) -> io::Result<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub(super) fn u64(&mut self) -> io::Result<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub(super) fn i64(&mut self) -> io::Result<i64> {
        self.array().map(i64::from_le_bytes)
    }

    pub(super) fn bytes(&mut self, len: u32) -> io::Result<&[u8]> {
        if len > MAX_LEN {
            return Err(io::Error::new(ErrorKind::InvalidData, "a length is beyond the limit"));
        }

        let len = len as usize;
        while self.filled - self.taken < len {
            if !self.fill()? {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        self.taken += len;
        Ok(&self.buffer[self.taken - len..self.taken])
    }

    /// The checksum of all bytes that were given out.
    pub(super) fn checksum(&self) -> u32 {
        let mut crc = self.crc.clone();
        crc.update(&self.buffer[..self.taken]);
        crc.finalize()
    }

    /// Reads on if all bytes were given out. Returns whether a byte is left.
    pub(super) fn look_ahead(&mut self) -> io::Result<bool> {
        Ok(self.taken < self.filled || self.fill()?)
    }

    /// Reads more bytes. Returns false at the end of the input.
    #[cold]
    fn fill(&mut self) -> io::Result<bool> {
        if self.taken > 0 {
            self.crc.update(&self.buffer[..self.taken]);
            self.buffer.copy_within(self.taken..self.filled, 0);
            self.filled -= std::mem::take(&mut self.taken);
        } else if self.filled == self.buffer.len() {
            self.buffer.resize(2 * self.filled, 0);
        }

        loop {
            match self.from.read(&mut self.buffer[self.filled..]) {
                Ok(len) => {
                    self.filled += len;
                    return Ok(len > 0);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}
