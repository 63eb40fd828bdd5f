//! The ids of a key's versions before the newest.

use crate::id::Id;

/// The number of ids that need no allocation. Most keys have no more.
const INLINE: usize = 5;

/// A queue of ids, the oldest first.
#[derive(Debug)]
pub(crate) enum OlderVersions {
    Few { len: u8, ids: [Id; INLINE] },
    Many(Box<Many>),
}

#[derive(Debug)]
pub(crate) struct Many {
    ids: Vec<Id>,
    /// How many of `ids` have left the queue.
    popped: usize,
}

impl OlderVersions {
    pub(crate) const NONE: Self = Self::Few { len: 0, ids: [0; INLINE] };

    pub(crate) fn push(&mut self, id: Id) {
        match self {
            Self::Few { len, ids } if usize::from(*len) < INLINE => {
                ids[usize::from(*len)] = id;
                *len += 1;
            }
            Self::Few { ids, .. } => {
                *self = Self::Many(Box::new(Many { ids: [&ids[..], &[id]].concat(), popped: 0 }));
            }
            Self::Many(many) => many.ids.push(id),
        }
    }

    /// Removes the oldest id, which must exist.
    pub(crate) fn pop(&mut self) {
        match self {
            Self::Few { len, ids } => {
                ids.copy_within(1.., 0);
                *len -= 1;
            }
            Self::Many(many) if many.popped + 1 == many.ids.len() => *self = Self::NONE,
            Self::Many(many) => {
                many.popped += 1;
                if many.popped > many.ids.len() / 2 {
                    many.ids.drain(..std::mem::take(&mut many.popped));
                }
            }
        }
    }
}

impl std::ops::Deref for OlderVersions {
    type Target = [Id];

    fn deref(&self) -> &[Id] {
        match self {
            Self::Few { len, ids } => &ids[..usize::from(*len)],
            Self::Many(many) => &many.ids[many.popped..],
        }
    }
}
