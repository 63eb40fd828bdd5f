//! Keeps the logs of all groups within their budget (H5), and within their disk (H21).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use oarlock_raftnode::chain::causes;
use oarlock_raftnode::error::NodeError;
use oarlock_raftnode::storage::{LogError, Space};
use oarlock_raftnode::wal::NoRoom;
use oarlock_raftnode::wal::vfs::is_out_of_descriptors;

use super::periodic_work::VISIT_INTERVAL;
use super::table::Groups;
use crate::permits::Permits;
use crate::{Machines, log};

/// The maximum number of groups that one visit asks to compact.
const MAX_COMPACTIONS: usize = 256;
/// A full disk triggers compactions and restarts only once in this many visits, because their snapshots may find no
/// space either.
const FULL_DISK_VISITS: u64 = 10;

/// The state that is kept from one visit to the next.
#[derive(Default)]
pub(super) struct LogSpace {
    /// The applied index of each group that had entries to apply.
    lagging: BTreeMap<u64, u64>,
    /// The visits since the disk became nearly full; `None` while it has room.
    full_visits: Option<u64>,
    /// The groups that are down because a write found no space; `None` before the first visit.
    down: Option<BTreeSet<u64>>,
    /// The visits that must pass before those groups are restarted again.
    restart_pause: u64,
    /// The job that restarts those groups holds a permit, so that only one such job exists at a time.
    restarts: Permits,
}

impl<M: Machines> Groups<M> {
    /// Updates and logs whether the disk is nearly full, and returns the budget of the logs for this visit. On a full
    /// disk, one visit in [`FULL_DISK_VISITS`] lowers the budget to half of the live bytes, but not below a segment,
    /// because less frees no file.
    fn update_log_budget(&self, space: &mut LogSpace) -> u64 {
        let log = &self.engine.log;
        let host = self.engine.guard.host;
        let is_full = log.space() != Space::Enough;
        match (space.full_visits, is_full) {
            (None, true) => log::warn!(
                "the disk of host {host} is nearly full, so it refuses commands: remove groups and check \
                 `Host::removed_members`, or free some space; or file descriptors have run out: raise their limit"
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

    /// Restarts the groups that are down for lack of space, also removed ones, which may have a split to complete.
    /// `ended` are the groups that may have ended since the last visit.
    ///
    /// A node whose log write ran out of space is restarted at once: a burst can fill the disk before commands are
    /// refused, and the group must still serve reads and compact its log. Any other node would repeat its failed write,
    /// such as a child's snapshot. Only a retry shows whether the write fits, so those nodes are restarted periodically
    /// while the log has room. A removed member is restarted even without room, because it must run to free its space.
    pub(super) fn restart_without_space(
        self: &Arc<Self>,
        space: &mut LogSpace,
        ended: &BTreeSet<u64>,
    ) {
        space.restart_pause = space.restart_pause.saturating_sub(1);
        let has_room = space.full_visits.is_none();
        let is_time = space.restart_pause == 0;
        let down = space.down.get_or_insert_with(|| self.ids().into_iter().collect());
        down.extend(ended);

        let mut due = Vec::new();
        let mut has_tried = false;
        down.retain(|id| {
            let (is_down, is_urgent) = match self.started_node(*id).map(|node| node.end()) {
                Ok(end) => match end.as_ref().and_then(|end| end.error()) {
                    Some(NodeError::Log(LogError::NoSpace { .. })) => (true, true),
                    error => (error.is_some_and(|error| lacks_space(error)), false),
                },
                Err(error) => (lacks_space(&error), false),
            };
            let may_fit = is_down && is_time && (has_room || self.is_leaving(*id));
            has_tried |= may_fit;
            if is_urgent || may_fit {
                due.push(*id);
            }
            is_down
        });

        if !due.is_empty()
            && let Some(permit) = space.restarts.try_acquire(1)
        {
            if has_tried {
                space.restart_pause = FULL_DISK_VISITS;
            }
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
        let budget = self.update_log_budget(space);
        let before = std::mem::take(&mut space.lagging);
        if self.engine.log.live_bytes() <= budget {
            return;
        }

        let mut groups = Vec::new();
        for (node, replica) in self.started() {
            let id = replica.group.id;
            let vitals = node.vitals();
            let lags = vitals.applied < vitals.commit;
            if lags {
                space.lagging.insert(id, vitals.applied);
            }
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

/// Whether a full disk, a quota or a lack of file descriptors is among the causes of `error`, which may come from the
/// user's state machine.
fn lacks_space(error: &(dyn std::error::Error + 'static)) -> bool {
    causes(error).any(|cause| cause.downcast_ref().is_some_and(is_shortage))
}

fn is_shortage(error: &io::Error) -> bool {
    NoRoom::of(error).is_some() || is_out_of_descriptors(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_detected_in_the_sources_of_a_state_machine_error() {
        let failed = |source: io::Error| NodeError::Apply { index: 1, source: source.into() };
        let quota = || io::Error::from(io::ErrorKind::QuotaExceeded);
        assert!(lacks_space(&failed(quota())));
        assert!(lacks_space(&failed(io::Error::other(quota()))));
        assert!(lacks_space(&failed(io::Error::from_raw_os_error(24))), "EMFILE");
        assert!(!lacks_space(&failed(io::Error::other("no space left"))));
    }
}
