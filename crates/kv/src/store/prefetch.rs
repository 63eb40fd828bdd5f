//! Brings the keys of upcoming puts and reads, and the next keys of a read, into the processor's caches.
//!
//! A lookup is a chain of cache misses. Here each link is followed for several keys at once, so their misses overlap.

use std::hint::black_box;

use bytes::Bytes;

use crate::{
    Store,
    table::{Table, order::KeyPosition},
};

/// The number of lookups that overlap.
const GROUP: usize = 16;

/// The protobuf key of `Command.put`, and of `PutRequest.key`: field 1, with a length.
const FIRST_FIELD: u8 = 1 << 3 | 2;

impl Store {
    /// Prefetches memory so that the next commands are faster to apply, given their [encoded](crate::command::encode)
    /// entries. It looks at the first 16, accepts any bytes, and changes nothing.
    pub fn prefetch(&self, entries: impl IntoIterator<Item = Bytes>) {
        let mut entries = entries.into_iter().fuse();
        let entries = [(); GROUP].map(|()| entries.next());
        self.table.prefetch_group(entries.each_ref().map(|entry| key_of_put(entry.as_ref()?)));
    }

    /// Brings `keys` into the processor's caches, so that reads which begin at them are faster. Call it just before a
    /// batch of reads. It changes nothing.
    pub fn prefetch_reads<'a>(&self, keys: impl IntoIterator<Item = &'a [u8]>) {
        let mut keys = keys.into_iter().fuse().peekable();
        while keys.peek().is_some() {
            self.table.prefetch_group([(); GROUP].map(|()| keys.next()));
        }
    }
}

impl Table {
    fn prefetch_group(&self, names: [Option<&[u8]>; GROUP]) {
        let ids = self.order.guess(names).map(|position| self.order.get(position?));
        let keys = ids.map(|id| self.keys.get(id?));
        // A key lies in two cache lines.
        black_box(keys.map(|key| key.map(|key| (key.hash, key.newest, key.name.len()))));
        let records = keys.map(|key| self.versions.start(key?.newest));
        black_box(keys.map(|key| key?.name.last().copied()));
        black_box(records.map(|record| record.copied()));
    }

    /// Makes the next keys from `at` to `end` faster to read. Call it for each key, with the number of keys before it.
    pub(crate) fn prefetch_keys(&self, at: KeyPosition, end: KeyPosition, visited: usize) {
        // A read of one key gains nothing.
        if visited % GROUP != 1 {
            return;
        }

        let mut positions = std::iter::successors(Some(at), |at| Some(self.order.after(*at)));
        let ids = [(); GROUP].map(|()| self.order.get(positions.next().filter(|at| *at < end)?));
        let newest = ids.map(|id| Some(self.keys[id?].newest));
        let records = newest.map(|id| self.versions.start(id?));
        black_box(records.map(|record| record.copied()));
    }
}

fn key_of_put(entry: &[u8]) -> Option<&[u8]> {
    first_field(first_field(entry)?)
}

fn first_field(message: &[u8]) -> Option<&[u8]> {
    let mut rest = message.strip_prefix(&[FIRST_FIELD])?;
    let len = prost::decode_length_delimiter(&mut rest).ok()?;
    rest.get(..len)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Answer,
        command::encode,
        pb::{PutRequest, command::Op},
    };

    #[test]
    fn the_key_of_a_put_is_guessed_and_other_bytes_are_ignored() {
        let put = |at: u32| {
            let (key, value) = (format!("key {at:04}").into(), vec![1; 200].into());
            Op::Put(PutRequest { key, value, ..Default::default() })
        };
        let (mut store, entry) = (Store::default(), encode(put(700)).expect("a put"));
        for at in 0..2000 {
            store.prefetch([entry.slice(..at as usize % entry.len()), entry.clone()]);
            store.prefetch_reads((0..at as usize % 40).map(|len| &entry[..len]));
            store.apply(&put(at), Answer::Unwanted).expect("a put");
        }
        let (order, keys) = (&store.table.order, &store.table.keys);
        let [guessed] = order.guess([key_of_put(&entry)]);
        assert_eq!(guessed, Some(order.seek(b"key 0700", keys)));
    }
}
