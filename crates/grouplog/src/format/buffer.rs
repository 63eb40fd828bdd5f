//! A buffer that small records share until they are written, which saves two allocations per record.

use bytes::{Bytes, BytesMut};
use oarlock_logstore::raft::eraftpb::Entry;
use parking_lot::Mutex;

use super::{Change, Owner, body_len, change::put_record, record};

const BUFFER_BYTES: usize = 16 << 10;
/// The size limit for the entries of a record that uses the shared buffer. Such a record is copied once more, under a
/// lock.
const MAX_BODIES: usize = 1 << 10;

#[derive(Debug, Default)]
pub(crate) struct RecordBuffer(Mutex<Buffers>);

#[derive(Debug, Default)]
struct Buffers {
    /// The record that is being encoded.
    scratch: Vec<u8>,
    shared: BytesMut,
}

impl RecordBuffer {
    /// Like [`record`]. A record that is kept after its write must be copied with [`unshared`].
    pub(crate) fn record(
        &self,
        owner: Owner,
        mut change: Change,
        entries: &[Entry],
    ) -> (Change, Bytes) {
        let is_small = change.metadata.is_none()
            && change.install.is_none()
            && change.compact.is_none()
            && entries.iter().map(body_len).sum::<usize>() <= MAX_BODIES;
        if !is_small {
            return record(owner, change, entries);
        }

        let Buffers { scratch, shared } = &mut *self.0.lock();
        scratch.clear();
        put_record(scratch, owner, &mut change, entries);

        if shared.capacity() < scratch.len() {
            *shared = BytesMut::with_capacity(BUFFER_BYTES);
        }
        shared.extend_from_slice(scratch);
        (change, shared.split().freeze())
    }
}

/// Returns the bytes in a buffer of their own, so that they keep no other records in memory.
pub(crate) fn unshared(record: Bytes) -> Bytes {
    if record.len() < BUFFER_BYTES { Bytes::copy_from_slice(&record) } else { record }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use oarlock_logstore::{
        LogBatch, LogStore, convert, raft::eraftpb::EntryType, testing::entries,
    };
    use oarlock_wal::testing::SimDisk;

    use super::*;

    #[test]
    fn records_of_any_size_stay_intact_and_the_buffer_stays_small() {
        let (buffer, mut pairs) = (RecordBuffer::default(), Vec::new());
        for len in (0..2 * MAX_BODIES).chain([1 << 20]) {
            let (owner, data) =
                (Owner { group: len as u64, member: u64::MAX }, vec![len as u8; len]);
            let metadata = Change { metadata: Some(data.clone().into()), ..Change::default() };
            let entry = [convert::entry(7, 2, EntryType::EntryNormal, data)];
            for (change, entries) in [(Change::default(), &entry[..]), (metadata, &[])] {
                pairs.push((
                    buffer.record(owner, change.clone(), entries),
                    record(owner, change, entries),
                ));
            }
        }

        for (shared, alone) in pairs {
            assert_eq!((shared.0.entries, shared.1), (alone.0.entries, alone.1));
        }
        let Buffers { scratch, shared } = buffer.0.into_inner();
        assert!(scratch.capacity() <= 4 * MAX_BODIES, "{} bytes", scratch.capacity());
        assert!(shared.capacity() <= BUFFER_BYTES, "{} bytes", shared.capacity());
    }

    #[test]
    fn reading_a_staged_record_does_not_pin_the_shared_buffer() {
        let wal = oarlock_wal::Options::new().vfs(Arc::new(SimDisk::new())).segment_size(32 << 10);
        let log = crate::Options::new().wal(wal).threads(false).create("/log").expect("empty");
        let mut store = log.create_group(1, 1).expect("new");
        store.append(&LogBatch::of(&entries(1, 1, 1))).expect("no fault");
        let journal = &log.shared().journal;
        assert!(journal.wal.last_index() < journal.next() - 1, "it is written already");
        assert!(journal.read(journal.next() - 1).expect("staged").data.is_unique());
    }
}
