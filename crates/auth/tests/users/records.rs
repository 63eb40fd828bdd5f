//! Users and changes as bytes, and as text for people.

use fastrand::Rng;
use oarlock_auth::{Change, Identity, Users};

use crate::script::{ENABLED, change, users};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Changes of every kind, which succeed in this order.
fn history() -> String {
    format!(
        "{ENABLED}; disable; user cert; user gone -; role old; grant cert old; permit shop r k -; permit shop w x 0; \
         permit old r 0 0; forbid old 0 0; revoke cert old; unrole old; unuser gone; passwd ann apricot; enable; login"
    )
}

/// Each line of the file has a change, its bytes, and the digest after it. The last has the bytes of the whole state.
#[test]
fn users_and_changes_are_written_as_they_always_were() {
    let (mut users, mut lines) = (Users::default(), String::new());
    assert_eq!(users.digest(), 0, "the digests of stores without users would change");
    for line in history().split("; ") {
        let change = change(line);
        assert_eq!(Change::decode(&change.encode()).as_ref(), Ok(&change), "{line}");
        users.apply(&Identity::Server, &change).expect(line);
        lines += &format!("{line}: {} {:016x}\n", hex(&change.encode()), users.digest());
    }
    lines += &format!("{}\n", hex(&users.encode()));
    assert_eq!(lines, include_str!("../golden/records.txt"));
    assert_eq!(Users::decode(&users.encode()), Ok(users));
}

fn damage(rng: &mut Rng, mut bytes: Vec<u8>) -> Vec<u8> {
    let at = rng.usize(..bytes.len());
    match rng.u8(..4) {
        0 => bytes.truncate(at),
        1 => bytes.insert(at, rng.u8(..)),
        _ => bytes[at] ^= 1 << rng.u8(..8),
    }
    bytes
}

/// No state has two encodings, so members that hold equal users write equal images.
#[test]
fn damaged_bytes_are_refused_or_those_of_another_state() {
    let history = history();
    let (whole, lines) = (users(&history).encode(), history.split(';').collect::<Vec<_>>());
    let mut accepted = 0;
    for seed in 0..5000 {
        let mut rng = Rng::with_seed(seed);
        let bytes = damage(&mut rng, whole.clone());
        let Ok(mut users) = Users::decode(&bytes) else { continue };
        accepted += 1;
        assert!(users.encode() == bytes, "seed {seed}: read and written, but not the same");
        let bytes = change(lines[rng.usize(..lines.len())]).encode();
        if let Ok(change) = Change::decode(&damage(&mut rng, bytes)) {
            users.apply(&Identity::Server, &change).ok();
            assert_eq!(Users::decode(&users.encode()), Ok(users), "seed {seed}");
        }
    }
    assert!((100..4000).contains(&accepted), "{accepted} were read");
}

#[test]
fn a_change_of_a_newer_version_is_not_guessed_at() {
    let error = Change::decode(&[1 << 3, 13]).expect_err("the kind after the last");
    assert!(error.to_string().contains("unknown kind"), "{error}");
}

#[test]
fn no_text_shows_a_hash() {
    let users = users(&format!("{ENABLED}; passwd ann ZZZZ"));
    let rights = users.rights(&Identity::by_name("ann")).expect("a user");
    let mut texts = vec![format!("{users:?} {rights:?} {:?}", users.user("ann"))];
    texts.extend(
        ["user bob ZZZZ", "passwd ann ZZZZ", "login"]
            .map(change)
            .map(|it| format!("{it} {it:?} {it:x?}")),
    );
    for text in texts {
        assert!(
            ["ZZ", "90, 90", "5a, 5a", "5a5a"].iter().all(|form| !text.contains(form)),
            "a hash shows: {text}"
        );
    }
}

#[test]
fn a_name_stays_text() {
    let change = Change::AddRole { role: "a\"\n\x1b[2J".into() };
    assert_eq!(change.to_string(), r#"add role "a\"\n\u{1b}[2J""#);
}
