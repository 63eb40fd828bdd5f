//! Reads the fields of an image from a buffer, and computes their checksum a buffer at a time.

use std::io::{self, ErrorKind, Read};

use bytes::Bytes;

use super::MAX_LEN;
use crate::borrowed::MIN_BORROWED;

/// The first size of the buffer. It doubles whenever the bytes of one key or value have filled it.
const CHUNK: usize = 64 << 10;

/// An image whose bytes a store can borrow, such as a mapped file. See
/// [`Store::read_image_borrowing`](crate::Store::read_image_borrowing).
///
/// ```
/// use std::io::{self, Cursor, Read};
///
/// use bytes::Bytes;
/// use oarlock_kv::{ImageSource, Store};
///
/// struct InMemory(Cursor<Bytes>);
///
/// impl Read for InMemory {
///     fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
///         self.0.read(buf)
///     }
/// }
///
/// impl ImageSource for InMemory {
///     fn view(&self, offset: u64, len: usize) -> Option<Bytes> {
///         Some(self.0.get_ref().slice(offset as usize..).slice(..len))
///     }
/// }
///
/// # let mut image = Vec::new();
/// # Store::default().write_image(0, &mut image)?;
/// let (mut store, _note) = Store::read_image_borrowing(&mut InMemory(Cursor::new(image.into())))?;
/// while !store.copy_borrowed()? {}
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub trait ImageSource: Read {
    /// The `len` bytes from `offset` on, without a copy. On `None` the store copies them. The offset counts from the
    /// image's first byte, so add the length of any header before it.
    ///
    /// The store asks only for values that `read` has returned, and the view must equal them. The store does not look
    /// at the view until the value is needed.
    fn view(&self, offset: u64, len: usize) -> Option<Bytes>;
}

/// A source that lends nothing.
pub(super) struct WithoutViews<'a>(pub(super) &'a mut dyn Read);

impl Read for WithoutViews<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.0.read(buf)
    }
}

impl ImageSource for WithoutViews<'_> {
    fn view(&self, _: u64, _: usize) -> Option<Bytes> {
        None
    }
}

pub(super) struct Input<'a> {
    from: &'a mut dyn ImageSource,
    buffer: Vec<u8>,
    /// The offset of `buffer` in the image.
    offset: u64,
    /// How many bytes of `buffer` were given out, and how many were read.
    taken: usize,
    filled: usize,
    /// The checksum of the bytes before those in `buffer`.
    crc: crc32fast::Hasher,
}

impl<'a> Input<'a> {
    pub(super) fn new(from: &'a mut dyn ImageSource) -> Self {
        Self {
            from,
            buffer: vec![0; CHUNK],
            offset: 0,
            taken: 0,
            filled: 0,
            crc: crc32fast::Hasher::new(),
        }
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

    /// The bytes of a value, and a view of them if the store can borrow it.
    pub(super) fn value(&mut self, len: u32) -> io::Result<(&[u8], Option<Bytes>)> {
        let len = self.bytes(len)?.len();
        let start = self.taken - len;
        let view = (len >= MIN_BORROWED).then(|| self.from.view(self.offset + start as u64, len));
        Ok((&self.buffer[start..self.taken], view.flatten().filter(|view| view.len() == len)))
    }

    /// The checksum of all bytes that were given out.
    pub(super) fn checksum(&self) -> u32 {
        let mut crc = self.crc.clone();
        crc.update(&self.buffer[..self.taken]);
        crc.finalize()
    }

    pub(super) fn has_more(&mut self) -> io::Result<bool> {
        Ok(self.taken < self.filled || self.fill()?)
    }

    /// Reads more bytes. Returns false at the end of the input.
    #[cold]
    fn fill(&mut self) -> io::Result<bool> {
        if self.taken > 0 {
            self.crc.update(&self.buffer[..self.taken]);
            self.buffer.copy_within(self.taken..self.filled, 0);
            self.offset += self.taken as u64;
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
