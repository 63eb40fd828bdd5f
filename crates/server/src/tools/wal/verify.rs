//! `oarlock wal verify`.

use std::{path::Path, process::ExitCode};

use oarlock_etcd_config::{VerifyFlags, print_stderr};
use oarlock_wal::{
    Options,
    examine::{End, Examination, LogReport, Progress, SnapshotReport, SnapshotState},
};
use serde::Serialize;

use super::{EXIT_FOUND, LogDirs, print, print_json};
use crate::{
    exit::{Failure, Kind},
    fault,
    tools::{
        progress::{self, Measure},
        renamed,
    },
};

/// What to do about a log that is intact, and lacks its snapshot. No repair of the log helps then.
const NO_SNAPSHOT: &str = "put the snapshot back if you have its file. If this member is the only copy there is, \
    restore a backup. Otherwise the others have the data";

/// Reads and checks every byte of a log and of the snapshots beside it, and prints the result.
///
/// # Errors
/// There is no log, or something is damaged or missing (exit 65, with file and offset).
pub(crate) fn verify(flags: &VerifyFlags) -> Result<ExitCode, Failure> {
    let LogDirs { log: dir, snapshots } = LogDirs::of_finished(&flags.location)?;
    let bar = progress::show("verifying", Measure::ShareOf(u64::MAX));
    let shown = bar.clone();
    let found = Options::new().examine(&dir, Some(&snapshots), move |progress: Progress| {
        shown.set_length(progress.total);
        shown.set_position(progress.done);
    });
    bar.finish_and_clear();
    let found = found.map_err(|error| fault::log(&error, &dir))?;

    if flags.json {
        print_json(&Json::of(&found))?;
    } else {
        print(&words(&found, &dir.display().to_string()))?;
    }

    let log = found.log.as_ref().map_err(|error| fault::log(error, &dir))?;
    for report in &found.snapshots {
        if let SnapshotState::Damaged { error } = &report.state {
            return Err(fault::snapshot_file(error));
        }
    }
    let is_renamed = check_snapshot(&found, &snapshots)?;

    let has_work_for_start = is_renamed || matches!(log.end, End::Torn { .. });
    Ok(if has_work_for_start { ExitCode::from(EXIT_FOUND) } else { ExitCode::SUCCESS })
}

/// Checks that a start finds a snapshot that reaches the log. Returns whether it has to take back one that another
/// program has renamed, and names that file.
pub(super) fn check_snapshot(found: &Examination, snapshots: &Path) -> Result<bool, Failure> {
    let Ok(log) = &found.log else { return Ok(false) };
    if let Some(advice) = log.snapshot.and_then(|needed| renamed::advice(snapshots, needed)) {
        print_stderr(&format!("warning: {advice}\n"));
        return Ok(true);
    }

    if found.snapshot_missing {
        let begins = log.entries.start();
        let error = format!("the log begins at entry {begins}, and no snapshot reaches up to it");
        return Err(Failure::new(Kind::Damaged, error)
            .at(snapshots, None)
            .help(NO_SNAPSHOT)
            .remedy(oarlock_raftnode::bootstrap::Remedy::Replace));
    }
    Ok(false)
}

/// The result as text, one line for each finding.
fn words(found: &Examination, dir: &str) -> String {
    let mut lines = match &found.log {
        Ok(log) => log_lines(log, dir),
        Err(error) => vec![format!("{dir}: {error}")],
    };
    lines.extend(found.snapshots.iter().map(snapshot_line));
    lines.join("\n") + "\n"
}

fn log_lines(log: &LogReport, dir: &str) -> Vec<String> {
    let state = match log.end {
        End::BeingWritten { at } => format!("ok, the batch at {at} is being written"),
        End::Torn { at, bytes } => format!(
            "torn at {at}: {bytes} bytes of which none is known to have been durable; the next start sets them aside"
        ),
        _ => "ok".to_owned(),
    };

    let LogReport { entries, last, hard_state, segments, bytes, proven, .. } = log;
    let first = entries.start();
    let mib = bytes >> 20;
    let summary = format!(
        "  entries {first} to {}, the last of term {}; {hard_state}; proven durable up to {proven}; {segments} \
         segments, {mib} MiB",
        last.index, last.term
    );

    let mut lines = vec![format!("{dir}: {state}"), summary];
    for (segment, offset) in &log.damaged_headers {
        lines.push(format!(
            "  a copy of the header of {segment}, at {offset}, does not read back: look at the disk"
        ));
    }
    for name in &log.unknown {
        lines.push(format!("  {name} is not a file of the log"));
    }
    lines
}

fn snapshot_line(report: &SnapshotReport) -> String {
    let path = report.path.display();
    match &report.state {
        SnapshotState::Whole { covers } => {
            format!("{path}: ok, everything up to {covers}, {} bytes", report.bytes)
        }
        SnapshotState::Damaged { error } => format!("{path}: {error}"),
        _ => format!("{path}: set aside, unfinished, or none of ours"),
    }
}

/// The result as JSON.
#[derive(Serialize)]
struct Json<'a> {
    whole: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    log: Option<&'a LogReport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    snapshots: &'a [SnapshotReport],
    snapshot_missing: bool,
}

impl<'a> Json<'a> {
    fn of(found: &'a Examination) -> Self {
        Self {
            whole: found.is_whole(),
            log: found.log.as_ref().ok(),
            error: found.log.as_ref().err().map(ToString::to_string),
            snapshots: &found.snapshots,
            snapshot_missing: found.snapshot_missing,
        }
    }
}
