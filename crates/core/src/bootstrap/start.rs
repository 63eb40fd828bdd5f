//! Bootstraps a cluster, joins one, and restarts a member.

use std::collections::BTreeMap;

use oarlock_logstore::{LogBatch, LogState, LogStore, SnapshotMark, SnapshotStore, convert};
use oarlock_membership::{ChangeRequest, Cluster, Configuration, DEFAULT_MAX_LEARNERS, Levels};
use oarlock_wire::levels::{self, LevelUpgrades};
use oarlock_wire::{LogSummary, Payload, SnapshotHead, Window, is_command};
use raft::eraftpb::{Entry, EntryType, HardState};

use super::checks::{Boundaries, FoundSnapshot, check_log, find_snapshot, newest_stored};
use super::metadata::{
    max_learners, rescue_proof, restoring, secret_digest, verdict, with_max_learners,
    with_secret_digest,
};
use super::{BootError, BootState, Metadata, Recovered};
use crate::log;
use crate::log_view::{ConfChangeIndex, LoggedIds};
use crate::util::failpoint::fail_point;
use crate::util::ids::random_id;

const LOG_TARGET: &str = "oarlock_raftnode::bootstrap::start";

/// Bootstraps a cluster as etcd's raft does in `StartNode`: conf changes 1 to n of term 1 add the founders, and count
/// as committed. The configuration at index 0 is empty, so a member that joins later replays the same entries, and
/// never considers itself the only voter. If the cluster starts at a level above 0, the next entry says so (L6).
pub(super) fn bootstrap(
    store: &mut dyn LogStore,
    snapshots: &dyn SnapshotStore,
    id: u64,
    cluster: &Cluster,
) -> Result<Recovered, BootError> {
    expect_unused(store, snapshots)?;
    check_founders(id, cluster)?;

    let levels = cluster.levels();
    let metadata = first_metadata(id, cluster);
    let mut entries: Vec<_> =
        cluster.bootstrap_entries().iter().map(convert::planned_entry).collect();
    let members = entries.len() as u64;
    debug_assert!(entries.iter().all(|entry| entry.get_entry_type() == EntryType::EntryConfChange));
    if levels != Levels::ZERO {
        let data = Payload::Levels(levels).encode();
        entries.push(convert::entry(members + 1, 1, EntryType::EntryNormal, data));
    }

    let last_index = entries.len() as u64;
    let hard_state = HardState { term: 1, commit: last_index, ..HardState::default() };
    let batch = LogBatch {
        metadata: Some(metadata.encode()),
        entries: &entries,
        hard_state: Some(hard_state.clone()),
        ..LogBatch::default()
    };
    write(id, store, &batch)?;
    log::info!(target: LOG_TARGET, "bootstrapped the {members}-member cluster {:x}", cluster.id());

    let mut state = BootState { hard_state, last_index, ..fresh(metadata) };
    state.changes.append(&entries);
    state.level_upgrades.append(&entries);
    Ok(Recovered::new(state))
}

/// Joins a cluster. Only metadata is written; everything else comes from the leader.
pub(super) fn join(
    store: &mut dyn LogStore,
    snapshots: &dyn SnapshotStore,
    id: u64,
    cluster: &Cluster,
) -> Result<Recovered, BootError> {
    expect_unused(store, snapshots)?;
    if cluster.is_removed(id) {
        return Err(BootError::Removed { id });
    }
    if cluster.directory_id(id).is_some() {
        return Err(BootError::AlreadyStarted { id });
    }
    check_self(id, cluster)?;

    let metadata = first_metadata(id, cluster);
    // The default limit is not stored: the caller may have built the member list itself, and may set the limit after
    // the boot.
    let kept_max_learners = Some(cluster.max_learners()).filter(|max| *max != DEFAULT_MAX_LEARNERS);
    let record = with_max_learners(&metadata.encode(), kept_max_learners);
    let record = with_secret_digest(&record, cluster.secret_digest());
    write(id, store, &LogBatch { metadata: Some(record), ..LogBatch::default() })?;
    log::info!(target: LOG_TARGET, "member {id:x} joins cluster {:x}", cluster.id());

    let mut state = fresh(metadata);
    state.ids.joined_digest = cluster.secret_digest().map(Box::new);
    let joined_levels = cluster.levels();
    let cluster = Cluster::new(cluster.id()).with_max_learners(cluster.max_learners());
    Ok(Recovered::new(BootState { cluster, joined_levels, kept_max_learners, ..state }))
}

/// Continues from the log, in a new incarnation.
pub(super) fn restart(
    store: &mut dyn LogStore,
    snapshots: &dyn SnapshotStore,
) -> Result<Recovered, BootError> {
    let state = store.state()?;
    let mut metadata = read_metadata(&state)?;
    if let Some(verdict) = verdict(&state.metadata) {
        return Err(BootError::DirectoryVerdict { id: metadata.id, verdict }); // a verdict outlasts a restart (M19)
    }

    let mut recovered = recover(store, snapshots, &state, &metadata, &mut drop)?;
    // A rescue brings a removed survivor back with entries after the snapshot.
    let rescued_since = metadata.rescue_epoch > recovered.cluster.epoch();
    // A member that a joint change removes still votes in the joint configuration, and leaving that configuration may
    // need its vote.
    let needed = recovered.snapshot.as_ref().is_some_and(|mark| {
        let conf = &mark.conf_state;
        conf.get_voters().contains(&metadata.id)
            || conf.get_voters_outgoing().contains(&metadata.id)
    });
    if recovered.cluster.is_removed(metadata.id) && !rescued_since && !needed {
        return Err(BootError::Removed { id: metadata.id });
    }

    metadata.incarnation += 1;
    recovered.state.incarnation = metadata.incarnation;
    // The sync also makes durable what was only in the page cache, before raft-rs relies on it (O20).
    let record = metadata.encode_over(&state.metadata);
    write(metadata.id, store, &LogBatch { metadata: Some(record), ..LogBatch::default() })?;

    log::info!(
        target: LOG_TARGET,
        "member {:x} of cluster {:x} restarted from its log (start {}, term {}, commit index {}, last index {})",
        recovered.id,
        recovered.cluster.id(),
        recovered.incarnation,
        recovered.hard_state.term,
        recovered.hard_state.commit,
        recovered.last_index
    );
    Ok(recovered)
}

/// Makes the checks of a restart, also for a member that was removed, and writes nothing.
pub fn inspect(
    store: &dyn LogStore,
    snapshots: &dyn SnapshotStore,
) -> Result<Recovered, BootError> {
    let state = store.state()?;
    recover(store, snapshots, &state, &read_metadata(&state)?, &mut drop)
}

/// Checks the log and its snapshot, and returns their contents, with the incarnation that wrote them. Calls `on_entry`
/// with every entry after the snapshot.
pub(super) fn recover(
    store: &dyn LogStore,
    snapshots: &dyn SnapshotStore,
    state: &LogState,
    metadata: &Metadata,
    on_entry: &mut dyn FnMut(Entry),
) -> Result<Recovered, BootError> {
    let reader = store.reader();
    let found = find_snapshot(reader.as_ref(), snapshots, state)?;
    if let Some(FoundSnapshot { head, .. }) = &found
        && head.cluster.id() != metadata.cluster_id
        && head.cluster.epoch() >= metadata.rescue_epoch
    {
        return Err(BootError::ForeignSnapshot {
            log: metadata.cluster_id,
            snapshot: head.cluster.id(),
        });
    }

    let is_bare = found.as_ref().is_some_and(|found| !found.has_content);
    let (head, snapshot_len) = found.map_or((None, 0), |found| (Some(found.head), found.len));
    let mark = head.as_ref().map(|head| head.mark.clone());
    let bounds = Boundaries::of(state, mark.as_ref())?;

    let mut level_upgrades =
        LevelUpgrades::after(head.as_ref().map_or(Levels::ZERO, |head| head.cluster.levels()));
    let mut ids = LoggedIds::default();
    ids.install(head.as_ref());
    ids.joined_digest = secret_digest(&state.metadata).map(Box::new);
    let mut summary = head.as_ref().and_then(SnapshotHead::summary).cloned().unwrap_or_default();
    let mut previous_term = mark.as_ref().map_or(0, |mark| mark.term);
    let mut library_entries = Vec::new();
    let changes = check_log(reader.as_ref(), &bounds, &mut |entry| {
        if entry.index <= state.hard_state.commit && !is_command(&entry) {
            // A copy, because the data may share its buffer with many commands.
            let data = convert::to_raft(entry.data.to_vec().into());
            library_entries.push(Entry { data, ..entry.clone() });
        }
        summary.extend(previous_term, std::slice::from_ref(&entry));
        previous_term = entry.term;
        ids.append(std::slice::from_ref(&entry));
        level_upgrades.append(std::slice::from_ref(&entry));
        on_entry(entry);
    })?;

    let mut hard_state = state.hard_state.clone();
    // Everything in a snapshot is committed, but the commit index may lag: it is not synced by itself.
    hard_state.commit = hard_state.commit.max(bounds.snapshot.index);

    let mut cluster = head
        .as_ref()
        .map_or_else(|| Cluster::new(metadata.cluster_id), |head| head.cluster.clone());
    // A snapshot from before a rescue still has the old cluster id.
    cluster.set_id(metadata.cluster_id);

    // Earlier releases let the owner raise the limit above the snapshot's, so only a limit in the metadata is binding.
    let in_head = head.as_ref().and_then(SnapshotHead::max_learners);
    let kept_max_learners =
        max_learners(&state.metadata).map(|kept| kept.max(in_head.unwrap_or(0)));
    let limit = kept_max_learners.or(in_head).unwrap_or(DEFAULT_MAX_LEARNERS);
    let cluster = cluster.with_max_learners(limit);

    Ok(Recovered::new(BootState {
        committed_cluster: cluster_after(cluster.clone(), mark.as_ref(), library_entries),
        cluster,
        kept_max_learners,
        snapshot: mark,
        snapshot_len,
        hard_state,
        first_index: state.first_index,
        last_index: state.last_index,
        directory_ids: head.as_ref().map_or_else(BTreeMap::new, |head| head.directory_ids.clone()),
        window: head.as_ref().map_or_else(Window::new, |head| head.window.clone()),
        head,
        changes,
        level_upgrades,
        ids,
        summary,
        is_bare,
        marked_index: state.snapshot.as_ref().map_or(0, |mark| mark.index),
        rescue_proof: rescue_proof(&state.metadata),
        restoring: restoring(&state.metadata),
        ..fresh(metadata.clone())
    }))
}

/// Applies `entries` to the `cluster` of the snapshot at `mark`. Like the apply loop, it skips the refused ones.
fn cluster_after(
    mut cluster: Cluster,
    mark: Option<&SnapshotMark>,
    entries: Vec<Entry>,
) -> Cluster {
    let conf = mark.map(|mark| convert::conf_state_to_record(&mark.conf_state)).unwrap_or_default();
    let Ok(mut configuration) = Configuration::from_conf_state(&conf) else { return cluster };
    for entry in entries {
        if let Ok(Some(request)) = ChangeRequest::read(&convert::entry_view(&entry)) {
            configuration =
                cluster.apply_request(&configuration, &request).unwrap_or(configuration);
        } else if let Ok(Payload::Attributes { update, .. }) = Payload::from_entry(entry) {
            let _ = update.apply_to(&mut cluster);
        }
    }
    cluster
}

/// Writes everything that a boot has to write, atomically and durably.
pub(super) fn write(
    id: u64,
    store: &mut dyn LogStore,
    batch: &LogBatch<'_>,
) -> Result<(), BootError> {
    fail_point!("bootBeforeSave", id, Err(injected()));
    store.append(batch)?;
    store.sync()?;
    fail_point!("bootAfterSave", id, Err(injected()));
    Ok(())
}

#[cfg(feature = "failpoints")]
fn injected() -> BootError {
    let source = crate::util::failpoint::injected();
    oarlock_logstore::LogError::Io { op: "write", source }.into()
}

pub(super) fn read_metadata(state: &LogState) -> Result<Metadata, BootError> {
    if !state.metadata.is_empty() {
        return Ok(Metadata::decode(state.metadata.clone())?);
    }
    if state.last_index > 0 || state.snapshot.is_some() {
        return Err(BootError::ForeignLog { last: state.last_index });
    }
    Err(BootError::NotInitialised)
}

pub(super) fn expect_empty(state: &LogState) -> Result<(), BootError> {
    match read_metadata(state) {
        Err(BootError::NotInitialised) => Ok(()),
        Err(error) => Err(error),
        Ok(Metadata { id, cluster_id, .. }) => {
            Err(BootError::AlreadyInitialised { id, cluster_id })
        }
    }
}

/// Refuses a log that is not empty, and the snapshot that an interrupted [bootstrapping from a
/// backup](super::bootstrap_from_backup) has left, even if it is damaged or unreadable (M3).
fn expect_unused(store: &dyn LogStore, snapshots: &dyn SnapshotStore) -> Result<(), BootError> {
    expect_empty(&store.state()?)?;
    newest_stored(snapshots)?.map_or(Ok(()), |left| Err(BootError::Unfinished(left)))
}

pub(super) fn check_founders(id: u64, cluster: &Cluster) -> Result<(), BootError> {
    check_self(id, cluster)?;

    if cluster.learners().next().is_some() {
        return Err(BootError::Founders("a founder does not vote"));
    }
    if !cluster.removed().is_empty() {
        return Err(BootError::Founders("a member was removed already"));
    }

    let levels = cluster.levels();
    let is_written = (1..=levels::LIBRARY).contains(&levels.library);
    if levels != Levels::ZERO && !is_written {
        return Err(BootError::Founders("their library level is not one that this version writes"));
    }
    Ok(())
}

pub(super) fn check_self(id: u64, cluster: &Cluster) -> Result<(), BootError> {
    if id == 0 || cluster.id() == 0 || cluster.members().any(|member| member.id == 0) {
        return Err(BootError::ZeroId);
    }
    if cluster.member(id).is_none() {
        return Err(BootError::NotAMember { id });
    }
    Ok(())
}

pub(super) fn first_metadata(id: u64, cluster: &Cluster) -> Metadata {
    let contacts = cluster.members().cloned().collect();
    Metadata { contacts, ..Metadata::new(id, cluster.id(), random_id()) }
}

/// The state of a log that has only metadata.
pub(super) fn fresh(metadata: Metadata) -> BootState {
    BootState {
        id: metadata.id,
        cluster: Cluster::new(metadata.cluster_id),
        committed_cluster: Cluster::new(metadata.cluster_id),
        contacts: metadata.contacts,
        snapshot: None,
        head: None,
        snapshot_len: 0,
        hard_state: HardState::default(),
        first_index: 1,
        last_index: 0,
        incarnation: metadata.incarnation,
        directory_id: metadata.directory_id,
        directory_ids: BTreeMap::new(),
        window: Window::new(),
        rescue_epoch: metadata.rescue_epoch,
        rescued: None,
        changes: ConfChangeIndex::none_through(0),
        level_upgrades: LevelUpgrades::default(),
        ids: LoggedIds::default(),
        summary: LogSummary::default(),
        nonce: random_id(),
        joined_levels: Levels::ZERO,
        is_bare: false,
        marked_index: 0,
        kept_max_learners: None,
        rescue_proof: None,
        restoring: 0,
        promised: metadata.promised,
    }
}
