//! Reads numbers from the fuzzer's input, and zeros after its end.

pub(crate) struct Bytes<'a>(pub(crate) &'a [u8]);

impl Bytes<'_> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn byte(&mut self) -> u8 {
        let Some((first, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        *first
    }

    pub(crate) fn short(&mut self) -> u16 {
        u16::from_le_bytes([self.byte(), self.byte()])
    }

    /// A number that is mostly small, and sometimes of any size.
    pub(crate) fn number(&mut self) -> u64 {
        match self.byte() {
            255 => u64::from_le_bytes(std::array::from_fn(|_| self.byte())),
            small => small.into(),
        }
    }

    /// A number that is small, or near the end of the range of a common integer type.
    pub(crate) fn edge(&mut self) -> u64 {
        let near = u64::from(self.byte() % 8);
        match self.byte() % 6 {
            0 => u64::MAX - near,
            1 => (1 << 63) + 3 - near,
            2 => (1 << 32) + 3 - near,
            _ => self.number(),
        }
    }

    /// A byte with a length, and then as many bytes.
    pub(crate) fn field(&mut self) -> Vec<u8> {
        let len = usize::from(self.byte());
        self.take(len)
    }

    pub(crate) fn pick<'a, T>(&mut self, all: &'a [T]) -> &'a T {
        &all[usize::from(self.byte()) % all.len()]
    }

    pub(crate) fn take(&mut self, len: usize) -> Vec<u8> {
        let (taken, rest) = self.0.split_at(len.min(self.0.len()));
        self.0 = rest;
        let mut taken = taken.to_vec();
        taken.resize(len, 0);
        taken
    }
}
