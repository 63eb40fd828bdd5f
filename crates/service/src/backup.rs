//! The file of a backup, and the backup of a stopped member.
//!
//! ```text
//! "OARLSVC1" | version needed: u32 LE | the sessions and the state, as in a snapshot | CRC-32 of all that: u32 LE
//! ```

use std::fmt;
use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Instant;

use oarlock_raftnode::bootstrap::{BootError, ReplayError, Replayed, replay};
use oarlock_raftnode::error::NodeError;
use oarlock_raftnode::membership::UncommittedTail;
use oarlock_raftnode::storage::{WalOptions, WalView};
use oarlock_raftnode::wal::{
    RealVfs, Vfs,
    vfs::{SyncPacer, above_stdio},
};
use oarlock_raftnode::{Bytes, SnapshotView, StateMachine};

use crate::{Error, Service, machine, migration};

const MAGIC: [u8; 8] = *b"OARLSVC1";

const MAX_WRITE: usize = 64 << 10;

/// The content of a backup. Founders must write the same bytes, which another encoding of a `HashMap` would not be.
pub(crate) struct Content {
    pub(crate) version: u32,
    pub(crate) bytes: Bytes,
}

impl SnapshotView for Content {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&self.bytes)
    }
}

/// What a [backup of a stopped member](crate::Setup::backup) contains, and what it may lack. `Display` explains both.
///
/// Of several members' backups, the one with the highest `last_term`, and then the highest `last_index`, is the newest.
/// That backup is sure to contain every acknowledged command only if those members form a majority.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "the report says what the backup may lack"]
pub struct BackupReport {
    /// The term of the last entry in the member's log.
    pub last_term: u64,
    /// The index of that entry. The backup contains all entries up to this index.
    pub last_index: u64,
    /// The indexes of the entries in the backup that are not known to be committed. Acknowledged commands may be among
    /// them, and so may commands whose outcome was unknown.
    pub unconfirmed: Range<u64>,
    /// The length of a torn write at the end of the log, in bytes. The backup leaves that write out, as a restart
    /// would.
    pub torn_bytes: u64,
    /// The URLs of the other members that this one knew. Each of them may have entries that the backup lacks.
    pub others: Vec<String>,
}

impl fmt::Display for BackupReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { last_term, last_index, unconfirmed, torn_bytes, others } = self;
        write!(f, "the backup has the log up to index {last_index} of term {last_term}")?;
        if !unconfirmed.is_empty() {
            let first = unconfirmed.start;
            write!(f, "; entries {first} to {last_index} are not known to be committed")?;
        }
        if *torn_bytes > 0 {
            write!(f, "; a torn write of {torn_bytes} bytes is left out, as at a start")?;
        }
        // Even a member that lists no other may be an old copy.
        f.write_str("; warning: another member, or a later copy of this one, may hold more")?;
        if !others.is_empty() {
            write!(f, " ({})", others.join(", "))?;
        }
        f.write_str(": restore the backup with the highest term, and then the highest index")
    }
}

/// Backs up the stopped member in `dir`, with its whole log (V7).
pub(crate) fn of_directory<S: Service>(dir: &Path, path: &Path) -> Result<BackupReport, Error> {
    let failed = not_written(path);
    check_stopped(dir).map_err(failed)?;
    let place = place_outside(dir, path).map_err(failed)?;

    let log = WalView::open(dir).map_err(|error| failed(unreadable(dir, &error)))?;
    let (machine, shared) = machine::new::<S>(&place);

    if S::VERSION > 0
        && let Ok(replayed) = migration::dry_run(&shared, &log, &*log.snapshots(), false)
    {
        let reached = replayed.cluster.levels().machine;
        shared.is_upgrade.store(reached < S::VERSION, Ordering::Relaxed);
        shared.version_at_start.store(reached, Ordering::Relaxed);
    }
    drop(shared);

    let replayed = replay(&log, &*log.snapshots(), machine, UncommittedTail::Keep);
    let Replayed { mut state, id, cluster, commit_index, last_index, last_term, .. } = replayed
        .map_err(|error| match error {
            ReplayError::Boot(BootError::NotInitialised) => failed(no_data(dir)),
            ReplayError::Apply(NodeError::Level { needed, .. }) if needed.machine > S::VERSION => {
                Error::TooOld { needed: needed.machine, own: S::VERSION }
            }
            ReplayError::Boot(error) => failed(unreadable(dir, &error)),
            ReplayError::Start(error) => failed(unreadable(dir, &error)),
            ReplayError::Apply(error) => failed(unreadable(dir, &error)),
            error => failed(unreadable(dir, &error)),
        })?;

    if !cluster.has_listed(id) {
        return Err(failed(no_data(dir))); // it was still joining
    }

    let torn_bytes = log.recovery().torn.as_ref().map_or(0, |torn| torn.bytes);
    let content = state.snapshot().map_err(|error| failed(io::Error::other(error)))?;
    drop((state, log));
    write(path, &mut Framed { version: cluster.levels().machine, content }).map_err(failed)?;

    let others = cluster.members().filter(|member| member.id != id);
    let others = others.flat_map(|member| member.peer_urls.clone()).collect();
    let unconfirmed = commit_index + 1..last_index + 1;
    Ok(BackupReport { last_term, last_index, unconfirmed, torn_bytes, others })
}

pub(crate) fn not_written(path: &Path) -> impl Fn(io::Error) -> Error + Copy {
    |source| Error::Backup { op: "write", path: path.to_owned(), source }
}

/// The directory of `path`, unless that lies in the member's `dir`.
pub(crate) fn place_outside(dir: &Path, path: &Path) -> io::Result<PathBuf> {
    let place = parent(path).canonicalize()?;
    if dir.canonicalize().is_ok_and(|dir| place.starts_with(dir)) {
        let reason = "is the member's own, and would take the backup with it: name another place";
        return Err(refused(dir, ErrorKind::InvalidInput, reason));
    }
    Ok(place)
}

/// Fails unless `dir` holds the data of a member that does not run.
fn check_stopped(dir: &Path) -> io::Result<()> {
    if !WalOptions::new(dir).exists().map_err(|error| unreadable(dir, &error))? {
        return Err(no_data(dir));
    }
    // If the lock cannot be read, opening the log reports that.
    if RealVfs.is_locked(&dir.join("wal").join("LOCK")).unwrap_or(false) {
        let reason = "is that of a running member: stop it, or call `Node::backup`";
        return Err(refused(dir, ErrorKind::ResourceBusy, reason));
    }
    Ok(())
}

fn refused(dir: &Path, kind: ErrorKind, reason: &str) -> io::Error {
    io::Error::new(kind, format!("the directory {} {reason}", dir.display()))
}

/// The `Debug` of `error` is its message with its causes.
fn unreadable(dir: &Path, error: &dyn fmt::Debug) -> io::Error {
    let reason = format!("cannot be read: {error:?}; try another member's");
    refused(dir, ErrorKind::InvalidData, &reason)
}

fn no_data(dir: &Path) -> io::Error {
    refused(dir, ErrorKind::NotFound, "holds no data: try another member's")
}

/// Writes what the file of a backup holds.
pub(crate) struct Framed {
    pub(crate) version: u32,
    pub(crate) content: Box<dyn SnapshotView>,
}

impl SnapshotView for Framed {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        let mut to =
            BufWriter::with_capacity(MAX_WRITE, Summed { to, crc: crc32fast::Hasher::new() });
        to.write_all(&MAGIC)?;
        to.write_all(&self.version.to_le_bytes())?;
        self.content.write_to(&mut to)?;

        let Summed { to, crc } = to.into_inner().map_err(io::IntoInnerError::into_error)?;
        to.write_all(&crc.finalize().to_le_bytes())
    }

    fn fault(&self) -> Option<String> {
        self.content.fault()
    }
}

/// A writer, and the CRC of what was written to it.
struct Summed<'a> {
    to: &'a mut dyn Write,
    crc: crc32fast::Hasher,
}

impl Write for Summed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.to.write(bytes)?;
        self.crc.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

/// Writes a temporary file and renames it, so that a crash leaves the earlier backup whole.
pub(crate) fn write(path: &Path, content: &mut dyn SnapshotView) -> io::Result<()> {
    if fs::metadata(path).is_ok_and(|found| !found.is_file() && !found.is_dir()) {
        let reason =
            "this is no regular file, and the backup would replace it: give the name of a file";
        return Err(io::Error::new(ErrorKind::InvalidInput, reason));
    }

    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{:08x}.part", oarlock_raftnode::hosted::random_id() as u32));

    let file = File::create_new(&temporary)?;
    let written = above_stdio(file).and_then(|file| stream(file, content));
    if let Err(error) = written.and_then(|()| fs::rename(&temporary, path)) {
        let _ = fs::remove_file(&temporary); // the first error is the one to report
        return Err(error);
    }

    if let Some(fault) = content.fault() {
        log::error!("in the backup {}, {fault}", path.display());
    }
    File::open(parent(path))?.sync_all()
}

fn stream(file: File, content: &mut dyn SnapshotView) -> io::Result<()> {
    let mut to = Paced { file, pacer: SyncPacer::new(), synced: Ok(()) };
    content.write_to(&mut to)?;
    to.synced?;
    to.file.sync_all()
}

/// A file that is synced in pieces, which a log on the same disk waits for.
struct Paced {
    file: File,
    pacer: SyncPacer,
    /// The first failed sync. It is kept here, because a view may drop an error, and no later sync repeats it (W15).
    synced: io::Result<()>,
}

impl Write for Paced {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(&bytes[..bytes.len().min(MAX_WRITE)])?;
        if self.synced.is_ok() {
            self.synced = self.pacer.wrote(written as u64, || {
                let begun = Instant::now();
                self.file.sync_data().map(|()| begun.elapsed())
            });
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

pub(crate) fn read(path: &Path) -> io::Result<Content> {
    let mut file = File::open(path)?;
    let mut bytes = Vec::new();
    (&mut file).take(MAGIC.len() as u64).read_to_end(&mut bytes)?;
    if bytes != MAGIC {
        let reason = "the file is not a backup of a service; if it is compressed, unpack it";
        return Err(io::Error::new(ErrorKind::InvalidData, reason));
    }

    file.read_to_end(&mut bytes)?;
    parse(&Bytes::from(bytes)).ok_or_else(|| {
        io::Error::new(ErrorKind::InvalidData, "the file is damaged or cut off: take another copy")
    })
}

/// The content of a whole file; `None` if the file is too short, or its CRC is wrong.
fn parse(file: &Bytes) -> Option<Content> {
    let (covered, crc) = file.split_last_chunk()?;
    let (version, content) = covered.get(MAGIC.len()..)?.split_first_chunk()?;
    if crc32fast::hash(covered) != u32::from_le_bytes(*crc) {
        return None;
    }
    Some(Content { version: u32::from_le_bytes(*version), bytes: file.slice_ref(content) })
}
