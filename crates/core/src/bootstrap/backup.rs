//! Bootstraps a cluster whose state machines start from a backup or a local state. The log has no bootstrap entries,
//! because a member that lost its snapshot would replay them and start empty.

use std::collections::BTreeMap;
use std::hash::Hasher;
use std::io::{self, BufWriter, Write};

use oarlock_logstore::{LogBatch, LogStore, SnapshotError, SnapshotMark, SnapshotStore};
use oarlock_membership::Cluster;
use oarlock_wire::levels::{self, LevelUpgrades};
use oarlock_wire::{SnapshotHead, Window};
use raft::eraftpb::{ConfState, HardState};
use sha2::{Digest, Sha256};
use twox_hash::XxHash3_64;

use super::start::{check_founders, check_self, expect_empty, first_metadata, fresh, write};
use super::{BootError, BootState, Recovered};
use crate::log_view::{ConfChangeIndex, LoggedIds};
use crate::watched::ViewWriter;
use crate::{SnapshotView, log};

const LOG_TARGET: &str = "oarlock_raftnode::bootstrap::backup";

/// The index of the initial snapshot. It is a constant, so a repeated call replaces the snapshot that an interrupted
/// call has left.
const INDEX: u64 = 1;
const TERM: u64 = 1;

/// Bootstraps a cluster whose state machines begin with a given content instead of empty, for example that of a backup.
///
/// Each founder calls this once, by itself, with the same list of members and the same content. After that, and after a
/// crash, it [restarts](super::Boot::Restart) like any other member. The content's hash is part of the cluster's id,
/// which `Recovered::cluster` has: founders with different contents refuse each other, and so do members of the cluster
/// from which the backup was taken. No member counts as removed, and no proposal as applied. Members that join later
/// get the content by a snapshot.
///
/// Two clusters from the same backup and list have the same id. Their history ids keep them apart, once each has had a
/// leader.
///
/// `content` is written out twice, and has to give the same bytes each time, on every founder. It has to be of the
/// state machine's level in `cluster` ([`Cluster::bootstrapped_at`]; level 0 if that is not called). So pass the stored
/// bytes, as a `Vec<u8>` or a `BackupFile`. The view of a state machine that has loaded them may differ from founder to
/// founder, for example by the order of a hash map. To check the bytes first, let a spare state machine
/// [restore](crate::StateMachine::restore) them.
///
/// # Errors
/// [`BootError`]. After a crash or a failed write the log has no owner ([`is_initialised`](super::is_initialised)), or
/// is complete. If it has none, call this again: there may be a snapshot already, beside which
/// [`Boot::New`](super::Boot::New) and [`Boot::Join`](super::Boot::Join) are refused ([`BootError::Unfinished`]).
///
/// ```
/// # use oarlock_raftnode::{membership::Cluster, storage::{MemSnapshots, MemStore}};
/// use oarlock_raftnode::bootstrap::{Boot, boot, bootstrap_from_backup, is_initialised};
/// # let (mut log, snapshots) = (MemStore::new(), MemSnapshots::new());
/// # let mut content = b"what the backup holds".to_vec();
/// let founders = Cluster::from_initial("restored 1", &[("a", ["http://127.0.0.1:2380"])])?;
/// let id = founders.member_by_name("a").expect("listed").id;
/// let recovered = if is_initialised(&log)? {
///     boot(&mut log, &snapshots, &Boot::Restart)?
/// } else {
///     bootstrap_from_backup(&mut log, &snapshots, id, &founders, &mut content)?
/// };
/// assert_ne!(recovered.cluster.id(), founders.id());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn bootstrap_from_backup(
    store: &mut dyn LogStore,
    snapshots: &dyn SnapshotStore,
    id: u64,
    cluster: &Cluster,
    content: &mut dyn SnapshotView,
) -> Result<Recovered, BootError> {
    bootstrap_as_admitted(store, snapshots, id, cluster, content, None, TERM)
}

/// As [`bootstrap_from_backup`], for a founder whose `Admission` has written `content` out before,
/// and has planned the cluster with the id `admitted`. Its first election follows `first_term`, which may differ
/// between founders.
///
/// # Errors
/// As for [`bootstrap_from_backup`].
pub fn bootstrap_as_admitted(
    store: &mut dyn LogStore,
    snapshots: &dyn SnapshotStore,
    id: u64,
    cluster: &Cluster,
    content: &mut dyn SnapshotView,
    admitted: Option<u64>,
    first_term: u64,
) -> Result<Recovered, BootError> {
    expect_empty(&store.state()?)?;
    check_founders(id, cluster)?;
    let (cluster, fingerprint) = cluster_of_backup(cluster, content)?;
    if admitted.is_some_and(|admitted| admitted != cluster.id()) {
        return Err(BootError::BackupChanges); // the id covers the content (M3)
    }

    let write_content = |head: &SnapshotHead, to: &mut dyn Write| {
        head.write_to(to).map_err(not_written)?;
        let mut again = XxHash3_64::new();
        let hashed = Hashed { to, update: |bytes: &[u8]| again.write(bytes) };
        ViewWriter::new(hashed).write_view(content).map_err(not_written)?;
        if again.finish() == fingerprint { Ok(()) } else { Err(BootError::BackupChanges) }
    };
    let recovered =
        bootstrap_at_snapshot(store, snapshots, id, cluster, first_term, write_content)?;

    log::info!(
        target: LOG_TARGET,
        "member {id:x} bootstrapped cluster {:x} of {} from a backup of {} bytes",
        recovered.cluster.id(),
        recovered.cluster.members().len(),
        recovered.snapshot_len
    );
    Ok(recovered)
}

/// Returns the cluster that `founders` restore from a backup, and a fingerprint of the backup's content. The cluster
/// has no history id yet, and generates its own.
///
/// The fingerprint only has to notice content that changes between two writes, so a fast hash will do. A CRC will not:
/// all contents that end with their own CRC have the same one.
pub fn cluster_of_backup(
    founders: &Cluster,
    content: &mut dyn SnapshotView,
) -> Result<(Cluster, u64), BootError> {
    let mut hash = Sha256::new();
    let mut fingerprint = XxHash3_64::new();
    let update = |bytes: &[u8]| {
        hash.update(bytes);
        fingerprint.write(bytes);
    };
    let hashed = Hashed { to: io::sink(), update };
    let mut writer = ViewWriter::new(hashed);
    writer.write_view(content).map_err(BootError::Backup)?;
    if !writer.is_used() {
        return Err(BootError::EmptyBackup);
    }

    let hash: [u8; 32] = hash.finalize().into();
    Ok((founders.clone().bootstrapped_with(&hash).with_history(None), fingerprint.finish()))
}

/// Bootstraps a cluster from a state that each founder has already, such as a part of another cluster's state at one
/// entry.
///
/// Unlike with [`bootstrap_from_backup`], `cluster` may have learners, its id stays, and the states are not compared:
/// give different states different ids. Without `content`, the state machine
/// [keeps its own data](crate::StateMachine::keeps_own_data), and has made it durable with the applied index 1.
///
/// A [history](Cluster::history) with the index 1 is kept too. Without one, the first leader generates it.
///
/// # Errors
/// As for [`bootstrap_from_backup`].
pub fn bootstrap_from_state(
    store: &mut dyn LogStore,
    snapshots: &dyn SnapshotStore,
    id: u64,
    cluster: &Cluster,
    content: Option<&mut dyn SnapshotView>,
) -> Result<Recovered, BootError> {
    expect_empty(&store.state()?)?;
    check_self(id, cluster)?;

    let is_bare = content.is_none();
    let library = cluster.levels().library;
    let lacks_bare_heads = is_bare && library < levels::BARE_HEADS;
    if library > levels::LIBRARY || lacks_bare_heads {
        return Err(BootError::Founders(
            "their library level does not fit this version or this state",
        ));
    }

    let history =
        cluster.history().filter(|history| history.index == INDEX && library >= levels::HISTORY);
    let cluster = cluster.clone().with_history(history);
    let mut recovered = bootstrap_at_snapshot(store, snapshots, id, cluster, TERM, |head, to| {
        let written = match content {
            Some(view) => head.write_to(to).and_then(|()| ViewWriter::new(to).write_view(view)),
            None => head.write_bare(to),
        };
        written.map_err(not_written)
    })?;
    recovered.state.is_bare = is_bare;
    Ok(recovered)
}

fn not_written(source: io::Error) -> BootError {
    SnapshotError::io("write", source).into()
}

/// Makes the snapshot durable, unless `write_file` fails, and then the log that begins with it.
fn bootstrap_at_snapshot(
    store: &mut dyn LogStore,
    snapshots: &dyn SnapshotStore,
    id: u64,
    cluster: Cluster,
    first_term: u64,
    write_file: impl FnOnce(&SnapshotHead, &mut dyn Write) -> Result<(), BootError>,
) -> Result<Recovered, BootError> {
    let voters = cluster.voters().map(|member| member.id).collect();
    let learners = cluster.learners().map(|member| member.id).collect();
    let conf_state = ConfState { voters, learners, ..ConfState::default() };
    let mark = SnapshotMark { index: INDEX, term: TERM, conf_state };
    let head = SnapshotHead::new(mark.clone(), cluster.clone(), Window::new(), BTreeMap::new());

    let mut sink = snapshots.create(head.id())?;
    let mut buffered = BufWriter::with_capacity(1 << 16, &mut sink);
    write_file(&head, &mut buffered)?;
    buffered.flush().map_err(not_written)?;
    drop(buffered);
    let snapshot_len = sink.commit()?;

    // The file is durable under its name, so the log may name it (O5).
    let metadata = first_metadata(id, &cluster);
    let hard_state =
        HardState { term: first_term.max(TERM), commit: INDEX, ..HardState::default() };
    let batch = LogBatch {
        metadata: Some(metadata.encode()),
        install: Some(mark.clone()),
        hard_state: Some(hard_state.clone()),
        ..LogBatch::default()
    };
    write(id, store, &batch)?;

    let mut ids = LoggedIds::default();
    ids.install(Some(&head));
    Ok(Recovered::new(BootState {
        ids,
        level_upgrades: LevelUpgrades::after(cluster.levels()),
        changes: ConfChangeIndex::none_through(INDEX),
        kept_max_learners: head.max_learners(),
        committed_cluster: cluster.clone(),
        cluster,
        snapshot: Some(mark),
        head: Some(head),
        snapshot_len,
        hard_state,
        first_index: INDEX + 1,
        last_index: INDEX,
        marked_index: INDEX,
        ..fresh(metadata)
    }))
}

/// A writer that calls `update` with the bytes that pass through it.
struct Hashed<W, F> {
    to: W,
    update: F,
}

impl<W: Write, F: FnMut(&[u8])> Write for Hashed<W, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.to.write(bytes)?;
        (self.update)(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}
