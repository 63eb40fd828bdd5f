//! Comparisons of a state machine without a fingerprint (O30).

use std::sync::Arc;
use std::time::Duration;

use crate::services::database::Service;
use crate::support::{config, lines, wait_for};

#[test]
fn a_sole_node_is_not_compared_and_each_of_two_warns_once_of_its_missing_fingerprint() {
    const INTERVAL: Duration = Duration::from_millis(50);
    lines::record();
    let service = Service::in_memory(config().comparison_interval(INTERVAL));
    let founder = service.bootstrap();
    founder.write(1);
    std::thread::sleep(5 * INTERVAL);
    assert_eq!(founder.node().comparison().index, 0, "only a service compares alone");

    let joiner = service.join(&founder, &Arc::default());
    for host in [&founder, &joiner] {
        for _ in 0..3 {
            let last = host.node().comparison().index;
            wait_for("a comparison", || (host.node().comparison().index > last).then_some(()));
        }
    }
    let warnings = lines::with(&["gives no fingerprint"]);
    assert_eq!(warnings.len(), 2, "{warnings:?}");
}
