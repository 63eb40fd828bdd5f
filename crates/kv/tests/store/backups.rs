//! Backups: those of a real etcd, those of random stores, whole, while the store changes, and damaged.

use std::io::Cursor;

use crate::random;
use fastrand::Rng;
use oarlock_kv::{
    Answer, Change, Level, Shared, Store,
    backup::{self, BackupError, Checksum, Origin, SaveError, UsersPolicy},
    pb::{KeyValue, PutRequest, RangeRequest, command::Op},
};

/// The size of a database's pages, in bytes.
const PAGE: usize = 4096;
/// The size of the SHA-256 at the end of a backup, in bytes.
const CHECKSUM: usize = 32;

const SEEDS: u64 = 100;

/// Backups that etcd 3.4.23 and 3.5.1 saved after the same commands, the latter after a compaction of revision 5.
const ETCD_3_4: &[u8] = include_bytes!("../golden/etcd-3.4.db");
const ETCD_3_5: &[u8] = include_bytes!("../golden/etcd-3.5.db");

fn read(bytes: &[u8]) -> Result<Store, BackupError> {
    let restored = backup::read(&bytes, Checksum::Required, UsersPolicy::RefuseEnabled)?;
    assert_eq!((restored.left_out, restored.detached), (Vec::new(), 0));
    Ok(restored.store)
}

fn write(store: &Store) -> Vec<u8> {
    let mut file = Cursor::new(Vec::new());
    let len = store.write_backup(Origin::default(), &mut file).expect("memory");
    assert_eq!(len, file.get_ref().len() as u64);
    file.into_inner()
}

/// The keys as they were at `revision`.
fn keys(store: &Store, revision: i64) -> Vec<KeyValue> {
    let everything = RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        revision,
        ..Default::default()
    };
    store.range(&everything).expect("a revision that can be read").kvs
}

/// The observable state of a store, without the changes of the compacted revision, which a backup may lack.
fn content(store: &Store) -> String {
    let first = store.compacted().max(1);
    let states: Vec<_> = (first..=store.revision()).map(|revision| keys(store, revision)).collect();
    let changes = store.changes(store.compacted() + 1).map(|changes| {
        let show = |change: Change<'_>| format!("{change:?} after {:?}", change.previous());
        changes.map(show).collect::<Vec<_>>()
    });
    let leases: Vec<_> = store.leases().map(|lease| (store.lease_keys(lease.id), lease)).collect();
    let alarms: Vec<_> = store.alarms().collect();
    let fingerprint = store.fingerprint(0);
    format!(
        "{:?}\n{states:?}\n{changes:?}\n{leases:?}\n{alarms:?}\n{fingerprint:?}",
        (store.revision(), store.compacted())
    )
}

#[test]
fn a_backup_of_etcd_reads_as_what_etcd_had() {
    for (bytes, compacted) in [(ETCD_3_4, -1), (ETCD_3_5, 5)] {
        let store = read(bytes).expect("a real backup");
        assert_eq!((store.revision(), store.compacted()), (11, compacted));
        let shown = |revision| {
            let shown = keys(&store, revision).into_iter().map(|key| {
                let value = &key.value[..key.value.len().min(12)];
                let lease = if key.lease == 0 { "" } else { ", leased" };
                format!(
                    "{}={} {}/{}/{}{lease}",
                    key.key.escape_ascii(),
                    value.escape_ascii(),
                    key.create_revision,
                    key.mod_revision,
                    key.version
                )
            });
            shown.collect::<Vec<_>>()
        };
        let before = "before=the compacti 2/4/2";
        if compacted < 0 {
            assert_eq!(shown(2), ["before=compaction 2/2/1"]);
            assert_eq!(shown(4), [before, "gone=soon 3/3/1"]);
        }
        assert_eq!(shown(5), [before]);
        assert_eq!(shown(6), ["/dir/a=1 6/6/1", "/dir/b=2 6/6/1", before]);
        let leased = "leased=for an hour 7/7/1, leased";
        assert_eq!(shown(8), ["/dir/a=3 6/8/2", "/dir/b=2 6/6/1", before, leased]);
        assert_eq!(shown(9), [before, leased]);
        let large = "large=xxxxxxxxxxxx 11/11/1";
        assert_eq!(shown(0), ["/dir/b=again 10/10/1", before, large, leased]);
        assert_eq!(keys(&store, 0)[2].value.len(), 9000);

        let deleted = store.changes(9).expect("it is not compacted").take(2);
        let deleted: Vec<_> = deleted
            .map(|change| (change.to_event().kv.expect("a key").key, change.is_put()))
            .collect();
        assert_eq!(deleted, [("/dir/a".into(), false), ("/dir/b".into(), false)]);
        let leases: Vec<_> =
            store.leases().map(|lease| (lease.ttl, store.lease_keys(lease.id))).collect();
        assert_eq!(leases.len(), 2);
        assert!(leases.contains(&(3600, vec!["leased".into()])), "{leases:?}");
        assert!(leases.contains(&(60, vec![])), "{leases:?}");
        let alarms: Vec<_> = store.alarms().map(|alarm| (alarm.member_id, alarm.alarm)).collect();
        assert_eq!(alarms, [(42, oarlock_kv::pb::AlarmType::Nospace.into())]);
    }
}

/// The numbers that `etcdctl snapshot status` printed for these files.
#[test]
fn the_status_of_a_backup_is_what_etcd_prints() {
    for (bytes, hash, entries) in [(ETCD_3_4, 3_697_985_728, 19), (ETCD_3_5, 2_292_736_008, 20)] {
        let status = backup::status(&bytes).expect("a real backup");
        assert_eq!((status.hash, status.total_entries), (hash, entries));
        assert_eq!((status.revision, status.total_size, status.version), (11, 36864, None));
        assert_eq!(status.total_keys, 4);
    }
}

/// A store with a random past.
fn store(rng: &mut Rng) -> Store {
    let mut store = Store::new(Level::History);
    for _ in 0..rng.usize(..300) {
        let op = random::command(rng, store.revision());
        store.apply(&op, Answer::Unwanted).ok();
        if rng.u8(..8) == 0 {
            store.purge(rng.usize(..100));
        }
    }
    store
}

#[test]
fn a_store_reads_back_as_it_was_and_goes_on_alike() {
    for seed in 0..SEEDS {
        let mut rng = Rng::with_seed(seed);
        let mut original = store(&mut rng);
        let bytes = write(&original);
        let mut again = read(&bytes).expect("whole");
        assert_eq!(content(&again), content(&original), "seed {seed}");
        assert_eq!(content(&read(&write(&again)).expect("whole")), content(&again), "seed {seed}");
        let status = backup::status(&&bytes[..]).expect("whole");
        assert_eq!(status.total_keys, original.size().keys, "seed {seed}");

        // A restored store survives being written and read as an image, as at a member's restart.
        let mut image = Vec::new();
        again.write_image(0, &mut image).expect("memory");
        let (image, _) = Store::read_image(&mut &image[..]).expect("of a valid store");
        assert_eq!(content(&image), content(&original), "seed {seed}");

        for _ in 0..100 {
            let op = random::command(&mut rng, original.revision());
            let answers = [&mut original, &mut again].map(|store| store.apply(&op, Answer::Wanted));
            assert_eq!(answers[0], answers[1], "seed {seed}: {op:?}");
        }
        assert_eq!(content(&again), content(&original), "seed {seed}");
    }
}

/// At the lowest level there is no past, and a backup has none.
#[test]
fn a_store_without_a_past_is_saved_as_compacted() {
    let mut store = Store::new(Level::NoHistory);
    for value in ["1", "2", "3"] {
        let put = PutRequest { key: "k".into(), value: value.into(), ..Default::default() };
        store.apply(&Op::Put(put), Answer::Unwanted).expect("a put");
    }
    let again = read(&write(&store)).expect("whole");
    assert_eq!((again.revision(), again.compacted()), (4, 4));
    assert_eq!(keys(&again, 0), keys(&store, 0));
}

/// Only the stateless checks, such as `check_put`, refuse an empty key, and a store's owner may skip them.
#[test]
fn a_store_with_an_empty_key_reads_back() {
    let mut store = Store::default();
    let put = PutRequest { value: "v".into(), ..Default::default() };
    store.apply(&Op::Put(put), Answer::Unwanted).expect("a put");
    assert_eq!(content(&read(&write(&store)).expect("whole")), content(&store));
    store.apply(&Op::DeleteRange(Default::default()), Answer::Unwanted).expect("a deletion");
    assert_eq!(read(&write(&store)).expect("whole").fingerprint(0), store.fingerprint(0));
}

/// A file that changes the store whenever something is written to it.
struct MutatingWriter<'a> {
    shared: &'a Shared,
    rng: Rng,
    file: Cursor<Vec<u8>>,
}

impl std::io::Write for MutatingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        for _ in 0..self.rng.usize(..300) {
            let latest = self.shared.with(Store::revision);
            self.shared.apply(&random::command(&mut self.rng, latest), Answer::Unwanted).ok();
        }
        self.file.write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl std::io::Read for MutatingWriter<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        self.file.read(buffer)
    }
}

impl std::io::Seek for MutatingWriter<'_> {
    fn seek(&mut self, to: std::io::SeekFrom) -> std::io::Result<u64> {
        self.file.seek(to)
    }
}

#[test]
fn a_backup_shows_one_moment_whatever_changes_meanwhile() {
    for seed in 0..crate::seeds(SEEDS / 2) {
        let mut rng = Rng::with_seed(seed);
        let mut store = store(&mut rng);
        // Enough for several pieces.
        for number in 0..rng.u32(..6000) {
            let put = PutRequest {
                key: format!("b{}", number % 3000).into(),
                value: vec![1; 100].into(),
                ..Default::default()
            };
            store.apply(&Op::Put(put), Answer::Unwanted).ok();
        }

        let (expected, print) = (write(&store), store.fingerprint(0));
        let shared = Shared::new(store, u64::MAX);
        let saved = shared.backup(Origin::default());
        let mut to = MutatingWriter { shared: &shared, rng, file: Cursor::default() };
        saved.write_to(&mut to).expect("its allowance has no end");
        let saved = to.file.into_inner();
        assert!(saved == expected, "seed {seed}: changed on the way");
        assert_eq!(read(&saved).expect("whole").fingerprint(0), print, "seed {seed}");
    }
}

#[test]
fn a_backup_of_a_store_that_was_replaced_ends() {
    let shared = Shared::new(Store::default(), 0);
    let saved = shared.backup(Origin::default());
    shared.replace(Store::default());
    let error = saved.write_to(&mut Cursor::new(Vec::new())).expect_err("another store");
    assert!(matches!(error, SaveError::Read(_)), "{error:?}");
}

/// The checksum detects all damage. Without it, a damaged backup is refused as inconsistent, or gives another valid
/// store. It never causes a panic or an unusable store.
#[test]
fn a_damaged_backup_is_refused_or_the_backup_of_another_store() {
    let mut accepted = 0;
    for seed in 0..SEEDS * 10 {
        let mut rng = Rng::with_seed(seed);
        let whole = match rng.u8(..4) {
            0 => ETCD_3_4.to_vec(),
            1 => ETCD_3_5.to_vec(),
            _ => write(&store(&mut rng)),
        };

        let mut bytes = whole.clone();
        for _ in 0..=rng.u8(..3) {
            let at = rng.usize(..bytes.len() - CHECKSUM);
            let (page, other) = (at / PAGE * PAGE, PAGE * rng.usize(..bytes.len() / PAGE));
            match rng.u8(..16) {
                0 => bytes.copy_within(page..page + PAGE, other),
                _ => bytes[at] ^= 1 << rng.u8(..8),
            }
        }
        if rng.u8(..16) == 0 {
            bytes.truncate(rng.usize(..bytes.len()));
        }
        if bytes == whole {
            continue;
        }

        read(&bytes).expect_err("the checksum is of every byte");
        backup::status(&&bytes[..]).ok();
        let Ok(restored) = backup::read(&&bytes[..], Checksum::Ignored, UsersPolicy::RefuseEnabled)
        else {
            continue;
        };
        accepted += 1;

        let mut store = restored.store;
        let mut image = Vec::new();
        store.write_image(0, &mut image).expect("memory");
        let image = Store::read_image(&mut &image[..]);
        image.unwrap_or_else(|error| panic!("seed {seed}: no member could restart: {error}"));
        for _ in 0..50 {
            store.apply(&random::command(&mut rng, store.revision()), Answer::Wanted).ok();
        }
    }

    assert!(accepted > 20, "{accepted} were read");
}

#[test]
fn a_backup_names_the_revision_of_its_store_though_no_change_of_it_is_left() {
    let mut store = Store::default();
    let put = PutRequest { key: "a".into(), ..Default::default() };
    store.apply(&Op::Put(put), Answer::Unwanted).expect("a put");
    store.skip_revisions(100).expect("far from the last one");
    let bytes = write(&store);
    let status = backup::status(&&bytes[..]).expect("as written");
    assert_eq!((status.revision, status.total_keys), (102, 1));
    assert_eq!(backup::revision(&&bytes[..]).expect("as written"), 102);
    assert_eq!(content(&read(&bytes).expect("as written")), content(&store));
}

/// Clients read the keys at the revision that they are told, so it must exist.
#[test]
fn a_watch_from_before_a_restore_is_told_the_compacted_revision() {
    use oarlock_kv::pb::{WatchCreateRequest, watch_request::RequestUnion};

    let mut store = Store::default();
    store.skip_revisions(100).expect("far from the last one");
    let shared = oarlock_kv::Shared::new(read(&write(&store)).expect("as written"), 1 << 20);
    let mut stream = shared.watch(oarlock_kv::watch::Settings::default(), || {});
    let create = WatchCreateRequest { key: "a".into(), start_revision: 2, ..Default::default() };
    stream.receive(&RequestUnion::CreateRequest(create).into());
    let mut answers = std::iter::from_fn(|| stream.next(std::time::Duration::ZERO));
    assert_eq!(answers.find(|it| it.canceled).map(|it| it.compact_revision), Some(101));
}

#[test]
fn a_store_that_has_skipped_the_most_revisions_can_be_written_to_and_read_again() {
    let mut store = Store::default();
    store.skip_revisions(i64::MAX as u64 / 2 - 1).expect("the limit");
    store.skip_revisions(1).expect_err("beyond the limit");
    let put = PutRequest { key: "a".into(), ..Default::default() };
    store.apply(&Op::Put(put), Answer::Unwanted).expect("a put");
    store.skip_revisions(0).expect("nothing is skipped");

    let mut image = Vec::new();
    store.write_image(0, &mut image).expect("memory");
    let (restarted, _) = Store::read_image(&mut &image[..]).expect("as written");
    assert_eq!(content(&restarted), content(&store));
    assert_eq!(content(&read(&write(&store)).expect("as written")), content(&store));
}
