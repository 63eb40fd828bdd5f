//! The files that keep a forgotten order from rescuing a member again (M18).

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use oarlock_core::StartError;
use oarlock_core::bootstrap::stored_rescues;
use oarlock_logstore::LogStore;

use super::SetupError;
use super::files::{self, at};
use super::peers::json;

/// Records the kind of a member's last start, in its directory.
#[derive(Debug)]
pub struct RescueMarker {
    /// Exists if the last start was asked to rescue. It is empty, or has the URLs of the members that the rescue
    /// removes, as a JSON array.
    pub(super) path: PathBuf,
    /// Has the number of the member's rescues as of its last ordinary start.
    restarted: PathBuf,
}

impl RescueMarker {
    /// The marker of the member whose log is in `dir`.
    #[must_use]
    pub fn of(dir: &Path) -> Self {
        Self { path: dir.join("rescued"), restarted: dir.join("restarted") }
    }

    /// Whether the last start was asked to rescue.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn exists(&self) -> Result<bool, SetupError> {
        at(&self.path, self.path.try_exists())
    }

    /// Records durably that this start is asked to rescue.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn set(&self) -> Result<(), SetupError> {
        self.append(&[])
    }

    /// Sets the marker, with the URLs of the members that the rescue removes.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn set_former_urls(&self, urls: &[String]) -> Result<(), SetupError> {
        self.append(&json(&urls))
    }

    /// Those URLs. A crash in the middle of the list has come before the rescue, so there are none then.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn former_urls(&self) -> Result<Vec<String>, SetupError> {
        Ok(files::read(&self.path)?.unwrap_or_default())
    }

    fn append(&self, content: &[u8]) -> Result<(), SetupError> {
        let write = || {
            let mut file = File::options().create(true).append(true).open(&self.path)?;
            file.write_all(content)?;
            file.sync_all()?;
            files::sync_name(&self.path)
        };
        at(&self.path, write())
    }

    /// Records that this start is no rescue, which allows the next one.
    ///
    /// # Errors
    /// The file cannot be removed.
    pub fn clear(&self) -> Result<(), SetupError> {
        files::remove(&self.path)
    }

    /// Clears the marker, and records an ordinary start after this many rescues. That also covers rescues that set no
    /// marker, as those of earlier servers.
    ///
    /// # Errors
    /// The files cannot be changed.
    pub fn record_restart(&self, rescue_epoch: u64) -> Result<(), SetupError> {
        if rescue_epoch > 0 {
            files::write(&self.restarted, &rescue_epoch)?;
        }
        self.clear()
    }

    /// Whether an ordinary start was recorded since the last rescue of the member of `log`, and since the last refused
    /// one.
    ///
    /// # Errors
    /// The files cannot be read.
    pub fn has_restarted(&self, log: &dyn LogStore) -> Result<bool, SetupError> {
        let rescue_epoch = stored_rescues(&log.state().map_err(StartError::from)?);
        let is_recorded = rescue_epoch == 0 || files::read(&self.restarted)? == Some(rescue_epoch);
        Ok(is_recorded && !self.exists()?)
    }
}
