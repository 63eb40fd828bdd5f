//! [`Metrics`]: a host's figures for Prometheus.

mod page;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use oarlock_raftnode::MetricsPage;
use oarlock_raftnode::prometheus::core::{Collector, Desc};
use oarlock_raftnode::prometheus::proto::MetricFamily;

use self::page::{Labels, Nodes, Reading, page, sync_histogram};
use crate::groups::Groups;
use crate::{Error, Host, Machines, host_of};

/// The metrics of a host, from [`Host::metrics`]. `to_string` gives their present values in Prometheus's text format,
/// and a [`Registry`](oarlock_raftnode::prometheus::Registry) takes them as a [`Collector`], even beside the metrics of
/// other hosts and of nodes.
///
/// [The list](https://github.com/oarlock-rs/oarlock/blob/main/docs/operate/metrics.md#a-host) has no series for a single group;
/// [`Host::status`] names the groups that need attention. Collecting visits every group, and wakes none. This value
/// does not keep the host running, and has no series once the host has been shut down.
#[derive(Clone)]
pub struct Metrics {
    read: Arc<dyn Fn() -> Option<Reading> + Send + Sync>,
    labels: Labels,
    descriptions: Arc<[Desc]>,
}

impl<M: Machines> Host<M> {
    /// This host's metrics for Prometheus. Counters count from the host's start, and the histogram from the first call
    /// of this method.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        let groups = self.inner();
        let ids = [("cluster_id", groups.token_id()), ("member_id", self.id().into())];
        let labels = HashMap::from(ids.map(|(label, id)| (label.to_owned(), format!("{id:x}"))));

        let weak = Arc::downgrade(groups);
        let stuck_threads = self.stuck_threads();
        let blank = page(&read(groups, &labels, 0), &labels);
        Metrics {
            descriptions: blank.iter().flat_map(|metric| metric.desc()).cloned().collect(),
            labels: labels.clone(),
            read: Arc::new(move || {
                let groups = weak.upgrade()?;
                let reading = read(&groups, &labels, stuck_threads());
                let has_stopped = matches!(groups.node(0), Err(Error::Stopped));
                (reading.has_failed || !has_stopped).then_some(reading)
            }),
        }
    }
}

fn read<M: Machines>(groups: &Groups<M>, labels: &Labels, stuck_threads: usize) -> Reading {
    let engine = &groups.engine;
    let meters = &groups.engine.meters;

    // Read the sums of the stopped nodes first, so that a node that stops meanwhile is not counted twice.
    let mut nodes = Nodes { counts: *meters.retired.lock(), ..Nodes::default() };
    for node in groups.nodes() {
        nodes.counts.merge(&node.stats(), u64::saturating_add);
        if node.end().is_some() {
            continue; // the gauges of an ended node are outdated
        }
        nodes.pending += node.proposals_pending() as u64;
        for (follower, since) in node.followers_stuck() {
            let longest = nodes.stuck.entry(host_of(follower)).or_default();
            *longest = since.as_secs().max(*longest);
        }
        if let Some(difference) = node.comparison().difference {
            nodes.differing.extend(difference.members.iter().copied().map(host_of));
            if difference.members.is_empty() {
                nodes.differing.insert(0);
            }
        }
    }

    // A node that stops during this scan may go uncounted, and a counter that falls would be taken for a restart.
    nodes.counts = {
        let mut reported = meters.reported.lock();
        reported.merge(&nodes.counts, u64::max);
        *reported
    };

    Reading {
        status: groups.host_status(stuck_threads),
        nodes,
        log_bytes: engine.log.wal().size(),
        has_failed: engine.guard.failure().is_some(),
        syncs: meters.syncs.get_or_init(|| sync_histogram(labels)).clone(),
    }
}

impl Collector for Metrics {
    fn desc(&self) -> Vec<&Desc> {
        self.descriptions.iter().collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let page = (self.read)().map(|reading| page(&reading, &self.labels));
        page.iter().flatten().flat_map(|metric| metric.collect()).collect()
    }
}

impl fmt::Display for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        MetricsPage::write(Box::new(self.clone()), f)
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Metrics").field("labels", &self.labels).finish_non_exhaustive()
    }
}
