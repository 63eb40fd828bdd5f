//! The most memory and disk space that a running member takes, sampled by a thread.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The time between two samples.
const PERIOD: Duration = Duration::from_millis(50);

/// What a member takes, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Footprint {
    /// Memory without mapped files, whose pages the system can take back: `RssAnon` in `proc(5)`.
    pub(crate) heap: f64,
    /// The blocks of the files in the data directory, and of the removed ones that the process still has open.
    pub(crate) disk: f64,
}

/// The peaks of one process. The sampling ends when this is dropped.
pub(crate) struct Peaks(Arc<Mutex<Footprint>>);

impl Peaks {
    pub(crate) fn watch(process: u32, data_dir: PathBuf) -> Self {
        let peaks = Arc::<Mutex<Footprint>>::default();
        let watched = Arc::downgrade(&peaks);
        std::thread::spawn(move || {
            while let Some(peaks) = watched.upgrade() {
                // In this order, a file that is removed meanwhile does not count twice.
                let disk = removed_files(process) + files(&data_dir);
                let heap = heap(process).unwrap_or(0.0);
                let mut peak = peaks.lock().unwrap_or_else(PoisonError::into_inner);
                *peak = Footprint { heap: peak.heap.max(heap), disk: peak.disk.max(disk) };
                drop(peak);
                std::thread::sleep(PERIOD);
            }
        });
        Self(peaks)
    }

    pub(crate) fn get(&self) -> Footprint {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// `None` once the process has ended.
fn heap(process: u32) -> Option<f64> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<f64>().ok()? * 1024.0)
}

fn files(dir: &Path) -> f64 {
    let size = |(path, file): (PathBuf, fs::Metadata)| {
        if file.is_dir() { files(&path) } else { blocks(&file) }
    };
    listed(dir).map(size).sum()
}

fn removed_files(process: u32) -> f64 {
    let open = listed(Path::new(&format!("/proc/{process}/fd")));
    let removed = open.map(|(_, file)| file).filter(|file| file.is_file() && file.nlink() == 0);
    let mut removed: Vec<_> = removed.collect();
    removed.sort_by_key(MetadataExt::ino);
    removed.dedup_by_key(|file| file.ino());
    removed.iter().map(blocks).sum()
}

/// The entries of `dir`, with links followed. Leaves out those that vanish meanwhile.
fn listed(dir: &Path) -> impl Iterator<Item = (PathBuf, fs::Metadata)> + use<> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter_map(|path| fs::metadata(&path).ok().map(|file| (path, file)))
}

fn blocks(file: &fs::Metadata) -> f64 {
    file.blocks() as f64 * 512.0
}
