//! A member's files: where they are, what a start finds there, and how they are set aside.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use oarlock_core::bootstrap::{BootError, is_initialised, newest_stored};
use oarlock_core::driver::snapshot::open_snapshot;
use oarlock_logstore::{SnapshotFiles, SnapshotStore, WalOptions, WalStore, WalStoreError};
use oarlock_membership::Cluster;
use oarlock_wal::{Vfs, snapshot};

use super::{LOG_TARGET, SetupError};
use crate::log;
use crate::markers::{self, FileError, Markers, exists, with_path};

/// The directory, within each [`DataDir`], that gets the data of a replaced member. Nothing here ever deletes it.
pub const SET_ASIDE: &str = "set-aside";

/// Where a member keeps its files.
#[derive(Clone, Debug)]
pub struct Disk {
    /// The file system.
    pub vfs: Arc<dyn Vfs>,
    /// The directory of the log and the snapshots.
    pub dir: PathBuf,
    /// The options of the log in `dir`.
    pub log: WalOptions,
    /// The data directory, which is `dir` or contains it.
    pub root: DataDir,
    /// The directory of a log that has a disk of its own.
    pub log_root: Option<DataDir>,
    /// The directories with a file `owner`: one on each disk, because either may be lost.
    pub owner_dirs: Vec<PathBuf>,
}

/// A directory that holds data of a member, and may be the root of a volume.
#[derive(Clone, Debug)]
pub struct DataDir {
    /// The directory.
    pub path: PathBuf,
    /// Whether the entry with this name is data of the member.
    pub is_data: fn(&OsStr) -> bool,
}

/// What a start has found on the disk.
#[derive(Debug, Default)]
pub(super) struct Directory {
    pub(super) log: Log,
    /// Whether the program has data of another kind, from which it bootstraps the member.
    pub(super) has_import: bool,
    /// Whether the member has ended as the duplicate of a sole founder (M9).
    pub(super) is_duplicate: bool,
    /// Whether the start before this one was asked to rescue. It is read only for a rescue.
    pub(super) follows_rescue: bool,
    /// Whether that rescue was refused, and the member runs at URLs that its log does not record.
    pub(super) is_refused_copy: bool,
    /// Whether the member follows a rescue, has peers, runs at such URLs, and has yet to probe the recorded ones.
    pub(super) may_be_rescued_copy: bool,
    /// Whether the member was restored, has never had a leader, and has yet to ask its peers.
    pub(super) is_newly_restored: bool,
    /// Whether a repair was interrupted.
    pub(super) is_repairing: bool,
    /// The data that a repair has set aside.
    pub(super) set_aside: Option<PathBuf>,
}

/// The state of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Log {
    /// Opening reads every byte and takes the lock, so it is a step of its own.
    #[default]
    Unopened,
    Missing,
    /// There are snapshots and no log, so a member has run here.
    Lost,
    /// The log holds no member, as after a crash between its creation and its first record.
    Empty,
    HoldsMember,
}

impl Disk {
    /// The files of a member that has the directory `dir` for all of them.
    #[must_use]
    pub fn new(vfs: Arc<dyn Vfs>, dir: &Path) -> Self {
        Self {
            log: WalOptions::new(dir).vfs(Arc::clone(&vfs)),
            vfs,
            dir: dir.to_owned(),
            root: DataDir { path: dir.to_owned(), is_data: is_member_data },
            log_root: None,
            owner_dirs: vec![dir.to_owned()],
        }
    }

    /// The member's marker files.
    #[must_use]
    pub fn markers(&self) -> Markers {
        Markers::new(Arc::clone(&self.vfs), &self.root.path, &self.dir, &self.owner_dirs)
    }

    /// The directory that holds the data of an earlier repair, if there is one.
    #[must_use]
    pub fn set_aside_dir(&self) -> Option<PathBuf> {
        self.roots().map(|root| root.path.join(SET_ASIDE)).find(|aside| self.has(aside))
    }

    /// Looks at the marker files, and changes nothing. If the directory cannot be read, opening the log reports that.
    pub(super) fn inspect(&self) -> Directory {
        Directory {
            is_duplicate: self.has(&markers::duplicate(&self.dir)),
            is_repairing: self.markers().is_repairing(),
            set_aside: self.set_aside_dir(),
            ..Directory::default()
        }
    }

    /// Opens the log if there is one.
    pub(super) fn open_log(&self) -> Result<(Log, Option<WalStore>), SetupError> {
        if !self.log.exists().map_err(|error| self.not_opened(error))? {
            let names = self.vfs.list(&self.dir.join("snap")).unwrap_or_default();
            let is_lost = names.iter().any(|name| name.as_encoded_bytes().ends_with(b".snap"));
            return Ok((if is_lost { Log::Lost } else { Log::Missing }, None));
        }

        let log = self.log.clone().open().map_err(|error| self.not_opened(error))?;
        let holds_member = is_initialised(&log).map_err(|error| self.not_booted(error.into()))?;
        Ok((if holds_member { Log::HoldsMember } else { Log::Empty }, Some(log)))
    }

    pub(super) fn not_opened(&self, source: WalStoreError) -> SetupError {
        SetupError::Open { dir: self.dir.clone(), source }
    }

    pub(super) fn not_booted(&self, source: BootError) -> SetupError {
        SetupError::Boot { dir: self.dir.clone(), source: source.into() }
    }

    /// Proves that the data can be set aside, and a log be created. A disk may be new, so this creates the roots.
    pub(super) fn check_writable(&self) -> Result<(), FileError> {
        let markers = self.markers();
        for root in self.roots() {
            with_path(&root.path, self.vfs.create_dir_all(&root.path))?;
            markers.check_writable(&root.path)?;
            // rename(2) needs the right to write to a directory that gets another parent.
            for name in with_path(&root.path, self.vfs.list(&root.path))? {
                let path = root.path.join(&name);
                if (root.is_data)(&name) && self.may_be_directory(&path) {
                    markers.check_writable(&path)?;
                }
            }
        }
        Ok(())
    }

    fn may_be_directory(&self, path: &Path) -> bool {
        let error = self.vfs.list(path).err().map(|error| error.kind());
        !matches!(error, Some(io::ErrorKind::NotADirectory | io::ErrorKind::NotFound))
    }

    /// Moves the data of a replaced member to [`SET_ASIDE`], and ends the repair. It can be repeated after a crash.
    pub(super) fn set_aside(&self) -> Result<(), FileError> {
        for root in self.roots() {
            with_path(&root.path, root.set_aside(&*self.vfs))?;
        }
        self.markers().end_repair()?;
        log::warn!(
            target: LOG_TARGET,
            "the data of the replaced member is in {}, and no further repair is made while it is there: move it \
             elsewhere once the cause is known, and delete it only once the cluster is known to have its data",
            self.root.path.join(SET_ASIDE).display()
        );
        Ok(())
    }

    /// The members in the newest intact snapshot, or else in the head of the newest one.
    pub(super) fn members_in_snapshot(&self) -> Option<Cluster> {
        let options = snapshot::Options::new().vfs(Arc::clone(&self.vfs)).read_only(true);
        let files = SnapshotFiles::open_with(self.dir.join("snap"), options).ok()?;
        let intact = files.newest(&|_| true).ok()?;
        let id = intact.or_else(|| newest_stored(&files).ok()?)?;
        let (head, _) = open_snapshot(&files, id).ok()?;
        Some(head.cluster)
    }

    /// Moves the snapshots to a directory beside them, which nothing loads.
    pub(super) fn set_snapshots_aside(&self) -> Result<(), FileError> {
        let snapshots = self.dir.join("snap");
        let mut number = 1_u64;
        let aside = loop {
            let candidate = self.dir.join(format!("snap.{number}.old"));
            if !self.has(&candidate) {
                break candidate;
            }
            number += 1;
        };

        with_path(&snapshots, self.vfs.rename(&snapshots, &aside))?;
        with_path(&self.dir, self.vfs.sync_dir(&self.dir))?;
        log::warn!(
            target: LOG_TARGET,
            "the snapshots of an earlier member are not used, and were moved to {}: delete them only once the cluster \
             is known to have their data",
            aside.display()
        );
        Ok(())
    }

    fn roots(&self) -> impl Iterator<Item = &DataDir> {
        [&self.root].into_iter().chain(&self.log_root)
    }

    fn has(&self, path: &Path) -> bool {
        exists(&*self.vfs, path)
    }
}

/// Whether this entry of a member's only directory is its data.
fn is_member_data(name: &OsStr) -> bool {
    ["wal", "snap", "owner", "rescued", "restarted"].iter().any(|data| name == *data)
}

impl DataDir {
    fn set_aside(&self, vfs: &dyn Vfs) -> io::Result<()> {
        let aside = self.path.join(SET_ASIDE);
        vfs.create_dir_all(&aside)?;
        for name in vfs.list(&self.path)? {
            if name != SET_ASIDE && (self.is_data)(&name) {
                vfs.rename(&self.path.join(&name), &aside.join(&name))?;
            }
        }
        vfs.sync_dir(&aside)?;
        vfs.sync_dir(&self.path)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write;

    use oarlock_logstore::SnapshotMark;
    use oarlock_wal::RealVfs;
    use oarlock_wire::{SnapshotHead, Window};

    use super::*;

    #[test]
    fn a_move_that_was_interrupted_is_finished_and_nothing_else_is_moved() {
        let tmp = tempfile::tempdir().expect("a directory");
        let path = |name: &str| tmp.path().join(name);
        for name in ["snap", "other", "set-aside/wal"] {
            fs::create_dir_all(path(name)).expect("made");
        }
        fs::write(path("repairing"), "").expect("written");
        Disk::new(Arc::new(RealVfs), tmp.path()).set_aside().expect("moved");
        let exist = ["set-aside/wal", "set-aside/snap", "other", "snap", "repairing"]
            .map(|name| path(name).exists());
        assert_eq!(exist, [true, true, true, false, false]);
    }

    /// Without them, a member that has lost its log could join again under its old id.
    #[test]
    fn the_members_are_known_although_the_content_of_the_snapshot_is_damaged() {
        let tmp = tempfile::tempdir().expect("a directory");
        let cluster = Cluster::from_initial("t", &[("a", ["http://a:1"])]).expect("a valid list");
        let voters = Vec::from_iter(cluster.members().map(|member| member.id));
        let mark = SnapshotMark { index: 1, term: 1, conf_state: (voters, vec![]).into() };
        let head = SnapshotHead::new(mark, cluster, Window::new(), [].into());
        let files = SnapshotFiles::open(tmp.path().join("snap")).expect("it opens");
        let mut sink = files.create(head.id()).expect("there is room");
        head.write_to(&mut *sink).expect("there is room");
        sink.write_all(&vec![1; 1 << 20]).expect("there is room");
        sink.commit().expect("there is room");
        let path = tmp.path().join(format!("snap/{:016x}-{:016x}.snap", 1, 1));
        let mut bytes = fs::read(&path).expect("written");
        bytes[900_000] ^= 1;
        fs::write(&path, bytes).expect("written");

        let found = Disk::new(Arc::new(RealVfs), tmp.path()).members_in_snapshot();
        assert_eq!(found.map(|cluster| cluster.id()), Some(head.cluster.id()));
    }
}
