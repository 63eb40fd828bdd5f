//! `oarlock rescue`, and the plan behind `--force-new-cluster`.

use std::io::{self, Write};
use std::path::Path;

use oarlock_admission::setup::{Disk, SetupError};
use oarlock_etcd_config::{Config, ForceNew, RescueFlags, TailChoice, member_dir, wal_dir};
use oarlock_membership::StandalonePlan;
use oarlock_raftnode::{
    LogStore, WalOptions, WalStoreError, WalView,
    bootstrap::{Boot, Standalone, boot, plan_standalone},
};

use crate::{
    cluster::{
        force::{no_data, standalone},
        repair,
    },
    exit::{Failure, Kind},
    fault,
};

/// Turns the survivor in the given directory into a one-member cluster, even if that was done before.
///
/// # Errors
/// There is no data, it is damaged or in use, or no plan can be made.
pub(crate) fn rescue(flags: &RescueFlags) -> Result<(), Failure> {
    wal_dir::check(&flags.data_dir, None)?;
    let dir = member_dir(&flags.data_dir);
    let failed = |error: WalStoreError| fault::store(&error, &dir);
    let force = ForceNew {
        tail: flags.plan.uncommitted_tail.unwrap_or(TailChoice::Keep),
        keep_cluster_id: flags.plan.keep_cluster_id,
        dry_run: flags.plan.dry_run,
    };
    let order = Standalone { again: true, ..standalone(force) };
    if force.dry_run {
        return show_plan(&WalView::open(&dir).map_err(failed)?, order);
    }
    let mut store = WalOptions::new(&dir).open().map_err(failed)?;
    // Data that cannot be rescued must stay fit for a repair.
    plan_standalone(&store, &*store.snapshots(), order).map_err(|error| fault::boot(&error))?;
    // With `--wal-dir`, this is a link into that directory.
    let log_dir = dir.join("wal").read_link().unwrap_or_default();
    let is_wal_dir =
        |given: &&Path| given.is_absolute() && wal_dir::log_dir(&flags.data_dir, given) == log_dir;
    let given = log_dir.ancestors().filter(is_wal_dir).last();
    let markers = repair::disk(&flags.data_dir, given).markers();
    markers.suspend_repairs().map_err(SetupError::from)?;
    let snapshots = store.snapshots();
    let recovered = boot(&mut store, &*snapshots, &Boot::Standalone(order))
        .map_err(|error| fault::boot(&error))?;
    let closed = Box::new(store).close();
    closed.map_err(|error| fault::boot(&error.into()))?;
    print(recovered.rescued.as_ref())
}

/// Prints what a start with `--force-new-cluster` would do.
///
/// # Errors
/// There is no data, or no plan can be made.
pub(crate) fn show_forced_plan(
    config: &Config,
    order: ForceNew,
    disk: &Disk,
) -> Result<(), Failure> {
    let failed = |error: WalStoreError| fault::store(&error, &disk.dir);
    if !disk.log.exists().map_err(failed)? {
        return Err(no_data(config));
    }
    let view = WalView::open(&disk.dir).map_err(failed)?;
    let state = view.state().map_err(|error| fault::boot(&error.into()))?;
    if state.metadata.is_empty() {
        return Err(no_data(config));
    }
    let again = disk.markers().has_restarted(&state).map_err(SetupError::from)?;
    show_plan(&view, Standalone { again, ..standalone(order) })
}

/// Prints the plan for a rescue of the member, as text and as JSON. Neither locks nor writes.
///
/// # Errors
/// No plan can be made, or the output is closed.
fn show_plan(store: &WalView, order: Standalone) -> Result<(), Failure> {
    let plan =
        plan_standalone(store, &*store.snapshots(), order).map_err(|error| fault::boot(&error))?;
    print(plan.as_ref())
}

fn print(plan: Option<&StandalonePlan>) -> Result<(), Failure> {
    let text = match plan {
        Some(plan) => {
            let json =
                serde_json::to_string(plan).map_err(|error| Failure::new(Kind::Internal, error))?;
            format!("{plan}\n{json}\n")
        }
        None => "nothing to do: this member was rescued before (`oarlock rescue` does it again)\n"
            .to_owned(),
    };
    io::stdout().write_all(text.as_bytes()).map_err(|error| Failure::new(Kind::Io, error))
}
