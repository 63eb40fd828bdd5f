//! Reads from the disk itself, with `O_DIRECT`.

use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::{fs, io};

use rustix::fs::{Mode, OFlags};

/// The alignment of the offset, the length and the memory (open(2), "O_DIRECT").
const ALIGN: usize = 4096;

pub(super) fn read_exact_at(file: &fs::File, buf: &mut [u8], offset: u64) -> io::Result<()> {
    // The flag belongs to an open file description, so setting it on `file` would affect its writers.
    let flags = OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC;
    let link = format!("/proc/self/fd/{}", file.as_raw_fd());
    let direct = fs::File::from(rustix::fs::open(link, flags, Mode::empty())?);

    let skipped = (offset % ALIGN as u64) as usize;
    let wanted = skipped..skipped + buf.len();
    let len = wanted.end.next_multiple_of(ALIGN);
    // Ones make the pages present. Into absent pages, btrfs would read through its cache.
    let mut memory = vec![1_u8; len + ALIGN];
    let padding = memory.as_ptr().addr().wrapping_neg() % ALIGN;
    let blocks = &mut memory[padding..][..len];

    let read = loop {
        match direct.read_at(blocks, offset - skipped as u64) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            read => break read?,
        }
    };
    buf.copy_from_slice(blocks[..read].get(wanted).ok_or(io::ErrorKind::UnexpectedEof)?);
    Ok(())
}
