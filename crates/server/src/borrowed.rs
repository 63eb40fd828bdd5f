//! Copies the values that a start has left in the mapped snapshot and log into memory (K8).

use std::time::{Duration, Instant};

use oarlock_kv::{Shared, ValueChanged};

use crate::exit::{Failure, Kind};

/// The time between two checks for borrowed values. The first second after a start belongs to the replay of the log.
const PERIOD: Duration = Duration::from_secs(1);
/// How long a blocking task copies. A stop waits for it.
const BURST: Duration = Duration::from_millis(20);

/// Copies borrowed values until that fails. More may come at any time, because a member replays its log only once it
/// knows what is committed.
pub(crate) async fn copy_values(store: Shared) -> Failure {
    let mut is_done = true;
    loop {
        if is_done {
            tokio::time::sleep(PERIOD).await;
        }
        let store = store.clone();
        is_done = match tokio::task::spawn_blocking(move || burst(&store)).await {
            Ok(Ok(is_done)) => is_done,
            Ok(Err(changed)) => {
                return Failure::from_error(Kind::Io, &changed)
                    .context("the snapshot or the log no longer reads as it did at the start")
                    .help("check the disk, and that no other program writes to the data directory; then start again");
            }
            Err(error) => return Failure::new(Kind::Internal, error).context("cannot copy values"),
        };
    }
}

/// Returns whether nothing is left to copy.
fn burst(store: &Shared) -> Result<bool, ValueChanged> {
    let begun = Instant::now();
    while !store.copy_borrowed()? {
        if begun.elapsed() >= BURST {
            return Ok(false);
        }
    }
    Ok(true)
}
