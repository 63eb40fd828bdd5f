//! What watches cost: one of everything, and many of a key each.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use oarlock_bench_harness::Result;
use oarlock_bench_harness::report::{Row, Unit};
use oarlock_bench_harness::work::Work;
use tokio::sync::oneshot;

use super::{SMALL, by_turns, members, rounds};
use crate::client::{Call, Client, Data, block_on};
use crate::contender::{Contender, ETCD, Member, OURS};
use crate::load::{Generator, Load};
use crate::measure::{self, cells, p99, ratio};
use crate::watcher::Watcher;
use crate::writers::{Writers, Wrote};

/// How long a server is called before the next one's turn.
const TURN: Duration = Duration::from_millis(300);
/// Clients that write meanwhile.
const WRITERS: usize = 64;
/// How long events may take to arrive.
const PATIENCE: Duration = Duration::from_secs(30);

pub(super) const WATCH: Work = Work {
    name: "watch",
    title: "one watch of all keys",
    notes: "The light load generator's 64 clients put 256 B. The delay counts from the start of a put.",
    run: |setting, report| {
        let members = members(&Contender::both(setting.args)?, setting.dir)?;
        let mut watched = Vec::new();
        for member in &members {
            let watcher = block_on(async {
                let client = Client::connect(&member.url()).await?;
                Watcher::of_all(&client).await
            })?;
            let writers =
                Load::connect(Generator::Light, &[member.url()], WRITERS, SMALL, Call::Put)?;
            watched.push((writers, watcher, Vec::new()));
        }
        let budget = setting.args.longer(200);
        let samples = by_turns(&mut watched, budget, |(writers, watcher, tails), samples| {
            let begun = Instant::now();
            let (done, wrote) = oneshot::channel();
            let delays = std::thread::scope(|scope| {
                scope.spawn(|| drop(done.send(writers.run_for(TURN))));
                block_on(watch(wrote, watcher))
            })?;
            samples.push(begun.elapsed().as_nanos() as f64 / delays.len() as f64);
            tails.push(p99(&delays));
            Ok(())
        })?;
        let events = rounds(&members, &samples);
        let mut row = Row::new(WATCH.name, "time for an event", Unit::Microseconds);
        cells(&mut row, &events);
        ratio(&mut row, "time vs etcd", &events, (OURS, ETCD));
        report.rows.push(row);
        let mut row = Row::new(WATCH.name, "delay of an event, p99", Unit::Milliseconds);
        let delays = rounds(&members, watched.iter().map(|(_, _, tails)| tails));
        cells(&mut row, &delays);
        ratio(&mut row, "delay vs etcd", &delays, (OURS, ETCD));
        report.rows.push(row);
        Ok(())
    },
};

/// One turn: returns the delay of each event, in nanoseconds.
async fn watch(
    mut writing: oneshot::Receiver<Result<Wrote>>,
    watcher: &mut Watcher,
) -> Result<Vec<f64>> {
    let (mut delays, mut expected) = (Vec::new(), usize::MAX);
    while delays.len() < expected {
        tokio::select! {
            wrote = &mut writing, if expected == usize::MAX => expected = wrote??.latencies.len(),
            response = tokio::time::timeout(PATIENCE, watcher.responses.message()) => {
                let (now, response) = (measure::now(), response??.ok_or("the watch ended")?);
                for kv in response.events.iter().filter_map(|event| event.kv.as_ref()) {
                    let stamp = kv.value.first_chunk().ok_or("a value without a stamp")?;
                    delays.push((now - u64::from_be_bytes(*stamp)) as f64);
                }
            }
        }
    }
    Ok(delays)
}

/// Keys that are watched, each by a watch of its own.
const WATCHED: Data = Data { keys: 10_000, ..SMALL };
const CONNECTIONS: usize = 100;

pub(super) const WATCHERS: Work = Work {
    name: "watchers",
    title: "10,000 watches of one key each",
    notes: "Resident memory after 100,000 events over 100 connections.",
    run: |setting, report| {
        let contenders = Contender::both(setting.args)?;
        let puts = setting.args.scaled(100_000);
        for (case, watches) in [("100 watches a stream", 100), ("a stream each", 1)] {
            let mut samples = vec![Vec::new(); contenders.len()];
            for _ in 0..setting.args.repeats() {
                for (contender, samples) in contenders.iter().zip(&mut samples) {
                    let member = Member::alone(contender, setting.dir)?;
                    samples.push(block_on(crowd(&member, watches, puts))?);
                }
            }
            let mut row = Row::new(WATCHERS.name, case, Unit::Mebibytes);
            let names = contenders.iter().map(|contender| contender.name);
            let rounds = names.zip(samples.iter().map(Vec::as_slice)).collect();
            cells(&mut row, &rounds);
            ratio(&mut row, "memory vs etcd", &rounds, (OURS, ETCD));
            report.rows.push(row);
        }
        Ok(())
    },
};

/// The memory of `member` once 10,000 watches, so many to a stream, have seen `puts` puts.
async fn crowd(member: &Member, watches: usize, puts: usize) -> Result<f64> {
    let events = Arc::<AtomicU64>::default();
    let keys: Vec<_> = (0..WATCHED.keys).map(|number| WATCHED.key(number)).collect();
    for keys in keys.chunks(keys.len() / CONNECTIONS) {
        let client = Client::connect(&member.url()).await?;
        for keys in keys.chunks(watches) {
            Watcher::of_keys(&client, keys.to_vec()).await?.count(&events);
        }
    }
    let wrote = Writers::connect(&member.url(), WRITERS, WATCHED).await?.run_times(puts).await?;
    let end = Instant::now() + PATIENCE;
    while events.load(Ordering::Relaxed) < wrote.latencies.len() as u64 {
        if Instant::now() > end {
            return Err("events are missing".into());
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    member.resident()
}
