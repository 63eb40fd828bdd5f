//! Reads entries: looks them up in the index, and checks their bytes.
//!
//! `Wal` and `ReadOnly` share this code, so it does not know how the index is locked.

use std::ops::{ControlFlow, Range};

use bytes::{Buf, Bytes};

use crate::index::Piece;
use crate::{Entry, EntryRef, Error};

/// How many entries are looked up at a time.
const CHUNK: usize = 256;

/// Looks up entries and fills in their offsets. It is the only step that takes the log's lock. Touching the map or a
/// footer's table may have to wait for the disk, and happens without the lock.
pub(crate) trait Find: FnMut(Range<u64>, &mut [u32]) -> Result<Piece, Error> {}
impl<F: FnMut(Range<u64>, &mut [u32]) -> Result<Piece, Error>> Find for F {}

/// Why a piece of `range` could not be loaded. If its segment was released since, the entries are out of range.
#[cold]
fn explain(error: Error, mut find: impl Find, range: Range<u64>) -> Error {
    find(range, &mut [0; 2]).err().unwrap_or(error)
}

/// Reads one entry.
pub(crate) fn entry(index: u64, mut find: impl Find) -> Result<Entry, Error> {
    let mut entry_offsets = [0; 2];
    let range = index..index.saturating_add(1);
    let mut piece = find(range.clone(), &mut entry_offsets)?;
    piece.load(&mut entry_offsets).map_err(|error| explain(error, find, range))?;

    let (term, kind, payload) = piece.entry(entry_offsets[0], index)?;
    let mut data = piece.bytes;
    data.truncate(payload.end);
    data.advance(payload.start);
    Ok(Entry { index, term, kind, data })
}

/// Reads `range`, up to `max_bytes` of payload, but at least one entry.
pub(crate) fn entries(
    range: Range<u64>,
    max_bytes: u64,
    find: impl Find,
) -> Result<Vec<Entry>, Error> {
    let mut entries = Vec::new();
    let mut bytes = 0_u64;
    let _full = for_each_entry(range, find, |view, head, payload| {
        bytes = bytes.saturating_add(payload.len() as u64);
        if bytes > max_bytes && !entries.is_empty() {
            return ControlFlow::Break(());
        }

        if entries.len() == entries.capacity() {
            entries.reserve(CHUNK.min(head.left));
        }
        let Head { index, term, kind, .. } = head;
        entries.push(Entry { index, term, kind, data: view.slice(payload) });
        ControlFlow::Continue(())
    })?;
    Ok(entries)
}

/// Calls `visit` for the entries of `range`, in order, until it returns `Break`.
pub(crate) fn visit<B>(
    range: Range<u64>,
    find: impl Find,
    mut visit: impl FnMut(EntryRef<'_>) -> ControlFlow<B>,
) -> Result<ControlFlow<B>, Error> {
    for_each_entry(range, find, |view, Head { index, term, kind, .. }, payload| {
        visit(EntryRef { index, term, kind, data: view.get(payload).unwrap_or_default() })
    })
}

/// The header of an entry, and an upper bound for the number of entries after it.
struct Head {
    index: u64,
    term: u64,
    kind: u8,
    left: usize,
}

/// Calls the closure for each entry, with its payload as a range of a view.
fn for_each_entry<B>(
    range: Range<u64>,
    mut find: impl Find,
    mut visit: impl FnMut(&Bytes, Head, Range<usize>) -> ControlFlow<B>,
) -> Result<ControlFlow<B>, Error> {
    let mut entry_offsets = [0; CHUNK + 1];
    let mut lo = range.start;
    while lo < range.end {
        let mut piece = find(lo..range.end, &mut entry_offsets)?;
        piece.load(&mut entry_offsets).map_err(|error| explain(error, &mut find, lo..range.end))?;
        for (index, offset) in (piece.first..=u64::MAX).zip(&entry_offsets[..piece.len]) {
            let (term, kind, payload) = piece.entry(*offset, index)?;
            let left = usize::try_from(range.end - index).unwrap_or(usize::MAX);
            let flow = visit(&piece.bytes, Head { index, term, kind, left }, payload);
            if flow.is_break() {
                return Ok(flow);
            }
        }
        lo += piece.len as u64;
    }
    Ok(ControlFlow::Continue(()))
}
