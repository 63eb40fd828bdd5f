//! The life of many leases.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use oarlock_bench_harness::Result;
use oarlock_bench_harness::report::{Row, Unit};
use oarlock_bench_harness::work::Work;
use oarlock_etcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, lease_client::LeaseClient,
};
use tokio::task::JoinSet;
use tonic::codegen::tokio_stream;
use tonic::transport::Channel;

use super::{members, rounds};
use crate::client::{Client, block_on};
use crate::contender::{Contender, ETCD, Member, OURS};
use crate::measure::{cells, ratio};

/// Clients that grant leases: each one waits for its answer before it asks for the next.
const CLIENTS: usize = 1000;
/// Connections that the clients share.
const CONNECTIONS: usize = 100;
/// The length of each lease: longer than all grants and renewals take together.
const LENGTH: Duration = Duration::from_secs(45);
/// How often the leases that are left are looked at.
const LOOK: Duration = Duration::from_millis(100);
/// How long the last leases may take to end. etcd ends a thousand a second.
const PATIENCE: Duration = Duration::from_secs(240);

pub(super) const LEASES: Work = Work {
    name: "leases",
    title: "100,000 leases of 45 s",
    notes: "Each is granted, renewed once and left to expire. *The latest end* is the longest delay of an expiry, \
            as seen by a client that lists the leases with pauses of 100 ms.",
    run: |setting, report| {
        let members = members(&Contender::both(setting.args)?, setting.dir)?;
        let count = setting.args.scaled(100_000);
        let mut lives = Vec::new();
        for member in &members {
            lives.push(block_on(live(member, count))?);
        }
        let cases: [(&str, Part); 4] = [
            ("all grants", |life| life.grants),
            ("all renewals", |life| life.renewals),
            ("the latest end", |life| life.latest),
            ("all together", |life| life.grants + life.renewals + life.latest),
        ];
        for (case, part) in cases {
            let samples: Vec<_> =
                lives.iter().map(|life| vec![part(life).as_nanos() as f64]).collect();
            let rounds = rounds(&members, &samples);
            let mut row = Row::new(LEASES.name, case, Unit::Milliseconds);
            cells(&mut row, &rounds);
            ratio(&mut row, "time vs etcd", &rounds, (OURS, ETCD));
            report.rows.push(row);
        }
        Ok(())
    },
};

/// A part of the leases' lives, or several.
type Part = fn(&Life) -> Duration;

/// How long the parts of the leases' lives took.
struct Life {
    grants: Duration,
    renewals: Duration,
    /// How late the latest lease ended.
    latest: Duration,
}

/// Lets `member` grant, renew and end so many leases.
async fn live(member: &Member, count: usize) -> Result<Life> {
    let mut clients = Vec::new();
    for _ in 0..CONNECTIONS {
        let channel = Client::connect(&member.url()).await?.channel();
        clients.push(LeaseClient::new(channel).max_decoding_message_size(1 << 30));
    }

    let begun = Instant::now();
    let mut granting = JoinSet::new();
    for client in clients.iter().cycle().take(CLIENTS).cloned() {
        granting.spawn(grant(client, count / CLIENTS));
    }
    let ids: Vec<Vec<i64>> = granting.join_all().await.into_iter().collect::<Result<_>>()?;
    let (ids, grants) = (ids.concat(), begun.elapsed());

    let begun = Instant::now();
    let mut renewing = JoinSet::new();
    for (client, ids) in clients.iter().zip(ids.chunks(ids.len().div_ceil(CONNECTIONS))) {
        renewing.spawn(renew(client.clone(), ids.to_vec()));
    }
    let renewed: Vec<Vec<_>> = renewing.join_all().await.into_iter().collect::<Result<_>>()?;
    let renewals = begun.elapsed();

    let latest = wait_for_ends(&mut clients[0], renewed.concat(), begun + LENGTH).await?;
    Ok(Life { grants, renewals, latest })
}

async fn grant(mut client: LeaseClient<Channel>, count: usize) -> Result<Vec<i64>> {
    let mut ids = Vec::new();
    for _ in 0..count {
        let request = LeaseGrantRequest { ttl: LENGTH.as_secs().cast_signed(), id: 0 };
        ids.push(client.lease_grant(request).await?.into_inner().id);
    }
    Ok(ids)
}

/// Renews each lease once. Returns when each was answered.
async fn renew(mut client: LeaseClient<Channel>, ids: Vec<i64>) -> Result<Vec<(i64, Instant)>> {
    let count = ids.len();
    let requests = tokio_stream::iter(ids.into_iter().map(|id| LeaseKeepAliveRequest { id }));
    let mut answers = client.lease_keep_alive(requests).await?.into_inner();
    let mut renewed = Vec::new();
    while let Some(answer) = answers.message().await? {
        if answer.ttl == 0 {
            return Err("a lease has ended before it was renewed".into());
        }
        renewed.push((answer.id, Instant::now()));
    }
    if renewed.len() == count { Ok(renewed) } else { Err("answers to renewals are missing".into()) }
}

/// Waits until all leases have ended, none of them before `earliest`. Returns how late the latest one was.
async fn wait_for_ends(
    client: &mut LeaseClient<Channel>,
    mut left: Vec<(i64, Instant)>,
    earliest: Instant,
) -> Result<Duration> {
    let (mut latest, end) = (Duration::ZERO, earliest + PATIENCE);
    while !left.is_empty() {
        let leases = client.lease_leases(LeaseLeasesRequest {}).await?.into_inner().leases;
        let (now, leases) = (Instant::now(), leases.iter().map(|lease| lease.id));
        let (present, before): (HashSet<i64>, _) = (leases.collect(), left.len());
        left.retain(|(id, renewed)| {
            let is_left = present.contains(id);
            if !is_left {
                latest = latest.max(now.saturating_duration_since(*renewed + LENGTH));
            }
            is_left
        });
        if now < earliest && left.len() < before {
            return Err("a lease has ended early".into());
        }
        if now > end {
            return Err(format!("{} leases have not ended", left.len()).into());
        }
        let pause = if now < earliest { earliest - now } else { LOOK };
        tokio::time::sleep(pause).await;
    }
    Ok(latest)
}
