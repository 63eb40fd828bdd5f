//! The values of a [`Config`], as the core and its drivers read them.

use std::ops::Deref;
use std::time::Duration;

use oarlock_membership::Levels;

use super::{Config, WriteMode};

/// The values of a [`Config`], which dereferences to them. Only its methods change them.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the method of `Config` with the same name documents each")]
pub struct Settings {
    pub heartbeat_interval: Duration,
    pub election_ticks: u32,
    pub pre_vote: bool,
    pub check_quorum: bool,
    pub initial_tick_advance: bool,
    pub max_size_per_msg: u64,
    pub max_inflight_msgs: usize,
    pub max_inflight_bytes: u64,
    pub max_uncommitted_bytes: u64,
    pub max_apply_bytes: u64,
    pub max_apply_backlog: u64,
    pub max_unsynced_bytes: u64,
    pub max_waiting_proposals: usize,
    pub max_request_bytes: usize,
    pub tail_cache_bytes: u64,
    pub snapshot_count: u64,
    pub snapshot_bytes: u64,
    pub small_state_bytes: u64,
    pub snapshot_catchup_entries: u64,
    pub snapshot_catchup_bytes: u64,
    pub restore_log_bytes: u64,
    pub shared_passes: bool,
    pub defer_commit_notices: bool,
    pub is_hosted: bool,
    pub min_machine_level: u32,
    pub founding_delay: Duration,
    pub sync_commits_of: Option<fn(&[u8]) -> bool>,
    pub frees_space: Option<fn(&[u8]) -> bool>,
    pub request_timeout: Option<Duration>,
    pub stop_timeout: Duration,
    pub write_mode: WriteMode,
    pub seed: Option<u64>,
    pub lease_drift: Option<u32>,
    pub max_levels: Option<Levels>,
    pub holds_library_level: bool,
    pub max_learners: Option<u64>,
    pub comparison_interval: Duration,
}

#[doc(hidden)]
impl Deref for Config {
    type Target = Settings;

    #[inline]
    fn deref(&self) -> &Settings {
        &self.0
    }
}
