//! Keeps the logs of all groups within their budget (H5).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::table::Groups;
use super::upkeep::VISIT_INTERVAL;
use crate::Machines;

/// The most groups that one visit asks to compact.
const MAX_COMPACTIONS: usize = 256;

/// What one visit leaves for the next.
#[derive(Default)]
pub(super) struct LogSpace {
    /// The applied index of each group that had entries to apply.
    lagging: BTreeMap<u64, u64>,
}

impl<M: Machines> Groups<M> {
    /// Asks the groups with the longest logs to compact, while the logs exceed their budget. The log of a group that
    /// has ended or hangs does not count: it cannot shrink, and the others would take snapshots in vain.
    pub(super) fn limit_log(&self, space: &mut LogSpace) {
        let (budget, before) = (self.settings.log_bytes, std::mem::take(&mut space.lagging));
        if self.engine.log.live_bytes() <= budget {
            return;
        }
        let mut groups = Vec::new();
        for (node, replica) in self.started() {
            let (id, vitals) = (replica.group.id, node.vitals());
            let lags = vitals.applied < vitals.commit;
            space.lagging.extend(lags.then_some((id, vitals.applied)));
            let may_hang = lags && before.get(&id).is_none_or(|then| *then == vitals.applied);
            if !may_hang && node.end().is_none() {
                groups.push((replica.log_bytes(), vitals.applied, node));
            }
        }
        let mut excess = groups.iter().map(|(bytes, ..)| bytes).sum::<u64>().saturating_sub(budget);
        groups.sort_by_key(|(bytes, ..)| Reverse(*bytes));
        for (bytes, applied, node) in groups.into_iter().take(MAX_COMPACTIONS) {
            if excess == 0 {
                return;
            }
            drop(node.compact_log(applied, VISIT_INTERVAL)); // it goes on without a caller
            excess = excess.saturating_sub(bytes);
        }
    }
}
