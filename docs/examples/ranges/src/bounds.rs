//! The keys that a range covers.

use std::fmt;
use std::ops::Bound;
use std::str::FromStr;

/// The keys from `start` up to `end`, without `end`. No key is empty, so an empty text means no limit, and the default
/// covers all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bounds {
    pub start: String,
    pub end: String,
}

impl Bounds {
    fn ends_after(&self, key: &str) -> bool {
        self.end.is_empty() || key < self.end.as_str()
    }

    pub fn contains(&self, key: &str) -> bool {
        self.start.as_str() <= key && self.ends_after(key)
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        self.ends_after(&other.start) && other.ends_after(&self.start)
    }

    /// The keys below `key`, and the others.
    pub fn split_at(&self, key: &str) -> (Self, Self) {
        (
            Self { start: self.start.clone(), end: key.into() },
            Self { start: key.into(), end: self.end.clone() },
        )
    }

    /// The form that redb takes.
    pub fn as_range(&self) -> (Bound<&str>, Bound<&str>) {
        let end = if self.end.is_empty() { Bound::Unbounded } else { Bound::Excluded(&*self.end) };
        (Bound::Included(&self.start), end)
    }
}

/// The form in descriptors and snapshots. Keys have no spaces.
impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.start, self.end)
    }
}

impl FromStr for Bounds {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (start, end) = text.split_once(' ').ok_or("not the bounds of a range")?;
        Ok(Self { start: start.into(), end: end.into() })
    }
}
