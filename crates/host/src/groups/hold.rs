//! The hold mark, which keeps a member stopped for a rescue, also across restarts (H18, H19).
//!
//! The mark is a field appended to the metadata of the member's log. So any number of marks share one sync, and the
//! boot that rescues or releases a member drops the mark in the same batch.
//!
//! A held member starts only on the order of a rescue, and no invitation replaces it. Until all groups with cold copies
//! are rescued, the children of splits are marked as copies too.

use oarlock_grouplog::{GroupLog, GroupStore};
use oarlock_host_core::messages::{Condition, Stage};
use oarlock_raftnode::bootstrap::Metadata;
use oarlock_raftnode::storage::{LogBatch, LogError, LogStore};
use prost::Message;

use super::table::{Groups, State};
use crate::record::{RECORD_GROUP, Record};
use crate::{Error, Machines};

#[derive(Message)]
struct Mark {
    /// [`Condition::Held`] or [`Condition::Copied`].
    #[prost(enumeration = "Condition", optional, tag = "100")]
    condition: Option<i32>,
}

pub(super) fn mark_of(store: &GroupStore) -> Result<Option<Condition>, LogError> {
    let mark = Mark::decode(store.state()?.metadata).unwrap_or_default();
    Ok(mark.condition.map(|_| mark.condition()))
}

/// Writes the mark, which is durable after the next sync. An uninitialised log is not marked.
pub(super) fn mark(store: &mut GroupStore, condition: Condition) -> Result<(), LogError> {
    let metadata = store.state()?.metadata;
    if metadata.is_empty() {
        return Ok(());
    }

    let mark = Mark { condition: Some(condition.into()) };
    let metadata = Some([&metadata[..], &mark.encode_to_vec()].concat().into());
    store.append(&LogBatch { metadata, ..LogBatch::default() })
}

/// Marks all members as copies, and then gives the directory a new id. Does nothing if this `restore` has already
/// begun.
pub(crate) fn adopt_copy(log: &GroupLog, record: &Record, restore: &str) -> Result<(), Error> {
    if record.has_begun(restore) {
        return Ok(());
    }

    let groups = log.groups();
    record.set_marks(groups.len() > 1)?; // the record is a group too
    for &group in groups.iter().filter(|group| **group != RECORD_GROUP) {
        mark(&mut log.open_group(group)?, Condition::Copied)?;
    }
    log.sync()?;
    record.begin_restore(restore)
}

fn is_held<R>(state: &State<R>) -> bool {
    matches!(state, State::Down(error) if matches!(**error, Error::Held { .. }))
}

impl<M: Machines> Groups<M> {
    /// Refuses to start a member that is held. While copies are being rescued, a child that has never run is marked as
    /// held first. Otherwise it could form a majority with empty members on other hosts, although a newer copy of the
    /// child exists.
    pub(super) fn refuse_held(&self, store: &mut GroupStore) -> Result<(), Error> {
        if mark_of(store)?.is_none() {
            let state = store.state()?;
            let is_new_child = state.snapshot.is_some()
                && Metadata::decode(state.metadata).is_ok_and(|metadata| metadata.incarnation == 1);
            if !is_new_child || self.engine.guard.record.stage() != Stage::Rescuing {
                return Ok(());
            }
            mark(store, Condition::Copied)?;
            store.sync()?;
        }
        Err(Error::Held { group: store.group() })
    }

    /// Clears the record's `has_marks` flag once no member is held and no restore is in progress, so that earlier
    /// releases can open the directory again.
    pub(super) fn forget_marks(&self) -> Result<(), Error> {
        let record = &self.engine.guard.record;
        if !record.has_marks() || record.stage() != Stage::Complete {
            return Ok(());
        }

        let has_marks = self.table.read().values().any(|entry| is_held(&entry.state));
        self.check_running()?; // a host that stops has an empty table
        record.set_marks(has_marks)
    }

    pub(super) fn is_held(&self, group: u64) -> bool {
        matches!(self.node(group), Err(Error::Down { source, .. }) if matches!(*source, Error::Held { .. }))
    }
}
