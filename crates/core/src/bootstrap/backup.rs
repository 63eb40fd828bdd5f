//! Founds a cluster whose state machines begin with the content of a backup. The log has no founding entries: with
//! them, a member that lost its snapshot would replay them and begin empty.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};

use oarlock_logstore::{LogBatch, LogStore, SnapshotError, SnapshotMark, SnapshotStore};
use oarlock_membership::Cluster;
use oarlock_wire::levels::Rises;
use oarlock_wire::{SnapshotHead, Window};
use raft::eraftpb::{ConfState, HardState};
use sha2::{Digest, Sha256};

use super::start::{check_founders, expect_empty, first_metadata, fresh, write};
use super::{BootError, Recovered};
use crate::SnapshotView;
use crate::log_view::ConfChangeIndex;

const LOG_TARGET: &str = "oarlock_raftnode::bootstrap::backup";

/// The last entry that the content stands for. It is the same for every founding, so a repeated call replaces the
/// snapshot that an interrupted one has left.
const INDEX: u64 = 1;
const TERM: u64 = 1;

/// Founds a cluster whose state machines begin with a given content instead of empty, for example that of a backup.
///
/// Each founding member calls this once, by itself, with the same list of members and the same content. After that, and
/// after a crash, it [restarts](super::Boot::Restart) like any other member. The content's hash is part of the
/// cluster's id, which `Recovered::cluster` has: founders with different contents refuse each other, and so do members
/// of the cluster from which the backup was taken. No member counts as removed, and no proposal as applied. Members
/// that join later get the content by a snapshot.
///
/// To found a cluster from the same backup a second time, choose another token. Members of the first one that still run
/// would otherwise be taken for members of the second, and be refused only because their data directories differ.
///
/// `content` is written out twice, and has to give the same bytes each time, on every founder. It has to be of the
/// state machine's level in `cluster` ([`Cluster::founded_at`]; level 0 if that is not called). Let a state machine
/// [restore](crate::StateMachine::restore) the backup and take the view from it. That also proves, before anything is
/// written, that the backup can be restored.
///
/// # Errors
/// [`BootError`]. After a crash or a failed write the log has no owner ([`is_initialised`](super::is_initialised)), or
/// is complete. If it has none, call this again: there may be a snapshot already, beside which
/// [`Boot::New`](super::Boot::New) and [`Boot::Join`](super::Boot::Join) are refused ([`BootError::Unfinished`]).
///
/// ```
/// # use oarlock_raftnode::{MemSnapshots, MemStore, SnapshotView, membership::Cluster};
/// use oarlock_raftnode::bootstrap::{Boot, boot, found_from_backup, is_initialised};
/// # struct Words(&'static str);
/// # impl SnapshotView for Words {
/// #     fn write_to(&mut self, to: &mut dyn std::io::Write) -> std::io::Result<()> { to.write_all(self.0.as_bytes()) }
/// # }
/// # let (mut log, snapshots) = (MemStore::new(), MemSnapshots::new());
/// # let mut content = Words("what the backup holds");
/// let founders = Cluster::from_initial("restored 1", &[("a", ["http://127.0.0.1:2380"])])?;
/// let id = founders.member_by_name("a").expect("listed").id;
/// let recovered = if is_initialised(&log)? {
///     boot(&mut log, &snapshots, &Boot::Restart)?
/// } else {
///     found_from_backup(&mut log, &snapshots, id, &founders, &mut content)?
/// };
/// assert_ne!(recovered.cluster.id(), founders.id());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn found_from_backup(
    store: &mut dyn LogStore,
    snapshots: &dyn SnapshotStore,
    id: u64,
    cluster: &Cluster,
    content: &mut dyn SnapshotView,
) -> Result<Recovered, BootError> {
    expect_empty(&store.state()?)?;
    check_founders(id, cluster)?;
    let mut first = Hashed::new(io::sink());
    content.write_to(&mut first).map_err(BootError::Backup)?;
    let hash = first.finish();

    let cluster = cluster.clone().founded_with(&hash);
    let voters = cluster.members().map(|member| member.id).collect();
    let conf_state = ConfState { voters, ..ConfState::default() };
    let mark = SnapshotMark { index: INDEX, term: TERM, conf_state };
    let (window, births) = (Window::new(), BTreeMap::new());
    let head = SnapshotHead { mark: mark.clone(), cluster: cluster.clone(), window, births };
    let snapshot_len = write_snapshot(snapshots, &head, content, &hash)?;

    // The file is durable under its name, so the log may name it (O5).
    let metadata = first_metadata(id, &cluster);
    let hard_state = HardState { term: TERM, commit: INDEX, ..HardState::default() };
    let batch = LogBatch {
        metadata: Some(metadata.encode()),
        install: Some(mark.clone()),
        hard_state: Some(hard_state.clone()),
        ..LogBatch::default()
    };
    write(id, store, &batch)?;
    log::info!(
        target: LOG_TARGET,
        "member {id:x} founded cluster {:x} of {} from a backup of {snapshot_len} bytes",
        cluster.id(),
        cluster.members().len()
    );
    let recovered = Recovered {
        rises: Rises::after(cluster.levels()),
        changes: ConfChangeIndex::none_through(INDEX),
        kept_max_learners: head.max_learners(),
        cluster,
        snapshot: Some(mark),
        head: Some(head),
        snapshot_len,
        hard_state,
        first_index: INDEX + 1,
        last_index: INDEX,
        ..fresh(metadata)
    };
    Ok(recovered.sealed())
}

/// Writes the snapshot, and makes it durable only if its content has this hash. Returns its length.
fn write_snapshot(
    snapshots: &dyn SnapshotStore,
    head: &SnapshotHead,
    content: &mut dyn SnapshotView,
    hash: &[u8; 32],
) -> Result<u64, BootError> {
    let failed = |source| SnapshotError::io("write", source);
    let mut sink = snapshots.create(head.id())?;
    let mut buffered = BufWriter::with_capacity(1 << 16, &mut sink);
    head.write_to(&mut buffered).map_err(failed)?;
    let mut hashed = Hashed::new(&mut buffered);
    content.write_to(&mut hashed).map_err(failed)?;
    if hashed.finish() != *hash {
        return Err(BootError::BackupChanges);
    }
    buffered.flush().map_err(failed)?;
    drop(buffered);
    Ok(sink.commit()?)
}

/// Passes on what is written, and computes its hash.
struct Hashed<W> {
    to: W,
    hash: Sha256,
}

impl<W: Write> Hashed<W> {
    fn new(to: W) -> Self {
        Self { to, hash: Sha256::new() }
    }

    fn finish(self) -> [u8; 32] {
        self.hash.finalize().into()
    }
}

impl<W: Write> Write for Hashed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.to.write(bytes)?;
        self.hash.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}
