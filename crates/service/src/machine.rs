//! A [`Service`] as a state machine, which shares its state with readers.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use oarlock_raftnode::service::Hashes;
use oarlock_raftnode::sessions::{Limits, Outcome, SessionCommand, SessionMachine, Sessions};
use oarlock_raftnode::{
    ApplyError, Committed, RestoreError, SnapshotId, SnapshotView, StateMachine,
};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::{self, CodecError, Form, Logged, Stored, Upgrade};
use crate::findings::{Difference, ReplayGuard};
use crate::lock::StateLock;
use crate::migration::Versions;
use crate::renames::Renames;
use crate::view::{CloneCheck, View};
use crate::waits::Waits;
use crate::{Entry, Service};

const ADVICE: &str =
    "start a program that reads it, and check `Service::VERSION` and `Service::version`";
const UNSTEADY: &str = "decodes to another value each time. Look for a default that reads a clock or is random, which \
    also gives each member another state, and for a hash map or set that is written as one text";
const A_COMMAND: &str = "a command";
const POISONED: &str = "`apply` has panicked before";

/// No limit in bytes: answers differ in length between versions, so members would forget a session, and refuse its
/// commands, at different entries (V6). Part of the initial state, so it never changes.
pub(crate) const SESSION_LIMITS: Limits = Limits::new(256, 1024, u64::MAX);

/// The longest answer that is kept for a repeated attempt, in bytes.
const MAX_KEPT_ANSWER: usize = 16 << 10;

/// What the state machine shares with its member.
pub(crate) struct Shared<S> {
    pub(crate) state: StateLock<S>,
    /// The member's directory, which also takes temporary files.
    pub(crate) dir: PathBuf,
    pub(crate) versions: Arc<Versions>,
    /// Whether the cluster had yet to reach this program's version when the member started. Otherwise it is too late
    /// to refuse a field that the version drops.
    pub(crate) is_upgrade: AtomicBool,
    /// The version that the cluster had reached when the member started, or joined it. The snapshot and the
    /// entries that the member loads may be older.
    pub(crate) version_at_start: AtomicU32,
    pub(crate) waits: Waits,
    /// The hashes of the state, if it has not changed since they were computed.
    pub(crate) hashes: Mutex<Option<Hashes>>,
    pub(crate) difference: Arc<Difference>,
    pub(crate) replay: ReplayGuard,
    pub(crate) renames: Arc<Renames>,
    pub(crate) clone_check: Arc<CloneCheck>,
    /// `None` in a simulation, which starts members all the time, and reports mistakes by its result.
    pub(crate) warnings: Option<Arc<UpgradeWarnings>>,
}

/// The warnings that a start logs once, although it reads its data several times.
#[derive(Default)]
pub(crate) struct UpgradeWarnings {
    has_named_unsteady: AtomicBool,
    /// The warnings of changed kinds of values.
    named_kinds: Mutex<BTreeSet<String>>,
    pub(crate) has_named_hold: AtomicBool,
}

/// The state machine of a member before its first entry, and what it shares. Temporary files go to `dir`.
pub(crate) fn new<S: Service>(dir: &Path) -> (SessionedMachine<S>, Arc<Shared<S>>) {
    let machine = Machine::with(dir, Some(Arc::default()), Arc::default());
    let shared = Arc::clone(&machine.shared);
    (SessionedMachine::new(machine), shared)
}

pub(crate) struct Machine<S> {
    pub(crate) shared: Arc<Shared<S>>,
    /// Whether commands are only read, and not applied.
    pub(crate) is_dry_run: bool,
    has_warned_of_skip: bool,
}

impl<S: Service> Machine<S> {
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn new(dir: &Path) -> Self {
        Self::with(dir, None, Arc::default())
    }

    /// A machine that only reads commands, and writes no snapshot. It shares what it finds with the `member`.
    pub(crate) fn for_dry_run(member: &Shared<S>) -> Self {
        let machine =
            Self::with(Path::new(""), member.warnings.clone(), Arc::clone(&member.renames));
        Self { is_dry_run: true, ..machine }
    }

    fn with(dir: &Path, warnings: Option<Arc<UpgradeWarnings>>, renames: Arc<Renames>) -> Self {
        let difference = Arc::new(Difference::of(dir));
        let shared = Arc::new(Shared {
            state: StateLock::default(),
            dir: dir.to_owned(),
            versions: Arc::new(Versions::of::<S>()),
            is_upgrade: AtomicBool::new(true),
            version_at_start: AtomicU32::new(0),
            waits: Waits::new(Arc::clone(&difference)),
            hashes: Mutex::default(),
            difference,
            replay: ReplayGuard::default(),
            renames,
            clone_check: Arc::default(),
            warnings,
        });
        Self { shared, is_dry_run: false, has_warned_of_skip: false }
    }

    fn change<T>(&self, change: impl FnOnce(&mut S) -> T) -> Result<T, ApplyError> {
        self.shared.clone_check.changes.fetch_add(1, Ordering::SeqCst);
        let result = change(&mut *self.shared.state.write().map_err(|_| POISONED)?);
        *self.shared.hashes.lock() = None;
        self.shared.waits.wake();
        Ok(result)
    }

    /// Whether the cluster is below this program's version, so that the earlier program still starts.
    fn is_before_upgrade(&self) -> bool {
        self.shared.is_upgrade.load(Ordering::Relaxed) && self.shared.versions.level() < S::VERSION
    }

    /// Checks a stored command as [`check_fields`](Self::check_fields) does, and notes what old members would miss.
    pub(crate) fn check_command(&self, command: &Stored<'_, S::Command>) -> Result<(), ApplyError> {
        self.check_fields(A_COMMAND, command)
            .map(|upgrade| self.shared.renames.note_command(&upgrade))
    }

    /// Refuses a value of an older version that this one would drop, while the old program can still be started (V8).
    fn check_fields<T: Serialize + DeserializeOwned>(
        &self,
        what: &str,
        stored: &Stored<'_, T>,
    ) -> Result<Upgrade, ApplyError> {
        if stored.writer < S::VERSION {
            self.shared.versions.has_old_data.store(true, Ordering::Release);
        }
        if stored.writer >= S::VERSION || !self.is_before_upgrade() {
            return Ok(Upgrade::default());
        }

        let upgrade = stored.upgrade(S::REMOVED_FIELDS)?;
        let Some(field) = &upgrade.findings.dropped else {
            if upgrade.is_unsteady && S::UNCHECKED_UPGRADE != S::VERSION {
                return Err(unchecked::<S>(&cannot_check::<S>(what, stored.writer)));
            }
            self.warn_of_upgrade(what, stored.writer, &upgrade);
            return Ok(upgrade);
        };

        let mut reason = format!(
            "version {} would drop the field `{field}`, in which {what} of version {} has a value, or a part of that \
             value. Until the version rises, the earlier program still starts. If the field was renamed, keep its \
             stored name with `#[serde(rename)]`, which old members know. If its values are \
             to go, list it in `Service::REMOVED_FIELDS`. To move or convert them, keep the field as it is for one \
             more version, with a migration in `Service::MIGRATIONS`",
            S::VERSION,
            stored.writer
        );
        if upgrade.is_unsteady {
            reason = format!("{reason}. No `alias` is recognized as long as {what} {UNSTEADY}");
        }
        Err(reason.into())
    }

    fn warn_of_upgrade(&self, what: &str, writer: u32, upgrade: &Upgrade) {
        let Some(warnings) = &self.shared.warnings else { return };
        let own = S::VERSION;

        if upgrade.is_unsteady && !warnings.has_named_unsteady.swap(true, Ordering::Relaxed) {
            log::warn!("{}", cannot_check::<S>(what, writer));
        }

        for names in &upgrade.changed_kinds {
            let path = names.join(".");
            let (value, held) = if path.is_empty() {
                ("a value".into(), "all commands of this member".into())
            } else {
                (
                    format!("a value in `{path}`"),
                    format!("this member's commands that have `{path}`"),
                )
            };
            let wait =
                format!(" Until the version rises, {held} wait, whatever `Service::version` says.");
            let warning = format!(
                "in {what} of version {writer}, version {own} writes {value} as another kind of value, which the \
                 earlier program may not read.{} A rollback may fail after the next snapshot, and old members end at \
                 a snapshot or command that they cannot read. To avoid that, keep the type, and add a new field or \
                 command beside it: see the documentation of `Service`",
                if what == A_COMMAND { &wait } else { "" }
            );
            if warnings.named_kinds.lock().insert(warning.clone()) {
                log::warn!("{warning}");
            }
        }
    }

    /// Warns once if the state skips a version that may have had a migration (V12). The writer's version does not show
    /// that, since a program that is held back has not run its own migration.
    fn warn_of_skipped_version(&mut self) {
        if self.is_dry_run || self.has_warned_of_skip {
            return;
        }

        let at_start = self.shared.version_at_start.load(Ordering::Relaxed);
        let in_force = self.shared.versions.in_force(at_start);
        // The oldest migrations are removed first, so a program that has the next one has all later ones.
        let next = in_force.saturating_add(1);
        if next < S::VERSION && is_unknown_migration::<S>(next) {
            self.has_warned_of_skip = true;
            log::warn!(
                "the state goes from version {in_force} straight to {}: if a version in between had a migration that \
                 this program lacks, that migration is skipped. If so, set `Service::REMOVED_MIGRATION` to its \
                 version; otherwise nothing needs to be done",
                S::VERSION
            );
        }
    }

    /// Runs a migration, unless an earlier entry has (V9).
    fn migrate(&self, version: u32) -> Result<(), ApplyError> {
        if version <= self.shared.versions.migrated() {
            return Ok(());
        }

        let migration = find_migration::<S>(version)?;

        if !self.is_dry_run {
            self.change(migration)?;
        }
        self.shared.versions.note_migration(version);
        self.shared.waits.wake();
        Ok(())
    }

    /// Nothing else shows that a program has left a migration out without saying so (V12).
    fn check_migration_is_known(&self, migrated: u32) -> Result<(), ApplyError> {
        if migrated > S::VERSION || !is_unknown_migration::<S>(migrated) {
            return Ok(());
        }

        let reason = format!(
            "the state has run migration {migrated}, which this program lacks, so it would load an older backup or \
             directory without that migration: set `Service::REMOVED_MIGRATION` to {migrated}"
        );
        if self.is_before_upgrade() && S::UNCHECKED_UPGRADE != S::VERSION {
            return Err(unchecked::<S>(&reason));
        }
        if !self.is_dry_run {
            log::warn!("{reason}");
        }
        Ok(())
    }
}

fn cannot_check<S: Service>(what: &str, writer: u32) -> String {
    format!(
        "version {} cannot check that it keeps every stored value, because {what} of version {writer} {UNSTEADY}",
        S::VERSION
    )
}

fn unchecked<S: Service>(reason: &str) -> ApplyError {
    let advice = "Until the version rises, the earlier program still starts. If this is meant, set";
    format!("{reason}. {advice} `Service::UNCHECKED_UPGRADE` to {}", S::VERSION).into()
}

fn find_migration<S: Service>(version: u32) -> Result<fn(&mut S), String> {
    if let Some((_, migration)) = S::MIGRATIONS.iter().find(|(known, _)| *known == version) {
        return Ok(*migration);
    }

    let advice = if version <= S::REMOVED_MIGRATION {
        go_through::<S>()
    } else {
        "which `Service::MIGRATIONS` lacks: add it".into()
    };
    Err(format!("the entry runs the migration to version {version}, {advice}"))
}

fn unreadable_state(error: CodecError) -> String {
    format!("the state cannot be read: {error}; {ADVICE}")
}

fn go_through<S: Service>() -> String {
    format!(
        "which this program no longer has. Go through version {0}, or a later one that still has migration {0}: start \
         it on all members, or restore the backup with it. Once the migration has run, wait for \
         `handle().snapshot_now` on each member, and start this program again. If the cluster has begun after version \
         {0}, see `Service::REMOVED_MIGRATION`",
        S::REMOVED_MIGRATION
    )
}

/// Whether the program neither has a migration of this version, nor names it as removed.
pub(crate) fn is_unknown_migration<S: Service>(version: u32) -> bool {
    version > S::REMOVED_MIGRATION && S::MIGRATIONS.iter().all(|(known, _)| *known != version)
}

impl<S: Service> StateMachine for Machine<S> {
    /// `None` for an answer that was not kept, or does not decode. An error there would end every member, for one
    /// caller's sake.
    type Output = Option<S::Output>;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<Self::Output, ApplyError> {
        let logged = codec::decode_entry::<S>(entry.data)
            .map_err(|error| format!("the command cannot be read: {error}; {ADVICE}"))?;
        let command = match logged {
            Logged::Command(command) => command,
            Logged::Migration(version) => return self.migrate(version).map(|()| None),
        };

        // Only a cluster that has begun without the removed migration has such a command as its first one (V12).
        if self.shared.versions.migrated() < S::REMOVED_MIGRATION {
            if command.needed < S::REMOVED_MIGRATION {
                return Err(
                    format!("a command is from before a migration, {}", go_through::<S>()).into()
                );
            }
            self.shared.versions.set_migrated(S::REMOVED_MIGRATION);
        }

        self.check_command(&command)?;
        if let Some(version) = self.shared.versions.next_migration()
            && version <= command.needed
        {
            return Err(format!(
                "`Service::MIGRATIONS` has one for version {version}, which was in use without it: raise \
                 `Service::VERSION`, and give the migration that version"
            )
            .into());
        }

        if self.is_dry_run {
            return Ok(None);
        }
        if command.writer < S::VERSION {
            self.warn_of_skipped_version(); // the member may have no snapshot
        }
        let entry = Entry { index: entry.index, version: self.shared.versions.in_force(0) };
        self.change(|state| Some(state.apply_at(command.value, entry)))
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        // An older program would not find the field under its new name, and go on without the value.
        let Shared { versions, renames, .. } = &*self.shared;
        let needed =
            if renames.needs_new_reader::<S>(versions) { S::VERSION } else { versions.level() };
        let form = Form { needed, migrated: versions.migrated() };
        Ok(Box::new(View::take(Arc::clone(&self.shared), form, self.shared.dir.clone())))
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn io::Read) -> Result<(), RestoreError> {
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes)?;

        let (header, migrated) = codec::state_header::<S>(&bytes).map_err(unreadable_state)?;
        let decoded = codec::decode_state::<S>(&bytes);
        // No state skips a migration (V12).
        if migrated < S::REMOVED_MIGRATION {
            // A new cluster may take a snapshot before its first command.
            let is_initial = header.needed >= S::REMOVED_MIGRATION
                && decoded.as_ref().is_ok_and(|(stored, _)| stored.holds_only(&S::default()));
            if !is_initial {
                let reason = format!("the state is from before a migration, {}", go_through::<S>());
                return Err(reason.into());
            }
        }

        let (stored, _) = decoded.map_err(unreadable_state)?;
        self.check_migration_is_known(migrated)?;

        let is_ahead = stored.needed > self.shared.versions.level(); // its writer has met an alias
        let findings = self.check_fields("the state", &stored)?.findings;
        self.shared.renames.note_state(findings.has_alias || is_ahead, findings.has_exposed_field);

        let mut state = stored.value;
        drop(bytes);
        state.after_load();
        self.change(|old| std::mem::swap(old, &mut state))?;
        self.shared.versions.set_migrated(migrated);
        self.warn_of_skipped_version();
        self.shared.waits.wake();
        Ok(()) // the old state is dropped here, while readers go on
    }

    fn max_level(&self) -> u32 {
        S::VERSION
    }

    fn level_changed(&mut self, level: u32) {
        self.shared.versions.set_level(level);
        self.shared.waits.wake();
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

impl<S: Service> SessionMachine for Machine<S> {
    fn encode_output(&self, output: &Self::Output) -> Vec<u8> {
        // No value is empty in MessagePack.
        let bytes =
            output.as_ref().and_then(|answer| codec::encode_answer(answer, MAX_KEPT_ANSWER).ok());
        bytes.unwrap_or_default()
    }

    fn decode_output(&self, bytes: &[u8]) -> Result<Self::Output, ApplyError> {
        Ok(codec::decode_answer(bytes).ok())
    }
}

/// A [`Machine`] with sessions. It has no fingerprint, because the node asks [`Shared`] for hashes.
pub(crate) struct SessionedMachine<S>(Sessions<Machine<S>>);

impl<S: Service> SessionedMachine<S> {
    pub(crate) fn new(machine: Machine<S>) -> Self {
        let mut machine = Sessions::new(machine).expect("it fails only with data of its own");
        let limits = SessionCommand::Limits(SESSION_LIMITS).encode();
        machine.apply(&Committed::new(0, 0, &limits)).expect("it does not reach the service");
        Self(machine)
    }
}

impl<S: Service> StateMachine for SessionedMachine<S> {
    type Output = Outcome<Option<S::Output>>;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<Self::Output, ApplyError> {
        self.0.apply(entry)
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        self.0.snapshot()
    }

    fn restore(&mut self, at: SnapshotId, content: &mut dyn io::Read) -> Result<(), RestoreError> {
        self.0.restore(at, content)
    }

    fn max_level(&self) -> u32 {
        self.0.max_level()
    }

    fn level_changed(&mut self, level: u32) {
        self.0.level_changed(level);
    }

    fn applied_index(&self) -> u64 {
        self.0.applied_index()
    }
}
