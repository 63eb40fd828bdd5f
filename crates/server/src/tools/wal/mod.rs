//! `oarlock wal`: inspects logs without locking or writing (W7), unless a repair is requested.

use std::path::PathBuf;

use oarlock_etcd_config::{LogLocation, member_dir, wal_dir};
use oarlock_wal::Options;

use crate::{
    exclusion::unfinished,
    exit::{Failure, Kind},
    tools::{print, print_json},
};

mod describe;

mod dump;
pub(crate) use dump::dump;

mod repair;
pub(crate) use repair::repair;

mod verify;
pub(crate) use verify::verify;

/// The exit code of a tool that found something to do, but no other damage.
const EXIT_FOUND: u8 = 1;

/// The directories of a log and of its snapshots.
struct LogDirs {
    log: PathBuf,
    snapshots: PathBuf,
}

impl LogDirs {
    /// The log of the member with this data directory, or the directory itself if it is a log.
    ///
    /// # Errors
    /// The path is a file, or a data directory beside another log than its own (exit 64).
    fn of(location: &LogLocation) -> Result<Self, Failure> {
        let dir = location.dir();
        if dir.is_file() {
            let error = format!("{} is a file, not a directory", dir.display());
            let help = "give the data directory of a member, or the directory of a log: its files belong together";
            return Err(Failure::new(Kind::Usage, error).at(dir, None).help(help));
        }
        wal_dir::check(dir, None)?;

        let of_member = member_dir(dir).join("wal");
        let alone = !of_member.is_dir() && Options::new().exists(dir).unwrap_or(false);
        let log = if alone { dir.to_owned() } else { of_member };
        let snapshots = match wal_dir::owner(&log) {
            Ok(Some(member)) if alone => member.join("snap"),
            _ => log.with_file_name("snap"),
        };
        Ok(Self { log, snapshots })
    }

    /// As [`of`](Self::of), but refuses the log of an unfinished restore, as a start does.
    fn of_finished(location: &LogLocation) -> Result<Self, Failure> {
        unfinished(location.dir())?;
        let dirs = Self::of(location)?;
        // The log may have been given in place of its data directory.
        unfinished(&dirs.snapshots.with_file_name(".."))?;
        Ok(dirs)
    }
}
