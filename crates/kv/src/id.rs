//! Ids of 32 bits, and the `slab` crate addressed by them. Its own keys would double the size of every index.

/// The number of a value in a [`Slab`].
pub(crate) type Id = u32;

/// Values that keep their ids until they are removed.
#[derive(Debug)]
pub(crate) struct Slab<T>(slab::Slab<T>);

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self(slab::Slab::new())
    }
}

impl<T> Slab<T> {
    pub(crate) fn insert(&mut self, value: T) -> Id {
        Id::try_from(self.0.insert(value)).expect("so many values take 300 GB of memory")
    }

    /// All values, in the order of their ids.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Id, &T)> {
        self.0.iter().map(|(id, value)| (id as Id, value))
    }

    pub(crate) fn get(&self, id: Id) -> Option<&T> {
        self.0.get(id as usize)
    }

    /// An id that is greater than all ids in use.
    pub(crate) fn end(&self) -> Id {
        Id::try_from(self.0.capacity()).unwrap_or(Id::MAX)
    }

    /// Removes the value at `id`, which must exist.
    pub(crate) fn remove(&mut self, id: Id) -> T {
        self.0.remove(id as usize)
    }
}

impl<T> std::ops::Index<Id> for Slab<T> {
    type Output = T;

    fn index(&self, id: Id) -> &T {
        &self.0[id as usize]
    }
}

impl<T> std::ops::IndexMut<Id> for Slab<T> {
    fn index_mut(&mut self, id: Id) -> &mut T {
        &mut self.0[id as usize]
    }
}
