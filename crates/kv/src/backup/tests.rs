//! Databases that no store would write: those of other versions of etcd, and malformed ones.

use std::io::Cursor;

use prost::Message;

use super::{
    BackupError, Checksum, Restored, UsersPolicy,
    bolt::{Database, Writer},
    read,
    schema::{self, Lease, RevisionKey},
    status,
    users::{PermissionEntry, RoleEntry, UserEntry},
};
use crate::{Store, image::MAX_RESTORED_REVISION, pb::KeyValue};

// The sizes of a page and of its header, and the offsets of fields in the header. `bolt` describes the format.
const PAGE: usize = 4096;
const HEADER: usize = 16;
const KIND_AT: usize = 8;
const COUNT_AT: usize = 10;
const OVERFLOW_AT: usize = 12;
/// The offset of the page id in a branch's element.
const CHILD_AT: usize = 8;
/// The offset of the value's length in a leaf's element.
const VALUE_LEN_AT: usize = 12;
/// The bytes that the store counts for an old version beside its value.
const VERSION_OVERHEAD: u64 = 160;

type Entries = Vec<(Vec<u8>, Vec<u8>)>;

/// A database with these buckets, without a checksum.
fn database(buckets: &[(&str, Entries)]) -> Vec<u8> {
    let mut file = Cursor::new(Vec::new());
    let mut writer = Writer::new(&mut file).expect("memory");
    for (name, entries) in buckets {
        for (key, value) in entries {
            writer.put(key, value).expect("memory");
        }
        writer.end_bucket(name).expect("memory");
    }
    writer.finish().expect("memory");
    file.into_inner()
}

fn restored(buckets: &[(&str, Entries)]) -> Result<Restored, BackupError> {
    read(&&database(buckets)[..], Checksum::Ignored, UsersPolicy::RefuseEnabled)
}

fn revision(revision: i64, sub_revision: i64, is_deletion: bool) -> Vec<u8> {
    RevisionKey { revision, sub_revision, is_deletion }.encode()
}

/// The version `version` of `key`, which came into being at `created`.
fn put(
    key: &'static str,
    created: i64,
    modified: i64,
    version: i64,
    lease: i64,
) -> (Vec<u8>, Vec<u8>) {
    let value = KeyValue {
        key: key.into(),
        create_revision: created,
        mod_revision: modified,
        version,
        value: format!("at {modified}").into(),
        lease,
    };
    (revision(modified, 0, false), value.encode_to_vec())
}

fn delete(key: &'static str, modified: i64) -> (Vec<u8>, Vec<u8>) {
    let value = KeyValue { key: key.into(), ..Default::default() };
    (revision(modified, 0, true), value.encode_to_vec())
}

fn compacted(finished: Option<i64>, scheduled: i64) -> Entries {
    let finished = finished.map(|at| (b"finishedCompactRev".to_vec(), revision(at, 0, false)));
    let scheduled = (b"scheduledCompactRev".to_vec(), revision(scheduled, 0, false));
    finished.into_iter().chain([scheduled]).collect()
}

/// The keys at `revision`, each with the revision of its value.
fn keys(store: &Store, revision: i64) -> Vec<(String, i64)> {
    let everything = crate::pb::RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        revision,
        ..Default::default()
    };
    let kvs = store.range(&everything).expect("a revision that can be read").kvs;
    kvs.iter().map(|kv| (kv.key.escape_ascii().to_string(), kv.mod_revision)).collect()
}

/// etcd compacts in batches, and a backup may come between two of them. At its next start it goes on.
#[test]
fn a_compaction_that_was_begun_counts_as_finished() {
    for (finished, left) in [(None, 0), (Some(3), 0), (Some(3), 2), (Some(5), 3)] {
        let history = vec![
            put("a", 2, 2, 1, 0),
            put("a", 2, 3, 2, 0),
            delete("a", 4),
            put("b", 5, 5, 1, 0),
            put("b", 5, 6, 2, 0),
        ];

        let history = history.into_iter().skip(left).collect();
        let store = restored(&[(schema::KEY, history), (schema::META, compacted(finished, 5))])
            .expect("a backup of etcd")
            .store;
        assert_eq!((store.compacted(), store.revision()), (5, 6));
        assert_eq!(keys(&store, 5), [("b".to_owned(), 5)]);
        assert_eq!(keys(&store, 6), [("b".to_owned(), 6)]);
        assert_eq!(
            store.size().history_bytes,
            VERSION_OVERHEAD + "at 5".len() as u64,
            "what was compacted is gone"
        );
    }
}

/// If a compaction leaves nothing, the revision is that of the compaction.
#[test]
fn the_revision_never_goes_back_behind_the_compacted_one() {
    let store = restored(&[(schema::KEY, vec![]), (schema::META, compacted(None, 9))]);
    assert_eq!(store.expect("a backup of etcd").store.revision(), 9);
}

/// `etcdutl snapshot restore --bump-revision --mark-compacted` adds an entry without a key.
#[test]
fn a_revision_that_was_raised_on_purpose_is_kept() {
    let mut history = vec![put("a", 2, 2, 1, 0), (revision(1_000_002, 0, false), vec![])];
    let meta = compacted(None, 1_000_002);
    let store = restored(&[(schema::KEY, history.clone()), (schema::META, meta.clone())]);
    let store = store.expect("a backup of etcd").store;
    assert_eq!((store.revision(), store.compacted()), (1_000_002, 1_000_002));
    assert_eq!(keys(&store, 0), [("a".to_owned(), 2)]);

    history.push(put("a", 2, 1_000_003, 2, 0));
    let store = restored(&[(schema::KEY, history), (schema::META, meta)]);
    assert_eq!(store.expect("a backup of etcd").store.revision(), 1_000_003);
}

#[test]
fn data_without_a_place_is_named() {
    let entry = |key: &str, value: &[u8]| (key.as_bytes().to_vec(), value.to_vec());
    let backup = |enabled| {
        restored(&[
            (schema::AUTH, vec![entry("authEnabled", &[enabled]), entry("authRevision", &[0; 8])]),
            (schema::USERS, vec![entry("root", b"a user")]),
            ("none", vec![]),
            ("notes", vec![entry("1", b""), entry("2", b"")]),
        ])
    };
    let left_out = backup(0).expect("without users enabled").left_out;
    assert_eq!(left_out, [("authUsers".to_owned(), 1), ("notes".to_owned(), 2)]);
    let error = backup(1).expect_err("everybody could read the data");
    assert!(matches!(error, BackupError::UsersEnabled), "{error:?}");
}

/// The entries of the buckets `auth`, `authRoles` and `authUsers`.
fn users_of(bytes: &[u8]) -> Vec<Entries> {
    let mut database = Database::open(&bytes, bytes.len() as u64 - 32).expect("whole");
    let buckets = database.buckets().expect("whole");
    let buckets =
        buckets.iter().filter(|(name, _)| name.starts_with(b"auth")).map(|(_, bucket)| {
            let mut entries = Entries::new();
            let mut visit = |key: &[u8], value: &[u8]| {
                entries.push((key.to_vec(), value.to_vec()));
                Ok(())
            };
            database.each(bucket, &mut visit).expect("whole");
            entries
        });
    buckets.collect()
}

#[test]
fn users_are_written_with_the_entries_that_they_were_read_from() {
    let entry = |key: &str, value: &[u8]| (key.as_bytes().to_vec(), value.to_vec());
    // As etcd 3.5.30 wrote them, but for the short hash.
    let role_with_two_permissions =
        b"\n\x04shop\x12\x06\x12\x04menu\x12\x08\x08\x01\x12\x01z\x1a\x01\0";
    let user_without_password = b"\n\x04cert\x22\x02\x08\x01";
    let user_with_hash_and_role = b"\n\x04root\x12\x03$2a\x1a\x04root\x22\0";
    let expected = [
        vec![entry("authEnabled", &[1]), entry("authRevision", &14_u64.to_be_bytes())],
        vec![entry("shop", role_with_two_permissions)],
        vec![entry("cert", user_without_password), entry("root", user_with_hash_and_role)],
    ];
    let names = [schema::AUTH, schema::ROLES, schema::USERS];
    let bytes = database(&names.into_iter().zip(expected.clone()).collect::<Vec<_>>());
    let store = read(&&bytes[..], Checksum::Ignored, UsersPolicy::Keep).expect("a backup").store;
    let mut file = Cursor::new(Vec::new());
    store.write_backup(Default::default(), &mut file).expect("memory");
    assert_eq!(users_of(file.get_ref()), expected);
}

#[test]
fn users_of_old_versions_are_read_and_impossible_ones_can_only_be_left_out() {
    let restored = |enabled: u8, key: &str, policy| {
        let permission = |access, key: &'static str, end: &'static str| PermissionEntry {
            access,
            key: key.into(),
            range_end: end.into(),
        };
        let permissions = vec![
            permission(0, "a", ""),
            permission(1, "a", ""),
            permission(2, "x", "x"),
            permission(7, "b", ""),
        ];
        let role = RoleEntry { name: "old".into(), permissions };
        let user = UserEntry { name: "ann".into(), password: b"hash".into(), ..Default::default() };

        let bytes = database(&[
            (schema::AUTH, vec![(schema::AUTH_ENABLED.into(), vec![enabled])]),
            (schema::ROLES, vec![(b"old".into(), role.encode_to_vec())]),
            (schema::USERS, vec![(key.into(), user.encode_to_vec())]),
        ]);
        read(&&bytes[..], Checksum::Ignored, policy)
    };

    let Restored { store, void_permissions, .. } =
        restored(0, "ann", UsersPolicy::Keep).expect("a backup");
    let both = oarlock_auth::Permission::new(oarlock_auth::Access::ReadWrite, "a", "");
    assert_eq!(
        (
            store.users().role("old").expect("a role").permissions().collect::<Vec<_>>(),
            void_permissions
        ),
        (vec![both], 2)
    );
    assert!(store.users().user("ann").expect("a user").password().is_some(), "it has no options");

    for (enabled, key, expected) in
        [(1, "ann", "without the user root"), (2, "ann", "neither"), (0, "bob", "name")]
    {
        let error = restored(enabled, key, UsersPolicy::Keep).expect_err(expected).to_string();
        assert!(error.contains(expected), "{error}");
        restored(enabled, key, UsersPolicy::LeaveOut).expect("the way back in");
    }
}

/// etcd keeps such a key, and so does the store. The key is detached, because an image may only name leases that exist.
#[test]
fn a_key_of_a_lease_that_has_ended_stays() {
    let lease = |id: i64| (id.to_be_bytes().to_vec(), Lease { id, ttl: 60 }.encode_to_vec());
    let history = vec![put("a", 2, 2, 1, 7), put("b", 3, 3, 1, 8), put("b", 3, 4, 2, 7)];
    let Restored { store, detached, .. } =
        restored(&[(schema::KEY, history), (schema::LEASE, vec![lease(7)])]).expect("a backup");
    assert_eq!((detached, store.lease_keys(7).len()), (0, 2));

    let history = vec![put("a", 2, 2, 1, 7), put("b", 3, 3, 1, 8)];
    let Restored { store, detached, .. } =
        restored(&[(schema::KEY, history), (schema::LEASE, vec![lease(7)])]).expect("a backup");
    assert_eq!((detached, keys(&store, 0).len()), (1, 2));
    let mut image = Vec::new();
    store.write_image(0, &mut image).expect("memory");
    let (again, _) = Store::read_image(&mut &image[..]).expect("a member can restart");
    assert_eq!(again.fingerprint(0), store.fingerprint(0));
}

#[test]
fn a_history_that_contradicts_itself_is_refused_at_its_entry() {
    let cases = [
        (vec![put("a", 2, 2, 1, 0), put("a", 2, 4, 2, 0)], "a change is missing before it"),
        (
            vec![put("a", 2, 2, 1, 0), put("a", 2, 3, 3, 0)],
            "the versions of a key contradict each other",
        ),
        (vec![put("a", 2, 2, 1, 0), delete("b", 3)], "a key that is not there is deleted"),
        (
            vec![put("a", 2, 2, 1, 0), (revision(3, 0, false), b"\xff".to_vec())],
            "it is not a key with its value",
        ),
        (
            vec![put("a", 2, 2, 1, 0), (b"no revision".to_vec(), vec![])],
            "a revision has another form",
        ),
    ];

    for (history, expected) in cases {
        match restored(&[(schema::KEY, history)]) {
            Err(BackupError::Contradiction { bucket: schema::KEY, entry: 1, what }) => {
                assert_eq!(what, expected);
            }
            other => panic!("{expected}: {other:?}"),
        }
    }
}

/// Entries are in the order of their bytes, so a negative revision comes after the others.
#[test]
fn a_negative_revision_replaces_nothing() {
    let negative = (revision(-1, 0, false), put("a", 2, -1, 1, 0).1);
    let history = vec![put("a", 6, 6, 1, 0), negative];
    match restored(&[(schema::KEY, history), (schema::META, compacted(Some(5), 5))]) {
        Err(BackupError::Contradiction { entry: 1, what, .. }) => {
            assert_eq!(what, "a revision is beyond the limit");
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_version_of_the_layout_is_shown() {
    let version = (schema::STORAGE_VERSION.to_vec(), b"3.6.0".to_vec());
    let shown = status(&&database(&[(schema::META, vec![version])])[..]).expect("a backup");
    assert_eq!(shown.version.as_deref(), Some("3.6.0"));
}

#[test]
fn a_file_says_what_is_wrong_with_it() {
    let whole = database(&[(schema::KEY, vec![put("a", 2, 2, 1, 0)])]);
    let of = |bytes: &[u8]| {
        read(&bytes, Checksum::Required, UsersPolicy::RefuseEnabled)
            .expect_err("not a backup")
            .to_string()
    };

    assert!(of(b"").contains("not an etcd backup"), "{}", of(b""));
    assert!(of(&[7; 9000]).contains("not an etcd backup"));
    assert!(of(&whole).contains("has no checksum"));
    let damaged = [&whole[..], &[0; 31]].concat(); // a byte of the checksum was lost on the way
    assert!(of(&damaged).contains("no backup and no database"), "{}", of(&damaged));
    assert_eq!(status(&&damaged[..]).expect_err("damaged").to_string(), of(&damaged));
    assert!(!status(&&whole[..]).expect("a database").has_checksum);
    assert!(of(&[&whole[..], &[0; 32]].concat()).contains("does not match"));
    assert!(of(&whole[..whole.len() - PAGE]).contains("cut off"));

    let mut newer = whole;
    for meta in [HEADER, PAGE + HEADER] {
        newer[meta + 4] = 3;
    }
    assert!(of(&newer).contains("format 3"), "{}", of(&newer));
}

/// A bucket with `count` entries that take a page each.
fn tall(count: u32) -> Vec<u8> {
    let entries = (0..count).map(|key| (key.to_be_bytes().to_vec(), vec![7; 3900]));
    database(&[("a bucket", entries.collect())])
}

/// The pages of a database with their ids, without the metas and the freelist.
fn pages(bytes: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    (0..).zip(bytes.chunks(PAGE)).skip(3)
}

fn is_branch(page: &[u8]) -> bool {
    page[KIND_AT] == 1
}

/// bbolt panics when it deletes below a branch with one child.
#[test]
fn every_branch_has_two_children() {
    // A branch of keys with four bytes holds 204 children, so that these counts end just before, at and after a new
    // one.
    let mut branches = 0;

    for count in [1, 2, 203, 204, 205, 206, 408, 409, 410, 613, 204 * 204 + 1] {
        let bytes = tall(count);
        for (id, page) in pages(&bytes).filter(|(_, page)| is_branch(page)) {
            assert!(
                u16::from_le_bytes([page[COUNT_AT], page[COUNT_AT + 1]]) > 1,
                "{count} entries, page {id}"
            );
            branches += 1;
        }

        let source = &&bytes[..];
        let mut database = Database::open(source, bytes.len() as u64).expect("whole");
        let buckets = database.buckets().expect("whole");
        let mut next = 0_u32;
        let mut visit = |key: &[u8], _: &[u8]| {
            assert_eq!(key, next.to_be_bytes());
            next += 1;
            Ok(())
        };
        database.each(&buckets[0].1, &mut visit).expect("whole");
        assert_eq!(next, count);
    }
    assert!(branches > 200, "{branches}");
}

/// Pages that would make a reader loop, read out of bounds, or take much more memory than the file has bytes.
#[test]
fn pages_that_contradict_each_other_are_refused() {
    let whole = tall(3);
    let (branch, _) = pages(&whole).find(|(_, page)| is_branch(page)).expect("a branch");
    let child = branch * PAGE + HEADER + CHILD_AT;
    let leaf = 3 * PAGE;
    let cases: [(&str, usize, &[u8]); 10] = [
        ("a cycle", child, &[branch as u8]),
        ("a shared page", child, &[4]),
        ("a page outside", child + 7, &[1]),
        ("a meta as a child", child, &[1]),
        ("the next page in its place", leaf, &[4]),
        ("no page of a tree", leaf + KIND_AT, &[16]),
        ("too many elements", leaf + COUNT_AT, &[0xFF, 0xFF]),
        ("continued in others", leaf + OVERFLOW_AT, &[1]),
        ("continued outside", leaf + OVERFLOW_AT + 3, &[0xFF]),
        ("a value that ends outside", leaf + HEADER + VALUE_LEN_AT + 1, &[0xFF]),
    ];
    for (name, at, bytes) in cases {
        let mut damaged = whole.clone();
        damaged[at..at + bytes.len()].copy_from_slice(bytes);
        match status(&&damaged[..]) {
            Err(BackupError::Damaged { .. }) => {}
            other => panic!("{name}: {other:?}"),
        }
    }

    // 60 entries with keys of their own, and each with the next 2000 bytes, which are keys and values of others.
    let value = [vec![0; 1000], (1..=60).collect(), vec![7; 2000]].concat();
    let mut shared = database(&[("a bucket", vec![(vec![1], value)])]);
    shared[leaf + COUNT_AT] = 60;
    for entry in 0..60 {
        let (at, key) = (16 + entry * 16, 33 + 1000 + entry);
        let element = [0, (key - at) as u32, 1, 2000].map(u32::to_le_bytes);
        shared[leaf + at..][..16].copy_from_slice(element.as_flattened());
    }
    let error = status(&&shared[..]).expect_err("entries share bytes");
    assert!(error.to_string().contains("in another one"), "{error}");
}

#[test]
fn a_store_from_a_backup_at_the_highest_revision_can_be_written_to_and_read_again() {
    let at = |revision| {
        let history = vec![put("a", revision, revision, 1, 0)];
        restored(&[(schema::KEY, history), (schema::META, compacted(Some(revision), revision))])
    };
    at(MAX_RESTORED_REVISION + 1).expect_err("beyond the limit");
    let mut store = at(MAX_RESTORED_REVISION).expect("the limit").store;
    let put = crate::pb::PutRequest { key: "a".into(), ..Default::default() };
    store.apply(&crate::pb::command::Op::Put(put), crate::Answer::Unwanted).expect("a put");

    let mut image = Vec::new();
    store.write_image(0, &mut image).expect("memory");
    let (restarted, _) = Store::read_image(&mut &image[..]).expect("as written");
    assert_eq!(restarted.revision(), MAX_RESTORED_REVISION + 1);
}
