//! The sorted index of keys. It knows only their names, whether they are live, and when a block has changed.

use std::{
    ops::{Range, RangeInclusive},
    sync::atomic::{AtomicI64, Ordering::Relaxed},
};

use crate::{
    id::{Id, Slab},
    table::{
        Key,
        abbreviations::{Abbreviations, Search},
        name::Name,
    },
};

/// The limit of keys in a block. It bounds the ids that an insertion moves, and the keys that a count visits in a
/// block.
pub(crate) const BLOCK: usize = 512;

/// The ids of all keys, ascending by key, in blocks that know how many of their keys are live: a range is counted
/// without a visit to each key.
#[derive(Debug, Default)]
pub(crate) struct KeyIndex {
    /// No block is empty.
    blocks: Vec<Block>,
    /// The abbreviations of the blocks' `first` names.
    abbreviations: Abbreviations,
}

#[derive(Debug)]
struct Block {
    /// A lower bound for this block's keys that is greater than all keys of the previous block.
    first: Name,
    ids: Vec<Id>,
    abbreviations: Abbreviations,
    live: usize,
    /// No key of the block has changed after this revision.
    modified: i64,
    /// No key of the block was created or deleted after this revision, so `live` holds for all later ones.
    live_since: i64,
    /// No key of the block was deleted after this revision.
    deleted: i64,
    /// From `deleted` on, no live key of the block was created before this revision. Readers raise the bound, because
    /// a deletion could do so only by visiting the whole block. No result depends on how tight it is.
    oldest: AtomicI64,
}

/// Where a key is, or where it would be. Valid until the next change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyPosition {
    block: usize,
    at: usize,
}

impl KeyIndex {
    /// The position of the first key that is not before `key`.
    pub(crate) fn seek(&self, key: &[u8], keys: &Slab<Key>) -> KeyPosition {
        let after = self.abbreviations.seek(key, |block| &self.blocks[block].first);
        if self.blocks.get(after).is_some_and(|block| *block.first == *key) {
            return KeyPosition { block: after, at: 0 };
        }
        let Some(block) = after.checked_sub(1) else { return KeyPosition { block: 0, at: 0 } };
        let Block { ids, abbreviations, .. } = &self.blocks[block];
        let at = abbreviations.seek(key, |at| &keys[ids[at]].name);
        self.normalized(KeyPosition { block, at })
    }

    /// The likely positions of `keys`, found without reading other keys of their blocks. The searches take their rounds
    /// together, so that their cache misses overlap.
    pub(crate) fn guess<const N: usize>(
        &self,
        keys: [Option<&[u8]>; N],
    ) -> [Option<KeyPosition>; N] {
        let mut searches = keys.map(|key| {
            let after = self.abbreviations.seek(key?, |block| &self.blocks[block].first);
            let block = after.checked_sub(1)?;
            Some((block, self.blocks[block].abbreviations.search(key?)))
        });

        for _ in 0..Search::rounds(BLOCK) {
            for (_, search) in searches.iter().flatten() {
                search.load();
            }
            for (_, search) in searches.iter_mut().flatten() {
                search.narrow();
            }
        }

        searches
            .map(|found| found.map(|(block, search)| KeyPosition { block, at: search.finish() }))
    }

    /// The position after all keys.
    pub(crate) fn end(&self) -> KeyPosition {
        KeyPosition { block: self.blocks.len(), at: 0 }
    }

    /// The position of the last key. There has to be one.
    pub(crate) fn last(&self) -> KeyPosition {
        let block = self.blocks.len() - 1;
        KeyPosition { block, at: self.blocks[block].ids.len() - 1 }
    }

    /// The key at `position`.
    pub(crate) fn get(&self, position: KeyPosition) -> Option<Id> {
        self.blocks.get(position.block)?.ids.get(position.at).copied()
    }

    /// The position after `position`.
    pub(crate) fn after(&self, position: KeyPosition) -> KeyPosition {
        self.normalized(KeyPosition { at: position.at + 1, ..position })
    }

    /// As [`after`](Self::after), but passes over the blocks before `end` that have no live key at `revision`.
    pub(crate) fn after_deleted(
        &self,
        position: KeyPosition,
        end: KeyPosition,
        revision: i64,
    ) -> KeyPosition {
        let mut next = self.after(position);
        while next.at == 0 && next < end && self.blocks[next.block].is_empty_at(revision) {
            next.block += 1;
        }
        next
    }

    /// The parts of blocks from `from` to before `to` that may have live keys at `revision`.
    pub(crate) fn parts(
        &self,
        from: KeyPosition,
        to: KeyPosition,
        revision: i64,
    ) -> impl Iterator<Item = BlockPart<'_>> {
        let blocks = (from.block..).zip(self.blocks_between(from, to));
        blocks.filter(move |(_, block)| !block.is_empty_at(revision)).map(move |(number, block)| {
            let start = if number == from.block { from.at } else { 0 };
            let end = if number == to.block { to.at } else { block.ids.len() };
            BlockPart { ids: block.ids.get(start..end).unwrap_or_default(), block, revision }
        })
    }

    fn normalized(&self, position: KeyPosition) -> KeyPosition {
        match self.blocks.get(position.block) {
            Some(block) if position.at >= block.ids.len() => {
                KeyPosition { block: position.block + 1, at: 0 }
            }
            _ => position,
        }
    }

    /// Adds the key `id` at the position that [`KeyIndex::seek`] finds for it. It was made at `modified`.
    pub(crate) fn insert(
        &mut self,
        position: KeyPosition,
        id: Id,
        modified: i64,
        keys: &Slab<Key>,
    ) {
        let name = &keys[id].name;
        let Some(last) = self.blocks.len().checked_sub(1) else {
            self.add_block(0, Block::new(vec![id], modified, keys));
            return;
        };

        let mut position = self.insertion_point(position, name);
        if self.blocks[position.block].ids.len() == BLOCK {
            if position == (KeyPosition { block: last, at: BLOCK }) {
                // Keys that arrive in order fill their blocks.
                self.add_block(last + 1, Block::new(vec![id], modified, keys));
                return;
            }
            self.split_block(position.block, keys);
            if position.at > BLOCK / 2 {
                position = KeyPosition { block: position.block + 1, at: position.at - BLOCK / 2 };
            }
        }

        let block = &mut self.blocks[position.block];
        block.ids.insert(position.at, id);
        block.modified = block.modified.max(modified);
        block.live_since = block.live_since.max(modified);
        block.live += usize::from(keys[id].live);

        if !block.abbreviations.insert(position.at, name) {
            block.abbreviations = Abbreviations::new(block.ids.iter().map(|id| &*keys[*id].name));
        }
        if **name < *block.first {
            block.first = name.clone();
            self.abbreviations.remove(position.block);
            self.abbreviate_block(position.block);
        }
    }

    /// Where to insert `name`, which belongs at `position`. A key between two blocks goes to the end of the earlier
    /// block, because it is below the later block's lower bound.
    fn insertion_point(&self, position: KeyPosition, name: &[u8]) -> KeyPosition {
        let is_between_blocks = position.at == 0
            && position.block > 0
            && self.blocks.get(position.block).is_none_or(|block| *name < *block.first);
        if !is_between_blocks {
            return position;
        }
        let block = position.block - 1;
        KeyPosition { block, at: self.blocks[block].ids.len() }
    }

    /// Moves the upper half of the full block `at` to a new block after it.
    fn split_block(&mut self, at: usize, keys: &Slab<Key>) {
        let block = &mut self.blocks[at];
        let Block { modified, live_since, deleted, .. } = *block;
        let half = |ids| Block { live_since, deleted, ..Block::new(ids, modified, keys) };
        let mut lower = std::mem::take(&mut block.ids);
        let upper = half(lower.split_off(BLOCK / 2));

        *block = Block { first: block.first.clone(), ..half(lower) };
        self.add_block(at + 1, upper);
    }

    fn add_block(&mut self, at: usize, block: Block) {
        self.blocks.insert(at, block);
        self.abbreviate_block(at);
    }

    /// Adds the new `first` name of the block `at` to the abbreviations.
    fn abbreviate_block(&mut self, at: usize) {
        if !self.abbreviations.insert(at, &self.blocks[at].first) {
            self.abbreviations = Abbreviations::new(self.blocks.iter().map(|block| &*block.first));
        }
    }

    /// Removes the key at `position`, which is not live.
    pub(crate) fn remove(&mut self, position: KeyPosition) {
        let block = &mut self.blocks[position.block];
        block.ids.remove(position.at);
        block.abbreviations.remove(position.at);
        if block.ids.is_empty() {
            self.blocks.remove(position.block);
            self.abbreviations.remove(position.block);
        } else if block.ids.len() < block.ids.capacity() / 4 {
            // Blocks are never merged, so a few surviving keys would keep the memory of a full block.
            // They are copied, because shrinking in place would leave a hole that is too small for the next block.
            block.ids = block.ids.clone();
            block.abbreviations = block.abbreviations.clone();
        }
    }

    /// Records that the key at `position` has become live at `revision`, or was deleted.
    pub(crate) fn set_live(&mut self, position: KeyPosition, live: bool, revision: i64) {
        let block = &mut self.blocks[position.block];
        block.live = if live { block.live + 1 } else { block.live - 1 };
        block.live_since = revision.max(block.live_since);
        if !live {
            block.deleted = revision.max(block.deleted);
        }
    }

    /// The position of the next block, if the block of `position` has the same live keys as at `revision`.
    pub(crate) fn skip_same_keys(
        &self,
        position: KeyPosition,
        revision: i64,
    ) -> Option<KeyPosition> {
        let has_same_keys = self.blocks.get(position.block)?.live_since <= revision;
        has_same_keys.then_some(KeyPosition { block: position.block + 1, at: 0 })
    }

    /// About how many keys and blocks from `from` to before `to` have to be visited, to count the keys at `revision`.
    pub(crate) fn visits_to_count(
        &self,
        from: KeyPosition,
        to: KeyPosition,
        revision: i64,
    ) -> usize {
        let blocks = self.blocks_between(from, to).iter();
        let visits =
            blocks.map(|block| if block.live_since <= revision { 1 } else { block.ids.len() });
        self.width(from, to).min(visits.sum())
    }

    /// The blocks from that of `from` to that of `to`, both included.
    fn blocks_between(&self, from: KeyPosition, to: KeyPosition) -> &[Block] {
        let end = self.blocks.len().min(to.block + 1);
        self.blocks.get(from.block..end).unwrap_or_default()
    }

    /// Records that the key at `position` has changed at `revision`.
    pub(crate) fn touch(&mut self, position: KeyPosition, revision: i64) {
        let modified = &mut self.blocks[position.block].modified;
        *modified = revision.max(*modified);
    }

    /// The position of the next block, if no key in the block of `position` has changed from `revision` on.
    pub(crate) fn skip_unchanged(
        &self,
        position: KeyPosition,
        revision: i64,
    ) -> Option<KeyPosition> {
        let is_unchanged = self.blocks.get(position.block)?.modified < revision;
        is_unchanged.then_some(KeyPosition { block: position.block + 1, at: 0 })
    }

    /// Whether at most `most` keys and blocks from `from` to before `to` have to be visited, to find the keys that
    /// changed from `revision` on.
    pub(crate) fn has_few_changed(
        &self,
        from: KeyPosition,
        to: KeyPosition,
        revision: i64,
        most: usize,
    ) -> bool {
        if self.width(from, to) <= most {
            return true;
        }
        let blocks = self.blocks_between(from, to).iter();
        let mut visits =
            blocks.map(|block| if block.modified < revision { 1 } else { block.ids.len() });
        visits.try_fold(most, usize::checked_sub).is_some()
    }

    /// An upper bound for the number of keys, live or not.
    pub(crate) fn capacity(&self) -> usize {
        self.blocks.len() * BLOCK
    }

    /// An upper bound for the number of keys from `from` to before `to`, live or not. It visits no block between them.
    pub(crate) fn width(&self, from: KeyPosition, to: KeyPosition) -> usize {
        match self.blocks.get(from.block) {
            Some(first) if from.block < to.block => {
                first.ids.len() - from.at + (to.block - from.block - 1) * BLOCK + to.at
            }
            Some(_) if from < to => to.at - from.at,
            _ => 0,
        }
    }

    /// How many keys are live from `from` to before `to`.
    pub(crate) fn live(&self, from: KeyPosition, to: KeyPosition, keys: &Slab<Key>) -> usize {
        if from >= to {
            return 0;
        }
        if from.block == to.block {
            return self.live_in_block(from.block, from.at..to.at, keys);
        }

        let first =
            self.live_in_block(from.block, from.at..self.blocks[from.block].ids.len(), keys);
        let whole: usize =
            self.blocks[from.block + 1..to.block].iter().map(|block| block.live).sum();
        let last = self.live_in_block(to.block, 0..to.at, keys);
        first + whole + last
    }

    /// How many keys are live in a part of one block.
    fn live_in_block(&self, block: usize, part: Range<usize>, keys: &Slab<Key>) -> usize {
        let Some(block) = self.blocks.get(block) else { return 0 };
        if block.live == block.ids.len() {
            return part.len(); // without a look at each key
        }
        if part.len() == block.ids.len() {
            return block.live;
        }
        block.ids[part].iter().filter(|id| keys[**id].live).count()
    }
}

impl Block {
    fn new(ids: Vec<Id>, modified: i64, keys: &Slab<Key>) -> Self {
        let live = ids.iter().filter(|id| keys[**id].live).count();
        let names = ids.iter().map(|id| &*keys[*id].name);
        Self {
            first: keys[ids[0]].name.clone(),
            abbreviations: Abbreviations::new(names),
            ids,
            live,
            modified,
            live_since: modified,
            deleted: 0,
            oldest: AtomicI64::new(0),
        }
    }

    fn is_empty_at(&self, revision: i64) -> bool {
        self.live == 0 && self.live_since <= revision
    }
}

/// Some neighbouring keys of one block, as a read of one revision sees them.
pub(crate) struct BlockPart<'a> {
    pub(crate) ids: &'a [Id],
    block: &'a Block,
    revision: i64,
}

impl BlockPart<'_> {
    /// Bounds for the create revisions of the live keys.
    pub(crate) fn created(&self) -> RangeInclusive<i64> {
        let has_bound = self.block.deleted <= self.revision;
        let oldest = if has_bound { self.block.oldest.load(Relaxed) } else { 0 };
        oldest..=self.block.live_since
    }

    /// Records that no live key of the part was created before `oldest`.
    pub(crate) fn note_oldest(&self, oldest: i64) {
        if self.ids.len() == self.block.ids.len() && self.block.deleted <= self.revision {
            // Keys that the read does not see yet are created after its revision.
            self.block.oldest.fetch_max(oldest.min(self.revision), Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use fastrand::Rng;

    use crate::{
        span::Span,
        table::{Change, Table},
    };

    /// Keys with and without common prefixes, in several blocks, are found, counted and removed as in a plain map.
    #[test]
    fn many_keys_are_found_and_counted_as_in_a_plain_map() {
        for seed in 0..3 {
            let mut rng = Rng::with_seed(seed);
            let (mut table, mut map) = (Table::default(), BTreeMap::new());
            let prefixes = [
                "",
                "a",
                "/registry/pods/default/",
                "/registry/pods/",
                "/registry/",
                "z\0\0\0\0\0\0\0\0\0",
            ];
            let name = |rng: &mut Rng| {
                let number = rng.u32(..1000);
                // Some differ only in zeros after a common beginning.
                let zeros = "\0".repeat(rng.usize(..2) * (number % 3) as usize);
                format!("{}{number:x}{zeros}", prefixes[rng.usize(..prefixes.len())]).into_bytes()
            };

            for revision in 2..12_000 {
                let name = name(&mut rng);
                let lookup = table.find(&name);
                let live = map.contains_key(&name);
                assert_eq!(
                    table.live(lookup).is_some(),
                    live,
                    "seed {seed}, revision {revision}: {name:?}"
                );

                // First mostly puts, then mostly deletes, so that blocks are split and emptied.
                if rng.i64(0..14_000) > revision {
                    table.change(lookup, &name, revision, 0, Change::Put(Default::default(), 0));
                    map.insert(name, revision);
                } else {
                    table.change(lookup, &name, revision, 0, Change::Delete);
                    map.remove(&name);
                }
                if rng.u8(..10) == 0 {
                    table.purge(revision - rng.i64(0..20), usize::MAX);
                }

                if rng.u8(..20) == 0 {
                    let (from, to) = (pick(&mut rng, &map), pick(&mut rng, &map));
                    let (start, end) =
                        table.positions(&Span::new(&from.clone().into(), &to.clone().into()));
                    let expected = if from < to { map.range(from..to).count() } else { 0 };
                    assert_eq!(
                        table.order.live(start, end, &table.keys),
                        expected,
                        "seed {seed}, {revision}"
                    );
                }
            }

            let mut at = table.order.seek(b"", &table.keys);
            let mut names = Vec::new();
            while let Some(id) = table.order.get(at) {
                names.extend(table.keys[id].live.then(|| table.keys[id].name.to_vec()));
                at = table.order.after(at);
            }
            assert!(!names.is_empty(), "seed {seed}");
            assert_eq!(names, map.into_keys().collect::<Vec<_>>(), "seed {seed}");
        }
    }

    #[test]
    fn a_surviving_key_does_not_keep_the_memory_of_its_block() {
        const JOBS: i64 = 5120;
        for one_in in [16, 256, 512] {
            let mut table = Table::default();
            let name = |job: i64| format!("job/{job:08}").into_bytes();
            for job in 0..JOBS {
                let put = Change::Put(Default::default(), 0);
                table.change(table.find(&name(job)), &name(job), 2 + job, 0, put);
            }

            for job in (0..JOBS).filter(|job| job % one_in != 0) {
                table.change(table.find(&name(job)), &name(job), 2 + JOBS + job, 0, Change::Delete);
            }
            table.purge(3 * JOBS, usize::MAX);

            for block in &table.order.blocks {
                let survivors = super::BLOCK / one_in as usize;
                let capacity = block.ids.capacity().max(block.abbreviations.capacity());
                assert_eq!(block.ids.len(), survivors);
                assert!(capacity < 8 * survivors, "{survivors} keys keep room for {capacity}");
            }
        }
    }

    /// A key that is there, or one after it.
    fn pick(rng: &mut Rng, map: &BTreeMap<Vec<u8>, i64>) -> Vec<u8> {
        let key =
            map.keys().nth(rng.usize(..map.len().max(1))).cloned().unwrap_or_else(|| vec![b'm']);
        if rng.bool() { key } else { [&key[..], b"x"].concat() }
    }
}
