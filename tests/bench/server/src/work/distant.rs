//! The round trips that requests take between distant members.

use std::time::{Duration, Instant};

use oarlock_bench_harness::report::{Row, Unit};
use oarlock_bench_harness::work::Work;
use oarlock_bench_harness::{Error, Result};
use tokio::task::JoinSet;

use super::{TINY, by_turns};
use crate::caller::Request;
use crate::client::{Client, Data, block_on};
use crate::contender::{Contender, Member};
use crate::measure::{Rounds, cells};
use crate::watcher::Watcher;

const ROUND_TRIP: Duration = Duration::from_millis(200);
/// The longest pause before a call. Random pauses keep clients from falling into step with each other.
const MAX_PAUSE: Duration = Duration::from_millis(40);
/// The calls of each client in one turn.
const CALLS: usize = 3;
/// A turn that takes longer has lost an answer or an event.
const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
const ONE_KEY: Data = Data { keys: 1, ..TINY };

#[derive(Clone, Copy)]
enum Kind {
    Put,
    Read,
    Renewal,
    Event,
}

/// The name, the request and the number of clients.
const CASES: [(&str, Kind, usize); 5] = [
    ("put", Kind::Put, 1),
    ("read", Kind::Read, 1),
    ("read beside 7 other readers", Kind::Read, 8),
    ("lease renewal", Kind::Renewal, 1),
    ("watch event", Kind::Event, 1),
];

pub(super) const DISTANT: Work = Work {
    name: "distant",
    title: "round trips between three distant members",
    notes: "Proxies add 200 ms to each round trip between members, and the table divides a call's time by that. \
            Clients are next to their member, and pause for up to 40 ms before each call. Reads are linearizable. An \
            event is timed from the start of its put at the leader. Renewals take one round trip more than etcd's, \
            because a majority confirms the leader first (T3).",
    run: |setting, report| {
        let (mut clusters, mut proxies) = (Vec::new(), Vec::new());
        for contender in Contender::both(setting.args)? {
            clusters.push(Member::distant(&contender, setting.dir, ROUND_TRIP, &mut proxies)?);
        }
        for (case, kind, clients) in CASES {
            for (at, place) in ["the leader", "a follower"].into_iter().enumerate() {
                let samples =
                    by_turns(&mut clusters, setting.args.budget(5), |members, samples| {
                        let turn = turn(kind, clients, &members[0], &members[at]);
                        samples.extend(block_on(async {
                            tokio::time::timeout(WAIT_TIMEOUT, turn).await
                        })??);
                        Ok(())
                    })?;
                let names = clusters.iter().map(|members| members[0].name);
                let rounds: Rounds<'_> = names.zip(samples.iter().map(Vec::as_slice)).collect();
                let mut row =
                    Row::new(DISTANT.name, format!("{case}, at {place}"), Unit::RoundTrips);
                cells(&mut row, &rounds);
                report.rows.push(row);
            }
        }
        Ok(())
    },
};

/// Lets new clients call `member`, and returns the round trips of each call.
async fn turn(kind: Kind, clients: usize, leader: &Member, member: &Member) -> Result<Vec<f64>> {
    let at_leader = Client::connect(&leader.url()).await?;
    let mut tasks = JoinSet::new();
    for _ in 0..clients {
        let mut client = Client::connect(&member.url()).await?;
        let mut request = match kind {
            Kind::Put => Request::Put(ONE_KEY),
            Kind::Read => Request::Get(ONE_KEY),
            Kind::Renewal => Request::renewal(&client).await?,
            Kind::Event => {
                client.header().await?; // so that no event of an earlier put is still to come
                let watcher = Watcher::of_all(&client).await?;
                client = at_leader.clone();
                Request::PutAndEvent(ONE_KEY, watcher)
            }
        };
        tasks.spawn(async move {
            let mut trips = Vec::new();
            for _ in 0..CALLS {
                tokio::time::sleep(MAX_PAUSE.mul_f64(fastrand::f64())).await;
                let begun = Instant::now();
                request.send(&mut client).await?;
                trips.push(begun.elapsed().div_duration_f64(ROUND_TRIP));
            }
            Ok::<_, Error>(trips)
        });
    }
    let trips: Vec<Vec<f64>> = tasks.join_all().await.into_iter().collect::<Result<_>>()?;
    if !at_leader.is_leader().await? {
        return Err(format!("{} has changed its leader", leader.name).into());
    }
    Ok(trips.concat())
}
