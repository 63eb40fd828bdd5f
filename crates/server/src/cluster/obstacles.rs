//! Reports what would stop a repair, before any member needs one.

use std::{fs, os::unix::fs::MetadataExt, path::Path, sync::Arc, time::Duration};

use oarlock_etcd_api::NodeParts;
use oarlock_etcd_config::{Config, ListCheck};
use oarlock_grpc::run_job;
use oarlock_membership::Cluster;

use super::repair;
use crate::exit::{Failure, Kind};

/// The pause between two checks. Users, learners and free space all change while the member runs.
const INTERVAL: Duration = Duration::from_secs(2);

/// A log needs three segments. Their sizes double from 4 MiB to 64 MiB.
const MIN_LOG_BYTES: u64 = 28 << 20;
const MAX_LOG_BYTES: u64 = 192 << 20;

/// Warns of each obstacle when it appears, and keeps `oarlock_set_aside_exists` current, until the runtime ends.
pub(crate) fn watch(config: &Config, node: &NodeParts) {
    let disk = repair::disk(&config.data_dir, config.wal_dir.as_deref());
    let has_set_aside = disk.set_aside_dir().is_some();
    node.metrics.report_set_aside(has_set_aside);
    if !config.self_repair && !has_set_aside {
        return;
    }

    let config = Arc::new(config.clone());
    let metrics = node.metrics.clone();
    let handle = node.handle.clone();
    let state = node.published.clone();
    let list = Arc::new(ListCheck::default());
    let find = move || {
        let set_aside = disk.set_aside_dir();
        metrics.report_set_aside(set_aside.is_some());
        if !config.self_repair {
            return Vec::new();
        }
        let cluster = handle.cluster();
        let mut found =
            obstacles(&config, &cluster, state.are_users_enabled(), set_aside.as_deref());
        found.extend(list.advice(&config, &cluster));
        found
    };

    tokio::spawn(async move {
        let mut known = Vec::new();
        loop {
            tokio::time::sleep(INTERVAL).await;
            let Ok(found) = run_job(find.clone()).await else { continue };
            for obstacle in found.iter().filter(|obstacle| !known.contains(*obstacle)) {
                log::warn!(target: "oarlock_server::start", "--self-repair would fail: {obstacle}");
            }
            known = found;
        }
    });
}

fn obstacles(
    config: &Config,
    cluster: &Cluster,
    has_users: bool,
    set_aside: Option<&Path>,
) -> Vec<String> {
    let mut found = Vec::new();
    if has_users && !config.checks_peers() {
        found.push(repair::NEEDS_TLS.to_owned());
    }

    let learners = cluster.learners().filter(|learner| !cluster.awaits_promotion(learner.id));
    if learners.count() as u64 >= config.max_learners {
        let reason = "a repaired voter joins as a learner, and the limit of learners is reached: promote or remove a \
                      learner, or raise --max-learners on all members";
        found.push(reason.to_owned());
    }

    if let Some(dir) = set_aside.map(Path::display) {
        found.push(format!("{dir} holds the data of an earlier repair: move it elsewhere"));
    } else if let Some((dir, _)) = missing_space(config) {
        let dir = dir.display();
        found.push(format!(
            "the disk of {dir} has no space for a second copy of the data: enlarge it"
        ));
    }
    found
}

/// Refuses a repair whose new member would not fit beside the data that is set aside.
pub(crate) fn check_space(config: &Config) -> Result<(), Failure> {
    let Some((dir, bytes)) = missing_space(config) else { return Ok(()) };
    let error = format!(
        "the member cannot use its data, and does not repair itself, because the disk of {} lacks {} MiB for a second \
         copy",
        dir.display(),
        bytes.div_ceil(1 << 20)
    );
    Err(Failure::new(Kind::Io, error).at(dir, None).help(
        "enlarge the disk, or move the member's data to another one, and start again; delete that data only once the \
         cluster is known to have it",
    ))
}

/// The directory whose disk cannot take another snapshot and a new log, and the bytes that it lacks.
fn missing_space(config: &Config) -> Option<(&Path, u64)> {
    let member_dir = config.member_dir();
    let snapshot = file_sizes(&member_dir.join("snap")).max().unwrap_or(0);
    let log = file_sizes(&member_dir.join("wal")).sum::<u64>().clamp(MIN_LOG_BYTES, MAX_LOG_BYTES);

    match config.wal_dir.as_deref() {
        Some(wal_dir) if device(wal_dir) != device(&config.data_dir) => {
            shortfall(&config.data_dir, snapshot).or_else(|| shortfall(wal_dir, log))
        }
        _ => shortfall(&config.data_dir, snapshot + log),
    }
}

fn file_sizes(dir: &Path) -> impl Iterator<Item = u64> {
    let files = fs::read_dir(dir).into_iter().flatten();
    files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len()))
}

fn device(dir: &Path) -> Option<u64> {
    fs::metadata(dir).map(|found| found.dev()).ok()
}

fn shortfall(dir: &Path, needed: u64) -> Option<(&Path, u64)> {
    let disk = rustix::fs::statvfs(dir).ok()?;
    // A file system without a size, such as ramfs, reports zeros.
    if disk.f_blocks == 0 || disk.f_frsize == 0 {
        return None;
    }

    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    (free < needed).then(|| (dir, needed - free))
}
