//! `oarlock rescue`, and the plan behind `--force-new-cluster`.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use oarlock_admission::setup::{
    Disk, Goal, Intent, MemberList, Program, Rescue, RescueGuard, SetupError, Start,
};
use oarlock_admission::tcp::{TcpNetwork, TcpPort, block_on};
use oarlock_etcd_config::{Config, ForceNew, RescueFlags, member_dir, wal_dir};
use oarlock_membership::{Levels, StandalonePlan};
use oarlock_raftnode::bootstrap::{Recovered, ReplayError, Standalone, plan_standalone};
use oarlock_raftnode::storage::{LogStore, WalStore, WalStoreError, WalView};
use oarlock_transport::{TcpError, TcpOptions};
use serde::Serialize;

use super::renamed;
use crate::{
    cluster::{
        force::{no_data, rescue_with_bump, standalone},
        repair,
    },
    exclusion::unfinished,
    exit::{Failure, Kind},
    fault,
};

/// Turns the survivor in the given directory into a one-member cluster, even if that was done before.
///
/// # Errors
/// There is no data, it is damaged or in use, or no plan can be made.
pub(crate) fn rescue(flags: &RescueFlags) -> Result<(), Failure> {
    unfinished(&flags.data_dir)?;
    wal_dir::check(&flags.data_dir, None)?;

    let dir = member_dir(&flags.data_dir);
    let force = ForceNew::from(&flags.plan);
    let order = Standalone { again: true, ..standalone(force) };
    if force.dry_run {
        let view = WalView::open(&dir).map_err(|error| fault::store(&error, &dir))?;
        return show_plan(&view, &dir, order, force.bump_revision);
    }

    let wal_dir = linked_wal_dir(&flags.data_dir, &dir);
    let mut command = Command { disk: repair::disk(&flags.data_dir, wal_dir.as_deref()), force };

    let goal = Goal::Rescue(Rescue { options: order, asks: false });
    let intent =
        Intent { rescue_guard: RescueGuard::Ignore, ..Intent::new(goal, "", &[], Levels::ALL) };
    // A rescue that asks no peer uses neither of these.
    let network = TcpNetwork::new(TcpOptions::new());
    let port = TcpPort(|_| {
        Err(TcpError::Listen { address: String::new(), source: io::ErrorKind::Unsupported.into() })
    });

    let started = block_on(Start::new(intent, &mut command, &network, &port).run());
    let started = started.map_err(|refused| refusal(refused.into(), &dir))?;

    Box::new(started.log).close().map_err(|error| fault::boot(&error.into()))?;
    print(started.recovered.rescued.as_ref(), force.bump_revision)
}

/// The `--wal-dir` of the member in `member_dir`, if it has one. Its `wal` is then a link into that directory.
fn linked_wal_dir(data_dir: &Path, member_dir: &Path) -> Option<PathBuf> {
    let log_dir = member_dir.join("wal").read_link().unwrap_or_default();
    let candidates = log_dir.ancestors().filter(|given| given.is_absolute());
    candidates
        .filter(|given| wal_dir::log_dir(data_dir, given) == log_dir)
        .last()
        .map(Path::to_owned)
}

fn refusal(error: SetupError, member_dir: &Path) -> Failure {
    if !matches!(error, SetupError::NothingToRescue { .. }) {
        return error.into();
    }
    match WalView::open(member_dir) {
        Ok(_) => Failure::from_error(Kind::Usage, &error)
            .help("this member had not finished joining: give the --data-dir of a survivor"),
        Err(no_log) => fault::store(&no_log, member_dir),
    }
}

/// `oarlock rescue`, as a start sees it.
struct Command {
    disk: Disk,
    force: ForceNew,
}

impl Program for Command {
    type Error = SetupError;

    fn disk(&self) -> Disk {
        self.disk.clone()
    }

    fn check(&mut self, _: bool) -> Result<Option<MemberList>, SetupError> {
        Ok(None)
    }

    fn rescue(
        &mut self,
        log: &mut WalStore,
        options: Standalone,
    ) -> Result<Option<Recovered>, ReplayError> {
        rescue_with_bump(log, options, self.force)
    }

    fn is_order_explicit(&self) -> bool {
        true
    }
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
    show_plan(&view, &disk.dir, Standalone { again, ..standalone(order) }, order.bump_revision)
}

/// Prints the plan for a rescue of the member in `dir`, as text and as JSON. Neither locks nor writes.
///
/// # Errors
/// No plan can be made, or the output is closed.
fn show_plan(store: &WalView, dir: &Path, order: Standalone, bump: u64) -> Result<(), Failure> {
    let plan = plan_standalone(store, &*store.snapshots(), order)
        .map_err(|error| renamed::explain(fault::boot(&error), &error, dir))?;
    print(plan.as_ref(), bump)
}

/// A plan as JSON.
#[derive(Serialize)]
struct Json<'a> {
    #[serde(flatten)]
    plan: &'a StandalonePlan,
    bump_revision: u64,
}

fn print(plan: Option<&StandalonePlan>, bump_revision: u64) -> Result<(), Failure> {
    let revision = match bump_revision {
        0 => "kept, with the history".to_owned(),
        bump => format!(
            "raised by {bump} (--bump-revision); the history is lost, and counts as compacted"
        ),
    };
    let text = match plan {
        Some(plan) => {
            let json = serde_json::to_string(&Json { plan, bump_revision })
                .map_err(|error| Failure::new(Kind::Internal, error))?;
            format!("{plan}  revision     {revision}\n\n{json}\n")
        }
        None => "nothing to do: this member was rescued before (`oarlock rescue` does it again)\n"
            .to_owned(),
    };
    io::stdout().write_all(text.as_bytes()).map_err(|error| Failure::new(Kind::Io, error))
}
