//! The workloads, by name.

mod calls;
mod distant;
mod large;
mod requests;
mod size;
mod users;

use std::path::Path;

use oarlock_bench_harness::chart::Chart;
use oarlock_bench_harness::turns::{Budget, take_turns};
use oarlock_bench_harness::{Bench, Error, Result};

use crate::client::Data;
use crate::contender::{Contender, ETCD, Member, OURS, etcd_version};
use crate::measure::Rounds;

pub(crate) const BENCH: Bench = Bench {
    name: "server",
    title: "oarlock beside etcd",
    about: "All servers run with `--snapshot-count=10000 --quota-backend-bytes=8589934592`, and share the cores and \
            the disk with their clients.",
    published: &[calls::TONIC, requests::REQUESTS, distant::DISTANT, size::SIZE],
    others: &[
        calls::ONE,
        calls::THREE,
        calls::READS,
        calls::VALUES,
        calls::TXNS,
        large::LARGE,
        size::BESIDE_ETCD,
        users::USERS,
    ],
    chart: Some(Chart {
        work: "tonic",
        title: "Puts and linearizable reads of 128 B from gRPC clients",
        axis: "calls per second, median (longer is better)",
        ours: &[(OURS, OURS)],
        others: &[(ETCD, ETCD)],
    }),
    real_time: false,
    peer_version: etcd_version,
    child: |_| Err("the bench has no processes of its own".into()),
};

/// Small keys, as most workloads write them.
const SMALL: Data = Data { keys: 100_000, key_len: 24, value_len: 256 };
/// The same with shorter values, where the cost of a call is measured.
const TINY: Data = Data { value_len: 128, ..SMALL };

/// A member of each contender, with its data below `dir`.
fn members(contenders: &[Contender], dir: &Path) -> Result<Vec<Member>> {
    contenders.iter().map(|contender| Member::alone(contender, dir)).collect()
}

/// The samples of each member, with its name.
fn rounds<'a>(members: &[Member], samples: impl IntoIterator<Item = &'a Vec<f64>>) -> Rounds<'a> {
    members.iter().map(|member| member.name).zip(samples.into_iter().map(Vec::as_slice)).collect()
}

/// Lets `turn` call each of `members` by turns, and returns the samples of each.
fn by_turns<M>(
    members: &mut [M],
    budget: Budget,
    turn: impl Fn(&mut M, &mut Vec<f64>) -> Result<()>,
) -> Result<Vec<Vec<f64>>> {
    let turn = &turn;
    let mut contenders: Vec<_> = members
        .iter_mut()
        .map(|member| -> oarlock_bench_harness::turns::Turn<'_, Error> {
            Box::new(move |samples| turn(member, samples))
        })
        .collect();
    take_turns(&mut contenders, budget)
}
