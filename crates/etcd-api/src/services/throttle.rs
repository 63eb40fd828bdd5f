//! Pauses between the pieces of a long read, so that writes get the store's lock and a core.

use std::time::Duration;

use oarlock_kv::{Shared, Store};
use tokio::time::Instant;

/// The number of pieces before the first pause. A page of a few thousand keys never pauses.
const UNTHROTTLED_PIECES: usize = 8;
/// The pause after a piece: the shortest one that tokio's timer offers.
const PAUSE: Duration = Duration::from_millis(1);
/// The limit for all pauses of one read together. It is a tenth of the time that `etcdctl` waits for an answer.
const MAX_PAUSED: Duration = Duration::from_millis(500);

/// Throttles one read.
#[derive(Debug, Default)]
pub(super) struct ReadThrottle {
    pieces: usize,
    /// The store's revision after the previous piece.
    revision: i64,
    paused: Duration,
}

impl ReadThrottle {
    /// Pauses if the store was written since the previous piece. Otherwise only lets other tasks run.
    pub(super) async fn after_piece(&mut self, store: &Shared) {
        let previous = std::mem::replace(&mut self.revision, store.with(Store::revision));
        self.pieces += 1;
        if self.pieces > UNTHROTTLED_PIECES && self.revision != previous && self.paused < MAX_PAUSED
        {
            let begun = Instant::now();
            tokio::time::sleep(PAUSE).await;
            self.paused += begun.elapsed();
        } else {
            tokio::task::yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use oarlock_kv::{
        Answer,
        pb::{PutRequest, command::Op},
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_long_reads_beside_writes_pause_and_for_a_limited_time() {
        const MANY: usize = 2000;
        let put = Op::Put(PutRequest { key: "key".into(), ..Default::default() });
        for (pieces, is_written, expected) in [
            (MANY, false, Duration::ZERO),
            (UNTHROTTLED_PIECES, true, Duration::ZERO),
            (UNTHROTTLED_PIECES + 3, true, 3 * PAUSE),
            (MANY, true, MAX_PAUSED),
        ] {
            let (store, mut throttle) = (Shared::new(Store::default(), 0), ReadThrottle::default());
            let begun = Instant::now();
            for _ in 0..pieces {
                if is_written {
                    store.apply(&put, Answer::Unwanted).expect("a put");
                }
                throttle.after_piece(&store).await;
            }
            assert_eq!(begun.elapsed(), expected, "{pieces} pieces, written: {is_written}");
        }
    }
}
