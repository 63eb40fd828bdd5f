//! Recognises the log that etcd's `snapshot restore` writes (`saveWALAndSnap` in `etcdutl/snapshot/v3_snapshot.go`).
//!
//! From etcd 3.4 to 3.7 it is one segment with these records: a checksum seed, the ids of member and cluster, an empty
//! snapshot, one entry for each member, the hard state, and a snapshot of these entries. An etcd appends to it before
//! it votes or takes an entry. No other log of etcd is understood here.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use crc::{CRC_32_ISCSI, Crc, Digest};
use oarlock_membership::{Change, ChangeEntry, Cluster, EntryKind, EntryView};
use prost::{Message, bytes::Bytes};

/// The name of a log's first segment.
pub(super) const FIRST_SEGMENT: &str = "0000000000000000-0000000000000000.wal";

/// Bytes that are read at a time. The records of a restore, about 150 bytes for each member, lie in the first piece.
const PIECE_BYTES: u64 = 1 << 20;

static CRC_32C: Crc<u32> = Crc::<u32>::new(&CRC_32_ISCSI);

// The types of records, from `server/storage/wal/wal.go`.
const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const HARD_STATE: i64 = 3;
const CHECKSUM_SEED: i64 = 4;
const SNAPSHOT: i64 = 5;

/// `raftpb.EntryConfChange`.
const CONF_CHANGE: i32 = 1;

/// `walpb.Record`.
#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    /// Covers the data of this record and of all before it.
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

/// `etcdserverpb.Metadata`.
#[derive(Message)]
struct Metadata {
    #[prost(uint64, tag = "1")]
    member_id: u64,
    #[prost(uint64, tag = "2")]
    cluster_id: u64,
}

/// `raftpb.Entry`.
#[derive(Message)]
struct Entry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
}

/// `walpb.Snapshot`, without the configuration that etcd 3.5 added.
#[derive(Message)]
struct Snapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

/// The id of the restored member, and the founders of its cluster. `None` if `segment` holds anything more, less or
/// else than the records of a restore.
pub(super) fn read(segment: &Path) -> io::Result<Option<(u64, Cluster)>> {
    let mut file = File::open(segment)?;
    let mut records = Records { rest: next_piece(&mut file)?, crc: CRC_32C.digest() };
    let Some(bootstrapped) = founders(&mut records) else { return Ok(None) };

    // etcd allocates the whole segment in advance.
    let zeros = vec![0; PIECE_BYTES as usize];
    let mut rest = records.rest;
    while zeros.starts_with(&rest) {
        rest = next_piece(&mut file)?;
        if rest.is_empty() {
            return Ok(Some(bootstrapped));
        }
    }
    Ok(None)
}

fn next_piece(file: &mut File) -> io::Result<Bytes> {
    let mut piece = Vec::with_capacity(PIECE_BYTES as usize);
    file.take(PIECE_BYTES).read_to_end(&mut piece)?;
    Ok(piece.into())
}

fn founders(records: &mut Records) -> Option<(u64, Cluster)> {
    records.next().filter(|record| record.kind == CHECKSUM_SEED)?;
    let Metadata { member_id, cluster_id } = records.next_as(METADATA)?;
    records.next_as::<Snapshot>(SNAPSHOT).filter(|empty| empty.index == 0)?;

    let mut cluster = Cluster::new(cluster_id);
    let mut record = records.next()?;
    while record.kind == ENTRY {
        let Entry { kind, term, index, data } = Entry::decode(record.data).ok()?;
        if (kind, term, index) != (CONF_CHANGE, 1, cluster.members().len() as u64 + 1) {
            return None;
        }
        let view = EntryView { index, term, kind: EntryKind::ConfChange, data: &data };
        let changes = ChangeEntry::read(&view).ok()??.changes;
        let [change @ Change::AddVoter(_)] = &changes[..] else { return None };
        cluster.apply(change).ok()?;
        record = records.next()?;
    }

    // An etcd that bootstraps a cluster writes the same entries, but no snapshot of them.
    let Snapshot { index, term } = records.next_as(SNAPSHOT)?;
    let is_complete = (record.kind, index, term) == (HARD_STATE, cluster.members().len() as u64, 1);
    (is_complete && cluster.member(member_id).is_some()).then_some((member_id, cluster))
}

/// The records of a segment (`server/storage/wal/decoder.go`).
struct Records {
    rest: Bytes,
    crc: Digest<'static, u32>,
}

impl Records {
    /// The next record; `None` at the end, or if it is damaged.
    fn next(&mut self) -> Option<Record> {
        // The lower 56 bits are the length. The record is padded to a multiple of eight bytes.
        let (frame, rest) = self.rest.split_first_chunk()?;
        let len =
            usize::try_from(u64::from_le_bytes(*frame) << 8 >> 8).ok().filter(|len| *len > 0)?;
        let record = Record::decode(rest.get(..len)?).ok()?;
        self.rest = self.rest.slice_ref(rest.get(len.next_multiple_of(8)..)?);
        self.crc.update(&record.data);
        (self.crc.clone().finalize() == record.crc).then_some(record)
    }

    fn next_as<M: Message + Default>(&mut self, kind: i64) -> Option<M> {
        M::decode(self.next().filter(|record| record.kind == kind)?.data).ok()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// The segments that etcdctl 3.4.23, and etcdutl 3.5.30 and 3.7.1, wrote for `b` of three, without the zeros at
    /// their ends.
    const GOLDEN: [&[u8]; 3] = [
        include_bytes!("../../tests/golden/restored-by-3.4.wal"),
        include_bytes!("../../tests/golden/restored-by-3.5.wal"),
        include_bytes!("../../tests/golden/restored-by-3.7.wal"),
    ];

    fn read_bytes(bytes: &[u8]) -> Option<(u64, Cluster)> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&file, bytes).expect("written");
        read(file.path()).expect("readable")
    }

    /// So members that were restored by different tools can be mixed.
    #[test]
    fn the_founders_are_those_of_the_flags_of_the_restore() {
        let list = [("a", 1), ("b", 2), ("c", 3)];
        let list = list.map(|(name, port)| (name, [format!("http://127.0.0.1:{port}")]));
        let cluster = Cluster::from_initial("etcd-cluster", &list).expect("a valid list");
        let expected = Some((cluster.member_by_name("b").expect("listed").id, cluster));
        for golden in GOLDEN {
            assert_eq!(read_bytes(golden), expected);
            assert_eq!(read_bytes(&[golden, &vec![0; 3 << 20]].concat()), expected);
        }
    }

    #[test]
    fn a_log_with_anything_more_or_less_is_not_that_of_a_restore() {
        for golden in GOLDEN {
            for zeros in [0, 8, 3 << 20] {
                let longer = [golden, &vec![0; zeros], &[1]].concat();
                assert_eq!(read_bytes(&longer), None, "D6: a byte after {zeros} zeros");
            }
            for len in 0..golden.len() {
                assert_eq!(read_bytes(&golden[..len]), None, "{len} bytes");
            }
        }
    }

    /// Only padding is covered by no checksum.
    #[test]
    fn damage_never_gives_other_founders() {
        for golden in GOLDEN {
            let (expected, mut refused) = (read_bytes(golden), 0);
            for at in 0..golden.len() {
                let mut damaged = golden.to_vec();
                damaged[at] ^= 1 << (at % 8);
                let found = read_bytes(&damaged);
                assert!(found.is_none() || found == expected, "byte {at}");
                refused += usize::from(found.is_none());
            }
            assert!(refused > golden.len() * 3 / 4, "{refused}");
        }
    }
}
