//! Content for snapshots, and functions that send it to member 2.

use std::io::{self, Cursor, Read};
use std::sync::mpsc::{Receiver, Sender, channel};

use oarlock_transport::{SnapshotEnvelope, Transport};

use super::{Outcome, outcome};

pub(crate) const UNKNOWN_LEN: u64 = SnapshotEnvelope::UNKNOWN_LEN;
pub(crate) const MIB: usize = 1 << 20;

/// Bytes without a pattern, seeded by `len`.
pub(crate) fn random_bytes(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    fastrand::Rng::with_seed(len as u64).fill(&mut bytes);
    bytes
}

pub(crate) fn begin_snapshot(
    from: &impl Transport,
    len: u64,
    content: impl Read + Send + 'static,
) -> Outcome {
    let (done, outcome) = outcome();
    from.send_snapshot(SnapshotEnvelope::new(2, "meta", len), Box::new(content), done);
    outcome
}

/// Begins a snapshot of [`random_bytes`].
pub(crate) fn begin_random(from: &impl Transport, len: usize) -> Outcome {
    begin_snapshot(from, len as u64, Cursor::new(random_bytes(len)))
}

/// Empty content whose `read` blocks until the returned sender is dropped.
pub(crate) fn blocked() -> (Sender<()>, impl Read + Send) {
    struct Blocked(Receiver<()>);
    impl Read for Blocked {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            let _ = self.0.recv();
            Ok(0)
        }
    }
    let (release, released) = channel();
    (release, Blocked(released))
}
