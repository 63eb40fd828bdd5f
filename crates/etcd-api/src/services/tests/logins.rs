//! Logins and new passwords, with the handlers called directly.

use std::{
    pin::pin,
    task::{Context, Waker},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use oarlock_etcd_proto::etcdserverpb::{
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthenticateRequest,
};
use oarlock_kv::{
    Level,
    auth::{self, Identity, PasswordHash, ROOT},
    command::{Action, Entry},
};

use super::*;
use crate::{
    users::{TokenKind, Tokens, UserAccess, load_jwt},
    validation::Caller,
};

const FAILED: &str = "etcdserver: authentication failed, invalid user ID or password";

/// The API of a member that has the users `root` and `ada`, not yet enabled.
async fn api(tokens: Tokens) -> Api<Fake> {
    let fake = Fake::new();
    fake.kv().raise(Level::Users);
    let stopping = tokio::sync::watch::channel(false).1;
    let shutdown = StreamShutdown::new(fake.clone(), ELECTION_TIMEOUT, stopping);
    let access = UserAccess { tokens, ..UserAccess::default() };
    let api = Api::new(fake, LIMITS, shutdown, Backups::new("unused".into()), access);
    change(&api, auth::Change::AddUser { user: ROOT.into(), password: None }).await;
    change(&api, auth::Change::GrantRole { user: ROOT.into(), role: ROOT.into() }).await;
    change(&api, auth::Change::AddUser { user: "ada".into(), password: Some(hash("old")) }).await;
    api
}

fn hash(password: &str) -> PasswordHash {
    PasswordHash::new(bcrypt::hash(password, 4).expect("a valid cost").as_bytes())
}

async fn change(api: &Api<Fake>, change: auth::Change) {
    let entry = Entry { caller: Identity::Server, action: Action::Users(change) };
    api.backend.propose(entry.encode().expect("a change")).await.expect("it is valid");
}

/// The user of the token that the login gets, or the text of its error.
async fn log_in(api: &Api<Fake>, name: &str, password: &str) -> Result<String, String> {
    let request = AuthenticateRequest { name: name.into(), password: password.into() };
    let caller = Caller::default();
    let answer = api.authenticate(api.validate(&caller, request).await.expect("anybody may")).await;
    let token = answer.map_err(|status| status.message().to_owned())?.into_inner().token;
    let identity = api.tokens.identify(token.as_bytes(), &api.backend.kv().users());
    Ok(identity.map_err(|error| error.to_string())?.parts().0.to_owned())
}

#[tokio::test]
async fn a_login_gets_a_token_or_the_error_of_etcd() {
    // Every entry looks replayed, as after a start with a long uncommitted tail.
    let api = api(Tokens::new(TokenKind::default(), u64::MAX)).await;
    let not_enabled = "etcdserver: authentication is not enabled";
    assert_eq!(log_in(&api, "ada", "old").await, Err(not_enabled.into()));
    change(&api, auth::Change::Enable).await;
    assert_eq!(log_in(&api, "ada", "old").await, Ok("ada".into()));

    let proposals = api.backend.proposals();
    for (name, password) in [("ada", "wrong"), ("ada", ""), ("bob", "old"), ("", "")] {
        assert_eq!(log_in(&api, name, password).await, Err(FAILED.into()), "{name}");
    }
    assert_eq!(log_in(&api, ROOT, "").await, Err(Error::NoPasswordUser.to_string()));
    assert_eq!(api.backend.proposals(), proposals);
    assert_eq!(api.refusals.counts().next(), Some(("login_failed", 5)));

    api.backend.fail(Error::NoLeader);
    let answer = log_in(&api, "ada", "wrong").await;
    assert_eq!(answer, Err(Error::NoLeader.to_string()), "a login trusts a stale state");
}

#[tokio::test]
async fn a_login_starts_over_if_the_password_changes_while_it_is_verified() {
    let jwt = TokenKind::Jwt(load_jwt("HS256", "hmac.key", "").expect("a secret"));
    for kind in [TokenKind::default(), jwt] {
        let api = api(Tokens::new(kind, 0)).await;
        change(&api, auth::Change::Enable).await;
        let set = |to| auth::Change::ChangePassword { user: "ada".into(), password: hash(to) };

        for (meanwhile, expected) in [
            (auth::Change::AddRole { role: "unrelated".into() }, Ok("ada".to_owned())),
            (set("old"), Ok("ada".to_owned())),
            (set("new"), Err(FAILED.to_owned())),
        ] {
            let release = api.passwords.occupy();
            let mut login = pin!(log_in(&api, "ada", "old"));
            assert!(login.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            change(&api, meanwhile).await;
            drop(release);
            assert_eq!(login.await, expected, "a replaced password logs in");
        }
    }
}

#[tokio::test]
async fn a_hash_from_the_client_counts_only_in_a_change_without_a_password() {
    let (api, caller) = (api(Tokens::default()).await, Caller::default());
    let hashed = STANDARD.encode(hash("hashed").expose());
    let fits = async |name, password| {
        change(&api, auth::Change::Enable).await;
        let login = log_in(&api, name, password).await;
        change(&api, auth::Change::Disable).await;
        login.is_ok()
    };
    let (name, hashed_password) = ("bob".into(), hashed.clone());
    let request = AuthUserAddRequest { name, hashed_password, ..Default::default() };
    api.user_add(api.validate(&caller, request).await.expect("admitted")).await.expect("added");
    assert!(fits("bob", "").await);
    assert!(!fits("bob", "hashed").await);

    for (password, hashed, fitting) in
        [("plain", &*hashed, Some("plain")), ("", &hashed, Some("hashed")), ("", "", None)]
    {
        let (name, password, hashed_password) = ("ada".into(), password.into(), hashed.into());
        let request = AuthUserChangePasswordRequest { name, password, hashed_password };
        let validated = api.validate(&caller, request).await.expect("admitted");
        api.user_change_password(validated).await.expect("changed");
        for tried in ["plain", "hashed", ""] {
            assert_eq!(fits("ada", tried).await, Some(tried) == fitting, "{tried:?}");
        }
    }
}
