//! Which requests each encoding stores, and that `check_request` tells so beforehand.

use std::collections::HashMap;
use std::net::IpAddr;
use std::{fmt, io};

use futures_util::Stream;
use oarlock_openraft::v0_10::LogStore;
use oarlock_openraft::{Json, Options};
use oarlock_wal::testing::SimDisk;
use openraft::storage::{EntryResponder, RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf,
};
use openraft::{EntryPayload, RaftLogReader, RaftSnapshotBuilder, RaftTypeConfig, Vote};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

use crate::{DIR, TestResult, simulated};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Request {
    Bytes(Vec<u8>),
    Map(HashMap<Vec<u8>, u128>),
    Document(Option<Value>),
    Float(f64),
    Untagged(Untagged),
    Chain(Option<Box<Self>>),
    Labelled(Labels, Box<Self>),
}

/// Two labels as one text, in an order that varies from call to call, as in the bytes of a protobuf map.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(from = "String")]
struct Labels;

static ORDER: Mutex<fastrand::Rng> = Mutex::new(fastrand::Rng::with_seed(0));

impl From<String> for Labels {
    fn from(_: String) -> Self {
        Self
    }
}

impl Serialize for Labels {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(if ORDER.lock().bool() { "zone owner" } else { "owner zone" })
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Text(String),
    Bytes(Vec<u8>),
    Host { address: IpAddr },
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a request")
    }
}

openraft::declare_raft_types!(Types: D = Request, R = ());

/// A state machine that is only asked whether it is empty.
pub(crate) struct Empty;

impl<C: RaftTypeConfig> RaftSnapshotBuilder<C> for Empty {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<C, ()>> {
        unreachable!()
    }
}

impl<C: RaftTypeConfig> RaftStateMachine<C> for Empty {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<C>>, StoredMembershipOf<C>)> {
        Ok(Default::default())
    }

    async fn apply<S>(&mut self, _: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<C>>> + Unpin + Send,
    {
        unreachable!()
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        Self
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<C>, (): ()) -> io::Result<()> {
        unreachable!()
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<C, ()>>> {
        Ok(None)
    }
}

fn document(depth: usize) -> Request {
    Request::Document(Some(
        (0..depth).fold(Value::Null, |inner, _| Value::from_iter([("a", inner)])),
    ))
}

fn chain(links: usize) -> Request {
    (1..links).fold(Request::Chain(None), |inner, _| Request::Chain(Some(inner.into())))
}

/// The bytes that `request` takes in a new log; `None` if it is refused.
async fn store(
    options: Options<impl oarlock_openraft::Encoding>,
    request: &Request,
) -> TestResult<Option<u64>> {
    let (mut log, _) = LogStore::<Types>::create(&options, DIR, Empty).await?;
    let is_accepted = log.check_request(request).is_ok();
    log.save_vote(&Vote::new(1, 2)).await?;
    assert_eq!(log.check_request(request).is_ok(), is_accepted);
    let log_id = openraft::testing::log_id::<Types>(1, 2, 0);
    let entry = EntryOf::<Types> { log_id, payload: EntryPayload::Normal(request.clone()) };
    let is_stored = log.blocking_append([entry.clone()]).await.is_ok();
    let read = log.try_get_log_entries(..).await?.pop();
    assert_eq!((read.is_some(), read == Some(entry)), (is_stored, is_accepted), "R8");
    Ok(is_accepted.then(|| log.stats().bytes))
}

#[tokio::test]
async fn a_request_comes_back_unchanged_or_its_check_fails() -> TestResult {
    let cases = [
        (Request::Map((0..20).map(|key| (vec![key], u128::MAX)).collect()), true, false),
        (Request::Float(f64::INFINITY), true, false),
        (Request::Untagged(Untagged::Bytes(b"text".into())), true, true),
        (Request::Untagged(Untagged::Host { address: [127, 0, 0, 1].into() }), true, true),
        (Request::Bytes(vec![0; 30_000]), false, false),
        (document(0), false, false),
        (document(124), true, true),
        (document(125), true, false),
        (chain(125), true, true), // the longest that a leader in JSON accepts
        (chain(190), true, false),
        (chain(191), false, false),
        (document(189), true, false),
        (document(190), false, false),
    ];

    for (number, (request, fits_binary, fits_json)) in cases.into_iter().enumerate() {
        let binary = store(simulated(&SimDisk::new()), &request).await?;
        let json = store(simulated(&SimDisk::new()).encoding::<Json>(), &request).await?;
        assert_eq!((binary.is_some(), json.is_some()), (fits_binary, fits_json), "case {number}");
    }
    Ok(())
}

#[tokio::test]
async fn a_vector_of_bytes_takes_little_more_than_its_length() -> TestResult {
    let stored = store(simulated(&SimDisk::new()), &Request::Bytes(vec![0xff; 16_000])).await?;
    assert!(stored.is_some_and(|bytes| bytes < 16_500), "{stored:?}");
    Ok(())
}

/// Appends requests whose serialization varies, if the check accepts them. Returns the sizes of those.
async fn store_varying(
    options: Options<impl oarlock_openraft::Encoding>,
) -> TestResult<Vec<usize>> {
    let (mut log, _) = LogStore::<Types>::create(&options, DIR, Empty).await?;
    log.save_vote(&Vote::new(1, 2)).await?;
    let mut accepted = Vec::new();
    for seed in 0..200 {
        // The compact form would change the first, and only that form of the second fits a segment.
        let (len, inner) = match seed % 2 {
            0 => (4, Request::Untagged(Untagged::Bytes(b"text".into()))),
            _ => (16_000, Request::Bytes(vec![0xff; 16_000])),
        };
        ORDER.lock().seed(seed);
        let request = Request::Labelled(Labels, inner.into());
        if let Err(error) = log.check_request(&request) {
            assert!(len > 4 || error.to_string().contains("not deterministic"), "{error}");
            continue;
        }
        let log_id = openraft::testing::log_id::<Types>(1, 2, accepted.len() as u64);
        let entry = EntryOf::<Types> { log_id, payload: EntryPayload::Normal(request) };
        let stored = log.blocking_append([entry.clone()]).await;
        assert!(stored.is_ok(), "R8: seed {seed}: {stored:?}");
        assert!(log.try_get_log_entries(log_id.index..).await? == [entry], "R8: seed {seed}");
        accepted.push(len);
    }
    let imported = LogStore::import(&options, "/new", &mut log, &mut Empty).await;
    assert!(imported.expect_err("R8").to_string().contains("not deterministic"));
    Ok(accepted)
}

#[tokio::test]
async fn an_accepted_request_is_stored_although_its_serialization_varies() -> TestResult {
    let binary = store_varying(simulated(&SimDisk::new())).await?;
    let json = store_varying(simulated(&SimDisk::new()).encoding::<Json>()).await?;
    assert!(
        binary.contains(&4) && binary.contains(&16_000) && json.contains(&4),
        "{binary:?}, {json:?}"
    );
    Ok(())
}
