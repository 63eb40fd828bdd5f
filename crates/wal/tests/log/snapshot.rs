//! Snapshot files: a committed file is whole, a damaged one is refused, and a file that is being read stays.

use std::assert_matches;
use std::fs;
use std::io::{self, BufRead, IoSlice, IoSliceMut, Read, Write};
use std::path::{Path, PathBuf};

use oarlock_wal::RealVfs;
use oarlock_wal::snapshot::{
    Damage, Error, Options, SnapshotFile, SnapshotId, SnapshotReader, SnapshotStore,
};

const INDEX: u64 = 42;
const TERM: u64 = 7;
const ID: SnapshotId = SnapshotId::new(INDEX, TERM);
const NAME: &str = "000000000000002a-0000000000000007.snap";

// Sizes and offsets from the documentation of the module `snapshot`.
const HEADER: usize = 40;
const VERSION_OFFSET: usize = 8;
const HEADER_CRC_OFFSET: usize = 36;
const CHUNK: usize = 64 << 10;
const CHUNK_WITH_HEAD: usize = CHUNK + 8;
const FOOTER: usize = 20;
/// An offset in the content of the first chunk.
const IN_FIRST_CHUNK: usize = 100;

struct Fixture {
    store: SnapshotStore,
    dir: PathBuf,
    _tmp: tempfile::TempDir,
}

fn fixture() -> Fixture {
    let tmp = tempfile::tempdir().expect("tempdir");
    let dir = tmp.path().join("snap");
    Fixture { store: SnapshotStore::open(&dir).expect("opens"), dir, _tmp: tmp }
}

fn content(len: usize) -> Vec<u8> {
    let mut rng = fastrand::Rng::with_seed(len as u64);
    (0..len).map(|_| rng.u8(..)).collect()
}

fn put(store: &SnapshotStore, index: u64, term: u64, content: &[u8]) -> SnapshotFile {
    let mut writer = store.create(index, term).expect("free");
    writer.write_all(content).expect("no fault");
    writer.commit().expect("no fault")
}

fn get(store: &SnapshotStore, index: u64, term: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    store.open_file(index, term).expect("is there").read_to_end(&mut bytes).expect("whole");
    bytes
}

fn verify(path: &Path) -> Result<SnapshotFile, Error> {
    SnapshotReader::open(&RealVfs, path)?.verify()
}

#[test]
fn content_of_any_length_comes_back_and_is_the_same_file_after_a_transfer() {
    let (local, remote) = (fixture(), fixture());
    for len in [0, 1, 511, CHUNK - 1, CHUNK, CHUNK + 1, 2 * CHUNK, 200_000] {
        let content = content(len);
        let mut writer = local.store.create(INDEX, TERM).expect("free");
        assert!(writer.is_empty());
        for part in content.chunks(7001) {
            writer.write_all(part).expect("writes");
            writer.flush().expect("does nothing");
        }
        assert_eq!((writer.id(), writer.len()), (ID, len as u64));
        let file = writer.commit().expect("commits");
        assert_eq!(file, SnapshotFile::new(ID, len as u64, crc32fast::hash(&content)));
        assert!(get(&local.store, INDEX, TERM) == content, "{len} bytes");

        let mut reader = local.store.open_file(INDEX, TERM).expect("is there");
        assert_eq!(
            (reader.index(), reader.term(), reader.len(), reader.is_empty()),
            (INDEX, TERM, len as u64, len == 0)
        );
        let announced = reader.file();
        let mut writer = remote.store.create(INDEX, TERM).expect("free");
        io::copy(&mut reader, &mut writer).expect("copies");
        assert_eq!(writer.commit_expecting(announced).expect("commits"), file);
        assert!(
            fs::read(local.dir.join(NAME)).expect("reads")
                == fs::read(remote.dir.join(NAME)).expect("reads")
        );
    }
}

#[test]
fn one_write_or_read_moves_its_whole_buffer() {
    let local = fixture();
    let content = content(5 * CHUNK);
    let (head, tail) = content.split_at(2 * CHUNK + 1);
    let mut writer = local.store.create(INDEX, TERM).expect("free");
    assert_eq!(writer.write(head).expect("writes"), head.len(), "W17: a write is cut");
    let pieces = Vec::from_iter(tail.chunks(CHUNK + 1).map(IoSlice::new));
    assert_eq!(writer.write_vectored(&pieces).expect("writes"), tail.len());
    writer.commit().expect("commits");

    let mut reader = local.store.open_file(INDEX, TERM).expect("is there");
    let mut buffer = vec![0; 7 * CHUNK];
    let (front, back) = buffer.split_at_mut(head.len());
    assert_eq!(reader.read(front).expect("reads"), head.len(), "W17: a read is cut");
    let mut pieces = Vec::from_iter(back.chunks_mut(CHUNK + 1).map(IoSliceMut::new));
    assert_eq!(reader.read_vectored(&mut pieces).expect("reads"), tail.len());
    assert!(buffer.starts_with(&content));
}

/// The bytes that version 1 wrote, and every later version reads.
#[test]
fn the_bytes_of_version_1_are_unchanged() {
    let local = fixture();
    put(&local.store, INDEX, TERM, b"stroke");
    let golden = [
        "4f4152534e41500a 01000000 00000100 2a00000000000000 0700000000000000 00000000 71bdec06",
        "894537bf 06000000 7374726f6b65",
        "bf087e62 ffffffff 0600000000000000 725b4a09",
    ];
    let found: String =
        fs::read(local.dir.join(NAME)).expect("reads").iter().map(|b| format!("{b:02x}")).collect();
    assert_eq!(found, golden.concat().replace(' ', ""));
}

#[test]
fn every_flipped_bit_is_refused() {
    let local = fixture();
    put(&local.store, INDEX, TERM, &content(200));
    let path = local.dir.join(NAME);
    let whole = fs::read(&path).expect("reads");

    for bit in 0..whole.len() * 8 {
        let mut bytes = whole.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        fs::write(&path, &bytes).expect("writes");

        match verify(&path) {
            Err(Error::Corrupt { offset, .. }) => {
                assert!(offset <= (bit / 8 + FOOTER) as u64, "bit {bit}, offset {offset}");
            }
            other => panic!("bit {bit}: {other:?}"),
        }

        let mut given = Vec::new();
        if let Ok(mut reader) = local.store.open_file(INDEX, TERM) {
            let error = reader.read_to_end(&mut given).expect_err("damaged");
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "bit {bit}");
        }
        assert!(given.is_empty(), "bit {bit}: unverified bytes were given out");
    }
}

#[test]
fn damage_anywhere_in_many_chunks_is_refused_and_what_is_given_out_before_is_right() {
    let local = fixture();
    let content = content(200_000);
    put(&local.store, INDEX, TERM, &content);
    let path = local.dir.join(NAME);
    let whole = fs::read(&path).expect("reads");
    for at in (0..whole.len()).step_by(997) {
        let mut bytes = whole.clone();
        bytes[at] ^= 0x10;
        fs::write(&path, &bytes).expect("writes");
        verify(&path).expect_err("damaged");
        let mut given = Vec::new();
        if let Ok(mut reader) = local.store.open_file(INDEX, TERM) {
            reader.read_to_end(&mut given).expect_err("damaged");
        }
        assert!(content.starts_with(&given), "byte {at}");
    }
}

#[test]
fn every_truncation_and_any_growth_is_refused() {
    let local = fixture();
    put(&local.store, INDEX, TERM, &content(200));
    let path = local.dir.join(NAME);
    let whole = fs::read(&path).expect("reads");
    for len in 0..whole.len() {
        fs::write(&path, &whole[..len]).expect("writes");
        assert!(matches!(verify(&path), Err(Error::Corrupt { .. })), "cut at {len}");
    }
    for more in [&[0][..], &[0; FOOTER], &whole] {
        fs::write(&path, [&whole, more].concat()).expect("writes");
        assert!(matches!(verify(&path), Err(Error::Corrupt { .. })), "{} more", more.len());
    }
    fs::write(&path, &whole).expect("writes");
    verify(&path).expect("whole again");
}

#[test]
fn chunks_that_changed_places_or_files_are_refused() {
    let local = fixture();
    put(&local.store, INDEX, TERM, &content(200_000));
    put(&local.store, INDEX + 1, TERM, &content(200_000));
    let path = local.dir.join(NAME);
    let whole = fs::read(&path).expect("reads");
    let chunk = |n: usize| HEADER + n * CHUNK_WITH_HEAD..HEADER + (n + 1) * CHUNK_WITH_HEAD;
    let mut swapped = whole.clone();
    swapped[chunk(0)].copy_from_slice(&whole[chunk(1)]);
    swapped[chunk(1)].copy_from_slice(&whole[chunk(0)]);
    let mut foreign =
        fs::read(local.dir.join("000000000000002b-0000000000000007.snap")).expect("reads");
    foreign[..HEADER].copy_from_slice(&whole[..HEADER]);
    for (bytes, expected) in [(swapped, Damage::Chunk), (foreign, Damage::Footer)] {
        fs::write(&path, bytes).expect("writes");
        assert_matches!(verify(&path), Err(Error::Corrupt { damage, .. }) if damage == expected);
    }
}

/// A sector of the replaced file comes back: its checksum fits the place, but the content is old.
#[test]
fn a_chunk_of_an_earlier_file_of_the_same_name_is_refused() {
    let local = fixture();
    let path = local.dir.join(NAME);
    put(&local.store, INDEX, TERM, &[1; 100_000]);
    let old = fs::read(&path).expect("reads");
    put(&local.store, INDEX, TERM, &[2; 100_000]);
    let mut bytes = fs::read(&path).expect("reads");
    let first_chunk = HEADER..HEADER + CHUNK_WITH_HEAD;
    bytes[first_chunk.clone()].copy_from_slice(&old[first_chunk]);
    fs::write(&path, bytes).expect("writes");
    assert_matches!(verify(&path), Err(Error::Corrupt { damage: Damage::Content, .. }));
}

#[test]
fn a_file_under_another_name_is_refused() {
    let local = fixture();
    put(&local.store, INDEX, TERM, b"stroke");
    fs::rename(local.dir.join(NAME), local.dir.join("000000000000002b-0000000000000007.snap"))
        .expect("renames");
    let store = SnapshotStore::open(&local.dir).expect("opens");
    match store.open_file(INDEX + 1, TERM) {
        Err(Error::Corrupt { damage: Damage::WrongId { found }, .. }) => assert_eq!(found, ID),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_newer_version_is_refused_by_name_and_stays() {
    let local = fixture();
    put(&local.store, INDEX, TERM, b"stroke");
    let path = local.dir.join(NAME);
    let mut bytes = fs::read(&path).expect("reads");
    bytes[VERSION_OFFSET] = 2;
    let crc = crc32fast::hash(&bytes[..HEADER_CRC_OFFSET]);
    bytes[HEADER_CRC_OFFSET..HEADER].copy_from_slice(&crc.to_le_bytes());
    fs::write(&path, bytes).expect("writes");
    assert_matches!(local.store.newest(|_, _| true), Err(Error::UnknownVersion { version: 2, .. }));
    assert!(path.exists());
}

#[test]
fn the_newest_marked_and_intact_snapshot_is_used_and_damaged_ones_are_set_aside() {
    let local = fixture();
    for index in [10, 20, 30, 40] {
        put(&local.store, index, 1, &content(300));
    }
    let damaged = local.dir.join("000000000000001e-0000000000000001.snap");
    let mut bytes = fs::read(&damaged).expect("reads");

    bytes[IN_FIRST_CHUNK] ^= 1;
    fs::write(&damaged, bytes).expect("writes");
    let has_mark = |index, term| index != 40 && term == 1;
    assert_eq!(
        local.store.newest(has_mark).expect("reads"),
        Some(SnapshotId { index: 20, term: 1 })
    );
    assert!(!damaged.exists());
    assert!(local.dir.join("000000000000001e-0000000000000001.snap.broken").exists());

    for store in [&local.store, &SnapshotStore::open(&local.dir).expect("opens")] {
        assert_eq!(store.list().iter().map(|id| id.index).collect::<Vec<_>>(), [40, 20, 10]);
        assert!(store.unknown().is_empty(), "a broken file is known");
        assert_matches!(store.open_file(30, 1), Err(Error::NotFound { .. }));
    }
    assert_eq!(local.store.newest(|_, _| false).expect("reads"), None);
}

/// For tools, beside a running node.
#[test]
fn a_read_only_store_changes_nothing() {
    let local = fixture();
    put(&local.store, 10, 1, &content(300));
    put(&local.store, 20, 1, &content(300));
    let damaged = local.dir.join("0000000000000014-0000000000000001.snap");
    let mut bytes = fs::read(&damaged).expect("reads");
    bytes[IN_FIRST_CHUNK] ^= 1;
    fs::write(&damaged, bytes).expect("writes");
    let unfinished = local.dir.join("000000000000001e-0000000000000001.snap.tmp");

    fs::write(&unfinished, "").expect("writes");
    let store = Options::new().read_only(true).open(&local.dir).expect("opens");
    assert_eq!(store.newest(|_, _| true).expect("reads"), Some(SnapshotId { index: 10, term: 1 }));
    assert_matches!(store.create(30, 1), Err(_));
    assert_matches!(store.purge(u64::MAX), Err(_));
    assert!(damaged.exists());
    assert!(unfinished.exists());

    let nowhere = local.dir.join("nowhere");
    let store = Options::new().read_only(true).open(&nowhere).expect("opens");
    assert_eq!(store.list(), []);
    assert!(!nowhere.exists());
}

#[test]
fn purge_removes_what_is_old_but_not_what_is_read_nor_the_newest() {
    let local = fixture();
    for index in [10, 20, 30, 40] {
        put(&local.store, index, 1, &content(100_000));
    }
    let mut first = local.store.open_file(10, 1).expect("is there");
    let second = local.store.open_file(10, 1).expect("is there");
    assert_eq!(local.store.purge(10).expect("purges"), 0);
    assert_eq!(local.store.purge(30).expect("purges"), 1, "20 alone: 10 is being read, 30 is kept");
    assert_matches!(local.store.open_file(20, 1), Err(Error::NotFound { .. }));

    drop(second);
    assert_eq!(local.store.purge(30).expect("purges"), 0, "still being read");
    let mut bytes = Vec::new();
    first.read_to_end(&mut bytes).expect("whole");
    assert!(bytes == content(100_000));

    drop(first);
    assert_eq!(local.store.purge(u64::MAX).expect("purges"), 2);
    assert_eq!(local.store.list(), [SnapshotId { index: 40, term: 1 }]);
    assert_eq!(fs::read_dir(&local.dir).expect("lists").count(), 1);
}

#[test]
fn unknown_names_are_reported_and_left_alone_and_own_leftovers_removed() {
    let tmp = tempfile::tempdir().expect("tempdir");
    let foreign = ["notes.txt", "2a-7.snap", "000000000000002A-0000000000000007.snap", ".tmp"];
    for name in foreign {
        fs::write(tmp.path().join(name), "mine").expect("writes");
    }
    fs::write(tmp.path().join(format!("{NAME}.tmp")), "half").expect("writes");
    let store = SnapshotStore::open(tmp.path()).expect("opens");
    let mut unknown: Vec<_> = store.unknown().iter().filter_map(|n| n.to_str()).collect();
    unknown.sort_unstable();
    let mut expected = foreign;
    expected.sort_unstable();
    assert_eq!(unknown, expected);

    put(&store, 1, 1, b"x");
    put(&store, 2, 1, b"x");
    store.purge(u64::MAX).expect("purges");
    for name in foreign {
        assert_eq!(fs::read(tmp.path().join(name)).expect("still there"), b"mine");
    }
    assert!(!tmp.path().join(format!("{NAME}.tmp")).exists());
}

#[test]
fn an_uncommitted_snapshot_leaves_nothing_behind() {
    let local = fixture();
    let mut writer = local.store.create(INDEX, TERM).expect("free");
    writer.write_all(&content(100_000)).expect("writes");
    assert_matches!(local.store.create(INDEX, TERM), Err(Error::Busy { id: ID }));
    assert!(local.store.list().is_empty());
    drop(writer);
    assert_eq!(fs::read_dir(&local.dir).expect("lists").count(), 0);
    drop(local.store.create(INDEX, TERM).expect("free again"));
}

#[test]
fn content_that_is_not_what_was_announced_is_not_kept() {
    let local = fixture();
    let announced = SnapshotFile { id: ID, len: 6, crc: crc32fast::hash(b"stroke") };
    for (sent, announced) in [
        (&b"strike"[..], announced),
        (b"strok", announced),
        (b"stroke!", announced),
        (b"stroke", SnapshotFile { id: SnapshotId { index: INDEX, term: TERM + 1 }, ..announced }),
    ] {
        let mut writer = local.store.create(INDEX, TERM).expect("free");
        writer.write_all(sent).expect("writes");
        assert!(
            matches!(writer.commit_expecting(announced), Err(Error::Mismatch { .. })),
            "{sent:?}"
        );
        assert_eq!(fs::read_dir(&local.dir).expect("lists").count(), 0);
    }
}

#[test]
fn a_replaced_snapshot_stays_readable_for_who_had_it_open() {
    let local = fixture();
    put(&local.store, INDEX, TERM, &content(150_000));
    let mut old = local.store.open_file(INDEX, TERM).expect("is there");
    assert!(!old.fill_buf().expect("reads").is_empty());
    put(&local.store, INDEX, TERM, b"new");
    let mut bytes = Vec::new();
    old.read_to_end(&mut bytes).expect("whole");
    assert!(bytes == content(150_000));
    assert_eq!(get(&local.store, INDEX, TERM), b"new");
}

/// Renames the snapshot in `dir` as etcd's tools do, and returns its new path.
fn rename_as_broken(dir: &Path) -> PathBuf {
    let broken = dir.join(format!("{NAME}.broken"));
    fs::rename(dir.join(NAME), &broken).expect("it is there");
    broken
}

#[test]
fn a_renamed_snapshot_is_taken_back_only_on_request_and_if_it_is_intact() {
    let Fixture { store, dir, _tmp } = fixture();
    put(&store, INDEX, TERM, &content(1000));
    let broken = rename_as_broken(&dir);
    let intact = fs::read(&broken).expect("it is there");
    let store = SnapshotStore::open(&dir).expect("opens");
    assert_eq!(store.newest(|_, _| true).expect("no fault"), None, "W24");

    let mut damaged = intact.clone();
    damaged[IN_FIRST_CHUNK] ^= 1;
    fs::write(&broken, damaged).expect("room");
    store.take_back(INDEX, TERM).expect("no fault");
    assert_eq!(store.list(), [], "W24: a damaged file is taken back");

    fs::write(&broken, &intact).expect("room");
    store.take_back(INDEX, TERM).expect("no fault");
    assert_eq!(get(&store, INDEX, TERM), content(1000));

    put(&store, INDEX, TERM, b"later");
    fs::write(&broken, &intact).expect("room");
    store.take_back(INDEX, TERM).expect("no fault");
    assert_eq!(get(&store, INDEX, TERM), b"later", "W24: a later save is overwritten");
}

#[test]
fn the_renamed_file_of_a_lost_snapshot_goes_once_that_is_replaced() {
    for next in [INDEX, INDEX + 1] {
        let Fixture { store, dir, _tmp } = fixture();
        put(&store, INDEX, TERM, b"lost");
        let broken = rename_as_broken(&dir);
        store.purge(next).expect("no fault");
        assert!(broken.exists(), "W24: the only copy is removed");

        put(&store, next, TERM, b"new");
        store.purge(next).expect("no fault");
        assert!(!broken.exists(), "W24: the file stays after snapshot {next}");
    }
}
