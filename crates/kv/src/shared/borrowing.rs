//! Released names for a store that borrows its values. A store copies every value, so these are aliases and no-ops.

use std::io::{self, Read};

use bytes::Bytes;

use crate::{Answer, ImageError, Refusal, Reply, Shared, Store, pb::command::Op};

/// The error of [`Store::copy_borrowed`]. It never occurs, because a store owns all its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a value has changed in the file or buffer from which the store borrowed it")]
#[non_exhaustive]
pub struct ValueChanged;

impl From<ValueChanged> for io::Error {
    fn from(error: ValueChanged) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// The input of [`Store::read_image_borrowing`]. [`Store::read_image`] needs only `Read`.
pub trait ImageSource: Read {
    /// The `len` bytes of the image from `offset` on. The store never calls this: it copies what `read` returns.
    fn view(&self, offset: u64, len: usize) -> Option<Bytes>;
}

impl Store {
    /// The same as [`apply`](Self::apply): the store copies the command's values.
    ///
    /// # Errors
    /// The refusal of a command that has no effect.
    pub fn apply_borrowing(&mut self, op: &Op, answer: Answer) -> Result<Reply, Refusal> {
        self.apply(op, answer)
    }

    /// The same as [`read_image`](Self::read_image): the store copies the image's values.
    ///
    /// # Errors
    /// As for `read_image`.
    pub fn read_image_borrowing(from: &mut dyn ImageSource) -> Result<(Self, u64), ImageError> {
        Self::read_image(from)
    }

    /// Returns true: no value is left to copy.
    ///
    /// # Errors
    /// None.
    pub fn copy_borrowed(&mut self) -> Result<bool, ValueChanged> {
        Ok(true)
    }
}

impl Shared {
    /// The same as [`apply`](Self::apply): the store copies the command's values.
    ///
    /// # Errors
    /// The refusal of a command that has no effect.
    pub fn apply_borrowing(&self, op: &Op, answer: Answer) -> Result<Reply, Refusal> {
        self.apply(op, answer)
    }

    /// Returns true: no value is left to copy.
    ///
    /// # Errors
    /// None.
    pub fn copy_borrowed(&self) -> Result<bool, ValueChanged> {
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;
    use crate::pb::PutRequest;

    impl ImageSource for Cursor<Bytes> {
        fn view(&self, offset: u64, len: usize) -> Option<Bytes> {
            Some(self.get_ref().slice(offset as usize..).slice(..len))
        }
    }

    fn image(store: &Store) -> Bytes {
        let mut bytes = Vec::new();
        store.write_image(7, &mut bytes).expect("memory");
        bytes.into()
    }

    #[test]
    fn the_borrowing_functions_give_the_same_store_and_keep_no_buffer() {
        let (mut plain, mut store) = (Store::default(), Store::default());
        let (shared, log) = (Shared::new(Store::default(), 0), Bytes::from(vec![7; 5000]));
        for len in [10, 1000, 5000] {
            let (key, value) = ("key".into(), log.slice(..len));
            let put = Op::Put(PutRequest { key, value, prev_kv: true, ..Default::default() });
            let reply = plain.apply(&put, Answer::Wanted);
            assert_eq!(store.apply_borrowing(&put, Answer::Wanted), reply);
            assert_eq!(shared.apply_borrowing(&put, Answer::Wanted), reply);
        }
        let expected = image(&plain);
        let (restored, note) =
            Store::read_image_borrowing(&mut Cursor::new(expected.clone())).expect("whole");
        assert!(log.is_unique() && expected.is_unique(), "a buffer is kept");
        assert_eq!((store.copy_borrowed(), shared.copy_borrowed(), note), (Ok(true), Ok(true), 7));
        assert!(
            [image(&store), shared.with(image), image(&restored)].iter().all(|it| *it == expected)
        );
    }
}
