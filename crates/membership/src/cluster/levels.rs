//! The levels of a cluster as numbers. This module does not know which forms a level allows.

use std::fmt;

use serde::Serialize;
use sha1::{Digest, Sha1};

use crate::Cluster;

/// The levels on which a cluster has agreed. A level is a cluster-wide feature version: it says which formats of
/// entries and snapshots its members may write.
///
/// A level is raised when every member can read its formats, and is never lowered. Levels 0 and 0 are the oldest
/// formats.
///
/// ```
/// use oarlock_membership::Levels;
/// let (old, new) = (Levels { library: 1, machine: 0 }, Levels { library: 1, machine: 2 });
/// assert!(new.covers(old) && !old.covers(new));
/// assert_eq!(new.to_string(), "1.2");
/// assert_eq!("1.2".parse(), Ok(new));
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize)]
pub struct Levels {
    /// The library's level: the kinds of entries that the library writes, and the head of snapshots.
    pub library: u32,
    /// The state machine's level: its commands, and the content of its snapshots.
    pub machine: u32,
}

impl Levels {
    /// The lowest levels, which every release reads.
    pub const ZERO: Self = Self { library: 0, machine: 0 };

    /// Higher than all others: covers everything.
    pub const ALL: Self = Self { library: u32::MAX, machine: u32::MAX };

    /// The library's level and the state machine's level.
    #[must_use]
    pub const fn new(library: u32, machine: u32) -> Self {
        Self { library, machine }
    }

    /// Whether a program that reads these levels can read everything that is written at `needed`.
    #[must_use]
    pub const fn covers(self, needed: Self) -> bool {
        self.library >= needed.library && self.machine >= needed.machine
    }

    /// The lower library level and the lower state machine level of the two.
    #[must_use]
    pub fn lower(self, other: Self) -> Self {
        Self { library: self.library.min(other.library), machine: self.machine.min(other.machine) }
    }

    /// The higher library level and the higher state machine level of the two.
    #[must_use]
    pub fn higher(self, other: Self) -> Self {
        Self { library: self.library.max(other.library), machine: self.machine.max(other.machine) }
    }
}

/// Formatted as `LIBRARY.MACHINE`.
impl fmt::Display for Levels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.library, self.machine)
    }
}

/// The text is not `LIBRARY.MACHINE`, two numbers with a dot between them.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not LIBRARY.MACHINE, two numbers such as 7.4")]
pub struct ParseLevelsError(String);

crate::debug::debug_as_message!(ParseLevelsError);

impl std::str::FromStr for Levels {
    type Err = ParseLevelsError;

    fn from_str(text: &str) -> Result<Self, ParseLevelsError> {
        parse_levels(text).ok_or_else(|| ParseLevelsError(text.to_owned()))
    }
}

fn parse_levels(text: &str) -> Option<Levels> {
    let (library, machine) = text.split_once('.')?;
    Some(Levels { library: library.parse().ok()?, machine: machine.parse().ok()? })
}

/// # Levels
impl Cluster {
    /// The levels in force, as of the last entry applied.
    #[must_use]
    pub const fn levels(&self) -> Levels {
        self.levels
    }

    /// Raises each level to that of `to`, if that is higher. Called for an entry that raises the levels, and for a
    /// snapshot's head.
    pub fn raise_levels(&mut self, to: Levels) {
        self.levels = self.levels.higher(to);
    }
}

/// The first eight bytes of SHA-1 over the id without levels (8 bytes), the level of the library and that of the state
/// machine (4 bytes each), all big-endian.
pub(super) fn leveled_id(id: u64, levels: Levels) -> u64 {
    let mut hash = Sha1::new();
    hash.update(id.to_be_bytes());
    hash.update(levels.library.to_be_bytes());
    hash.update(levels.machine.to_be_bytes());
    crate::id::id_from_hash(hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn founders_at_different_levels_bootstrap_different_clusters() {
        let founders = || Cluster::from_initial("t", &[("a", ["http://a:1"])]).expect("valid");
        let at = |library, machine| founders().bootstrapped_at(Levels { library, machine });
        assert_eq!(at(0, 0), founders(), "level 0 keeps the id of the first release");
        let ids = [founders().id(), at(1, 0).id(), at(1, 1).id(), at(2, 0).id()];
        for (position, id) in ids.iter().enumerate() {
            assert!(!ids[..position].contains(id), "{ids:x?}");
        }
        assert_eq!(
            at(1, 0).id(),
            0x11eacc604a842420,
            "as on every member and in every later version"
        );
    }

    #[test]
    fn levels_read_as_they_are_written_and_never_fall() {
        for text in ["", "1", "1.", ".1", "1.0.0", "a.b", "-1.0", "4294967296.0"] {
            assert!(text.parse::<Levels>().is_err(), "{text}");
        }
        let mut cluster = Cluster::new(1);
        cluster.raise_levels(Levels { library: 1, machine: 3 });
        cluster.raise_levels(Levels { library: 2, machine: 1 });
        assert_eq!(cluster.levels(), Levels { library: 2, machine: 3 });
    }
}
