//! Memory that the adapters take to import a large log.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use oarlock_openraft::v0_10::LogStore;
use oarlock_raft_storage::DiskStorage;
use openraft::EntryPayload;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::type_config::alias::EntryOf;
use raft::eraftpb::{Entry, HardState};

use super::{Noise, Scratch, Work, size};
use crate::args::Args;
use crate::peers::openraft::{Machine, Request, Types};
use crate::report::{Row, Unit};
use crate::turns::summary;
use crate::{Result, machine};

const RAFT_STORAGE: &str = "oarlock-raft-storage";
pub(super) const ADAPTERS: [&str; 2] = [RAFT_STORAGE, "oarlock-openraft"];
const TOTAL: usize = 1 << 30;
const LEN: usize = 16 << 10;
const BATCH: u64 = 64;

pub(super) const IMPORT: Work = Work {
    name: "import",
    title: "peak memory of an import",
    notes: "All anonymous memory of a process that writes a log and imports it, sampled every millisecond.",
    run: |setting, report| {
        let case = format!("{} in entries of {}", size(setting.args.scaled(TOTAL)), size(LEN));
        let mut row = Row::new(IMPORT.name, case, Unit::Mebibytes);
        for adapter in ADAPTERS {
            let dir = Scratch::new(setting.dir, adapter)?;
            let mut command = Command::new(std::env::current_exe()?);
            command.args(["--child", adapter, "--dir"]).arg(dir.path());
            let mut child = command.args(setting.args.quick.then_some("--quick")).spawn()?;
            let mut peak = 0;
            while child.try_wait()?.is_none() {
                peak = peak.max(machine::anonymous_of(child.id()).unwrap_or(0)); // it may just have ended
                std::thread::sleep(Duration::from_millis(1));
            }
            if !child.wait()?.success() {
                return Err(format!("the import of {adapter} has failed").into());
            }
            row.cell(adapter, summary(&[peak as f64]));
        }
        report.rows.push(row);
        Ok(())
    },
};

/// The process of one adapter.
pub(super) fn child(adapter: &str, args: &Args) -> Result<()> {
    let batches = (args.scaled(TOTAL) / LEN) as u64 / BATCH;
    if adapter == RAFT_STORAGE {
        import_raft_rs(&args.dir, batches)
    } else {
        tokio::runtime::Runtime::new()?.block_on(import_openraft(&args.dir, batches))
    }
}

fn import_raft_rs(dir: &Path, batches: u64) -> Result<()> {
    let (noise, mut config) = (Noise::new(), raft::Config::new(1));
    let (source, _) = DiskStorage::create(dir.join("old"), &mut config)?;
    let entry =
        |index| Entry { index, term: 1, data: noise.payload(index, LEN), ..Entry::default() };
    for batch in 0..batches {
        source.append(&Vec::from_iter((1..=BATCH).map(|at| entry(batch * BATCH + at))))?;
    }
    source.set_hardstate(&HardState { term: 1, ..HardState::default() })?;
    Ok(DiskStorage::import(dir.join("new"), &config, &source, &(vec![1], vec![]).into(), None)?)
}

async fn import_openraft(dir: &Path, batches: u64) -> Result<()> {
    let (noise, options) = (Noise::new(), oarlock_openraft::Options::new());
    let (mut source, _) = LogStore::<Types>::create(&options, dir.join("old"), Machine).await?;
    let entry = |index| EntryOf::<Types> {
        log_id: openraft::testing::log_id::<Types>(1, 1, index),
        payload: EntryPayload::Normal(Request(noise.payload(index, LEN).to_vec())),
    };
    for batch in 0..batches {
        source
            .blocking_append(Vec::from_iter((0..BATCH).map(|at| entry(batch * BATCH + at))))
            .await?;
    }
    source.save_vote(&openraft::Vote::new(1, 1)).await?;
    Ok(LogStore::<Types>::import(&options, dir.join("new"), &mut source, &mut Machine).await?)
}
