//! The bytes of a key, as the store keeps them.

use bytes::Bytes;

/// The longest name that is stored inline. With it a [`Name`] is as large as `Bytes`.
const MAX_INLINE: usize = 30;

/// The longest name that answers copy. Budgets for answers count about as much for each key anyway.
const MAX_COPIED: usize = 128;

/// A key. A short one needs no allocation, and a lookup no second cache miss for it.
#[derive(Clone, Debug)]
pub(crate) enum Name {
    Inline { len: u8, bytes: [u8; MAX_INLINE] },
    Boxed(Box<[u8]>),
    Shared(Box<Bytes>),
}

impl Name {
    /// Copies `name`, which may be a slice that would keep a whole message in memory.
    pub(crate) fn new(name: &[u8]) -> Self {
        if name.len() > MAX_COPIED {
            return Self::Shared(Box::new(Bytes::copy_from_slice(name)));
        }
        let mut bytes = [0; MAX_INLINE];
        let Some(used) = bytes.get_mut(..name.len()) else { return Self::Boxed(name.into()) };
        used.copy_from_slice(name);
        Self::Inline { len: name.len() as u8, bytes }
    }

    /// The name for an answer.
    pub(crate) fn to_bytes(&self) -> Bytes {
        match self {
            Self::Shared(bytes) => Bytes::clone(bytes),
            _ => Bytes::copy_from_slice(self),
        }
    }
}

impl Default for Name {
    fn default() -> Self {
        Self::new(&[])
    }
}

impl std::ops::Deref for Name {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Inline { len, bytes } => &bytes[..usize::from(*len)],
            Self::Boxed(bytes) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_around_the_limits_read_back_and_only_long_ones_are_shared() {
        assert_eq!(size_of::<Name>(), size_of::<Bytes>());
        let bytes: Vec<u8> = (1..=255).cycle().take(MAX_COPIED + 1).collect();
        for len in [0, 1, MAX_INLINE, MAX_INLINE + 1, MAX_COPIED, MAX_COPIED + 1] {
            let name = Name::new(&bytes[..len]);
            let answer = name.to_bytes();
            assert!(*name == bytes[..len] && answer == bytes[..len], "{len} bytes");
            assert_eq!(answer.as_ptr() == name.as_ptr(), len > MAX_COPIED, "{len} bytes");
        }
    }
}
