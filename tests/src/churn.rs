//! A client that creates and deletes the same few keys, and compacts the history.

use crate::background::Background;
use crate::cluster::CALL_TIMEOUT;
use crate::{Client, Cluster};
use std::thread;
use std::time::Duration;

/// Deletes keys and compacts the history until it is dropped.
#[derive(Debug)]
pub struct Churn {
    _client: Option<Background>,
}

impl Churn {
    /// Starts the client, at a random member.
    #[must_use]
    pub fn start(cluster: &Cluster, rng: &mut fastrand::Rng) -> Self {
        let member = rng.usize(..cluster.members.len());
        let client = Client::new(&cluster.members[member].flags.client_url(), CALL_TIMEOUT);
        let mut rng = rng.fork();
        let run = |client| Background::repeat(Duration::ZERO, move || churn(&client, &mut rng));
        Self { _client: client.ok().map(run) }
    }
}

/// Failed calls are ignored, since no check relies on their outcome.
fn churn(client: &Client, rng: &mut fastrand::Rng) {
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
