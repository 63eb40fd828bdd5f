//! Puts and reads from tonic's clients, beside an earlier server: by default that of the latest release.

use std::time::{Duration, Instant};

use oarlock_bench_harness::Result;
use oarlock_bench_harness::report::{Row, Unit, digits};
use oarlock_bench_harness::turns::summary;
use oarlock_bench_harness::work::{Setting, Work};

use super::{SMALL, by_turns, members, rounds};
use crate::client::{Call, Client, block_on, fill};
use crate::contender::{self, Contender, Member, OURS};
use crate::measure::{cells, p99, ratio};
use crate::writers::{Writers, Wrote};

pub(super) const EARLIER: Work = Work {
    name: "earlier",
    title: "beside an earlier `oarlock`",
    notes: "tonic's clients call one member with 100,000 keys of 256 B. Beside lists, another client keeps reading all \
            keys. Clusters of three begin empty, and their leader is called.",
    run: |setting, report| {
        let contenders = Contender::releases(setting.args)?;
        let members = members(&contenders, setting.dir)?;
        for member in &members {
            block_on(fill(&member.url(), SMALL, SMALL.keys))?;
        }
        let case = |name, call, clients| Case { name, call, clients, has_lists: false };
        for case in [
            case("reads, 1 client", Call::Get, 1),
            case("reads, 64 clients", Call::Get, 64),
            case("reads, 1000 clients", Call::Get, 1000),
            case("puts, 1 client", Call::Put, 1),
            case("puts, 64 clients", Call::Put, 64),
            case("puts, 1000 clients", Call::Put, 1000),
            Case { has_lists: true, ..case("puts beside lists, 16 clients", Call::Put, 16) },
        ] {
            report.rows.push(measure(&case, &members, setting)?);
        }
        members.into_iter().try_for_each(Member::destroy)?;
        let (mut leaders, mut followers) = (Vec::new(), Vec::new());
        for contender in &contenders {
            let mut cluster = Member::cluster(contender, setting.dir, 3)?.into_iter();
            leaders.extend(cluster.next());
            followers.extend(cluster);
        }
        for case in [
            case("three members, puts, 1 client", Call::Put, 1),
            case("three members, puts, 64 clients", Call::Put, 64),
        ] {
            report.rows.push(measure(&case, &leaders, setting)?);
        }
        Ok(())
    },
};

struct Case {
    name: &'static str,
    call: Call,
    clients: usize,
    has_lists: bool,
}

/// The clients of one member, and what they have measured. Times are in nanoseconds.
struct Clients {
    callers: Writers,
    lister: Option<Client>,
    /// The 99th percentile of each turn.
    tails: Vec<f64>,
    lists: Vec<f64>,
}

impl Clients {
    async fn connect(url: String, case: &Case) -> Result<Self> {
        let lister = if case.has_lists { Some(Client::connect(&url).await?) } else { None };
        let callers = Writers::spread(&[url], case.clients, SMALL, case.call).await?;
        Ok(Self { callers, lister, tails: Vec::new(), lists: Vec::new() })
    }

    async fn turn(&mut self, time: Duration) -> Result<Wrote> {
        let end = Instant::now() + time;
        let lists = async {
            let Some(lister) = &mut self.lister else { return Ok(()) };
            while Instant::now() < end {
                let begun = Instant::now();
                lister.read_all().await?;
                self.lists.push(begun.elapsed().as_nanos() as f64);
            }
            Ok(())
        };
        let (calls, ()) = tokio::try_join!(self.callers.run_for(time), lists)?;
        self.tails.push(p99(&calls.latencies));
        Ok(calls)
    }
}

fn measure(case: &Case, members: &[Member], setting: &Setting<'_>) -> Result<Row> {
    let connect = |member: &Member| block_on(Clients::connect(member.url(), case));
    let mut clients: Vec<_> = members.iter().map(connect).collect::<Result<_>>()?;
    let turn = Duration::from_millis(if case.clients > 64 || case.has_lists { 500 } else { 100 });
    let samples = by_turns(&mut clients, setting.args.longer(200), |clients, samples| {
        samples.push(block_on(clients.turn(turn))?.time_a_put());
        Ok(())
    })?;
    let mut row = Row::new(EARLIER.name, case.name, Unit::PerSecond);
    let rounds = rounds(members, &samples);
    cells(&mut row, &rounds);
    ratio(&mut row, "speed vs earlier", &rounds, (contender::EARLIER, OURS));
    let milliseconds = |samples: &[f64]| digits(summary(samples).p50 / 1e6);
    for (Member { name, .. }, clients) in members.iter().zip(&clients) {
        let tail = milliseconds(&clients.tails);
        let list = case.has_lists.then(|| format!(", a list {} ms", milliseconds(&clients.lists)));
        row.note(format!("{name}: p99 {tail} ms{}", list.unwrap_or_default()));
    }
    Ok(row)
}
