//! Power cuts on real file systems: the crash loop, with the member's data in a loop-mounted image.
//!
//! The image holds what the kernel has sent to the device, and nothing that is only in the page cache of the mounted
//! file system. So a copy of the image is what a power cut would leave of a disk without a write cache.

use crate::cluster::Cluster;
use crate::drivers::foreign;
use crate::failure::ensure;
use crate::wait::retry;
use crate::{CrashOptions, CrashReport, Failure, Outcome, Scratch, crash, server_binary};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The size of an image, which is a sparse file.
const IMAGE_BYTES: u64 = 2 << 30;

/// How long a tool such as `mount` may run, and how long a device may stay busy.
const TIMEOUT: Duration = Duration::from_mins(2);

/// The control must lose a write within so many rounds. The kernel may happen to write its cache before one cut.
const CONTROL_ROUNDS: u32 = 10;

/// The position of the requests in flight among a device's counters; see Linux's `Documentation/block/stat.rst`.
const IN_FLIGHT: usize = 8;

/// Cuts the power of a member on `file_system`, which is `ext4`, `xfs` or `btrfs`, in each of `rounds`. Needs root.
///
/// # Errors
/// If the member does not come back or fails a check of the crash loop, or if a member that never syncs loses nothing.
pub fn power_cuts(
    scratch: &Scratch,
    file_system: &str,
    rounds: u32,
    seed: u64,
    say: &mut dyn FnMut(&str),
) -> Outcome {
    let options = CrashOptions { server: server_binary()?, rounds, members: 1, writers: 16, seed };
    say(&format!("{file_system}, seed {seed}"));
    control(scratch.path(), file_system, &options, say)?;

    let disk = Disk::create(scratch.path(), file_system)?;
    let cluster = disk.start_member(&options, &[])?;
    let report = crash::run_rounds(cluster, &options, &|| disk.cut_power(), say)?;
    let CrashReport { acked, lost, wrong, missed, .. } = &report;
    for (label, lines) in [("LOST", lost), ("WRONG", wrong), ("MISSED", missed)] {
        for line in lines {
            say(&format!("{label} {line}"));
        }
    }
    ensure(report.is_good(), || format!("round {} failed on {file_system}", report.rounds))?;
    ensure(*acked > 0, || "nothing was acknowledged".to_owned())?;
    say(&format!("{file_system}: rounds {rounds}, acked {acked}, lost 0"));
    Ok(())
}

/// Shows that a cut drops unsynced writes, and that the loop notices it.
fn control(
    dir: &Path,
    file_system: &str,
    options: &CrashOptions,
    say: &mut dyn FnMut(&str),
) -> Outcome {
    let options = CrashOptions { rounds: CONTROL_ROUNDS, ..options.clone() };
    let disk = Disk::create(dir, file_system)?;
    let cluster = disk.start_member(&options, &["--unsafe-no-fsync"])?;
    // The new directory must survive, so that the member starts again and shows which writes it lacks.
    disk.run("sync", &["--file-system", "mounted"])?;
    let CrashReport { acked, lost, .. } =
        crash::run_rounds(cluster, &options, &|| disk.cut_power(), say)?;
    ensure(!lost.is_empty(), || "the control with --unsafe-no-fsync lost nothing".to_owned())?;
    say(&format!("control with --unsafe-no-fsync: acked {acked}, lost {}, as it must", lost.len()));
    Ok(())
}

/// A file system in the file `image` of `dir`, mounted on the directory `mounted` beside it until this is dropped.
struct Disk {
    dir: PathBuf,
}

impl Disk {
    fn create(dir: &Path, file_system: &str) -> Outcome<Self> {
        let (mkfs, options): (_, &[&str]) = match file_system {
            // Otherwise the kernel initializes the inode tables in the background, which keeps the device busy.
            "ext4" => ("mkfs.ext4", &["-E", "lazy_itable_init=0"]),
            "xfs" => ("mkfs.xfs", &[]),
            "btrfs" => ("mkfs.btrfs", &[]),
            _ => return Err(Failure::new(format!("{file_system} is not ext4, xfs or btrfs"))),
        };
        let disk = Self { dir: dir.to_owned() };
        fs::create_dir_all(dir.join("mounted"))?;
        File::create(dir.join("copy"))?.set_len(IMAGE_BYTES)?;
        disk.run(mkfs, &[options, &["-q", "copy"]].concat())?;
        disk.mount_copy()?;
        Ok(disk)
    }

    /// Starts a sole member with its data on this disk. Its log lines stay outside, where no cut loses them.
    fn start_member(&self, options: &CrashOptions, flags: &[&str]) -> Outcome<Cluster> {
        let mut cluster = crash::prepare(&self.dir, options, flags)?;
        cluster.members[0].flags.data_dir = self.dir.join("mounted/data");
        cluster.start_all()?;
        Ok(cluster)
    }

    /// Replaces the file system by what its device holds now. No process may have a file open on it.
    fn cut_power(&self) -> Outcome {
        let device = self.device()?.ok_or_else(|| Failure::new("the image is not mounted"))?;
        let is_counting = fs::read_to_string(device.join("queue/iostats"))?.trim() == "1";
        ensure(is_counting, || format!("{} does not count its requests", device.display()))?;
        // A copy that overlaps a write may be a state which the device never had.
        retry("a copy of the image while its device is idle", TIMEOUT, || {
            let before = fs::read_to_string(device.join("stat"))?;
            let is_idle = before.split_whitespace().nth(IN_FLIGHT) == Some("0");
            ensure(is_idle, || format!("requests are in flight: {before}"))?;
            self.run("cp", &["--sparse=always", "image", "copy"])?;
            let after = fs::read_to_string(device.join("stat"))?;
            ensure(after == before, || format!("the counters went from {before} to {after}"))
        })?;
        self.run("umount", &["mounted"])?;
        self.mount_copy()
    }

    /// Makes the file `copy` the image. `mount` takes a free loop device, which the kernel releases at the unmount.
    fn mount_copy(&self) -> Outcome {
        fs::rename(self.dir.join("copy"), self.dir.join("image"))?;
        self.run("mount", &["-o", "loop", "image", "mounted"])
    }

    /// The directory in sysfs of the image's loop device, if it has one.
    fn device(&self) -> Outcome<Option<PathBuf>> {
        let image = self.dir.canonicalize()?.join("image");
        let mut devices = fs::read_dir("/sys/block")?.flatten().map(|entry| entry.path());
        Ok(devices.find(|device| {
            let file = fs::read_to_string(device.join("loop/backing_file"));
            file.is_ok_and(|file| Path::new(file.trim_end()) == image)
        }))
    }

    /// Runs `program` in the directory of the image.
    fn run(&self, program: &'static str, args: &[&str]) -> Outcome {
        let mut command = foreign::installed(program, &self.dir)?;
        foreign::run(program, command.args(args), &self.dir.join("disk.log"), TIMEOUT)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if !matches!(self.device(), Ok(None))
            && let Err(failure) = self.run("umount", &["--lazy", "mounted"])
        {
            eprintln!("{failure}");
        }
    }
}
