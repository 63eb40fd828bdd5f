//! `etcdserverpb.KV`: reads and writes of keys.

use bytes::Bytes;
use oarlock_etcd_proto::etcdserverpb::{CompactionRequest, CompactionResponse};
use oarlock_kv::{
    Level, ReadError, Reply,
    auth::{Change, Identity},
    command::{Action, Entry},
    is_read_only,
    pb::{
        Compaction, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
        RangeResponse, ResponseHeader, TxnRequest, TxnResponse, command::Op,
    },
};
use tonic::Response;

use super::{Api, RpcResult, reads::respond};
use crate::{
    error::Error,
    node::{Backend, Vitals},
    replica::quota,
    validation::{Caller, Validated, is_serializable},
};

impl<B: Backend> Api<B> {
    pub(super) async fn range(
        &self,
        validated: Validated<'_, RangeRequest>,
    ) -> RpcResult<RangeResponse> {
        let request = validated.request.clone();
        let budget = validated.caller.budget();
        if !request.serializable {
            self.confirm(&validated).await?; // the read sees every answered write (O24)
        }
        self.counts.reads.add_ranges(1);
        let (response, memory) = self.read_range(request, budget).await?;
        self.authorize_again(&validated)?;
        Ok(respond(response, memory))
    }

    pub(super) async fn put(&self, validated: Validated<'_, PutRequest>) -> RpcResult<PutResponse> {
        let _quota = self.reserve_quota(quota::put_bytes(&validated.request)).await?;
        match self.write_and_read(validated.caller, Op::Put(validated.request)).await? {
            (Reply::Put(response), memory) => Ok(respond(response, memory)),
            (other, _) => Err(mismatch(&other)),
        }
    }

    pub(super) async fn delete_range(
        &self,
        validated: Validated<'_, DeleteRangeRequest>,
    ) -> RpcResult<DeleteRangeResponse> {
        match self.write_and_read(validated.caller, Op::DeleteRange(validated.request)).await? {
            (Reply::DeleteRange(response), memory) => Ok(respond(response, memory)),
            (other, _) => Err(mismatch(&other)),
        }
    }

    pub(super) async fn txn(&self, validated: Validated<'_, TxnRequest>) -> RpcResult<TxnResponse> {
        let request = &validated.request;
        let caller = validated.caller;
        if !is_read_only(request) {
            let _quota = self.reserve_quota(quota::txn_bytes(request)).await?;
            return match self.write_and_read(caller, Op::Txn(validated.request)).await? {
                (Reply::Txn(response), memory) => Ok(respond(response, memory)),
                (other, _) => Err(mismatch(&other)),
            };
        }

        // A transaction that only reads needs no entry in the log.
        if !is_serializable(request) {
            self.confirm(&validated).await?; // the read sees every answered write (O24)
        }
        let (response, memory) = self.read_txn(request, caller.budget()).await?;
        self.counts.reads.add_txn(&response);
        self.authorize_again(&validated)?;
        Ok(respond(response, memory))
    }

    pub(super) async fn compact(
        &self,
        validated: Validated<'_, CompactionRequest>,
    ) -> RpcResult<CompactionResponse> {
        let CompactionRequest { revision, physical } = validated.request;
        self.backend.need_machine_level(1).await?;
        let revision =
            match self.write(validated.caller, Op::Compaction(Compaction { revision })).await? {
                Reply::Done(revision) => revision,
                other => return Err(mismatch(&other)),
            };

        if physical {
            self.backend.purger().free_all().await;
        }
        Ok(Response::new(CompactionResponse { header: Some(self.header_at(revision)) }))
    }

    /// The entry for an action of `caller`, unless that is too large.
    pub(super) fn command(&self, caller: Identity, action: Action) -> Result<Bytes, Error> {
        let command = Entry { caller, action }.encode()?;
        if command.len() > self.limits.max_request_bytes {
            return Err(Error::TooLarge);
        }
        Ok(command)
    }

    /// Replicates a change of users or roles, once all members read such changes. Returns the answer's header.
    pub(super) async fn change_users(
        &self,
        caller: &Caller,
        change: Change,
    ) -> Result<Option<ResponseHeader>, Error> {
        let level = self.backend.need_machine_level(Level::Users as u32).await;
        level.map_err(|error| self.name_outdated(error))?;

        let bytes = self.backend.kv().with(|store| store.users().added_bytes(&change));
        let _quota = self.reserve_quota(bytes).await?;
        let reply = self.replicate(caller, Action::Users(change)).await?;
        Ok(Some(self.header_at(reply.revision())))
    }

    /// Names the members that keep the cluster from the level of users.
    fn name_outdated(&self, error: Error) -> Error {
        let Error::Level(level) = &error else { return error };
        let cluster = self.backend.cluster();
        let outdated = level.held_back_by.iter().map(|held| {
            let id = held.id;
            let name = cluster.member(id).map_or("", |member| &member.name);
            match held.reads {
                Some(reads) => format!("member {name} ({id:x}) reads up to level {reads}"),
                None => format!("member {name} ({id:x}) is not connected"),
            }
        });
        let outdated = outdated.collect::<Vec<_>>().join(", ");
        if outdated.is_empty() {
            return error;
        }

        Error::Refused(format!(
            "users and roles need machine level {} on every member, but {outdated}: upgrade or start it, or lift \
             its --max-levels",
            level.needed.machine
        ))
    }

    async fn replicate(&self, caller: &Caller, action: Action) -> Result<Reply, Error> {
        let reply = self.backend.propose(self.command(caller.identity(), action)?).await;
        reply.inspect_err(|error| self.note(caller, error))
    }

    /// Replicates `op`. Answers when it is durable on a majority and applied on this member. The reply has no keys.
    pub(super) async fn write(&self, caller: &Caller, op: Op) -> Result<Reply, Error> {
        let mut reply = self.replicate(caller, Action::Op(op)).await?;
        complete_header(&mut reply, &self.backend.vitals());
        Ok(reply)
    }
}

/// Reads once more if a snapshot replaced the state meanwhile, or if the read took too long.
pub(super) fn retry_read_once<T>(read: impl Fn() -> Result<T, ReadError>) -> Result<T, Error> {
    let answer = match read() {
        Err(ReadError::TooSlow | ReadError::Replaced) => read(),
        answer => answer,
    };
    answer.map_err(Error::from)
}

/// Adds the ids and the term to a reply's header. The state machine does not know them.
pub(crate) fn complete_header(reply: &mut Reply, vitals: &Vitals) {
    let header = match reply {
        Reply::Put(response) => &mut response.header,
        Reply::DeleteRange(response) => &mut response.header,
        Reply::Txn(response) => &mut response.header,
        _ => return,
    };
    *header = header.map(|header| vitals.header(header.revision));
}

/// A reply of the wrong kind. This is a bug, so the client gets an internal error.
pub(crate) fn mismatch(reply: &Reply) -> tonic::Status {
    log::error!(
        target: "oarlock_server::api::kv",
        "a client is told of an internal error: its command was applied and answered with the reply of another kind; \
         please report this: {}",
        match reply {
            Reply::Put(_) => "put",
            Reply::DeleteRange(_) => "delete",
            Reply::Txn(_) => "txn",
            _ => "another",
        }
    );
    tonic::Status::internal("oarlock: the command was answered with the reply of another kind")
}
