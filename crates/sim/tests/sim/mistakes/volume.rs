//! A machine's volume: a simulated disk whose directories can be renamed, and what the checks read from it.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use oarlock_admission::markers;
use oarlock_admission::replay;
use oarlock_admission::setup::{DataDir, Disk, NoState, SET_ASIDE};
use oarlock_core::bootstrap::{DirectoryVerdict, Recovered, inspect, stored_verdict};
use oarlock_core::driver::snapshot::open_snapshot;
use oarlock_logstore::LogStore;
use oarlock_membership::UncommittedTail;
use oarlock_wal::Vfs;
use oarlock_wal::testing::{SimDisk, Unsynced};
use oarlock_wal::vfs::{Access, File, Lock};
use oarlock_wire::Payload;
use parking_lot::Mutex;
use raft::eraftpb::{Entry, EntryType};

use super::program::Kind;

const ROOT: &str = "/data";
const SEGMENT_BYTES: u64 = 32 << 10;

pub(super) struct Volume {
    kind: Kind,
    files: Files,
    /// The voters as the volume's member last knew them.
    pub(super) voters: Vec<u64>,
    /// The words that the log held before it was damaged.
    pub(super) before_damage: Option<BTreeSet<String>>,
}

/// The member on a volume.
pub(super) struct Contents {
    pub(super) recovered: Recovered,
    pub(super) entries: Vec<Entry>,
    /// The words in the snapshot and in the whole log.
    pub(super) words: BTreeSet<String>,
}

impl Volume {
    pub(super) fn new(kind: Kind) -> Self {
        let files = Files::default();
        files.create_dir_all(Path::new(ROOT)).expect("a new disk");
        Self { kind, files, voters: Vec::new(), before_damage: None }
    }

    /// The volume as a power cut would leave it now. The present process has no access to the result.
    pub(super) fn after(&self, unsynced: Unsynced) -> Self {
        let dirs = Arc::new(Mutex::new(self.files.dirs.lock().clone()));
        Self {
            kind: self.kind,
            files: Files { disk: self.files.disk.after(unsynced), dirs, is_unwritable: false },
            voters: self.voters.clone(),
            before_damage: self.before_damage.clone(),
        }
    }

    pub(super) fn copy(&self) -> Self {
        self.after(Unsynced::Kept)
    }

    /// The files in the layout of the program.
    pub(super) fn disk(&self) -> Disk {
        self.disk_on(self.files.clone())
    }

    /// As [`disk`](Self::disk), for a process that may not change the names in the data directory.
    pub(super) fn unwritable_disk(&self) -> Disk {
        self.disk_on(Files { is_unwritable: true, ..self.files.clone() })
    }

    fn disk_on(&self, files: Files) -> Disk {
        let (vfs, root) = (Arc::new(files), Path::new(ROOT));
        let disk = match self.kind {
            Kind::Library => Disk::new(vfs, root),
            Kind::Server => Disk {
                root: DataDir { path: root.into(), is_data: |name| name == "member" },
                owner_dirs: vec![root.join("member")],
                ..Disk::new(vfs, &root.join("member/oarlock"))
            },
        };
        Disk { log: disk.log.segment_size(SEGMENT_BYTES).maintainer(false).log_id(1), ..disk }
    }

    /// `None` if the volume holds no member, or is damaged.
    pub(super) fn contents(&self) -> Option<Contents> {
        let log = self.copy().disk().log.open_read_only().ok()?;
        let snapshots = log.snapshots();
        let recovered = inspect(&log, &*snapshots).ok()?;
        let entries =
            log.reader().entries(recovered.first_index, recovered.last_index + 1, u64::MAX).ok()?;
        let mut words = BTreeSet::new();
        if let Some(id) = recovered.snapshot_id() {
            let (_, content) = open_snapshot(&*snapshots, id).ok()?;
            words.extend(io::read_to_string(content).ok()?.lines().map(String::from));
        }
        for entry in entries.iter().filter(|it| it.get_entry_type() == EntryType::EntryNormal) {
            if let Ok(Payload::Application { data, .. }) = Payload::of(entry) {
                words.insert(String::from_utf8_lossy(&data).into());
            }
        }
        Some(Contents { recovered, entries, words })
    }

    pub(super) fn verdict(&self) -> Option<DirectoryVerdict> {
        stored_verdict(&self.copy().disk().log.open_read_only().ok()?.state().ok()?)
    }

    /// The voters at the stored commit index.
    pub(super) fn stored_voters(&self) -> Vec<u64> {
        let members = self.contents().map(|contents| contents.recovered.latest_members());
        members.iter().flatten().filter(|it| it.is_voter()).map(|it| it.id).collect()
    }

    /// The members whose removal the log has committed.
    pub(super) fn removed_members(&self) -> Option<BTreeSet<u64>> {
        let log = self.copy().disk().log.open_read_only().ok()?;
        let replayed =
            replay(&log, &*log.snapshots(), NoState::default(), UncommittedTail::Discard);
        Some(replayed.ok()?.cluster.removed().iter().copied().collect())
    }

    /// The words on the volume. Those of a damaged log count, because most of them could be salvaged.
    pub(super) fn words(&self) -> BTreeSet<String> {
        self.before_damage.clone().or_else(|| Some(self.contents()?.words)).unwrap_or_default()
    }

    /// Changes a record that later ones follow, so that the damage cannot pass for a torn write.
    pub(super) fn damage(&mut self) {
        let Some(Contents { entries, words, .. }) = self.contents() else { return };
        let Some(entry) = entries.iter().find(|entry| entry.data.len() > 8) else { return };
        let (damaged, dir) = (self.copy(), self.disk().dir.join("wal"));
        for name in damaged.files.list(&dir).expect("a log") {
            let segment = damaged.files.file(&dir.join(name)).expect("listed");
            damaged.files.disk.tamper(segment, |bytes| {
                let mut windows = bytes.windows(entry.data.len());
                if let Some(offset) = windows.position(|window| *window == entry.data[..]) {
                    bytes[offset] ^= 0x55;
                }
            });
        }
        if damaged.copy().disk().log.open().is_err() {
            *self = Self { before_damage: Some(words), ..damaged };
        }
    }

    pub(super) fn has_set_aside(&self) -> bool {
        self.files.dir(&Path::new(ROOT).join(SET_ASIDE)).is_ok()
    }

    /// Moves the data of an earlier repair elsewhere, which allows the next one.
    pub(super) fn clear_set_aside(&self) {
        self.files.rename(&Path::new(ROOT).join(SET_ASIDE), Path::new("/kept")).expect("a repair");
    }

    /// Deletes the file that a refused rescue has left, if there is one.
    pub(super) fn delete_rescue_marker(&self) {
        let dir = self.disk().dir;
        if self.files.remove(&dir.join("rescued")).is_ok() {
            self.files.sync_dir(&dir).expect("a working disk");
        }
    }

    pub(super) fn is_duplicate(&self) -> bool {
        self.files.open(&markers::duplicate(&self.disk().dir), Access::Read).is_ok()
    }

    pub(super) fn mark_duplicate(&self) {
        let dir = self.disk().dir;
        self.files.create_new(&markers::duplicate(&dir)).expect("a first verdict");
        self.files.sync_dir(&dir).expect("a working disk");
    }
}

/// A [`SimDisk`] renames only files, and only within a directory. So each directory has a fixed place on it, and a
/// table has the names. Changes of that table, and moves between directories, are durable at once.
#[derive(Clone, Debug, Default)]
struct Files {
    disk: SimDisk,
    dirs: Arc<Mutex<BTreeMap<PathBuf, PathBuf>>>,
    is_unwritable: bool,
}

impl Files {
    fn dir(&self, dir: &Path) -> io::Result<PathBuf> {
        self.dirs.lock().get(dir).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn file(&self, path: &Path) -> io::Result<PathBuf> {
        let (dir, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::NotFound)?;
        Ok(self.dir(dir)?.join(name))
    }

    fn placed(&self, file: Box<dyn File>) -> Box<dyn File> {
        Box::new(PlacedFile { file, files: self.clone() })
    }

    fn check_writable(&self, path: &Path) -> io::Result<()> {
        if self.is_unwritable && path.parent() == Some(Path::new(ROOT)) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok(())
    }
}

impl Vfs for Files {
    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        self.disk.absolute(path)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        if self.dir(dir).is_ok() {
            return Ok(());
        }
        if let Some(parent) = dir.parent() {
            self.create_dir_all(parent)?;
        }
        self.check_writable(dir)?;
        let mut dirs = self.dirs.lock();
        let place = PathBuf::from(format!("/{}", dirs.len()));
        self.disk.create_dir_all(&place)?;
        dirs.insert(dir.into(), place);
        self.disk.sync_dir(Path::new("/"))
    }

    fn create_new(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.check_writable(path)?;
        Ok(self.placed(self.disk.create_new(&self.file(path)?)?))
    }

    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn File>> {
        Ok(self.placed(self.disk.open(&self.file(path)?, access)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.check_writable(from)?;
        if self.dir(from).is_ok() {
            let mut dirs = self.dirs.lock();
            for (name, place) in std::mem::take(&mut *dirs) {
                let moved = name.strip_prefix(from).map(|rest| to.join(rest));
                dirs.insert(moved.unwrap_or(name), place);
            }
            return Ok(());
        }
        if from.parent() == to.parent() {
            return self.disk.rename(&self.file(from)?, &self.file(to)?);
        }
        let content = self.disk.contents(self.file(from)?).ok_or(io::ErrorKind::NotFound)?;
        let moved = self.create_new(to)?;
        moved.write_all_at(&content, 0)?;
        moved.sync_all()?;
        self.remove(from)?;
        [to, from].into_iter().filter_map(Path::parent).try_for_each(|dir| self.sync_dir(dir))
    }

    fn rename_new(&self, from: &Path, to: &Path) -> io::Result<()> {
        if self.dir(to).is_ok() || self.disk.contents(self.file(to)?).is_some() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.rename(from, to)
    }

    fn remove_dir(&self, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into()) // the table would give its place out twice
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.open(path, Access::Read)?; // a missing file is reported before a missing permission
        self.check_writable(path)?;
        self.disk.remove(&self.file(path)?)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<OsString>> {
        let mut names = self.disk.list(&self.dir(dir)?)?;
        for below in self.dirs.lock().keys().filter(|below| below.parent() == Some(dir)) {
            names.extend(below.file_name().map(OsString::from));
        }
        Ok(names)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(&self.dir(dir)?)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        self.disk.lock(&self.file(path)?)
    }

    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        self.file(path).map_or(Ok(false), |place| self.disk.is_locked(&place))
    }

    fn is_simulated(&self) -> bool {
        true
    }
}

/// A file of [`Files`], which has another path on the disk.
#[derive(Debug)]
struct PlacedFile {
    file: Box<dyn File>,
    files: Files,
}

impl File for PlacedFile {
    fn has_name(&self, path: &Path) -> io::Result<bool> {
        self.files.file(path).map_or(Ok(false), |place| self.file.has_name(&place))
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buf, offset)
    }

    fn read_uncached_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_uncached_at(buf, offset)
    }

    fn is_viewed(&mut self) -> bool {
        self.file.is_viewed()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        self.file.allocate(offset, len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    fn timed_sync(&self) -> io::Result<Duration> {
        self.file.timed_sync()
    }
}
