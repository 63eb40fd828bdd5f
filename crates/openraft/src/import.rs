//! Copies another log store into a new log. The log's last record replaces the metadata that keeps it from opening.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use oarlock_wal::{Batch, SnapshotMark};

use crate::codec::{IMPORTING, Metadata, Types};
use crate::log::{Log, TERM, position};
use crate::owner::discover;
use crate::snapshots::Files;
use crate::{Encoding, Error, Options};

/// The bytes that one read of the source aims at.
const READ_BYTES: u64 = 4 << 20;
/// The most entries of one read, since a source may return all that it is asked for, however large.
const READ_ENTRIES: u64 = 16;
/// The bytes between two syncs. The log keeps the index of a segment in memory until that is durable.
const SYNC_BYTES: u64 = 32 << 20;

/// What a source says about itself.
#[derive(PartialEq)]
pub(crate) struct Outline<Vote, LogId> {
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogId>,
    pub(crate) purged: Option<LogId>,
    pub(crate) last: Option<LogId>,
}

pub(crate) type OutlineOf<T> = Outline<<T as Types>::Vote, <T as Types>::LogId>;

/// The reading half of `RaftLogStorage`, for either version of openraft.
pub(crate) trait Source<T: Types> {
    fn outline(&mut self) -> impl Future<Output = Result<OutlineOf<T>, Error>> + Send;
    fn read(
        &mut self,
        indexes: Range<u64>,
    ) -> impl Future<Output = Result<Vec<T::Entry>, Error>> + Send;
}

fn next_index<T: Types>(id: Option<&T::LogId>) -> u64 {
    id.map_or(0, |id| position(T::index(id)))
}

/// Imports `source` for a state machine that has the entries up to `applied`, and a snapshot of those up to `covered`.
///
/// Awaiting `covered` makes `DiskSnapshots` save its state in `snapshots`, which a refused import should not leave
/// behind. So that comes last. Only another state machine can have a snapshot beyond `applied`.
pub(crate) async fn import<T: Types, E: Encoding>(
    options: &Options<E>,
    dir: PathBuf,
    mut source: impl Source<T>,
    applied: Option<T::LogId>,
    snapshots: Option<Arc<Files>>,
    covered: impl Future<Output = Result<Option<T::LogId>, Error>>,
) -> Result<(), Error> {
    let (outline, found) = discover(source.outline()).await;
    let outline = outline?;
    let mut first = next_index::<T>(outline.purged.as_ref());
    let end = next_index::<T>(outline.last.as_ref());
    if outline.vote.is_none() && first.max(end) > 1 {
        return Err(Error::Source(
            "it has a leader's entries, but no vote; check where it reads the vote from. If the vote is lost, remove \
             the member, and add it under a new id"
                .into(),
        ));
    }
    check_reaches(&mut source, &outline, applied.as_ref()).await?;
    check_reaches(&mut source, &outline, outline.committed.as_ref()).await?;
    let postponed = if next_index::<T>(applied.as_ref()) < first.max(1) {
        let covered = if snapshots.is_some() { None } else { covered.await? };
        if next_index::<T>(covered.as_ref()) < first {
            return Err(Error::Compacted { first });
        }
        check_reaches(&mut source, &outline, covered.as_ref()).await?;
        None
    } else {
        Some(covered)
    };
    if outline.vote.is_none() && first.max(end) == 0 {
        return Err(Error::Source(
            "it has no vote or entry; check its path. Only if this member has never run, call create instead".into(),
        ));
    }
    if first == 0 && end > 1 && source.read(0..1).await?.is_empty() {
        first = 1; // as openraft's suite allows
    }

    let log = options.unused_log::<T>(dir.clone()).await?;
    let purged = outline.purged.clone();
    log.run(move |log| begin(log, &dir, first, &purged)).await?;
    copy_entries(&mut source, &log, first..end).await?;
    if source.outline().await? != outline {
        return Err(Error::Source("it has changed meanwhile; stop the member first".into()));
    }
    if let Some(files) = snapshots {
        files.require(next_index::<T>(applied.as_ref()));
        let is_new = true;
        log.run(move |log| log.owner.claim(&files, is_new, found.log.as_deref())).await?;
    }
    if let Some(covered) = postponed {
        let covered = covered.await?;
        check_reaches(&mut source, &outline, covered.as_ref()).await?;
    }
    let metadata = Metadata { vote: outline.vote, committed: outline.committed };
    log.run(move |log| {
        let metadata = (log.codec().encode_metadata)(&metadata)?;
        let _synced_by_close = log.wal.append(&Batch::metadata(metadata))?;
        Ok(log.wal.clone().close()?)
    })
    .await
}

/// Refuses a source whose entries or vote are behind the committed entry `id`.
async fn check_reaches<T: Types>(
    source: &mut impl Source<T>,
    outline: &OutlineOf<T>,
    id: Option<&T::LogId>,
) -> Result<(), Error> {
    let Some(id) = id else { return Ok(()) };
    let index = T::index(id);
    if !has_entry(source, outline, id).await? {
        return Err(Error::SourceBehind { index });
    }
    if outline.vote.as_ref().is_some_and(|vote| T::precedes(vote, id)) {
        return Err(Error::Source(format!(
            "its vote is older than its entry {index}; check where it reads the vote from. If the newer vote is lost, \
             remove the member, and add it under a new id"
        )));
    }
    Ok(())
}

/// Whether the source holds the entry `id`, or has purged it.
async fn has_entry<T: Types>(
    source: &mut impl Source<T>,
    outline: &OutlineOf<T>,
    id: &T::LogId,
) -> Result<bool, Error> {
    let index = T::index(id);
    if let Some(purged) = &outline.purged
        && index <= T::index(purged)
    {
        return Ok(index < T::index(purged) || id == purged);
    }
    if index >= next_index::<T>(outline.last.as_ref()) {
        return Ok(false);
    }
    Ok(source.read(index..index + 1).await?.first().is_some_and(|entry| T::log_id(entry) == *id))
}

/// Marks the log as unfinished, drops what an earlier attempt has copied, and lets it begin at the index `first`.
fn begin<T: Types>(
    log: &Log<T>,
    dir: &Path,
    first: u64,
    purged: &Option<T::LogId>,
) -> Result<(), Error> {
    if log.wal.snapshot().is_some_and(|mark| mark.index > first) {
        return Err(Error::Source(format!(
            "it begins before the source of the unfinished import in {}; if it is the right one, delete that import",
            dir.display()
        )));
    }
    let mark = SnapshotMark::new(first, TERM, (log.codec().encode_id)(purged)?);
    let _synced_by_release = log.wal.append(&Batch::metadata(IMPORTING).with_install(mark))?;
    log.wal.release(position(first))?;
    Ok(())
}

async fn copy_entries<T: Types>(
    source: &mut impl Source<T>,
    log: &Arc<Log<T>>,
    mut left: Range<u64>,
) -> Result<(), Error> {
    let (mut count, mut largest, mut unsynced) = (1, 1, 0);
    while !left.is_empty() {
        let wanted = left.start..left.start.saturating_add(count).min(left.end);
        let entries = source.read(wanted.clone()).await?;
        for size in log.run(move |log| write(log, wanted, entries)).await? {
            left.start += 1;
            largest = largest.max(size);
            unsynced += size;
        }
        if unsynced >= SYNC_BYTES {
            log.run(|log| Ok(log.wal.sync()?)).await?;
            unsynced = 0;
        }
        count = (READ_BYTES / largest).clamp(1, READ_ENTRIES.min(count * 2));
    }
    Ok(())
}

/// Writes `entries` as far as they have the `wanted` indexes. Returns their sizes in bytes.
fn write<T: Types>(
    log: &Log<T>,
    wanted: Range<u64>,
    entries: Vec<T::Entry>,
) -> Result<Vec<u64>, Error> {
    let (first, mut records) = (wanted.start, Vec::new());
    for (index, entry) in wanted.zip(entries) {
        if T::index(&T::log_id(&entry)) != index {
            break;
        }
        let record = log.record(&entry).and_then(|(record, unchanged)| unchanged.map(|()| record));
        records.push(record.map_err(|error| {
            let remedy =
                if matches!(error, Error::Wal(_)) { "larger segments" } else { "another encoding" };
            Error::Source(format!(
                "purge its entry {index}, or choose {remedy} in the options: {error}"
            ))
        })?);
    }
    if records.is_empty() {
        return Err(Error::Source(format!("it has a hole at entry {first}; replace this member")));
    }
    let sizes = records.iter().map(|record| record.data.len() as u64).collect();
    let _synced_later = log.write(records)?;
    Ok(sizes)
}
