//! Starts a store without copying its values, and copies them later (K8).

use crate::{Answer, Refusal, Reply, Shared, Store, ValueChanged, pb::command::Op, txn::Values};

impl Store {
    /// As [`apply`](Self::apply), but the store keeps the `Bytes` of the command's values instead of copies, until
    /// [`copy_borrowed`](Self::copy_borrowed) replaces them. Values below 256 bytes are copied at once.
    ///
    /// Use it to replay a mapped log at a start, where getting new memory for the values takes about as long as
    /// the commands. No answer, image or hash depends on whether a value is borrowed.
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
    /// while !store.copy_borrowed()? {}
    /// assert!(log.is_unique());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// The refusal of a command that has no effect.
    pub fn apply_borrowing(&mut self, op: &Op, answer: Answer) -> Result<Reply, Refusal> {
        self.apply_with(op, answer, Values::Borrowed)
    }

    /// Copies about 256 KiB of borrowed values, or one longer value. Call it until it returns true: nothing was left to
    /// copy. A value that is never copied keeps the whole buffer or map of which it is a slice, and so does an answer
    /// that was made before the copy.
    ///
    /// # Errors
    /// [`ValueChanged`] if a copy is not the value that the store was given. Images, backups and puts with
    /// `ignore_value` make the same check, and this call also reports what they have found. Reads and comparisons do
    /// not check.
    pub fn copy_borrowed(&mut self) -> Result<bool, ValueChanged> {
        self.table.versions.check_unchanged()?;
        let Some(mut copies) = self.table.versions.next_copies() else { return Ok(true) };
        copies.make()?;
        self.table.versions.use_copies(&mut copies).map(|()| false)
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

    /// As [`Store::copy_borrowed`], but commands and reads go on while it waits for a disk. It takes the store's lock
    /// to put the copies in place. If their block of 256 KiB is still being filled or has changed, it copies that block
    /// again under the lock.
    ///
    /// # Errors
    /// [`ValueChanged`]
    pub fn copy_borrowed(&self) -> Result<bool, ValueChanged> {
        self.with(|store| store.table.versions.check_unchanged())?;
        let next = self.with(|store| store.table.versions.next_copies());
        let Some(mut copies) = next else { return Ok(true) };
        copies.make()?;
        self.maintain(|store| store.table.versions.use_copies(&mut copies))?;
        drop(copies); // may unmap a file
        Ok(false)
    }
}
