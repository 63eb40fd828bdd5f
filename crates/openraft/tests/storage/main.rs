//! The log under openraft's own suites, across restarts and power cuts, and inside a running member.

mod encodings;
mod moving;
mod snapshots;
mod v0_10;
mod v0_9;
#[path = "../../examples/three_members/machine.rs"]
mod words;

use std::sync::Arc;

use oarlock_wal::testing::SimDisk;
use oarlock_wal::{Options, Vfs};
use serde::{Deserialize, Serialize};

type TestResult<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// The smallest size, so that about 18 entries fill a segment.
const SEGMENT_SIZE: u64 = 32 << 10;
const DIR: &str = "/data/wal";
/// An index beyond all that the tests purge.
const FAR: u64 = 1 << 40;

/// The only command: sets a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Put {
    key: String,
    value: String,
}

impl std::fmt::Display for Put {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.key)
    }
}

fn put(key: u64) -> Put {
    Put { key: key.to_string(), value: "v".repeat(1000) }
}

fn options(disk: &SimDisk) -> Options {
    Options::new().segment_size(SEGMENT_SIZE).log_id(1).vfs(Arc::new(disk.clone()))
}

fn simulated(disk: &SimDisk) -> oarlock_openraft::Options {
    oarlock_openraft::Options::new().log(options(disk)).simulated(Arc::new(disk.clone()))
}

fn in_json(disk: &SimDisk) -> oarlock_openraft::Options<oarlock_openraft::Json> {
    simulated(disk).encoding()
}

/// A log that the example project `openraft-log` of release 4c74778 wrote with openraft 0.9.26. Member 2 has the
/// committed vote of term 2. The entries 0 to 6 are of term 1: 3 has the members, and the others `put(index)`. The log
/// is committed up to 3, purged up to 1, and truncated from 5 on, so it ends with the example's end marker.
fn disk_of_the_example() -> TestResult<SimDisk> {
    let disk = SimDisk::new();
    disk.create_dir_all(DIR.as_ref())?;
    let file = disk.create_new(&std::path::Path::new(DIR).join("00000001.wal"))?;
    file.write_all_at(include_bytes!("../golden/example-4c74778.wal"), 0)?;
    Ok(disk)
}
