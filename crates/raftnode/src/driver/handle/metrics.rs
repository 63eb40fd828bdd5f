//! [`Metrics`]: a node's figures for Prometheus.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;

use super::NodeHandle;
use crate::driver::requests::waiters::WaiterTable;
use crate::driver::state::NodeState;
use crate::driver::state::histograms::Histograms;

pub(super) mod page;
use page::{Page, Reading};

/// The metrics of a node, from [`NodeHandle::metrics`]. `to_string` gives their present values in Prometheus's text
/// format, and a [`Registry`](prometheus::Registry) takes them as a [`Collector`].
///
/// The metrics have the same names as the Oarlock server's, which uses etcd's names where they exist. So the server's
/// [alert rules](https://github.com/oarlock-rs/oarlock/blob/main/docs/operate/metrics.md) apply. Every series has the labels
/// `cluster_id` and `member_id`, in hexadecimal, so one registry can hold several nodes.
///
/// Collecting waits for no thread of the node, and so may run on an executor. This value does not keep the node
/// running: once the last [`NodeHandle`] is dropped, it has no series. Before you register a member that was restarted
/// in the same process, unregister its old metrics.
///
/// ```
/// use oarlock_raftnode::NodeHandle;
/// use oarlock_raftnode::prometheus::{Registry, Result, TextEncoder};
///
/// fn page_of_one(node: &NodeHandle<u64>) -> String {
///     node.metrics().to_string()
/// }
///
/// fn page_of_all(nodes: &[NodeHandle<u64>], registry: &Registry) -> Result<String> {
///     for node in nodes {
///         registry.register(Box::new(node.metrics()))?; // once
///     }
///     TextEncoder::new().encode_to_string(&registry.gather()) // for each request
/// }
/// ```
#[derive(Clone)]
pub struct Metrics {
    /// This reference is never upgraded: the collector could then hold the last handle, whose drop waits for the node.
    handles: Weak<dyn Send + Sync>,
    node: Weak<NodeState>,
    waiters: Weak<dyn WaiterTable>,
    labels: HashMap<String, String>,
    histograms: Histograms,
    descriptions: Arc<[Desc]>,
}

/// # Metrics
impl<R: Send + 'static> NodeHandle<R> {
    /// This node's metrics for Prometheus. They need no [`Observer`](crate::status::Observer), so yours stays in place.
    ///
    /// Counters begin at the node's start, and histograms at the first call of this method. From that call on, a thread
    /// probes each connected peer every 5 s, unless the node runs on a host.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        let ids = [("cluster_id", self.cluster().id()), ("member_id", self.id())];
        let labels = ids.map(|(label, id)| (label.to_owned(), format!("{id:x}"))).into();
        let histograms = self.shared().record_durations(&labels);
        let blank = Page::of(&Reading::default(), &histograms, &labels);
        Metrics {
            handles: Arc::downgrade(&self.node) as _,
            node: Arc::downgrade(self.shared()),
            waiters: Arc::downgrade(&self.node.waiters) as _,
            descriptions: blank.iter().flat_map(|metric| metric.desc()).cloned().collect(),
            labels,
            histograms,
        }
    }
}

impl Metrics {
    /// Reads only counters and published values, whose locks no thread holds across I/O or a callback.
    fn read(&self) -> Option<Reading> {
        let node = self.node.upgrade().filter(|_| self.handles.strong_count() > 0)?;
        let now = node.now();
        let cluster = node.cluster();
        let (vitals, comparison, stuck) = node.read(|published| {
            (published.vitals, published.comparison.clone(), published.stuck.clone())
        });

        Some(Reading {
            vitals,
            is_learner: cluster.member(node.id).is_some_and(|member| member.is_learner),
            stats: node.counters.stats(),
            pending: self.waiters.upgrade()?.len() as u64,
            log_bytes: node.log_bytes.load(Ordering::Relaxed),
            stuck: stuck.into_iter().map(|(id, since)| (id, now - since)).collect(),
            levels: node.level_status(),
            comparison,
            has_snapshot_fault: node.read(|published| published.snapshot_fault.is_some()),
            transport: node.transport.get().map(|transport| transport.stats()).unwrap_or_default(),
        })
    }
}

impl Collector for Metrics {
    fn desc(&self) -> Vec<&Desc> {
        self.descriptions.iter().collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let page = self.read().map(|reading| Page::of(&reading, &self.histograms, &self.labels));
        page.iter().flatten().flat_map(|metric| metric.collect()).collect()
    }
}

impl fmt::Display for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Page::write(Box::new(self.clone()), f)
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Metrics").field("labels", &self.labels).finish_non_exhaustive()
    }
}
