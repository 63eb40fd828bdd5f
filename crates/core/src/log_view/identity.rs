//! The history ids and the data directory ids in a log, committed or not.

use std::collections::BTreeMap;

use oarlock_membership::History;
use oarlock_wire::history;
use raft::eraftpb::Entry;

/// The ids that a log holds. They count before their entries are applied, because a member makes handshakes while it
/// replays its log (M1, M11).
#[derive(Clone, Debug, Default)]
pub(crate) struct LoggedIds {
    /// Ascending by index. Only a rescue adds a second one.
    histories: Vec<History>,
    /// The index of the last history that the log itself proves to be committed.
    proven: u64,
    /// The members and their data directory ids in entries that are not applied. An id stays when its entry is
    /// overwritten, since the member has run all the same.
    pub(crate) directory_ids: Vec<(u64, u64)>,
}

impl LoggedIds {
    /// The data directory ids in the whole log, by member, given those that are `applied`.
    pub(crate) fn directory_ids_after(&self, applied: &BTreeMap<u64, u64>) -> BTreeMap<u64, u64> {
        applied.clone().into_iter().chain(self.directory_ids.iter().copied()).collect()
    }

    /// A snapshot with this history replaces the log.
    pub(crate) fn install(&mut self, history: Option<History>) {
        self.histories = history.into_iter().collect();
        self.proven = history.map_or(0, |history| history.index);
        self.directory_ids.clear();
    }

    /// Records the history of a restored snapshot. A driver that announces snapshots in its own format provides their
    /// head only at this point.
    pub(crate) fn restore(&mut self, history: Option<History>) {
        if self.histories.is_empty() {
            self.histories.extend(history);
        }
    }

    /// Applies appended entries, which replace all entries from their first index on.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        self.histories.retain(|history| history.index < first.index);
        for entry in entries.iter().filter(|entry| !entry.data.is_empty()) {
            // Leaders append only empty entries behind a history id until it is committed.
            self.proven = self.history().map_or(0, |history| history.index);
            self.histories.extend(history::begun_by(entry));
            if let Some((member, directory_id)) = history::directory_id_in(entry) {
                self.directory_ids.retain(|(other, _)| *other != member);
                self.directory_ids.push((member, directory_id));
            }
        }
    }

    /// The last history id in the log.
    pub(crate) fn history(&self) -> Option<History> {
        self.histories.last().copied()
    }

    /// The history in force after the entry at `index`.
    pub(crate) fn history_at(&self, index: u64) -> Option<History> {
        self.histories.iter().rfind(|history| history.index <= index).copied()
    }

    /// Whether the last history id is committed, in a log whose known commit index is `commit`.
    pub(crate) fn is_committed(&self, commit: u64) -> bool {
        self.history().is_some_and(|history| history.index <= commit.max(self.proven))
    }
}

/// A member's history id, and whether it is final.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryState {
    /// The last history id in its log.
    pub history: Option<History>,
    /// Whether that id is final: no leader can overwrite it.
    pub is_settled: bool,
    /// Its commit index at the same moment.
    pub commit: u64,
}

impl HistoryState {
    /// The history, if it is final.
    #[must_use]
    pub fn settled(self) -> Option<History> {
        self.history.filter(|_| self.is_settled)
    }

    /// Whether the two logs certainly differ in a committed entry.
    #[must_use]
    pub fn conflicts_with(self, other: Self) -> bool {
        self.history != other.history && (self.excludes(other) || other.excludes(self))
    }

    /// Whether this history is final, and `other` can no longer adopt it.
    fn excludes(self, other: Self) -> bool {
        self.settled().is_some_and(|history| other.is_settled || other.commit >= history.index)
    }
}
