//! A slab: values of any type, addressed by small ids.

/// The number of a value in a [`Slab`].
pub(crate) type Id = u32;

/// Values in a chunk: large enough that chunks are few, small enough that a new one takes no noticeable time.
const CHUNK: usize = 1024;

/// A list in which values keep their place until they are removed, and which never moves them to grow.
#[derive(Debug)]
pub(crate) struct Slab<T> {
    chunks: Vec<Vec<Option<T>>>,
    free: Vec<Id>,
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self { chunks: Vec::new(), free: Vec::new() }
    }
}

impl<T> Slab<T> {
    /// Adds `value`, and returns its id.
    pub(crate) fn insert(&mut self, value: T) -> Id {
        if let Some(id) = self.free.pop() {
            self.chunks[id as usize / CHUNK][id as usize % CHUNK] = Some(value);
            return id;
        }
        if self.chunks.last().is_none_or(|chunk| chunk.len() == CHUNK) {
            self.chunks.push(Vec::with_capacity(CHUNK));
        }
        let before = (self.chunks.len() - 1) * CHUNK;
        let chunk = self.chunks.last_mut().expect("one was just added if there was none");
        chunk.push(Some(value));
        Id::try_from(before + chunk.len() - 1).expect("so many values take 300 GB of memory")
    }

    /// All values, with their numbers.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Id, &T)> {
        (0..)
            .zip(self.chunks.iter().flatten())
            .filter_map(|(id, value)| Some((id, value.as_ref()?)))
    }

    /// The value at `id`, if there is one.
    pub(crate) fn get(&self, id: Id) -> Option<&T> {
        self.chunks.get(id as usize / CHUNK)?.get(id as usize % CHUNK)?.as_ref()
    }

    /// An id that is greater than all ids in use.
    pub(crate) fn end(&self) -> Id {
        let last = self.chunks.last().map_or(0, Vec::len);
        (self.chunks.len().saturating_sub(1) * CHUNK + last) as Id
    }

    /// Removes the value at `id`, which must exist.
    pub(crate) fn remove(&mut self, id: Id) -> T {
        let value = self.chunks[id as usize / CHUNK][id as usize % CHUNK].take();
        self.free.push(id);
        value.expect("ids come from insert and are removed once")
    }
}

impl<T> std::ops::Index<Id> for Slab<T> {
    type Output = T;

    fn index(&self, id: Id) -> &T {
        self.chunks[id as usize / CHUNK][id as usize % CHUNK].as_ref().expect("not removed")
    }
}

impl<T> std::ops::IndexMut<Id> for Slab<T> {
    fn index_mut(&mut self, id: Id) -> &mut T {
        self.chunks[id as usize / CHUNK][id as usize % CHUNK].as_mut().expect("not removed")
    }
}
