//! The history ids, the data directory ids and the secret in a log, committed or not.

use std::collections::BTreeMap;

use oarlock_membership::History;
use oarlock_wire::{Secret, SnapshotHead, history};
use raft::eraftpb::Entry;

use super::secret::SecretState;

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
    /// The first secret, with the index of its entry, or 0 if a snapshot holds it. Any later one is ignored.
    secret: Option<(u64, Secret)>,
    /// The digest of the secret that the cluster reported when this member joined it.
    pub(crate) joined_digest: Option<Box<[u8; 32]>>,
}

impl LoggedIds {
    /// The data directory ids in the whole log, by member, given those that are `applied`.
    pub(crate) fn directory_ids_after(&self, applied: &BTreeMap<u64, u64>) -> BTreeMap<u64, u64> {
        applied.clone().into_iter().chain(self.directory_ids.iter().copied()).collect()
    }

    /// A snapshot replaces the log. It has this `head`, if that is known yet.
    pub(crate) fn install(&mut self, head: Option<&SnapshotHead>) {
        let history = head.and_then(|head| head.cluster.history());
        self.histories = history.into_iter().collect();
        self.proven = history.map_or(0, |history| history.index);
        self.directory_ids.clear();
        self.secret = head.and_then(SnapshotHead::secret).map(|secret| (0, secret));
    }

    /// Records the history and the secret of a restored snapshot. A driver that announces snapshots in its own format
    /// provides their head only at this point.
    pub(crate) fn restore(&mut self, head: &SnapshotHead) {
        if self.histories.is_empty() {
            self.histories.extend(head.cluster.history());
        }
        self.secret = head.secret().map(|secret| (0, secret)).or(self.secret);
    }

    /// Applies appended entries, which replace all entries from their first index on.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        self.histories.retain(|history| history.index < first.index);
        self.secret.take_if(|(index, _)| *index >= first.index);

        for entry in entries.iter().filter(|entry| !entry.data.is_empty()) {
            // Leaders append only empty entries behind a history id until it is committed.
            self.proven = self.history().map_or(0, |history| history.index);
            self.histories.extend(history::begun_by(entry));
            self.secret = self.secret.or_else(|| Some((entry.index, Secret::in_entry(entry)?)));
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

    /// Whether the log has a secret, committed or not.
    pub(crate) const fn has_secret(&self) -> bool {
        self.secret.is_some()
    }

    /// What is known of the secret, in a log whose known commit index is `commit`. Unlike for the history id, a later
    /// entry proves nothing: leaders append proposals behind a secret that is not committed.
    pub(crate) fn secret(&self, commit: u64) -> SecretState {
        let tentative = match self.secret {
            Some((index, secret)) if index <= commit => return SecretState::Committed(secret),
            logged => logged.map(|(_, secret)| secret),
        };
        match self.joined_digest.as_deref() {
            Some(&digest) => SecretState::Joining { tentative, digest },
            None => SecretState::Open { tentative },
        }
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

#[cfg(test)]
mod tests {
    use oarlock_logstore::convert;
    use oarlock_membership::Levels;
    use raft::eraftpb::EntryType;

    use super::*;

    const SECRET: Secret = Secret::new(1, 2);

    fn entry(index: u64, data: impl Into<bytes::Bytes>) -> Entry {
        convert::entry(index, 2, EntryType::EntryNormal, data.into())
    }

    fn upgrade(index: u64, secret: Secret) -> Entry {
        entry(index, secret.appended_to(&history::entry_data(Levels::new(8, 0), index)))
    }

    #[test]
    fn a_secret_is_demanded_only_from_its_commit_on_and_forgotten_if_it_is_overwritten() {
        let mut ids = LoggedIds::default();
        ids.append(&[upgrade(5, SECRET), entry(6, "a later proposal")]);
        assert!(ids.is_committed(4), "the proposal proves the history id");
        assert_eq!(ids.secret(4), SecretState::Open { tentative: Some(SECRET) }, "M27");
        assert_eq!(ids.secret(5), SecretState::Committed(SECRET));

        ids.append(&[entry(5, "")]);
        assert_eq!(ids.secret(5), SecretState::Open { tentative: None }, "M27: overwritten");
    }

    #[test]
    fn a_log_keeps_its_first_secret() {
        let mut ids = LoggedIds::default();
        ids.append(&[upgrade(5, SECRET), upgrade(6, Secret::new(3, 4))]);
        assert_eq!(ids.secret(6), SecretState::Committed(SECRET), "M27");
    }
}
