//! Space on disk.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use oarlock_wal::Options;

use super::{Noise, Work, fill};
use crate::Result;
use crate::peers::Who;
use crate::report::{Row, Unit};
use crate::turns::summary;

const LEN: usize = 1 << 10;
const BATCH: usize = 16;
const ENTRIES: usize = 128 << 10;

pub(super) const SPACE: Work = Work {
    name: "space",
    title: "disk per entry",
    notes: "The files' blocks after 128 MiB of payload, prepared segments included. *Used beyond payload* is the \
            overhead of oarlock-wal's format.",
    run: |setting, report| {
        let noise = Noise::new();
        let n = setting.args.scaled(ENTRIES);
        let mut row = Row::new(SPACE.name, "1 KiB x16", Unit::Bytes);
        for who in Who::ALL.iter().copied().filter(|who| *who != Who::Baseline) {
            let dir = setting.dir.join(who.name());
            let mut log = who.create_to_read(&dir)?;
            fill(&mut *log, &noise, LEN, n, BATCH)?;
            row.cell(who.name(), summary(&[blocks(&dir)? as f64 / n as f64]));
            if who == Who::Oarlock {
                let beyond = used(&dir.join("wal"))? as f64 - (n * LEN) as f64;
                row.figure("used beyond payload", beyond / n as f64);
            }
        }
        report.rows.push(row);
        Ok(())
    },
};

/// Bytes of the blocks that the files below `dir` take.
fn blocks(dir: &Path) -> Result<u64> {
    let mut sum = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        sum += if metadata.is_dir() { blocks(&entry.path())? } else { metadata.blocks() * 512 };
    }
    Ok(sum)
}

/// Bytes that are used of the segments, headers and footers included.
fn used(dir: &Path) -> Result<usize> {
    let log = Options::new().open_read_only(dir)?;
    let held = log.segments().iter().filter_map(|s| Some(s.end? + s.footer.unwrap_or(0)));
    Ok(held.map(|used| used as usize).sum())
}
