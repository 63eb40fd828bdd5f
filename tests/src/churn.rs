//! A client that creates and deletes the same few keys, and compacts the history.

use crate::cluster::CALL_TIMEOUT;
use crate::{Client, Cluster};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

/// Deletes keys and compacts the history until it is dropped.
#[derive(Debug)]
pub struct Churn {
    stop: Arc<AtomicBool>,
    thread: Option<thread::JoinHandle<()>>,
}

impl Churn {
    /// Starts the client, at a random member.
    #[must_use]
    pub fn start(cluster: &Cluster, rng: &mut fastrand::Rng) -> Self {
        let member = rng.usize(..cluster.members.len());
        let url = cluster.members[member].flags.client_url();
        let stop = Arc::new(AtomicBool::new(false));
        let (stopped, rng) = (Arc::clone(&stop), rng.fork());
        let thread = thread::spawn(move || {
            if let Ok(client) = Client::new(&url, CALL_TIMEOUT) {
                churn(&client, &stopped, rng);
            }
        });
        Self { stop, thread: Some(thread) }
    }
}

/// Failed calls are ignored, since no check relies on their outcome.
fn churn(client: &Client, stop: &AtomicBool, mut rng: fastrand::Rng) {
    while !stop.load(Ordering::Relaxed) {
        let key = format!("churn/{}", rng.u8(..8));
        let done = match rng.u8(..20) {
            0 => client.put(&key, "last").and_then(|latest| client.compact(latest)),
            1..8 => client.delete(&key).map(drop),
            _ => client.put(&key, &rng.u32(..).to_string()).map(drop),
        };
        if done.is_err() {
            thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Drop for Churn {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join(); // a panic was printed
        }
    }
}
