use oarlock_kv::auth::{PasswordHash, ROOT};
use tokio::time::advance;

use super::*;
use crate::users::load_jwt;

const TOKEN: &[u8] = b"token";
const TTL: Duration = Duration::from_mins(5);
const SECOND: Duration = Duration::from_secs(1);

fn add(user: &str) -> Change {
    Change::AddUser { user: user.into(), password: Some(PasswordHash::new(b"hash")) }
}

fn changed(mut users: Users, changes: impl IntoIterator<Item = Change>) -> Users {
    for change in changes {
        users.apply(&Identity::Server, &change).expect("a valid change");
    }
    users
}

/// Enabled users, and one of them.
fn users() -> (Users, Identity) {
    let grant = Change::GrantRole { user: ROOT.into(), role: ROOT.into() };
    let users = changed(Users::default(), [add(ROOT), grant, add("ada"), Change::Enable]);
    let ada = Identity::from_parts("ada", users.revision());
    (users, ada)
}

/// A member whose log ended at index 10 when it started, and that has applied a login of this age.
fn after_login(index: u64, age: Duration) -> Tokens {
    let tokens = Tokens::new(TokenKind::Simple { ttl: TTL }, 10);
    tokens.logged_in(index, &users().1, hash(TOKEN), (unix_time() - age).as_secs());
    tokens
}

#[tokio::test(start_paused = true)]
async fn a_simple_token_ends_when_it_is_not_used() {
    let ((users, ada), tokens) = (users(), after_login(11, Duration::ZERO));
    assert_eq!(tokens.identify(b"other", &users), Err(Error::InvalidToken(TokenFault::Unknown)));
    assert_eq!(
        tokens.identify(b"a.b.c", &users),
        Err(Error::InvalidToken(TokenFault::UnexpectedJwt))
    );
    for _ in 0..3 {
        advance(TTL * 3 / 4).await;
        assert_eq!(tokens.identify(TOKEN, &users), Ok(ada.clone()));
    }
    advance(TTL).await;
    assert_eq!(
        tokens.identify(TOKEN, &users),
        Err(Error::InvalidToken(TokenFault::Unknown)),
        "it never expires"
    );
}

#[tokio::test(start_paused = true)]
async fn a_replay_revives_no_token() {
    let is_valid = |tokens: &Tokens| tokens.identify(TOKEN, &users().0).is_ok();
    assert!(!is_valid(&after_login(10, Duration::ZERO)), "a restart revives the token");
    assert!(!is_valid(&after_login(11, TTL + 2 * SECOND)), "catching up revives the token");
    assert!(is_valid(&after_login(11, TTL / 2)));
    let late = after_login(11, TTL / 2);
    advance(TTL / 2 + 2 * SECOND).await;
    assert!(!is_valid(&late), "catching up revives the token");
}

#[test]
fn a_login_from_the_future_counts_only_once_the_member_has_caught_up() {
    let (users, ada) = users();
    let tokens = Tokens::new(TokenKind::Simple { ttl: TTL }, 10);
    let in_an_hour = unix_time().as_secs() + 3600;

    tokens.logged_in(11, &ada, hash(TOKEN), in_an_hour);
    assert!(
        tokens.identify(TOKEN, &users).is_err(),
        "U7: a clock that is behind revives the token"
    );

    tokens.end_catch_up();
    tokens.logged_in(12, &ada, hash(TOKEN), in_an_hour);
    assert_eq!(tokens.identify(TOKEN, &users), Ok(ada));
}

#[test]
fn a_simple_token_ends_with_its_password_and_outlives_other_changes() {
    let (user, password) = (|| "ada".to_owned(), PasswordHash::new(b"new"));
    for (changes, is_valid) in [
        (vec![add("bob"), Change::GrantRole { user: user(), role: ROOT.into() }], true),
        (vec![Change::ChangePassword { user: user(), password }], false),
        (vec![Change::DeleteUser { user: user() }], false),
        (vec![Change::DeleteUser { user: user() }, add("ada")], false),
        (vec![Change::Disable, Change::Enable], false),
    ] {
        let (users, ada) = users();
        let found =
            after_login(11, Duration::ZERO).identify(TOKEN, &changed(users, changes.clone()));
        assert_eq!(
            found,
            is_valid.then_some(ada).ok_or(Error::InvalidToken(TokenFault::Revoked)),
            "{changes:?}"
        );
    }
}

#[test]
fn a_cached_jwt_still_expires_and_is_old_after_any_change() {
    let ((users, ada), now) = (users(), unix_time());
    let jwt = load_jwt("HS256", "hmac.key", "").expect("a secret");
    let token = jwt.sign(&ada, now).expect("it signs").into_bytes();
    let tokens = Tokens::new(TokenKind::Jwt(jwt), 0);
    assert_eq!(tokens.identify(&token, &users), Ok(ada));
    assert_eq!(tokens.identify(&token[1..], &users), Err(Error::InvalidToken(TokenFault::NoJwt)));
    let found = tokens.identify(&token, &changed(users, [add("bob")]));
    assert_eq!(found, Err(AuthError::OldRevision.into()), "an old JWT passes");

    let Provider::Signed(signed) = &*tokens.0 else { panic!("another kind") };
    assert!(signed.verified.lock().get(&token[..], now).is_some());
    assert_eq!(signed.verify(&token, now + TTL), Err(TokenFault::Expired));
    assert_eq!(format!("{tokens:?}"), "Tokens { .. }");
}
