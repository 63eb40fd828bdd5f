//! A blocking client for etcd's v3 API: one connection, one thread, every call with a deadline.

use crate::{Outcome, pb};
use bytes::{Buf, BufMut};
use http_path::PathAndQuery;
use parking_lot::Mutex;
use prost::Message;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri as http_path;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

mod users;
pub use users::{Credentials, KeyRange, UserChange, is_denial};

mod watches;

/// A client of one server. It never retries a call that may have had an effect, so a test knows exactly which writes
/// were acknowledged.
#[derive(Debug)]
pub struct Client {
    runtime: Runtime,
    channel: Channel,
    deadline: Duration,
    credentials: Option<Credentials>,
    /// The token of the last login.
    token: Mutex<Option<String>>,
}

/// A key as the server holds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyValue {
    /// The key.
    pub key: String,
    /// Its value.
    pub value: String,
    /// The revision that wrote it last.
    pub mod_revision: i64,
    /// How often it was written since it was created.
    pub version: i64,
}

/// The answer to a range request.
#[derive(Clone, Debug)]
pub struct Page {
    /// The store's revision when it was read.
    pub revision: i64,
    /// The keys, in order.
    pub kvs: Vec<KeyValue>,
    /// Whether the limit cut it short.
    pub more: bool,
}

/// A member as the cluster lists it.
#[derive(Clone, Debug)]
pub struct ListedMember {
    /// Its id.
    pub id: u64,
    /// Its name; empty until it has started once.
    pub name: String,
    /// Its peer URLs.
    pub peer_urls: Vec<String>,
    /// Its client URLs; none until it has started once.
    pub client_urls: Vec<String>,
    /// Whether it has no vote.
    pub is_learner: bool,
}

/// A member's answer to `Maintenance.Status`.
#[derive(Clone, Debug)]
pub struct MemberStatus {
    /// Its id.
    pub id: u64,
    /// Its cluster.
    pub cluster_id: u64,
    /// The leader it knows, or 0.
    pub leader: u64,
    /// Its term.
    pub term: u64,
    /// Its committed index.
    pub index: u64,
    /// Its applied index.
    pub applied: u64,
    /// The revision of its store.
    pub revision: i64,
    /// Whether it has no vote.
    pub is_learner: bool,
}

/// The kind of alarm that a damaged state raises.
const CORRUPT: i32 = 2;
/// Actions of an `AlarmRequest`: etcd's `GET` and `DEACTIVATE`.
const LIST_ALARMS: i32 = 0;
const RAISE_ALARM: i32 = 1;
const CLEAR_ALARM: i32 = 2;

/// Keys in one page of a long read.
const PAGE_KEYS: i64 = 1000;

/// The largest gRPC message that a client accepts.
pub(crate) const MAX_ANSWER_BYTES: usize = 64 << 20;

/// A gRPC codec that passes messages through as bytes.
#[derive(Clone, Copy, Debug)]
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put_slice(&item);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
        let mut item = vec![0; from.remaining()];
        from.copy_to_slice(&mut item);
        Ok(Some(item))
    }
}

impl Client {
    /// A client of the server at `url`. It connects with the first call.
    ///
    /// # Errors
    /// If `url` is not a valid URL.
    pub fn new(url: &str, deadline: Duration) -> Outcome<Self> {
        Self::connect(Endpoint::from_shared(url.to_owned())?, deadline)
    }

    /// For a server with TLS, whose certificate comes from this CA. `own` is the client's certificate, and its key. All
    /// are PEM.
    ///
    /// # Errors
    /// If `url` or a certificate is invalid.
    pub fn with_tls(
        url: &str,
        deadline: Duration,
        ca: &str,
        own: Option<(&str, &str)>,
    ) -> Outcome<Self> {
        let mut tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca));
        if let Some((cert, key)) = own {
            tls = tls.identity(Identity::from_pem(cert, key));
        }
        Self::connect(Endpoint::from_shared(url.to_owned())?.tls_config(tls)?, deadline)
    }

    fn connect(endpoint: Endpoint, deadline: Duration) -> Outcome<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let endpoint = endpoint.connect_timeout(Duration::from_secs(2));
        let channel = {
            let _inside = runtime.enter();
            endpoint.connect_lazy()
        };
        Ok(Self { runtime, channel, deadline, credentials: None, token: Mutex::default() })
    }

    /// Calls `path`, such as `/etcdserverpb.KV/Txn`, with a request as its bytes, whatever they are.
    ///
    /// # Errors
    /// The server's error.
    pub fn send(&self, path: &'static str, request: Vec<u8>) -> Result<Vec<u8>, Status> {
        self.with_token(|token| self.call_by(path, request.clone(), RawCodec, token))
    }

    pub(crate) fn call<Q, A>(&self, path: &'static str, request: Q) -> Result<A, Status>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        self.with_token(|token| self.call_by(path, request.clone(), ProstCodec::default(), token))
    }

    fn call_by<Q, A>(
        &self,
        path: &'static str,
        request: Q,
        codec: impl Codec<Encode = Q, Decode = A> + 'static,
        token: Option<&str>,
    ) -> Result<A, Status>
    where
        Q: Send + Sync + 'static,
        A: Send + Sync + 'static,
    {
        let mut grpc = Grpc::new(self.channel.clone()).max_decoding_message_size(MAX_ANSWER_BYTES);
        let mut request = Request::new(request);
        if let Some(token) = token {
            let token = token.parse().map_err(|_| Status::internal("the token is no header"))?;
            request.metadata_mut().insert("token", token);
        }

        let call = async {
            grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            let path = PathAndQuery::from_static(path);
            grpc.unary(request, path, codec).await
        };

        let bounded =
            self.runtime.block_on(async { tokio::time::timeout(self.deadline, call).await });
        match bounded {
            Ok(answer) => answer.map(tonic::Response::into_inner),
            Err(_) => Err(Status::new(
                Code::DeadlineExceeded,
                format!("no answer within {:?}", self.deadline),
            )),
        }
    }

    /// Writes a key and returns the revision that wrote it.
    ///
    /// # Errors
    /// The server's error. The write may still have happened unless the code says otherwise.
    pub fn put(&self, key: &str, value: &str) -> Result<i64, Status> {
        let request = pb::PutRequest { key: key.into(), value: value.into() };
        let answer: pb::PutResponse = self.call("/etcdserverpb.KV/Put", request)?;
        Ok(answer.header.unwrap_or_default().revision)
    }

    /// Reads a key, linearizably.
    ///
    /// # Errors
    /// The server's error.
    pub fn get(&self, key: &str) -> Result<Option<KeyValue>, Status> {
        Ok(self.range(key, "", 0, false)?.kvs.pop())
    }

    /// Reads a key from what this member has applied.
    ///
    /// # Errors
    /// The server's error.
    pub fn get_serializable(&self, key: &str) -> Result<Option<KeyValue>, Status> {
        Ok(self.range(key, "", 0, true)?.kvs.pop())
    }

    /// Reads the keys in `[key, end)`, or `key` alone if `end` is empty. A `limit` of 0 means no limit.
    ///
    /// # Errors
    /// The server's error.
    pub fn range(
        &self,
        key: &str,
        end: &str,
        limit: i64,
        serializable: bool,
    ) -> Result<Page, Status> {
        let request = pb::RangeRequest {
            key: key.into(),
            range_end: end.into(),
            limit,
            serializable,
            ..Default::default()
        };
        let answer: pb::RangeResponse = self.call("/etcdserverpb.KV/Range", request)?;
        Ok(Page {
            revision: answer.header.unwrap_or_default().revision,
            kvs: answer.kvs.into_iter().map(KeyValue::from).collect(),
            more: answer.more,
        })
    }

    /// How many keys begin with `prefix`, linearizably.
    ///
    /// # Errors
    /// The server's error.
    pub fn count(&self, prefix: &str) -> Result<i64, Status> {
        let request = pb::RangeRequest {
            key: prefix.into(),
            range_end: prefix_end(prefix).into(),
            count_only: true,
            ..Default::default()
        };
        Ok(self.call::<_, pb::RangeResponse>("/etcdserverpb.KV/Range", request)?.count)
    }

    /// Every key that begins with `prefix`, linearizably, a thousand at a time.
    ///
    /// # Errors
    /// The server's error.
    pub fn prefix(&self, prefix: &str) -> Result<Page, Status> {
        let end = prefix_end(prefix);
        let first = if prefix.is_empty() { "\0" } else { prefix };
        let mut all = self.range(first, &end, PAGE_KEYS, false)?;
        while all.more {
            let from = all.kvs.last().map_or_else(String::new, |kv| format!("{}\0", kv.key));
            let page = self.range(&from, &end, PAGE_KEYS, false)?;
            all.kvs.extend(page.kvs);
            all.revision = all.revision.max(page.revision);
            all.more = page.more;
        }
        Ok(all)
    }

    /// The state at one revision: how many keys there are, and those that were written last after the revision `since`.
    ///
    /// # Errors
    /// The server's error. If a compaction has removed the revision meanwhile, call again.
    pub fn written_since(&self, since: i64) -> Result<(i64, Page), Status> {
        let mut all = pb::RangeRequest {
            key: vec![0],
            range_end: vec![0],
            count_only: true,
            ..Default::default()
        };
        let range = |request: &pb::RangeRequest| {
            self.call::<_, pb::RangeResponse>("/etcdserverpb.KV/Range", request.clone())
        };
        let first = range(&all)?;
        let revision = first.header.unwrap_or_default().revision;
        all = pb::RangeRequest {
            revision,
            limit: PAGE_KEYS,
            count_only: false,
            min_mod_revision: since + 1,
            ..all
        };
        let mut page = Page { revision, kvs: Vec::new(), more: true };
        while page.more {
            let next = range(&all)?;
            page.more = next.more;
            page.kvs.extend(next.kvs.into_iter().map(KeyValue::from));
            all.key = page.kvs.last().map_or_else(Vec::new, |kv| format!("{}\0", kv.key).into());
        }
        Ok((first.count, page))
    }

    /// Forgets the history before `revision`.
    ///
    /// # Errors
    /// The server's error.
    pub fn compact(&self, revision: i64) -> Result<(), Status> {
        let request = pb::CompactionRequest { revision };
        self.call::<_, pb::CompactionResponse>("/etcdserverpb.KV/Compact", request)?;
        Ok(())
    }

    /// Deletes a key and says whether it was there.
    ///
    /// # Errors
    /// The server's error.
    pub fn delete(&self, key: &str) -> Result<bool, Status> {
        let request = pb::DeleteRangeRequest { key: key.into(), range_end: Vec::new() };
        Ok(self
            .call::<_, pb::DeleteRangeResponse>("/etcdserverpb.KV/DeleteRange", request)?
            .deleted
            == 1)
    }

    /// Writes `value` if the key was last written by `revision`, and says whether it was.
    ///
    /// # Errors
    /// The server's error.
    pub fn put_if(&self, key: &str, revision: i64, value: &str) -> Result<bool, Status> {
        self.swap(&[(key, revision, value)])
    }

    /// Compares and swaps: writes every `(key, revision, value)` if each key's last write has that revision (0 for a
    /// missing key). Returns whether it wrote.
    ///
    /// # Errors
    /// The server's error.
    pub fn swap(&self, puts: &[(&str, i64, &str)]) -> Result<bool, Status> {
        let compare = |&(key, revision, _): &(&str, i64, _)| pb::Compare {
            result: pb::CompareResult::Equal.into(),
            target: pb::CompareTarget::Mod.into(),
            key: key.into(),
            union: Some(pb::CompareUnion::ModRevision(revision)),
        };
        let put = |&(key, _, value): &(&str, _, &str)| {
            let put = pb::PutRequest { key: key.into(), value: value.into() };
            pb::RequestOp { request: Some(pb::Request::Put(put)) }
        };
        let request = pb::TxnRequest {
            compare: puts.iter().map(compare).collect(),
            success: puts.iter().map(put).collect(),
            failure: Vec::new(),
        };
        Ok(self.call::<_, pb::TxnResponse>("/etcdserverpb.KV/Txn", request)?.succeeded)
    }

    /// The members, as of a linearizable read.
    ///
    /// # Errors
    /// The server's error.
    pub fn members(&self) -> Result<Vec<ListedMember>, Status> {
        self.list_members(pb::MemberListRequest { linearizable: true })
    }

    /// The members that this member knows of, also without a leader.
    ///
    /// # Errors
    /// The server's error.
    pub fn members_serializable(&self) -> Result<Vec<ListedMember>, Status> {
        self.list_members(pb::MemberListRequest { linearizable: false })
    }

    fn list_members(&self, request: pb::MemberListRequest) -> Result<Vec<ListedMember>, Status> {
        let answer: pb::MemberListResponse =
            self.call("/etcdserverpb.Cluster/MemberList", request)?;
        Ok(answer.members.into_iter().map(ListedMember::from).collect())
    }

    /// Adds a member and returns its id.
    ///
    /// # Errors
    /// The server's error.
    pub fn member_add(&self, peer_url: &str, is_learner: bool) -> Result<u64, Status> {
        let request = pb::MemberAddRequest { peer_urls: vec![peer_url.to_owned()], is_learner };
        let answer: pb::MemberAddResponse =
            self.call("/etcdserverpb.Cluster/MemberAdd", request)?;
        Ok(answer.member.unwrap_or_default().id)
    }

    /// Removes a member.
    ///
    /// # Errors
    /// The server's error.
    pub fn member_remove(&self, id: u64) -> Result<(), Status> {
        self.call::<_, pb::MemberListResponse>(
            "/etcdserverpb.Cluster/MemberRemove",
            pb::MemberIdRequest { id },
        )?;
        Ok(())
    }

    /// Tells the cluster where a member's peers find it.
    ///
    /// # Errors
    /// The server's error.
    pub fn member_update(&self, id: u64, peer_url: &str) -> Result<(), Status> {
        self.call::<_, pb::MemberListResponse>(
            "/etcdserverpb.Cluster/MemberUpdate",
            pb::MemberUpdateRequest { id, peer_urls: vec![peer_url.to_owned()] },
        )?;
        Ok(())
    }

    /// Gives a learner its vote.
    ///
    /// # Errors
    /// The server's error.
    pub fn member_promote(&self, id: u64) -> Result<(), Status> {
        self.call::<_, pb::MemberListResponse>(
            "/etcdserverpb.Cluster/MemberPromote",
            pb::MemberIdRequest { id },
        )?;
        Ok(())
    }

    /// The status of this member.
    ///
    /// # Errors
    /// The server's error.
    pub fn status(&self) -> Result<MemberStatus, Status> {
        let answer: pb::StatusResponse =
            self.call("/etcdserverpb.Maintenance/Status", pb::StatusRequest {})?;
        let header = answer.header.unwrap_or_default();
        Ok(MemberStatus {
            id: header.member_id,
            cluster_id: header.cluster_id,
            leader: answer.leader,
            term: answer.raft_term,
            index: answer.raft_index,
            applied: answer.raft_applied_index,
            revision: header.revision,
            is_learner: answer.is_learner,
        })
    }

    /// The problems that this member lists in its status.
    ///
    /// # Errors
    /// The server's error.
    pub fn problems(&self) -> Result<Vec<String>, Status> {
        let answer: pb::StatusResponse =
            self.call("/etcdserverpb.Maintenance/Status", pb::StatusRequest {})?;
        Ok(answer.errors)
    }

    /// The members with the alarm `CORRUPT`.
    ///
    /// # Errors
    /// The server's error.
    pub fn corrupt(&self) -> Result<Vec<u64>, Status> {
        let request = pb::AlarmRequest { action: LIST_ALARMS, member_id: 0, alarm: CORRUPT };
        let answer: pb::AlarmResponse = self.call("/etcdserverpb.Maintenance/Alarm", request)?;
        Ok(answer.alarms.into_iter().map(|alarm| alarm.member_id).collect())
    }

    /// Clears the alarm `CORRUPT` of the member `id`.
    ///
    /// # Errors
    /// The server's error.
    pub fn clear_corrupt(&self, id: u64) -> Result<(), Status> {
        let request = pb::AlarmRequest { action: CLEAR_ALARM, member_id: id, alarm: CORRUPT };
        self.call::<_, pb::AlarmResponse>("/etcdserverpb.Maintenance/Alarm", request)?;
        Ok(())
    }

    /// Raises the alarm `CORRUPT` for a member.
    pub(crate) fn raise_corrupt(&self, id: u64) -> Result<(), Status> {
        let request = pb::AlarmRequest { action: RAISE_ALARM, member_id: id, alarm: CORRUPT };
        self.call::<_, pb::AlarmResponse>("/etcdserverpb.Maintenance/Alarm", request)?;
        Ok(())
    }

    /// Clears every alarm, as `etcdctl alarm disarm` does.
    ///
    /// # Errors
    /// The server's error.
    pub fn disarm_alarms(&self) -> Result<(), Status> {
        let ask = |action, member_id, alarm| {
            let request = pb::AlarmRequest { action, member_id, alarm };
            self.call::<_, pb::AlarmResponse>("/etcdserverpb.Maintenance/Alarm", request)
        };
        let raised = ask(LIST_ALARMS, 0, 0)?.alarms;
        raised.iter().try_for_each(|it| ask(CLEAR_ALARM, it.member_id, it.alarm).map(drop))
    }

    /// Asks the leader, which must be this member, to hand over to `target`.
    ///
    /// # Errors
    /// The server's error.
    pub fn move_leader(&self, target: u64) -> Result<(), Status> {
        let request = pb::MoveLeaderRequest { target_id: target };
        self.call::<_, pb::MoveLeaderResponse>("/etcdserverpb.Maintenance/MoveLeader", request)?;
        Ok(())
    }
}

/// The end of the range of all keys that begin with `prefix`: the prefix with its last byte raised (ours are ASCII),
/// or etcd's spelling of "no end".
fn prefix_end(prefix: &str) -> String {
    let mut bytes = prefix.as_bytes().to_vec();
    match bytes.last_mut() {
        Some(last) => *last += 1,
        None => bytes.push(0),
    }
    String::from_utf8(bytes).unwrap_or_default()
}

impl From<pb::KeyValue> for KeyValue {
    fn from(kv: pb::KeyValue) -> Self {
        Self {
            key: String::from_utf8_lossy(&kv.key).into_owned(),
            value: String::from_utf8_lossy(&kv.value).into_owned(),
            mod_revision: kv.mod_revision,
            version: kv.version,
        }
    }
}

impl From<pb::Member> for ListedMember {
    fn from(member: pb::Member) -> Self {
        Self {
            id: member.id,
            name: member.name,
            peer_urls: member.peer_urls,
            client_urls: member.client_urls,
            is_learner: member.is_learner,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_is_not_there_is_an_error_in_time() {
        let url = format!("http://127.0.0.1:{}", crate::free_port().expect("one of many"));
        let client = Client::new(&url, Duration::from_secs(5)).expect("a url");
        assert_eq!(client.put("k", "v").expect_err("nobody there").code(), Code::Unavailable);
    }

    #[test]
    fn a_server_that_never_answers_is_an_error_in_time() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}", silent.local_addr().expect("bound"));
        let client = Client::new(&url, Duration::from_millis(200)).expect("a url");
        assert_eq!(client.get("k").expect_err("silence").code(), Code::DeadlineExceeded);
    }

    #[test]
    fn the_end_of_a_prefix_is_its_successor() {
        assert_eq!(prefix_end("r1/"), "r10");
        assert_eq!(prefix_end("a"), "b");
        assert_eq!(prefix_end(""), "\0");
    }
}
