//! Backups in etcd's own format: what `etcdctl snapshot save` writes, and `etcdctl snapshot restore` reads.
//!
//! A backup is a bbolt database file, followed by the SHA-256 of its bytes. [`read`] builds a [`Store`](crate::Store)
//! from a backup, and [`status()`] tells what it holds. Both take a [`Source`], such as a file, and trust none of its
//! bytes. A [`UsersPolicy`] says what becomes of its users and roles.
//!
//! ```no_run
//! use oarlock_kv::backup::{self, Checksum, UsersPolicy};
//!
//! let bytes = std::fs::read("backup.db")?; // or implement `Source` for a file that is too large for the memory
//! let status = backup::status(&&bytes[..])?;
//! println!("{} keys at revision {}", status.total_keys, status.revision);
//! let restored = backup::read(&&bytes[..], Checksum::Required, UsersPolicy::RefuseEnabled)?;
//! assert!(restored.left_out.is_empty(), "data that the store cannot hold: {:?}", restored.left_out);
//! let store = restored.store;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod bolt;
mod error;
mod origin;
mod restore;
mod save;
mod schema;
mod source;
mod status;
#[cfg(test)]
mod tests;
mod users;
mod versions;

pub use error::BackupError;
pub use origin::{Member, Origin};
pub use restore::{Restored, UsersPolicy, read};
pub use save::{SaveError, SharedBackup};
pub use source::{Checksum, Source};
pub use status::{Status, revision, status};
