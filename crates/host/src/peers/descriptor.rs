//! A member's descriptor, in which its state machine says what the state covers (H9), and its group's origin (H13).

use bytes::Bytes;
use oarlock_host_core::origin::Origin;
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub(crate) struct Descriptor {
    /// The bytes of the descriptor, and the index from which they are valid.
    current: Mutex<(Bytes, u64)>,
    origin: Mutex<Option<Box<Origin>>>,
}

impl Descriptor {
    pub(crate) fn set(&self, bytes: Bytes) {
        self.current.lock().0 = bytes;
    }

    pub(crate) fn set_origin(&self, origin: Origin) {
        *self.origin.lock() = Some(Box::new(origin));
    }

    pub(crate) fn origin(&self) -> Option<Box<Origin>> {
        self.origin.lock().clone()
    }

    /// Records that the descriptor may change at `index`. An earlier state may cover more than the present one.
    pub(crate) fn changes_at(&self, index: u64) {
        let since = &mut self.current.lock().1;
        *since = index.max(*since);
    }

    pub(crate) fn since(&self) -> u64 {
        self.current.lock().1
    }

    /// The descriptor of the state at an applied index; `None` if the descriptor may have changed since that index.
    pub(super) fn at(&self, index: u64) -> Option<Bytes> {
        let (bytes, since) = &*self.current.lock();
        (index >= *since).then(|| bytes.clone())
    }
}
