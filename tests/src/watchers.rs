//! Clients that keep copies of all keys by watching them, while members are killed and history is compacted.
//!
//! Each copy is kept by 250 watches on one stream. The client moves from member to member, and resumes after the last
//! revision that it got. A key's version shows at once that a change was skipped or repeated. A missing last change
//! shows when the copy is compared with the store.

mod connection;
mod copy;

use crate::cluster::START_TIMEOUT;
use crate::{Client, Cluster, Failure, Outcome, eventually};
use copy::{Copied, KeyCopy};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

/// Copies of all keys, each with a thread of its own; they end when this is dropped.
#[derive(Debug)]
pub struct Watchers {
    copies: Vec<Arc<Shared>>,
    threads: Vec<thread::JoinHandle<()>>,
    /// The revision at which the copies were compared last.
    compared: i64,
}

/// Counters of the watchers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Watched {
    /// Changes.
    pub events: u64,
    /// Connections that they have lost or left.
    pub connections: u64,
    /// Watches that were ended by a compaction.
    pub compacted: u64,
}

#[derive(Debug)]
struct Shared {
    stop: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    copy: KeyCopy,
    connections: u64,
    /// The contradiction that stopped this watcher.
    wrong: Option<String>,
}

impl Watchers {
    /// Starts `count` watchers, each with its own copy.
    ///
    /// # Errors
    /// If there are no threads for them.
    pub fn start(cluster: &Cluster, count: usize, rng: &mut fastrand::Rng) -> Outcome<Self> {
        let urls: Vec<String> =
            cluster.members.iter().map(|member| member.flags.client_url()).collect();
        let mut this = Self { copies: Vec::new(), threads: Vec::new(), compared: 0 };
        for number in 0..count {
            let copy = KeyCopy::new(number % 2 == 0);
            let state = Mutex::new(State { copy, connections: 0, wrong: None });
            let shared = Arc::new(Shared { stop: AtomicBool::new(false), state });
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let (urls, rng) = (urls.clone(), rng.fork());
            this.copies.push(Arc::clone(&shared));
            this.threads.push(thread::spawn(move || {
                runtime.block_on(connection::follow(&urls, &shared, rng));
            }));
        }
        Ok(this)
    }

    /// The counters of all watchers, added up.
    #[must_use]
    pub fn told(&self) -> Watched {
        self.copies.iter().fold(Watched::default(), |sum, shared| {
            let state = shared.state.lock();
            Watched {
                events: sum.events + state.copy.events,
                connections: sum.connections + state.connections,
                compacted: sum.compacted + state.copy.compacted,
            }
        })
    }

    /// Waits until each copy has reached the store's revision, and compares the number of keys, and the keys that were
    /// written since the last call. Returns a line for each copy that differs. Other clients should not write
    /// meanwhile.
    ///
    /// # Errors
    /// If the server does not answer, or the copies do not get there in time.
    pub fn compare(&mut self, client: &Client) -> Outcome<Vec<String>> {
        let mut waits_for = String::new();
        let compared = eventually("copies at the revision of the store", START_TIMEOUT, || {
            // A stream reports progress only if none of its watches begins after the latest revision, so write one
            // more.
            let state = client
                .put("churn/compared", "")
                .and_then(|_| client.written_since(self.compared))
                .map_err(|status| waits_for = status.to_string());
            let (count, page) = state.ok()?;
            let wait = || self.copies.iter().all(|shared| shared.is_at(page.revision));
            eventually("the copies", START_TIMEOUT / 10, || wait().then_some(())).ok()?;
            let wrong = self.copies.iter().map(|shared| shared.compare(count, &page));
            let wrong: Option<Vec<Option<String>>> = wrong.collect();
            if wrong.is_none() {
                waits_for = format!("a write came after revision {}", page.revision);
            }
            Some((page.revision, wrong?))
        });
        let (revision, wrong) = compared.map_err(|failure| {
            let reached = self.copies.iter().map(|shared| shared.state.lock().copy.reached());
            let reached: Vec<i64> = reached.collect();
            Failure::new(format!("{failure}: they are at {reached:?}; {waits_for}"))
        })?;
        self.compared = revision;
        Ok(wrong.into_iter().flatten().collect())
    }
}

impl Shared {
    /// Whether the copy has everything up to `revision`, or never will.
    fn is_at(&self, revision: i64) -> bool {
        let state = self.state.lock();
        state.wrong.is_some() || state.copy.reached() >= revision
    }

    /// The first difference from a page of the store, if any. The outer `None`: the copy is at a later revision.
    fn compare(&self, count: i64, page: &crate::Page) -> Option<Option<String>> {
        let state = self.state.lock();
        if state.wrong.is_some() {
            return Some(state.wrong.clone());
        }
        let keys = &state.copy.keys;
        if keys.values().any(|copied| copied.revision > page.revision) {
            return None;
        }
        let is_same = |copied: &Copied, kv: &crate::KeyValue| {
            copied.value == kv.value.as_bytes()
                && (copied.revision, copied.version) == (kv.mod_revision, kv.version)
        };
        let differs = page.kvs.iter().find_map(|kv| {
            let copied = keys.get(kv.key.as_bytes());
            let differs = copied.is_none_or(|copied| !is_same(copied, kv));
            differs.then(|| format!("{kv:?} is {copied:?} in a copy"))
        });
        let has_all = keys.len() as i64 == count;
        Some(
            differs.or_else(|| {
                (!has_all).then(|| format!("{count} keys are {} in a copy", keys.len()))
            }),
        )
    }
}

impl Drop for Watchers {
    fn drop(&mut self) {
        for shared in &self.copies {
            shared.stop.store(true, Ordering::Relaxed);
        }
        for thread in self.threads.drain(..) {
            let _ = thread.join(); // a panic was printed
        }
    }
}
