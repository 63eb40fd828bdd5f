//! Code that was written against preview 1's `pb` still compiles and works.

use prost::Message;
use tonic::{Code, Request};

use super::etcdserverpb::{
    CompactionRequest, PutRequest, cluster_server::Cluster, kv_server::Kv,
    maintenance_server::Maintenance,
};
use super::oarlockpb::{Command, command::Op};

/// Implements no call, so it compiles only while every call has a default.
struct Mock;

impl Kv for Mock {}
impl Cluster for Mock {}
impl Maintenance for Mock {}

#[tokio::test]
async fn a_service_need_not_implement_later_calls() {
    let answer = Mock.compact(Request::new(CompactionRequest::default())).await;
    assert_eq!(answer.expect_err("not implemented").code(), Code::Unimplemented);
}

#[test]
fn released_commands_keep_their_shape_and_their_bytes() {
    let put = PutRequest { key: "key".into(), ..PutRequest::default() };
    let released = Command { op: Some(Op::Put(put.clone())) };
    let (None | Some(Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_))) = released.op;
    let present =
        oarlock_kv::pb::Command::decode(released.encode_to_vec().as_slice()).expect("a command");
    assert_eq!(present.op, Some(oarlock_kv::pb::command::Op::Put(put)));
}
