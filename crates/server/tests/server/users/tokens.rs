//! Which tokens and passwords count, and until when.

use std::{
    fs,
    io::{self, Read, Write},
    net::{TcpListener, TcpStream},
    thread,
    time::SystemTime,
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use sha2::{Digest, Sha256};

use super::*;

/// The secret that signs JWTs.
pub(super) const JWT_KEY: &str = "a-key-of-Sesame-with-more-than-32-bytes";

/// The flag for JWTs that are signed with [`JWT_KEY`].
pub(super) fn jwt_flag(scratch: &Scratch) -> Outcome<String> {
    let file = scratch.path().join("jwt.key");
    fs::write(&file, JWT_KEY)?;
    Ok(format!("--auth-token=jwt,priv-key={},sign-method=HS256", file.display()))
}

/// A JWT with a signature by HMAC (RFC 2104), for a key of at most 64 bytes.
fn jwt(algorithm: &str, claims: &Value, key: &str) -> String {
    let parts = [&json!({"alg": algorithm, "typ": "JWT"}), claims];
    let signed = parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let hash = |pad: u8, message: &[u8]| {
        let block = key.bytes().chain([0; 64]).take(64).map(|byte| byte ^ pad);
        Sha256::digest([&block.collect::<Vec<_>>(), message].concat())
    };
    let signature = hash(0x5c, &hash(0x36, signed.as_bytes()));
    format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
}

/// Waits until the token of `client` is refused. Each question is a use, so they are more than `ttl` apart.
pub(super) fn await_expiry(client: &Client, ttl: Duration) -> Outcome {
    eventually("the end of the token", BOUND, || {
        std::thread::sleep(ttl * 2);
        (client.has("k") == Err(BAD_TOKEN.to_owned())).then_some(())
    })
}

/// The users, which etcd 3.5.4 forgot to load, do survive it.
#[test]
fn a_token_does_not_survive_a_restart() {
    scenario("tokens and a restart", |scratch| {
        let mut member = start(scratch, &[])?;
        let root = enable(&member)?;
        let user = root.add_user("ann", &[("READWRITE", "k", "")])?;
        member.start()?;
        for old in [root, user] {
            assert_refused(old.at(&member)?.put("k"), BAD_TOKEN);
        }
        let anybody = Client::of(&member)?;
        assert_refused(anybody.put("k"), NO_USER);
        let user = anybody.login("ann")?;
        assert_eq!((user.put("k"), user.put("other")), (Ok(()), Err(DENIED.to_owned())));
        Ok(())
    });
}

#[test]
fn a_token_with_an_invented_index_is_refused_without_a_wait() {
    scenario("invented tokens", |scratch| {
        let member = start(scratch, &[])?;
        let root = enable(&member)?;
        let cut = &root.token()[1..];
        for token in ["AAAAAAAAAAAAAAAA.99999999999", "A.18446744073709551616", ".", "a.b.c", cut] {
            for via in Via::ALL {
                assert_refused(root.with_token(Some(token)).via(via).has("k"), BAD_TOKEN);
            }
        }
        let bearer = format!("Bearer {}", root.token());
        assert_eq!(root.with_token(Some(&bearer)).via(Via::Json).has("k"), Ok(false));
        Ok(())
    });
}

/// Such a token made etcd 3.5.7 panic.
#[test]
fn a_jwt_without_a_name_or_a_revision_is_refused() {
    scenario("JWT claims", |scratch| {
        let member = start(scratch, &[&jwt_flag(scratch)?])?;
        let root = enable(&member)?;
        let revision = root.must("AuthStatus", json!({}))?["authRevision"].clone();
        let now = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
        let claims = json!({"username": "root", "revision": revision, "exp": now + 600});
        let put = |token: String| root.with_token(Some(&token)).put("k");
        assert_eq!(put(jwt("HS256", &claims, JWT_KEY)), Ok(()));

        for claim in ["username", "revision"] {
            let mut wrong = claims.clone();
            wrong[claim] = json!([]);
            assert_refused(put(jwt("HS256", &wrong, JWT_KEY)), BAD_TOKEN);
            wrong.as_object_mut().expect("claims").remove(claim);
            assert_refused(put(jwt("HS256", &wrong, JWT_KEY)), BAD_TOKEN);
        }
        let expired = json!({"username": "root", "revision": revision, "exp": now - 5});
        assert_refused(put(jwt("HS256", &expired, JWT_KEY)), BAD_TOKEN);
        assert_refused(put(jwt("HS256", &claims, "another key")), BAD_TOKEN);
        let unsigned = jwt("none", &claims, JWT_KEY);
        assert_refused(put(unsigned.trim_end_matches(|it| it != '.').to_owned()), BAD_TOKEN);
        let nameless = json!({"username": "", "revision": u64::MAX, "exp": now + 600});
        put(jwt("HS256", &nameless, JWT_KEY)).expect_err("the server's own identity");
        Ok(())
    });
}

#[test]
fn a_jwt_survives_a_restart_but_no_change_of_users() {
    scenario("JWT revisions", |scratch| {
        let mut member = start(scratch, &[&jwt_flag(scratch)?])?;
        let root = enable(&member)?;
        member.start()?;
        let root = root.at(&member)?;
        root.must("RoleAdd", json!({"name": "any"}))?;
        for via in Via::ALL {
            assert_refused(root.via(via).put("k"), OLD_REVISION);
            assert_refused(root.via(via).has("k"), OLD_REVISION);
        }
        assert_eq!(root.login("root")?.has("k"), Ok(false));
        Ok(())
    });
}

/// etcd 3.4 stores longer passwords than the 72 bytes that bcrypt takes, and every etcd lets their users in.
#[test]
fn the_first_72_bytes_of_a_password_count() {
    scenario("long passwords", |scratch| {
        let member = start(scratch, &[])?;
        let root = enable(&member)?;
        let user = |bytes| json!({"name": "ann", "password": "p".repeat(bytes)});
        root.call("UserAdd", user(73)).expect_err("too long");
        root.must("UserAdd", user(72))?;
        root.must("Authenticate", user(72))?;
        root.must("Authenticate", user(88))?;
        for bytes in [0, 71] {
            assert_refused(root.call("Authenticate", user(bytes)), BAD_LOGIN);
        }
        Ok(())
    });
}

/// As in etcd, such a change stores no hash, and no password fits any more.
#[test]
fn a_change_to_an_empty_password_ends_the_old_one() {
    scenario("empty passwords", |scratch| {
        let member = start(scratch, &[])?;
        let root = enable(&member)?;
        let empty = json!({"name": "ann"});
        root.must("UserAdd", empty.clone())?;
        root.must("Authenticate", empty)?;
        let user = root.add_user("bob", &[])?;
        root.must("UserChangePassword", json!({"name": "bob"}))?;
        assert_refused(user.has("k"), BAD_TOKEN);
        for password in [password("bob"), String::new()] {
            let login = json!({"name": "bob", "password": password});
            assert_refused(root.call("Authenticate", login), BAD_LOGIN);
        }
        Ok(())
    });
}

/// Passes the connections of `proxy` on to `address`, and calls `meanwhile` before it passes on the first JWT.
fn hold_first_jwt(proxy: &TcpListener, address: &str, meanwhile: impl FnOnce()) -> io::Result<()> {
    let mut meanwhile = Some(meanwhile);
    for _ in 0..2 {
        let (mut client, _) = proxy.accept()?;
        let mut server = TcpStream::connect(address)?;
        let (mut from, mut to) = (client.try_clone()?, server.try_clone()?);
        thread::spawn(move || {
            drop(io::copy(&mut from, &mut to));
            to.shutdown(std::net::Shutdown::Both)
        });

        let mut buffer = [0; 4096];
        while let Ok(len @ 1..) = server.read(&mut buffer) {
            let has_jwt = buffer[..len].windows(3).any(|bytes| bytes == b"eyJ");
            if let Some(meanwhile) = meanwhile.take_if(|_| has_jwt) {
                meanwhile();
            }
            drop(client.write_all(&buffer[..len]));
        }
    }
    Ok(())
}

#[test]
fn a_backup_logs_in_again_if_a_role_changes_after_its_login() {
    scenario("backup and a change of roles", |scratch| {
        let member = start(scratch, &[&jwt_flag(scratch)?])?;
        let root = enable(&member)?;
        let proxy = TcpListener::bind("127.0.0.1:0")?;
        let mut save = Command::new(oarlock_tests::server_binary()?);
        save.env_clear().current_dir(scratch.path()).args(["snapshot", "save", "b.db"]);
        save.arg(format!("--endpoints={}", proxy.local_addr()?));
        save.arg(format!("--user=root:{}", password("root")));

        let address = member.flags.client_url().replace("http://", "");
        let change = move || drop(root.must("RoleAdd", json!({"name": "new"})).expect("root may"));
        thread::spawn(move || hold_first_jwt(&proxy, &address, change));

        let output = save.arg("--command-timeout=20s").output()?;
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    });
}
