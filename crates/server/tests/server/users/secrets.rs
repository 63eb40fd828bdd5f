//! No password, hash, token or key leaves the server, and a name cannot forge a line of its log.
//!
//! etcd logged passwords before 3.5, kept them for its debug output until 3.5.8 (CVE-2021-28235), and logged tokens
//! until 3.5.32.

use std::{fs, io::Read, path::Path};

use base64::{Engine, prelude::BASE64_STANDARD};
use oarlock_tests::{http_get, server_binary};

use super::*;

/// Every password of these tests contains it, and so does the key of JWTs.
const IN_PASSWORDS: &str = "Sesame";
/// How bcrypt's hashes of cost 4 begin.
const IN_HASHES: [&str; 2] = ["$2a$04$", "$2b$04$"];

/// A secret as text, in hexadecimal, as `Debug` shows bytes, and in base64 at each of its three offsets.
fn spellings(secret: &str) -> Vec<String> {
    let hex = secret.bytes().map(|byte| format!("{byte:02x}")).collect();
    let list = format!("{:?}", secret.as_bytes()).replace(['[', ']'], "");
    let rests = (0..3).map(|skipped| &secret[skipped..]).filter(|rest| rest.len() >= 6);
    let base64 = rests.map(|rest| BASE64_STANDARD.encode(&rest[..rest.len() / 3 * 3]));
    [secret.to_owned(), hex, list].into_iter().chain(base64).collect()
}

#[track_caller]
fn assert_free_of(secrets: &[String], what: &str, text: &str) {
    for spelling in secrets.iter().flat_map(|secret| spellings(secret)) {
        let line = text.lines().find(|line| line.contains(&spelling));
        assert_eq!(line.map(|line| line.chars().take(500).collect::<String>()), None, "{what}");
    }
}

/// Sends passwords and tokens in every way, right and wrong. Returns these secrets, and the errors.
fn use_secrets(member: &Member) -> Outcome<(Vec<String>, String)> {
    let mut secrets = vec![IN_PASSWORDS.to_owned(), "314159265358".to_owned()];
    let mut errors = String::new();
    let mut root = enable(member)?;

    for (name, via) in ["ann", "bob", "cy"].into_iter().zip(Via::ALL) {
        let user = json!({"name": name, "password": password(name)});
        for method in ["UserAdd", "UserChangePassword"] {
            root.via(via).must(method, user.clone())?;
            root = root.login("root")?;
            secrets.push(root.token().to_owned());
        }

        let own = root.via(via).login(name)?;
        let damaged = own.with_token(Some(&format!("{}x", own.token())));
        let unparsable = own.with_token(Some("Sesame.Sesame.Sesame"));
        secrets.push(own.token().to_owned());

        let long = json!({"name": "long", "password": IN_PASSWORDS.repeat(20)});
        let refused = [
            (&root, "UserAdd", user.clone()),
            (&root, "UserAdd", long),
            (&own, "UserChangePassword", user),
            (&own, "Authenticate", json!({"name": name, "password": password("another")})),
            (&own, "Authenticate", json!({"name": "nobody", "password": password(name)})),
            (&own, "Authenticate", json!({"name": password(name), "password": name})),
            (&own, "Put", json!({"key": "k"})),
            (&damaged, "Range", json!({"key": "k"})),
            (&unparsable, "Watch", json!({"create_request": {"key": "k"}})),
        ];
        for (caller, method, request) in refused {
            errors += &(caller.via(via).call(method, request).expect_err(method) + "\n");
        }
    }

    for malformed in [
        r#"{"name":"ann","password":"Sesame"#,
        r#"{"name":"ann","password":["Sesame"]}"#,
        r#"{"name":"ann","password":"Sesame","password":"Sesame"}"#,
        r#"{"name":"ann","password":"Sesame\x"}"#,
        r#"{"name":"ann","password":Sesame}"#,
        r#"{"name":"ann","password":314159265358}"#,
        r#""{\"name\":\"ann\",\"password\":\"Sesame\"}""#,
        "name=ann&password=Sesame",
    ] {
        root.post("Authenticate", malformed).read_to_string(&mut errors)?;
    }
    root.put("k").map_err(Failure::new)?;

    // The random part of a simple token, and the signature of a JWT.
    let parts = secrets.iter().flat_map(|secret| secret.split('.')).map(str::to_owned);
    Ok((parts.filter(|part| part.len() >= IN_PASSWORDS.len()).collect(), errors))
}

fn contents(dir: &Path) -> Outcome<Vec<u8>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            all.extend(contents(&path)?);
        } else {
            // The rest of a segment is prepared, and still empty.
            fs::File::open(path)?.take(256 << 10).read_to_end(&mut all)?;
        }
    }
    Ok(all)
}

fn check_outputs(scratch: &Scratch, extra: &[&str]) -> Outcome {
    let mut member = start(scratch, &[&["--log-level=trace"], extra].concat())?;
    let (mut secrets, errors) = use_secrets(&member)?;
    let stored = contents(&member.flags.data_dir)?;
    let stored = String::from_utf8_lossy(&stored).replace('\0', "");
    assert!(IN_HASHES.iter().any(|hash| stored.contains(hash)), "the hashes look different");
    assert_free_of(&secrets, "the data directory", &stored);

    secrets.extend(IN_HASHES.map(str::to_owned));
    assert_free_of(&secrets, "errors", &errors);
    for path in ["/metrics", "/debug/raft/status", "/readyz?verbose"] {
        assert_free_of(&secrets, path, &http_get(member.flags.client_port, path)?.body);
    }
    member.start()?; // replays the log
    member.kill();
    assert_free_of(&secrets, "the log", &member.log_text());
    for payload in ["describe", "text", "hex"] {
        for json in [&[][..], &["--json"]] {
            let mut dump = Command::new(server_binary()?);
            dump.args(["wal", "dump", "--payload", payload]).args(json);
            let output = dump.arg(&member.flags.data_dir).output()?;
            let text = String::from_utf8([output.stdout, output.stderr].concat())?;
            assert!(output.status.success() && text.lines().count() > 10, "{text}");
            assert_free_of(&secrets, &format!("{dump:?}"), &text);
        }
    }
    Ok(())
}

#[test]
fn no_password_hash_or_simple_token_is_shown() {
    scenario("secrets", |scratch| check_outputs(scratch, &[]));
}

#[test]
fn no_jwt_or_its_key_is_shown() {
    scenario("secrets with JWT", |scratch| check_outputs(scratch, &[&tokens::jwt_flag(scratch)?]));
}

/// Entries with hashes also travel between members.
#[test]
fn no_member_of_a_cluster_logs_a_secret() {
    scenario("secrets in a cluster", |scratch| {
        let cluster = Cluster::start_with(scratch, 3, &[CHEAP_HASHES, "--log-level=trace"])?;
        cluster.members.iter().try_for_each(await_level)?;
        let follower = (cluster.leader(BOUND)? + 1) % 3;
        let (mut secrets, _) = use_secrets(&cluster.members[follower])?;
        secrets.extend(IN_HASHES.map(str::to_owned));
        for member in &cluster.members {
            assert_free_of(&secrets, &member.flags.name, &member.log_text());
        }
        Ok(())
    });
}

#[test]
fn a_name_with_a_newline_stays_text_in_the_log() {
    scenario("forged lines", |scratch| {
        let member = start(scratch, &["--log-level=debug"])?;
        let root = enable(&member)?;
        let name = "eve\nFORGED\r\u{1b}[2J";
        assert_refused(root.call("Authenticate", json!({"name": name})), BAD_LOGIN);
        assert_refused(root.add_user(name, &[])?.put("k"), DENIED);
        let log = eventually("the refusal in the log", BOUND, || {
            Some(member.log_text()).filter(|log| log.contains("refused user \"eve"))
        })?;
        let metrics = http_get(member.flags.client_port, "/metrics")?.body;
        assert!(!metrics.contains("FORGED"), "names are no labels");
        assert!(!log.contains(['\r', '\u{1b}']), "{log}");
        let mut lines = log.lines().filter(|line| line.contains("FORGED"));
        assert!(lines.clone().all(|line| line.contains("eve")), "{log}");
        assert!(lines.any(|line| line.contains("127.0.0.1:")), "{log}");
        Ok(())
    });
}
