//! Measures the round trip to each peer at intervals.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use oarlock_transport::Transport;
use prometheus::HistogramVec;
use tokio::{task::JoinSet, time::sleep};

/// The pause between two rounds. etcd probes every 4 s, and records an average every 30 s.
const INTERVAL: Duration = Duration::from_secs(5);
/// The pause before the first round, in which the members connect.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// A later answer is not recorded. The last bucket ends at 3.3 s.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Records the round trips in `seconds`, until the runtime ends.
pub(super) async fn measure(transport: Arc<dyn Transport>, seconds: HistogramVec) {
    let mut known = BTreeSet::new();
    sleep(FIRST_PAUSE).await;
    loop {
        let peers: BTreeSet<u64> = transport.stats().peers.into_keys().collect();
        for removed in known.difference(&peers) {
            let _ = seconds.remove_label_values(&[format!("{removed:x}")]); // it may have no series
        }
        known = peers;
        let mut probes = JoinSet::new();
        for &id in known.iter().filter(|id| transport.active_since(**id).is_some()) {
            let series = seconds.with_label_values(&[format!("{id:x}")]);
            let transport = Arc::clone(&transport);
            probes.spawn_blocking(move || {
                transport.round_trip(id, TIMEOUT).inspect(|took| series.observe(took.as_secs_f64()))
            });
        }
        while probes.join_next().await.is_some() {}
        sleep(INTERVAL).await;
    }
}
