//! Three members with a large state that is overwritten: their peaks of memory and disk, a restart, and a join.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use oarlock_bench_harness::Result;
use oarlock_bench_harness::report::{Row, Unit};
use oarlock_bench_harness::turns::summary;
use oarlock_bench_harness::work::{Setting, Work};
use tokio::task::JoinSet;

use crate::client::{Client, Data, block_on};
use crate::contender::{Contender, ETCD, Member, OURS};
use crate::measure::{Rounds, cells, ratio};

/// The size of the state with its history, unless `--mebibytes` gives another.
const STATE_MEBIBYTES: usize = 1024;
/// A compaction follows each time that one in this many of the keys' bytes was overwritten.
const COMPACTIONS: u64 = 10;
const CLIENTS: usize = 16;

/// The puts of one transaction: how many, and their keys' and values' lengths. `oarlock` stores short and long values
/// in different ways, so each kind makes up half of the bytes.
const PUTS: [(u64, usize, usize); 2] = [(16, 32, 1 << 10), (2, 33, 8 << 10)];

pub(super) const SIZE: Work = Work {
    name: "size",
    title: "a large state on three members",
    notes: "Half of the bytes are values of 1 KiB, and half of 8 KiB. 16 clients overwrite random keys, and compact \
            after each tenth of the state, which includes that history. *Heap* is resident memory without mapped \
            files. The returning member has missed so much that it needs the leader's snapshot. *Planned* follows \
            [the advice on sizes](../operate/sizing.md#plan-memory-and-disk), whose fixed part weighs less in a larger \
            state. `--mebibytes` sets the size.",
    run: |setting, report| {
        let peaks = measure(&Contender::ours(setting.args)?, setting.dir, load(setting))?;
        let planned =
            |factor: f64, mebibytes: u32| factor * peaks.state + f64::from(mebibytes << 20);
        for (case, peak, planned) in [
            ("heap of the leader", peaks.leader_heap, planned(1.5, 500)),
            ("heap of a restarted member", peaks.restarted_heap, planned(1.5, 500)),
            ("heap of a new member", peaks.new_heap, planned(1.5, 500)),
            ("heap of a returning member", peaks.returning_heap, planned(2.1, 500)),
            ("disk of any member", peaks.disk, planned(3.0, 1024)),
        ] {
            let mut row = Row::new(SIZE.name, case, Unit::Mebibytes);
            for (name, bytes) in [("state", peaks.state), ("planned", planned), ("peak", peak)] {
                row.cell(name, summary(&[bytes]));
            }
            row.figure("peak vs state", peak / peaks.state);
            report.rows.push(row);
        }
        Ok(())
    },
};

pub(super) const BESIDE_ETCD: Work = Work {
    name: "etcd-size",
    title: "as `size`, beside etcd and with times",
    notes: "The heap leaves out etcd's database, which is mapped. Times are measured once. They end with the member's \
            first linearizable read, and that of a join begins with `member add`.",
    run: |setting, report| {
        let load = load(setting);
        let mut all = Vec::new();
        for contender in Contender::both(setting.args)? {
            all.push((contender.name, measure(&contender, setting.dir, load)?));
        }
        let row = |case, unit, figure: fn(&Measured) -> &f64| {
            let rounds: Rounds<'_> =
                all.iter().map(|(name, it)| (*name, std::slice::from_ref(figure(it)))).collect();
            let mut row = Row::new(BESIDE_ETCD.name, case, unit);
            cells(&mut row, &rounds);
            (row, rounds)
        };
        let bytes = |case, figure| {
            let (mut row, _) = row(case, Unit::Mebibytes, figure);
            row.figure("oarlock vs state", row.p50(OURS) / load.state());
            row
        };
        let time = |case, figure| {
            let (mut row, rounds) = row(case, Unit::Milliseconds, figure);
            ratio(&mut row, "time vs etcd", &rounds, (OURS, ETCD));
            row
        };
        report.rows.extend([
            row("state", Unit::Mebibytes, |it| &it.state).0,
            bytes("heap, leader", |it| &it.leader_heap),
            bytes("heap, restarted member", |it| &it.restarted_heap),
            bytes("heap, new member", |it| &it.new_heap),
            bytes("heap, returning member", |it| &it.returning_heap),
            bytes("disk", |it| &it.disk),
            time("restart", |it| &it.restart),
            time("return", |it| &it.comeback),
            time("join", |it| &it.join),
            time("all overwrites", |it| &it.overwrites),
        ]);
        Ok(())
    },
};

fn load(setting: &Setting<'_>) -> Load {
    let mebibytes = setting.args.mebibytes.unwrap_or(setting.args.scaled(STATE_MEBIBYTES));
    Load::of((mebibytes as u64) << 20)
}

/// The figures of one contender, in bytes and nanoseconds.
struct Measured {
    state: f64,
    leader_heap: f64,
    restarted_heap: f64,
    new_heap: f64,
    returning_heap: f64,
    disk: f64,
    restart: f64,
    comeback: f64,
    join: f64,
    overwrites: f64,
}

/// Contenders run one after the other, because two clusters of this size do not fit into a usual machine.
fn measure(contender: &Contender, dir: &Path, load: Load) -> Result<Measured> {
    let [leader, mut second, mut third] = Member::cluster(contender, dir, 3)?
        .try_into()
        .map_err(|_| "the cluster does not have three members")?;
    let url = leader.url();
    let [leader_peaks, second_peaks, third_peaks] = [&leader, &second, &third].map(Member::peaks);
    block_on(load.write(&url, load.transactions, Keys::InOrder))?;

    third.stop()?;
    let mut overwrites = block_on(load.overwrite(&url, 0.75))?;
    let begun = Instant::now();
    third.start()?;
    let returning = third.peaks();
    third.wait()?;
    let comeback = begun.elapsed();

    second.stop()?;
    let begun = Instant::now();
    second.start()?;
    let restarted = second.peaks();
    second.wait()?;
    let restart = begun.elapsed();

    let (fourth, added) = third.replace(&[&leader, &second], dir)?;
    let new = fourth.peaks();
    fourth.wait()?;
    let join = added.elapsed();

    overwrites += block_on(load.overwrite(&url, 0.5))?;
    let members = [leader, second, fourth];
    members.iter().try_for_each(Member::wait_until_idle)?;
    let all = [&leader_peaks, &second_peaks, &third_peaks, &returning, &restarted, &new];
    let measured = Measured {
        state: load.state(),
        leader_heap: leader_peaks.get().heap,
        restarted_heap: restarted.get().heap,
        new_heap: new.get().heap,
        returning_heap: returning.get().heap,
        disk: all.iter().map(|peaks| peaks.get().disk).fold(0.0, f64::max),
        restart: restart.as_nanos() as f64,
        comeback: comeback.as_nanos() as f64,
        join: join.as_nanos() as f64,
        overwrites: overwrites.as_nanos() as f64,
    };
    members.into_iter().try_for_each(Member::destroy)?;
    Ok(measured)
}

/// The keys of a state, and the transactions that write them.
#[derive(Clone, Copy)]
struct Load {
    /// How many transactions write each key once.
    transactions: u64,
}

#[derive(Clone, Copy)]
enum Keys {
    InOrder,
    Random,
}

impl Load {
    /// The load whose state takes about `bytes` with its history.
    fn of(bytes: u64) -> Self {
        Self { transactions: bytes * COMPACTIONS / (COMPACTIONS + 1) / Self::transaction_bytes() }
    }

    fn transaction_bytes() -> u64 {
        PUTS.iter().map(|(count, key, value)| count * (key + value) as u64).sum()
    }

    /// The bytes of keys and values, with the history just before a compaction.
    fn state(self) -> f64 {
        ((self.transactions + self.transactions / COMPACTIONS) * Self::transaction_bytes()) as f64
    }

    /// Overwrites this share of the state, and returns how long that took.
    async fn overwrite(self, url: &str, share: f64) -> Result<Duration> {
        let (begun, mut left) = (Instant::now(), (self.state() * share) as u64);
        while left >= Self::transaction_bytes() {
            let count =
                (self.transactions / COMPACTIONS).clamp(1, left / Self::transaction_bytes());
            self.write(url, count, Keys::Random).await?;
            Client::connect(url).await?.compact().await?;
            left -= count * Self::transaction_bytes();
        }
        Ok(begun.elapsed())
    }

    async fn write(self, url: &str, transactions: u64, keys: Keys) -> Result<()> {
        let (next, mut clients) = (Arc::new(AtomicU64::new(0)), JoinSet::new());
        for _ in 0..CLIENTS {
            let (mut client, next) = (Client::connect(url).await?, Arc::clone(&next));
            clients.spawn(async move {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= transactions {
                        return Ok(());
                    }
                    let puts = PUTS.into_iter().flat_map(|(count, key_len, value_len)| {
                        let data = Data { keys: count * self.transactions, key_len, value_len };
                        // Each put has keys of its own, because a transaction must not write one twice.
                        (0..count).map(move |put| {
                            let row = match keys {
                                Keys::InOrder => number,
                                Keys::Random => fastrand::u64(..self.transactions),
                            };
                            data.put(row * count + put, number * count + put)
                        })
                    });
                    client.put_all(puts.collect()).await?;
                }
            });
        }
        clients.join_all().await.into_iter().collect()
    }
}
