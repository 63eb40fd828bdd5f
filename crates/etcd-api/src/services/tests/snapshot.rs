//! Backups, as `etcdctl snapshot save` asks for them.

use oarlock_etcd_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use oarlock_kv::{
    backup::{self, Checksum, UsersPolicy},
    pb::{Compaction, command},
};
use sha2::{Digest, Sha256};
use tonic::Streaming;

use super::*;
use crate::wait::wait_until;

/// Values are larger here than elsewhere.
const ROOMY: RequestLimits =
    RequestLimits { max_request_bytes: 1 << 20, quota_bytes: None, ..LIMITS };

/// Requests a backup over a new connection, because the streams of one connection share a flow-control window.
async fn snapshot(served: &Served) -> Result<Streaming<SnapshotResponse>, Status> {
    let mut client = MaintenanceClient::new(Served::connect(served.address).await);
    Ok(client.snapshot(SnapshotRequest {}).await?.into_inner())
}

async fn put(served: &Served, key: String, value: Vec<u8>) {
    let put = PutRequest { key: key.into(), value: value.into(), ..Default::default() };
    served.kv().put(put).await.expect("a put");
}

/// Receives the whole backup. Checks that the parts are as long as etcd's, and checks their `remaining_bytes`.
async fn receive(mut parts: Streaming<SnapshotResponse>) -> Result<Vec<u8>, Status> {
    let mut parts_of = Vec::new();
    while let Some(part) = parts.message().await? {
        parts_of.push(part);
    }
    let (sum, data) = parts_of.split_last().expect("a checksum");
    let mut remaining: usize = data.iter().map(|part| part.blob.len()).sum();
    let mut file = Vec::new();
    for part in data {
        remaining -= part.blob.len();
        assert_eq!(part.remaining_bytes, remaining as u64);
        assert!(part.blob.len() == 32 << 10 || remaining == 0, "{}", part.blob.len());
        file.extend(&part.blob);
    }
    assert_eq!((sum.remaining_bytes, &sum.blob[..]), (0, &Sha256::digest(&file)[..]));
    file.extend(&sum.blob);
    assert_eq!(file.len() % 512, 32, "etcdctl refuses other lengths");
    Ok(file)
}

#[tokio::test]
async fn a_backup_that_its_leader_does_not_confirm_fails_for_good() {
    let served = Served::start(ROOMY).await;
    served.fake.fail(crate::error::Error::TimedOut);
    let refused = receive(snapshot(&served).await.expect("begun")).await.expect_err("D8");
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition, "etcd's client would try again");
}

#[tokio::test]
async fn a_backup_goes_on_when_the_leader_that_it_has_asked_is_lost() {
    let served = Served::start(ROOMY).await;
    let _never_confirmed = served.fake.0.reading.lock().await;
    let parts = snapshot(&served).await.expect("begun");
    while served.fake.0.reads.load(std::sync::atomic::Ordering::Relaxed) == 0 {
        tokio::task::yield_now().await;
    }

    served.fake.forget_leader();
    let received = tokio::time::timeout(4 * ROOMY.request_timeout, receive(parts)).await;
    received.expect("it still waits for the lost leader").expect("a backup");
}

#[tokio::test]
async fn a_backup_holds_what_was_there_while_writes_go_on() {
    let served = Served::start(ROOMY).await;
    for number in 0..40 {
        put(&served, format!("key {number:02}"), vec![number; 20_000]).await;
    }
    let revision = served.fake.kv().with(Store::revision);
    let parts = snapshot(&served).await.expect("served");
    put(&served, "later".to_owned(), Vec::new()).await;
    let file = receive(parts).await.expect("all of it");
    let store = backup::read(&&file[..], Checksum::Required, UsersPolicy::RefuseEnabled)
        .expect("a backup")
        .store;
    assert!((revision..=revision + 1).contains(&store.revision()), "{}", store.revision());
    let all = RangeRequest { key: "key".into(), range_end: "l".into(), ..Default::default() };
    let expected = served.fake.kv().range(&all).expect("the latest").kvs;
    assert_eq!(store.range(&all).expect("the latest").kvs, expected);
}

/// Clients that do not read occupy slots for backups, but pin no history.
#[tokio::test]
async fn so_many_backups_are_sent_at_once_and_no_more() {
    let served = Served::start(ROOMY).await;
    for number in 0..40 {
        put(&served, "key".to_owned(), vec![number; 50_000]).await;
        put(&served, format!("key {number}"), vec![number; 50_000]).await;
    }
    let mut silent = Vec::new();
    for _ in 0..4 {
        let mut parts = snapshot(&served).await.expect("there is a place");
        parts.message().await.expect("a part").expect("not the end");
        silent.push(parts);
    }
    let refused = snapshot(&served).await.expect_err("one too many");
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert!(refused.message().contains("4 backups are being sent already"), "{refused}");

    let store = served.fake.kv();
    let compaction = Compaction { revision: store.with(Store::revision) };
    store.apply(&command::Op::Compaction(compaction), Answer::Unwanted).expect("a new one");
    while !store.purge(1000) {}
    let kept = store.with(Store::size).history_bytes;
    assert!(kept < 60_000, "{kept}: more than what the compacted revision replaced");
    let files = std::fs::read_dir(served.data_dir.path()).expect("a directory").count();
    assert_eq!(files, 0, "a crash would leave them behind");

    drop(silent.pop());
    let mut parts = None;
    wait_until("a place is free", async || {
        parts = snapshot(&served).await.ok();
        parts.is_some()
    })
    .await;
    receive(parts.expect("the wait has ended")).await.expect("all of it");
}

#[tokio::test]
async fn a_backup_that_cannot_be_kept_says_why() {
    let served = Served::start(ROOMY).await;
    std::fs::remove_dir(served.data_dir.path()).expect("empty");
    receive(snapshot(&served).await.expect("begun")).await.expect("S11: it is kept elsewhere");

    std::fs::write(served.data_dir.path(), "").expect("a file in its place");
    let refused = receive(snapshot(&served).await.expect("begun")).await;
    std::fs::remove_file(served.data_dir.path()).expect("written");
    let error = refused.expect_err("there is no directory");
    assert_eq!(error.code(), Code::Internal);
    assert!(error.message().starts_with("oarlock: cannot keep a backup in the data"), "{error}");
}

#[tokio::test]
async fn a_backup_ends_with_its_server() {
    let served = Served::start(ROOMY).await;
    for number in 0..40 {
        put(&served, "key".to_owned(), vec![number; 100_000]).await;
        put(&served, format!("key {number}"), vec![number; 100_000]).await;
    }
    let mut parts = snapshot(&served).await.expect("served");
    parts.message().await.expect("a part").expect("not the end");
    served.stop.send_replace(true);
    let error = receive(parts).await.expect_err("the server has stopped");
    assert_eq!(error.message(), "etcdserver: server stopped");
}
