//! Collects what the tasks of many groups add, for one task that passes it on in one piece.

use parking_lot::Mutex;
use tokio::sync::Notify;

pub(super) struct Gather<T> {
    items: Mutex<Vec<T>>,
    added: Notify,
}

impl<T> Default for Gather<T> {
    fn default() -> Self {
        Self { items: Mutex::default(), added: Notify::new() }
    }
}

impl<T> Gather<T> {
    pub(super) fn add(&self, add: impl FnOnce(&mut Vec<T>)) {
        let mut items = self.items.lock();
        if items.is_empty() {
            self.added.notify_one();
        }
        add(&mut items);
    }

    /// Waits for items, and then lets the tasks that are ready add theirs.
    pub(super) async fn take(&self) -> Vec<T> {
        self.added.notified().await;
        tokio::task::yield_now().await;

        let mut items = self.items.lock();
        let next = Vec::with_capacity(items.len());
        std::mem::replace(&mut items, next)
    }
}
