//! [`SimDisk`]: a simulated disk in memory with crashes, torn writes, lack of space and failures (feature `testing`).
//!
//! The simulated disk keeps only the promises of [`vfs`](crate::vfs). It knows for each 512-byte sector, file length
//! and name whether it was synced; after a power cut, unsynced data may be old, new or mangled. It does not know the
//! log's format.
//!
//! ```
//! use oarlock_wal::testing::{SimDisk, Unsynced};
//! use oarlock_wal::{Vfs, vfs::Access};
//! use std::path::Path;
//!
//! let disk = SimDisk::new();
//! let (dir, path) = (Path::new("/boat"), Path::new("/boat/log"));
//! disk.create_dir_all(dir)?;
//! let file = disk.create_new(path)?;
//! disk.sync_dir(dir)?;
//! file.write_all_at(b"stroke", 0)?;
//! file.sync_data()?;
//! file.write_all_at(b"strike", 0)?; // never synced
//!
//! let mut seen = [0; 6];
//! disk.reboot(Unsynced::Lost).open(path, Access::Read)?.read_exact_at(&mut seen, 0)?;
//! assert_eq!(&seen, b"stroke");
//! # Ok::<(), std::io::Error>(())
//! ```
//!
//! A log on it starts no [thread](crate::Options::maintainer), and can be opened again after a power cut:
//!
//! ```
//! use oarlock_wal::testing::{SimDisk, Unsynced};
//! use oarlock_wal::{Batch, Entry, Options};
//! use std::sync::Arc;
//!
//! let disk = SimDisk::new();
//! let options = |disk: &SimDisk| Options::new().vfs(Arc::new(disk.clone()));
//! let log = options(&disk).create("/boat/wal", b"")?;
//! log.wait(log.append(&Batch::of(&[Entry::new(1, 1, 0, "stroke")]))?)?; // acknowledged
//! let _ = log.append(&Batch::of(&[Entry::new(2, 1, 0, "strike")]))?; // not acknowledged
//!
//! let log = options(&disk.reboot(Unsynced::Lost)).open("/boat/wal")?;
//! assert_eq!(log.last_index(), 1);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! [`SimDisk::record`] records a workload once. [`SimDisk::crash_points`] then cuts it after each of its operations,
//! and [`SimDisk::outcomes`] lists the results of each cut that are worth testing. [`SimDisk::interleave`] runs one
//! call in the middle of another.

mod disk;
pub use disk::{HeldSyncs, SimDisk};

mod fault;
pub use fault::Fault;

mod handle;

mod hook;

mod machine;

mod outcome;
pub use outcome::Unsynced;

mod random;

mod record;
pub use record::{CrashPoint, CrashPoints};

mod rot;
pub use rot::Rot;

mod state;

mod trace;
pub use trace::{Event, Op};
