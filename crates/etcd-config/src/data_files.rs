//! Tells whether the files of a running member were deleted, and how to save its data then.

use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use crate::{Config, shell_word, wal_dir};

/// Open files of a member. One that has no name left was deleted; one that has another name was moved.
#[derive(Debug)]
pub struct DataFiles {
    log_dir: PathBuf,
    lock: Option<File>,
    /// A file of the data directory, if the log is elsewhere.
    pairing: Option<File>,
    /// Worded at the start, because the working directory may be deleted too.
    advice: String,
}

impl DataFiles {
    /// A file that cannot be opened never counts as deleted.
    pub fn open(config: &Config) -> Self {
        let log_dir = config.member_dir().join("wal");
        let lock = File::open(log_dir.join("LOCK")).ok();
        let pairing = File::open(wal_dir::pairing_file(&config.data_dir)).ok();
        Self { log_dir, lock, pairing, advice: advice(config) }
    }

    /// Whether the data is gone. `is_displaced` says that the log has missed its lock file or its last segment.
    pub fn are_deleted(&self, is_displaced: bool) -> bool {
        let Some(lock) = &self.lock else { return false };
        let lock_path = self.log_dir.join("LOCK");
        if is_at(lock, &lock_path) {
            return is_displaced;
        }

        // A cleaner of old files may have taken only these two, which a restart survives or reports.
        let has_own_log = !lock_path.exists() && wal_dir::has_log(&self.log_dir).unwrap_or(false);
        !has_own_log && [Some(lock), self.pairing.as_ref()].into_iter().flatten().any(is_nameless)
    }

    /// The steps that save the member's memory, and restore it.
    pub fn advice(&self) -> &str {
        &self.advice
    }
}

/// Whether `path` still names `file`.
pub fn is_at(file: &File, path: &Path) -> bool {
    let Ok(own) = file.metadata() else { return false };
    let Ok(named) = fs::metadata(path) else { return false };
    own.dev() == named.dev() && own.ino() == named.ino()
}

fn is_nameless(file: &File) -> bool {
    file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
}

fn advice(config: &Config) -> String {
    let absolute =
        |dir: &PathBuf| shell_word(std::path::absolute(dir).as_ref().unwrap_or(dir).display());
    let places: Vec<_> =
        [&config.data_dir].into_iter().chain(&config.wal_dir).map(absolute).collect();
    let endpoint = shell_word(config.advertise_client.first().map_or("", String::as_str));

    format!(
        "Save the data with `oarlock snapshot save last-copy.db --endpoints {endpoint}`, adding --user, --cacert, \
         --cert and --key as for etcdctl. Then stop this member, move aside what is left in {}, run `oarlock \
         snapshot restore last-copy.db --name {} --data-dir {} --initial-advertise-peer-urls {}`, and start it again",
        places.join(" and "),
        shell_word(&config.name),
        places.join(" --wal-dir "),
        shell_word(config.advertise_peer.join(","))
    )
}
