//! Single rules, with etcd's mistakes by name.

use oarlock_auth::{Access, AuthError, Identity, Users};

use crate::script::{ENABLED, change, run, users};

#[test]
fn credentials_end_with_their_password_their_user_and_a_disabling() {
    use AuthError::{OldRevision, PermissionDenied};
    for (lines, new_request, begun_work) in [
        ("user bob; role more; grant ann more; passwd root other", Ok(()), Ok(())),
        ("passwd ann apple", Err(OldRevision), Ok(())),
        ("disable; enable", Err(OldRevision), Ok(())),
        ("unuser ann", Err(PermissionDenied), Err(PermissionDenied)),
        ("unuser ann; user ann apple; grant ann root", Err(OldRevision), Err(PermissionDenied)),
    ] {
        let mut users = users(ENABLED);
        let ann = Identity::from_parts("ann", users.revision());
        run(&mut users, lines);
        assert_eq!(users.rights(&ann).map(drop), new_request, "U2: {lines}");
        assert_eq!(users.continued_rights(&ann).map(drop), begun_work, "U2: {lines}");
        assert_eq!(users.apply(&ann, &change("login")), new_request, "U2: {lines}");
        let certificate = users.rights(&Identity::by_name("ann"));
        assert_eq!(certificate.is_ok(), users.user("ann").is_some(), "{lines}");
    }
}

#[test]
fn only_root_changes_users_and_not_even_ones_own_password_is_open() {
    let mut users = users(ENABLED);
    let before = users.clone();
    for line in
        ["passwd ann new", "grant ann root", "permit shop rw 0 0", "user bob", "disable", "enable"]
    {
        let by = |users: &mut Users, name| users.apply(&Identity::by_name(name), &change(line));
        assert_eq!(by(&mut users, "ann"), Err(AuthError::PermissionDenied), "U1: {line}");
        assert_eq!(by(&mut users, ""), Err(AuthError::UserEmpty), "{line}");
        assert_eq!(users, before, "{line}");
        assert_eq!(by(&mut users.clone(), "root"), Ok(()), "{line}");
    }
}

/// GHSA-xg4h-6gfc-h4m8: etcd let the right on one key watch all keys from there on.
#[test]
fn an_open_range_needs_an_open_permission() {
    let users = users(&format!("{ENABLED}; permit shop r k -; permit shop r x 0"));
    let rights = users.rights(&Identity::by_name("ann")).expect("a user");
    for (key, end, is_allowed) in [
        ("k", "", true),
        ("k", "k\0", true),
        ("k", "\0", false),
        ("k", "k\0\0", false),
        ("a", "\0", false),
        ("c", "", false),
        ("y", "\0", true),
    ] {
        let checked = rights.check(Access::Read, key.as_bytes(), end.as_bytes());
        assert_eq!(checked.is_ok(), is_allowed, "{key:?} to {end:?}");
    }
}

#[test]
fn no_name_stands_for_the_server() {
    let nameless = Identity::User { name: "".into(), revision: u64::MAX };
    for identity in [nameless, Identity::by_name("")] {
        let (name, revision) = identity.parts();
        assert_eq!(Identity::from_parts(name, revision), Identity::Anonymous);
        assert!(users(ENABLED).rights(&identity).is_err());
    }
    for identity in [
        Identity::Anonymous,
        Identity::Server,
        Identity::by_name("a"),
        Identity::from_parts("a", 0),
    ] {
        let (name, revision) = identity.parts();
        assert_eq!(Identity::from_parts(name, revision), identity);
    }
}

#[test]
fn the_highest_revision_of_a_backup_leaves_room_for_changes() {
    let mut users = Users::from_parts(false, u64::MAX, [], []).expect("no names");
    let mut digests = vec![users.digest()];
    for line in ENABLED.split(';') {
        run(&mut users, line);
        assert!(!digests.contains(&users.digest()), "{line}");
        digests.push(users.digest());
        assert_eq!(Users::decode(&users.encode()).as_ref(), Ok(&users), "{line}");
    }
}
