//! Which settings may change while a node runs (O42).

use super::{Config, ConfigError, Settings};

impl Config {
    /// Checks that a node that was started with `self` can go on with `next`.
    #[doc(hidden)]
    pub fn check_change(&self, next: &Self) -> Result<(), ConfigError> {
        // The pattern names every field, so a new setting has to be put into one of the lists.
        macro_rules! check {
            (fixed $($fixed:ident)*; lower $($lower:ident)*; free $($free:ident)*) => {
                let Settings { $($fixed,)* $($lower,)* $($free: _,)* sync_commits_of, frees_space } = next.0;
                // Equal functions may have different addresses.
                if sync_commits_of.is_some() != self.sync_commits_of.is_some() {
                    return Err(ConfigError::Fixed { setting: "sync_commits_of" });
                }
                if frees_space.is_some() != self.frees_space.is_some() {
                    return Err(ConfigError::Fixed { setting: "frees_space" });
                }
                $(if $fixed != self.$fixed {
                    return Err(ConfigError::Fixed { setting: stringify!($fixed) });
                })*
                $(if $lower > self.$lower {
                    return Err(ConfigError::AboveStart { setting: stringify!($lower), start: self.$lower as u64 });
                })*
            };
        }

        check! {
            fixed heartbeat_interval election_ticks pre_vote check_quorum initial_tick_advance lease_drift
                request_timeout stop_timeout comparison_interval max_size_per_msg max_inflight_msgs max_inflight_bytes
                max_uncommitted_bytes max_waiting_proposals tail_cache_bytes write_mode seed max_levels
                shared_passes defer_commit_notices is_hosted min_machine_level holds_library_level;
            lower max_request_bytes;
            free snapshot_count snapshot_bytes small_state_bytes snapshot_catchup_entries snapshot_catchup_bytes
                restore_log_bytes max_apply_bytes max_apply_backlog max_unsynced_bytes max_learners founding_delay
        }
        next.validate()
    }
}
