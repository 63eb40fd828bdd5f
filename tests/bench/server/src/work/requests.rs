//! Common requests other than small puts and reads, among them those that etcd answers faster.

use std::collections::VecDeque;
use std::time::Duration;

use oarlock_bench_harness::Result;
use oarlock_bench_harness::report::{Report, Row, Unit};
use oarlock_bench_harness::work::{Setting, Work};
use oarlock_etcd_proto::etcdserverpb::{AuthenticateRequest, PutRequest, RangeRequest};
use oarlock_tests::Credentials;

use super::large::SINGLE_PUTS;
use super::{SMALL, by_turns, rounds, users};
use crate::caller::{Callers, Request, object};
use crate::client::{ALL, Client, Data, all, block_on, compare_and_put, fill, fill_with};
use crate::contender::{Contender, ETCD, Member, OURS};
use crate::measure::{cells, ratio};
use crate::watcher::Watcher;
use crate::writers::{Steady, Writers};

/// How long a server must be idle after its turn, so that its background work does not slow the other one.
const IDLE: Duration = Duration::from_millis(100);

pub(super) const REQUESTS: Work = Work {
    name: "requests",
    title: "Kubernetes, large values and maintenance",
    notes: "A row has one member and one client unless stated. Objects have 2 to 20 KiB, and an update is a \
            compare-and-swap, as in Kubernetes. A page has 500 keys. The old page is of 100,000 small keys, 50,000 \
            changes to another prefix ago. A restart follows `kill -9`, and ends with the first linearizable read.",
    run: |setting, report| {
        let table = &mut Table { setting, report, leaders: Vec::new(), followers: Vec::new() };
        kubernetes(table)?;
        restart(table)?;
        large_values(table)?;
        small_values(table)?;
        login_and_renewal(table)
    },
};

fn kubernetes(table: &mut Table<'_>) -> Result<()> {
    const CLIENTS: usize = 64;
    let keys = table.setting.args.scaled(10_000) as u64;
    table.start(1, |url| block_on(fill_with(url, keys, object)))?;
    // These come before the updates, which leave the faster server with a longer history.
    table.calls(&format!("backup of {keys} objects"), Unit::Milliseconds, async |url| {
        Callers::connect(url, [Request::Backup]).await
    })?;
    table.calls("list of them in pages", Unit::Milliseconds, async |url| {
        Callers::connect(url, [Request::List { keys }]).await
    })?;
    let case = format!("update, {CLIENTS} clients, {} prefix watches", keys.div_ceil(100));
    table.calls(&case, Unit::PerSecond, async |url| {
        let request = RangeRequest { keys_only: true, ..all() };
        let objects = Client::connect(url).await?.kv.range(request).await?.into_inner().kvs;
        let mut shares = vec![VecDeque::new(); CLIENTS];
        for (number, object) in objects.iter().enumerate() {
            shares[number % CLIENTS].push_back((number as u64, object.mod_revision));
        }
        let mut callers = Callers::connect(url, shares.into_iter().map(Request::Update)).await?;
        // A hundred keys differ only in their last two digits.
        let prefixes = objects.iter().step_by(100).map(|kv| kv.key.slice(..kv.key.len() - 2));
        callers.watch(prefixes.collect()).await?;
        Ok(callers)
    })
}

fn restart(table: &mut Table<'_>) -> Result<()> {
    let keys = table.setting.args.scaled(100_000) as u64;
    table.start(1, |url| {
        block_on(fill_with(url, keys, object))?;
        let writers = block_on(Writers::connect(url, 64, Data { keys: 1, ..SMALL }))?;
        block_on(writers.run_times(SINGLE_PUTS)).map(drop)
    })?;
    table.row(
        &format!("restart with {keys} objects"),
        Unit::Milliseconds,
        async |_| Ok(()),
        |member, ()| Ok(member.kill_and_restart()?.as_nanos() as f64),
    )
}

fn large_values(table: &mut Table<'_>) -> Result<()> {
    for (case, value_len, clients, watchers) in [
        ("put of 1 MiB, 16 clients", 1 << 20, 16, 0),
        ("put of 100 KiB, 16 clients", 100 << 10, 16, 0),
        ("put of 100 KiB, 4 clients, 10 watchers", 100 << 10, 4, 10),
    ] {
        let data = Data { keys: 64, value_len, ..SMALL };
        table.start(1, |_| Ok(()))?;
        table.calls(case, Unit::PerSecond, async |url| {
            let mut callers =
                Callers::connect(url, (0..clients).map(|_| Request::Put(data))).await?;
            for _ in 0..watchers {
                callers.watch(vec![ALL.start.into()]).await?;
            }
            Ok(callers)
        })?;
    }
    Ok(())
}

fn small_values(table: &mut Table<'_>) -> Result<()> {
    table.start(1, |url| block_on(fill(url, SMALL, SMALL.keys)))?;
    let time = table.turn_time();
    table.row(
        "old page, beside 1000 puts a second",
        Unit::Milliseconds,
        async |url| {
            let revision = Client::connect(url).await?.header().await?.revision;
            let other = |number| PutRequest {
                key: format!("/other/{number}").into(),
                ..SMALL.put(0, number)
            };
            fill_with(url, SMALL.keys / 2, other).await?;
            Callers::connect(url, [Request::Page { revision }]).await
        },
        |member, callers| {
            let _writing = block_on(Steady::start(&member.url(), SMALL, 1000))?;
            block_on(callers.run_for(time))
        },
    )?;
    table.calls("read-only transaction, 64 clients", Unit::PerSecond, async |url| {
        let compare_and_get = |number| {
            let mut txn = compare_and_put(SMALL.put(number, 0));
            txn.success = std::mem::take(&mut txn.failure);
            Request::Txn(txn)
        };
        Callers::connect(url, (0..64).map(compare_and_get)).await
    })?;
    table.calls("put and its event", Unit::Milliseconds, async |url| {
        let watcher = Watcher::of_all(&Client::connect(url).await?).await?;
        Callers::connect(url, [Request::PutAndEvent(SMALL, watcher)]).await
    })
}

fn login_and_renewal(table: &mut Table<'_>) -> Result<()> {
    table.start(1, |url| users::enable(url, 1).map(drop))?;
    table.calls("login, 4 clients", Unit::PerSecond, async |url| {
        let Credentials { name, password } = Credentials::of(&users::user(0));
        let login = AuthenticateRequest { name, password };
        Callers::connect(url, (0..4).map(|_| Request::Login(login.clone()))).await
    })?;
    table.start(3, |_| Ok(()))?;
    table.calls("lease renewal at the leader of 3 members", Unit::Milliseconds, async |url| {
        Callers::connect(url, [Request::renewal(&Client::connect(url).await?).await?]).await
    })
}

/// The rows so far, and a running cluster of each contender.
struct Table<'a> {
    setting: &'a Setting<'a>,
    report: &'a mut Report,
    leaders: Vec<Member>,
    followers: Vec<Member>,
}

impl Table<'_> {
    /// Replaces the clusters by new ones, and calls `prepare` with the URL of each leader.
    fn start(&mut self, members: usize, prepare: impl Fn(&str) -> Result<()>) -> Result<()> {
        self.leaders.drain(..).chain(self.followers.drain(..)).try_for_each(Member::destroy)?;
        for contender in Contender::both(self.setting.args)? {
            let mut cluster = Member::cluster(&contender, self.setting.dir, members)?;
            prepare(&cluster[0].url())?;
            cluster[0].wait_until_idle_for(IDLE)?;
            self.leaders.push(cluster.remove(0));
            self.followers.extend(cluster);
        }
        Ok(())
    }

    /// Half a second by default.
    fn turn_time(&self) -> Duration {
        self.setting.args.budget(0).time / 12
    }

    /// Adds a row for the clients that `connect` makes for a leader's URL.
    fn calls(
        &mut self,
        case: &str,
        unit: Unit,
        connect: impl AsyncFn(&str) -> Result<Callers>,
    ) -> Result<()> {
        let time = self.turn_time();
        self.row(case, unit, connect, |_, callers| block_on(callers.run_for(time)))
    }

    /// Adds a row with the nanoseconds that `turn` returns.
    fn row<C>(
        &mut self,
        case: &str,
        unit: Unit,
        connect: impl AsyncFn(&str) -> Result<C>,
        turn: impl Fn(&mut Member, &mut C) -> Result<f64>,
    ) -> Result<()> {
        let mut contenders = Vec::new();
        for leader in &mut self.leaders {
            contenders.push((block_on(connect(&leader.url()))?, leader));
        }
        let samples = by_turns(
            &mut contenders,
            self.setting.args.budget(5),
            |(clients, leader), samples| {
                let time = turn(leader, clients);
                samples.push(time.map_err(|error| format!("{case}, {}: {error}", leader.name))?);
                leader.wait_until_idle_for(IDLE)
            },
        )?;
        let (mut row, rounds) =
            (Row::new(REQUESTS.name, case, unit), rounds(&self.leaders, &samples));
        cells(&mut row, &rounds);
        ratio(&mut row, "speed vs etcd", &rounds, (ETCD, OURS));
        self.report.rows.push(row);
        Ok(())
    }
}
