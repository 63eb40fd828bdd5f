//! Forced standalone restart: one member continues alone after the majority was lost for good.
//!
//! This is etcd's `--force-new-cluster`, with the differences documented at [`StandalonePlan`].

use bytes::Bytes;
use oarlock_logstore::{LogBatch, LogState, LogStore, SnapshotMark, SnapshotStore, convert};
use oarlock_membership::{
    LogSpan, Member, PlanError, RescueProof, StandalonePlan, Survivor, UncommittedTail,
};
use oarlock_wire::levels::HISTORY;
use oarlock_wire::{Payload, history};
use raft::eraftpb::{Entry, EntryType};

use super::metadata::has_own_data;
use super::start::{read_metadata, recover, restart, write};
use super::{BootError, Metadata, Recovered};
use crate::log;

const LOG_TARGET: &str = "oarlock_raftnode::bootstrap::standalone";

/// The options of a forced standalone restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standalone {
    /// What to do with entries above the commit index. There is no default: keeping them may commit what clients were
    /// told had failed, and discarding them may lose what they were told had succeeded.
    pub tail: UncommittedTail,
    /// Keep the cluster's id, although former members that come back can then connect to the rescued one.
    pub keep_cluster_id: bool,
    /// Rescue even a log that was rescued before. Without this option, a rescue flag that was left in a unit file has
    /// no effect at the next start.
    pub again: bool,
    /// For a state machine with its own data: what [`StateMachine::applied_index`](crate::StateMachine::applied_index)
    /// returns. The log's commit index is not synced, so after a power cut the state machine may know better what was
    /// committed. Entries up to this index are never discarded. Data that is older than its head is refused before
    /// anything is written.
    pub applied: Option<u64>,
    /// The least term of the rescued member. The lost members may have led in terms that this one has never seen. If
    /// terms serve as fencing tokens, pass the clock's seconds since 1970, as `NodeSetup` does.
    pub lowest_term: u64,
}

impl Standalone {
    /// A rescue that gives the cluster a new id, and does nothing to a log that was rescued before.
    #[must_use]
    pub const fn new(tail: UncommittedTail) -> Self {
        Self { tail, keep_cluster_id: false, again: false, applied: None, lowest_term: 0 }
    }
}

/// Returns the plan of [`Boot::Standalone`](super::Boot::Standalone) without carrying it out. `None` if there would be
/// no rescue, because the log was rescued before.
///
/// # Errors
/// As for [`boot`](super::boot); nothing is written.
pub fn plan_standalone(
    store: &dyn LogStore,
    snapshots: &dyn SnapshotStore,
    rescue: Standalone,
) -> Result<Option<StandalonePlan>, BootError> {
    let state = state_with(store, rescue.applied)?;
    let metadata = read_metadata(&state)?;
    if metadata.rescue_epoch > 0 && !rescue.again {
        return Ok(None);
    }

    let (recovered, entries) = examine(store, snapshots, &state, &metadata)?;
    let plan = plan(&recovered, &entries, rescue)?;
    check_own_data(&plan, &recovered, &state, rescue.applied)?;
    Ok(Some(plan))
}

/// The state of the log, in which everything that the state machine has `applied` counts as committed (O38).
fn state_with(store: &dyn LogStore, applied: Option<u64>) -> Result<LogState, BootError> {
    let mut state = store.state()?;
    state.hard_state.commit = state.hard_state.commit.max(applied.unwrap_or(0));
    Ok(state)
}

/// Refuses data that is too old, and refuses to discard entries without knowing whether the data contains them (O38).
fn check_own_data(
    plan: &StandalonePlan,
    recovered: &Recovered,
    state: &LogState,
    applied: Option<u64>,
) -> Result<(), BootError> {
    if let Some(applied) = applied {
        return recovered.check_applied(applied).map_err(|error| BootError::OwnData(error.into()));
    }
    match plan.discarded {
        Some(LogSpan { first, .. }) if has_own_data(&state.metadata) => {
            Err(BootError::AppliedUnknown { first })
        }
        _ => Ok(()),
    }
}

/// Rescues, or restarts if the log was rescued before.
pub(super) fn rescue(
    store: &mut dyn LogStore,
    snapshots: &dyn SnapshotStore,
    rescue: Standalone,
) -> Result<Recovered, BootError> {
    let state = state_with(store, rescue.applied)?;
    let metadata = read_metadata(&state)?;
    if metadata.rescue_epoch > 0 && !rescue.again {
        log::warn!(
            target: LOG_TARGET,
            "member {:x} was rescued before (rescue {}): it restarts normally, without another rescue",
            metadata.id,
            metadata.rescue_epoch
        );
        return restart(store, snapshots);
    }

    let prepared = PreparedRescue::new(store, snapshots, rescue, false)?;
    prepared.write(store, None)?;
    Ok(prepared.recovered)
}

/// A rescue of which nothing is written yet.
#[derive(Debug)]
pub struct PreparedRescue {
    /// The member as it is after the rescue.
    pub recovered: Recovered,
    /// They replace the entries from their first index on.
    pub entries: Vec<Entry>,
    metadata: Bytes,
}

impl PreparedRescue {
    /// With `needs_entry`, the rescue appends an entry even if the plan has none.
    pub fn new(
        store: &dyn LogStore,
        snapshots: &dyn SnapshotStore,
        rescue: Standalone,
        needs_entry: bool,
    ) -> Result<Self, BootError> {
        let state = state_with(store, rescue.applied)?;
        let metadata = read_metadata(&state)?;
        let (mut recovered, entries) = examine(store, snapshots, &state, &metadata)?;
        let plan = plan(&recovered, &entries, rescue)?;
        check_own_data(&plan, &recovered, &state, rescue.applied)?;

        let mut entries: Vec<Entry> = plan.appended.iter().map(convert::planned_entry).collect();
        let planned = &plan.hard_state;
        let mut hard_state = convert::hard_state(planned.term, planned.vote, planned.commit);

        let kept = plan.discarded.as_ref().map_or(u64::MAX, |span| span.first - 1);
        let levels = recovered.level_upgrades.up_to(kept);
        let continued = recovered.ids.history_at(kept);
        let proof = RescueProof::after(recovered.rescue_proof(), metadata.id, continued);
        recovered.state.rescue_proof = Some(proof).filter(|proof| !proof.continued.is_empty());

        // Another copy of this directory may be rescued too, and would get the same cluster id (M11).
        let new_history =
            (levels.library >= HISTORY).then(|| history::entry_data(levels, recovered.nonce));
        // The end of a log can only be discarded by an entry that replaces it.
        let needs_entry = needs_entry || plan.discarded.is_some();
        let filler = (entries.is_empty() && needs_entry).then(|| Payload::Empty.encode());
        if let Some(data) = new_history.or(filler) {
            hard_state.commit += 1;
            let index = hard_state.commit;
            entries.push(convert::entry(index, hard_state.term, EntryType::EntryNormal, data));
        }

        let metadata = Metadata {
            cluster_id: plan.cluster_id,
            incarnation: metadata.incarnation + 1,
            rescue_epoch: plan.epoch,
            // The rescued member must not connect to the lost ones.
            contacts: vec![own_member(&recovered)],
            ..metadata
        };
        let record = metadata.encode_rescued(&state.metadata, recovered.rescue_proof());

        let rescued = &mut recovered.state;
        rescued.changes.append(&entries);
        rescued.level_upgrades.append(&entries); // keeps the level upgrades in the entries that remain (L7)
        rescued.ids.append(&entries);
        rescued.ids.joined_digest = None; // a log that lacks the secret gets a new one
        rescued.summary.truncate(0); // it may name discarded entries, and no peer shares the earlier terms
        rescued.last_index = hard_state.commit;
        rescued.hard_state = hard_state;
        rescued.cluster.set_id(plan.cluster_id);
        rescued.incarnation = metadata.incarnation;
        rescued.rescue_epoch = metadata.rescue_epoch;
        rescued.contacts = metadata.contacts;
        rescued.committed_cluster = oarlock_membership::Cluster::new(plan.cluster_id);
        rescued.rescued = Some(plan);
        Ok(Self { recovered, entries, metadata: record })
    }

    /// Writes one batch, so that a crash leaves the log either of the old member or of the rescued one. The mark of a
    /// durable `snapshot` at the last entry takes the place of all entries.
    pub fn write(
        &self,
        store: &mut dyn LogStore,
        snapshot: Option<SnapshotMark>,
    ) -> Result<(), BootError> {
        let Self { recovered, entries, metadata } = self;
        let batch = LogBatch {
            metadata: Some(metadata.clone()),
            entries: if snapshot.is_some() { &[] } else { entries },
            install: snapshot,
            hard_state: Some(recovered.hard_state.clone()),
            ..LogBatch::default()
        };
        write(recovered.id, store, &batch)?;

        if let Some(plan) = &recovered.rescued {
            log_rescue(plan, recovered.last_index);
        }
        Ok(())
    }
}

fn log_rescue(plan: &StandalonePlan, commit: u64) {
    if let Some(LogSpan { first, last, conf_changes, .. }) = plan.discarded {
        let count = last - first + 1;
        log::warn!(
            target: LOG_TARGET, member:% = format_args!("{:x}", plan.id), count, first, last, conf_changes;
            "the rescue discards {count} entries, {first} to {last}, that are not known to be committed; \
             {conf_changes} of them change members"
        );
    }
    log::warn!(
        target: LOG_TARGET,
        "member {:x} continues alone as cluster {:x} (rescue {}) from index {}: {} other members are removed",
        plan.id,
        plan.cluster_id,
        plan.epoch,
        commit,
        plan.removed.len()
    );
}

fn plan(
    recovered: &Recovered,
    entries: &[Entry],
    rescue: Standalone,
) -> Result<StandalonePlan, BootError> {
    let conf = recovered.snapshot.as_ref().map(|mark| &mark.conf_state);
    let conf = conf.map(convert::conf_state_to_record).unwrap_or_default();
    let survivor = Survivor {
        member: &own_member(recovered),
        cluster_id: recovered.cluster.id(),
        cluster: Some(&recovered.cluster),
        conf: &conf,
        snapshot_index: recovered.applied(),
        snapshot_term: recovered.snapshot_id().map_or(0, |id| id.term),
        hard_state: oarlock_membership::HardState {
            term: recovered.hard_state.term,
            vote: recovered.hard_state.vote,
            commit: recovered.hard_state.commit,
        },
    };

    let plan_for = |epoch| {
        let views = entries.iter().map(convert::entry_view);
        StandalonePlan::new(&survivor, views, rescue.tail, epoch, |cluster, entry| {
            if let Ok(Payload::Attributes { update, .. }) = Payload::decode_slice(entry.data) {
                // An update that is refused here is refused by the apply loop as well.
                let _ = update.apply_to(cluster);
            }
        })
    };
    let mut plan = match plan_for(recovered.rescue_epoch + 1) {
        // The member joined the cluster after a rescue by another member. The log contains that rescue, but this
        // member's metadata does not.
        Err(PlanError::NotNewer { newest, .. }) => plan_for(newest + 1),
        planned => planned,
    }?;

    let term = plan.hard_state.term.max(rescue.lowest_term);
    plan.hard_state.term = term;
    for entry in &mut plan.appended {
        entry.term = term;
    }
    Ok(if rescue.keep_cluster_id { plan.keep_cluster_id() } else { plan })
}

/// This member, with everything that is known about it.
fn own_member(recovered: &Recovered) -> Member {
    let known = recovered.own_member().cloned();
    known.unwrap_or_else(|| Member { id: recovered.id, ..Member::default() })
}

/// Checks the log, and returns the entries that a plan needs, without application data, which may be large.
fn examine(
    store: &dyn LogStore,
    snapshots: &dyn SnapshotStore,
    state: &LogState,
    metadata: &Metadata,
) -> Result<(Recovered, Vec<Entry>), BootError> {
    let mut entries = Vec::new();
    let recovered = recover(store, snapshots, state, metadata, &mut |entry| {
        entries.push(without_application_data(entry));
    })?;
    Ok((recovered, entries))
}

fn without_application_data(mut entry: Entry) -> Entry {
    let is_normal = entry.get_entry_type() == EntryType::EntryNormal;
    if is_normal && !matches!(Payload::decode_slice(&entry.data), Ok(Payload::Attributes { .. })) {
        entry.data = convert::to_raft(Payload::Empty.encode());
    }
    entry
}
