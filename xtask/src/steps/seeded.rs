//! The tests that try only a few seeds unless they are asked for all.

/// The variable that asks a test for all its usual seeds.
pub(crate) const FULL: &str = "OARLOCK_FULL";

/// The tests that read [`FULL`], by the beginnings of the names under which a run reports them.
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

/// Whether the test that is reported as `name` is listed.
pub(super) fn is_listed(listed: &[&str], name: &str) -> bool {
    listed.iter().any(|entry| name.starts_with(entry))
}

/// A fault for each entry that matches none of the tests called `names`.
pub(super) fn stale(listed: &[&str], names: &[String]) -> Vec<String> {
    let unused = listed.iter().filter(|entry| !names.iter().any(|name| name.starts_with(*entry)));
    unused.map(|entry| format!("{entry} (listed in {}, but is no test)", file!())).collect()
}
