//! Copies another log store into a new log. The log's last record replaces the metadata that keeps it from opening.
//! Each version's module compiles this file for itself.
#![allow(clippy::duplicate_mod, reason = "the versions have no trait in common")]

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use oarlock_wal::{Batch, ImportPace, SnapshotMark};

use super::each_version::{IndexAfter, LogIdOf, applied, covered};
use super::raft::storage::{RaftLogStorage, RaftStateMachine};
use super::raft::{RaftLogReader, RaftTypeConfig};
use super::{LogStore, Of, read_vote};
use crate::codec::{IMPORTING, Metadata, Types};
use crate::log::{Log, TERM, position};
use crate::owner::{Found, collect_announced};
use crate::{Encoding, Error, Options};

/// What a source says about itself.
#[derive(PartialEq)]
struct Outline<C: RaftTypeConfig> {
    vote: Option<<Of<C> as Types>::Vote>,
    committed: Option<LogIdOf<C>>,
    purged: Option<LogIdOf<C>>,
    last: Option<LogIdOf<C>>,
}

impl<C: RaftTypeConfig> Outline<C> {
    async fn of(source: &mut impl RaftLogStorage<C>) -> Result<Self, Error> {
        let state = source.get_log_state().await.map_err(Error::of_source)?;
        let vote = read_vote(source).await.map_err(Error::of_source)?;
        let committed = source.read_committed().await.map_err(Error::of_source)?;
        Ok(Self { vote, committed, purged: state.last_purged_log_id, last: state.last_log_id })
    }
}

impl<C: RaftTypeConfig> LogStore<C> {
    /// Copies `source`, the log of a stopped member, into `dir`: its vote, its committed and purged log ids, and its
    /// entries, a few at a time. Then start with [`open_existing`](Self::open_existing). The source is only read. An
    /// interrupted import never opens as a log, and can be repeated.
    ///
    /// `machine` is the member's state machine, which keeps the members and the snapshot. If it is wrapped in
    /// [`DiskSnapshots`](super::DiskSnapshots), its state is on disk afterwards, in a directory that the new log owns.
    ///
    /// **Never import as part of an ordinary start.** The source is stale once the member has run on this log. If the
    /// log is lost after that, the member needs a new id.
    ///
    /// # Errors
    /// [`Error::LogExists`] if `dir` has a log that is not empty, such as that of a finished import.
    /// [`Error::SourceBehind`] and [`Error::Compacted`] if the source does not fit `machine`. [`Error::Source`] if it
    /// fails, is empty, has too old a vote, still changes, or has an entry that does not fit the options.
    /// [`Error::SnapshotsOfOtherLog`], [`Error::Snapshot`], [`Error::StateMachine`], [`Error::Wal`].
    pub async fn import<E: Encoding>(
        options: &Options<E>,
        dir: impl Into<PathBuf>,
        source: &mut impl RaftLogStorage<C>,
        machine: &mut impl RaftStateMachine<C>,
    ) -> Result<(), Error> {
        let (applied, Found { snapshots, .. }) = collect_announced(applied(machine)).await;
        let (outline, Found { log: old_owner, .. }) = collect_announced(Outline::of(source)).await;
        let dir = dir.into();
        let applied = applied?;
        let outline = outline?;

        let mut first = outline.purged.index_after();
        let end = outline.last.index_after();
        if outline.vote.is_none() && first.max(end) > 1 {
            return Err(Error::Source(
                "it has a leader's entries, but no vote; check where it reads the vote from. If the vote is lost, \
                 remove the member, and add it under a new id"
                    .into(),
            ));
        }

        // Asking `DiskSnapshots` saves the state, which a refused import must not leave behind. So that comes last.
        let starts_from_snapshot = snapshots.is_none() && applied.index_after() < first.max(1);
        let snapshot = if starts_from_snapshot { covered(machine).await? } else { None };
        let reader = &mut source.get_log_reader().await;
        for id in [&applied, &outline.committed, &snapshot] {
            check_reaches(reader, &outline, id.as_ref()).await?;
        }
        if applied.index_after().max(snapshot.index_after()) < first {
            return Err(Error::Compacted { first });
        }
        if outline.vote.is_none() && first.max(end) == 0 {
            return Err(Error::Source(
                "it has no vote or entry; check its path. Only if this member has never run, call create instead"
                    .into(),
            ));
        }

        if first == 0 && end > 1 && read(reader, 0..1).await?.is_empty() {
            first = 1; // as openraft's suite allows
        }

        let log = options.unused_log::<Of<C>>(dir.clone()).await?;
        let purged = outline.purged.clone();
        log.run(move |log| begin(log, &dir, first, &purged)).await?;
        copy_entries(reader, &log, first..end).await?;
        if Outline::of(source).await? != outline {
            return Err(Error::Source("it has changed meanwhile; stop the member first".into()));
        }

        if let Some(files) = snapshots {
            files.require(applied.index_after());
            log.owner.claim(files, old_owner).await?;
        }
        let saved = covered(machine).await?;
        check_reaches(reader, &outline, saved.as_ref()).await?;

        let metadata = Metadata { vote: outline.vote, committed: outline.committed };
        log.run(move |log| {
            let metadata = (log.codec().encode_metadata)(&metadata)?;
            let _synced_by_close = log.wal.append(&Batch::metadata(metadata))?;
            Ok(log.wal.clone().close()?)
        })
        .await
    }
}

/// Refuses a source whose entries or vote are behind the committed entry `id`.
async fn check_reaches<C: RaftTypeConfig>(
    source: &mut impl RaftLogReader<C>,
    outline: &Outline<C>,
    id: Option<&LogIdOf<C>>,
) -> Result<(), Error> {
    let Some(id) = id else { return Ok(()) };
    let index = id.index;
    let is_reached = match &outline.purged {
        Some(purged) if index <= purged.index => index < purged.index || id == purged,
        _ if index >= outline.last.index_after() => false,
        _ => {
            let entries = read(source, index..index + 1).await?;
            entries.first().is_some_and(|entry| Of::<C>::log_id(entry) == *id)
        }
    };
    if !is_reached {
        return Err(Error::SourceBehind { index });
    }

    if outline.vote.as_ref().is_some_and(|vote| Of::<C>::precedes(vote, id)) {
        return Err(Error::Source(format!(
            "its vote is older than its entry {index}; check where it reads the vote from. If the newer vote is lost, \
             remove the member, and add it under a new id"
        )));
    }
    Ok(())
}

async fn read<C: RaftTypeConfig>(
    source: &mut impl RaftLogReader<C>,
    indexes: Range<u64>,
) -> Result<Vec<C::Entry>, Error> {
    source.try_get_log_entries(indexes).await.map_err(Error::of_source)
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
    let _synced_by_release =
        log.wal.append_replacing(&Batch::metadata(IMPORTING).with_install(mark))?;
    log.wal.release(position(first))?;
    Ok(())
}

async fn copy_entries<C: RaftTypeConfig>(
    source: &mut impl RaftLogReader<C>,
    log: &Arc<Log<Of<C>>>,
    mut left: Range<u64>,
) -> Result<(), Error> {
    let mut pace = ImportPace::default();
    while !left.is_empty() {
        let wanted = left.start..left.start.saturating_add(pace.next_read()).min(left.end);
        let entries = read(source, wanted.clone()).await?;
        let sizes = log.run(move |log| write(log, wanted, entries)).await?;
        left.start += sizes.len() as u64;

        pace.note_copied(sizes);
        if pace.is_sync_due() {
            log.run(|log| Ok(log.wal.sync()?)).await?;
            pace.note_synced();
        }
    }
    Ok(())
}

/// Writes `entries` as far as they have the `wanted` indexes. Returns their sizes in bytes.
fn write<T: Types>(
    log: &Log<T>,
    wanted: Range<u64>,
    entries: Vec<T::Entry>,
) -> Result<Vec<u64>, Error> {
    let first = wanted.start;
    let mut records = Vec::new();
    for (index, entry) in wanted.zip(entries) {
        if T::index(&T::log_id(&entry)) != index {
            break;
        }
        let record = log.record(&entry).and_then(|(record, unchanged)| unchanged.map(|()| record));
        records.push(record.map_err(|error| not_storable(index, &error))?);
    }
    if records.is_empty() {
        return Err(Error::Source(format!("it has a hole at entry {first}; replace this member")));
    }

    let sizes = records.iter().map(|record| record.data.len() as u64).collect();
    let _synced_later = log.write(records)?;
    Ok(sizes)
}

fn not_storable(index: u64, error: &Error) -> Error {
    let remedy =
        if matches!(error, Error::Wal(_)) { "larger segments" } else { "another encoding" };
    Error::Source(format!("purge its entry {index}, or choose {remedy} in the options: {error}"))
}
