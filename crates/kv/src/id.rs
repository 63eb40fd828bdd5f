//! Ids of 32 bits, and the `slab` crate addressed by them. Its own keys would double the size of every index.

/// The number of a value in a [`Slab`].
pub(crate) type Id = u32;

/// Values that keep their ids until they are removed. They are one `Vec`, which doubles when it is full.
#[derive(Debug)]
pub(crate) struct Slab<T> {
    values: slab::Slab<T>,
    end: Id,
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self { values: slab::Slab::new(), end: 0 }
    }
}

impl<T> Slab<T> {
    pub(crate) fn insert(&mut self, value: T) -> Id {
        let id =
            Id::try_from(self.values.insert(value)).expect("so many values take 300 GB of memory");
        self.end = self.end.max(id + 1);
        id
    }

    /// All values, in the order of their ids.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Id, &T)> {
        self.values.iter().map(|(id, value)| (id as Id, value))
    }

    pub(crate) fn get(&self, id: Id) -> Option<&T> {
        self.values.get(id as usize)
    }

    /// An id that is greater than all ids in use.
    pub(crate) fn end(&self) -> Id {
        self.end
    }

    /// Removes the value at `id`, which must exist.
    pub(crate) fn remove(&mut self, id: Id) -> T {
        self.values.remove(id as usize)
    }
}

impl<T> std::ops::Index<Id> for Slab<T> {
    type Output = T;

    fn index(&self, id: Id) -> &T {
        &self.values[id as usize]
    }
}

impl<T> std::ops::IndexMut<Id> for Slab<T> {
    fn index_mut(&mut self, id: Id) -> &mut T {
        &mut self.values[id as usize]
    }
}
