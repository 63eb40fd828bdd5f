//! `oarlock snapshot`: backups in etcd's format.

use std::{fs::File, io, os::unix::fs::FileExt, path::Path};

use indicatif::ProgressBar;
use oarlock_kv::backup::{BackupError, Checksum, Source};

use super::progress::{self, Measure};
use crate::exit::{Failure, Kind};

mod export;
pub(crate) use export::export;

mod import;
pub(crate) use import::{Import, check_import};

mod restore;
pub(crate) use restore::restore;

mod save;
pub(crate) use save::save;

mod secure;

mod status;
pub(crate) use status::status;

mod target;

/// The first bytes of compressed files. A bbolt database begins with zeros.
const COMPRESSED: [(&[u8], &str); 6] = [
    (b"\x1f\x8b", "gzip"),
    (b"PK\x03\x04", "zip"),
    (b"\x28\xb5\x2f\xfd", "zstd"),
    (b"\xfd7zXZ\0", "xz"),
    (b"BZh", "bzip2"),
    (b"\x04\x22\x4d\x18", "lz4"),
];

/// A backup on the disk.
struct BackupFile(File);

impl BackupFile {
    fn open(path: &Path) -> Result<Self, Failure> {
        let file = File::open(path).map_err(|error| cannot_open(path, error))?;
        let metadata = file.metadata().map_err(|error| cannot_open(path, error))?;
        if metadata.is_dir() {
            return Err(cannot_open(path, io::ErrorKind::IsADirectory.into()));
        }
        if !metadata.is_file() {
            let error = format!("{} is not a regular file", path.display());
            let help = "write the backup to a file, and give that file";
            return Err(Failure::new(Kind::Usage, error).at(path, None).help(help));
        }

        if let Some(format) = compression(&file) {
            let error = format!("{} is compressed with {format}", path.display());
            let help = "unpack it, and give the unpacked file";
            return Err(Failure::new(Kind::Usage, error).at(path, None).help(help));
        }
        Ok(Self(file))
    }

    /// Shows the progress of one pass for the entries, and of one for the checksum if that is verified.
    fn with_progress(self, checksum: Checksum) -> ShownSource {
        let len = self.size().unwrap_or(0);
        let has_checksum = !len.is_multiple_of(512); // a database alone has whole sectors
        let passes = if has_checksum && checksum == Checksum::Required { 2 } else { 1 };
        let bar = progress::show("reading the backup", Measure::ShareOf(passes * len));
        ShownSource { file: self, bar }
    }
}

impl Source for BackupFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }
}

/// A backup that shows how much of it has been read.
struct ShownSource {
    file: BackupFile,
    bar: ProgressBar,
}

impl Source for ShownSource {
    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.bar.inc(buffer.len() as u64);
        self.file.read_at(offset, buffer)
    }
}

/// The format in which `file` is compressed, if it is.
fn compression(file: &File) -> Option<&'static str> {
    let mut start = [0; 6];
    file.read_exact_at(&mut start, 0).ok()?;
    let (_, format) = COMPRESSED.iter().find(|(magic, _)| start.starts_with(magic))?;
    Some(format)
}

fn cannot_open(path: &Path, error: io::Error) -> Failure {
    let kind = match error.kind() {
        io::ErrorKind::NotFound => Kind::Usage,
        _ => Kind::Io,
    };
    let help = match error.kind() {
        io::ErrorKind::PermissionDenied => "let this user read the file",
        _ => "give a file that `etcdctl snapshot save` or `oarlock snapshot save` wrote",
    };
    Failure::from_error(kind, &error)
        .context(format_args!("cannot open the backup {}", path.display()))
        .at(path, None)
        .help(help)
}

/// The backup at `path` cannot be used.
fn refused(error: &BackupError, path: &Path) -> Failure {
    let (kind, help) = match error {
        BackupError::Io(_) => (Kind::Io, "look at the disk, or copy the file again"),
        BackupError::Contradiction { bucket, .. } if bucket.starts_with("auth") => {
            (Kind::Damaged, "take another backup, or restore only the data with --without-users")
        }
        BackupError::NoChecksum => (
            Kind::Damaged,
            "if it is member/snap/db of a stopped etcd, add --skip-hash-check; otherwise copy the backup again",
        ),
        BackupError::UnknownFormat(_) => (Kind::Damaged, "a newer version of oarlock may read it"),
        _ => (Kind::Damaged, "copy the file again, or take another backup"),
    };
    Failure::from_error(kind, error)
        .context(format_args!("cannot use {}", path.display()))
        .at(path, None)
        .help(help)
}
