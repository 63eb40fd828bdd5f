//! Creates the data directory.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

/// Creates the data directory with access for its owner only, as etcd does. Logs a warning if an existing one is open
/// to others.
///
/// # Errors
/// The directory cannot be created or examined.
pub fn create_data_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;

    let mode = std::fs::metadata(dir)?.permissions().mode() & 0o777;
    if mode & 0o077 != 0 {
        log::warn!(
            target: "oarlock_server::start",
            "others can enter {} (mode {mode:o}); 700 is recommended", dir.display()
        );
    }
    Ok(())
}
