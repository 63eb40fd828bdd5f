//! [`SimDisk`] as a [`Vfs`].

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;

use super::disk::SimDisk;
use super::fault::Fault;
use super::hook::run_hook;
use super::machine::Machine;
use super::state::{Change, FileId};
use super::trace::Op;
use crate::vfs::{Access, File, Lock, Vfs, write_zeros};

const NO_RANGE: (u64, u64) = (0, 0);

impl SimDisk {
    /// Runs one operation on a name, and traces it.
    fn run_on_name<T>(
        &self,
        op: Op,
        path: &Path,
        run: impl FnOnce(&mut Machine) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut machine = self.machine();
        let done = machine.begin(op).and_then(|()| run(&mut machine));
        let done = machine.end((op, path), NO_RANGE, done);
        run_hook(machine, op);
        done
    }

    /// It is not traced, since the log asks by the clock, and a run must be repeatable.
    fn is_named(&self, file: FileId, path: &Path) -> io::Result<bool> {
        let machine = self.machine();
        machine.powered()?;
        Ok(find(&machine, path).is_ok_and(|named| named == file))
    }

    fn file(&self, path: &Path, id: FileId, access: Access) -> SimFile {
        *self.machine().open.entry(id).or_default() += 1;
        SimFile { disk: self.clone(), path: path.to_owned(), id, access }
    }
}

impl Vfs for SimDisk {
    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(path.to_owned()) // there is no working directory
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let missing: Vec<_> = {
            let machine = self.machine();
            machine.powered()?;
            dir.ancestors().filter(|d| !machine.state.dirs.contains_key(*d)).collect()
        };
        let mut made = missing.into_iter().rev();
        made.try_for_each(|d| {
            self.run_on_name(Op::CreateDir, d, |m| m.change(Change::CreateDir(d.to_owned())))
        })
    }

    fn create_new(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.run_on_name(Op::Create, path, |machine| create(machine, path))
            .map(|id| Box::new(self.file(path, id, Access::ReadWrite)) as Box<dyn File>)
    }

    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn File>> {
        self.run_on_name(Op::Open, path, |machine| find(machine, path))
            .map(|id| Box::new(self.file(path, id, access)) as Box<dyn File>)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.run_on_name(Op::Rename, to, |machine| rename(machine, from, to))
    }

    fn rename_new(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.run_on_name(Op::Rename, to, |machine| {
            find(machine, from)?;
            check_unused(machine, to)?;
            rename(machine, from, to)
        })
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.run_on_name(Op::Remove, path, |machine| {
            find(machine, path)?;
            let (dir, name) = split(path)?;
            machine.change(Change::Remove { dir: dir.to_owned(), name: name.to_owned() })
        })
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.run_on_name(Op::Remove, dir, |machine| {
            if find(machine, dir).is_ok() {
                return Err(io::ErrorKind::NotADirectory.into());
            }
            if !list(machine, dir)?.is_empty() {
                return Err(io::ErrorKind::DirectoryNotEmpty.into());
            }
            machine.change(Change::RemoveDir(dir.to_owned()))
        })
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<OsString>> {
        self.run_on_name(Op::List, dir, |machine| list(machine, dir))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.run_on_name(Op::SyncDir, dir, |machine| {
            if !machine.state.dirs.contains_key(dir) {
                return Err(io::ErrorKind::NotFound.into());
            }
            machine.change(Change::SyncDir(dir.to_owned()))
        })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        self.run_on_name(Op::Lock, path, |machine| {
            let file = match find(machine, path) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => create(machine, path)?,
                found => found?,
            };
            if machine.locks.contains(&file) {
                return Err(io::ErrorKind::WouldBlock.into());
            }

            machine.change(Change::SetLen { file, len: 0 })?;
            machine.change(Change::Write {
                file,
                offset: 0,
                data: std::process::id().to_string().into(),
            })?;
            machine.locks.insert(file);
            Ok(Box::new(SimLock { disk: self.clone(), path: path.to_owned(), file })
                as Box<dyn Lock>)
        })
    }

    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        let machine = self.machine();
        machine.powered()?;
        Ok(find(&machine, path).is_ok_and(|file| machine.locks.contains(&file)))
    }

    fn is_simulated(&self) -> bool {
        true
    }
}

fn split(path: &Path) -> io::Result<(&Path, &OsStr)> {
    path.parent().zip(path.file_name()).ok_or_else(|| io::ErrorKind::InvalidInput.into())
}

fn find(machine: &Machine, path: &Path) -> io::Result<FileId> {
    let (dir, name) = split(path)?;
    machine.state.file(dir, name).ok_or_else(|| io::ErrorKind::NotFound.into())
}

fn list(machine: &Machine, dir: &Path) -> io::Result<Vec<OsString>> {
    let dirs = &machine.state.dirs;
    let files = dirs.get(dir).ok_or(io::ErrorKind::NotFound)?.live.keys().cloned();
    let below = dirs.keys().filter(|d| d.parent() == Some(dir));
    let below: BTreeSet<_> = below.filter_map(|d| Some(d.file_name()?.to_owned())).collect();
    Ok(files.chain(below).collect())
}

fn check_unused(machine: &Machine, path: &Path) -> io::Result<()> {
    if find(machine, path).is_ok() || machine.state.dirs.contains_key(path) {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    Ok(())
}

fn rename(machine: &mut Machine, from: &Path, to: &Path) -> io::Result<()> {
    find(machine, from)?;
    let (dir, from) = split(from)?;
    let (other, to) = split(to)?;
    if dir != other {
        return Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "SimDisk renames within a directory",
        ));
    }
    machine.change(Change::Rename { dir: dir.to_owned(), from: from.to_owned(), to: to.to_owned() })
}

fn create(machine: &mut Machine, path: &Path) -> io::Result<FileId> {
    let (dir, name) = split(path)?;
    check_unused(machine, path)?;
    if !machine.state.dirs.contains_key(dir) {
        return Err(io::ErrorKind::NotFound.into());
    }
    machine.change(Change::Create { dir: dir.to_owned(), name: name.to_owned() })?;
    find(machine, path)
}

#[derive(Debug)]
struct SimFile {
    disk: SimDisk,
    path: PathBuf,
    id: FileId,
    access: Access,
}

impl SimFile {
    /// Runs one operation on the contents, and traces it.
    fn run<T>(
        &self,
        op: Op,
        range: (u64, u64),
        run: impl FnOnce(&mut Machine, Option<Fault>) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut machine = self.disk.machine();
        let done = machine.begin_faulty(op).and_then(|fault| run(&mut machine, fault));
        let done = machine.end((op, &self.path), range, done);
        run_hook(machine, op);
        done
    }

    fn read<T>(&self, offset: u64, len: usize, take: impl FnOnce(&[u8]) -> T) -> io::Result<T> {
        self.run(Op::Read, (offset, len as u64), |machine, fault| {
            no_fault(fault)?;
            let start = usize::try_from(offset).map_err(|_| io::ErrorKind::UnexpectedEof)?;
            let end = start.checked_add(len).ok_or(io::ErrorKind::UnexpectedEof)?;
            let file = machine.state.files.get(&self.id).ok_or(io::ErrorKind::NotFound)?;
            if file.is_unreadable(start..end) {
                return Err(Fault::Io.error());
            }
            let bytes = if len == 0 { Some(&[][..]) } else { file.live.get(start..end) };
            Ok(take(bytes.ok_or(io::ErrorKind::UnexpectedEof)?))
        })
    }

    fn writable(&self) -> io::Result<()> {
        match self.access {
            Access::ReadWrite => Ok(()),
            Access::Read => Err(io::ErrorKind::PermissionDenied.into()),
        }
    }

    fn resize(&self, machine: &mut Machine, len: u64) -> io::Result<()> {
        self.writable()?;
        let len = usize::try_from(len).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let grows =
            len.saturating_sub(machine.state.files.get(&self.id).map_or(0, |f| f.live.len()));
        if machine.capacity.is_some_and(|c| machine.used().saturating_add(grows) > c) {
            return Err(Fault::NoSpace.error());
        }
        machine.change(Change::SetLen { file: self.id, len })
    }

    fn sync(&self) -> io::Result<()> {
        let mut machine = self.disk.machine();
        let done = machine.begin_faulty(Op::Sync).and_then(|fault| {
            let upto = machine.state.now;
            machine.syncs_waiting += 1;
            self.disk.shared.changed.notify_all();
            while machine.syncs_held && machine.off.is_none() {
                self.disk.shared.changed.wait(&mut machine);
            }
            machine.syncs_waiting -= 1;
            if let Some(fault) = fault {
                machine.change(Change::SyncFailed { file: self.id, upto })?;
                return Err(fault.error());
            }
            machine.change(Change::Sync { file: self.id, upto })
        });
        let done = machine.end((Op::Sync, &self.path), NO_RANGE, done);
        run_hook(machine, Op::Sync);
        done
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let open = &mut self.disk.machine().open;
        if let Some(count) = open.get_mut(&self.id) {
            *count -= 1;
            if *count == 0 {
                open.remove(&self.id);
            }
        }
    }
}

fn no_fault(fault: Option<Fault>) -> io::Result<()> {
    fault.map_or(Ok(()), |fault| Err(fault.error()))
}

impl File for SimFile {
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.run(Op::Write, (offset, bytes.len() as u64), |machine, fault| {
            self.writable()?;
            let file = self.id;
            let offset = usize::try_from(offset).map_err(|_| io::ErrorKind::FileTooLarge)?;
            let end = offset.checked_add(bytes.len()).ok_or(io::ErrorKind::FileTooLarge)?;

            let mut fits = bytes.len();
            let mut error = None;
            if let Some(fault) = fault {
                fits = if let Fault::Short(n) = fault { fits.min(n) } else { 0 };
                error = Some(fault.error());
            }
            if fault == Some(Fault::Writeback) {
                machine.change(Change::SyncFailed { file, upto: machine.state.now })?;
            }

            let len = machine.state.files.get(&file).map_or(0, |f| f.live.len());
            let grows = end.saturating_sub(len);
            let free_bytes =
                machine.capacity.map_or(usize::MAX, |c| c.saturating_sub(machine.used()));
            if grows > free_bytes {
                fits = fits.min((len + free_bytes).saturating_sub(offset));
                error = error.or(Some(Fault::NoSpace.error()));
            }

            let mut cut = false;
            if let Some(left) = &mut machine.bytes_left {
                cut = *left < fits;
                fits = fits.min(*left);
                *left -= fits;
            }

            if fits > 0 || error.is_none() && !cut {
                machine.change(Change::Write {
                    file,
                    offset,
                    data: Bytes::copy_from_slice(&bytes[..fits]),
                })?;
            }
            if cut {
                machine.off = Some("the power failed");
            }

            machine.powered()?;
            error.map_or(Ok(()), Err)
        })
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.read(offset, buf.len(), |bytes| buf.copy_from_slice(bytes))
    }

    #[expect(unsafe_code, reason = "a view of a mapped file")]
    unsafe fn view(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        self.read(offset, len, Bytes::copy_from_slice)
    }

    fn is_viewed(&mut self) -> bool {
        false // views are copies
    }

    fn has_name(&self, path: &Path) -> io::Result<bool> {
        self.disk.is_named(self.id, path)
    }

    fn len(&self) -> io::Result<u64> {
        let machine = self.disk.machine();
        machine.powered()?;
        Ok(machine.state.files.get(&self.id).map_or(0, |f| f.live.len() as u64))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.run(Op::SetLen, (0, len), |machine, fault| {
            no_fault(fault)?;
            self.resize(machine, len)
        })
    }

    fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        let end = offset.saturating_add(len).max(self.len()?);
        let mut is_supported = true;
        let reserved = self.run(Op::Allocate, (offset, len), |machine, fault| {
            is_supported = fault != Some(Fault::Unsupported);
            no_fault(fault)?;
            self.resize(machine, end)
        });
        if is_supported { reserved } else { write_zeros(self, offset, len) }
    }

    fn read_uncached_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(buf, offset)
    }

    fn timed_sync(&self) -> io::Result<Duration> {
        self.sync().map(|()| Duration::ZERO)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync()
    }
}

#[derive(Debug)]
struct SimLock {
    disk: SimDisk,
    path: PathBuf,
    file: FileId,
}

impl Lock for SimLock {
    fn is_in_place(&self) -> io::Result<bool> {
        self.disk.is_named(self.file, &self.path)
    }
}

impl Drop for SimLock {
    fn drop(&mut self) {
        self.disk.machine().locks.remove(&self.file);
    }
}
