//! This version opens data that earlier versions wrote, and finds the same content.

use std::{fs, io, path::Path};

use base64::{Engine, prelude::BASE64_STANDARD};
use flate2::read::GzDecoder;
use oarlock_server::pb::etcdserverpb::{RangeRequest, kv_client::KvClient};
use oarlock_tests::{Flags, Member, Outcome, http_get, scenario};
use sha2::{Digest, Sha256};
use tonic::transport::Endpoint;

/// Unpacks every `NAME.gz` below `from` to `NAME` below `to`.
fn unpack(from: &Path, to: &Path) -> Outcome {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let path = entry?.path();
        let to = to.join(path.file_stem().expect("a name"));
        if path.is_dir() {
            unpack(&path, &to)?;
        } else {
            io::copy(&mut GzDecoder::new(fs::File::open(&path)?), &mut fs::File::create(to)?)?;
        }
    }
    Ok(())
}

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

/// A lone member with snapshots every 300 entries, transactions, deletes and a `kill -9`, written by the first released
/// version (33947b4).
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
