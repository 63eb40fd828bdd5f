//! Notices batches that remove entries in a way that suggests a mistake of the caller (W19). It refuses nothing.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use super::Inner;
use crate::{Batch, Entry, EntryId, read};

/// A suspicious batch.
#[derive(Clone, Copy, Debug)]
pub(super) enum Replacement {
    /// This entry replaces other data of the same index and term.
    Entry(EntryId),
    /// The mark of this entry is installed, although the log continues from it up to `last`.
    Mark { id: EntryId, last: u64 },
}

/// Which warnings an open log has given.
#[derive(Debug, Default)]
pub(super) struct Warnings {
    of_entry: AtomicBool,
    of_mark: AtomicBool,
}

impl Warnings {
    /// Compares a batch that removes entries with the log. The caller holds the writer's lock.
    #[cold]
    pub(super) fn examine(&self, log: &Inner, batch: &Batch<'_>) -> Option<Replacement> {
        let last = log.state.read().index.last();
        if let Some(mark) = &batch.install {
            let is_continued = mark.index < last && holds(log, mark.id());
            return is_continued.then_some(Replacement::Mark { id: mark.id(), last });
        }
        if self.of_entry.load(Ordering::Relaxed) {
            return None;
        }

        let overwriting = batch.entries.iter().take_while(|entry| entry.index <= last);
        for entry in overwriting.filter(|entry| holds(log, entry.id())) {
            if !is_stored(log, entry)? {
                return Some(Replacement::Entry(entry.id()));
            }
        }
        None
    }

    #[cold]
    pub(super) fn warn_once(&self, dir: &Path, replacement: Replacement) {
        let dir = dir.display();
        match replacement {
            Replacement::Entry(id) if !self.of_entry.swap(true, Ordering::Relaxed) => log::warn!(
                "entry {} of the log in {dir} has replaced other data of the same term {}, and has removed any later \
                 entries. Continue at last_index() + 1, under one lock for all threads that append. To replace \
                 entries on purpose, call Wal::truncate first",
                id.index,
                id.term
            ),
            Replacement::Mark { id, last } if !self.of_mark.swap(true, Ordering::Relaxed) => {
                log::warn!(
                    "Batch::install at {id} has removed the later entries up to {last} from the log in {dir}, although \
                     they continued that snapshot. Install only a leader's snapshot, and only once. Record your own \
                     with Batch::compact"
                );
            }
            _ => {}
        }
    }
}

fn holds(log: &Inner, id: EntryId) -> bool {
    log.state.read().term(id.index).is_ok_and(|term| term == id.term)
}

/// Whether the log has exactly this entry; `None` if the read fails.
fn is_stored(log: &Inner, entry: &Entry) -> Option<bool> {
    let may_map = false; // a map would answer an unreadable block with `SIGBUS`
    let stored = read::entry(entry.index, log.finder(may_map)).ok()?;
    Some(stored == *entry)
}
