//! Keeps the logs of all groups within their budget (H5), and within their disk (H21).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oarlock_raftnode::bootstrap::BootError;
use oarlock_raftnode::{LogError, NodeError, Space};

use super::table::Groups;
use super::upkeep::VISIT_INTERVAL;
use crate::permits::Permits;
use crate::{Error, Machines};

/// The most groups that one visit asks to compact.
const MAX_COMPACTIONS: usize = 256;
/// A full disk triggers compactions only once in this many visits, because their snapshots may find no space either.
const FULL_DISK_VISITS: u64 = 10;

/// What one visit leaves for the next.
#[derive(Default)]
pub(super) struct LogSpace {
    /// The applied index of each group that had entries to apply.
    lagging: BTreeMap<u64, u64>,
    /// The visits since the disk became nearly full; `None` while it has room.
    full_visits: Option<u64>,
    /// The groups that are down because their log found no space; `None` before the first visit.
    down: Option<BTreeSet<u64>>,
    /// The job that restarts those groups holds a permit, so that only one such job exists at a time.
    restarts: Permits,
}

impl<M: Machines> Groups<M> {
    /// Updates and logs whether the disk is nearly full, and returns the budget of the logs for this visit. On a full
    /// disk, one visit in [`FULL_DISK_VISITS`] lowers the budget to half of the live bytes, but not below a segment,
    /// because less frees no file.
    fn update_log_budget(&self, space: &mut LogSpace) -> u64 {
        let (log, host) = (&self.engine.log, self.engine.guard.host);
        let is_full = log.space() != Space::Enough;
        match (space.full_visits, is_full) {
            (None, true) => log::warn!(
                "the disk of host {host} is nearly full, so it refuses commands: remove groups, or free some space"
            ),
            (Some(_), false) => log::info!("the disk of host {host} has room again"),
            _ => {}
        }
        space.full_visits = is_full.then(|| space.full_visits.map_or(0, |visits| visits + 1));
        match space.full_visits {
            Some(visits) if visits.is_multiple_of(FULL_DISK_VISITS) => {
                let segment = log.wal().batch_limit().min(log.wal().size() / 8); // early segments are smaller
                self.settings.log_bytes.min((log.live_bytes() / 2).max(segment))
            }
            _ => self.settings.log_bytes,
        }
    }

    /// Restarts the groups whose log found no space. A burst can outrun the refusal of commands, and such a group still
    /// has reads to answer and a log to compact. `ended` are the groups that may have ended since the last visit.
    pub(super) fn restart_without_space(
        self: &Arc<Self>,
        space: &mut LogSpace,
        ended: &BTreeSet<u64>,
    ) {
        let down = space.down.get_or_insert_with(|| self.ids().into_iter().collect());
        down.extend(ended);
        let mut due = Vec::new();
        down.retain(|id| match self.node(*id) {
            Ok(node) => {
                let end = node.end();
                let error = end.as_ref().and_then(|end| end.error());
                let is_down = matches!(error, Some(NodeError::Log(LogError::NoSpace { .. })));
                due.extend(is_down.then_some(*id));
                is_down
            }
            Err(Error::Down { source, .. }) if is_boot_without_space(&source) => {
                due.extend(space.full_visits.is_none().then_some(*id));
                true
            }
            Err(_) => false,
        });
        if !due.is_empty()
            && let Some(permit) = space.restarts.try_acquire(1)
        {
            let groups = Arc::clone(self);
            self.engine.jobs.long.push(Box::new(move || {
                for id in due {
                    drop(groups.restart(id)); // the table has the error
                }
                drop(permit);
            }));
        }
    }

    /// Asks the groups with the longest logs to compact, while the logs exceed their budget. The log of a group that
    /// has ended or hangs does not count: it cannot shrink, and the others would take snapshots in vain.
    pub(super) fn limit_log(&self, space: &mut LogSpace) {
        let (budget, before) = (self.update_log_budget(space), std::mem::take(&mut space.lagging));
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
            drop(node.compact_log(applied, VISIT_INTERVAL)); // the compaction goes on without a caller
            excess = excess.saturating_sub(bytes);
        }
    }
}

fn is_boot_without_space(error: &Error) -> bool {
    match error {
        Error::Boot { source, .. } => matches!(**source, BootError::Log(LogError::NoSpace { .. })),
        Error::Record(source) => matches!(source, LogError::NoSpace { .. }),
        _ => false,
    }
}
