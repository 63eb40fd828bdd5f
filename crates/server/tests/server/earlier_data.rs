//! This version opens data that earlier versions wrote, and finds the same content.

use std::{fs, path::Path};

use base64::{Engine, prelude::BASE64_STANDARD};
use oarlock_server::pb::etcdserverpb::{
    LeaseLeasesRequest, LeaseTimeToLiveRequest, RangeRequest, kv_client::KvClient,
    lease_client::LeaseClient,
};
use oarlock_server::pb::mvccpb::KeyValue;
use oarlock_tests::{Flags, Member, Outcome, http_get, scenario, unpack};
use sha2::{Digest, Sha256};
use tonic::{Code, transport::Endpoint};

/// The revision, the number of keys, and the SHA-256 over all entries, each formatted as a Python tuple.
fn content(url: String) -> Outcome<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let everything =
        RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let answer = runtime.block_on(async {
        let mut client = KvClient::new(Endpoint::from_shared(url)?.connect().await?);
        Outcome::Ok(client.range(everything).await?.into_inner())
    })?;
    let mut hash = Sha256::new();
    for kv in &answer.kvs {
        let [key, value] = [&kv.key, &kv.value].map(|bytes| BASE64_STANDARD.encode(bytes));
        let (created, modified, version) = (kv.create_revision, kv.mod_revision, kv.version);
        hash.update(format!("('{key}', '{value}', {created}, {modified}, {version})"));
    }
    let hash: String = hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
    Ok(format!("{} {} {hash}", answer.header.unwrap_or_default().revision, answer.kvs.len()))
}

/// A lone member with snapshots every 300 entries, transactions, deletes and a `kill -9`, written by preview 1
/// (33947b4).
#[test]
fn data_of_the_first_version_holds_what_it_held() {
    scenario("data of the first version", |scratch| {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
        let expected = fs::read_to_string(golden.join("data-33947b4.expected"))?;
        let flags = Flags::new(scratch.path(), "c1")?;
        unpack(&golden.join("data-33947b4"), &flags.data_dir)?;
        let mut member = Member::new(scratch, flags)?;
        for _ in 0..2 {
            member.start()?;
            assert_eq!(content(member.flags.client_url())?, expected.trim());
            let status: serde_json::Value = serde_json::from_str(
                &http_get(member.flags.client_port, "/debug/raft/status")?.body,
            )?;
            assert_eq!(status["kv"]["digest"], "0e7de51fccc1f476", "what that version said");
            member.kill();
        }
        Ok(())
    });
}

/// The revision at which the data of cebf256 and of the later releases was compacted.
const COMPACTED: i64 = 400;

/// An entry as the JSON API gives it and Python's `json.dumps` writes it: with sorted names, and without defaults.
fn as_json(kv: &KeyValue) -> String {
    let number = |number: i64| if number == 0 { String::new() } else { number.to_string() };
    let fields = [
        ("create_revision", number(kv.create_revision)),
        ("key", BASE64_STANDARD.encode(&kv.key)),
        ("lease", number(kv.lease)),
        ("mod_revision", number(kv.mod_revision)),
        ("value", BASE64_STANDARD.encode(&kv.value)),
        ("version", number(kv.version)),
    ];
    let given = fields.iter().filter(|(_, value)| !value.is_empty());
    let given: Vec<_> = given.map(|(name, value)| format!(r#""{name}": "{value}""#)).collect();
    format!("{{{}}}", given.join(", "))
}

/// The revision, the numbers of keys and leases, and a SHA-256. That covers all entries at every 37th revision since
/// the compaction and at the last one, and then each lease with its time and its keys, formatted as a Python tuple.
async fn history_and_leases(url: String) -> Outcome<String> {
    let channel = Endpoint::from_shared(url)?.connect().await?;
    let (mut kv, mut leases) = (KvClient::new(channel.clone()), LeaseClient::new(channel));
    let everything_at = |revision| RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        revision,
        ..Default::default()
    };
    let refusal = kv.range(everything_at(COMPACTED - 1)).await.expect_err("compacted");
    assert_eq!(refusal.code(), Code::OutOfRange);

    let latest = kv.range(everything_at(0)).await?.into_inner();
    let last = latest.header.unwrap_or_default().revision;
    let mut hash = Sha256::new();
    for revision in (COMPACTED..last).step_by(37).chain([last]) {
        let answer = kv.range(everything_at(revision)).await?.into_inner();
        let entries: Vec<_> = answer.kvs.iter().map(as_json).collect();
        hash.update(format!("[{}]", entries.join(", ")));
    }

    let listed = leases.lease_leases(LeaseLeasesRequest {}).await?.into_inner().leases;
    let mut ids: Vec<_> = listed.iter().map(|lease| lease.id).collect();
    ids.sort_unstable();
    for &id in &ids {
        let request = LeaseTimeToLiveRequest { id, keys: true };
        let lease = leases.lease_time_to_live(request).await?.into_inner();
        let mut keys: Vec<_> =
            lease.keys.iter().map(|key| format!("'{}'", BASE64_STANDARD.encode(key))).collect();
        keys.sort();
        hash.update(format!("('{id}', '{}', [{}])", lease.granted_ttl, keys.join(", ")));
    }
    let hash: String = hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
    Ok(format!("{last} {} {} {hash}", latest.kvs.len(), ids.len()))
}

/// Checks a lone member with a snapshot, history, a compaction, leases and a `kill -9`, written by `release`.
fn keeps_history_and_leases(release: &str) {
    scenario(&format!("data of {release}"), |scratch| {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
        let expected = fs::read_to_string(golden.join(format!("data-{release}.expected")))?;
        let flags = Flags::new(scratch.path(), "c1")?;
        unpack(&golden.join(format!("data-{release}")), &flags.data_dir)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut member = Member::new(scratch, flags)?;
        for _ in 0..2 {
            member.start()?;
            let found = runtime.block_on(history_and_leases(member.flags.client_url()))?;
            assert_eq!(found, expected.trim());
            member.kill();
        }
        Ok(())
    });
}

#[test]
fn data_of_the_second_release_keeps_its_history_and_leases() {
    keeps_history_and_leases("cebf256");
}

#[test]
fn data_of_the_fourth_release_keeps_its_history_and_leases() {
    keeps_history_and_leases("4c74778");
}

#[test]
fn data_of_the_fifth_release_keeps_its_history_and_leases() {
    keeps_history_and_leases("4d61b38");
}

#[test]
fn data_of_the_sixth_release_keeps_its_history_and_leases() {
    keeps_history_and_leases("6b65bdc");
}

#[test]
fn data_of_the_seventh_release_keeps_its_history_and_leases() {
    keeps_history_and_leases("a41a732");
}

#[test]
fn data_of_the_eighth_release_keeps_its_history_and_leases() {
    keeps_history_and_leases("db32de9");
}

#[test]
fn data_of_the_eleventh_release_keeps_its_history_and_leases() {
    keeps_history_and_leases("4602a06");
}

#[test]
fn data_of_the_twelfth_release_keeps_its_history_and_leases() {
    keeps_history_and_leases("114788d");
}

/// cebf256 ran out of memory for the answer to the last entry: a put of 1 MB, and 68,921 reads of it.
#[test]
fn a_transaction_that_ended_the_second_release_keeps_its_effect() {
    scenario("a transaction of the second release", |scratch| {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
        let flags = Flags::new(scratch.path(), "c1")?;
        unpack(&golden.join("huge-answer-cebf256"), &flags.data_dir)?;
        let mut member = Member::new(scratch, flags)?;
        member.start()?;
        let key = member.client()?.get("k")?.expect("the put took effect");
        assert_eq!((key.mod_revision, key.value.len()), (2, 1_000_000));
        Ok(())
    });
}
