//! How this crate's tests wait. They are published, and so cannot use the workspace's support for tests.

use std::time::Duration;

use tokio::time::{sleep, timeout};

/// The timeout for steps that should be immediate. It allows for a heavily loaded machine.
pub(crate) const BOUND: Duration =
    Duration::from_secs(if option_env!("OARLOCK_PLANTED").is_some() { 4 } else { 30 });

/// Waits until a condition `holds`, and fails with `what` after [`BOUND`].
pub(crate) async fn wait_until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !holds().await {
            sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(BOUND, wait).await.expect(what);
}
