//! The members of a stopped member's log, and the voters that a majority has to be found among (M18).

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use oarlock_core::{
    ApplyError, Committed, NodeError, RestoreError, SnapshotView, StartError, StateMachine,
};
use oarlock_logstore::{LogStore, SnapshotId, WalStore, convert};
use oarlock_membership::{ChangeRequest, Cluster, Configuration, Member, UncommittedTail, quorum};
use oarlock_wire::Payload;

use crate::{ReplayError, Replayed, replay};

/// Bytes of the log that are read at a time.
const CHUNK_BYTES: u64 = 4 << 20;

/// The members at one index of the log.
pub(super) struct Members {
    pub(super) cluster: Arc<Cluster>,
    /// The outgoing voters of a joint configuration. One that was removed before the snapshot has no URL.
    pub(super) outgoing: Vec<Member>,
}

impl Members {
    pub(super) fn of(
        log: &WalStore,
        tail: UncommittedTail,
    ) -> Result<(Self, Replayed<NoState>), ReplayError> {
        let replayed = replay(log, &*log.snapshots(), NoState::default(), tail)?;
        let outgoing = outgoing_voters(log, &replayed)?;
        Ok((Self { cluster: Arc::clone(&replayed.cluster), outgoing }, replayed))
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Member> {
        self.cluster.members().chain(&self.outgoing)
    }

    pub(super) fn urls(&self) -> impl Iterator<Item = &String> {
        self.all().flat_map(|member| &member.peer_urls)
    }

    /// Whether the voters that run are a majority, in both halves of a joint configuration.
    pub(super) fn have_joint_majority(&self, runs: impl Fn(&Member) -> bool) -> bool {
        let has_outgoing_majority =
            self.outgoing.is_empty() || quorum::has_majority(&self.outgoing, &runs);
        quorum::has_majority(self.cluster.voters(), &runs) && has_outgoing_majority
    }
}

/// A [`Cluster`] forgets a voter as soon as a joint change removes it, so this follows raft's configuration too.
fn outgoing_voters(
    log: &WalStore,
    replayed: &Replayed<NoState>,
) -> Result<Vec<Member>, ReplayError> {
    let mark = log.state().map_err(StartError::from)?.snapshot;
    let (mut index, conf) = mark
        .map(|mark| (mark.index, convert::conf_state_to_record(&mark.conf_state)))
        .unwrap_or_default();
    let mut configuration = Configuration::from_conf_state(&conf)
        .map_err(|error| NodeError::BadEntry { index, reason: error.to_string() })?;
    let mut cluster = replayed.state.first.clone().unwrap_or_else(|| Cluster::new(0));

    while index < replayed.applied_index {
        let entries = log.reader().entries(index + 1, replayed.applied_index + 1, CHUNK_BYTES);
        // The replay has read these entries, and has skipped the changes that are refused here.
        for entry in entries.map_err(NodeError::Log)? {
            index = entry.index;
            if let Ok(Some(request)) = ChangeRequest::read(&convert::entry_view(&entry)) {
                configuration =
                    cluster.apply_request(&configuration, &request).unwrap_or(configuration);
            } else if let Ok(Payload::Attributes { update, .. }) = Payload::from_entry(entry) {
                let _ = update.apply_to(&mut cluster);
            }
        }
    }

    let outgoing = configuration.voters_outgoing().iter().map(|&id| {
        let known = replayed.state.voters.get(&id).cloned();
        known.unwrap_or_else(|| Member { id, ..Member::default() })
    });
    Ok(outgoing.collect())
}

/// Lets a replay find the members without the application's state.
#[derive(Debug, Default)]
pub struct NoState {
    /// The members before the first entry.
    first: Option<Cluster>,
    /// All members that have been voters since.
    voters: BTreeMap<u64, Member>,
}

impl StateMachine for NoState {
    type Output = ();

    fn apply(&mut self, _: &Committed<'_>) -> Result<(), ApplyError> {
        Ok(())
    }

    fn members_changed(&mut self, cluster: &Cluster) {
        self.first.get_or_insert_with(|| cluster.clone());
        self.voters.extend(cluster.voters().map(|voter| (voter.id, voter.clone())));
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Err("a replay takes no snapshot".into())
    }

    fn restore(&mut self, _: SnapshotId, _: &mut dyn io::Read) -> Result<(), RestoreError> {
        Ok(())
    }

    /// Keeps the replay from opening a snapshot, which has no content if the application keeps its own data.
    fn applied_index(&self) -> u64 {
        u64::MAX
    }

    fn max_level(&self) -> u32 {
        u32::MAX
    }
}
