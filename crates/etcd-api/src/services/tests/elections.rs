//! The service `Election` over a socket.

use oarlock_etcd_proto::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ResignRequest,
    election_client::ElectionClient,
};
use tokio::time::timeout;
use tonic::Streaming;

use super::{leases::without_quota, *};
use crate::wait::BOUND;

impl Served {
    fn elections(&self) -> ElectionClient<Channel> {
        ElectionClient::new(self.channel.clone())
    }

    /// Campaigns until it is elected.
    async fn campaign(&self, lease: i64, value: &'static str) -> Result<LeaderKey, Status> {
        let request = CampaignRequest { name: "e".into(), lease, value: value.into() };
        let answer = timeout(BOUND, self.elections().campaign(request)).await.expect("elected");
        Ok(answer?.into_inner().leader.expect("always"))
    }

    async fn proclaim(&self, leader: &LeaderKey, value: &'static str) -> Result<(), Status> {
        let request = ProclaimRequest { leader: Some(leader.clone()), value: value.into() };
        self.elections().proclaim(request).await.map(drop)
    }

    async fn resign(&self, leader: &LeaderKey) {
        let request = ResignRequest { leader: Some(leader.clone()) };
        self.elections().resign(request).await.expect("served");
    }
}

fn named() -> LeaderRequest {
    LeaderRequest { name: "e".into() }
}

async fn value(observed: &mut Streaming<LeaderResponse>) -> Bytes {
    let next = timeout(BOUND, observed.message()).await.expect("a leader in time");
    next.expect("no error").expect("no end").kv.expect("always").value
}

#[tokio::test]
async fn one_leads_until_it_resigns_or_its_lease_ends() {
    let served = without_quota().await;
    for (lease, ttl) in [(1, 60), (2, 2), (3, 60)] {
        served.grant(lease, ttl).await.expect("a new lease");
    }
    let nobody = served.elections().leader(named()).await;
    assert_status(nobody, Code::Unknown, "election: no leader");
    let mut observed = served.elections().observe(named()).await.expect("served").into_inner();

    let first = served.campaign(1, "one").await.expect("the only one");
    assert_eq!((first.key.as_ref(), first.rev, first.lease), (&b"e/1"[..], 2, 1));
    assert_eq!(value(&mut observed).await, "one");
    served.proclaim(&first, "one again").await.expect("it leads");
    assert_eq!(value(&mut observed).await, "one again");
    let same = served.campaign(1, "changed").await.expect("it leads already");
    assert_eq!(same, first);
    assert_eq!(value(&mut observed).await, "changed");

    let (second, ()) = tokio::join!(served.campaign(2, "two"), async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        served.resign(&first).await;
    });
    assert_eq!(value(&mut observed).await, "two");
    let leader = served.elections().leader(named()).await.expect("elected").into_inner();
    assert_eq!(leader.kv.expect("always").value, "two");
    let late = served.proclaim(&first, "late").await;
    assert_status(late, Code::Unknown, "election: not leader");
    served.resign(&first).await; // nothing to do

    let (third, ()) =
        tokio::join!(served.campaign(3, "three"), served.age_leases(Duration::from_secs(2)));
    third.expect("elected when the second's lease has ended");
    assert_eq!(value(&mut observed).await, "three");
    let ended = served.proclaim(&second.expect("it led"), "late").await;
    assert_status(ended, Code::Unknown, "election: not leader");
    let missing = served.elections().resign(ResignRequest { leader: None }).await;
    assert_status(missing, Code::Unknown, "\"leader\" field must be provided");
}

/// Leaders change faster than the observing client reads.
#[tokio::test]
async fn an_observer_sees_every_leader_and_every_value() {
    let served = without_quota().await;
    let values: Vec<String> = (0..30).map(|number| format!("value {number}")).collect();
    let mut observed = served.elections().observe(named()).await.expect("served").into_inner();
    for pair in values.chunks(2) {
        let request = CampaignRequest { name: "e".into(), lease: 0, value: pair[0].clone().into() };
        let leader = served.elections().campaign(request).await.expect("elected").into_inner();
        let leader = leader.leader;
        let value = pair[1].clone().into();
        let proclaim = ProclaimRequest { leader: leader.clone(), value };
        served.elections().proclaim(proclaim).await.expect("it leads");
        served.resign(&leader.expect("always")).await;
    }
    for expected in values {
        assert_eq!(value(&mut observed).await, expected);
    }
}
