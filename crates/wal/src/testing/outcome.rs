//! What a power cut does to unsynced data.

use std::collections::BTreeMap;

use super::random::Random;
use super::state::{Dir, Dirty, Inode, SECTOR, State, put};

/// What happens to the unsynced sectors, lengths and names when the power fails.
///
/// They are numbered in a fixed order ([`SimDisk::unsynced`](super::SimDisk::unsynced)), so that an outcome printed by
/// a failing test can be reproduced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unsynced {
    /// All of them are lost.
    Lost,
    /// All of them had reached the disk.
    Kept,
    /// Only the one with this number had reached the disk.
    Only(usize),
    /// Only the one with this number is lost.
    AllBut(usize),
    /// Random, from this seed: how much is kept, and whether sectors may also hold an older version, or be torn, zero
    /// or garbage where they were written.
    Random(u64),
    /// Two bits for each, the lowest for the first: 0 lost, 1 kept, and for a sector also 2 zeros, 3 garbage where it
    /// was written. Anything beyond the 64 pairs is lost.
    Each(u128),
}

impl Unsynced {
    /// The state after the cut: everything in it is durable.
    pub(super) fn apply_to(self, state: &State) -> State {
        let mut chooser = Chooser::new(self);
        let mut dirs = BTreeMap::new();
        for (path, dir) in &state.dirs {
            let mut names = dir.durable.clone();
            for change in &dir.pending {
                if chooser.keep() {
                    change.apply(&mut names);
                }
            }
            dirs.insert(path.clone(), Dir::settled(names));
        }
        for (path, dir) in &state.removed_dirs {
            if !chooser.keep() && path.parent().is_some_and(|parent| dirs.contains_key(parent)) {
                dirs.insert(path.clone(), Dir::settled(dir.durable.clone()));
            }
        }

        let named: Vec<_> = dirs.values().flat_map(|d| d.live.values().copied()).collect();
        let mut files = BTreeMap::new();
        for (id, inode) in &state.files {
            // Removed files too, so that the random numbers are drawn in a fixed order.
            let settled = Inode { unreadable: inode.unreadable.clone(), ..chooser.inode(inode) };
            if named.contains(id) {
                files.insert(*id, settled);
            }
        }
        State { dirs, removed_dirs: BTreeMap::new(), files, ..*state }
    }
}

/// How many sectors, lengths and names are not synced.
pub(super) fn count(state: &State) -> usize {
    let files: usize =
        state.files.values().map(|f| usize::from(!f.lens.is_empty()) + f.dirty.len()).sum();
    count_names(state) + files
}

fn count_names(state: &State) -> usize {
    state.dirs.values().map(|d| d.pending.len()).sum::<usize>() + state.removed_dirs.len()
}

/// How many lengths and names are not synced, which have two outcomes each, and how many sectors.
pub(super) fn count_by_kind(state: &State) -> (usize, usize) {
    let sectors = state.files.values().map(|f| f.dirty.len()).sum();
    (count(state) - sectors, sectors)
}

/// Every combination of outcomes: two for a length or name, `ways` (two or four) for a sector.
pub(super) fn every_combination(state: &State, ways: u32) -> Vec<Unsynced> {
    let mut all = vec![0_u128];
    for (number, is_sector) in are_sectors(state).into_iter().enumerate() {
        let ways = if is_sector { ways } else { 2 };
        let more = |way: u32| all.iter().map(move |each| each | u128::from(way) << (2 * number));
        all = (0..ways).flat_map(more).collect();
    }
    all.into_iter().map(Unsynced::Each).collect()
}

/// Which of the unsynced items are sectors, in their order.
fn are_sectors(state: &State) -> Vec<bool> {
    let mut are = vec![false; count_names(state)];
    for file in state.files.values() {
        are.extend(std::iter::repeat_n(false, usize::from(!file.lens.is_empty())));
        are.extend(std::iter::repeat_n(true, file.dirty.len()));
    }
    are
}

/// Chooses the outcome of each unsynced item, in the order of their numbers.
struct Chooser {
    outcome: Unsynced,
    next: usize,
    random: Random,
    /// The chances of being kept and of being mangled, in percent.
    keep: usize,
    mangle: usize,
}

impl Chooser {
    fn new(outcome: Unsynced) -> Self {
        let seed = if let Unsynced::Random(seed) = outcome { seed } else { 0 };
        let mut random = Random::new(seed);
        let keep = [10, 50, 50, 90][random.below(4)];
        let mangle = [0, 10, 50][random.below(3)];
        Self { outcome, next: 0, random, keep, mangle }
    }

    fn keep(&mut self) -> bool {
        let number = self.next;
        self.next += 1;
        match self.outcome {
            Unsynced::Lost => false,
            Unsynced::Kept => true,
            Unsynced::Only(n) => number == n,
            Unsynced::AllBut(n) => number != n,
            Unsynced::Random(_) => self.random.chance(self.keep),
            Unsynced::Each(_) => self.digit(number) == 1,
        }
    }

    /// The two bits for the item with this number.
    fn digit(&self, number: usize) -> u128 {
        let Unsynced::Each(each) = self.outcome else { return 0 };
        if number < 64 { each >> (2 * number) & 3 } else { 0 }
    }

    fn inode(&mut self, file: &Inode) -> Inode {
        if file.dirty.is_empty() && file.lens.is_empty() && file.durable.len() == file.durable_len {
            let (live, durable) = (file.durable.clone(), file.durable.clone());
            return Inode { live, durable, durable_len: file.durable_len, ..Inode::default() };
        }
        Inode::settled(self.contents(file))
    }

    fn contents(&mut self, file: &Inode) -> Vec<u8> {
        let mut len = file.durable_len;
        if let Some(&(_, newest)) = file.lens.last()
            && self.keep()
        {
            len = match self.outcome {
                Unsynced::Random(_) => file.lens[self.random.below(file.lens.len())].1,
                _ => newest,
            };
        }
        let mut bytes = file.durable.to_vec();
        for (&sector, dirty) in &file.dirty {
            if let Some(new) = self.sector(file.durable.get(sector * SECTOR..), dirty) {
                put(&mut bytes, sector, &new);
            }
        }
        bytes.resize(len, 0);
        bytes
    }

    fn sector(&mut self, old: Option<&[u8]>, dirty: &Dirty) -> Option<[u8; SECTOR]> {
        let number = self.next;
        let keep = self.keep();

        if let digit @ 2.. = self.digit(number) {
            let version = dirty.versions.last()?;
            let mut torn = *version.bytes;
            let touched = &mut torn[version.touched.clone()];
            match digit {
                2 => touched.fill(0),
                _ => self.random.fill(touched),
            }
            return Some(torn);
        }

        let Unsynced::Random(_) = self.outcome else {
            return keep.then(|| dirty.versions.last().map(|v| *v.bytes)).flatten();
        };

        let version = &dirty.versions[self.random.below(dirty.versions.len())];
        if !self.random.chance(self.mangle) {
            // Usually the newest version: an older one needs a write-back between two writes.
            let version = if self.random.chance(50) { version } else { dirty.versions.last()? };
            return keep.then_some(*version.bytes);
        }

        // The write of this version was cut short, over the version before. Only the bytes that it changed are damaged.
        let mut torn = *version.bytes;
        let touched = version.touched.clone();
        match self.random.below(3) {
            0 => torn[touched].fill(0),
            1 => self.random.fill(&mut torn[touched]),
            _ => {
                let cut = touched.start + self.random.below(touched.len() + 1);
                let old = old.unwrap_or_default();
                torn[cut..touched.end].fill(0);
                let end = touched.end.min(old.len());
                if cut < end {
                    torn[cut..end].copy_from_slice(&old[cut..end]);
                }
            }
        }
        Some(torn)
    }
}
