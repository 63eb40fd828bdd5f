//! `oarlock wal repair`.

use std::{path::Path, process::ExitCode};

use oarlock_etcd_config::{RepairFlags, print_stderr, wal_dir};
use oarlock_raftnode::storage::SnapshotHead;
use oarlock_wal::{
    EntryId, Options, SnapshotMark,
    repair::{ApplyOptions, Finding, Plan, Remedy, RepairError, Severity},
    snapshot::{self, Damage, SnapshotReader},
};

use super::{EXIT_FOUND, LogDirs, print, print_json, verify::check_snapshot};
use crate::{
    exit::{Failure, Kind},
    fault,
    tools::renamed,
};

/// The warning with the better alternative.
const REPLACE_INSTEAD: &str = "if this member is one of several: do NOT repair it, for a voter that forgets what it \
    has acknowledged can make the whole cluster lose committed writes; remove it (etcdctl member remove), move its \
    --data-dir aside, and add it again (etcdctl member add). If it is the only copy there is, --accept-loss cuts it";

/// What to do if nothing can be kept.
const NO_REMEDY_HELP: &str = "keep the directory for inspection; if this member is one of several: remove it (etcdctl \
    member remove), move its --data-dir aside, and add it again (etcdctl member add); for the only member, restore a \
    copy";

/// Shows how a log can be repaired, and repairs it on request.
///
/// # Errors
/// No repair is possible, or only with a loss that was not accepted (exit 65); the log is in use (75); the disk failed
/// (74).
pub(crate) fn repair(flags: &RepairFlags) -> Result<ExitCode, Failure> {
    let LogDirs { log: dir, snapshots } = LogDirs::of_finished(&flags.location)?;
    // A log outside of a node's directory may be a program's own, which keeps its snapshots anywhere.
    let is_of_node = dir.ends_with("wal") || matches!(wal_dir::owner(&dir), Ok(Some(_)));
    let has_snapshots = is_of_node || snapshots.is_dir();
    let plan = plan(&dir, &snapshots, has_snapshots)?;
    if flags.json {
        print_json(&plan)?;
    } else {
        print(&plan.to_string())?;
    }

    match &plan.remedy {
        Remedy::None => return Err(refused(&plan, &RepairError::NoRemedy)),
        Remedy::Nothing => return Ok(ExitCode::SUCCESS),
        _ => {}
    }
    if !flags.apply {
        if !flags.json {
            let flags = match plan.severity() {
                Severity::Nothing => "--apply",
                _ => "--apply --accept-loss",
            };
            print(&format!("nothing was changed: to repair, run again with {flags}\n"))?;
        }
        return Ok(ExitCode::from(EXIT_FOUND));
    }

    apply(&plan, flags)?;
    Ok(ExitCode::SUCCESS)
}

/// Repairs the log, and prints the result.
fn apply(plan: &Plan, flags: &RepairFlags) -> Result<(), Failure> {
    let mut how = ApplyOptions::new().accept_loss(flags.accept_loss);
    if let Some(copy) = &flags.copy_to {
        how = how.copy_to(copy);
    }
    let done = plan.apply(&how).map_err(|error| refused(plan, &error))?;
    if flags.json {
        return print_json(&done);
    }

    let copy = match &done.copy {
        Some(copy) => format!("; what was there before is in {}", copy.display()),
        None => String::new(),
    };
    print(&format!("done: the log ends with {}{copy}\n", done.last))?;
    if plan.severity() > Severity::Nothing {
        print(
            "this member may have lost acknowledged writes: never let it rejoin its old cluster\n",
        )?;
    }
    Ok(())
}

/// Plans a repair that keeps what the intact snapshots hold, and relies on no other (W14).
fn plan(dir: &Path, snapshots: &Path, has_snapshots: bool) -> Result<Plan, Failure> {
    let unchecked = Options::new().plan_repair(dir).map_err(|error| fault::log(&error, dir))?;
    if unchecked.remedy == Remedy::Nothing {
        // This plan promises a start, which needs the snapshot too.
        if has_snapshots {
            let found = Options::new().examine(dir, Some(snapshots), |_| {});
            check_snapshot(&found.map_err(|error| fault::log(&error, dir))?, snapshots)?;
        }
        return Ok(unchecked);
    }

    if let Some(advice) = unchecked.relies_on().and_then(|id| renamed::advice(snapshots, id)) {
        let error = "the repair needs a snapshot that has lost its name";
        let help = format!("{advice}; then run this again");
        return Err(Failure::new(Kind::Damaged, error).at(snapshots, None).help(help));
    }

    let (intact, marks) =
        intact_snapshots(snapshots).map_err(|error| fault::snapshot_file(&error))?;
    if marks.is_empty() && unchecked.relies_on().is_none_or(|id| intact.contains(&id)) {
        return Ok(unchecked);
    }

    let mut plan =
        Options::new().plan_repair_with(dir, &marks).map_err(|error| fault::log(&error, dir))?;
    if let Some(needed) = unchecked.relies_on()
        && plan.relies_on().is_none()
    {
        let missing = format!("{} has no intact snapshot of {needed}", snapshots.display());
        if !snapshots.is_dir() {
            let help = "give the member's data directory, or copy its snapshots there; if they are lost, create that \
                directory, and run this again";
            return Err(Failure::new(Kind::Damaged, missing).at(snapshots, None).help(help));
        }
        print_stderr(&format!("warning: {missing}; with it, a repair would keep more\n"));
    }

    // The log of a node is created without metadata, and does not start without it.
    if matches!(&plan.remedy, Remedy::Rebuild(rebuild) if rebuild.metadata().is_empty()) {
        plan.remedy = Remedy::None;
    }
    Ok(plan)
}

/// The snapshots in `dir` that read back whole, and the marks of those that a node has written.
fn intact_snapshots(dir: &Path) -> Result<(Vec<EntryId>, Vec<SnapshotMark>), snapshot::Error> {
    let store = snapshot::Options::new().read_only(true).open(dir)?;
    let mut intact = Vec::new();
    let mut marks = Vec::new();
    for id in store.list() {
        match store.open_file(id.index, id.term).and_then(SnapshotReader::verify) {
            Ok(_) => intact.push(EntryId::new(id.index, id.term)),
            Err(error @ snapshot::Error::Corrupt { damage: Damage::Unreadable, .. }) => {
                print_stderr(&format!(
                    "warning: {error}; if the disk recovers, a repair may keep more: check it, and plan again\n"
                ));
                continue;
            }
            Err(snapshot::Error::Corrupt { .. }) => continue,
            Err(error) => return Err(error), // the file may be intact
        }

        if let Ok((head, _)) = SnapshotHead::read_any(&mut store.open_file(id.index, id.term)?) {
            marks.push((&head.mark).into());
        }
    }
    Ok((intact, marks))
}

fn refused(plan: &Plan, error: &RepairError) -> Failure {
    let dir = &plan.dir;
    let failure = match error {
        RepairError::Loss { .. } => Failure::from_error(Kind::Damaged, error).help(REPLACE_INSTEAD),
        RepairError::NoRemedy => Failure::from_error(Kind::Damaged, error).help(NO_REMEDY_HELP),
        RepairError::Changed => Failure::from_error(Kind::InUse, error).help("run it again"),
        RepairError::CopyExists { .. } => {
            Failure::from_error(Kind::Usage, error).help("give a --copy-to that does not exist yet")
        }
        RepairError::Copy { .. } => Failure::from_error(Kind::Io, error)
            .help("nothing was changed; make room, or give a --copy-to on another disk"),
        RepairError::Log(error) => return fault::log(error, dir),
        other => Failure::from_error(Kind::Internal, other),
    };
    match &plan.finding {
        Finding::Damaged { segment, offset, .. } => {
            failure.at(dir.join(segment.to_string()), Some(*offset))
        }
        _ => failure,
    }
}
