//! Clients that share keys: they read, write, and compare and swap, and note every call for the linearizability
//! checker.

use crate::cluster::{CALL_TIMEOUT, START_TIMEOUT};
use crate::{Client, Cluster, Failure, Outcome, eventually};
use oarlock_raftnode::testing::linearizability::{
    Call, CheckError, Limits, MapAnswer, MapModel, MapOperation, check,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

type MapCall = Call<MapOperation<String, String>, MapAnswer<String>>;

/// How many pairs of keys they share. The two keys of a pair are read and swapped together.
const PAIRS: usize = 4;

/// The threads of one round, spread over the members; they end when this is dropped.
#[derive(Debug)]
pub struct Sharers {
    threads: Vec<thread::JoinHandle<History>>,
    stop: Arc<AtomicBool>,
    prefix: String,
    begun: Instant,
}

/// The history of one client's calls.
#[derive(Debug)]
struct History {
    client: u64,
    /// The origin of the times, common to all clients.
    begun: Instant,
    calls: Vec<MapCall>,
}

impl History {
    /// Makes a call and records it. A failed write may take effect at any later time.
    fn call<T>(
        &mut self,
        operation: MapOperation<String, String>,
        call: impl FnOnce() -> Result<T, tonic::Status>,
        answer: impl FnOnce(&T) -> MapAnswer<String>,
    ) -> Option<T> {
        let called = self.begun.elapsed();
        let result = call().ok();
        let at = self.begun.elapsed();
        let answered = result.as_ref().map(|result| (at, answer(result)));
        self.calls.push(Call { client: self.client, operation, called, answered });
        result
    }

    /// Reads both keys of a pair at one instant: their values, and the revisions that wrote them.
    fn read(
        &mut self,
        client: &Client,
        pair: &str,
        serializable: bool,
    ) -> Option<[(Option<String>, i64); 2]> {
        let keys = keys(pair);
        let read = || {
            let page = client.range(&keys[0], &format!("{pair}c"), 0, serializable)?;
            Ok(keys.each_ref().map(|key| {
                let found = page.kvs.iter().find(|kv| kv.key == *key);
                found.map_or((None, 0), |kv| (Some(kv.value.clone()), kv.mod_revision))
            }))
        };
        let answer = |found: &[(Option<String>, i64); 2]| {
            MapAnswer::Read(found.iter().map(|(value, _)| value.clone()).collect())
        };
        self.call(MapOperation::Read(keys.to_vec()), read, answer)
    }
}

fn keys(pair: &str) -> [String; 2] {
    [format!("{pair}a"), format!("{pair}b")]
}

impl Sharers {
    /// Starts `count` clients. With `serializable` they read their member's local state, which gives stale answers that
    /// the checker must find; and every second client only reads, so that no write holds it up.
    #[must_use]
    pub fn start(
        cluster: &Cluster,
        count: usize,
        round: u32,
        serializable: bool,
        rng: &mut fastrand::Rng,
    ) -> Self {
        let (stop, begun) = (Arc::new(AtomicBool::new(false)), Instant::now());
        let prefix = format!("shared/{round:05}/");
        let threads = (0..count).map(|number| {
            let url = cluster.members[number % cluster.members.len()].flags.client_url();
            let (stop, prefix, mut rng) = (Arc::clone(&stop), prefix.clone(), rng.fork());
            let mut notes = History { client: number as u64, begun, calls: Vec::new() };
            thread::spawn(move || {
                if let Ok(client) = Client::new(&url, CALL_TIMEOUT) {
                    while !stop.load(Ordering::Relaxed) {
                        let pair = format!("{prefix}{}", rng.usize(0..PAIRS));
                        if serializable && number % 2 == 0 {
                            notes.read(&client, &pair, true);
                        } else {
                            turn(&mut notes, &client, &pair, serializable, &mut rng);
                        }
                    }
                }
                notes
            })
        });
        Self { threads: threads.collect(), stop, prefix, begun }
    }

    /// Stops the clients, reads every key once more through `client`, and checks the history. Returns the number of
    /// answers, and the contradiction if there is one.
    ///
    /// # Errors
    /// If a client panicked, the server does not answer, or the checker cannot decide.
    pub fn judge(mut self, client: &Client) -> Outcome<(u64, Option<String>)> {
        self.stop.store(true, Ordering::Relaxed);
        let mut last =
            History { client: self.threads.len() as u64, begun: self.begun, calls: Vec::new() };
        let mut history = Vec::new();
        for thread in self.threads.drain(..) {
            history.extend(thread.join().map_err(|_| Failure::new("a client panicked"))?.calls);
        }
        for pair in 0..PAIRS {
            let pair = format!("{}{pair}", self.prefix);
            eventually("a linearizable read", START_TIMEOUT, || last.read(client, &pair, false))?;
        }
        history.extend(last.calls);
        let answers = history.iter().filter(|call| call.answered.is_some()).count() as u64;
        let limits = Limits { time: Duration::from_secs(20), ..Limits::default() };
        match check(&MapModel::new(), &history, &limits) {
            Ok(()) => Ok((answers, None)),
            Err(CheckError::Contradiction(found)) => Ok((answers, Some(found.to_string()))),
            Err(undecided) => Err(undecided.into()),
        }
    }
}

impl Drop for Sharers {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Reads a pair, and then writes one key, or swaps one or both if nobody wrote them meanwhile. Nothing is written
/// before a read has been answered: otherwise a member that is down would leave thousands of writes without an answer.
fn turn(
    notes: &mut History,
    client: &Client,
    pair: &str,
    serializable: bool,
    rng: &mut fastrand::Rng,
) {
    let Some(found) = notes.read(client, pair, serializable) else {
        thread::sleep(Duration::from_millis(5));
        return;
    };

    // No two writes write the same value, so to expect a value is to expect the revision that wrote it.
    let value = format!("{}-{}", notes.client, notes.calls.len());
    let keys = keys(pair);
    let chosen = match rng.u8(0..8) {
        0 | 1 => {
            let key = &keys[rng.usize(0..2)];
            let operation = MapOperation::Write(vec![(key.clone(), Some(value.clone()))]);
            notes.call(operation, || client.put(key, &value), |_| MapAnswer::Written);
            return;
        }
        2 | 3 => 0..1,
        4 | 5 => 1..2,
        6 => 0..2,
        _ => return,
    };

    let (keys, found) = (&keys[chosen.clone()], &found[chosen]);
    let olds = found.iter().map(|(old, _)| old.clone());
    let expect = keys.iter().cloned().zip(olds).collect();
    let write = keys.iter().map(|key| (key.clone(), Some(value.clone()))).collect();
    let puts: Vec<_> = keys
        .iter()
        .zip(found)
        .map(|(key, (_, revision))| (key.as_str(), *revision, value.as_str()))
        .collect();
    let operation = MapOperation::Swap { expect, write };
    notes.call(operation, || client.swap(&puts), |done| MapAnswer::Swapped(*done));
}
