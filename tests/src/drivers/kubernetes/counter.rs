//! Clients that each count up in an object of their own, by compare-and-swap, and look for every acknowledged count in
//! a consistent list.

use super::STEP_TIMEOUT;
use super::api::{self, Api};
use crate::failure::ensure;
use crate::{Failure, Outcome, eventually};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fmt, thread};

const COUNTERS_PER_COLLECTION: usize = 3;

/// The acknowledged writes of each counter that count as progress.
const PROGRESS: u64 = 10;

/// The count in an object, if it is a counter.
pub(super) fn count(object: &Value) -> Option<u64> {
    object["metadata"]["annotations"]["count"].as_str()?.parse().ok()
}

/// What the counters have met during one fault.
#[derive(Debug, Default)]
pub(super) struct Tally {
    acknowledged: u64,
    /// The longest time between two acknowledged writes of one counter.
    longest_wait: Duration,
    /// The errors of writes and lists.
    pub(super) failed: Vec<String>,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged, longest_wait, failed } = self;
        write!(f, "{acknowledged} writes, none lost, at most {longest_wait:.1?} apart; ")?;
        write!(f, "{} requests failed", failed.len())?;
        failed.first().map_or(Ok(()), |first| write!(f, ", the first with {first}"))
    }
}

#[derive(Clone, Debug)]
pub(super) struct Counters {
    api: Api,
    all: Vec<Counter>,
}

impl Counters {
    /// Creates counters in each collection. Beside it stand the fields that its objects must have.
    pub(super) fn create(api: &Api, kinds: &[(&'static str, Value)]) -> Outcome<Self> {
        let mut all = Vec::new();
        for (collection, fields) in kinds {
            for number in 0..COUNTERS_PER_COLLECTION {
                let (name, mut object) = (format!("counter-{number}"), fields.clone());
                object["metadata"] = json!({"name": name, "annotations": {"count": "0"}});
                api.create(collection, &object)?;
                all.push(Counter { collection, name, known: 0, sent: 0 });
            }
        }
        Ok(Self { api: api.clone(), all })
    }

    /// Counts before, during and after `act`. That gets a function which waits until every counter has advanced.
    ///
    /// Fails if an acknowledged count is lost, a list is stale, or the counters do not advance.
    pub(super) fn count_during(
        &mut self,
        act: impl FnOnce(&dyn Fn() -> Outcome) -> Outcome,
    ) -> Outcome<Tally> {
        let (api, stop, tally) = (&self.api, &AtomicBool::new(false), &Mutex::default());
        let writes: Vec<AtomicU64> = self.all.iter().map(|_| AtomicU64::new(0)).collect();
        thread::scope(|scope| {
            let threads: Vec<_> = (self.all.iter_mut().zip(&writes))
                .map(|(counter, writes)| scope.spawn(move || counter.run(api, stop, writes, tally)))
                .collect();
            let progress = || {
                let now = || writes.iter().map(|writes| writes.load(Ordering::Relaxed));
                let before: Vec<u64> = now().collect();
                eventually("writes of every counter", STEP_TIMEOUT, || {
                    let advanced = now().zip(&before).all(|(now, before)| now >= before + PROGRESS);
                    (advanced || threads.iter().any(|thread| thread.is_finished())).then_some(())
                })
                .map_err(|failure| Failure::new(format!("{failure}: {}", tally.lock())))
            };
            let acted = progress().and_then(|()| act(&progress)).and_then(|()| progress());
            stop.store(true, Ordering::Relaxed);
            let panicked = |_| Err(Failure::new("a counter panicked"));
            threads.into_iter().try_for_each(|thread| thread.join().unwrap_or_else(panicked))?;
            acted
        })?;
        Ok(std::mem::take(&mut *tally.lock()))
    }
}

#[derive(Clone, Debug)]
struct Counter {
    collection: &'static str,
    name: String,
    /// The highest count that was acknowledged or listed.
    known: u64,
    /// The highest count that was sent; one without an answer may have been written.
    sent: u64,
}

impl Counter {
    /// Lists and writes in turn. It stops after a list, so that the last write is checked too.
    fn run(
        &mut self,
        api: &Api,
        stop: &AtomicBool,
        writes: &AtomicU64,
        tally: &Mutex<Tally>,
    ) -> Outcome {
        let path = format!("{}/{}", self.collection, self.name);
        let mut last_write = Instant::now();

        loop {
            let stops = stop.load(Ordering::Relaxed);
            let written = match api.get(self.collection) {
                Ok(list) if stops => return self.find_in(&list).map(drop),
                Err(failure) if stops => return Err(failure),
                Ok(list) => {
                    let mut object = self.find_in(&list)?.clone();
                    self.sent = self.known + 1;
                    object["metadata"]["annotations"]["count"] = self.sent.to_string().into();
                    api.update(&path, &object)
                }
                Err(failure) => Err(failure),
            };

            let mut tally = tally.lock();
            match written {
                Ok(_) => {
                    self.known = self.sent;
                    writes.fetch_add(1, Ordering::Relaxed);
                    tally.acknowledged += 1;
                    tally.longest_wait = tally.longest_wait.max(last_write.elapsed());
                    last_write = Instant::now();
                }
                Err(failure) => tally.failed.push(failure.to_string()),
            }
            drop(tally);

            thread::sleep(Duration::from_millis(10)); // leaves some CPU to the controllers
        }
    }

    /// The counter's object in a consistent list. Fails unless it has a count that the writes so far explain.
    fn find_in<'a>(&mut self, list: &'a Value) -> Outcome<&'a Value> {
        let Self { collection, name, known, sent } = self;
        let found = api::items(list).find(|object| api::name(object) == name);
        let found = found.and_then(|object| Some((object, count(object)?)));
        let (object, listed) =
            found.ok_or_else(|| Failure::new(format!("LOST: {collection}/{name}")))?;
        ensure(listed >= *known, || {
            format!("LOST: {collection}/{name} is {listed} after {known}")
        })?;
        ensure(listed <= *sent, || {
            format!("WRONG: {collection}/{name} is {listed}, which was never sent")
        })?;
        *known = listed;
        Ok(object)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(name: &str, count: &str) -> Value {
        json!({"items": [{"metadata": {"name": name, "annotations": {"count": count}}}]})
    }

    #[test]
    fn a_list_has_the_acknowledged_count_or_one_that_got_no_answer() {
        let mut counter = Counter { collection: "things", name: "c".into(), known: 5, sent: 6 };
        counter.find_in(&list("other", "5")).expect_err("gone");
        counter.find_in(&list("c", "4")).expect_err("lost");
        counter.find_in(&list("c", "7")).expect_err("never sent");
        counter.find_in(&list("c", "5")).expect("acknowledged");
        counter.find_in(&list("c", "6")).expect("sent");
        counter.find_in(&list("c", "5")).expect_err("older than the list before");
    }
}
