//! A cluster that is held at machine level 0 behaves as preview 1 did, and keeps history once it is upgraded.

use std::time::Duration;

use oarlock_server::pb::etcdserverpb::{
    AlarmRequest, CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest,
    kv_client::KvClient, maintenance_client::MaintenanceClient,
};
use oarlock_tests::{Flags, Member, Outcome, eventually, scenario};
use tonic::{
    Code,
    transport::{Channel, Endpoint},
};

const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

fn at(revision: i64) -> RangeRequest {
    RangeRequest { key: "k".into(), revision, ..Default::default() }
}

async fn connect(member: &Member) -> Outcome<Channel> {
    Ok(Endpoint::from_shared(member.flags.client_url())?.connect().await?)
}

async fn as_the_first_release(member: &Member) -> Outcome {
    let channel = connect(member).await?;
    let (mut kv, mut maintenance) =
        (KvClient::new(channel.clone()), MaintenanceClient::new(channel));
    kv.put(put("k", "1")).await?;
    kv.put(put("k", "2")).await?; // revision 3
    assert_eq!(kv.range(at(3)).await?.into_inner().kvs[0].value, "2");
    assert_eq!(kv.range(at(2)).await.expect_err("not kept").message(), COMPACTED);
    let refused = kv.compact(CompactionRequest { revision: 3, physical: false }).await;
    let refused = refused.expect_err("no history");
    assert_eq!(refused.code(), Code::Unavailable);
    assert!(refused.message().contains("reads up to 1.0"), "{}", refused.message());

    // The alarm lasts as long as the keys take the quota.
    kv.put(put("large", &"v".repeat(10_000))).await?;
    let refused = kv.put(put("k", "3")).await.expect_err("the quota is full");
    assert_eq!(refused.message(), "etcdserver: mvcc: database space exceeded");
    let mut alarms = async || -> Outcome<usize> {
        Ok(maintenance.alarm(AlarmRequest::default()).await?.into_inner().alarms.len())
    };
    assert_eq!(alarms().await?, 1);
    kv.delete_range(DeleteRangeRequest { key: "large".into(), ..Default::default() }).await?;
    assert_eq!(alarms().await?, 0);
    kv.put(put("k", "3")).await?; // revision 6
    Ok(())
}

async fn with_history(member: &Member) -> Outcome {
    let mut kv = KvClient::new(connect(member).await?);
    assert_eq!(kv.range(at(5)).await.expect_err("was not kept").message(), COMPACTED);
    kv.put(put("k", "4")).await?;
    assert_eq!(kv.range(at(6)).await?.into_inner().kvs[0].value, "3");
    Ok(())
}

#[test]
fn history_begins_when_the_level_is_upgraded() {
    scenario("level 0", |scratch| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut flags = Flags::new(scratch.path(), "m1")?;
        flags.extra = vec!["--quota-backend-bytes=10000".into(), "--max-levels=1.0".into()];
        let mut member = Member::new(scratch, flags)?;
        member.start()?;
        runtime.block_on(as_the_first_release(&member))?;
        member.kill();
        member.flags.extra.pop();
        member.start()?;
        eventually("machine level 1", Duration::from_secs(20), || {
            (member.metric("oarlock_machine_level").ok()? >= 1.0).then_some(())
        })?;
        runtime.block_on(with_history(&member))
    });
}
