//! Clients that put one key after the other.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use oarlock_bench_harness::Result;
use tokio::task::JoinSet;

use crate::client::{Call, Client, Data};
use crate::measure;

/// Connections that clients share, if there are more clients than this: as many as in etcd's own benchmarks.
pub(crate) const CONNECTIONS: usize = 100;

/// Clients that write: each one waits for its answer before it puts again.
pub(crate) struct Writers {
    clients: Vec<Client>,
    data: Data,
    call: Call,
}

/// The measurements of one run of the clients.
#[derive(Default)]
pub(crate) struct Wrote {
    /// From the first put to the last answer.
    pub(crate) took: Duration,
    /// How long each put took, in nanoseconds.
    pub(crate) latencies: Vec<f64>,
}

impl Wrote {
    /// Time for a put, in nanoseconds, all clients together.
    pub(crate) fn time_a_put(&self) -> f64 {
        self.took.as_nanos() as f64 / self.latencies.len() as f64
    }
}

impl Writers {
    pub(crate) async fn connect(url: &str, clients: usize, data: Data) -> Result<Self> {
        Self::spread(&[url.to_owned()], clients, data, Call::Put).await
    }

    /// Clients that make `call` in place of each put, with connections to `urls` by turns.
    pub(crate) async fn spread(
        urls: &[String],
        clients: usize,
        data: Data,
        call: Call,
    ) -> Result<Self> {
        let mut connections = Vec::new();
        for url in urls.iter().cycle().take(clients.min(CONNECTIONS)) {
            connections.push(Client::connect(url).await?);
        }
        let clients = connections.iter().cycle().take(clients).cloned().collect();
        Ok(Self { clients, data, call })
    }

    /// All clients put random keys for `time`.
    pub(crate) async fn run_for(&self, time: Duration) -> Result<Wrote> {
        let end = Instant::now() + time;
        self.run(move |_| Instant::now() < end).await
    }

    /// All clients put random keys, so many times together.
    pub(crate) async fn run_times(&self, puts: usize) -> Result<Wrote> {
        let each = puts / self.clients.len();
        self.run(move |done| done < each).await
    }

    /// All clients put random keys while `goes_on` returns true for the number of puts that a client has done.
    async fn run(&self, goes_on: impl Fn(usize) -> bool + Clone + Send + 'static) -> Result<Wrote> {
        let mut tasks = JoinSet::new();
        let (begun, data, call) = (Instant::now(), self.data, self.call);
        for mut client in self.clients.iter().cloned() {
            let goes_on = goes_on.clone();
            tasks.spawn(async move {
                let (mut random, mut latencies) = (fastrand::Rng::new(), Vec::new());
                while goes_on(latencies.len()) {
                    let put = data.put(random.u64(..data.keys), measure::now());
                    let begun = Instant::now();
                    client.call(call, put).await?;
                    latencies.push(begun.elapsed().as_nanos() as f64);
                }
                Ok(latencies)
            });
        }
        let latencies: Vec<Vec<f64>> = tasks.join_all().await.into_iter().collect::<Result<_>>()?;
        Ok(Wrote { took: begun.elapsed(), latencies: latencies.concat() })
    }
}

/// Puts at a steady rate until this is dropped, however long each takes.
pub(crate) struct Steady(Arc<AtomicBool>);

impl Steady {
    /// Begins to put random keys, `rate` times a second.
    pub(crate) async fn start(url: &str, data: Data, rate: u32) -> Result<Self> {
        let client = Client::connect(url).await?;
        let stopped = Arc::<AtomicBool>::default();
        let stop = Arc::clone(&stopped);
        tokio::spawn(async move {
            let mut due = tokio::time::interval(Duration::from_secs(1) / rate);
            while !stop.load(Ordering::Relaxed) {
                due.tick().await;
                let put = data.put(fastrand::u64(..data.keys), measure::now());
                let mut client = client.clone();
                // One that fails is missing in the load, and fails the reads as well.
                tokio::spawn(async move { client.put(put).await.is_ok() });
            }
        });
        Ok(Self(stopped))
    }
}

impl Drop for Steady {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
