//! A real etcd, with its answers converted to the types of `oarlock-kv`.

use std::path::Path;

use bytes::Bytes;
use oarlock_kv::{
    Reply,
    pb::{
        AlarmMember, DeleteRangeResponse, PutResponse, RangeRequest, RangeResponse, ResponseHeader,
        TxnResponse, command::Op,
    },
};
use oarlock_tests::{Client, Failure, Flags, Outcome, Process, Scratch, eventually};
use prost::Message;

use crate::{BOUND, ties};

/// One member of etcd, alone in its cluster; or another server with its API.
pub(crate) struct Etcd {
    pub(crate) url: String,
    client: Client,
    _process: Option<Process>,
}

/// An answer, or the text of an error.
type Answer<T> = Outcome<Result<T, String>>;

#[derive(Clone, PartialEq, Message)]
struct CompactionRequest {
    #[prost(int64, tag = "1")]
    revision: i64,
}

#[derive(Clone, PartialEq, Message)]
struct LeaseGrantRequest {
    #[prost(int64, tag = "1")]
    ttl: i64,
    #[prost(int64, tag = "2")]
    id: i64,
}

#[derive(Clone, PartialEq, Message)]
struct LeaseRevokeRequest {
    #[prost(int64, tag = "1")]
    id: i64,
}

#[derive(Clone, PartialEq, Message)]
struct AlarmRequest {
    /// 1 raises, 2 clears.
    #[prost(int32, tag = "1")]
    action: i32,
    #[prost(uint64, tag = "2")]
    member_id: u64,
    #[prost(int32, tag = "3")]
    alarm: i32,
}

#[derive(Clone, PartialEq, Message)]
struct AlarmResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    alarms: Vec<AlarmMember>,
}

/// The part of the answers to compactions, grants and revocations that the store decides.
#[derive(Clone, PartialEq, Message)]
struct OnlyHeader {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
}

#[derive(Clone, PartialEq, Message)]
struct LeaseTimeToLiveRequest {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(bool, tag = "2")]
    keys: bool,
}

#[derive(Clone, PartialEq, Message)]
struct LeaseTimeToLiveResponse {
    #[prost(int64, tag = "3")]
    ttl: i64,
    #[prost(int64, tag = "4")]
    granted_ttl: i64,
    #[prost(bytes = "bytes", repeated, tag = "5")]
    keys: Vec<Bytes>,
}

impl Etcd {
    /// Starts `program` with its data in `scratch`, and waits until it answers.
    pub(crate) fn start(scratch: &Scratch, program: &Path) -> Outcome<Self> {
        Self::start_as(scratch, program, &Flags::new(scratch.path(), "etcd")?)
    }

    /// As `start`, with these flags.
    pub(crate) fn start_as(scratch: &Scratch, program: &Path, flags: &Flags) -> Outcome<Self> {
        let log = scratch.path().join(format!("{}.log", flags.name));
        let mut process = Process::spawn(&flags.name, &mut flags.command(program), &log)?;
        let Self { url, client, .. } = Self::at(flags.client_url())?;
        let answered = eventually("etcd's first answer", BOUND, || {
            let ended = process.ended().map(|_| Err(()));
            ended.or_else(|| {
                client.status().ok().filter(|status| status.leader != 0).map(|_| Ok(()))
            })
        });
        match answered {
            Ok(Ok(())) => Ok(Self { url, client, _process: Some(process) }),
            _ => Err(process.failure("did not answer")),
        }
    }

    /// A server that runs already.
    pub(crate) fn at(url: String) -> Outcome<Self> {
        Ok(Self { client: Client::new(&url, BOUND)?, url, _process: None })
    }

    fn call<A: Message + Default>(&self, path: &'static str, request: &impl Message) -> Answer<A> {
        match self.client.send(path, request.encode_to_vec()) {
            Ok(answer) => Ok(Ok(A::decode(&answer[..])?)),
            Err(status) if status.message().starts_with("etcdserver: ") => {
                Ok(Err(status.message().to_owned()))
            }
            Err(status) => Err(Failure::new(format!("{path}: {status}"))),
        }
    }

    /// Asks for the change `op`.
    pub(crate) fn change(&self, op: &Op) -> Answer<Reply> {
        let done = |answer: OnlyHeader| Reply::Done(answer.header.unwrap_or_default().revision);

        let reply = match op {
            Op::Put(put) => self.call("/etcdserverpb.KV/Put", put)?.map(Reply::Put),
            Op::DeleteRange(delete) => {
                self.call("/etcdserverpb.KV/DeleteRange", delete)?.map(Reply::DeleteRange)
            }
            Op::Txn(txn) => self.call("/etcdserverpb.KV/Txn", txn)?.map(Reply::Txn),
            Op::Compaction(compaction) => {
                let request = CompactionRequest { revision: compaction.revision };
                self.call("/etcdserverpb.KV/Compact", &request)?.map(done)
            }
            Op::Grant(grant) => {
                let request = LeaseGrantRequest { ttl: grant.ttl, id: grant.id };
                self.call("/etcdserverpb.Lease/LeaseGrant", &request)?.map(done)
            }
            Op::Revoke(revoke) => {
                let request = LeaseRevokeRequest { id: revoke.id };
                self.call("/etcdserverpb.Lease/LeaseRevoke", &request)?.map(done)
            }
            Op::Alarm(change) => {
                let alarm = change.alarm.unwrap_or_default();
                let (action, member_id) = (if change.raised { 1 } else { 2 }, alarm.member_id);
                let request = AlarmRequest { action, member_id, alarm: alarm.alarm };
                let answer = self.call("/etcdserverpb.Maintenance/Alarm", &request)?;
                answer.map(|answer: AlarmResponse| {
                    let revision = answer.header.unwrap_or_default().revision;
                    Reply::Alarm(revision, answer.alarms.first().copied())
                })
            }
        };

        Ok(reply.map(|reply| normalized(op, reply)))
    }

    /// Reads a range, and normalizes the answer.
    pub(crate) fn range(&self, request: &RangeRequest) -> Answer<RangeResponse> {
        let answer = self.call("/etcdserverpb.KV/Range", request)?;
        Ok(answer.map(|mut answer: RangeResponse| {
            without_ids(&mut answer.header);
            ties::settle(request, &mut answer);
            answer
        }))
    }

    /// The granted seconds and the keys of a lease, if it exists.
    pub(crate) fn lease(&self, id: i64) -> Outcome<Option<(i64, Vec<Bytes>)>> {
        let request = LeaseTimeToLiveRequest { id, keys: true };
        let answer = self.call("/etcdserverpb.Lease/LeaseTimeToLive", &request)?;
        let mut answer: LeaseTimeToLiveResponse = answer.map_err(Failure::new)?;
        answer.keys.sort_unstable();
        Ok((answer.ttl >= 0).then_some((answer.granted_ttl, answer.keys)))
    }
}

/// Makes `reply` comparable: removes the server's ids, and fixes the orders that etcd leaves open.
pub(crate) fn normalized(op: &Op, mut reply: Reply) -> Reply {
    match &mut reply {
        Reply::Put(PutResponse { header, .. })
        | Reply::DeleteRange(DeleteRangeResponse { header, .. })
        | Reply::Txn(TxnResponse { header, .. }) => without_ids(header),
        // 3.4 gives no revision here.
        Reply::Alarm(revision, _) => *revision = 0,
        _ => {}
    }
    if let (Op::Txn(request), Reply::Txn(answer)) = (op, &mut reply) {
        ties::settle_txn(request, answer);
    }
    reply
}

fn without_ids(header: &mut Option<ResponseHeader>) {
    *header = header
        .take()
        .map(|ResponseHeader { revision, .. }| ResponseHeader { revision, ..Default::default() });
}
