//! Entries are judged by the users at their place in the log; images and backups hold these users.

use std::io::Cursor;

use fastrand::Rng;
use oarlock_kv::{
    Answer, Level, Refusal, Rejection, Reply, Shared, Store,
    auth::{Access, AuthError, Change, Identity, PasswordHash, Permission, TokenHash},
    backup::{self, BackupError, Checksum, Origin, UsersPolicy},
    command::{self, Action, CommandError, Entry},
    pb::{
        AlarmChange, Compaction, Compare, DeleteRangeRequest, Grant, PutRequest, RangeRequest,
        RequestOp, Revoke, TxnRequest, command::Op,
    },
    rights,
};

use crate::random;

const DENIED: Result<(), Rejection> = Err(Rejection::Denied(AuthError::PermissionDenied));

/// The leases of [`protected`]: with a key that `ann` may write, and with one that she may only read.
const OWN: i64 = 1;
const FOREIGN: i64 = 2;

fn by(user: &str, op: Op) -> Entry {
    Entry { caller: Identity::by_name(user), action: Action::Op(op) }
}

pub(crate) fn by_root(change: Change) -> Entry {
    Entry { caller: Identity::by_name("root"), action: Action::Users(change) }
}

fn permit(role: &str, access: Access, key: &str, end: &str) -> Change {
    Change::GrantPermission { role: role.into(), permission: Permission::new(access, key, end) }
}

fn forbid(role: &str, key: &str, end: &str) -> Change {
    let (key, range_end) = (key.to_owned().into(), end.to_owned().into());
    Change::RevokePermission { role: role.into(), key, range_end }
}

/// Adds a user with a role of the same name.
fn user(name: &str) -> [Change; 3] {
    [
        Change::AddUser { user: name.into(), password: Some(PasswordHash::new(b"ZZZZ")) },
        Change::AddRole { role: name.into() },
        Change::GrantRole { user: name.into(), role: name.into() },
    ]
}

fn put(key: &str, lease: i64) -> PutRequest {
    PutRequest { key: key.to_owned().into(), lease, ..Default::default() }
}

fn delete(key: &'static str, range_end: &'static str, prev_kv: bool) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv }
}

/// The entries that lead to [`protected`].
pub(crate) fn protection() -> Vec<Entry> {
    let permissions = [
        permit("ann", Access::ReadWrite, "a", "c"),
        permit("ann", Access::Read, "r", "s"),
        permit("ann", Access::Write, "w", "x"),
    ];
    let changes =
        [user("root"), user("ann"), permissions].into_iter().flatten().chain([Change::Enable]);
    let grants = [OWN, FOREIGN].map(|id| Op::Grant(Grant { id, ttl: 60 }));
    let ops = grants
        .into_iter()
        .chain([put("w", OWN), put("a", FOREIGN), put("r", FOREIGN)].map(Op::Put));
    changes.map(by_root).chain(ops.map(|op| by("root", op))).collect()
}

/// A store in which `ann` may read `r…`, write `w…`, and do both from `a` to `c`.
pub(crate) fn protected() -> Store {
    let mut store = Store::new(Level::Users);
    for entry in protection() {
        apply(&mut store, &entry).expect("valid");
    }
    store
}

fn apply(store: &mut Store, entry: &Entry) -> Result<(), Rejection> {
    store.apply_entry(entry, Answer::Wanted).map(drop)
}

fn image(store: &Store) -> Vec<u8> {
    let mut bytes = Vec::new();
    store.write_image(0, &mut bytes).expect("memory");
    bytes
}

/// Checks that `ann` may do `op` or not, that a denial changes nothing, and that root may.
#[track_caller]
fn assert_judged(op: Op, is_allowed: bool) {
    let mut store = protected();
    let before = image(&store);
    let expected = if is_allowed { Ok(()) } else { DENIED };
    assert_eq!(apply(&mut store, &by("ann", op.clone())), expected, "U1: {op:?}");
    assert!(is_allowed || image(&store) == before, "denied, but not without effect: {op:?}");
    let anonymous = apply(&mut protected(), &by("", op.clone()));
    assert_eq!(anonymous, Err(AuthError::UserEmpty.into()), "U1: {op:?}");
    assert_eq!(apply(&mut protected(), &by("nobody", op.clone())), DENIED, "U1: {op:?}");
    assert_eq!(apply(&mut protected(), &by("root", op)), Ok(()));
}

/// Judges `operation` in the branch that is taken and in the other one, in a transaction that is nested `depth` deep.
#[track_caller]
fn assert_judged_in_txn(operation: impl Into<RequestOp>, depth: usize, is_allowed: bool) {
    let branches = |op: RequestOp| {
        [TxnRequest::default().and_then([op.clone()]), TxnRequest::default().or_else([op])]
    };
    let nest =
        |txns: Vec<TxnRequest>, _| txns.into_iter().flat_map(|txn| branches(txn.into())).collect();
    for txn in (0..depth).fold(branches(operation.into()).into(), nest) {
        assert_judged(Op::Txn(txn), is_allowed);
    }
}

#[test]
fn each_command_needs_its_rights() {
    let shown = |key| PutRequest { prev_kv: true, ..put(key, 0) };
    for (op, is_allowed) in [
        (Op::Put(put("w", 0)), true),
        (Op::Put(put("r", 0)), false),
        (Op::Put(put("c", 0)), false),
        (Op::Put(shown("b")), true),
        (Op::Put(shown("w")), false),
        (Op::Put(put("b", OWN)), true),
        (Op::Put(put("b", FOREIGN)), false),
        (Op::Put(PutRequest { ignore_lease: true, ..put("a", 0) }), true),
        (Op::DeleteRange(delete("a", "c", true)), true),
        (Op::DeleteRange(delete("a", "d", false)), false),
        (Op::DeleteRange(delete("w", "x", false)), true),
        (Op::DeleteRange(delete("w", "x", true)), false),
        (Op::DeleteRange(delete("w", "\0", false)), false),
        (Op::Grant(Grant { id: 9, ttl: 9 }), true),
        (Op::Revoke(Revoke { id: OWN }), true),
        (Op::Revoke(Revoke { id: FOREIGN }), false),
    ] {
        assert_judged(op, is_allowed);
    }

    let unknown = apply(&mut protected(), &by("ann", Op::Revoke(Revoke { id: 9 })));
    assert_eq!(unknown, Err(Refusal::LeaseNotFound.into()));
}

/// CVE-2026-33413.
#[test]
fn compactions_and_alarms_need_root() {
    assert_judged(Op::Compaction(Compaction { revision: 2 }), false);
    assert_judged(Op::Alarm(AlarmChange::default()), false);
}

#[test]
fn a_read_needs_its_whole_range_however_little_it_asks_for() {
    let store = protected();
    let ann = store.users().rights(&Identity::by_name("ann")).expect("a user");
    for (key, end, is_allowed) in [("r", "s", true), ("w", "", false), ("a", "s", false)] {
        let (key, range_end) = (key.into(), end.into());
        let read =
            RangeRequest { key, range_end, limit: 1, count_only: true, ..Default::default() };
        assert_eq!(rights::range(&ann, &read).is_ok(), is_allowed, "{read:?}");
    }
}

/// CVE-2026-33343.
#[test]
fn both_branches_of_nested_transactions_are_judged() {
    for depth in 0..3 {
        for (key, may_read, may_write) in
            [("b", true, true), ("r", true, false), ("w", false, true)]
        {
            assert_judged_in_txn(RequestOp::get(key), depth, may_read);
            assert_judged_in_txn(TxnRequest::when([Compare::absent(key)]), depth, may_read);
            assert_judged_in_txn(RequestOp::put(key, ""), depth, may_write);
            assert_judged_in_txn(RequestOp::delete(key), depth, may_write);
        }
    }
    let range = Compare { range_end: "d".into(), ..Compare::absent("a") };
    assert_judged(Op::Txn(TxnRequest::when([range])), false);
}

/// etcd did not, before 3.6.11.
#[test]
fn prev_kv_and_leases_are_judged_inside_transactions() {
    for depth in 0..3 {
        assert_judged_in_txn(put("b", OWN), depth, true);
        assert_judged_in_txn(put("b", FOREIGN), depth, false);
        assert_judged_in_txn(PutRequest { prev_kv: true, ..put("w", 0) }, depth, false);
        assert_judged_in_txn(delete("w", "", true), depth, false);
    }
}

/// etcd 3.5.4 kept ended leases for lack of a root token.
#[test]
fn a_lease_ends_in_time_whoever_owns_its_keys() {
    let mut store = protected();
    let entry = oarlock_kv::Lessor::new(7, store.leases(), Default::default()).revocation(FOREIGN);
    let entry = Entry::decode(entry, store.level(), 7).expect("an entry").expect("of this term");
    assert_eq!((apply(&mut store, &entry), store.lease(FOREIGN)), (Ok(()), None), "U6");
}

/// The store remembers whether a user may write the keys of a large lease. The model asks about every key each time.
#[test]
fn remembered_verdicts_on_leases_are_those_of_a_check_of_all_keys() {
    let mut judged = [0; 2];
    for seed in 0..crate::seeds(60) {
        let (mut rng, shared) = (Rng::with_seed(seed), Shared::new(protected(), 0));
        let apply = |entry: &Entry| shared.apply_entry(entry, Answer::Unwanted).map(drop);
        for change in user("bob").into_iter().chain([permit("bob", Access::Write, "a", "b")]) {
            apply(&by_root(change)).expect("valid");
        }
        for step in 0..1000 {
            let (caller, lease) = (["ann", "bob"][rng.usize(..2)], rng.i64(1..3));
            let (own, rare) = (format!("a{}", rng.u8(..30)), ["b", "r"][rng.usize(..2)]);
            let other = match rng.u8(..100) {
                0..3 => by("root", Op::Put(put(rare, lease))),
                3..5 => by("ann", Op::Put(put("b", lease))),
                5..10 => by("root", Op::Put(put(rare, 0))),
                10..15 => by("root", Op::DeleteRange(delete(rare, "", false))),
                15..20 => by(
                    "root",
                    Op::Compaction(Compaction { revision: shared.with(Store::revision) }),
                ),
                20 => by_root(permit(caller, Access::Write, rare, "")),
                21 => by_root(permit(caller, Access::Read, rare, "")),
                22 => by_root(forbid(caller, rare, "")),
                23 => by("root", Op::Revoke(Revoke { id: lease })),
                24..40 => by("root", Op::Grant(Grant { id: lease, ttl: 9 })),
                _ => by("root", Op::Put(put(&own, lease))),
            };
            apply(&other).ok();
            shared.purge(rng.usize(..20));

            let (users, keys) = (shared.users(), shared.with(|store| store.lease_keys(lease)));
            let identity = Identity::by_name(caller);
            let rights = users.rights(&identity).expect("a user");
            let all = |access| keys.iter().try_for_each(|key| rights.check(access, key, b""));
            for access in [Access::Read, Access::Write] {
                let checked = shared.check_lease(&identity, lease, access);
                assert_eq!(
                    checked,
                    all(access),
                    "seed {seed}, step {step}: the verdict is outdated"
                );
            }
            let is_denied = apply(&by(caller, Op::Put(put(&own, lease)))) == DENIED;
            assert_eq!(
                is_denied,
                all(Access::Write).is_err(),
                "seed {seed}, step {step}: the verdict is outdated"
            );
            judged[usize::from(is_denied)] += usize::from(keys.len() > 10);
        }
    }
    assert!(judged.iter().all(|count| *count > 1000), "allowed and denied: {judged:?}");
}

#[test]
fn every_piece_of_a_large_lease_is_checked() {
    let shared = Shared::new(protected(), 0);
    let attach =
        |key: &str| shared.apply(&Op::Put(put(key, OWN)), Answer::Unwanted).expect("a put");
    let check = |user, lease| shared.check_lease(&Identity::by_name(user), lease, Access::Write);
    for number in 0..5000 {
        drop(attach(&format!("a{number}")));
    }
    assert_eq!(check("ann", OWN), Ok(()));
    attach("z");
    assert_eq!(check("ann", OWN), Err(AuthError::PermissionDenied));
    assert_eq!(
        [check("root", OWN), check("ann", 9), check("", 9)],
        [Ok(()), Ok(()), Err(AuthError::UserEmpty)]
    );
}

#[test]
fn users_wait_for_their_level_and_a_level_upgrade_changes_no_digest() {
    for level in [Level::NoHistory, Level::History, Level::ChangedRanges] {
        let (mut store, mut rng) = (Store::new(level), Rng::with_seed(level as u64));
        for _ in 0..100 {
            let op = random::command(&mut rng, store.revision());
            apply(&mut store, &by("", op)).ok();
        }
        let (add, digest) = (by_root(Change::AddRole { role: "new".into() }), store.digest());
        assert_eq!(apply(&mut store, &add), Err(Refusal::LevelTooLow.into()), "{level:?}");

        // One member rises in place; another is restored from an image of before.
        let (mut restored, _) = Store::read_image(&mut &image(&store)[..]).expect("whole");
        for store in [&mut store, &mut restored] {
            store.raise(Level::Users);
            assert_eq!(store.digest(), digest, "{level:?}");
            assert_eq!(store.apply_entry(&add, Answer::Wanted), Ok(Reply::Done(store.revision())));
            assert_ne!(store.digest(), digest, "{level:?}");
        }
        assert!(image(&store) == image(&restored), "{level:?}");
    }
}

/// etcd's members disagreed after a snapshot, and did not load their users at a start, before 3.5.6.
#[test]
fn an_image_holds_the_users_of_its_moment() {
    let shared = Shared::new(protected(), u64::MAX);
    let (mut pending, mut bytes) = (shared.image(0), Vec::new());
    shared.apply_entry(&by_root(Change::Disable), Answer::Unwanted).expect("root may");
    pending.write_to(&mut bytes).expect("memory");
    assert!(bytes == image(&protected()), "the users are of another moment");
    let generation = shared.users_generation();
    shared.replace(Store::read_image(&mut &bytes[..]).expect("whole").0);
    assert_ne!(shared.users_generation(), generation, "cached rights outlive the snapshot");
    assert_eq!(shared.users(), *protected().users());
    assert_eq!(
        shared.apply_entry(&by("ann", Op::Put(put("r", 0))), Answer::Unwanted).map(drop),
        DENIED
    );
}

#[test]
fn damaged_users_in_an_image_are_refused_even_with_a_matching_checksum() {
    let store = protected();
    let whole = image(&store);
    // The record of the users has 5 bytes beside them, and the footer 13.
    let (first, end) = (whole.len() - 13 - store.users().encode().len() - 5, whole.len() - 13);
    let is_refused = |content: &[u8]| {
        let bytes = [content, &crc32fast::hash(content).to_le_bytes()].concat();
        Store::read_image(&mut &bytes[..]).is_err()
    };
    let content = &whole[..whole.len() - 4];
    assert!(!is_refused(content));
    assert!(is_refused(&[&content[..first], &content[end..]].concat()), "no users");
    assert!(is_refused(&[&content[..end], &content[first..]].concat()), "users twice");
    for (at, bit) in (first..=end).chain([6]).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
        let mut content = content.to_vec();
        content[at] ^= 1 << bit;
        assert!(is_refused(&content), "byte {at}, bit {bit}");
    }
}

#[test]
fn an_entry_names_its_caller_from_level_1_on() {
    let op = Op::Put(put("a", 0));
    assert_eq!(by("", op.clone()).encode(), command::encode(op.clone()));
    let bytes = by("ann", op.clone()).encode().expect("not nested");
    let read = |level| Entry::decode(bytes.clone(), level, 1).expect("an entry");
    assert_eq!(
        [read(Level::NoHistory), read(Level::History)],
        [Ok(by("", op.clone())), Ok(by("ann", op))]
    );
    assert_eq!(command::describe(bytes), r#"put "a", 0 bytes, by user "ann""#);
    let change = by_root(Change::Disable).encode().expect("not nested");
    let skipped = command::decode(change, Level::Users, 1);
    assert!(matches!(skipped, Err(CommandError::UnknownKind)), "{skipped:?}");
}

#[test]
fn no_description_and_no_redacted_entry_shows_a_hash() {
    let changes = [
        user("ann")[0].clone(),
        Change::ChangePassword { user: "ann".into(), password: PasswordHash::new(b"ZZZZ") },
        Change::Login { token: TokenHash([b'Z'; 32]), issued: 7 },
    ];

    for entry in changes.map(by_root) {
        let bytes = entry.clone().encode().expect("not nested");
        let masked: Vec<u8> =
            bytes.iter().map(|byte| if *byte == b'Z' { b'*' } else { *byte }).collect();
        assert_eq!(command::redact(bytes.clone()), masked, "a hash shows");
        let texts = format!("{} {entry:?} {:?}", command::describe(bytes), protected());
        assert!(!texts.contains("ZZ") && !texts.contains("90, 90"), "{texts}");
    }

    for other in
        [by("ann", Op::Put(put("ZZZZ", 0))).encode().expect("not nested"), "no entry".into()]
    {
        assert_eq!(command::redact(other.clone()), other);
    }
}

/// Saved by etcd 3.5.30, whose `etcdutl snapshot status` printed the hash.
const ETCD: &[u8] = include_bytes!("../golden/etcd-3.5-users.db");

fn restore(bytes: &[u8], policy: UsersPolicy) -> Result<backup::Restored, BackupError> {
    backup::read(&bytes, Checksum::Required, policy)
}

fn save(store: &Store) -> Vec<u8> {
    let mut file = Cursor::new(Vec::new());
    store.write_backup(Origin::default(), &mut file).expect("memory");
    file.into_inner()
}

#[test]
fn a_backup_of_etcd_brings_its_users_only_to_an_owner_that_asks_for_them() {
    assert_eq!(backup::status(&ETCD).expect("a real backup").hash, 3_408_106_455);
    let restored = restore(ETCD, UsersPolicy::Keep).expect("a real backup");
    let (mut store, users) = (restored.store, [Some("$2a$04$"), None, Some("$2a$04$")]);
    assert_eq!((restored.left_out, restored.void_permissions), (Vec::new(), 0));
    assert_eq!((store.level(), store.users().revision()), (Level::Users, 14));
    assert!(store.users().is_enabled(), "D4: everybody could read the data");
    let hashes =
        store.users().users().map(|(_, user)| user.password().map(|hash| &hash.expose()[..7]));
    assert!(hashes.eq(users.map(|hash| hash.map(str::as_bytes))), "of ann, cert and root");
    assert!(store.users().user("ann").expect("a user").roles().eq(["empty", "shop"]));
    for (key, expected) in [("shop/b", Ok(())), ("zz", Ok(())), ("menu", DENIED)] {
        assert_eq!(apply(&mut store, &by("ann", Op::Put(put(key, 0)))), expected, "{key}");
    }

    let open = restore(ETCD, UsersPolicy::LeaveOut).expect("a real backup");
    assert_eq!(open.left_out, [("authRoles".to_owned(), 3), ("authUsers".to_owned(), 3)]);
    assert_eq!((open.store.level(), open.store.users()), (Level::History, &Default::default()));
    let refused = backup::read(&ETCD, Checksum::Required, UsersPolicy::RefuseEnabled);
    assert!(matches!(refused, Err(BackupError::UsersEnabled)), "{refused:?}");
}

#[test]
fn a_backup_holds_users_whether_they_are_enabled_or_not() {
    let mut store = protected();
    let long = "n".repeat(9000);
    let more = [
        Change::AddUser { user: "cert".into(), password: None },
        Change::AddUser { user: "empty".into(), password: Some(PasswordHash::new(b"")) },
        Change::Disable,
    ];

    for change in user(&long).into_iter().chain(more) {
        apply(&mut store, &by_root(change)).expect("valid");
        let again = restore(&save(&store), UsersPolicy::Keep).expect("as written").store;
        let [shown, expected] = [&again, &store].map(|store| {
            let all = store.users();
            let users = all
                .users()
                .map(|(name, user)| (name, user.password(), user.roles().collect::<Vec<_>>()));
            (
                all.is_enabled(),
                all.revision(),
                users.collect::<Vec<_>>(),
                all.roles().collect::<Vec<_>>(),
            )
        });
        assert!(shown == expected, "D4: at revision {}", expected.1);
        Store::read_image(&mut &image(&again)[..]).expect("a member can restart");
    }
}

/// The level is part of a restored cluster's id, and an earlier version can serve this one.
#[test]
fn a_backup_without_users_needs_no_higher_level() {
    let mut store = Store::new(Level::Users);
    for change in [Change::AddRole { role: "a".into() }, Change::DeleteRole { role: "a".into() }] {
        apply(&mut store, &by_root(change)).expect("valid");
    }
    let again = restore(&save(&store), UsersPolicy::Keep).expect("as written").store;
    assert!(image(&again) == image(&Store::default()));
}
