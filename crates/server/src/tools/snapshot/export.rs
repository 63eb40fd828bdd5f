//! `oarlock snapshot export`: writes a backup from the data directory of a stopped member (D7).

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom, Write},
    os::unix::fs::symlink,
    path::Path,
};

use indicatif::ProgressBar;
use oarlock_etcd_api::{KvMachine, write_backup};
use oarlock_etcd_config::{ExportFlags, member_dir, wal_dir};
use oarlock_raftnode::bootstrap::{ReplayError, Replayed, replay};
use oarlock_raftnode::storage::WalView;
use oarlock_wal::{RealVfs, TornTail, Vfs};
use tempfile::TempDir;

use super::{restore::parent, save::Part};
use crate::{
    cluster::force::uncommitted_tail,
    exclusion::unfinished,
    exit::{Failure, Kind},
    fault,
    tools::{
        print,
        progress::{self, Measure},
        renamed,
    },
};

/// Saves a backup of what a stopped member holds. Its directories are only read.
///
/// # Errors
/// The member runs, has no data, or is damaged; or the file cannot be written. A file that was there before is then
/// unchanged.
pub(crate) fn export(flags: &ExportFlags) -> Result<(), Failure> {
    let ExportFlags { file, data_dir, .. } = flags;
    check_kinds(file, data_dir)?;
    unfinished(data_dir)?;
    wal_dir::check(data_dir, flags.wal_dir.as_deref())?;

    let dir = member_dir(data_dir);
    let given = flags.wal_dir.as_deref().map(|given| wal_dir::log_dir(data_dir, given));
    let log = given.clone().unwrap_or_else(|| dir.join("wal"));
    check_places(file, data_dir, &log)?;
    let part = Part::create(file)?;

    let links = given.map(|log| link_member(&dir, &log)).transpose().map_err(|error| {
        Failure::new(Kind::Io, error).context("cannot create a temporary directory")
    })?;
    let _reading = progress::show("reading the member", Measure::Nothing);
    let view = WalView::open(links.as_ref().map_or(&*dir, TempDir::path));
    let view = view.map_err(|error| fault::store(&error, &dir))?;

    let tail = uncommitted_tail(flags.uncommitted_tail);
    let machine = KvMachine::default().replaying_through(u64::MAX); // no change of users is news
    let member =
        replay(&view, &*view.snapshots(), machine, tail).map_err(|error| match &error {
            ReplayError::Boot(cause) => {
                renamed::explain(fault::boot(cause), cause, &dir).within(&log)
            }
            _ => fault::replay(&error).within(&log),
        })?;
    if member.applied_index == 0 {
        let error = format!("the member in {} has received no data yet", data_dir.display());
        return Err(Failure::new(Kind::Usage, error).help("give the --data-dir of another member"));
    }

    let bar = progress::show("writing the backup", Measure::Bytes);
    let mut shown = ShownFile { file: &part.file, bar };
    let (keys, revision) = write_backup(&member, &mut shown).map_err(|error| {
        let help = "give a file in a directory that has room";
        Failure::from_error(Kind::Io, &error).at(file, None).help(help)
    })?;
    let syncing = progress::show("syncing the backup", Measure::Nothing);
    part.finish(file)?;
    drop(syncing);

    let Replayed { id, last_index, last_term, .. } = member;
    print(&format!(
        "saved {keys} keys at revision {revision} to {}, from member {id:x}, whose log ends at index {last_index} of \
         term {last_term}\n{}",
        file.display(),
        describe_limits(&member, view.recovery().torn.as_ref())
    ))
}

/// Shows how a backup is written, and then read again for its checksum.
struct ShownFile<'a> {
    file: &'a File,
    bar: ProgressBar,
}

impl Write for ShownFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bar.wrap_write(self.file).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Read for ShownFile<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.bar.length().is_none() {
            self.bar = progress::show("hashing the backup", Measure::ShareOf(self.bar.position()));
        }
        self.bar.wrap_read(self.file).read(buffer)
    }
}

impl Seek for ShownFile<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.file.seek(to)
    }
}

/// Refuses a file in the place of the directory, and the reverse.
fn check_kinds(file: &Path, data_dir: &Path) -> Result<(), Failure> {
    let (path, error) = if file.is_dir() {
        (file, "is a directory, and the backup needs a file")
    } else if data_dir.is_file() {
        (data_dir, "is a file, not a data directory")
    } else {
        return Ok(());
    };
    let failure = Failure::new(Kind::Usage, format!("{} {error}", path.display()));
    Err(failure.at(path, None).help("run `oarlock snapshot export FILE --data-dir DIR`"))
}

/// Refuses a member that runs, and a backup among its files.
fn check_places(file: &Path, data_dir: &Path, log: &Path) -> Result<(), Failure> {
    // If the lock cannot be read, opening the log reports that.
    if RealVfs.is_locked(&log.join("LOCK")).unwrap_or(false) {
        let error = format!("a member runs in {}", data_dir.display());
        let help = "stop it first, or ask it for a backup with `oarlock snapshot save`";
        return Err(Failure::new(Kind::InUse, error).at(log, None).help(help));
    }

    let place = parent(file).canonicalize().unwrap_or_default();
    if is_within(&place, &data_dir.join("member")) || is_within(&place, log) {
        let error = format!("{} lies among the files of the member", file.display());
        return Err(Failure::new(Kind::Usage, error).at(file, None).help("give another place"));
    }
    Ok(())
}

/// Whether the canonical path `place` is `dir`, or lies below it.
fn is_within(place: &Path, dir: &Path) -> bool {
    dir.canonicalize().is_ok_and(|dir| place.starts_with(dir))
}

/// A member's directory made of links: to the snapshots in `dir`, and to `log`. A start would change the link in `dir`.
fn link_member(dir: &Path, log: &Path) -> io::Result<TempDir> {
    let links = tempfile::Builder::new().prefix("oarlock-").tempdir()?;
    symlink(std::path::absolute(dir.join("snap"))?, links.path().join("snap"))?;
    symlink(std::path::absolute(log)?, links.path().join("wal"))?;
    Ok(links)
}

/// What the backup may lack, or have in excess. It is part of the result, so no filter of the log hides it.
fn describe_limits(member: &Replayed<KvMachine>, torn: Option<&TornTail>) -> String {
    let first = member.commit_index + 1;
    let last = member.last_index;
    let fate = if member.applied_index == last {
        "included: acknowledged writes may be among them, and so may others"
    } else {
        "left out: acknowledged writes may be among them"
    };
    let mut text = if first <= last {
        format!(
            "entries {first} to {last} are not known to be committed, and are {fate}; \
             `oarlock wal dump --from {first}` shows them\n"
        )
    } else {
        "every entry is known to be committed\n".to_owned()
    };

    if let Some(TornTail { bytes, .. }) = torn {
        text += &format!(
            "the log ends in a torn write of {bytes} bytes, which is left out, as at a start\n"
        );
    }

    // Even a member that lists no other may be an old copy.
    text + "warning: another member, or a later copy of this one, may hold more; use the one whose log ends in the \
        highest term, and then at the highest index\n"
}
