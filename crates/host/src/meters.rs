//! The counters that the metrics need in addition to the status. Without the feature `metrics`, nothing is recorded.

#[cfg(feature = "metrics")]
pub(crate) use recording::Meters;

#[cfg(not(feature = "metrics"))]
#[derive(Default)]
pub(crate) struct Meters(());

#[cfg(not(feature = "metrics"))]
impl Meters {
    pub(crate) fn retire<R>(&self, _: &oarlock_raftnode::NodeHandle<R>) {}

    pub(crate) fn time_sync<T>(&self, sync: impl FnOnce() -> T) -> T {
        sync()
    }
}

#[cfg(feature = "metrics")]
mod recording {
    use std::sync::OnceLock;

    use oarlock_raftnode::NodeHandle;
    use oarlock_raftnode::prometheus::Histogram;
    use oarlock_raftnode::status::Stats;
    use parking_lot::Mutex;

    #[derive(Default)]
    pub(crate) struct Meters {
        /// The summed counters of the nodes that were removed or restarted.
        pub(crate) retired: Mutex<Stats>,
        /// The highest sums that were reported.
        pub(crate) reported: Mutex<Stats>,
        /// The durations of the log's syncs. Set when the metrics are first requested.
        pub(crate) syncs: OnceLock<Histogram>,
    }

    impl Meters {
        /// Keeps the counts of a node that has left the table.
        pub(crate) fn retire<R: Send + 'static>(&self, node: &NodeHandle<R>) {
            self.retired.lock().merge(&node.stats(), u64::saturating_add);
        }

        pub(crate) fn time_sync<T>(&self, sync: impl FnOnce() -> T) -> T {
            let _timer = self.syncs.get().map(Histogram::start_timer);
            sync()
        }
    }
}
