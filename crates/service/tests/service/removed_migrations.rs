//! A program that drops a migration without naming it is refused or warned, and fails its simulated upgrade.

use oarlock_service::{Call, Node, Rng, Service, simulate_upgrade};
use serde::{Deserialize, Serialize};

use crate::reports;
use crate::support::{BOUND, Sites, fails, started, wait_for};

/// Only version 41 has the migration from euros to cents. No other test has these versions, so the logger can tell
/// their warnings from others.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Account<const V: u32, const REMOVED: u32 = 0>(u64);

impl<const V: u32, const REMOVED: u32> Service for Account<V, REMOVED> {
    type Command = u64;
    type Output = ();
    const VERSION: u32 = V;
    const MIGRATIONS: &'static [(u32, fn(&mut Self))] =
        if V == 41 { &[(41, |account| account.0 *= 100)] } else { &[] };
    const REMOVED_MIGRATION: u32 = REMOVED;
    fn apply(&mut self, amount: u64) {
        self.0 += amount;
    }
    fn version(_: &u64) -> u32 {
        40
    }
}

/// Starts a member, deposits seven, and returns the member with the warnings since the last call.
fn deposit<const V: u32>(start: Call<Node<Account<V>>>) -> (Node<Account<V>>, Vec<String>) {
    let node = started(start);
    node.propose(7).wait().expect("it is applied");
    let lines = reports::take(&["straight to 4"]);
    (node, lines.iter().filter_map(|line| line.split(':').next().map(str::to_owned)).collect())
}

/// No state skips a migration (V12).
#[test]
fn the_warning_of_a_skipped_migration_goes_by_the_version_in_force() {
    const NONE: [&str; 0] = [];
    const SKIPPED: [&str; 1] = ["the state goes from version 40 straight to 42"];
    reports::record();
    for has_snapshot in [true, false] {
        let (sites, other) = (Sites::new(1), Sites::new(1));
        let backup = sites.root.path().join("backup");
        let (held, warnings) = deposit::<41>(sites.at(0).max_version(40).found(&sites.urls));
        assert_eq!(warnings, NONE, "a new cluster skips nothing");
        if has_snapshot {
            held.handle().snapshot_now(BOUND).wait().expect("a snapshot");
        }
        held.backup(&backup).wait().expect("it is written");
        drop(held);
        let warnings = deposit::<41>(sites.at(0).max_version(40).found(&sites.urls)).1;
        assert_eq!(warnings, NONE, "the next version skips nothing");

        let warnings = deposit::<42>(sites.at(0).found(&sites.urls)).1;
        assert_eq!(warnings, SKIPPED, "V12: an upgrade, with a snapshot: {has_snapshot}");
        let (held, warnings) =
            deposit::<42>(other.at(0).max_version(40).restore(&backup, &other.urls));
        assert_eq!(warnings, SKIPPED, "V12: a restore");
        held.handle().snapshot_now(BOUND).wait().expect("a snapshot");
        drop(held);

        let (released, warnings) = deposit::<42>(other.at(0).found(&other.urls));
        assert_eq!(warnings, SKIPPED, "V12: the program's own snapshot");
        wait_for("the level upgrade", || (released.handle().levels().machine == 42).then_some(()));
        released.propose(7).wait().expect("the commit of the level upgrade is written with it");
        drop(released);
        let warnings = deposit::<42>(other.at(0).found(&other.urls)).1;
        assert_eq!(warnings, NONE, "the snapshot is old, but the upgrade is over");
    }
}

/// No state skips a migration (V12).
#[test]
fn a_simulated_upgrade_fails_if_a_migration_is_dropped_without_being_named() {
    fn upgrade<Old, New>() -> Result<(), String>
    where
        Old: Service<Command = u64>,
        New: Service<Command = u64> + std::fmt::Debug + PartialEq,
    {
        let amount = |rng: &mut Rng| rng.u64(..9);
        simulate_upgrade::<Old, New>(0..1, amount, amount, |_| true).map_err(|error| error.report)
    }
    upgrade::<Account<41>, Account<42, 41>>().expect("it is named");
    upgrade::<Account<42, 41>, Account<43, 41>>().expect("it stays named");
    let dropped = upgrade::<Account<41>, Account<42>>();
    let forgotten = upgrade::<Account<42, 41>, Account<43>>();
    for outcome in [dropped, forgotten] {
        let report = outcome.expect_err("V12: the migration is not named");
        assert!(report.contains("set `Service::REMOVED_MIGRATION` to 41"), "{report}");
    }
}

/// No state skips a migration (V12).
#[test]
fn an_upgrade_does_not_start_on_a_state_that_has_run_a_migration_which_it_does_not_name() {
    let sites = Sites::new(1);
    let old = sites.found::<Account<41>>(1).remove(0);
    wait_for("the snapshot after the migration", || {
        (old.handle().status().snapshot_index > 0).then_some(())
    });
    drop(old);

    let unnamed = sites.at::<Account<42>>(0).found(&sites.urls).wait();
    fails(unnamed, "set `Service::REMOVED_MIGRATION` to 41");
    sites.found::<Account<42, 41>>(1)[0].propose(7).wait().expect("it is named");
}
