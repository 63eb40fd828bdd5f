//! Computes raft's configuration from a snapshot and the entries after it, as etcd's `getIDs` does.

use crate::change::{UnreadableChange, raft_change};
use crate::record::ConfState;
use crate::{Configuration, ConfigurationError, EntryView};

/// The configuration after `entries`, starting from `conf`, which is the configuration of the snapshot before them, or
/// an empty one.
///
/// This is etcd's `getIDs` with all of raft's rules: both forms of conf changes, learners, and joint configurations. A
/// change that raft refuses has no effect, as when it was applied. [`Configuration::ids`] returns the ordered set that
/// `getIDs` returns.
///
/// This function cannot know changes that the apply loop refused for other reasons (a removed id, a URL in use). A
/// [`StandalonePlan`](crate::StandalonePlan) takes them into account.
///
/// # Errors
/// [`UnreadableChange`] if an entry cannot be decoded or has numbers that this version does not know. Its index is 0 if
/// `conf` itself is illegal.
///
/// ```
/// use oarlock_membership::record::ConfState;
/// use oarlock_membership::{Change, ChangeEntry, EntryView, Member, ids_from};
///
/// let (kind, data) = ChangeEntry::new(Change::AddLearner(Member { id: 4, ..Member::default() })).encode();
/// let snapshot = ConfState { voters: vec![1, 2], ..ConfState::default() };
/// let after = ids_from(&snapshot, [EntryView { index: 8, term: 2, kind, data: &data }])?;
/// assert_eq!(Vec::from_iter(after.ids()), [1, 2, 4]);
/// assert_eq!(after.to_conf_state().learners, [4]);
/// # Ok::<(), oarlock_membership::UnreadableChange>(())
/// ```
pub fn ids_from<'a>(
    conf: &ConfState,
    entries: impl IntoIterator<Item = EntryView<'a>>,
) -> Result<Configuration, UnreadableChange> {
    let mut configuration = Configuration::from_conf_state(conf)
        .map_err(|error| UnreadableChange { index: 0, fault: error.into() })?;

    for entry in entries {
        let index = entry.index;
        let change =
            raft_change(&entry).map_err(|error| UnreadableChange { index, fault: error.into() })?;
        let Some(change) = change else { continue };

        match configuration.changed(&change) {
            Ok(next) => configuration = next,
            Err(ConfigurationError::Record(error)) => {
                return Err(UnreadableChange { index, fault: error.into() });
            }
            Err(_) => {} // raft refused the change, so it had no effect
        }
    }
    Ok(configuration)
}
