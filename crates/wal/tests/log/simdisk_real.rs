//! While nothing crashes, the simulated disk and the operating system give the same answers.

use std::io;
use std::path::{Path, PathBuf};

use oarlock_wal::testing::SimDisk;
use oarlock_wal::vfs::{Access, File, Lock};
use oarlock_wal::{RealVfs, Vfs};

/// One of the two disks, with the files that were opened on it.
struct Side {
    vfs: Box<dyn Vfs>,
    dir: PathBuf,
    files: Vec<(Box<dyn File>, Access)>,
    locks: Vec<Box<dyn Lock>>,
}

impl Side {
    fn new(vfs: impl Vfs, dir: &Path) -> Self {
        vfs.create_dir_all(dir).expect("creates");
        Self { vfs: Box::new(vfs), dir: dir.to_owned(), files: Vec::new(), locks: Vec::new() }
    }

    /// The result of one random operation, as text. Both sides get equal generators.
    fn step(&mut self, rng: &mut fastrand::Rng) -> String {
        let path = |rng: &mut fastrand::Rng| self.dir.join(["a", "b", "c", "d"][rng.usize(..4)]);
        let (offset, len) = (rng.u64(..3000), rng.usize(1..1500));
        let action = rng.u8(..12);

        let mut access = Access::ReadWrite;
        let opened = match action {
            0 => self.vfs.create_new(&path(rng)),
            1 => {
                access = if rng.bool() { Access::Read } else { Access::ReadWrite };
                self.vfs.open(&path(rng), access)
            }
            2 => return describe(self.vfs.rename(&path(rng), &path(rng))),
            3 => return describe(self.vfs.remove(&path(rng))),
            4 => {
                let names = self.vfs.list(&self.dir).map(|mut names| {
                    names.sort();
                    names
                });
                return describe(names);
            }
            5 => return describe(self.vfs.sync_dir(&self.dir)),
            _ => {
                let file = rng.usize(..self.files.len().max(1));
                let fill = rng.u8(..);
                let Some((file, access)) = self.files.get(file) else { return String::new() };

                // A view through a read-only handle may fail after a rename, because the file may be overwritten. So
                // such handles use read calls.
                let action = if action == 9 && *access == Access::Read { 8 } else { action };
                return match action {
                    6 | 7 => match file.write_all_at(&vec![fill; len], offset) {
                        Err(_) => "refused".into(), // EBADF has no kind of its own
                        Ok(()) => "written".into(),
                    },
                    8 => {
                        let mut buf = vec![0; len];
                        describe(file.read_exact_at(&mut buf, offset).map(|()| buf))
                    }
                    // SAFETY: the view is dropped before the next operation.
                    9 => describe(unsafe { file.view(offset, len) }),
                    // Only to grow: a file that was mapped is not truncated through another handle.
                    10 => match file.len().and_then(|len| file.set_len(len.max(offset))) {
                        Err(_) => "refused".into(),
                        Ok(()) => "grown".into(),
                    },
                    _ => describe(file.sync_data().and_then(|()| file.len())),
                };
            }
        };

        describe(opened.map(|file| self.files.push((file, access))))
    }

    /// As [`step`](Self::step), for the operations on directories and locks, and the questions about names.
    fn step_on_names(&mut self, rng: &mut fastrand::Rng) -> String {
        let file = |rng: &mut fastrand::Rng| self.dir.join(["a", "b", "c", "d"][rng.usize(..4)]);
        let (below, lock) = (self.dir.join("below"), self.dir.join("LOCK"));
        match rng.u8(..12) {
            0 => describe(self.vfs.rename_new(&file(rng), &file(rng))),
            1 => describe(self.vfs.create_dir_all(&below)),
            2 => describe(self.vfs.create_new(&below.join("e")).map(drop)),
            3 => describe(self.vfs.remove(&below.join("e"))),
            4 => describe(self.vfs.remove_dir(&below)),
            5 => describe(self.vfs.remove_dir(&file(rng))),
            6 => describe(self.vfs.lock(&lock).map(|held| self.locks.push(held))),
            7 => describe(self.vfs.remove(&lock)),
            8 => describe(self.vfs.is_locked(&lock)),
            9 => describe(Ok(self.locks.pop().is_some())),
            10 => self.locks.iter().map(|held| describe(held.is_in_place())).collect(),
            _ => {
                let path = file(rng);
                self.files.iter().map(|(open, _)| describe(open.has_name(&path))).collect()
            }
        }
    }
}

fn describe<T: std::fmt::Debug>(answer: io::Result<T>) -> String {
    format!("{:?}", answer.map_err(|e| e.kind()))
}

#[test]
fn any_sequence_of_operations_gets_the_same_answers() {
    for seed in 0..60 {
        let tmp = tempfile::tempdir().expect("tempdir");
        let mut real = Side::new(RealVfs, &tmp.path().join("x/y"));
        let mut sim = Side::new(SimDisk::new(), Path::new("/x/y"));
        let (mut sim_rng, mut real_rng) =
            (fastrand::Rng::with_seed(seed), fastrand::Rng::with_seed(seed));
        for step in 0..200 {
            for act in [Side::step, Side::step_on_names] {
                let (simulated, expected) =
                    (act(&mut sim, &mut sim_rng), act(&mut real, &mut real_rng));
                assert_eq!(simulated, expected, "seed {seed}, step {step}");
            }
        }
    }
}
