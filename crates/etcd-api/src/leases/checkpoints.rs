//! Records the remaining time of leases, while this member leads.

use crate::node::Backend;

pub(crate) async fn record_checkpoints(_backend: impl Backend) {}
