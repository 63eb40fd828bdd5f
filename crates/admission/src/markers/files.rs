//! Reads and writes the marker files of a starting member.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use oarlock_core::bootstrap::{Recovered, stored_rescues};
use oarlock_logstore::LogState;
use oarlock_wal::{Vfs, vfs::Access};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A longer file is no marker of ours.
const MAX_BYTES: u64 = 1 << 20;

/// A file or a directory beside the log cannot be used.
#[derive(Debug)]
pub struct FileError {
    pub(crate) path: PathBuf,
    pub(crate) source: io::Error,
}

/// Names `path` in the error of an operation on it.
pub(crate) fn with_path<T>(path: &Path, result: io::Result<T>) -> Result<T, FileError> {
    result.map_err(|source| FileError { path: path.to_owned(), source })
}

/// Whether a file or a directory is known to exist.
pub(crate) fn exists(vfs: &dyn Vfs, path: &Path) -> bool {
    let names = vfs.list(parent(path)).unwrap_or_default();
    names.iter().any(|name| Some(name.as_os_str()) == path.file_name())
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

/// The member to which a directory belongs. All fields are 0 during a rescue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub(crate) cluster: u64,
    pub(crate) member: u64,
    #[serde(rename = "birth")]
    pub(crate) directory_id: u64,
    /// The number of its rescues, which may have kept the cluster's id.
    pub(crate) rescues: u64,
}

/// The cluster that has confirmed the owner. A later rescue changes it.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Confirmation {
    pub(crate) cluster: u64,
    pub(crate) epoch: u64,
    /// Its history id, because the rescues of two survivors lead to the same cluster id and epoch. An earlier release
    /// neither writes nor reads it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) history: Option<u64>,
}

/// The marker files of one member.
#[derive(Clone, Debug)]
pub struct Markers {
    vfs: Arc<dyn Vfs>,
    pub(crate) rescued: PathBuf,
    restarted: PathBuf,
    owners: Vec<PathBuf>,
    repairing: PathBuf,
}

#[expect(clippy::missing_errors_doc, reason = "each method fails if its file cannot be used")]
impl Markers {
    /// The markers of the member whose log is in `dir`, within the data directory `root`. Each of `owner_dirs` has a
    /// file `owner`.
    pub(crate) fn new(vfs: Arc<dyn Vfs>, root: &Path, dir: &Path, owner_dirs: &[PathBuf]) -> Self {
        Self {
            vfs,
            rescued: dir.join("rescued"),
            restarted: dir.join("restarted"),
            owners: owner_dirs.iter().map(|dir| dir.join("owner")).collect(),
            repairing: root.join("repairing"),
        }
    }

    /// Whether the last start was asked to rescue.
    pub(crate) fn is_rescue_marked(&self) -> Result<bool, FileError> {
        Ok(self.read(&self.rescued)?.is_some())
    }

    /// Records that this start is asked to rescue. The URLs of an earlier rescue stay.
    pub(crate) fn mark_rescue(&self) -> Result<(), FileError> {
        if self.is_rescue_marked()? { Ok(()) } else { self.write(&self.rescued, &[]) }
    }

    /// Records that the rescue of `log` was refused, unless the order is marked already.
    pub(crate) fn mark_refusal(&self, log: &LogState) -> Result<(), FileError> {
        if self.is_rescue_marked()? {
            Ok(())
        } else {
            self.write_json(&self.rescued, &stored_rescues(log))
        }
    }

    /// Whether such a refusal is recorded, and `log` has not been rescued since.
    pub(crate) fn is_rescue_refused(&self, log: &LogState) -> Result<bool, FileError> {
        Ok(self.read_json(&self.rescued)? == Some(stored_rescues(log)))
    }

    /// Records the URLs of the members that the rescue removes.
    pub(crate) fn set_former_urls(&self, urls: &[String]) -> Result<(), FileError> {
        self.write_json(&self.rescued, &urls)
    }

    /// The URLs of the members that a rescue has removed, until the member is started in another way.
    pub fn former_urls(&self) -> Result<Vec<String>, FileError> {
        Ok(self.read_json(&self.rescued)?.unwrap_or_default())
    }

    /// Records that this start is no rescue, which allows the next one.
    pub(crate) fn clear_rescue(&self) -> Result<(), FileError> {
        self.remove(&self.rescued)
    }

    /// Records an ordinary start after this many rescues. That also covers the rescues that set no marker.
    pub(crate) fn record_restart(&self, rescues: u64) -> Result<(), FileError> {
        if rescues == 0 { Ok(()) } else { self.write_json(&self.restarted, &rescues) }
    }

    /// Whether an ordinary start was recorded since the last rescue that `log` counts, and since the last refused one.
    pub fn has_restarted(&self, log: &LogState) -> Result<bool, FileError> {
        let rescues = stored_rescues(log);
        let is_recorded = rescues == 0 || self.read_json(&self.restarted)? == Some(rescues);
        Ok(is_recorded && !self.is_rescue_marked()?)
    }

    /// The owner, if at least one file names it, and no file names another.
    pub(crate) fn owner(&self) -> Result<Option<Owner>, FileError> {
        let mut owners = Vec::new();
        for path in &self.owners {
            owners.extend(self.read_json::<Owner>(path)?);
        }
        owners.dedup();

        // A rescue by release 4d61b38 has left the file as it was.
        let is_rescued = !self.former_urls()?.is_empty();
        let [owner] = owners[..] else { return Ok(None) };
        let is_outdated = is_rescued && owner.rescues == 0;
        Ok((owner.cluster != 0 && !is_outdated).then_some(owner))
    }

    /// Records that the directory belongs to the member that has just booted.
    pub(crate) fn record_owner(&self, recovered: &Recovered) -> Result<(), FileError> {
        for path in &self.owners {
            self.write_json(path, &Owner::of(recovered))?;
        }
        Ok(())
    }

    /// As [`record_owner`](Self::record_owner) for a start without self-repair, which creates no file.
    pub(crate) fn update_owner(&self, recovered: &Recovered) -> Result<(), FileError> {
        self.overwrite_owners(Owner::of(recovered))
    }

    /// Forbids repairs until the next boot. Call it before a rescue: the old majority would confirm the old owner, and
    /// the repair would undo the rescue.
    pub(crate) fn suspend_repairs(&self) -> Result<(), FileError> {
        self.overwrite_owners(Owner::default())?;
        self.end_repair()
    }

    fn overwrite_owners(&self, owner: Owner) -> Result<(), FileError> {
        for path in self.owners.iter().filter(|path| exists(&*self.vfs, path)) {
            self.write_json(path, &owner)?;
        }
        Ok(())
    }

    /// Whether a repair was interrupted, and may have removed the member.
    pub(crate) fn is_repairing(&self) -> bool {
        exists(&*self.vfs, &self.repairing)
    }

    pub(crate) fn confirmation(&self) -> Result<Option<Confirmation>, FileError> {
        self.read_json(&self.repairing)
    }

    pub(crate) fn begin_repair(&self, confirmation: Confirmation) -> Result<(), FileError> {
        self.write_json(&self.repairing, &confirmation)
    }

    /// Ends a repair. Also call it once the member runs, in case the operator has mended the data during a repair.
    pub fn end_repair(&self) -> Result<(), FileError> {
        self.remove(&self.repairing)
    }

    /// Proves that a file can be created in `dir`. A crash leaves only a name that a crash could leave anyway.
    pub(crate) fn check_writable(&self, dir: &Path) -> Result<(), FileError> {
        let probe = dir.join("owner.new");
        with_path(dir, self.create(&probe, b"{}").and_then(|()| self.vfs.remove(&probe)))
    }

    fn read(&self, path: &Path) -> Result<Option<Vec<u8>>, FileError> {
        let file = match self.vfs.open(path, Access::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => with_path(path, opened)?,
        };
        let mut content = vec![0; with_path(path, file.len())?.min(MAX_BYTES) as usize];
        with_path(path, file.read_exact_at(&mut content, 0))?;
        Ok(Some(content))
    }

    /// `None` if there is no file, or it holds something else.
    fn read_json<T: DeserializeOwned>(&self, path: &Path) -> Result<Option<T>, FileError> {
        Ok(self.read(path)?.and_then(|content| serde_json::from_slice(&content).ok()))
    }

    fn write_json(&self, path: &Path, value: &impl Serialize) -> Result<(), FileError> {
        self.write(path, &with_path(path, serde_json::to_vec(value).map_err(io::Error::from))?)
    }

    /// Replaces a file atomically and durably. A file that has this content is not written, so that a restart needs no
    /// free space.
    fn write(&self, path: &Path, content: &[u8]) -> Result<(), FileError> {
        let is_unchanged = matches!(self.read(path), Ok(Some(old)) if old == content);
        if !is_unchanged {
            let new = path.with_extension("new");
            with_path(path, self.create(&new, content))?;
            with_path(path, self.vfs.rename(&new, path))?;
        }
        // An earlier process may have died between its rename and this sync.
        with_path(path, self.vfs.sync_dir(parent(path)))
    }

    fn create(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        if exists(&*self.vfs, path) {
            self.vfs.remove(path)?;
        }
        let file = self.vfs.create_new(path)?;
        file.write_all_at(content, 0)?;
        file.sync_all()
    }

    /// Removes a file durably, if it exists.
    fn remove(&self, path: &Path) -> Result<(), FileError> {
        match self.vfs.remove(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => with_path(path, removed.and_then(|()| self.vfs.sync_dir(parent(path)))),
        }
    }
}

impl Owner {
    fn of(recovered: &Recovered) -> Self {
        Self {
            cluster: recovered.cluster.id(),
            member: recovered.id,
            directory_id: recovered.directory_id,
            rescues: recovered.rescue_epoch,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use oarlock_wal::RealVfs;

    use super::*;

    #[test]
    fn the_markers_keep_their_names_and_bytes() {
        let tmp = tempfile::tempdir().expect("a directory");
        let dir = tmp.path();
        let markers = Markers::new(Arc::new(RealVfs), dir, dir, &[dir.into()]);
        let content = |name| fs::read_to_string(dir.join(name)).expect("written");
        markers
            .begin_repair(Confirmation { cluster: 1, epoch: 0, history: None })
            .expect("writable");
        assert_eq!(content("repairing"), r#"{"cluster":1,"epoch":0}"#);

        let released = markers.confirmation().expect("readable").expect("written");
        markers.begin_repair(Confirmation { history: Some(5), ..released }).expect("writable");
        assert_eq!(content("repairing"), r#"{"cluster":1,"epoch":0,"history":5}"#);

        markers.mark_rescue().expect("writable");
        assert_eq!(content("rescued"), "");
        markers.set_former_urls(&["http://a:1".into()]).expect("writable");
        markers.mark_rescue().expect("writable");
        assert_eq!(content("rescued"), r#"["http://a:1"]"#);

        markers.record_restart(2).expect("writable");
        assert_eq!(content("restarted"), "2");
        let owner = r#"{"cluster":1,"member":2,"birth":3,"rescues":4}"#;
        fs::write(dir.join("owner"), owner).expect("writable");
        let owner = Owner { cluster: 1, member: 2, directory_id: 3, rescues: 4 };
        assert_eq!(markers.owner().expect("readable"), Some(owner));
    }
}
