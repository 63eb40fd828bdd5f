//! Callers that are tasks on a tokio runtime.

use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_bench_harness::turns::Turn;
use oarlock_bench_harness::{Error, Result};
use tokio::runtime::{Builder, Runtime};

/// A handle of a leader.
pub(crate) trait Writer: Clone + Send + Sync + 'static {
    /// Proposes a copy of `data`, and ends when that is applied.
    fn write(&self, data: &[u8]) -> impl Future<Output = Result<()>> + Send;
}

pub(crate) fn runtime(name: &str, workers: usize) -> Result<Runtime> {
    Ok(Builder::new_multi_thread()
        .worker_threads(workers)
        .thread_name(name)
        .enable_all()
        .build()?)
}

/// The load of one turn, as in openraft's benchmark: each caller has one write in flight.
pub(crate) struct Tasks<'a> {
    pub(crate) runtime: &'a Runtime,
    pub(crate) callers: usize,
    /// Writes of each caller.
    pub(crate) writes: usize,
    pub(crate) data: Bytes,
}

impl Tasks<'_> {
    pub(crate) fn turn<'a>(&'a self, writer: &'a impl Writer) -> Turn<'a, Error> {
        Box::new(|samples| self.run(writer).map(|took| samples.push(took)))
    }

    /// Returns the mean nanoseconds for a write.
    pub(crate) fn run(&self, writer: &impl Writer) -> Result<f64> {
        let (writer, data) = (writer.clone(), self.data.clone());
        let Self { callers, writes, .. } = *self;
        // A task, so that no thread but the runtime's is woken while the time runs.
        let turn = self.runtime.spawn(async move {
            let begun = Instant::now();
            let caller = |_| {
                let (writer, data) = (writer.clone(), data.clone());
                tokio::spawn(async move {
                    for _ in 0..writes {
                        writer.write(&data).await?;
                    }
                    Result::<_>::Ok(())
                })
            };
            for caller in (0..callers).map(caller).collect::<Vec<_>>() {
                caller.await??;
            }
            Ok(begun.elapsed().as_nanos() as f64 / (callers * writes) as f64)
        });
        self.runtime.block_on(turn)?
    }
}

/// The load of one turn in which writes arrive at random (a Poisson process), and wait for no other.
pub(crate) struct Arrivals<'a> {
    pub(crate) runtime: &'a Runtime,
    pub(crate) per_second: u32,
    pub(crate) writes: usize,
    pub(crate) seed: u64,
    pub(crate) data: Bytes,
}

impl Arrivals<'_> {
    /// Returns the nanoseconds from each arrival to its answer. This thread keeps the time, because tokio's timers
    /// count whole milliseconds.
    pub(crate) fn run(&self, writer: &impl Writer) -> Result<Vec<f64>> {
        let mut random = fastrand::Rng::with_seed(self.seed);
        let mut next = Instant::now();
        let mut writes = Vec::with_capacity(self.writes);
        for _ in 0..self.writes {
            let gap = -(1.0 - random.f64()).ln() / f64::from(self.per_second);
            next += Duration::from_secs_f64(gap);
            std::thread::sleep(next.saturating_duration_since(Instant::now()));

            let arrived = next; // a contender that keeps this thread from running pays for that
            let writer = writer.clone();
            let data = self.data.clone();
            writes.push(self.runtime.spawn(async move {
                writer.write(&data).await?;
                Result::<_>::Ok(arrived.elapsed().as_nanos() as f64)
            }));
        }
        writes.into_iter().map(|write| self.runtime.block_on(write)?).collect()
    }
}
