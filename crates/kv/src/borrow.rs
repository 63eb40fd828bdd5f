//! Starts a store without copying its values, and copies them later (K8).

use crate::{Answer, Refusal, Reply, Shared, Store, pb::command::Op, txn::Values};

impl Store {
    /// As [`apply`](Self::apply), but the store keeps the `Bytes` of the command's values instead of copies, until
    /// [`copy_borrowed`](Self::copy_borrowed) replaces them. Values below 256 bytes are copied at once.
    ///
    /// Use it to replay a mapped log at a start, where getting new memory for the values takes longer than the
    /// commands. No answer, image or hash depends on whether a value is borrowed.
    ///
    /// ```
    /// use bytes::Bytes;
    /// use oarlock_kv::{Answer, Store, pb::{PutRequest, command::Op}};
    ///
    /// let log = Bytes::from(vec![7; 10_000]);
    /// let mut store = Store::default();
    /// let put = PutRequest { key: "key".into(), value: log.slice(..1000), ..Default::default() };
    /// store.apply_borrowing(&Op::Put(put), Answer::Unwanted)?;
    /// assert!(!log.is_unique());
    /// while !store.copy_borrowed() {}
    /// assert!(log.is_unique());
    /// # Ok::<(), oarlock_kv::Refusal>(())
    /// ```
    ///
    /// # Errors
    /// The refusal of a command that has no effect.
    pub fn apply_borrowing(&mut self, op: &Op, answer: Answer) -> Result<Reply, Refusal> {
        self.apply_with(op, answer, Values::Borrowed)
    }

    /// Copies about 256 KiB of borrowed values, or one longer value. Returns true if there was nothing to copy.
    ///
    /// Nothing else copies them. Until then, each borrowed value keeps the whole buffer or map of which it is a slice.
    pub fn copy_borrowed(&mut self) -> bool {
        let Some(mut copies) = self.table.versions.next_copies() else { return true };
        copies.make();
        self.table.versions.use_copies(&mut copies);
        false
    }
}

impl Shared {
    /// Carries out a command, as [`Store::apply_borrowing`] does.
    ///
    /// # Errors
    /// The refusal of a command that has no effect.
    pub fn apply_borrowing(&self, op: &Op, answer: Answer) -> Result<Reply, Refusal> {
        self.apply_with(op, answer, Values::Borrowed)
    }

    /// As [`Store::copy_borrowed`]. It reads the values without the store's lock, so commands and reads go on while it
    /// waits for memory or a disk.
    #[expect(clippy::must_use_candidate, reason = "a caller may copy a fixed number of pieces")]
    pub fn copy_borrowed(&self) -> bool {
        let Some(mut copies) = self.with(|store| store.table.versions.next_copies()) else {
            return true;
        };
        copies.make();
        self.maintain(|store| store.table.versions.use_copies(&mut copies));
        drop(copies); // may unmap a file
        false
    }
}
