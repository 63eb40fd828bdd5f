//! A [`Service`] as a state machine, which shares its state with readers.

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, RwLock};

use oarlock_raftnode::sessions::{Limits, Outcome, SessionCommand, SessionMachine, Sessions};
use oarlock_raftnode::{
    ApplyError, Committed, Fingerprint, RestoreError, SnapshotId, SnapshotView, StateMachine,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::{self, CodecError, Form, Logged, Stored, Upgrade};
use crate::migration::Versions;
use crate::view::{CloneCheck, View};
use crate::waits::Waits;
use crate::{Entry, Service};

const ADVICE: &str =
    "start a program that reads it, and check `Service::VERSION` and `Service::version`";
const UNSTEADY: &str = "decodes to another value each time. Look for a default that reads a clock or is random, which \
    also gives each member another state, and for a hash map or set that is written as one text";
const POISONED: &str = "`apply` has panicked before";

/// No limit in bytes: answers differ in length between versions, so members would forget a session, and refuse its
/// commands, at different entries (V6). Part of the initial state, so it never changes.
pub(crate) const SESSION_LIMITS: Limits = Limits::new(256, 1024, u64::MAX);

/// The longest answer that is kept for a repeated attempt, in bytes.
const MAX_KEPT_ANSWER: usize = 16 << 10;

/// What the state machine shares with its member.
pub(crate) struct Shared<S> {
    /// The standard library's lock, because its poisoning hides a state that a panic has left half changed.
    pub(crate) state: RwLock<S>,
    pub(crate) versions: Arc<Versions>,
    /// Whether the cluster had yet to reach this program's version when the member started. Otherwise it is too late
    /// to refuse a field that the version drops.
    pub(crate) is_upgrade: AtomicBool,
    /// The version that the cluster had reached when the member started, or joined it. The snapshot and the
    /// entries that the member loads may be older.
    pub(crate) version_at_start: AtomicU32,
    pub(crate) waits: Waits,
    pub(crate) clone_check: Arc<CloneCheck>,
    /// `None` in a simulation, which starts members all the time, and reports mistakes by its result.
    pub(crate) warnings: Option<Arc<UpgradeWarnings>>,
}

/// The warnings that a start logs once, although it reads its data several times.
#[derive(Default)]
pub(crate) struct UpgradeWarnings {
    has_named_unsteady: AtomicBool,
    has_named_kind: AtomicBool,
}

/// The state machine of a member before its first entry, and what it shares. Temporary files go to `dir`.
pub(crate) fn new<S: Service>(dir: &Path) -> (SessionedMachine<S>, Arc<Shared<S>>) {
    let machine = Machine::with_warnings(dir, Some(Arc::default()));
    let shared = Arc::clone(&machine.shared);
    (SessionedMachine::new(machine), shared)
}

pub(crate) struct Machine<S> {
    pub(crate) shared: Arc<Shared<S>>,
    dir: PathBuf,
    /// Whether commands are only read, and not applied.
    pub(crate) is_dry_run: bool,
    /// Whether an older version has stored a field of the state under a name that this one no longer writes.
    has_alias: bool,
    has_warned_of_skip: bool,
    /// The fingerprint of the state, if it has not changed since one was computed.
    fingerprint: Cell<Option<u64>>,
}

impl<S: Service> Machine<S> {
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn new(dir: &Path) -> Self {
        Self::with_warnings(dir, None)
    }

    /// A machine that only reads commands, and writes no snapshot. It shares the warnings of the `member`.
    pub(crate) fn for_dry_run(member: &Shared<S>) -> Self {
        Self { is_dry_run: true, ..Self::with_warnings(Path::new(""), member.warnings.clone()) }
    }

    fn with_warnings(dir: &Path, warnings: Option<Arc<UpgradeWarnings>>) -> Self {
        let shared = Arc::new(Shared {
            state: RwLock::default(),
            versions: Arc::new(Versions::of::<S>()),
            is_upgrade: AtomicBool::new(true),
            version_at_start: AtomicU32::new(0),
            waits: Waits::default(),
            clone_check: Arc::default(),
            warnings,
        });
        Self {
            shared,
            dir: dir.to_owned(),
            is_dry_run: false,
            has_alias: false,
            has_warned_of_skip: false,
            fingerprint: Cell::new(None),
        }
    }

    fn change<T>(&self, change: impl FnOnce(&mut S) -> T) -> Result<T, ApplyError> {
        self.shared.clone_check.changes.fetch_add(1, Ordering::SeqCst);
        let result = change(&mut *self.shared.state.write().map_err(|_| POISONED)?);
        self.fingerprint.set(None);
        self.shared.waits.wake();
        Ok(result)
    }

    /// Refuses a value of an older version that this one would drop, while the old program can still be started (V8).
    /// Returns whether a field is read by an alias.
    pub(crate) fn check_fields<T: Serialize + DeserializeOwned>(
        &self,
        what: &str,
        stored: &Stored<'_, T>,
    ) -> Result<bool, ApplyError> {
        let is_upgrade = self.shared.is_upgrade.load(Ordering::Relaxed);
        if stored.writer < S::VERSION {
            self.shared.versions.has_old_data.store(true, Ordering::Release);
        }
        if stored.writer >= S::VERSION || self.shared.versions.level() >= S::VERSION || !is_upgrade
        {
            return Ok(false);
        }

        let upgrade = stored.upgrade(S::REMOVED_FIELDS)?;
        let Some(field) = &upgrade.findings.dropped else {
            self.warn_of_upgrade(what, stored.writer, &upgrade);
            return Ok(upgrade.findings.has_alias);
        };

        let mut reason = format!(
            "version {} would drop the field `{field}`, in which {what} of version {} has a value, or a part of that \
             value. Until the version rises, the earlier program still starts. If the field was renamed, keep its \
             stored name with `#[serde(rename)]`, or add an `alias` if no old member has to read it. If its values are \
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
            log::warn!(
                "version {own} cannot check that it keeps every stored value, because {what} of version {writer} \
                 {UNSTEADY}"
            );
        }

        if let Some(field) = &upgrade.changed_kind
            && !warnings.has_named_kind.swap(true, Ordering::Relaxed)
        {
            log::warn!(
                "in {what} of version {writer}, version {own} writes {} as another kind of value, which the earlier \
                 program may not read. A rollback then fails after the next snapshot, and old members end at such a \
                 snapshot or command. To avoid that, keep the type, and add a new field or command beside it: see the \
                 documentation of `Service`",
                if field.is_empty() { "a value".into() } else { format!("a value in `{field}`") }
            );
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

    /// Members of different versions have different types, so only those at the cluster's version are compared (V10).
    fn state_fingerprint(&self) -> Option<Fingerprint> {
        if self.shared.versions.level() != S::VERSION {
            return None;
        }

        let state = self.shared.state.read().ok()?;
        if S::CLONE_IS_SHALLOW {
            let state = state.clone();
            return Some(Box::new(move || codec::fingerprint(&state).ok()));
        }
        let fingerprint = self.fingerprint.get().or_else(|| codec::fingerprint(&*state).ok());
        self.fingerprint.set(fingerprint);
        Some(Box::new(move || fingerprint))
    }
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

/// Nothing else shows that a program has left a migration out without saying so (V12).
fn warn_of_unknown_migration<S: Service>(migrated: u32) {
    if migrated <= S::VERSION && is_unknown_migration::<S>(migrated) {
        log::warn!(
            "the state has run migration {migrated}, which this program lacks, so it would load an older backup or \
             directory without that migration: set `Service::REMOVED_MIGRATION` to {migrated}"
        );
    }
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

        self.check_fields("a command", &command)?;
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
        let needed = if self.has_alias { S::VERSION } else { self.shared.versions.level() };
        let versions = &self.shared.versions;
        let form = Form {
            needed,
            migrated: versions.migrated(),
            may_nest: versions.may_nest.load(Ordering::Relaxed),
        };
        Ok(Box::new(View::take(Arc::clone(&self.shared), form, self.dir.clone())))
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
        if !self.is_dry_run {
            warn_of_unknown_migration::<S>(migrated);
        }

        self.shared.versions.may_nest.fetch_or(stored.is_nested, Ordering::Relaxed);
        let is_ahead = stored.needed > self.shared.versions.level(); // it was written with `has_alias`
        self.has_alias |= self.check_fields("the state", &stored)? || is_ahead;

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

/// A [`Machine`] with sessions. Unlike [`Sessions`], it leaves the kept answers out of its fingerprint: their bytes
/// depend on the version that wrote them, and on the order of hash maps.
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

    fn fingerprint(&mut self) -> Option<Fingerprint> {
        self.0.inner().state_fingerprint()
    }

    fn max_level(&self) -> u32 {
        self.0.max_level()
    }

    fn level_changed(&mut self, level: u32) {
        self.0.level_changed(level);
    }
}
