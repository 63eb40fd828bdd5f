//! The directory of snapshot files: which files exist, and which are in use. It knows neither the log nor the content.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::format::CHUNK;
use super::name::{self, Kind};
use super::{Damage, Error, Place, SnapshotFile, SnapshotId, SnapshotReader, SnapshotWriter};
use crate::vfs::{RealVfs, Vfs, is_eio, is_out_of_descriptors};

/// How to open a [`SnapshotStore`].
#[derive(Clone, Debug)]
pub struct Options {
    vfs: Arc<dyn Vfs>,
    sync: bool,
    read_only: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self { vfs: Arc::new(RealVfs), sync: true, read_only: false }
    }
}

impl Options {
    /// The operating system's file system, and every sync that durability needs.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The file system to use. Defaults to [`RealVfs`].
    #[must_use]
    pub fn vfs(mut self, vfs: Arc<dyn Vfs>) -> Self {
        self.vfs = vfs;
        self
    }

    /// Skips every sync. A power cut may then lose or damage committed snapshots; for tests and throw-away clusters.
    /// Defaults to false.
    #[must_use]
    pub fn unsafe_no_fsync(mut self, unsafe_no_fsync: bool) -> Self {
        self.sync = !unsafe_no_fsync;
        self
    }

    /// Changes nothing on disk, so that tools can run beside a node: creates no directory, and removes or renames no
    /// file. Writing and purging fail with [`Error::Io`]. Defaults to false.
    #[must_use]
    pub fn read_only(mut self, read_only: bool) -> Self {
        self.read_only = read_only;
        self
    }

    /// Opens the store in `dir`, which is created if missing. Removes temporary files of earlier processes. Files that
    /// no store wrote are left alone, logged, and listed by [`SnapshotStore::unknown`].
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn open(self, dir: impl Into<PathBuf>) -> Result<SnapshotStore, Error> {
        let Self { vfs, sync, read_only } = self;
        let dir: PathBuf = dir.into();
        let dir = vfs.absolute(&dir).map_err(Error::io("resolve", &dir))?;
        if !sync && !read_only {
            log::warn!(
                "snapshots in {} are written without fsync: a power cut can lose them",
                dir.display()
            );
        }
        if !read_only {
            vfs.create_dir_all(&dir).map_err(Error::io("create", &dir))?;
        }

        let mut state = Catalog::default();
        let mut unknown = Vec::new();
        let names = match vfs.list(&dir) {
            Err(error) if read_only && error.kind() == io::ErrorKind::NotFound => Vec::new(),
            listed => listed.map_err(Error::io("list", &dir))?,
        };
        for file in names {
            match name::parse(&file) {
                Some((id, Kind::Whole)) => {
                    state.files.insert(id);
                }
                Some((_, Kind::Temporary)) if read_only => {}
                Some((_, Kind::Temporary)) => {
                    let path = dir.join(&file);
                    vfs.remove(&path).map_err(Error::io("remove", &path))?;
                    log::info!("removed the unfinished snapshot file {}", path.display());
                }
                Some((_, Kind::Broken)) => {}
                // Hidden files are the owner's own, such as a lock.
                None if file.as_encoded_bytes().starts_with(b".") => unknown.push(file),
                None => {
                    log::warn!(
                        "{} is not a snapshot file, and is ignored",
                        dir.join(&file).display()
                    );
                    unknown.push(file);
                }
            }
        }

        let place = Place::of(&*vfs, &dir);
        let directory =
            SnapshotDir { vfs, sync, read_only, dir, place, unknown, state: Mutex::new(state) };
        if !read_only {
            // The last process may have died between renaming a file and syncing the directory.
            directory.sync_dir()?;
        }
        Ok(SnapshotStore { directory: Arc::new(directory) })
    }
}

/// The snapshot files of one node, in a directory of their own. A clone is the same store.
///
/// # Order of calls
///
/// 1. [`open`](Self::open) the store.
/// 2. To restore, find a snapshot with [`newest`](Self::newest), and read it through [`open_file`](Self::open_file).
/// 3. To save, [`create`](Self::create) a writer, write the content, and [`commit`](SnapshotWriter::commit).
/// 4. Record the snapshot durably in your log, if you have one. Then [`purge`](Self::purge) the older ones.
#[derive(Clone, Debug)]
pub struct SnapshotStore {
    directory: Arc<SnapshotDir>,
}

#[derive(Debug)]
struct SnapshotDir {
    vfs: Arc<dyn Vfs>,
    sync: bool,
    read_only: bool,
    dir: PathBuf,
    place: Place,
    unknown: Vec<OsString>,
    /// Never locked during disk operations.
    state: Mutex<Catalog>,
}

/// The snapshots that exist, and which of them are in use.
#[derive(Debug, Default)]
struct Catalog {
    files: BTreeSet<SnapshotId>,
    /// The files that `newest` has ever skipped for an unreadable block. One that was read since stays here, because
    /// the caller may have continued from an older state.
    skipped: BTreeSet<SnapshotId>,
    /// The number of readers of each file that has any.
    pins: BTreeMap<SnapshotId, usize>,
    /// Snapshots being written or removed.
    busy: BTreeSet<SnapshotId>,
    poisoned: bool,
}

impl Catalog {
    /// Marks the snapshots that a purge removes as busy, and returns them.
    fn claim_superseded(&mut self, keep_from: u64) -> Vec<SnapshotId> {
        let Self { files, skipped, pins, busy, .. } = self;

        // A file after `keep_from` may have no mark, so it cannot stand in for a skipped one.
        let last = if skipped.is_empty() { u64::MAX } else { keep_from };
        let newest_usable = files.iter().rfind(|id| id.index <= last && !skipped.contains(id));
        let old: Vec<_> = files
            .iter()
            .filter(|id| id.index < keep_from && newest_usable.is_some_and(|newest| *id < newest))
            .filter(|id| !pins.contains_key(id) && !busy.contains(id))
            .copied()
            .collect();

        // From here on these snapshots can be neither opened nor created.
        files.retain(|id| !old.contains(id));
        skipped.retain(|id| !old.contains(id));
        busy.extend(&old);
        old
    }
}

impl SnapshotStore {
    /// Opens the store in `dir` with the default [`Options`].
    ///
    /// # Errors
    /// As [`Options::open`].
    pub fn open(dir: impl Into<PathBuf>) -> Result<Self, Error> {
        Options::new().open(dir)
    }

    /// The directory that holds the snapshot files. A relative path was resolved when the store was opened.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.directory.dir
    }

    /// Files found at opening that no store wrote.
    #[must_use]
    pub fn unknown(&self) -> &[OsString] {
        &self.directory.unknown
    }

    /// Begins a snapshot that replaces the log up to the entry with this index and term. A directory that was deleted
    /// is made again, unless its parent or its file system is gone too.
    ///
    /// # Errors
    /// [`Error::Busy`] while another one of the same index and term is being written or purged; [`Error::Io`];
    /// [`Error::Poisoned`].
    pub fn create(&self, index: u64, term: u64) -> Result<SnapshotWriter, Error> {
        self.directory.check_writable()?;
        self.directory.restore()?;
        SnapshotWriter::new(Claim::new(&self.directory, SnapshotId { index, term })?)
    }

    /// Opens a snapshot for reading, and keeps it from being purged until the reader is dropped.
    ///
    /// # Errors
    /// [`Error::NotFound`] if there is none; [`Error::Corrupt`], [`Error::UnknownVersion`], [`Error::Io`].
    pub fn open_file(&self, index: u64, term: u64) -> Result<SnapshotReader, Error> {
        let id = SnapshotId { index, term };
        let pin = {
            let mut state = self.directory.state.lock();
            if !state.files.contains(&id) {
                return Err(Error::NotFound { id });
            }
            *state.pins.entry(id).or_default() += 1;
            Pin { directory: self.directory.clone(), id }
        };
        SnapshotReader::pinned(&*self.directory.vfs, &self.directory.path(id, Kind::Whole), pin)
    }

    /// The existing snapshots, newest first. Only reading tells whether they are intact.
    #[must_use]
    pub fn list(&self) -> Vec<SnapshotId> {
        self.directory.state.lock().files.iter().rev().copied().collect()
    }

    /// The listed snapshots whose files another program has deleted or renamed. Save a new one if your log depends on
    /// one of them. Makes the directory again as [`create`](Self::create) does, and finds none while that fails.
    ///
    /// A file that the program has renamed to end in `.broken` is removed when its snapshot is saved again or purged.
    #[must_use]
    pub fn lost(&self) -> Vec<SnapshotId> {
        let directory = &*self.directory;
        let mut lost = self.list();
        lost.retain(|id| directory.is_lost(*id));

        let can_save = || directory.check_writable().and_then(|()| directory.restore()).is_ok();
        if lost.is_empty() || can_save() { lost } else { Vec::new() }
    }

    /// The path of this snapshot, if it is not listed, but is intact under a name that ends in `.broken`. etcd's tools
    /// rename the files that they cannot parse in this way. Reads the whole file, and changes nothing.
    ///
    /// # Errors
    /// [`Error::UnknownVersion`] and [`Error::Io`], as for [`newest`](Self::newest).
    pub fn renamed(&self, index: u64, term: u64) -> Result<Option<PathBuf>, Error> {
        let id = SnapshotId { index, term };
        if self.directory.is_listed(id) {
            return Ok(None);
        }

        let path = self.directory.path(id, Kind::Broken);
        match SnapshotReader::open(&*self.directory.vfs, &path).and_then(SnapshotReader::verify) {
            Ok(file) => Ok((file.id == id).then_some(path)),
            Err(Error::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(Error::Corrupt { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Gives a [`renamed`](Self::renamed) snapshot its name back, and logs a warning. Does nothing if there is none.
    ///
    /// Call it at a start, and only for the snapshot that your log's newest mark names. The store itself sets intact
    /// files aside that would hide later saves.
    ///
    /// # Errors
    /// As for [`renamed`](Self::renamed); [`Error::Busy`] while this snapshot is being written; [`Error::Poisoned`].
    pub fn take_back(&self, index: u64, term: u64) -> Result<(), Error> {
        self.directory.check_writable()?;
        let claim = Claim::new(&self.directory, SnapshotId { index, term })?;
        let Some(path) = self.renamed(index, term)? else { return Ok(()) };

        claim.rename(&path)?;
        self.directory.state.lock().files.insert(claim.id);
        log::warn!(
            "{} is intact, and has its name back: keep programs such as `etcdctl backup` away from this directory",
            path.display()
        );
        self.directory.sync_dir()
    }

    /// The newest snapshot that is intact to its last byte and has a mark in the log. `has_mark` is called with index
    /// and term; without a log, let it return `true`. Newer snapshots that are damaged are renamed to end in `.broken`,
    /// and logged. Snapshots without a mark are skipped and stay.
    ///
    /// A snapshot with an [unreadable block](Damage::Unreadable) is logged and skipped, but keeps its name, because the
    /// disk may recover. So only [`list`](Self::list) tells whether the store is empty. It is renamed only when you
    /// commit a snapshot with the same number or a lower one, which it would otherwise hide after that recovery.
    ///
    /// If the result is an older snapshot, the caller has to check that the log still has the entries after it.
    ///
    /// # Errors
    /// [`Error::UnknownVersion`] if a snapshot with a mark was written by a newer version, and [`Error::Io`] if one
    /// cannot be opened, or the disk fails as a whole. Neither proves damage, so nothing is renamed.
    pub fn newest(&self, has_mark: impl Fn(u64, u64) -> bool) -> Result<Option<SnapshotId>, Error> {
        for id in self.list() {
            if !has_mark(id.index, id.term) {
                log::info!("skipped the snapshot {id}, which has no mark in the log");
                continue;
            }
            match self.verify(id) {
                Ok(SnapshotFile { id, .. }) => return Ok(Some(id)),
                Err(Error::NotFound { .. }) => {} // purged meanwhile
                // Where direct reads use the page cache, an outage of the whole disk looks like this too (W16).
                Err(damage @ Error::Corrupt { damage: Damage::Unreadable, .. }) => {
                    log::error!(
                        "skipped a snapshot, which the next start tries again: {damage}; check the disk"
                    );
                    self.directory.state.lock().skipped.insert(id);
                }
                Err(damage @ Error::Corrupt { .. }) if self.directory.read_only => {
                    log::error!("skipped a damaged snapshot: {damage}; check the disk");
                }
                Err(damage @ Error::Corrupt { .. }) => {
                    log::error!("set a damaged snapshot aside: {damage}; check the disk");
                    self.directory.set_aside(id)?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Removes the snapshots of indexes below `keep_from`, except the newest of all and those being read. Returns how
    /// many it removed. Call it after the mark of a newer one is durable.
    ///
    /// If [`newest`](Self::newest) has skipped the newest files as unreadable, they stay, and so does the one before
    /// them, even if they were read since.
    ///
    /// # Errors
    /// [`Error::Io`]; files that could not be removed stay listed.
    pub fn purge(&self, keep_from: u64) -> Result<usize, Error> {
        self.directory.check_writable()?;
        let old = self.directory.state.lock().claim_superseded(keep_from);

        let mut result = Ok(());
        let mut removed = 0;
        for &id in &old {
            let path = self.directory.path(id, Kind::Whole);
            let gone = match self.directory.vfs.remove_lazily(&path) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => {
                    self.directory.remove_renamed(id);
                    Ok(())
                }
                done => done.map_err(Error::io("remove", &path)),
            };
            let mut state = self.directory.state.lock();
            state.busy.remove(&id);
            match gone {
                Ok(()) => removed += 1,
                Err(error) => {
                    state.files.insert(id);
                    result = Err(error);
                }
            }
        }

        if removed > 0 {
            self.directory.sync_dir()?;
        }
        result.map(|()| removed)
    }

    fn verify(&self, id: SnapshotId) -> Result<SnapshotFile, Error> {
        let verified = self.open_file(id.index, id.term).and_then(SnapshotReader::verify);
        if !matches!(&verified, Err(Error::Io { source, .. }) if is_eio(source)) {
            return verified;
        }

        // A small file alone has no other block to show that the disk works, so a temporary file provides one (W16).
        let Ok(mut neighbour) = self.create(id.index, id.term) else { return verified };
        let written = neighbour.write_all(&vec![1; CHUNK + 1]);
        if written.is_err() {
            return verified;
        }
        self.open_file(id.index, id.term).and_then(SnapshotReader::verify)
    }
}

impl SnapshotDir {
    fn path(&self, id: SnapshotId, kind: Kind) -> PathBuf {
        self.dir.join(name::format(id, kind))
    }

    fn is_listed(&self, id: SnapshotId) -> bool {
        self.state.lock().files.contains(&id)
    }

    /// Whether the snapshot is listed, and its file is gone.
    fn is_lost(&self, id: SnapshotId) -> bool {
        let is_absent = |error: io::Error| error.kind() == io::ErrorKind::NotFound;
        self.is_listed(id) && self.vfs.device(&self.path(id, Kind::Whole)).is_err_and(is_absent)
    }

    /// Removes the file of a lost snapshot that is no longer needed, if another program has only renamed it (W24).
    fn remove_renamed(&self, id: SnapshotId) {
        let _ = self.vfs.remove_lazily(&self.path(id, Kind::Broken)); // if it stays, it only takes space
    }

    fn check_writable(&self) -> Result<(), Error> {
        let refused = io::Error::from(io::ErrorKind::ReadOnlyFilesystem);
        if self.read_only { Err(Error::io("write to", &self.dir)(refused)) } else { Ok(()) }
    }

    fn restore(&self) -> Result<(), Error> {
        self.place.restore(&*self.vfs).map(drop).map_err(Error::io("use", &self.dir))
    }

    fn set_aside(&self, id: SnapshotId) -> Result<(), Error> {
        self.state.lock().files.remove(&id);
        let from = self.path(id, Kind::Whole);
        let to = self.path(id, Kind::Broken);
        match self.vfs.rename(&from, &to) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {} // an operator has moved it
            renamed => renamed.map_err(Error::io("set aside", &from))?,
        }
        self.sync_dir()?;
        self.state.lock().skipped.remove(&id);
        Ok(())
    }

    /// After a failed sync the names are not known to be durable, and a later sync might wrongly succeed (O13).
    fn sync_dir(&self) -> Result<(), Error> {
        if !self.sync {
            return Ok(());
        }
        self.vfs.sync_dir(&self.dir).map_err(|source| {
            // If the directory could not be opened, no sync has begun (W22).
            let is_unopened =
                source.kind() == io::ErrorKind::NotFound || is_out_of_descriptors(&source);
            self.state.lock().poisoned |= !is_unopened;
            Error::io("sync", &self.dir)(source)
        })
    }
}

/// The exclusive right to write one snapshot.
#[derive(Debug)]
pub(super) struct Claim {
    directory: Arc<SnapshotDir>,
    id: SnapshotId,
}

impl Claim {
    fn new(directory: &Arc<SnapshotDir>, id: SnapshotId) -> Result<Self, Error> {
        let mut state = directory.state.lock();
        if state.poisoned {
            return Err(Error::Poisoned);
        }
        if !state.busy.insert(id) {
            return Err(Error::Busy { id });
        }
        Ok(Self { directory: Arc::clone(directory), id })
    }

    pub(super) fn id(&self) -> SnapshotId {
        self.id
    }

    pub(super) fn vfs(&self) -> &dyn Vfs {
        &*self.directory.vfs
    }

    pub(super) fn syncs(&self) -> bool {
        self.directory.sync
    }

    pub(super) fn temporary_path(&self) -> PathBuf {
        self.directory.path(self.id, Kind::Temporary)
    }

    /// Fails if the store was poisoned meanwhile.
    pub(super) fn check(&self) -> Result<(), Error> {
        if self.directory.state.lock().poisoned { Err(Error::Poisoned) } else { Ok(()) }
    }

    /// Sets aside the skipped snapshots with this number or a higher one. The caller has continued from an older state,
    /// so this snapshot would overwrite one of them, or be hidden by it when the disk recovers (W16).
    pub(super) fn supersede_skipped(&self) -> Result<(), Error> {
        let skipped = Vec::from_iter(self.directory.state.lock().skipped.range(self.id..).copied());
        for id in skipped {
            let _other = (id != self.id).then(|| Self::new(&self.directory, id)).transpose()?;
            // Another commit may have come first.
            if self.directory.state.lock().skipped.contains(&id) {
                log::error!("set the skipped snapshot {id} aside, since {} is saved", self.id);
                self.directory.set_aside(id)?;
            }
        }
        Ok(())
    }

    /// Whether this snapshot replaces one whose file is gone.
    pub(super) fn replaces_lost(&self) -> bool {
        self.directory.is_lost(self.id)
    }

    /// Removes the file of the lost snapshot that this one has replaced, if that was only renamed.
    pub(super) fn remove_renamed(&self) {
        self.directory.remove_renamed(self.id);
    }

    /// Renames the complete, synced file to its final name.
    pub(super) fn rename(&self, temporary: &Path) -> Result<(), Error> {
        let path = self.directory.path(self.id, Kind::Whole);
        self.directory.vfs.rename(temporary, &path).map_err(Error::io("rename", temporary))
    }

    /// Makes the name durable, and lists the snapshot.
    pub(super) fn publish(&self) -> Result<(), Error> {
        if let Err(error) = self.directory.sync_dir() {
            // After a lack of descriptors the store goes on, and would never purge a file that it does not list.
            if self.check().is_ok() && !self.directory.is_listed(self.id) {
                let _ = self.vfs().remove(&self.directory.path(self.id, Kind::Whole));
            }
            return Err(error);
        }
        self.directory.state.lock().files.insert(self.id);
        Ok(())
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.directory.state.lock().busy.remove(&self.id);
    }
}

/// Keeps a snapshot from being purged.
#[derive(Debug)]
pub(super) struct Pin {
    directory: Arc<SnapshotDir>,
    id: SnapshotId,
}

impl Pin {
    pub(super) fn id(&self) -> SnapshotId {
        self.id
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut state = self.directory.state.lock();
        if let Some(count) = state.pins.get_mut(&self.id) {
            *count -= 1;
            if *count == 0 {
                state.pins.remove(&self.id);
            }
        }
    }
}
