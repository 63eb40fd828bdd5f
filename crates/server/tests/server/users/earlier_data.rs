//! The data directory of a lone member of 6f79430, which was ended by `kill -9`. Users, roles, history and lease
//! checkpoints lie both in its snapshot and in the log after it.

use std::{collections::BTreeMap, path::Path, time::Instant};

use oarlock_tests::{Flags, Member, Outcome, scenario, unpack};
use serde_json::{Value, json};

use super::{BAD_TOKEN, CHEAP_HASHES, Client, DENIED, NO_USER, assert_refused};

/// The revision at which the data was compacted.
const COMPACTED: usize = 100;

/// A token that `root` had before the kill.
const OLD_TOKEN: &str = "7HevOGFc5lRAQL82rdMdwLXs";

/// The id and the key of each lease, and the seconds that were left of its day at the kill.
const LEASES: [(u64, &str, u64); 3] =
    [(1, "/app/lease-1", 86_207), (2, "/private/lease-2", 86_399), (3, "/app/lease-3", 86_308)];

/// A key, and its value or `None` for a deletion.
type Change = (String, Option<String>);

fn put(key: &str, value: &str) -> Change {
    (key.to_owned(), Some(value.to_owned()))
}

/// The changes from revision 2 on.
fn stored_changes() -> Vec<Change> {
    let numbered = |word, n: u32| put(&format!("/app/{:02}", n % 40), &format!("{word} {n}"));
    let mut changes: Vec<_> = (0..200).map(|n| numbered("early", n)).collect();
    changes.extend([("/app/07".to_owned(), None), put("/private/a", "one")]);
    changes.extend([put("/app/lease-1", "x"), put("/private/lease-2", "x"), put("/é/\0", "ü")]);
    changes.extend((0..12).map(|n| numbered("late", n)));
    changes.extend([("/app/30".to_owned(), None), put("/app/lease-3", "x")]);
    changes
}

fn login(client: &Client, name: &str) -> Outcome<Client> {
    let password = if name == "reader" { "changed".to_owned() } else { format!("pw-{name}") };
    let answer = client.must("Authenticate", json!({"name": name, "password": password}))?;
    Ok(client.with_token(answer["token"].as_str()))
}

#[test]
fn data_of_the_third_release_keeps_its_users_history_and_lease_times() {
    scenario("data of the third release", |scratch| {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
        let mut flags = Flags::new(scratch.path(), "c1")?;
        let extra = [CHEAP_HASHES, "--enable-lease-checkpoint", "--auto-compaction-retention=0"];
        flags.extra = extra.map(str::to_owned).into();
        unpack(&golden.join("data-6f79430"), &flags.data_dir)?;
        let mut member = Member::new(scratch, flags)?;

        let (mut changes, began) = (stored_changes(), Instant::now());
        for _ in 0..2 {
            member.start()?;
            let anybody = Client::of(&member)?;
            let root = login(&anybody, "root")?;
            check_leases(&root, began)?;
            check_users(&root)?;
            check_history(&root, &changes)?;
            check_rights(&anybody)?;

            for (user, key) in [("app", "/app/new"), ("late", "/drop")] {
                assert_eq!(login(&anybody, user)?.put(key), Ok(()));
                changes.push(put(key, "v"));
            }
            member.kill();
        }
        Ok(())
    });
}

fn check_leases(root: &Client, began: Instant) -> Outcome {
    let listed = root.must("LeaseLeases", json!({}))?;
    assert_eq!(listed["leases"].as_array().map(Vec::len), Some(LEASES.len()), "{listed}");
    for (id, key, left) in LEASES {
        let lease = root.must("LeaseTimeToLive", json!({"ID": id, "keys": true}))?;
        assert_eq!((&lease["grantedTTL"], &lease["keys"]), (&json!(86_400), &json!([key])));
        // The last checkpoint is a little older than the kill.
        let expected = left - began.elapsed().as_secs() - 3..=left + 30;
        assert!(lease["TTL"].as_u64().is_some_and(|ttl| expected.contains(&ttl)), "{lease}");
    }
    Ok(())
}

fn check_users(root: &Client) -> Outcome {
    let status = root.must("AuthStatus", json!({}))?;
    assert_eq!((&status["enabled"], &status["authRevision"]), (&json!(true), &json!(33)));
    assert_eq!(status["header"]["cluster_id"], 3_211_417_354_002_202_488_u64);
    assert_eq!(status["header"]["member_id"], 1_994_520_270_713_965_264_u64);

    let users = BTreeMap::from([
        ("app", json!(["app"])),
        ("cert", json!(["app"])),
        ("late", json!(["drop", "reader"])),
        ("reader", json!(["reader"])),
        ("root", json!(["root"])),
        ("zoë", Value::Null),
    ]);
    assert_eq!(root.must("UserList", json!({}))?["users"], Value::from_iter(users.keys().copied()));
    for (name, roles) in users {
        assert_eq!(root.must("UserGet", json!({"name": name}))?["roles"], roles, "{name}");
    }

    assert_eq!(
        root.must("RoleList", json!({}))?["roles"],
        json!(["app", "drop", "reader", "root"])
    );
    let permissions =
        |role| Outcome::Ok(root.must("RoleGet", json!({"role": role}))?["perm"].take());
    let app = json!([{"permType": "READWRITE", "key": "/app/", "range_end": "/app0"}]);
    let reader = json!([{"key": "/app/", "range_end": "/app0"}, {"key": "/z", "range_end": "\0"}]);
    assert_eq!(permissions("app")?, app);
    assert_eq!(permissions("reader")?, reader);
    assert_eq!(permissions("drop")?, json!([{"permType": "WRITE", "key": "/drop"}]));
    Ok(())
}

/// Compares every revision since the compaction, and the events between them, with a replay of `changes`.
fn check_history(root: &Client, changes: &[Change]) -> Outcome {
    let all_at = |revision| json!({"key": "\0", "range_end": "\0", "revision": revision});
    let (mut model, mut events) = (BTreeMap::new(), Vec::new());
    for ((key, value), revision) in changes.iter().zip(2..) {
        let before: Value = model.remove(key).unwrap_or_default();
        let mut event = json!({"kv": {"key": key, "mod_revision": revision}});
        if let Some(value) = value {
            let kv = &mut event["kv"];
            kv["value"] = json!(value);
            kv["create_revision"] =
                before.get("create_revision").cloned().unwrap_or(json!(revision));
            kv["version"] = json!(before["version"].as_u64().unwrap_or(0) + 1);
            if let Some((id, ..)) = LEASES.iter().find(|lease| lease.1 == key) {
                kv["lease"] = json!(id);
            }
            model.insert(key, kv.clone());
        } else {
            event["type"] = json!("DELETE");
        }
        if revision >= COMPACTED {
            let answer = root.must("Range", all_at(revision))?;
            assert_eq!(answer["kvs"], Value::from_iter(model.values().cloned()), "at {revision}");
            assert_eq!(answer["header"]["revision"], changes.len() + 1);
        }
        events.extend((revision > COMPACTED).then_some(event));
    }
    let refusal = root.call("Range", all_at(COMPACTED - 1)).expect_err("compacted");
    assert!(refusal.contains("compacted"), "{refusal}");

    let create = json!({"key": "\0", "range_end": "\0", "start_revision": COMPACTED + 1});
    let (mut watch, mut seen) =
        (root.open("Watch", &json!({"create_request": create})), Vec::new());
    while seen.len() < events.len() {
        let answer = watch.next().expect("more events");
        seen.extend(answer["events"].as_array().into_iter().flatten().cloned());
    }
    assert_eq!(seen, events);
    Ok(())
}

fn check_rights(anybody: &Client) -> Outcome {
    assert_refused(anybody.call("Range", json!({"key": "/app/00", "serializable": true})), NO_USER);
    assert_refused(anybody.with_token(Some(OLD_TOKEN)).has("/app/00"), BAD_TOKEN);
    // The first has a new password, the second was deleted, and the third never had a password.
    for name in ["reader", "gone", "cert"] {
        let request = json!({"name": name, "password": format!("pw-{name}")});
        let refusal = anybody.call("Authenticate", request).expect_err(name);
        assert!(refusal.contains("authentication failed"), "{name}: {refusal}");
    }
    let app = login(anybody, "app")?;
    assert_refused(app.has("/private/a"), DENIED);
    assert_refused(app.call("LeaseRevoke", json!({"ID": 2})), DENIED);
    assert_refused(app.call("UserList", json!({})), DENIED);
    let reader = login(anybody, "reader")?;
    assert_eq!(reader.has("/app/00"), Ok(true));
    assert_refused(reader.put("/app/00"), DENIED);
    let late = login(anybody, "late")?;
    assert_eq!(late.has("/é/\0"), Ok(true));
    assert_refused(late.has("/drop"), DENIED);
    assert_refused(login(anybody, "zoë")?.has("/app/00"), DENIED);
    Ok(())
}
