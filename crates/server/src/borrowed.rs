//! Copies the values that a start has left in the mapped snapshot and log into memory (K8).

use std::time::{Duration, Instant};

use oarlock_kv::Shared;

/// The time between two checks for borrowed values. The first second after a start belongs to the replay of the log.
const PERIOD: Duration = Duration::from_secs(1);
/// How long a blocking task copies. A stop waits for it.
const BURST: Duration = Duration::from_millis(20);

/// Copies borrowed values. It never ends, because a member replays its log only once it knows what is committed.
pub(crate) async fn copy_values(store: Shared) {
    loop {
        tokio::time::sleep(PERIOD).await;
        while !burst(store.clone()).await {}
    }
}

/// Returns whether nothing is left to copy.
async fn burst(store: Shared) -> bool {
    let copy = move || {
        let begun = Instant::now();
        while !store.copy_borrowed() {
            if begun.elapsed() >= BURST {
                return false;
            }
        }
        true
    };
    tokio::task::spawn_blocking(copy).await.unwrap_or(true)
}
