//! Rebuilds the state of a stopped member from its snapshot and its log, without a node.

use std::sync::Arc;

use oarlock_core::bootstrap::{BootError, Recovered, inspect};
use oarlock_core::driver::apply::{Action, Applier, Machine, Step};
use oarlock_core::driver::handshake::supported_levels;
use oarlock_core::driver::snapshot::open_snapshot;
use oarlock_core::raft::eraftpb::Entry;
use oarlock_core::{Config, Core, NodeError, StartError, StateMachine};
use oarlock_logstore::{LogReader, LogStore, SnapshotStore};
use oarlock_membership::{Cluster, UncommittedTail};
use oarlock_wire::SnapshotHead;

/// Bytes of the log that are read and applied at a time.
const CHUNK_BYTES: u64 = 4 << 20;

/// The state of a stopped member, and where it stands in the log.
#[derive(Debug)]
#[non_exhaustive]
pub struct Replayed<S> {
    /// The state machine, with every command up to `applied_index`.
    pub state: S,
    /// The member that owns the log.
    pub id: u64,
    /// The members and the levels at `applied_index`. A member that was still joining is not among them.
    pub cluster: Arc<Cluster>,
    /// The last entry in the state: `last_index`, or `commit_index` if the tail was discarded.
    pub applied_index: u64,
    /// The term of that entry.
    pub applied_term: u64,
    /// The last entry that is known to be committed. Later ones may be committed, too.
    pub commit_index: u64,
    /// The last entry of the log.
    pub last_index: u64,
    /// The term of that entry. Of a majority of members, the one with the highest term, and then the highest index, has
    /// every committed entry.
    pub last_term: u64,
}

/// Why the state of a stopped member could not be rebuilt. Nothing was written; try another member.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReplayError {
    /// The log fails the checks of a start, or belongs to no member.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// The snapshot cannot be restored.
    #[error(transparent)]
    Start(#[from] StartError),
    /// An entry cannot be read or applied, or is of a level that `state` does not read.
    #[error(transparent)]
    Apply(#[from] NodeError),
}

/// Gives `state` the newest snapshot and the entries after it, as a start would: a command that is twice in the log is
/// applied once, and none that its [`applied_index`](StateMachine::applied_index) covers. It writes nothing, so `store`
/// may be read-only. The log of a state machine that [keeps its own data](StateMachine::keeps_own_data) lacks that
/// data, so an empty `state` cannot replay it.
///
/// The stored commit index may lag, so only [`UncommittedTail::Keep`] includes every acknowledged command of this log.
/// It may also include commands that the cluster never committed. Either way, another member may hold more.
///
/// # Errors
/// [`ReplayError`]. Discard any data that `state` has stored by then: it may hold a part of the snapshot.
pub fn replay<S: StateMachine>(
    store: &dyn LogStore,
    snapshots: &dyn SnapshotStore,
    state: S,
    tail: UncommittedTail,
) -> Result<Replayed<S>, ReplayError> {
    let recovered = inspect(store, snapshots)?;
    replay_recovered(&recovered, &store.reader(), snapshots, state, tail)
        .map(|(replayed, _)| replayed)
}

/// As [`replay`], for a log that has been checked. Also returns the head for a snapshot of the state.
pub(crate) fn replay_recovered<S: StateMachine>(
    recovered: &Recovered,
    reader: &Arc<dyn LogReader>,
    snapshots: &dyn SnapshotStore,
    state: S,
    tail: UncommittedTail,
) -> Result<(Replayed<S>, SnapshotHead), ReplayError> {
    let commit_index = recovered.hard_state.commit;
    let last_index = recovered.last_index;
    let end = if tail == UncommittedTail::Keep { last_index } else { commit_index };

    let reads = supported_levels(state.max_level());
    let needed = recovered.cluster.levels();
    if !reads.covers(needed) {
        return Err(NodeError::Level { index: recovered.applied(), needed, reads }.into());
    }

    // The core decides which changes of the members take effect. It gets no tick and no message.
    let view = recovered.view(Arc::clone(reader), 0).map_err(StartError::Log)?;
    let mut core = Core::new(&Config::new(), recovered, view)?;
    let contained = recovered.trusted_index(state.applied_index())?;
    let mut applier = Applier::new(&core, recovered, contained, reads);
    let mut machine = Machine::new(state, needed.machine);

    if let Some(id) = recovered.snapshot_id().filter(|id| id.index > contained) {
        let (_, content) = open_snapshot(snapshots, id).map_err(StartError::from)?;
        content.restore(&mut machine.state).map_err(StartError::Restore)?;
    }
    machine.state.members_changed(&recovered.cluster);

    while applier.index() < end {
        // `inspect` has seen that no read comes back empty.
        let entries = reader.entries(applier.index() + 1, end + 1, CHUNK_BYTES);
        apply_batch(entries.map_err(NodeError::Log)?, &mut core, &mut applier, &mut machine)?;
    }

    let last_term = if end == last_index {
        applier.term()
    } else {
        reader.term(last_index).map_err(NodeError::Log)?
    };
    let replayed = Replayed {
        state: machine.state,
        id: recovered.id,
        cluster: Arc::clone(&applier.members().cluster),
        applied_index: applier.index(),
        applied_term: applier.term(),
        commit_index,
        last_index,
        last_term,
    };
    Ok((replayed, applier.head()))
}

/// Applies `entries` as one batch of the state machine.
fn apply_batch<S: StateMachine>(
    entries: Vec<Entry>,
    core: &mut Core,
    applier: &mut Applier,
    machine: &mut Machine<S>,
) -> Result<(), NodeError> {
    for entry in entries {
        let index = entry.index;
        let action = applier.take(entry, |change| Ok::<_, NodeError>(change.apply_to(core)))?;
        let cluster = &applier.members().cluster;
        machine.set_level(cluster.levels().machine);

        let step = match action {
            Action::Command(command) => Step::Command(command),
            Action::Members { changed: true } => Step::Members(Arc::clone(cluster)),
            _ => continue,
        };
        machine.step(step, false).map_err(|source| NodeError::Apply { index, source })?;
    }

    let index = applier.index();
    machine.end_batch().map_err(|source| NodeError::Apply { index, source })?;
    Ok(())
}
