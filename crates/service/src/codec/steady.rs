//! Tests whether a hash of a state is *steady*: equal in many decodings of the same bytes.
//!
//! The hash of a healthy state may vary, as when a hash map is written as its checksum. Only a mismatch in a steady
//! hash proves a difference. A test that reaches a bound proves nothing.

use std::cell::Cell;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use oarlock_raftnode::service::SteadinessTest;

use super::{CodecError, Marking, decode_body, encode, hashes, sample};
use crate::Service;

/// A map of two entries has the same order so often with a chance of one in a million.
const DECODINGS: usize = 20;
const MAX_TIME: Duration = Duration::from_secs(30);
const MAX_BYTES: usize = 256 << 20;

/// Whether `decodes_as_expected` holds each time for a state of `len` bytes.
pub(super) fn holds(len: usize, decodes_as_expected: impl Fn() -> bool) -> bool {
    let begun = Instant::now();
    len <= MAX_BYTES && (0..DECODINGS).all(|_| begun.elapsed() < MAX_TIME && decodes_as_expected())
}

/// Encodes `state`, so that its hash without order can be tested while commands go on.
pub(crate) fn test_of<S: Service>(state: &S) -> SteadinessTest {
    let is_nested = Cell::new(false);
    let encoded =
        sample(state).and_then(|_| encode(Bounded(Vec::new()), &Marking::new(state, &is_nested)));
    let Ok(Bounded(bytes)) = encoded else { return Box::new(|_| false) };

    Box::new(move |expected| {
        holds(bytes.len(), || {
            let found = load::<S>(&bytes, is_nested.get()).and_then(|state| hashes(&state));
            found.is_ok_and(|found| found.unordered == Some(expected))
        })
    })
}

/// The state as a start builds it from these bytes.
pub(super) fn load<S: Service>(bytes: &[u8], is_nested: bool) -> Result<S, CodecError> {
    let mut state: S = decode_body(bytes, is_nested)?;
    state.after_load();
    Ok(state)
}

struct Bounded(Vec<u8>);

impl Write for Bounded {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > MAX_BYTES {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
