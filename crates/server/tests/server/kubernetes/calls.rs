//! The calls as messages, and their answers as text.

use std::fmt::Write;

use oarlock_server::pb::{
    etcdserverpb::{
        CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest,
        RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
        WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
        compare::{CompareResult, CompareTarget, TargetUnion},
        kv_client::KvClient,
        lease_client::LeaseClient,
        request_op::Request as Op,
        response_op::Response as Done,
        watch_client::WatchClient,
        watch_request::RequestUnion,
    },
    mvccpb::{Event, KeyValue, event::EventType},
};
use oarlock_tests::Outcome;
use tokio::sync::mpsc;
use tonic::{
    Request, Status, Streaming,
    codegen::tokio_stream::wrappers::ReceiverStream,
    transport::{Channel, Endpoint},
};

/// The key through which apiservers agree on which of them compacts.
const COMPACT_KEY: &str = "compact_rev_key";

#[derive(Debug)]
pub(super) enum Call {
    /// One object at a revision; 0 is the latest.
    Get(&'static str, i64),
    /// Lists objects: the prefix, the limit and the revision.
    List(&'static str, i64, i64),
    /// As `List`, preceded by the first key of the page.
    Page(&'static str, &'static str, i64, i64),
    Count(&'static str),
    Keys(&'static str),
    Stream(&'static str),
    /// Writes an object that is not there.
    Create(&'static str, &'static str),
    /// The same with the lease that was granted last.
    CreateLeased(&'static str, &'static str),
    /// Writes an object if its revision is still this one; 0 is that of none. Reads it otherwise.
    Update(&'static str, i64, &'static str),
    Delete(&'static str, i64),
    /// Without a condition, in the form that kine serves.
    DeleteAny(&'static str),
    /// Takes the turn to compact if the version of the agreed key is still this one. Reads the key otherwise.
    Claim(i64, &'static str),
    Compact(i64),
    Grant(i64),
    /// Watches a prefix from a revision on, for a cache.
    Watch(&'static str, i64),
    WatchKey(&'static str, i64),
    /// The next response of the stream that is no notice of progress.
    Next,
    /// Asks how far all watches are.
    Progress,
    /// A notice of progress, without a request, up to this revision.
    Notified(i64),
}

/// One client: a connection, its stream of watches, and the lease that it was granted last.
pub(super) struct Caller {
    channel: Channel,
    watches: Option<(mpsc::Sender<WatchRequest>, Streaming<WatchResponse>)>,
    lease: i64,
}

impl Caller {
    pub(super) fn new(url: &str) -> Outcome<Self> {
        let channel = Endpoint::from_shared(url.to_owned())?.connect_lazy();
        Ok(Self { channel, watches: None, lease: 0 })
    }

    /// What an apiserver reads from the answer, or the error.
    pub(super) async fn answer(&mut self, call: &Call) -> String {
        let text = |status: Status| format!("{:?}: {}", status.code(), status.message());
        self.call(call).await.unwrap_or_else(text)
    }

    async fn call(&mut self, call: &Call) -> Result<String, Status> {
        let list = |prefix| range(prefix, &end_of(prefix));
        match *call {
            Call::Get(key, revision) => {
                self.range(RangeRequest { limit: 1, revision, ..range(key, "") }).await
            }
            Call::List(prefix, limit, revision) => {
                self.range(RangeRequest { limit, revision, ..list(prefix) }).await
            }
            Call::Page(from, prefix, limit, revision) => {
                let page = range(from, &end_of(prefix));
                self.range(RangeRequest { limit, revision, ..page }).await
            }
            Call::Count(prefix) => {
                self.range(RangeRequest { count_only: true, ..list(prefix) }).await
            }
            Call::Keys(prefix) => {
                self.range(RangeRequest { keys_only: true, ..list(prefix) }).await
            }
            Call::Stream(prefix) => self.range_stream(list(prefix)).await,

            Call::Create(key, value) => {
                self.txn(at(key, 0), vec![put(key, value, 0)], vec![]).await
            }
            Call::CreateLeased(key, value) => {
                self.txn(at(key, 0), vec![put(key, value, self.lease)], vec![]).await
            }
            Call::Update(key, revision, value) => {
                self.txn(at(key, revision), vec![put(key, value, 0)], vec![get(key)]).await
            }
            Call::Delete(key, revision) => {
                self.txn(at(key, revision), vec![delete(key)], vec![get(key)]).await
            }
            Call::DeleteAny(key) => self.txn(vec![], vec![get(key), delete(key)], vec![]).await,
            Call::Claim(version, revision) => {
                let turn =
                    equal(COMPACT_KEY, CompareTarget::Version, TargetUnion::Version(version));
                self.txn(turn, vec![put(COMPACT_KEY, revision, 0)], vec![get(COMPACT_KEY)]).await
            }

            Call::Compact(revision) => {
                let request = CompactionRequest { revision, physical: false };
                let answer = KvClient::new(self.channel.clone()).compact(request).await?;
                Ok(format!("done at {}", revision_of(&answer.into_inner().header)))
            }
            Call::Grant(ttl) => {
                let request = LeaseGrantRequest { id: 0, ttl };
                let answer = LeaseClient::new(self.channel.clone()).lease_grant(request).await?;
                let answer = answer.into_inner();
                self.lease = answer.id;
                Ok(format!("{} s", answer.ttl))
            }

            Call::Watch(prefix, start) => self.watch(prefix, &end_of(prefix), start).await,
            Call::WatchKey(key, start) => self.watch(key, "", start).await,
            Call::Next => self.response(|response| !is_notice(response)).await,
            Call::Progress => {
                self.ask(RequestUnion::ProgressRequest(WatchProgressRequest {})).await?;
                self.response(|response| response.watch_id == -1 || !is_notice(response)).await
            }
            Call::Notified(revision) => {
                let is_there = |response: &WatchResponse| {
                    !is_notice(response) || revision_of(&response.header) >= revision
                };
                self.response(is_there).await
            }
        }
    }

    async fn range(&self, request: RangeRequest) -> Result<String, Status> {
        Ok(page(&KvClient::new(self.channel.clone()).range(request).await?.into_inner()))
    }

    /// Merges the messages. An etcd before 3.7 does not know the method, and apiservers then use `Range`.
    async fn range_stream(&self, request: RangeRequest) -> Result<String, Status> {
        let answer = KvClient::new(self.channel.clone()).range_stream(request.clone()).await;
        if answer.as_ref().is_err_and(|status| status.code() == tonic::Code::Unimplemented) {
            return self.range(request).await;
        }
        let (mut parts, mut merged) = (answer?.into_inner(), RangeResponse::default());
        while let Some(part) = parts.message().await?.and_then(|part| part.range_response) {
            merged = RangeResponse { kvs: [merged.kvs, part.kvs].concat(), ..part };
        }
        Ok(page(&merged))
    }

    async fn txn(
        &self,
        compare: Vec<Compare>,
        then: Vec<Op>,
        or: Vec<Op>,
    ) -> Result<String, Status> {
        let ops =
            |ops: Vec<Op>| ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
        let request = TxnRequest { compare, success: ops(then), failure: ops(or) };
        Ok(outcome(&KvClient::new(self.channel.clone()).txn(request).await?.into_inner()))
    }

    async fn watch(&mut self, key: &str, end: &str, start: i64) -> Result<String, Status> {
        let create = WatchCreateRequest {
            key: key.to_owned().into(),
            range_end: end.to_owned().into(),
            start_revision: start,
            prev_kv: true,
            progress_notify: true,
            ..Default::default()
        };
        self.ask(RequestUnion::CreateRequest(create)).await?;
        self.response(|response| !is_notice(response)).await
    }

    async fn ask(&mut self, request: RequestUnion) -> Result<(), Status> {
        let request = WatchRequest { request_union: Some(request) };
        if let Some((requests, _)) = &self.watches {
            return requests.send(request).await.map_err(|_| Status::aborted("the stream is over"));
        }
        let (requests, receiver) = mpsc::channel(1);
        requests.try_send(request).expect("it has room for one");
        let mut call = Request::new(ReceiverStream::new(receiver));
        call.metadata_mut().insert("hasleader", "true".parse().expect("ASCII"));
        let responses = WatchClient::new(self.channel.clone()).watch(call).await?.into_inner();
        self.watches = Some((requests, responses));
        Ok(())
    }

    /// The next response for which `is_meant` holds.
    async fn response(
        &mut self,
        is_meant: impl Fn(&WatchResponse) -> bool,
    ) -> Result<String, Status> {
        let (_, responses) = self.watches.as_mut().expect("a watch comes first");
        loop {
            let response = responses.message().await?;
            let response = response.ok_or_else(|| Status::aborted("the stream is over"))?;
            if is_meant(&response) {
                return Ok(news(&response));
            }
        }
    }
}

fn range(key: &str, end: &str) -> RangeRequest {
    RangeRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        ..Default::default()
    }
}

/// The first key behind all that begin with `prefix`, which ends with a slash.
fn end_of(prefix: &str) -> String {
    prefix.strip_suffix('/').expect("a slash").to_owned() + "0"
}

fn get(key: &str) -> Op {
    Op::RequestRange(range(key, ""))
}

fn put(key: &str, value: &str, lease: i64) -> Op {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    Op::RequestPut(PutRequest { key, value, lease, ..Default::default() })
}

fn delete(key: &str) -> Op {
    Op::RequestDeleteRange(DeleteRangeRequest { key: key.to_owned().into(), ..Default::default() })
}

fn at(key: &str, revision: i64) -> Vec<Compare> {
    equal(key, CompareTarget::Mod, TargetUnion::ModRevision(revision))
}

fn equal(key: &str, target: CompareTarget, expected: TargetUnion) -> Vec<Compare> {
    vec![Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key: key.to_owned().into(),
        target_union: Some(expected),
        ..Default::default()
    }]
}

fn revision_of(header: &Option<ResponseHeader>) -> i64 {
    header.as_ref().map_or(0, |header| header.revision)
}

/// Whether the response is a progress notification.
fn is_notice(response: &WatchResponse) -> bool {
    response.events.is_empty() && !response.created && !response.canceled
}

fn object(kv: &KeyValue) -> String {
    let (key, value) = (String::from_utf8_lossy(&kv.key), String::from_utf8_lossy(&kv.value));
    let lease = if kv.lease == 0 { "" } else { "+" };
    format!("{key}={value}@{}#{}{lease}", kv.mod_revision, kv.version)
}

fn objects(kvs: &[KeyValue]) -> String {
    format!("[{}]", kvs.iter().map(object).collect::<Vec<_>>().join(", "))
}

fn page(answer: &RangeResponse) -> String {
    let more = if answer.more { ", and more" } else { "" };
    let at = revision_of(&answer.header);
    format!("{} of {}{more}, at {at}", objects(&answer.kvs), answer.count)
}

fn outcome(answer: &TxnResponse) -> String {
    let outcome = if answer.succeeded { "done" } else { "refused" };
    let mut text = format!("{outcome} at {}", revision_of(&answer.header));
    for response in &answer.responses {
        text += &match &response.response {
            Some(Done::ResponsePut(_)) => ", put".to_owned(),
            Some(Done::ResponseRange(found)) => format!(", found {}", objects(&found.kvs)),
            Some(Done::ResponseDeleteRange(deleted)) => format!(", deleted {}", deleted.deleted),
            other => format!(", {other:?}"),
        };
    }
    text
}

fn news(response: &WatchResponse) -> String {
    let (id, revision) = (response.watch_id, revision_of(&response.header));
    match response {
        WatchResponse { created: true, canceled: false, .. } => format!("watch {id} is created"),
        WatchResponse { canceled: true, compact_revision: 0, cancel_reason, .. } => {
            format!("watch {id} is over: {cancel_reason}")
        }
        WatchResponse { canceled: true, compact_revision: first, .. } => {
            format!("watch {id} is over, history begins at {first}")
        }
        WatchResponse { events, .. } if !events.is_empty() => {
            format!("watch {id}: {}", events.iter().map(change).collect::<Vec<_>>().join(", "))
        }
        _ if id == -1 => format!("all watches are at {revision}"),
        _ => format!("watch {id} is at {revision}"),
    }
}

/// An apiserver ends a watch if a change or a deletion comes without the object before it.
fn change(event: &Event) -> String {
    let kv = event.kv.clone().unwrap_or_default();
    let kind = match event.r#type() {
        EventType::Delete => "deleted",
        EventType::Put if kv.create_revision == kv.mod_revision => "created",
        EventType::Put => "changed",
    };
    let mut text = format!("{kind} {}", object(&kv));
    if let Some(before) = &event.prev_kv {
        write!(text, " from {}", object(before)).expect("into a string");
    }
    text
}
