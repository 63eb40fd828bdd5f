//! The tests that have a short form. One list says which tests are asked for it, and which run again with all their
//! seeds, so no seed is left out of both runs.

use super::pool::Test;

/// The variable that asks a test for its short form.
pub(super) const SHORT: &str = "OARLOCK_SHORT";

/// The tests that read [`SHORT`], by the beginnings of the names under which a run reports them.
pub(super) const TESTS: &[&str] = &[
    "etcd-api, oarlock_etcd_api: replica::simulated::etcd_clients_are_answered",
    "etcd-api, oarlock_etcd_api: replica::simulated::locks::no_checkpoint_shortens",
    "etcd-api, oarlock_etcd_api: replica::simulated::locks::no_two_clients",
    "etcd-api, oarlock_etcd_api: replica::simulated::users::no_write_takes_effect",
    "etcd-api, oarlock_etcd_api: replica::simulated::watchers::a_thousand_watchers",
    "host, simulation: a_child_outlives",
    "host, simulation: a_child_whose_id_is_taken",
    "host, simulation: a_seed_repeats",
    "host, simulation: disasters::a_seed_repeats",
    "host, simulation: disasters::rescues_keep",
    "host, simulation: hosts_keep_their_history",
    "host, simulation: hosts_lose_nothing",
    "raftnode, failpoints: process::nothing_is_lost",
    "sim, sim: cluster::a_leader_that_stood_still",
    "sim, sim: cluster::disks_hang",
    "sim, sim: cluster::members_whose_disks",
    "sim, sim: cluster::members_without_levels",
    "sim, sim: cluster::nothing_is_lost",
    "sim, sim: cluster::one_member_goes_on_alone",
    "sim, sim: judged::a_lost_write",
    "tests, failpoints: nothing_is_lost",
    "wal, log: rot::a_segment_cut",
    "wal, log: rot::every_flipped_bit",
    "wal, log: states::",
];

/// Which seeds of the listed tests are tried.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Seeds {
    /// All tests run, and the listed ones in their short form.
    Few,
    /// Only the listed tests run, with all their seeds.
    All,
}

/// Marks or removes the tests of each program as `seeds` asks. Returns a fault for each entry that matches no test.
pub(super) fn select(listed: &[&str], seeds: Seeds, programs: &mut [Vec<Test<'_>>]) -> Vec<String> {
    let mut unused = listed.to_vec();
    for tests in programs {
        tests.retain_mut(|test| {
            let name = test.to_string();
            let is_listed = listed.iter().any(|entry| name.starts_with(entry));
            unused.retain(|entry| !name.starts_with(entry));
            test.is_short = is_listed && seeds == Seeds::Few;
            is_listed || seeds == Seeds::Few
        });
    }
    unused.iter().map(|entry| format!("{entry} (listed in {}, but is no test)", file!())).collect()
}
