//! Damage to synced sectors.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::random::Random;
use super::state::{FileId, Inode, SECTOR, State};

/// A sector that [`SimDisk::rot`](super::SimDisk::rot) has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rot {
    /// The damaged file.
    pub path: PathBuf,
    /// The offset of the changed bytes.
    pub offset: usize,
    /// How many bytes were changed: a whole sector, which is zero afterwards, or one byte with one flipped bit.
    pub len: usize,
}

impl State {
    pub(super) fn rot(&mut self, seed: u64, which: impl Fn(&Path) -> bool) -> Option<Rot> {
        let mut random = Random::new(seed);
        let mut synced: Vec<(PathBuf, FileId, usize)> = Vec::new();
        for (dir, names) in &self.dirs {
            for (name, id) in &names.live {
                let path = dir.join(name);
                if let Some(file) = self.files.get(id).filter(|_| which(&path)) {
                    synced.extend(file.synced().map(|sector| (path.clone(), *id, sector)));
                }
            }
        }

        let (path, id, sector) = synced.get(random.below(synced.len()))?.clone();
        let file = self.files.get_mut(&id)?;
        let start = sector * SECTOR;
        let end = file.live.len().min(start + SECTOR);

        let range = if random.chance(50) {
            start..end
        } else {
            let byte = start + random.below(end - start);
            byte..byte + 1
        };

        let bit = 1 << random.below(8);
        for bytes in [&mut file.live, &mut file.durable] {
            match &mut Arc::make_mut(bytes)[range.clone()] {
                [byte] => *byte ^= bit,
                sector => sector.fill(0),
            }
        }
        Some(Rot { path, offset: range.start, len: range.len() })
    }
}

impl Inode {
    /// The sectors that are not zero, and are equal in the page cache and on the disk.
    fn synced(&self) -> impl Iterator<Item = usize> + '_ {
        let len = self.live.len().min(self.durable_len);
        (0..len.div_ceil(SECTOR)).filter(move |sector| {
            let range = sector * SECTOR..len.min((sector + 1) * SECTOR);
            let bytes = self.durable.get(range);
            !self.dirty.contains_key(sector)
                && bytes.is_some_and(|bytes| bytes.iter().any(|byte| *byte != 0))
        })
    }
}
