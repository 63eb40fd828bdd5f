//! The node thread's copy of what it has published, so that it takes the shared locks only when a value changes.

use oarlock_core::driver::{Counters, HistoryState, SecretState};
use oarlock_core::{Core, Vitals};
use oarlock_wire::levels::LevelUpgrades;

/// The vitals, the durable index, whether the node leads alone, the history, and the secret.
type Progress = (Vitals, u64, bool, HistoryState, SecretState);

/// Each `update_*` method returns whether the value has changed.
#[derive(Debug)]
pub(super) struct LastPublished {
    progress: Option<Progress>,
    /// The term in which this node leads, and the leader.
    leadership: (Option<u64>, u64),
    /// The entries that raise the levels.
    level_upgrades: LevelUpgrades,
    /// The data directory ids whose entries are not applied.
    unapplied_directory_ids: Vec<(u64, u64)>,
    counted: CoreCounts,
}

#[derive(Debug, Default)]
struct CoreCounts {
    read_retries: u64,
    ticks_skipped: u64,
    inflight_pauses: u64,
}

impl LastPublished {
    pub(super) fn new(core: &Core) -> Self {
        Self {
            progress: None,
            leadership: (None, 0),
            level_upgrades: core.level_upgrades().clone(),
            unapplied_directory_ids: Vec::new(),
            counted: CoreCounts::default(),
        }
    }

    /// The term in which this node leads and has applied an entry.
    pub(super) const fn leads_in(&self) -> Option<u64> {
        self.leadership.0
    }

    pub(super) fn update_progress(&mut self, progress: Progress) -> bool {
        self.progress.replace(progress) != Some(progress)
    }

    pub(super) fn update_leadership(&mut self, leadership: (Option<u64>, u64)) -> bool {
        std::mem::replace(&mut self.leadership, leadership) != leadership
    }

    pub(super) fn update_level_upgrades(&mut self, level_upgrades: &LevelUpgrades) -> bool {
        if self.level_upgrades == *level_upgrades {
            return false;
        }
        self.level_upgrades.clone_from(level_upgrades);
        true
    }

    pub(super) fn update_directory_ids(&mut self, directory_ids: &[(u64, u64)]) -> bool {
        if self.unapplied_directory_ids == directory_ids {
            return false;
        }
        self.unapplied_directory_ids = directory_ids.to_vec();
        true
    }

    /// Adds to the `counters` what the core has counted since the last call.
    pub(super) fn add_counts(&mut self, core: &Core, counters: &Counters) {
        let CoreCounts { read_retries, ticks_skipped, inflight_pauses } = &mut self.counted;
        counters.read_retries.add(increase(read_retries, core.read_retries()));
        counters.ticks_skipped.add(increase(ticks_skipped, core.ticks_skipped()));
        counters.inflight_pauses.add(increase(inflight_pauses, core.inflight_pauses()));
    }
}

/// Sets a count to its `present` value, and returns by how much it has grown.
const fn increase(count: &mut u64, present: u64) -> u64 {
    present - std::mem::replace(count, present)
}
