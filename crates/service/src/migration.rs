//! The steps of an upgrade: the check of the log before it (V8, V12), and the migrations after it (V9).
//!
//! A migration is an entry of its own, and not a side effect of the level upgrade. A program that replays the log
//! without that migration then stops with an error, instead of silently building another state.
//!
//! A program has to name the migration that it removes. Nothing in an old state says that a later version had one. To
//! refuse every state that is two versions behind would stop programs that have never had a migration.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;
use std::{io, thread};

use oarlock_raftnode::bootstrap::{ReplayError, Replayed, replay};
use oarlock_raftnode::error::{NodeError, StartError};
use oarlock_raftnode::membership::UncommittedTail;
use oarlock_raftnode::sessions::SessionCommand;
use oarlock_raftnode::storage::{LogStore, SnapshotStore, WalStore};
use oarlock_raftnode::wire::Payload;
use oarlock_raftnode::{ApplyError, Levels};

use crate::codec::Logged;
use crate::machine::{Machine, SessionedMachine, Shared};
use crate::{Handle, Service, codec};

/// The longest pause between two attempts to propose a migration. An event of the node ends it.
const PAUSE: Duration = Duration::from_millis(100);
/// Bytes of the log that are read at a time.
const CHUNK_BYTES: u64 = 4 << 20;
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(1);

/// How far the cluster has come on its way to this program's version. Only the state machine changes it.
pub(crate) struct Versions {
    /// The versions of this program's migrations, ascending.
    migrations: Vec<u32>,
    /// The machine level: the version that all members have.
    level: AtomicU32,
    /// The version of the last migration in the state.
    migrated: AtomicU32,
    /// Whether a migration has run, or a replay was accepted, since the last snapshot that was asked for.
    wants_snapshot: AtomicBool,
    /// Whether the state was built from data of an earlier version.
    pub(crate) has_old_data: AtomicBool,
}

impl Versions {
    pub(crate) fn of<S: Service>() -> Self {
        const {
            assert!(
                S::REMOVED_MIGRATION <= S::VERSION,
                "`Service::REMOVED_MIGRATION` is above `Service::VERSION`"
            );
            let mut at = 0;
            let mut last = S::REMOVED_MIGRATION;
            while at < S::MIGRATIONS.len() {
                let version = S::MIGRATIONS[at].0;
                assert!(
                    last < version && version <= S::VERSION,
                    "`Service::MIGRATIONS` needs ascending versions above `Service::REMOVED_MIGRATION`, up to \
                     `Service::VERSION`"
                );
                last = version;
                at += 1;
            }
        }

        Self {
            migrations: S::MIGRATIONS.iter().map(|(version, _)| *version).collect(),
            level: AtomicU32::new(0),
            migrated: AtomicU32::new(0),
            wants_snapshot: AtomicBool::new(false),
            has_old_data: AtomicBool::new(false),
        }
    }

    // `level` and `migrated` use `SeqCst`: a waiter sets its flag and then reads them, and `apply` does the reverse.
    pub(crate) fn level(&self) -> u32 {
        self.level.load(SeqCst)
    }

    pub(crate) fn set_level(&self, level: u32) {
        self.level.store(level, SeqCst);
    }

    pub(crate) fn migrated(&self) -> u32 {
        self.migrated.load(SeqCst)
    }

    pub(crate) fn set_migrated(&self, version: u32) {
        self.migrated.store(version, SeqCst);
    }

    pub(crate) fn note_migration(&self, version: u32) {
        self.want_snapshot();
        self.set_migrated(version);
    }

    pub(crate) fn want_snapshot(&self) {
        self.wants_snapshot.store(true, Release);
    }

    /// Whether to take a snapshot now, which the caller does. After a migration, the next version need not read the
    /// fields that it has emptied. After an upgrade, the stored state is of this version, so that a program which is
    /// changed without a new version is caught (V2).
    pub(crate) fn take_wanted_snapshot<S: Service>(&self) -> bool {
        let is_upgraded = self.level() >= S::VERSION && self.has_old_data.swap(false, Acquire);
        self.wants_snapshot.swap(false, Acquire) || is_upgraded
    }

    /// The version of the first migration that has yet to run.
    pub(crate) fn next_migration(&self) -> Option<u32> {
        let migrated = self.migrated();
        self.migrations.iter().copied().find(|version| *version > migrated)
    }

    /// The highest version that all members have, and whose migrations have run. The node may know a higher `level`
    /// than it has told the state machine.
    pub(crate) fn in_force(&self, level: u32) -> u32 {
        let level = level.max(self.level());
        self.next_migration().map_or(level, |next| level.min(next - 1))
    }
}

/// Reads a member's snapshot and commands, if the cluster has not `reached` this program's version. Once the member
/// runs, the version may rise at any moment, and the earlier program no longer starts.
pub(crate) fn check_upgrade<S: Service>(
    shared: &Shared<S>,
    log: &WalStore,
    reached: Levels,
) -> Result<(), ApplyError> {
    let is_upgrade = reached.machine < S::VERSION;
    shared.is_upgrade.store(is_upgrade, Relaxed);
    shared.version_at_start.store(reached.machine, Relaxed);
    if !is_upgrade {
        return Ok(());
    }

    match dry_run(shared, log, &*log.snapshots(), true) {
        Err(ReplayError::Start(StartError::Restore(source))) => Err(source),
        Err(ReplayError::Apply(NodeError::Apply { index, source })) => {
            Err(format!("at entry {index}, {source}").into())
        }
        Err(_) => Ok(()), // the start reports what is wrong with the log itself
        Ok(_) => check_retained(shared, log, reached.machine),
    }
}

/// Checks the commands of the `reached` version that the snapshot covers, since a lagging member may still get them.
fn check_retained<S: Service>(
    shared: &Shared<S>,
    log: &WalStore,
    reached: u32,
) -> Result<(), ApplyError> {
    let machine = Machine::for_dry_run(shared);
    let state = log.state()?;
    let reader = log.reader();

    let mut next = state.first_index;
    let end = state.snapshot_index().min(state.last_index) + 1;
    while next < end {
        let entries = reader.entries(next, end, CHUNK_BYTES)?;
        next += entries.len().max(1) as u64;
        for entry in entries {
            let index = entry.index;
            let Ok(Payload::Application { data, .. }) = Payload::from_entry(entry) else {
                continue;
            };
            let data = match SessionCommand::decode(&data) {
                Some(SessionCommand::Request(request)) => request.data,
                _ => data,
            };
            if let Ok(Logged::Command(command)) = codec::decode_entry::<S>(&data)
                && command.writer >= reached
            {
                machine
                    .check_command(&command)
                    .map_err(|error| format!("at entry {index}, {error}"))?;
            }
        }
    }
    Ok(())
}

/// Reads a stopped member's snapshot and commands, and applies none.
pub(crate) fn dry_run<S: Service>(
    shared: &Shared<S>,
    log: &dyn LogStore,
    snapshots: &dyn SnapshotStore,
    is_upgrade: bool,
) -> Result<Replayed<SessionedMachine<S>>, ReplayError> {
    let machine = Machine::for_dry_run(shared);
    machine.shared.is_upgrade.store(is_upgrade, Relaxed);
    replay(log, snapshots, SessionedMachine::new(machine), UncommittedTail::Keep)
}

/// Makes a new member copy this member's state. Otherwise it would replay the whole log, with a program that may no
/// longer have the old rules and migrations. A restart undoes a compaction as far as the log's files still hold the
/// entries, so each start from a snapshot calls this. Members that only lag still get entries.
pub(crate) fn forget_first_entry<S: Service>(handle: &Handle<S>) {
    drop(handle.compact_log(1, SNAPSHOT_TIMEOUT)); // it goes on without a caller
}

/// Starts the thread that follows an upgrade: it proposes each migration while this member leads, and takes the
/// snapshots that the upgrade asks for. It ends when the cluster has the version of this program.
pub(crate) fn drive<S: Service>(handle: &Handle<S>, versions: &Arc<Versions>) -> io::Result<()> {
    let handle = handle.clone();
    let versions = Arc::clone(versions);
    let thread = thread::Builder::new().name("oarlock-migrate".into());
    thread.spawn(move || follow_upgrade::<S>(&handle, &versions)).map(drop)
}

fn follow_upgrade<S: Service>(handle: &Handle<S>, versions: &Versions) {
    let mut events = handle.subscribe();
    while handle.end().is_none() {
        let next = versions.next_migration();
        let is_done = next.is_none() && versions.level() >= S::VERSION;

        if versions.take_wanted_snapshot::<S>() {
            // The request outlives its timeout, and the node reports and repeats a snapshot that fails.
            let _ = handle.snapshot_now(SNAPSHOT_TIMEOUT).wait();
            forget_first_entry::<S>(handle);
        }
        if is_done {
            return;
        }

        if let Some(version) = next
            && is_migration_due::<S>(handle, version)
        {
            let result = handle.propose(codec::encode_migration::<S>(version)).wait();
            if result.is_ok() {
                continue;
            }
        }
        let _ = events.wait(PAUSE);
    }
}

/// Whether all members can run this migration, and this member leads.
fn is_migration_due<S: Service>(handle: &Handle<S>, version: u32) -> bool {
    handle.levels().machine >= version && handle.leader() == handle.id()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    struct Third;

    impl Service for Third {
        type Command = ();
        type Output = ();
        const VERSION: u32 = 3;
        const MIGRATIONS: &[(u32, fn(&mut Self))] = &[(2, |_| {})];
        fn apply(&mut self, (): ()) {}
    }

    /// Commands are proposed up to the version in force.
    #[test]
    fn a_version_is_in_force_only_after_its_migration() {
        let versions = Versions::of::<Third>();
        versions.set_level(3);
        assert_eq!(versions.in_force(3), 1, "V9");

        versions.note_migration(2);
        assert_eq!(versions.in_force(3), 3);
    }
}
