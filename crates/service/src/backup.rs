//! The file of a backup.
//!
//! ```text
//! "OARLSVC1" | version needed: u32 LE | the sessions and the state, as in a snapshot | CRC-32 of all that: u32 LE
//! ```

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;

use oarlock_raftnode::{Backup, Bytes, SnapshotView};

const MAGIC: [u8; 8] = *b"OARLSVC1";

/// The content of a backup. Founders must write the same bytes, which another encoding of a `HashMap` would not be.
pub(crate) struct Content {
    pub(crate) version: u32,
    pub(crate) bytes: Bytes,
}

impl SnapshotView for Content {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&self.bytes)
    }
}

/// Writes a temporary file and renames it, so that a crash leaves the earlier backup whole.
pub(crate) fn write(path: &Path, mut backup: Backup) -> io::Result<()> {
    let mut bytes = [&MAGIC[..], &backup.machine_level().to_le_bytes()].concat();
    backup.write_to(&mut bytes)?;
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());

    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{:08x}.part", oarlock_raftnode::hosted::random_id() as u32));
    let mut file = File::create_new(&temporary)?;
    let written = file.write_all(&bytes).and_then(|()| file.sync_all());
    if let Err(error) = written.and_then(|()| fs::rename(&temporary, path)) {
        let _ = fs::remove_file(&temporary); // the first error is the one to report
        return Err(error);
    }
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    File::open(dir.unwrap_or(Path::new(".")))?.sync_all()
}

pub(crate) fn read(path: &Path) -> io::Result<Content> {
    let invalid = |reason| io::Error::new(io::ErrorKind::InvalidData, reason);
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    (&mut file).take(MAGIC.len() as u64).read_to_end(&mut bytes)?;
    if bytes != MAGIC {
        return Err(invalid("the file is no backup of a service; if it is compressed, unpack it"));
    }
    file.read_to_end(&mut bytes)?;
    let bytes = Bytes::from(bytes);
    let checked = bytes.split_last_chunk().and_then(|(covered, crc)| {
        let (version, content) = covered.get(MAGIC.len()..)?.split_first_chunk()?;
        let content =
            Content { version: u32::from_le_bytes(*version), bytes: bytes.slice_ref(content) };
        (crc32fast::hash(covered) == u32::from_le_bytes(*crc)).then_some(content)
    });
    checked.ok_or_else(|| invalid("the file is damaged or cut off: take another copy"))
}
