//! What a member's state covers, in the words of its state machine (H9).

use bytes::Bytes;
use parking_lot::Mutex;

/// The bytes of the descriptor, and the index from which they hold.
#[derive(Debug, Default)]
pub(crate) struct Descriptor(Mutex<(Bytes, u64)>);

impl Descriptor {
    pub(crate) fn set(&self, bytes: Bytes) {
        self.0.lock().0 = bytes;
    }

    /// A state before `index` may cover more than the present one.
    pub(crate) fn changes_at(&self, index: u64) {
        let since = &mut self.0.lock().1;
        *since = index.max(*since);
    }

    pub(crate) fn since(&self) -> u64 {
        self.0.lock().1
    }

    /// The descriptor of the state at an applied index, unless it has changed since.
    pub(super) fn at(&self, index: u64) -> Option<Bytes> {
        let (bytes, since) = &*self.0.lock();
        (index >= *since).then(|| bytes.clone())
    }
}
